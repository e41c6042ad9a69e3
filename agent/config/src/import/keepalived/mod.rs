//! Parses keepalived.conf, and converts it to the heartbeat-style model that `write` understands. A VRRP
//! instance or sync group becomes a group. Each node has its own file, with its own priorities.

mod address;
mod command;
mod convert;
mod differences;
mod effective;
mod keywords;
mod mail;
mod notify;
mod process;
mod ranking;
mod repeat;
mod script_validation;
mod scripts;
mod statement;
mod tracker;
mod virtual_server;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use self::command::User;
pub use self::convert::toml;
use self::keywords::{Block, Handling, Unknown};
pub use self::script_validation::{DEFAULT_USER, TrackScript};
use self::scripts::{Definition, Tracking};
pub use self::statement::Include;
use self::statement::{Statement, Statements, seconds};
use self::virtual_server::VirtualServer;
use crate::encoding::is_conflict_marker;
use crate::import::resources::{Address, dropped_label};
use crate::import::{Diagnostics, ImportError, Location};
use crate::services::OcfAgent;

const BLOCKS: [&str; 5] =
    ["global_defs", "vrrp_instance", "vrrp_script", "vrrp_sync_group", "virtual_server"];
const ADVERT: Duration = Duration::from_secs(1);
/// Number of missed advertisements after which a backup takes over (RFC 5798).
const ADVERTS: u32 = 3;
const PRIORITY: u16 = 100;
/// The priority of the VRRP address owner (RFC 5798).
const PRIORITY_OF_OWNER: u16 = 255;

/// The parsed configuration of one node.
#[derive(Clone, Debug, Default)]
pub struct Conf {
    instances: Vec<Instance>,
    syncs: Vec<SyncGroup>,
    has_script_security: bool,
    /// The labels of the virtual IPs.
    labels: BTreeSet<String>,
    servers: Vec<VirtualServer>,
    /// The delay before VRRP starts.
    startup_delay: Option<Duration>,
    /// The nodes that `@NAME` conditions mention.
    conditions: BTreeSet<String>,
    /// Keywords that xbeat does not need.
    unneeded: BTreeSet<String>,
    /// Words that keepalived ignores.
    unknown: BTreeSet<String>,
    /// The mail recipients. `smtp_alert` is the first line that enables mail.
    mails: Vec<String>,
    smtp_alert: Option<(Location, String)>,
    smtp_server: Option<(Location, String)>,
}

#[derive(Clone, Debug, Default)]
struct Instance {
    location: Location,
    name: String,
    /// `virtual_router_id`: the same on all nodes.
    router: String,
    interface: Option<String>,
    priority: Option<u16>,
    is_master: bool,
    is_strict: Option<bool>,
    /// False with `dont_track_primary`.
    tracks_primary: bool,
    nopreempt: Option<Location>,
    preempt_delay: Option<(Location, Duration)>,
    advert: Duration,
    adverts: Option<u32>,
    source: Option<IpAddr>,
    peers: Vec<IpAddr>,
    addresses: Vec<Address>,
    routes: Vec<OcfAgent>,
    tracking: Tracking,
}

/// A `vrrp_sync_group`: instances that fail over together.
#[derive(Clone, Debug)]
struct SyncGroup {
    name: String,
    members: Vec<String>,
    /// Set if its members' weighted scripts count.
    tracks_weights: bool,
    tracking: Tracking,
}

/// The parser's state for a whole file.
struct Reader<'r> {
    file: &'r [Statement],
    include: &'r Include<'r>,
    definitions: Vec<Definition>,
    /// The default user for scripts.
    script_user: Option<User>,
    is_strict: bool,
    default_interface: Option<String>,
    adverts: u32,
    has_virtual_servers: bool,
    /// The names of all instances.
    instances: BTreeSet<String>,
    conf: Conf,
    diagnostics: &'r mut Diagnostics,
}

/// Returns whether a file is keepalived's, as opposed to heartbeat's.
pub fn is_conf(text: &str) -> bool {
    let first = text.lines().filter_map(|line| line.split([' ', '\t', '{']).find(|word| !word.is_empty()));
    first.into_iter().any(|word| BLOCKS.contains(&word) || word.starts_with("include"))
}

