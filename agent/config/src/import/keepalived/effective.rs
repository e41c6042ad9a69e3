//! Derives the settings with which keepalived really runs an instance. It overrides some of those in the file
//! (`vrrp_complete_instance` in its `vrrp.c`).

use std::collections::BTreeSet;
use std::time::Duration;

use super::tracker::{Subject, Tracker};
use super::{ADVERTS, Conf, Instance, PRIORITY, PRIORITY_OF_OWNER, SyncGroup};
use crate::import::Diagnostics;

impl Conf {
    pub(super) fn apply_overrides(&mut self, diagnostics: &mut Diagnostics) {
        for instance in &mut self.instances {
            let sync = self.syncs.iter_mut().find(|sync| sync.members.contains(&instance.name));
            instance.override_preemption(diagnostics);
            instance.override_interfaces();
            instance.override_weights(sync, diagnostics);
        }
    }

    pub(super) fn sync(&self, instance: &Instance) -> Option<&SyncGroup> {
        self.syncs.iter().find(|sync| sync.members.contains(&instance.name))
    }

    /// Returns the instances that fail over with this one, including itself.
    pub(super) fn siblings<'c>(&'c self, instance: &'c Instance) -> impl Iterator<Item = &'c Instance> {
        let members = self.sync(instance).map_or(std::slice::from_ref(&instance.name), |sync| &sync.members);
        self.instances.iter().filter(|other| members.contains(&other.name))
    }

    /// Returns what an instance and its sync group track. The interfaces of the group's virtual IPs need no
    /// check, because xbeat already monitors their carrier.
    pub(super) fn trackers<'c>(&'c self, instance: &'c Instance) -> Vec<&'c Tracker> {
        let monitored =
            BTreeSet::from_iter(self.siblings(instance).flat_map(Instance::interfaces_of_addresses));
        let from_sync = self.sync(instance).into_iter().flat_map(|sync| &sync.tracking.trackers);
        let mut trackers = Vec::from_iter(instance.tracking.trackers.iter().chain(from_sync));
        trackers.retain(|tracker| match tracker.subject {
            Subject::Interface => {
                !monitored.contains(tracker.name.as_str())
                    || instance.primary_to_check() == Some(&tracker.name)
            }
            Subject::Script(_) | Subject::Process { .. } => true,
        });
        trackers
    }

    /// Returns the priority of an instance while checks of this total weight fail.
    pub(super) fn effective_priority(&self, instance: &Instance, failed_weight: i32) -> i32 {
        let base = i32::from(instance.priority());
        if instance.is_owner() {
            return base;
        }
        let bonus: i32 = self.trackers(instance).iter().map(|tracker| tracker.weight.bonus()).sum();
        (base + bonus - failed_weight).clamp(1, i32::from(PRIORITY_OF_OWNER) - 1)
    }
}

impl Instance {
    fn priority(&self) -> u16 {
        self.priority.unwrap_or(if self.is_master { PRIORITY_OF_OWNER } else { PRIORITY })
    }

    pub(super) fn is_owner(&self) -> bool {
        self.priority() == PRIORITY_OF_OWNER
    }

    fn interfaces_of_addresses(&self) -> impl Iterator<Item = &str> {
        self.addresses.iter().filter_map(|address| address.interface.as_deref().or(self.interface.as_deref()))
    }

    /// Returns the instance's own interface, if it needs a check. Without one, a node that lost the carrier there
    /// would keep serving on its other interfaces, beside its peer. It would also take the group over, and
    /// with `nopreempt` keep it for good.
    fn primary_to_check(&self) -> Option<&String> {
        let primary = self.interface.as_ref().filter(|_| self.tracks_primary)?;
        let serves_elsewhere = self.interfaces_of_addresses().any(|interface| interface != primary);
        (serves_elsewhere || self.addresses.is_empty() || self.nopreempt.is_some()).then_some(primary)
    }

    fn override_preemption(&mut self, diagnostics: &mut Diagnostics) {
        let is_strict = self.is_strict == Some(true);
        if is_strict {
            self.is_master = self.is_owner();
            self.adverts = Some(ADVERTS);
        }
        if is_strict && !self.is_owner() {
            let text =
                "in strict mode, keepalived drops packets for the address by default; xbeat accepts them";
            diagnostics.note_at(&self.location, text);
        }
        let starts_as_master = self.is_master || self.is_owner();
        if let Some(location) = self.nopreempt.take_if(|_| starts_as_master) {
            let text = "`nopreempt` applies only with `state BACKUP` and a priority below 255: this node fails back, as it did with keepalived";
            diagnostics.note_at(&location, text);
        }
        let is_ignored = starts_as_master || is_strict || self.nopreempt.is_some();
        if let Some((location, _)) = self.preempt_delay.take_if(|_| is_ignored) {
            let text = "keepalived ignores `preempt_delay` with `state MASTER`, `nopreempt` or strict mode: so does this import";
            diagnostics.note_at(&location, text);
        }
    }

    /// Tracks the instance's own interface, for which `track_interface` is ignored.
    fn override_interfaces(&mut self) {
        let primary = self.primary_to_check().map(|name| Tracker::from_interface(name, &self.location));
        self.tracking.trackers.retain(|tracker| {
            !matches!(tracker.subject, Subject::Interface) || self.interface.as_ref() != Some(&tracker.name)
        });
        self.tracking.trackers.extend(primary);
    }

    fn override_weights(&mut self, sync: Option<&mut SyncGroup>, diagnostics: &mut Diagnostics) {
        let is_owner = self.is_owner();
        let ignores_scripts = sync.as_ref().is_some_and(|sync| !sync.tracks_weights);
        let ignored = self.tracking.trackers.extract_if(.., |tracker| {
            tracker.is_weighted() && (is_owner || ignores_scripts && tracker.command().is_some())
        });
        let place = if is_owner { "at priority 255" } else { "in a member of a sync group" };
        for Tracker { location, name, .. } in ignored {
            let text = format!(
                "`{name}` was left out, as keepalived does: it ignores a weighted check {place}. For a failover, remove the weight"
            );
            diagnostics.warning_at(&location, text);
        }
        for tracker in sync.filter(|_| is_owner).into_iter().flat_map(|sync| &mut sync.tracking.trackers) {
            tracker.weight.value = 0;
        }
    }

    /// Returns the time after which keepalived's backup took over.
    pub(super) fn deadtime(&self) -> Duration {
        self.advert.saturating_mul(self.adverts.unwrap_or(ADVERTS))
    }
}
