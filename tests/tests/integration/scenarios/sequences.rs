//! Generates random sequences of faults, repairs and commands, and derives what the manual promises after each step.
//! This module does no IO, and knows nothing of what the nodes decide.

use std::fmt;
use std::time::Duration;

use agent_tests::lab::machines::{NODES, SERVERS};
use test_support::rng::Rng;

use super::faults::CHECK_TIME;
use super::manual::DEADTIME;
use super::setups::{Service, Setup};

const ALPHA: usize = 0;
const BETA: usize = 1;
const WITNESS: usize = 2;
/// The nodes beyond the trunk. alpha shares its switch with the clients and the gateway.
pub(super) const FAR_SIDE: [usize; 2] = [BETA, WITNESS];
/// The number of steps before the final repairs.
const STEPS: usize = 16;
const DEFECTS_MAX: usize = 3;
/// A step that overlaps the next one lasts for up to this long, so that the next falls into its failover.
const OVERLAP_MAX_MS: u64 = 3000;
/// The time that the nodes may take to ask the gateway before they move a group.
const INQUIRY: Duration = Duration::from_millis(1500);

/// A fault that lasts until its repair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Defect {
    PowerOff(usize),
    AgentStopped(usize),
    AgentHung(usize),
    ServiceDead(usize),
    NoCarrier(usize),
    /// The port on the clients' network keeps its carrier.
    PortDead(usize),
    SecondLinkDead,
    TrunkDead,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Event {
    Inject(Defect),
    Repair(Defect),
    /// systemd restarts the agent.
    Crash(usize),
    /// The arguments of `xbeat`.
    Command(usize, &'static str),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Step {
    pub(super) event: Event,
    /// The time until the next step, if that does not wait for the outcome of this one.
    pub(super) overlap: Option<Duration>,
    pub(super) after: World,
}

/// The state of the machines and their network.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct World {
    pub(super) defects: Vec<Defect>,
    has_second_link: bool,
    /// Set if an agent has started during a fault of the clients' network. Paths that have never worked are no evidence.
    has_untried_paths: bool,
}

impl Defect {
    /// Returns the downtime that the manual states if this alone hits the holder.
    pub(super) fn downtime(self) -> Duration {
        match self {
            Self::PowerOff(_) | Self::AgentStopped(_) | Self::AgentHung(_) | Self::NoCarrier(_) => DEADTIME,
            Self::ServiceDead(_) => CHECK_TIME,
            Self::PortDead(_) | Self::SecondLinkDead | Self::TrunkDead => DEADTIME * 2 + INQUIRY,
        }
    }

    /// Returns the node whose agent this takes out.
    const fn absent_node(self) -> Option<usize> {
        match self {
            Self::PowerOff(node) | Self::AgentStopped(node) | Self::AgentHung(node) => Some(node),
            Self::ServiceDead(_) | Self::NoCarrier(_) | Self::PortDead(_) => None,
            Self::SecondLinkDead | Self::TrunkDead => None,
        }
    }

    /// Returns whether the lab cannot have both at once. A boot would repair a cable, for example.
    fn excludes(self, other: Self) -> bool {
        let is_same_agent = self.absent_node().is_some() && self.absent_node() == other.absent_node();
        let needs_power = matches!(
            (self, other),
            (Self::PowerOff(off), Self::ServiceDead(node) | Self::NoCarrier(node))
            | (Self::ServiceDead(node) | Self::NoCarrier(node), Self::PowerOff(off)) if off == node
        );
        self == other || is_same_agent || needs_power
    }
}

impl Event {
    pub(super) fn is_switchover(self) -> bool {
        matches!(self, Self::Command(_, "standby web" | "takeover web"))
    }

    pub(super) const fn starts_agent(self) -> bool {
        matches!(self, Self::Crash(_) | Self::Repair(Defect::PowerOff(_) | Defect::AgentStopped(_)))
    }
}

