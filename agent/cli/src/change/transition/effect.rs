//! Predicts what the clients of one group notice when its holder loads a new configuration.

use std::fmt::{self, Display};

use agent_config::services::{GroupServices, ServiceSettings};
use agent_config::settings::{AddressSettings, GroupSettings, Settings};
use serde::Serialize;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "effect", rename_all = "snake_case")]
pub(crate) enum Effect {
    /// A new group starts. The node is unknown for a database without a primary.
    Starts {
        node: Option<String>,
    },
    Switchover {
        to: Option<String>,
    },
    /// Without a service, the whole group stops and starts again on its holder.
    Restart {
        service: Option<String>,
    },
    AddressAdded {
        address: String,
    },
    AddressRemoved {
        address: String,
    },
    /// It gets another prefix length or interface.
    AddressInterrupted {
        address: String,
    },
    AddressMoved {
        address: String,
        group: String,
    },
    /// A node that keeps its file has the address in another group.
    AddressBlocked {
        address: String,
        node: String,
    },
    ServiceStarted {
        service: String,
    },
    ServiceStopped {
        service: String,
    },
    ServiceUnmanaged {
        service: String,
        stop_command: String,
    },
    ServiceMoved {
        service: String,
        group: String,
    },
    ProbePortClosed {
        port: u16,
    },
    BgpChanged,
    HolderSkipped {
        node: String,
    },
}

impl Display for Effect {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Starts { node } => {
                write!(out, "starts on {}", node.as_deref().unwrap_or("one of its nodes"))
            }
            Self::Switchover { to } => {
                write!(out, "a switchover to {}", to.as_deref().unwrap_or("another node"))
            }
            Self::Restart { service: None } => write!(out, "a restart on its holder"),
            Self::Restart { service: Some(service) } => write!(out, "a restart of {service}"),
            Self::AddressAdded { address } => write!(out, "{address} is added"),
            Self::AddressRemoved { address } => write!(out, "{address} goes away"),
            Self::AddressInterrupted { address } => write!(out, "{address} goes away for a moment"),
            Self::AddressMoved { address, group } => {
                write!(out, "{address} moves to group {group}, with a short outage")
            }
            Self::AddressBlocked { address, node } => {
                write!(out, "{address} goes away until {node} has this file too")
            }
            Self::ServiceStarted { service } => {
                write!(out, "{service} is started unless it runs already; clients may wait for it")
            }
            Self::ServiceStopped { service } => {
                write!(out, "{service} is stopped, and clients wait meanwhile")
            }
            Self::ServiceUnmanaged { service, stop_command } => {
                write!(out, "{service} keeps running unmanaged; `{stop_command}` stops it")
            }
            Self::ServiceMoved { service, group } => {
                write!(out, "{service} moves to group {group}, and may restart")
            }
            Self::ProbePortClosed { port } => write!(out, "probe port {port} is closed"),
            Self::BgpChanged => {
                write!(out, "[bgp] changes, and its routes are withdrawn if that resets the sessions")
            }
            Self::HolderSkipped { node } => write!(out, "nothing, since {node} holds it and keeps its file"),
        }
    }
}

/// A group before and after a change, in the files of its holder.
#[derive(Clone, Copy)]
pub(super) struct GroupChange<'a> {
    pub(super) old: &'a Settings,
    pub(super) new: &'a Settings,
    pub(super) was: &'a GroupSettings,
    /// `None` if it is removed. It may have another name.
    pub(super) now: Option<&'a GroupSettings>,
}

