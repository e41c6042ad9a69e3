//! Has somebody look at the service addresses from outside: each node and witness at those that another node serves, and who serves one whether another
//! machine has it, too.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::thread::Builder;
use std::time::Duration;

use agent_common::{GroupId, NodeId, Progress};
use agent_config::ports;
use agent_config::settings::{AddressSettings, Cast, GroupSettings, Settings};
use agent_core::{GroupState, GroupView, Snapshot};
use agent_kernel::clock;
use agent_kernel::time_scale::scaled;
use tokio::time::Instant;
use tracing::debug;

use crate::control::hub::Hub;
use crate::control::inputs::AgentInfo;
use crate::control::lookout::{self, About, Question};
use crate::control::outside::Sight;

/// The first look, once the others are heard.
pub(super) const LOOK_FIRST: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_secs(30);
/// If something seems to be wrong, or a group was left alone.
const LOOK_AGAIN: Duration = Duration::from_secs(5);
/// A group that has just changed hands is left alone for so long.
const SETTLED: Duration = Duration::from_secs(5);
/// Every machine in the network hears the questions. Of more addresses the first are asked for.
const ADDRESSES_MAX: usize = 64;
/// The realtime threads have their stacks in memory that is never paged out, and this one, too.
const STACK: usize = 256 * 1024;

/// The result of a thread that has asked the network.
pub(super) enum Looked {
    /// What was seen, and who had the groups when the look began.
    Addresses { sights: Vec<Sight>, holders: Vec<Holder> },
    /// Whether the machine of a node answers that has fallen silent.
    Machine { node: NodeId, answers: bool },
}

/// Results that wait. Several nodes may fall silent at once.
pub(super) const LOOKS: usize = 8;

/// The owner of a group, and its epoch.
type Holder = (Option<NodeId>, u64);

impl Hub {
    /// Begins a look. Its result comes by itself.
    pub(super) fn look_outside(&mut self) {
        let settings = Arc::clone(&self.side.agent.settings);
        let snapshot = self.side.queues.snapshots.read();
        let has_moved = snapshot.groups.iter().any(|group| group.owner.is_some() && !is_settled(group));
        self.look_at = Instant::now() + scaled(if has_moved { LOOK_AGAIN } else { LOOK_EVERY });
        let (questions, holders) = (questions(snapshot, &settings), holders(snapshot));
        self.ask_network(move |settings| {
            Ok(Looked::Addresses { sights: lookout::look(&questions, settings)?, holders })
        });
    }

    /// Asks whether the machine of a node answers that has fallen silent. If it does, only its agent is gone.
    pub(super) fn look_for(&mut self, silent: NodeId) {
        let settings = &self.side.agent.settings;
        // A drill takes the node's turn to reboot. The machine answers then, but its gate has been shut from the beginning.
        if self.side.queues.snapshots.read().turn.node(settings.me) == Some(silent) {
            return;
        }
        let addresses: Vec<IpAddr> = link_addresses(silent, settings).into_keys().collect();
        if !addresses.is_empty() {
            self.ask_network(move |settings| {
                Ok(Looked::Machine { node: silent, answers: lookout::machine_answers(&addresses, settings)? })
            });
        }
    }

    fn ask_network(&self, ask: impl FnOnce(&Settings) -> io::Result<Looked> + Send + 'static) {
        let (sender, settings) = (self.look_sender.clone(), Arc::clone(&self.side.agent.settings));
        let look = move || match ask(&settings) {
            // If the hub has ended, nobody wants it. Without room, many nodes fell silent at once.
            Ok(looked) => drop(sender.try_send(looked)),
            Err(error) => debug!("the service addresses cannot be looked at from outside: {error}"),
        };
        if let Err(error) = Builder::new().name("outside".to_owned()).stack_size(STACK).spawn(look) {
            debug!("no thread can be started: {error}");
        }
    }

    pub(super) fn looked_outside(&mut self, looked: Looked) {
        match looked {
            Looked::Addresses { sights, holders } => self.note_sights(sights, &holders),
            Looked::Machine { node, answers: true } => {
                let AgentInfo { settings, moves, .. } = &mut self.side.agent;
                moves.machine_answers(node, clock::now(), settings);
                self.tell_moves(clock::now());
            }
            Looked::Machine { answers: false, .. } => {}
        }
    }

