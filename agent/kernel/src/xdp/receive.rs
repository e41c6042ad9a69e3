//! Attaches the program that receives heartbeats: XDP or a classifier, as [`receive_mode::choose`] decides. An earlier agent's
//! program is replaced through its pinned link, without a gap. A foreign program is never replaced.

use agent_config::receive_mode::{self, ModeReason, Nic};
use agent_config::settings::{ReceiveMode, XdpSetting};
use anyhow::Context as _;
use aya::Ebpf;
use aya::programs::links::FdLink;
use aya::programs::xdp::XdpLink;
use aya::programs::{ProgramError, Xdp, XdpError, XdpMode};
use nix::errno::Errno;
use nix::poll::poll;

use crate::net::foreign_xdp::{self, ForeignProgram};
use crate::net::{interface, link};
use crate::xdp::Device;
use crate::xdp::attachments::Attachments;
use crate::xdp::object::{self, Hook};
use crate::xdp::pins::Pins;

/// Number and interval of the checks whether a killed predecessor's program has been detached.
const PREDECESSOR_CHECKS: u32 = 10;
const PREDECESSOR_WAIT_MS: u8 = 30;
/// Drivers that swap one native program for another without a reset, by their source in Linux 6.12. `bnxt_en` and `igc` do reset.
const SWAPS_WITHOUT_RESET: [&str; 9] =
    ["veth", "virtio_net", "vmxnet3", "igb", "ixgbe", "i40e", "ice", "mlx5_core", "ena"];

/// The receive mode of an interface, and the reason for it.
pub type Reception = (ReceiveMode, ModeReason);

/// Attaches the best program that `wanted` allows, and adds failures to `diagnostics`. Then detaches the
/// programs of other modes, so that no packet is validated twice.
pub fn attach(
    ebpf: &mut Ebpf,
    device: &Device,
    wanted: XdpSetting,
    attachments: &mut Attachments,
    diagnostics: &mut Vec<String>,
) -> Reception {
    let name = &device.name;
    let driver = link::driver(name);
    let earlier = attachments.pins.as_ref().and_then(|pins| earlier_link(pins, device));
    let nic = Nic {
        driver: driver.as_deref(),
        has_ethernet: !interface::look_up(name)
            .is_ok_and(|found| found.is_some_and(|found| !found.has_ethernet)),
        attached: earlier.as_ref().map(|(_, mode)| *mode),
    };
    let (mode, mut reason) = receive_mode::choose(wanted, nic);
    if matches!(mode, ReceiveMode::Native | ReceiveMode::Generic) {
        let may_reset = mode == ReceiveMode::Native
            && !nic.driver.is_some_and(|driver| SWAPS_WITHOUT_RESET.contains(&driver));
        let earlier = earlier.filter(|(_, attached)| *attached == mode).map(|(link, _)| link);
        match attach_xdp(ebpf, device, mode, earlier, may_reset, &mut attachments.pins, diagnostics) {
            Ok(()) => {
                if let Some(pins) = attachments.pins.as_mut().filter(|_| reason == ModeReason::Inherited) {
                    pins.keep_until_reboot(Hook::HeartbeatsXdp, device);
                }
                attachments.detach(Hook::HeartbeatsTc, device);
                return (mode, reason);
            }
            Err(failure) => reason = failure,
        }
    }
    if mode != ReceiveMode::Socket {
        let program = object::classifier(ebpf, Hook::HeartbeatsTc).context("the kernel refused the program");
        match program.and_then(|program| attachments.attach(program, Hook::HeartbeatsTc, device)) {
            Ok(()) => {
                attachments.detach(Hook::HeartbeatsXdp, device);
                return (ReceiveMode::Tcx, reason);
            }
            Err(error) => {
                diagnostics.push(format!("{name}: no classifier: {error:#}: receiving through a socket"))
            }
        }
        reason = ModeReason::Refused;
    }
    attachments.detach(Hook::HeartbeatsXdp, device);
    attachments.detach(Hook::HeartbeatsTc, device);
    (ReceiveMode::Socket, reason)
}

/// Returns the pinned XDP link and its mode, unless the link belonged to a former interface with this name and index.
fn earlier_link(pins: &Pins, device: &Device) -> Option<(FdLink, ReceiveMode)> {
    let pinned = pins.link(Hook::HeartbeatsXdp, device).ok()??;
    let found = link::describe(device.index).ok()?;
    let is_attached = found.xdp_program == Some(pinned.info().ok()?.program_id());
    is_attached.then_some((pinned, found.xdp_mode?))
}

/// Attaches the XDP program, or adopts an earlier agent's link. `may_reset` is set if the driver may reset
/// the interface when its program is replaced.
fn attach_xdp(
    ebpf: &mut Ebpf,
    device: &Device,
    mode: ReceiveMode,
    earlier: Option<FdLink>,
    may_reset: bool,
    pins: &mut Option<Pins>,
    diagnostics: &mut Vec<String>,
) -> Result<(), ModeReason> {
    let name = &device.name;
    let program = object::xdp(ebpf).map_err(|error| {
        diagnostics.push(format!("{name}: no XDP: {error}"));
        ModeReason::Refused
    })?;
    if let Some(pins) = pins {
        // The earlier program writes the same maps, so it can stay.
        let stays = may_reset && pins.shares_heartbeat_maps();
        match earlier.map(|link| if stays { Ok(link) } else { replace(program, link) }) {
            Some(Ok(link)) => {
                pins.hold_link(Hook::HeartbeatsXdp, device, link);
                return Ok(());
            }
            Some(Err(error)) => {
                diagnostics.push(format!("{name}: the link of an earlier agent cannot be used: {error:#}"))
            }
            None => {}
        }
        pins.unpin(Hook::HeartbeatsXdp, device);
    }
    if !is_free(device, diagnostics) {
        return Err(ModeReason::Occupied);
    }
    let flag = if mode == ReceiveMode::Generic { XdpMode::Skb } else { XdpMode::Driver };
    attach_new(program, device, flag, pins, diagnostics).map_err(|error| {
        diagnostics.push(explain(name, mode, &error));
        ModeReason::Refused
    })
}