impl Conf {
    /// Parses the file of `node`, and reports what is not converted.
    pub fn read(
        file: &Path,
        text: &str,
        node: &str,
        include: &Include<'_>,
        diagnostics: &mut Diagnostics,
    ) -> Result<Self, ImportError> {
        let Statements { list, open, conditions, ambiguous } =
            statement::statements(file, text, node, include)?;
        if let Some(location) = open {
            diagnostics.note_at(&location, "a `}` is missing at the end, which keepalived tolerates");
        }
        for (location, reason) in ambiguous {
            diagnostics.warning_at(&location, reason);
        }
        let mut reader = Reader {
            file: &list,
            include,
            definitions: Vec::new(),
            script_user: None,
            is_strict: false,
            default_interface: None,
            adverts: ADVERTS,
            has_virtual_servers: list.iter().any(|statement| statement.key() == "virtual_server"),
            instances: list
                .iter()
                .filter(|statement| statement.key() == "vrrp_instance")
                .map(|statement| statement.value().to_owned())
                .collect(),
            conf: Self { conditions, ..Self::default() },
            diagnostics,
        };
        // keepalived's parent process has read the global settings before VRRP starts.
        let (globals, others): (Vec<_>, Vec<_>) =
            list.iter().partition(|statement| statement.key() == "global_defs");
        globals.into_iter().chain(others).for_each(|statement| reader.block(statement));
        let Reader { default_interface, adverts, is_strict, mut conf, definitions, diagnostics, .. } = reader;
        for Definition { name, .. } in definitions.iter().filter(|definition| !definition.is_tracked) {
            diagnostics.note(0, format!("no instance tracks `{name}`, so keepalived does not run it"));
        }
        for instance in &mut conf.instances {
            instance.interface = instance.interface.take().or_else(|| default_interface.clone());
            instance.adverts.get_or_insert(adverts);
            instance.is_strict.get_or_insert(is_strict);
        }
        conf.apply_overrides(diagnostics);
        conf.resolve_mail(diagnostics);
        if conf.instances.is_empty() {
            return Err(ImportError::NoInstance(file.display().to_string()));
        }
        Ok(conf)
    }

    /// Returns the nodes that `@NAME` conditions mention, in lower case.
    pub const fn conditions(&self) -> &BTreeSet<String> {
        &self.conditions
    }

    /// Returns the interfaces on which the VRRP instances run.
    pub fn interfaces(&self) -> impl Iterator<Item = &str> {
        self.instances.iter().filter_map(|instance| instance.interface.as_deref())
    }

    /// Returns the unicast addresses of the peers, if the file has any.
    pub fn peers(&self) -> &[IpAddr] {
        let named = self.instances.iter().find(|instance| !instance.peers.is_empty());
        named.map_or(&[], |instance| &instance.peers)
    }
}