impl GroupChange<'_> {
    pub(super) fn is_renamed(&self) -> bool {
        self.now.is_some_and(|now| now.name != self.was.name)
    }

    pub(super) fn leaves_holder(&self) -> bool {
        self.now.is_some_and(|now| !now.prefer.contains(&self.new.me))
    }

    /// Returns whether the holder must stop all services before it loads the file, because nothing would keep them
    /// exclusive afterwards.
    pub(super) fn ends_exclusion(&self) -> bool {
        self.was.is_exclusive() && !self.now.is_some_and(GroupSettings::is_exclusive)
    }

    pub(super) fn address_effects(&self) -> Vec<Effect> {
        let kept = self.now.map_or(&[][..], |now| &now.addresses);
        let lost = self.was.addresses.iter().filter(|vip| !kept.iter().any(|other| is_unmoved(vip, other)));
        let mut effects = Vec::from_iter(lost.map(|vip| {
            let address = vip.address.to_string();
            match group_with(self.new, vip) {
                None => Effect::AddressRemoved { address },
                Some(group) if Some(group) == self.now => Effect::AddressInterrupted { address },
                Some(group) => Effect::AddressMoved { address, group: group.name.clone() },
            }
        }));
        let added =
            kept.iter().filter(|vip| self.was.addresses.iter().all(|other| other.address != vip.address));
        effects.extend(added.map(|vip| Effect::AddressAdded { address: vip.address.to_string() }));
        let probe_port = self.now.and_then(|now| now.probe_port);
        let closed = self.was.probe_port.filter(|port| probe_port != Some(*port));
        effects.extend(closed.map(|port| Effect::ProbePortClosed { port }));
        if self.was.is_routed() && self.now.is_some() && self.old.bgp != self.new.bgp {
            effects.push(Effect::BgpChanged);
        }
        effects
    }

    /// Follows the executor: a service keeps running if neither it nor one before it changes.
    pub(super) fn service_effects(&self) -> Vec<Effect> {
        let before = self.was.services.on(self.old.me);
        let is_switched_over = self.leaves_holder() && !self.is_renamed();
        let is_stopped_first = is_switched_over || self.ends_exclusion();
        let after = self.now.map_or_default(|now| now.services.on(self.new.me));
        // The executor does not know of a rename, and sees a group that is removed.
        let seen = if self.is_renamed() { GroupServices::default() } else { after.clone() };
        let mut effects = Vec::new();
        let mut managed: Vec<&ServiceSettings> = before.services.iter().collect();
        for removed in before.removed_in(&seen) {
            let service = removed.service.name.clone();
            let stop_command = removed.manual_stop_command().filter(|_| !is_stopped_first);
            managed.retain(|other| stop_command.is_none() || other.name != service);
            match (self.adopter(removed.service), stop_command) {
                (Some(group), _) if Some(group) == self.now => {}
                (Some(group), _) => effects.push(Effect::ServiceMoved { service, group: group.name.clone() }),
                (None, Some(stop_command)) => {
                    effects.push(Effect::ServiceUnmanaged { service, stop_command })
                }
                (None, None) => effects.push(Effect::ServiceStopped { service }),
            }
        }
        if is_stopped_first || self.is_renamed() {
            return effects;
        }
        let unchanged = managed.iter().zip(&after.services).take_while(|(old, new)| old.is_same(new)).count();
        effects.extend(after.services.iter().skip(unchanged).map(|ServiceSettings { name, .. }| {
            if managed.iter().any(|old| old.name == *name) {
                Effect::Restart { service: Some(name.clone()) }
            } else {
                Effect::ServiceStarted { service: name.clone() }
            }
        }));
        effects
    }

    /// Returns another group that gains the service on the holder.
    fn adopter(&self, service: &ServiceSettings) -> Option<&GroupSettings> {
        let eligible =
            gainers(self.old, self.new, service).filter(|group| group.prefer.contains(&self.new.me));
        eligible.into_iter().find(|group| group.name != self.was.name)
    }
}

/// Returns the groups that have the service in `new`, and not in `old`.
pub(super) fn gainers<'a>(
    old: &'a Settings,
    new: &'a Settings,
    service: &ServiceSettings,
) -> impl Iterator<Item = &'a GroupSettings> {
    let had = move |name: &str| old.find_group(name).is_some_and(|group| group.services.runs(service));
    new.groups.iter().filter(move |group| group.services.runs(service) && !had(&group.name))
}

pub(super) fn group_with<'a>(settings: &'a Settings, vip: &AddressSettings) -> Option<&'a GroupSettings> {
    settings.groups.iter().find(|group| group.addresses.iter().any(|other| other.address == vip.address))
}

/// Returns whether an address stays where it is. Only its node knows an interface that the file does not name.
fn is_unmoved(old: &AddressSettings, new: &AddressSettings) -> bool {
    let is_detected = !old.has_interface() || !new.has_interface();
    old.is_at(new) || is_detected && (old.address, old.prefix) == (new.address, new.prefix)
}
