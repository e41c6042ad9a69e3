//! Attaches and detaches this agent's TC classifiers, and owns the pins of all BPF links.
//!
//! A classifier is attached with a TCX link (Linux 6.6), or else as a filter of the `clsact` qdisc. Such a
//! filter outlives the agent without a pin, and is found again by its handle.

use std::path::Path;

use agent_config::reader::BPFFS;
use anyhow::Context as _;
use aya::programs::links::FdLink;
use aya::programs::tc::{NlOptions, SchedClassifierLink, TcAttach, TcError, TcHandle, qdisc_add_clsact};
use aya::programs::{LinkOrder, SchedClassifier, TcAttachType};
use aya::{Ebpf, EbpfLoader};
use sha2::{Digest as _, Sha256};

use crate::net::link::{self, Link};
use crate::net::qdisc;
use crate::xdp::object::{self, Hook};
use crate::xdp::pins::Pins;
use crate::xdp::{Device, chain};

/// The highest filter priority, so that no other filter can accept a packet before ours has checked it.
const PRIORITY: u16 = 1;
/// The lower half of the handle of the filter that stands in for the gate during a repair.
const STAND_IN_HANDLE: u16 = 0x696;

/// An interface has an `ingress` qdisc where `clsact` is needed, and the kernel has no TCX.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0} has an ingress qdisc, which blocks the gate before Linux 6.6: move its filters to a clsact qdisc, and restart the agent"
)]
pub struct IngressQdisc(String);

#[derive(Default)]
pub struct Attachments {
    /// `None` if pinning is unavailable. Links are then detached when this process exits.
    pub pins: Option<Pins>,
    /// The upper half of this agent's filter handles, so that two agents on one host do not replace each other's filters.
    instance: u16,
    /// A second copy of the programs, on the same maps. The first repair that needs it loads it.
    stand_ins: Option<Ebpf>,
}

impl Attachments {
    /// Derives the instance number from the agent's bpffs directory. It must not change, since filters
    /// outlive an upgrade.
    pub fn new(bpffs: &Path) -> Self {
        let [high, low, ..]: [u8; 32] = Sha256::digest(bpffs.as_os_str().as_encoded_bytes()).into();
        let instance = if bpffs == Path::new(BPFFS) { 0 } else { u16::from_be_bytes([high, low]).max(1) };
        Self { pins: None, instance, stand_ins: None }
    }

    /// Returns whether a classifier still sees every packet of its hook. One that cannot be read back counts as intact.
    pub fn is_in_effect(program: &SchedClassifier, hook: Hook, device: &Device) -> bool {
        let Ok(info) = program.info() else { return true };
        chain::is_in_effect(info.id(), device, attach_type(hook)).unwrap_or(true)
    }

    /// Attaches a loaded classifier before all others, or in the place of its predecessor.
    pub fn attach(
        &mut self,
        program: &mut SchedClassifier,
        hook: Hook,
        device: &Device,
    ) -> anyhow::Result<()> {
        let Err(tcx) = self.attach_tcx(program, hook, device) else { return Ok(()) };
        attach_filter(program, handle(self.instance, hook), hook, device).map_err(|clsact| {
            if clsact.is::<IngressQdisc>() {
                return clsact;
            }
            anyhow::anyhow!("{}: no TCX ({tcx:#}), and no clsact ({clsact:#})", device.name)
        })
    }

    /// Like [`Self::attach`], and moves the classifier to the front if another one precedes it. Neither TCX
    /// nor `clsact` can reorder, so a stand-in filters meanwhile. It stays if this process dies half way.
    pub fn repair(
        &mut self,
        program: &mut SchedClassifier,
        hook: Hook,
        device: &Device,
    ) -> anyhow::Result<()> {
        self.attach(program, hook, device)?;
        if Self::is_in_effect(program, hook, device) {
            return Ok(());
        }
        if self.pins.as_ref().is_some_and(|pins| pins.is_pinned(hook, device)) {
            self.move_link_to_front(program, hook, device)
        } else {
            self.move_filter_to_front(program, hook, device)
        }
    }