impl World {
    fn has(&self, defect: Defect) -> bool {
        self.defects.contains(&defect)
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Inject(defect) => self.defects.push(defect),
            Event::Repair(defect) => self.defects.retain(|known| *known != defect),
            Event::Crash(_) | Event::Command(..) => {}
        }
        let has_broken_paths = self
            .defects
            .iter()
            .any(|defect| matches!(defect, Defect::NoCarrier(_) | Defect::PortDead(_) | Defect::TrunkDead));
        self.has_untried_paths = has_broken_paths && (self.has_untried_paths || event.starts_agent());
    }

    fn is_up(&self, node: usize) -> bool {
        self.defects.iter().all(|defect| defect.absent_node() != Some(node))
    }

    fn is_plugged(&self, node: usize) -> bool {
        !self.has(Defect::NoCarrier(node)) && !self.has(Defect::PortDead(node))
    }

    fn is_beyond_trunk(&self, node: usize) -> bool {
        self.has(Defect::TrunkDead) && FAR_SIDE.contains(&node)
    }

    /// Returns whether two nodes exchange heartbeats on the clients' network.
    fn share_front(&self, one: usize, other: usize) -> bool {
        let are_present = [one, other].into_iter().all(|node| self.is_up(node) && self.is_plugged(node));
        are_present && self.is_beyond_trunk(one) == self.is_beyond_trunk(other)
    }

    /// The second link joins only the two servers.
    fn has_quorum(&self, server: usize) -> bool {
        let has_cable = self.has_second_link && !self.has(Defect::SecondLinkDead);
        self.share_front(server, WITNESS)
            || self.share_front(ALPHA, BETA)
            || has_cable && self.is_up(ALPHA) && self.is_up(BETA)
    }

    /// Returns whether a server has a quorum, and no fault that it observes directly.
    fn seems_fit(&self, server: usize) -> bool {
        self.has_quorum(server)
            && !self.has(Defect::NoCarrier(server))
            && !self.has(Defect::ServiceDead(server))
    }

    pub(super) fn can_serve(&self, server: usize) -> bool {
        self.seems_fit(server) && self.is_plugged(server) && !self.is_beyond_trunk(server)
    }

    /// Returns whether clients must be served wherever the group is now: a server could serve them, and if the other
    /// one cannot, the nodes have evidence of that.
    pub(super) fn owes_service(&self) -> bool {
        let has_silent_fault = SERVERS.into_iter().any(|node| self.seems_fit(node) && !self.can_serve(node));
        let has_evidence =
            !self.has_untried_paths && SERVERS.into_iter().any(|node| self.share_front(node, WITNESS));
        SERVERS.into_iter().any(|node| self.can_serve(node)) && (has_evidence || !has_silent_fault)
    }
}

struct Generator<'s> {
    setup: &'s Setup,
    rng: Rng,
    world: World,
    /// The likely holder, at which most faults aim. It is no input to any verdict.
    holder: usize,
    last_repaired: Option<Defect>,
}

/// Returns a sequence that ends with the repair of all faults. It depends only on the arguments.
pub(super) fn generate(setup: &Setup, seed: u64) -> Vec<Step> {
    let world = World { has_second_link: setup.has_second_link, ..World::default() };
    let mut generator = Generator { setup, rng: Rng::new(seed), world, holder: ALPHA, last_repaired: None };
    let mut steps = Vec::new();
    while steps.len() < STEPS {
        let Some(event) = generator.propose() else { continue };
        let overlap = Duration::from_millis(generator.rng.below(OVERLAP_MAX_MS));
        let overlap = generator.rng.chance(300).then_some(overlap).filter(|_| steps.len() + 1 < STEPS);
        steps.push(generator.take(event, overlap));
    }
    while let [defect, others @ ..] = &generator.world.defects[..] {
        let overlap = (!others.is_empty()).then_some(Duration::ZERO);
        steps.push(generator.take(Event::Repair(*defect), overlap));
    }
    steps
}

impl Generator<'_> {
    /// Returns `None` if the dice name something that is impossible now.
    fn propose(&mut self) -> Option<Event> {
        let defects = self.world.defects.len();
        let node = self.rng.pick(&[self.holder, self.holder, self.holder, 1 - self.holder, WITNESS]);
        if self.rng.below(DEFECTS_MAX as u64) < defects as u64 && self.rng.chance(500) {
            Some(Event::Repair(self.rng.pick(&self.world.defects)))
        } else if self.rng.chance(300) {
            self.propose_command(node)
        } else {
            let repeated = self.last_repaired.filter(|_| self.rng.chance(200));
            let defect = repeated.unwrap_or_else(|| self.pick_defect(node));
            let is_possible =
                defects < DEFECTS_MAX && !self.world.defects.iter().any(|known| known.excludes(defect));
            // Little is learnt while no node can serve.
            let mut after = self.world.clone();
            after.apply(Event::Inject(defect));
            let is_worthwhile = after.owes_service() || self.rng.chance(300);
            (is_possible && is_worthwhile).then_some(Event::Inject(defect))
        }
    }

    fn propose_command(&mut self, node: usize) -> Option<Event> {
        let event = self.rng.pick(&[
            Event::Command(node, "reload"),
            Event::Command(node, "reload"),
            Event::Command(node, "restart"),
            Event::Command(node, "cleanup --all"),
            Event::Command(self.holder, "standby web"),
            Event::Command(1 - self.holder, "takeover web"),
            Event::Crash(node),
        ]);
        // An operator may overrule the network faults, and would then be to blame for the outage.
        let is_possible = if event.is_switchover() {
            SERVERS.into_iter().all(|server| self.world.can_serve(server))
        } else {
            self.world.is_up(node)
        };
        is_possible.then_some(event)
    }

    fn pick_defect(&mut self, node: usize) -> Defect {
        let mut choices = vec![Defect::PowerOff(node), Defect::NoCarrier(node), Defect::PortDead(node)];
        choices.push(self.rng.pick(&[Defect::AgentStopped(node), Defect::AgentHung(node)]));
        if self.setup.has_second_link {
            choices.extend([Defect::SecondLinkDead, Defect::PortDead(node)]);
        }
        if self.setup.has_trunk {
            choices.extend([Defect::TrunkDead; 3]);
        }
        if self.setup.service == Service::Haproxy && node != WITNESS {
            choices.extend([Defect::ServiceDead(node); 3]);
        }
        self.rng.pick(&choices)
    }

    fn take(&mut self, event: Event, overlap: Option<Duration>) -> Step {
        self.world.apply(event);
        if let Event::Repair(defect) = event {
            self.last_repaired = Some(defect);
        }
        let leaves =
            event.is_switchover() || event == Event::Crash(self.holder) || !self.world.can_serve(self.holder);
        if leaves && self.world.can_serve(1 - self.holder) {
            self.holder = 1 - self.holder;
        }
        Step { event, overlap, after: self.world.clone() }
    }
}