    fn note_sights(&mut self, mut sights: Vec<Sight>, before: &[Holder]) {
        let now = holders(self.side.queues.snapshots.read());
        // A group that has moved meanwhile was seen half here, half there.
        sights.retain(|sight| {
            let place = sight.subject.group().index();
            now.get(place) == before.get(place)
        });
        let outside = &mut self.side.agent.outside;
        outside.note(sights);
        if outside.is_in_doubt() {
            self.look_at = Instant::now() + scaled(LOOK_AGAIN);
        }
        self.tell_remarks();
    }
}

fn holders(snapshot: &Snapshot) -> Vec<Holder> {
    snapshot.groups.iter().map(|group| (group.owner, group.epoch)).collect()
}

/// None in maintenance: people work on the machines then.
fn questions(snapshot: &Snapshot, settings: &Settings) -> Vec<Question> {
    if snapshot.maintenance || snapshot.leaving {
        return Vec::new();
    }
    // A node that is cut off does not know who serves. But a clone of it may be the reason.
    let groups = settings.listed_groups().filter(|_| snapshot.quorum);
    let groups = groups.filter_map(|(id, group)| Some((id, group, snapshot.groups.get(id.index())?)));
    let of_groups = groups.flat_map(|(id, group, view)| of_group(id, group, view, settings));
    of_this_node(settings).into_iter().chain(of_groups).take(ADDRESSES_MAX).collect()
}

fn is_settled(view: &GroupView) -> bool {
    clock::now().since(view.progress_since) >= scaled(SETTLED)
}

fn of_group(id: GroupId, group: &GroupSettings, view: &GroupView, settings: &Settings) -> Vec<Question> {
    let Some(owner) = view.owner.filter(|_| is_settled(view) && view.progress == Progress::Serving) else {
        return Vec::new();
    };
    let is_mine = owner == settings.me;
    // A node that serves a group only in part says so itself.
    let is_whole = is_mine || !view.last_resort.contains(owner);
    if is_mine && view.state != GroupState::Serving || !is_whole {
        return Vec::new();
    }
    let ports = ports(group);
    let away = if is_mine { view.not_addable | view.held_back } else { 0 };
    let addresses = (0..64).zip(&group.addresses).filter(|(index, _)| away & 1 << index == 0);
    let question = |(_, address): (u32, &AddressSettings)| Question {
        group: id,
        address: address.address,
        whose: group.name.clone(),
        about: if is_mine {
            About::Own { interface: address.interface.clone() }
        } else {
            About::Served { by: settings.node_name(owner).to_owned(), ports: ports.clone() }
        },
    };
    addresses.map(question).collect()
}

/// The addresses that this node has on the links: a clone of its machine has them, too. The first group tells of them.
fn of_this_node(settings: &Settings) -> Vec<Question> {
    let Some((group, _)) = settings.listed_groups().next() else { return Vec::new() };
    let question = |(address, interface): (IpAddr, &str)| Question {
        group,
        address,
        whose: settings.node_name(settings.me).to_owned(),
        about: About::Own { interface: interface.to_owned() },
    };
    link_addresses(settings.me, settings).into_iter().map(question).collect()
}

/// Returns the addresses that a node has on the unicast links, each with the interface of its first link.
fn link_addresses(node: NodeId, settings: &Settings) -> BTreeMap<IpAddr, &str> {
    let mut addresses = BTreeMap::new();
    for link in settings.links.iter().filter_map(|link| link.network()) {
        if let Cast::Unicast { .. } = link.cast
            && let Some(address) = link.cast.address_of(node)
        {
            addresses.entry(address).or_insert(link.interface.as_str());
        }
    }
    addresses
}

/// The ports that the health checks of a group name, on the machine that serves it.
fn ports(group: &GroupSettings) -> Vec<u16> {
    let is_served = |address| group.addresses.iter().any(|served| served.address == address);
    ports::checked(&group.services.checks, is_served)
}

#[cfg(test)]
mod tests {
    use super::ports;

    #[test]
    fn only_ports_of_the_node_that_serves_are_tried() {
        let check = |kind: &str| format!("[[group.check]]\n{kind}\n");
        let file = include_str!("../../../../configs/two-node.toml").to_owned()
            + &check("type = \"tcp\"\naddress = \"127.0.0.1:80\"")
            + &check("type = \"tcp\"\naddress = \"10.0.0.100:443\"")
            + &check("type = \"http\"\nurl = \"http://localhost:8080/\"")
            + &check("type = \"tcp\"\naddress = \"10.0.5.5:5432\"");
        let (settings, _) = agent_config::parse("m.toml", &file, "alpha").unwrap();
        assert_eq!(ports(&settings.groups[0]), [80, 443, 8080]);
    }
}