    /// TCX refuses a program that is already on the hook (`bpf_mprog_attach`), so the old link gets a copy.
    fn move_link_to_front(
        &mut self,
        program: &mut SchedClassifier,
        hook: Hook,
        device: &Device,
    ) -> anyhow::Result<()> {
        let pins = self.pins.as_mut().context("nothing is pinned")?;
        let stand_ins = match &mut self.stand_ins {
            Some(loaded) => loaded,
            None => self.stand_ins.insert(load_stand_ins(pins)?),
        };
        let old_link = pins.link(hook, device)?.context("the pin of the link was removed")?;
        let _old_link = replace(object::classifier(stand_ins, hook)?, old_link)?;
        let id = program.attach(device.index, first_in_tcx(hook))?;
        pins.replace(hook, device, program.take_link(id)?.try_into()?)
    }

    /// Within one priority, the newest filter runs first (`cls_bpf_change`).
    fn move_filter_to_front(
        &self,
        program: &mut SchedClassifier,
        hook: Hook,
        device: &Device,
    ) -> anyhow::Result<()> {
        let [regular, stand_in] = self.handles(hook);
        for (new, old) in [(stand_in, regular), (regular, stand_in)] {
            attach_filter(program, new, hook, device)?;
            drop(filter(old, hook, device));
        }
        Ok(())
    }

    /// Returns the handles of a hook's filter and of its stand-in.
    const fn handles(&self, hook: Hook) -> [TcHandle; 2] {
        [handle(self.instance, hook), TcHandle::new(self.instance, STAND_IN_HANDLE)]
    }

    fn remove_filters(&self, hook: Hook, device: &Device) {
        let [regular, stand_in] = self.handles(hook);
        // Dropping a filter detaches it. A missing filter is not an error.
        drop(filter(regular, hook, device));
        if Hook::GATE.contains(&hook) {
            drop(filter(stand_in, hook, device));
        }
    }

    fn attach_tcx(
        &mut self,
        program: &mut SchedClassifier,
        hook: Hook,
        device: &Device,
    ) -> anyhow::Result<()> {
        if let Some(pins) = &mut self.pins
            && let Ok(Some(link)) = pins.link(hook, device)
        {
            if let Ok(link) = replace(program, link) {
                pins.hold_link(hook, device, link);
                return Ok(());
            }
            // The link was on an earlier interface with this name and index.
            pins.unpin(hook, device);
        }
        let id = program.attach(device.index, first_in_tcx(hook))?;
        if let Some(pins) = &mut self.pins {
            pins.pin(hook, device, program.take_link(id)?.try_into()?)?;
        }
        Ok(())
    }

    /// Detaches whatever this agent or an earlier one attached to a hook. A link without a pin stays until
    /// this process exits.
    pub fn detach(&mut self, hook: Hook, device: &Device) {
        if let Some(pins) = &mut self.pins {
            pins.unpin(hook, device);
        }
        if hook != Hook::HeartbeatsXdp {
            self.remove_filters(hook, device);
        }
    }

    /// Removes the pins of an interface that no longer exists.
    pub fn forget(&mut self, device: &Device) {
        if let Some(pins) = &mut self.pins {
            Hook::ALL.iter().for_each(|hook| pins.unpin(*hook, device));
        }
    }

    pub fn remove_all(&mut self) {
        // Visit all interfaces, to include the filters of an earlier agent.
        for Link { name, index, .. } in link::list().unwrap_or_default() {
            let device = Device { name, index };
            for hook in [Hook::HeartbeatsTc, Hook::GateIn, Hook::GateOut] {
                self.remove_filters(hook, &device);
            }
        }
        if let Some(pins) = &mut self.pins {
            pins.remove_all();
        }
    }
}

const fn attach_type(hook: Hook) -> TcAttachType {
    match hook {
        Hook::HeartbeatsXdp | Hook::HeartbeatsTc | Hook::GateIn => TcAttachType::Ingress,
        Hook::GateOut => TcAttachType::Egress,
    }
}

fn first_in_tcx(hook: Hook) -> TcAttach {
    TcAttach::Tcx { attach_type: attach_type(hook), order: LinkOrder::first() }
}

