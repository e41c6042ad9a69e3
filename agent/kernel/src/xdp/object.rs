//! The eBPF object that is embedded in this binary, and access to its programs. Their source is in
//! `agent-ebpf`.

use std::borrow::Cow;

use agent_common::maps::drain;
use agent_config::receive_mode;
use agent_config::settings::{Settings, XdpSetting};
use aya::programs::{ProgramError, SchedClassifier, Xdp};
use aya::util::KernelVersion;
use aya::{Ebpf, EbpfError, EbpfLoader};

/// The output of `cargo xtask build-ebpf`. It is little-endian; other targets get an empty object, and
/// receive only through sockets.
pub static OBJECT: &[u8] =
    if cfg!(target_endian = "little") { aya::include_bytes_aligned!("../../ebpf/xbeat.bpf.o") } else { &[] };

/// An attachment point of one of the object's programs on an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    /// Receives heartbeats before the kernel's network stack sees them.
    HeartbeatsXdp,
    /// Receives heartbeats where no XDP program can.
    HeartbeatsTc,
    /// The gate on ingress.
    GateIn,
    /// The gate on egress.
    GateOut,
}

impl Hook {
    pub const ALL: [Self; 4] = [Self::HeartbeatsXdp, Self::HeartbeatsTc, Self::GateIn, Self::GateOut];
    pub const GATE: [Self; 2] = [Self::GateIn, Self::GateOut];

    /// Returns the program's name in the object.
    pub const fn program(self) -> &'static str {
        match self {
            Self::HeartbeatsXdp => "xbeat",
            Self::HeartbeatsTc => "xbeat_ingress",
            Self::GateIn => "xbeat_gate_in",
            Self::GateOut => "xbeat_gate_out",
        }
    }

    /// Returns the name of the program that [`load_variant`] has selected.
    pub fn program_in(self, ebpf: &Ebpf) -> &'static str {
        match (self, ebpf.map(drain::DRAINS).is_some()) {
            (Self::GateIn, true) => "xbeat_drain_in",
            (Self::GateOut, true) => "xbeat_drain_out",
            (Self::GateIn | Self::GateOut, false) | (Self::HeartbeatsXdp | Self::HeartbeatsTc, _) => {
                self.program()
            }
        }
    }
}

/// Returns the XDP program, and loads it if necessary.
pub fn xdp(ebpf: &mut Ebpf) -> Result<&mut Xdp, ProgramError> {
    let program = ebpf.program_mut(Hook::HeartbeatsXdp.program()).ok_or(ProgramError::NotLoaded)?;
    let program: &mut Xdp = program.try_into()?;
    if program.fd().is_err() {
        program.load()?;
    }
    Ok(program)
}

/// Returns the classifier of a hook, and loads it if necessary.
pub fn classifier(ebpf: &mut Ebpf, hook: Hook) -> Result<&mut SchedClassifier, ProgramError> {
    let program = ebpf.program_mut(hook.program_in(ebpf)).ok_or(ProgramError::NotLoaded)?;
    let program: &mut SchedClassifier = program.try_into()?;
    if program.fd().is_err() {
        program.load()?;
    }
    Ok(program)
}

/// Loads the programs that may receive heartbeats on some interface, now or later.
pub fn load_receivers(ebpf: &mut Ebpf, settings: &Settings) -> Result<(), ProgramError> {
    classifier(ebpf, Hook::HeartbeatsTc)?;
    let mut wanted = settings.link_interfaces().into_iter().map(|name| receive_mode::setting(settings, name));
    if wanted.any(|setting| !matches!(setting, XdpSetting::Tcx | XdpSetting::Off)) {
        // If an interface needs it in the end, attaching it reports the error.
        let _ = xdp(ebpf);
    }
    Ok(())
}

/// Loads the object's maps.
pub fn load(loader: &mut EbpfLoader<'_>) -> Result<Ebpf, EbpfError> {
    loader.load(&for_this_kernel(OBJECT))
}

/// Loads the maps for a gate with or without drains. The one without keeps none of their maps or instructions.
pub fn load_variant(loader: &mut EbpfLoader<'_>, has_drains: bool) -> Result<Ebpf, EbpfError> {
    if has_drains {
        return load(loader.map_max_entries(drain::FLOWS, drain::FLOWS_MAX));
    }
    let mut ebpf = load(loader)?;
    drain::MAPS.iter().for_each(|name| drop(ebpf.take_map(name)));
    Ok(ebpf)
}

/// The XDP program declares multi-buffer support, so that drivers accept it with jumbo frames. Linux before 5.18 refuses that flag
/// (`BPF_F_XDP_HAS_FRAGS`), and aya takes it from the section's name alone. So this cuts the name in the string tables of ELF and BTF.
pub fn for_this_kernel(object: &[u8]) -> Cow<'_, [u8]> {
    const SECTION: &[u8] = b"xdp.frags\0";
    if KernelVersion::current().is_ok_and(|version| version >= KernelVersion::new(5, 18, 0)) {
        return Cow::Borrowed(object);
    }
    let mut patched = object.to_vec();
    for (at, _) in object.windows(SECTION.len()).enumerate().filter(|(_, window)| *window == SECTION) {
        if let Some(dot) = patched.get_mut(at + "xdp".len()) {
            *dot = 0;
        }
    }
    Cow::Owned(patched)
}
