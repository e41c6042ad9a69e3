//! Loads the socket filter that applies the gates to probe ports (`agent-ebpf/src/probe_port.rs`).
//!
//! Neither the program nor its map is pinned: they live as long as a socket uses them.

use std::io;
use std::os::fd::{AsFd, AsRawFd as _};

use agent_common::GroupId;
use agent_common::maps::name;
use anyhow::Context as _;
use aya::Ebpf;
use aya::maps::HashMap;
use aya::programs::{ProgramFd, SocketFilter};
use nix::sys::socket::setsockopt;
use nix::{setsockopt_impl, sockopt_impl};

/// The name of the program in the object.
const PROGRAM: &str = "xbeat_probe";
const SO_ATTACH_BPF: libc::c_int = aya_obj::generated::SO_ATTACH_BPF.cast_signed();

sockopt_impl!(AttachBpf, SetOnly, libc::SOL_SOCKET, SO_ATTACH_BPF, libc::c_int);

pub struct ProbeFilter(ProgramFd);

impl ProbeFilter {
    /// Loads the filter against the gates of `ebpf`. Returns `None` if there are no ports.
    pub fn load(
        ebpf: &mut Ebpf,
        ports: impl IntoIterator<Item = (GroupId, u16)>,
    ) -> anyhow::Result<Option<Self>> {
        // Must stay open until the program is loaded.
        let map = ebpf.take_map(name::PROBE_PORTS);
        let mut ports = ports.into_iter().peekable();
        if ports.peek().is_none() {
            return Ok(None);
        }
        let mut groups = HashMap::<_, u32, u32>::try_from(map.context("no map of probe ports")?)?;
        for (group, port) in ports {
            groups.insert(&u32::from(port), &u32::from(group.raw()), 0)?;
        }
        let program = ebpf.program_mut(PROGRAM).with_context(|| format!("no program {PROGRAM}"))?;
        let program: &mut SocketFilter = program.try_into()?;
        program.load()?;
        Ok(Some(Self(program.fd()?.try_clone()?)))
    }

    /// Attaches the filter to a socket. It atomically replaces an earlier one.
    pub fn attach(&self, socket: &impl AsFd) -> io::Result<()> {
        Ok(setsockopt(socket, AttachBpf, &self.0.as_fd().as_raw_fd())?)
    }
}