const fn handle(instance: u16, hook: Hook) -> TcHandle {
    match hook {
        Hook::HeartbeatsXdp | Hook::HeartbeatsTc => TcHandle::new(instance, 0x694),
        Hook::GateIn | Hook::GateOut => TcHandle::new(instance, 0x695),
    }
}

fn load_stand_ins(pins: &mut Pins) -> anyhow::Result<Ebpf> {
    // The loader would replace a missing pin by an empty map.
    pins.restore()?;
    let mut loader = EbpfLoader::new();
    pins.pin_maps(&mut loader)?;
    Ok(object::load_variant(&mut loader, pins.has_drains)?)
}

fn replace(program: &mut SchedClassifier, link: FdLink) -> anyhow::Result<FdLink> {
    let id = program.attach_to_link(SchedClassifierLink::try_from(link)?)?;
    Ok(program.take_link(id)?.try_into()?)
}

/// Returns a handle to the existing filter of a hook. Dropping it detaches the filter.
fn filter(handle: TcHandle, hook: Hook, device: &Device) -> std::io::Result<SchedClassifierLink> {
    SchedClassifierLink::attached(device.index, attach_type(hook).into(), PRIORITY, handle, None)
}

fn attach_filter(
    program: &mut SchedClassifier,
    handle: TcHandle,
    hook: Hook,
    device: &Device,
) -> anyhow::Result<()> {
    // Fails where the interface has such a qdisc already, or an `ingress` qdisc.
    let is_new = qdisc_add_clsact(device.index).is_ok();
    let is_ingress_only =
        !is_new && qdisc::ingress_kind(device.index).context("no clsact qdisc")? != "clsact";
    // An `ingress` qdisc would accept an egress filter, and run it on arriving packets.
    if is_ingress_only && hook == Hook::GateOut {
        return Err(IngressQdisc(device.name.clone()).into());
    }
    let options = NlOptions { priority: PRIORITY, handle, classid: None };
    let attached = program
        .attach(device.index, TcAttach::Netlink { parent: attach_type(hook).into(), options })
        .or_else(|_| program.attach_to_link(filter(handle, hook, device).map_err(TcError::IoError)?));
    let id = match attached {
        // One of its filters has our priority.
        Err(_) if is_ingress_only => return Err(IngressQdisc(device.name.clone()).into()),
        attached => attached?,
    };
    // Never dropped, so that the filter outlives this process.
    std::mem::forget(program.take_link(id)?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{Attachments, Device, Hook, attach_filter};
    use aya::EbpfLoader;
    use nix::sched::{CloneFlags, unshare};

    use crate::xdp::object::{OBJECT, classifier, load_variant};

    fn filters(side: &str) -> String {
        let output = std::process::Command::new("tc").args(["filter", "show", "dev", "lo", side]).output();
        output.map_or_default(|output| String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Tests the path for kernels before 6.6, in a private network namespace.
    #[test]
    fn filters_outlive_the_object_are_replaced_and_are_removed() {
        if unshare(CloneFlags::CLONE_NEWNET).is_err() || OBJECT.is_empty() {
            test_support::skip("not permitted, or built without the eBPF object");
            return;
        }
        let device = Device { name: "lo".to_owned(), index: 1 };
        for (hook, side) in [(Hook::GateOut, "egress"), (Hook::GateIn, "ingress")] {
            let handle = "handle 0x695";
            for round in 0..2 {
                let mut ebpf = load_variant(&mut EbpfLoader::new(), false).expect("the object loads");
                let program = classifier(&mut ebpf, hook).expect("the kernel takes it");
                attach_filter(program, super::handle(0, hook), hook, &device)
                    .unwrap_or_else(|error| panic!("{round}: {error}"));
                assert!(Attachments::is_in_effect(program, hook, &device));
                drop(ebpf);
                let filters = filters(side);
                assert_eq!(filters.matches(handle).count(), 1, "round {round}: {filters}");
                assert!(filters.contains("pref 1 ") && filters.contains(hook.program()), "{filters}");
            }
            Attachments::default().detach(hook, &device);
            assert!(!filters(side).contains(handle), "{}", filters(side));
            Attachments::default().detach(hook, &device);
        }
    }
}