impl Reader<'_> {
    fn block(&mut self, statement: &Statement) {
        if !self.is_converted(Block::File, statement) {
            return;
        }
        match statement.key() {
            "global_defs" => self.global(&statement.block),
            "vrrp_instance" => self.instance(statement),
            "vrrp_sync_group" => self.sync(statement),
            "virtual_server" => self.conf.servers.push(VirtualServer::read(statement)),
            "vrrp_script" => self.tracker(Block::Script, statement),
            "vrrp_track_process" => self.tracker(Block::Process, statement),
            _ => {}
        }
    }

    fn global(&mut self, lines: &[Statement]) {
        for line in lines {
            if !self.is_converted(Block::Globals, line) {
                continue;
            }
            let value = line.value();
            let is_read = match line.key() {
                "notification_email" => {
                    self.conf.mails.extend(line.block.iter().map(|mail| mail.key().to_owned()));
                    true
                }
                "smtp_server" => {
                    self.conf.smtp_server = Some((line.location.clone(), value.to_owned()));
                    true
                }
                "default_interface" => set(&mut self.default_interface, Some(Some(value.to_owned()))),
                "vrrp_down_timer_adverts" => set(&mut self.adverts, value.parse().ok()),
                "vrrp_startup_delay" | "vrrp_delay_after_boot" => {
                    let delay = seconds(value);
                    self.conf.startup_delay = self.conf.startup_delay.max(delay);
                    if delay.is_some_and(|delay| !delay.is_zero()) {
                        let text = "xbeat waits this long for a silent peer and before a failback, but serves at once if its peer is up and does not serve";
                        self.diagnostics.warning_at(&line.location, text);
                    }
                    delay.is_some()
                }
                "vrrp_strict" => set(&mut self.is_strict, Some(true)),
                "enable_script_security" => set(&mut self.conf.has_script_security, Some(true)),
                "script_user" => {
                    self.script_user = User::read(line.values(), &line.location, self.diagnostics);
                    true
                }
                _ => true,
            };
            if !is_read {
                self.report_invalid(line);
            }
        }
    }

    fn tracker(&mut self, block: Block, statement: &Statement) {
        for line in &statement.block {
            self.is_converted(block, line);
        }
        self.define(statement);
    }

    fn instance(&mut self, statement: &Statement) {
        let mut instance = Instance {
            location: statement.location.clone(),
            name: statement.value().to_owned(),
            tracks_primary: statement.find("dont_track_primary").is_none(),
            advert: ADVERT,
            ..Instance::default()
        };
        if self.conf.instances.iter().any(|other| other.name == instance.name) {
            let text =
                format!("there is an instance `{}` already, and keepalived ignores this one", instance.name);
            return self.diagnostics.error_at(&statement.location, text);
        }
        for line in &statement.block {
            if self.is_converted(Block::Instance, line) && !self.setting(&mut instance, line) {
                self.report_invalid(line);
            }
        }
        if statement.block.iter().all(|line| line.key() != "virtual_router_id") {
            let text =
                format!("`{}` has no virtual_router_id, so keepalived does not start it", instance.name);
            self.diagnostics.error_at(&statement.location, text);
        }
        self.conf.instances.push(instance);
    }

    /// Applies one setting of an instance. Returns false if it is invalid for keepalived too.
    fn setting(&mut self, instance: &mut Instance, line: &Statement) -> bool {
        let value = line.value();
        let is_command = line.key().starts_with("notify");
        if let [_, more, ..] = line.values()
            && !is_command
            && line.block.is_empty()
        {
            let text = format!(
                "keepalived ignores `{more}` and what follows: write each setting on a line of its own"
            );
            self.diagnostics.error_at(&line.location, text);
        }
        match line.key() {
            "interface" => {
                let is_name = !value.is_empty() && !value.contains('$');
                set(&mut instance.interface, is_name.then(|| Some(value.to_owned())))
            }
            "virtual_router_id" => {
                let id = value.parse().ok().filter(|id: &u8| *id > 0);
                set(&mut instance.router, id.map(|id| id.to_string()))
            }
            "state" => self.state(instance, line),
            "preempt" => set(&mut instance.nopreempt, Some(None)),
            "nopreempt" => set(&mut instance.nopreempt, Some(Some(line.location.clone()))),
            "strict_mode" => set(&mut instance.is_strict, Some(Some(!is_off(line)))),
            "priority" => {
                let priority =
                    value.parse().ok().filter(|priority| (1..=PRIORITY_OF_OWNER).contains(priority));
                set(&mut instance.priority, priority.map(Some))
            }
            "preempt_delay" => set(
                &mut instance.preempt_delay,
                seconds(value).map(|delay| Some((line.location.clone(), delay))),
            ),
            "advert_int" => set(&mut instance.advert, seconds(value).filter(|advert| !advert.is_zero())),
            "down_timer_adverts" => set(&mut instance.adverts, value.parse().ok().map(Some)),
            "unicast_src_ip" | "mcast_src_ip" => set(&mut instance.source, host(value).map(Some)),
            "unicast_peer" => {
                let peers = line.block.iter().filter_map(|line| self.peer(line));
                instance.peers.extend(peers);
                true
            }
            "virtual_ipaddress" | "virtual_ipaddress_excluded" => {
                instance.addresses.extend(line.block.iter().filter_map(|line| self.address(line)));
                true
            }
            "virtual_routes" => {
                instance.routes.extend(line.block.iter().filter_map(|line| self.route(line)));
                if !instance.routes.is_empty() {
                    let text = "routes need `resource-agents`, and unlike with keepalived, a node that cannot add one does not serve";
                    self.diagnostics.warning_at(&line.location, text);
                }
                true
            }
            _ => {
                self.apply_tracking(&mut instance.tracking, line);
                true
            }
        }
    }

    fn state(&mut self, instance: &mut Instance, line: &Statement) -> bool {
        match line.value() {
            "MASTER" => instance.is_master = true,
            "BACKUP" => {}
            state if state.contains('$') => return false,
            state => {
                instance.is_master = false;
                let text = format!(
                    "keepalived has no state `{state}`, and treats it as BACKUP: so does this import"
                );
                self.diagnostics.note_at(&line.location, text);
            }
        }
        true
    }

    fn sync(&mut self, statement: &Statement) {
        let mut sync = SyncGroup {
            name: statement.value().to_owned(),
            members: Vec::new(),
            tracks_weights: false,
            tracking: Tracking::default(),
        };
        for line in &statement.block {
            if self.instances.contains(line.key()) {
                let text = format!(
                    "`{0}` is outside of `group {{ }}`, so keepalived fails its addresses over separately: write `group {{ {0} }}` if they should fail over together",
                    line.key()
                );
                self.diagnostics.error_at(&line.location, text);
                continue;
            }
            if !self.is_converted(Block::SyncGroup, line) {
                continue;
            }
            match line.key() {
                "group" => sync.members.extend(line.block.iter().flat_map(|member| &member.words).cloned()),
                "global_tracking" | "sync_group_tracking_weight" => sync.tracks_weights = true,
                _ => self.apply_tracking(&mut sync.tracking, line),
            }
        }
        self.conf.syncs.push(sync);
    }

    /// Parses a line such as `10.0.0.2 min_ttl 255`.
    fn peer(&mut self, line: &Statement) -> Option<IpAddr> {
        let peer = host(line.key());
        let is_one = line.values().iter().all(|option| host(option).is_none());
        if peer.is_none() || !is_one {
            self.report_invalid(line);
        }
        self.conf.unneeded.extend(line.values().iter().filter(|word| word.ends_with("_ttl")).cloned());
        peer
    }

    /// Parses a line such as `10.0.0.100/24 brd 10.0.0.255 dev eth0 label eth0:1`.
    fn address(&mut self, line: &Statement) -> Option<Address> {
        let Some(mut address) = Address::read(line.key()) else {
            if line.key().contains('$') {
                self.report_invalid(line);
            } else {
                let text = format!(
                    "`{}` is not an IP address, and keepalived ignores it: write the real one",
                    line.key()
                );
                self.diagnostics.error_at(&line.location, text);
            }
            return None;
        };
        let Some(options) = address::Options::read(line.values()) else {
            self.report_invalid(line);
            return Some(address);
        };
        if let Some(unknown) = options.unknown {
            let text = format!(
                "keepalived does not know `{unknown}` after an address, and ignores it: so does this import"
            );
            self.diagnostics.note_at(&line.location, text);
        }
        if options.has_peer {
            let text = format!(
                "`{}` was imported without its peer: add the address in a [[hook]] instead, if it needs one",
                line.key()
            );
            self.diagnostics.error_at(&line.location, text);
        }
        if let Some(label) = options.label {
            self.diagnostics.note_at(&line.location, dropped_label(&label));
            self.conf.labels.insert(label);
        }
        if !options.dropped.is_empty() {
            let text = format!(
                "`{}` was left out: xbeat sets the options of an address itself",
                options.dropped.join(" ")
            );
            self.diagnostics.note_at(&line.location, text);
        }
        address.interface = options.interface;
        Some(address)
    }

    fn route(&mut self, line: &Statement) -> Option<OcfAgent> {
        let route = address::route(&line.words);
        if let Err(address::UnsupportedOption(option)) = &route {
            let text = format!(
                "`{}` was not imported: the agent of the route does not know `{option}`. Have a [[hook]] on \"group\" add and remove the route",
                line.words.join(" ")
            );
            self.diagnostics.error_at(&line.location, text);
        }
        let unneeded =
            line.words.iter().filter(|word| address::UNNEEDED_ROUTE_OPTIONS.contains(&word.as_str()));
        self.conf.unneeded.extend(unneeded.cloned());
        route.ok()
    }

    fn report_invalid(&mut self, line: &Statement) {
        let text = line.words.join(" ");
        let why = match line.words.iter().find(|word| word.contains('$')) {
            Some(word) => format!("no line before it defines `{word}`"),
            None => "keepalived expects a different value".to_owned(),
        };
        self.diagnostics.error_at(&line.location, format!("`{text}` was not imported: {why}"));
    }

    /// Returns whether a line is converted, and reports it if not.
    fn is_converted(&mut self, block: Block, line: &Statement) -> bool {
        let key = line.key();
        let is_off = is_off(line);
        match keywords::handling(block, key) {
            Ok(Handling::Converted) => return true,
            Ok(Handling::Mail) if !is_off => {
                self.conf.smtp_alert.get_or_insert_with(|| (line.location.clone(), key.to_owned()));
            }
            Ok(Handling::Instead(instead)) if !is_off => self.report_unsupported(line, instead),
            Ok(Handling::Balancer) if self.has_virtual_servers && syncs_by_vrrp_state(line) => {
                let text = format!(
                    "`{key}` needs keepalived's VRRP: start both sync daemons with ipvsadm (docs/guides/ipvs.md)"
                );
                self.diagnostics.warning_once(&line.location, text);
            }
            Ok(Handling::Balancer) if self.has_virtual_servers => {
                self.diagnostics.note_at(&line.location, format!("`{key}` stays with keepalived"));
            }
            Ok(Handling::Differs(how)) if !is_off => {
                self.diagnostics.note_at(&line.location, format!("`{key}`: {how}"))
            }
            Ok(Handling::UsedBy(user)) if self.file.iter().any(|block| block.find(user).is_some()) => {}
            Ok(
                Handling::NotNeeded
                | Handling::UsedBy(_)
                | Handling::Mail
                | Handling::Instead(_)
                | Handling::Differs(_)
                | Handling::Balancer,
            ) => {
                self.conf.unneeded.insert(key.to_owned());
            }
            Err(Unknown::Misspelt(name)) => {
                let text =
                    format!("keepalived has no keyword `{key}`, and ignores it: did you mean `{name}`?");
                self.diagnostics.error_at(&line.location, text);
            }
            Err(Unknown::Ignored) if is_conflict_marker(key) => {
                let text = "git could not merge two versions here, so both are read: keep one".to_owned();
                self.diagnostics.error_once(&line.location, text);
            }
            Err(Unknown::Ignored) => _ = self.conf.unknown.insert(key.to_owned()),
        }
        false
    }

    /// Reports an unsupported keyword, once for all its lines.
    fn report_unsupported(&mut self, line: &Statement, instead: &str) {
        self.diagnostics.error_once(&line.location, format!("`{}` was not imported: {instead}", line.key()));
    }
}

fn is_off(line: &Statement) -> bool {
    matches!(line.value(), "off" | "false" | "no")
}

/// Returns whether the line starts the sync daemons of IPVS as the state of an instance changes.
fn syncs_by_vrrp_state(line: &Statement) -> bool {
    const OPTIONS: [&str; 5] = ["id", "maxlen", "port", "ttl", "group"];
    let values = line.values();
    let names_instance = values.iter().any(|value| value == "inst")
        || values.get(1).is_some_and(|second| !OPTIONS.contains(&second.as_str()));
    line.key() == "lvs_sync_daemon_interface" || line.key() == "lvs_sync_daemon" && names_instance
}

/// Parses an address, and ignores a prefix length as keepalived does.
fn host(text: &str) -> Option<IpAddr> {
    text.split(['/', '-']).next()?.parse().ok()
}

/// Assigns `value` if there is one, and returns whether there was.
fn set<T>(to: &mut T, value: Option<T>) -> bool {
    let Some(value) = value else { return false };
    *to = value;
    true
}

#[cfg(test)]
mod tests;
