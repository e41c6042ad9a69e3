//! Identifies the XDP program that is already attached to an interface. The agent never replaces a
//! third-party program.

use agent_config::settings::ReceiveMode;
use aya::programs::links::LinkType;
use aya::programs::{loaded_links, loaded_programs};

use crate::net::link;

/// The libxdp program that multiplexes several others.
const DISPATCHER: &str = "xdp_dispatcher";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignProgram {
    pub id: u32,
    pub name: Option<String>,
    pub mode: Option<ReceiveMode>,
    pub attachment: Attachment,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attachment {
    /// A BPF link with this ID. It lasts as long as its process or its pin.
    Link(u32),
    /// Attached through netlink, as `ip` and libxdp do. It stays until it is explicitly removed.
    Netlink,
}

impl ForeignProgram {
    /// Returns the command that detaches the program from `interface`. `ip` cannot detach a program that a
    /// BPF link holds.
    pub fn detach_command(&self, interface: &str) -> String {
        match self.attachment {
            Attachment::Link(link) => format!("`bpftool link detach id {link}`"),
            Attachment::Netlink => format!("`ip link set {interface} xdp off`"),
        }
    }
}

impl std::fmt::Display for ForeignProgram {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if let Some(name) = &self.name {
            write!(out, "'{name}' ")?;
        }
        write!(out, "(id {}", self.id)?;
        if let Some(mode) = self.mode {
            write!(out, ", {}", mode.word())?;
        }
        match self.attachment {
            Attachment::Link(link) => write!(out, ", attached by link {link})")?,
            Attachment::Netlink => write!(out, ", attached by netlink)")?,
        }
        match self.name.as_deref() {
            Some(DISPATCHER) => write!(out, ", libxdp's dispatcher"),
            Some(_) | None => Ok(()),
        }
    }
}

/// Returns the XDP program on interface `index`, if any.
pub fn program_on(index: u32) -> std::io::Result<Option<ForeignProgram>> {
    let link = link::describe(index)?;
    Ok(link.xdp_program.map(|id| ForeignProgram {
        id,
        name: program_name(id),
        mode: link.xdp_mode,
        attachment: find_attachment(id),
    }))
}

fn program_name(id: u32) -> Option<String> {
    let known = loaded_programs().filter_map(Result::ok).find(|program| program.id() == id)?;
    known.name_as_str().map(str::to_owned)
}

/// Finds how a program is attached. Without the privilege to list links, every program appears to use
/// netlink.
fn find_attachment(id: u32) -> Attachment {
    let mut links = loaded_links().filter_map(Result::ok);
    let link = links.find(|link| link.program_id() == id && link.link_type().ok() == Some(LinkType::Xdp));
    link.map_or(Attachment::Netlink, |link| Attachment::Link(link.id()))
}

#[cfg(test)]
mod tests {
    use super::{Attachment, ForeignProgram};
    use agent_config::settings::ReceiveMode;

    #[test]
    fn program_description_has_name_id_mode_and_attachment() {
        let mode = Some(ReceiveMode::Native);
        let named = ForeignProgram {
            id: 7,
            name: Some("xdp_dispatcher".to_owned()),
            mode,
            attachment: Attachment::Netlink,
        };
        let expected = "'xdp_dispatcher' (id 7, native, attached by netlink), libxdp's dispatcher";
        assert_eq!(named.to_string(), expected);
        let unnamed = ForeignProgram { id: 7, name: None, mode: None, attachment: Attachment::Link(3) };
        assert_eq!(unnamed.to_string(), "(id 7, attached by link 3)");
        assert_eq!(named.detach_command("eth0"), "`ip link set eth0 xdp off`");
        assert_eq!(unnamed.detach_command("eth0"), "`bpftool link detach id 3`");
    }

    #[test]
    fn loopback_has_no_program() {
        let lo = crate::net::interface::look_up("lo").expect("interfaces").expect("every machine has lo");
        assert_eq!(super::program_on(lo.index).expect("an answer"), None);
    }
}