impl fmt::Display for Defect {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (node, text) = match *self {
            Self::PowerOff(node) => (node, "has no power"),
            Self::AgentStopped(node) => (node, "has a stopped agent"),
            Self::AgentHung(node) => (node, "has a hung agent"),
            Self::ServiceDead(node) => (node, "has a dead service"),
            Self::NoCarrier(node) => (node, "has no carrier"),
            Self::PortDead(node) => (node, "has a dead switch port"),
            Self::SecondLinkDead => return out.write_str("the second link is dead"),
            Self::TrunkDead => return out.write_str("the trunk is dead"),
        };
        write!(out, "{} {text}", NODES[node])
    }
}

impl fmt::Display for Event {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Inject(defect) => write!(out, "fault: {defect}"),
            Self::Repair(defect) => write!(out, "repaired: {defect}"),
            Self::Crash(node) => write!(out, "{}'s agent crashes", NODES[node]),
            Self::Command(node, arguments) => write!(out, "{}# xbeat {arguments}", NODES[node]),
        }
    }
}

mod tests {
    use super::super::setups;
    use super::Defect::{AgentHung, NoCarrier, PortDead, PowerOff, SecondLinkDead, ServiceDead, TrunkDead};
    use super::*;

    #[test]
    fn service_is_owed_only_with_a_quorum_and_evidence() {
        for (has_second_link, defects, is_owed) in [
            (false, &[PortDead(ALPHA)][..], true),
            (false, &[ServiceDead(ALPHA), PowerOff(WITNESS)], true),
            (false, &[ServiceDead(ALPHA), AgentHung(BETA)], false),
            (false, &[NoCarrier(ALPHA), PowerOff(WITNESS)], false),
            (true, &[NoCarrier(ALPHA), PowerOff(WITNESS)], true),
            (true, &[PortDead(ALPHA)], true),
            (true, &[PortDead(ALPHA), PowerOff(WITNESS)], false),
            (true, &[TrunkDead], true),
            (true, &[TrunkDead, SecondLinkDead], false),
            (true, &[TrunkDead, PortDead(BETA)], false),
        ] {
            let world = World { defects: defects.to_vec(), has_second_link, has_untried_paths: false };
            assert_eq!(world.owes_service(), is_owed, "{world:?}");
        }
    }

    #[test]
    fn a_path_is_evidence_only_once_it_has_worked() {
        let mut world = World { has_second_link: true, ..World::default() };
        for (event, is_owed) in [
            (Event::Inject(PortDead(BETA)), true),
            (Event::Crash(BETA), false),
            (Event::Repair(PortDead(BETA)), true),
            (Event::Inject(PortDead(BETA)), true),
        ] {
            world.apply(event);
            assert_eq!(world.owes_service(), is_owed, "{event}");
        }
    }

    #[test]
    fn sequences_are_reproducible_end_repaired_and_mostly_owe_service() {
        for setup in [setups::two_switches(), setups::two_links(), setups::haproxy()] {
            let mut all = Vec::new();
            for seed in 0..200 {
                let steps = generate(&setup, seed);
                assert_eq!(steps, generate(&setup, seed));
                assert!(
                    steps.last().is_some_and(|last| last.after.defects.is_empty() && last.overlap.is_none())
                );
                all.extend(steps);
            }
            let owed = all.iter().filter(|step| step.after.owes_service()).count();
            let overlapping = all.iter().filter(|step| step.after.defects.len() > 1).count();
            assert!(
                owed * 3 > all.len() * 2 && overlapping * 4 > all.len(),
                "{owed}, {overlapping} of {}",
                all.len()
            );
        }
    }
}