fn replace(program: &mut Xdp, link: FdLink) -> anyhow::Result<FdLink> {
    let id = program.attach_to_link(XdpLink::try_from(link)?)?;
    Ok(FdLink::try_from(program.take_link(id)?)?)
}

fn attach_new(
    program: &mut Xdp,
    device: &Device,
    mode: XdpMode,
    pins: &mut Option<Pins>,
    diagnostics: &mut Vec<String>,
) -> Result<(), ProgramError> {
    let id = program.attach(device.index, mode)?;
    let Some(pins) = pins else { return Ok(()) };
    let link = program.take_link(id)?;
    let pinned = FdLink::try_from(link)
        .map_err(anyhow::Error::from)
        .and_then(|link| Ok(pins.pin(Hook::HeartbeatsXdp, device, link)?));
    if let Err(error) = pinned {
        diagnostics.push(format!("{}: the program cannot be pinned: {error:#}", device.name));
        program.attach(device.index, mode)?;
    }
    Ok(())
}

fn is_free(device: &Device, diagnostics: &mut Vec<String>) -> bool {
    let name = &device.name;
    match settled_program(device.index) {
        Ok(None) => return true,
        Ok(Some(program)) => diagnostics.push(format!(
            "{name}: another XDP program is attached, {program}, so TC is used \
             (to use XDP, stop the software that attached it, or run {})",
            program.detach_command(name)
        )),
        Err(error) => diagnostics
            .push(format!("{name}: cannot check for an attached XDP program ({error}): TC is used")),
    }
    false
}

/// Returns the XDP program on the interface. Waits briefly if it is ours, because the program of a killed
/// agent is detached a moment after its process exits.
fn settled_program(index: u32) -> std::io::Result<Option<ForeignProgram>> {
    let mut found = foreign_xdp::program_on(index)?;
    for _ in 0..PREDECESSOR_CHECKS {
        let name = found.as_ref().and_then(|program| program.name.as_deref());
        if name != Some(Hook::HeartbeatsXdp.program()) {
            break;
        }
        // Sleep.
        let _ = poll(&mut [], PREDECESSOR_WAIT_MS);
        found = foreign_xdp::program_on(index)?;
    }
    Ok(found)
}

/// Formats an attach error for the operator, with a remedy if one is known.
fn explain(interface: &str, mode: ReceiveMode, error: &ProgramError) -> String {
    let mode = mode.word();
    let errno = if let ProgramError::SyscallError(error) = error {
        error.io_error.raw_os_error()
    } else if let ProgramError::XdpError(XdpError::NetlinkError(error)) = error {
        error.raw_os_error()
    } else {
        None
    };
    match errno.map(Errno::from_raw) {
        Some(errno) => format!("{interface}: {mode} XDP: {errno}: {}", remedy(errno)),
        None => format!("{interface}: {mode} XDP: {error}"),
    }
}

fn remedy(errno: Errno) -> &'static str {
    const KNOWN: [(&[Errno], &str); 6] = [
        (&[Errno::EBUSY, Errno::EEXIST], "another XDP program is on the interface; it is left alone"),
        (&[Errno::EOPNOTSUPP], "the driver does not support this XDP mode; TC is used"),
        (
            &[Errno::EINVAL, Errno::ERANGE],
            "the driver refuses it as the interface is set up; often the MTU is above a page (jumbo frames), or LRO is on",
        ),
        (
            &[Errno::ENOMEM, Errno::ENOSPC],
            "the driver lacks queues for XDP; lower `ethtool -L` combined channels",
        ),
        (
            &[Errno::EPERM, Errno::EACCES],
            "not permitted; run it as root, or give it CAP_BPF and CAP_NET_ADMIN",
        ),
        (&[Errno::ENODEV], "the interface is gone"),
    ];
    KNOWN.iter().find(|(errnos, _)| errnos.contains(&errno)).map_or("see `dmesg`", |(_, remedy)| remedy)
}

#[cfg(test)]
mod tests {
    use super::{ReceiveMode, explain};
    use aya::programs::ProgramError;
    use nix::errno::Errno;

    #[test]
    fn a_refusal_names_interface_mode_and_remedy() {
        let refused = |errno: Errno| {
            let io_error = std::io::Error::from_raw_os_error(errno as i32);
            ProgramError::SyscallError(aya::sys::SyscallError { call: "bpf_link_create", io_error })
        };
        let busy = explain("eth0", ReceiveMode::Native, &refused(Errno::EBUSY));
        assert!(busy.starts_with("eth0: native XDP: EBUSY") && busy.contains("left alone"), "{busy}");
        let jumbo = explain("eth0", ReceiveMode::Generic, &refused(Errno::EINVAL));
        assert!(jumbo.contains("generic") && jumbo.contains("MTU"), "{jumbo}");
    }
}
