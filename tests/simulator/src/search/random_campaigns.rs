//! Draws the scripts of `scenario=clients`: ordinary clusters with their default timers, under faults that repeat
//! and overlap. Most campaigns keep to one kind of fault, so that what the clients lose can be told by kind.

use std::time::Duration;

use agent_core::config::{Policy, TieBreak};
use test_support::rng::Rng;

use super::random_plan::span_below;
use crate::plan::{MS, Plan, SECOND, SWITCHES, ScenarioKind, Timing};
use crate::script::fault::{Fault, Handover, Operation};
use crate::script::field::{ALL, GATEWAY, HOLDER, Set, Span};

const PERIOD: Span = 90 * SECOND;

/// The kind of fault in a campaign. Each also has reloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Theme {
    Power,
    Agent,
    Carrier,
    DeadPort,
    LossyPort,
    Trunk,
    Switch,
    Gateway,
    PingGroup,
    Service,
    Overload,
    Command,
    /// All of them, and faults of the second link and of a minor check.
    Mixed,
}

const SINGLE_THEMES: [Theme; 12] = {
    use Theme::*;
    [
        Power, Agent, Carrier, DeadPort, LossyPort, Trunk, Switch, Gateway, PingGroup, Service, Overload,
        Command,
    ]
};

pub(super) struct Campaign {
    pub(super) theme: Theme,
    pub(super) plan: Plan,
    /// The faults, each with the time since the start.
    pub(super) faults: Vec<(Span, Fault)>,
    rng: Rng,
    now: Span,
}

impl Campaign {
    pub(super) fn random(mut rng: Rng) -> Self {
        let theme = if rng.chance(400) { Theme::Mixed } else { rng.pick(&SINGLE_THEMES) };
        let plan = random_plan(theme, &mut rng);
        let mut campaign = Self { theme, plan, faults: vec![(PERIOD, Fault::Wait {})], rng, now: 0 };
        campaign.draw_lasting_fault();
        let pause_max = campaign.rng.pick(&[8, 20, 40]) * SECOND;
        while campaign.now < PERIOD {
            campaign.draw();
            campaign.now += campaign.rng.below(pause_max);
        }
        campaign.faults.retain(|(at, _)| *at <= PERIOD);
        campaign
    }

    /// Gives some mixed campaigns a fault that nobody repairs, since it costs the clients nothing.
    fn draw_lasting_fault(&mut self) {
        let nodes = 1 << self.rng.below(self.plan.nodes.into());
        match self.rng.below(6) {
            _ if self.theme != Theme::Mixed => {}
            0 | 1 if self.plan.checks != 0 => {
                self.add(0, Fault::Service { nodes, is_broken: true, is_minor: true })
            }
            2 if self.plan.links > 1 => self.add(0, Fault::Cable { nodes, is_up: false }),
            3 if self.plan.pings != 0 => self.add(0, Fault::Score { nodes, pings: 1 }),
            _ => {}
        }
    }

    fn draw(&mut self) {
        let count = self.plan.nodes;
        let node = if self.rng.chance(500) { 1 } else { 1 << self.rng.below(count.into()) };
        let bound = self.rng.pick(&[3, 12, 30, 60]) * SECOND;
        let span = 100 * MS + span_below(&mut self.rng, bound);
        if self.rng.chance(150) {
            let nodes = 1 << self.rng.below(count.into());
            let at = self.rng.below(span);
            self.add(at, Fault::Restart { nodes, down: 20 * MS, handover: Handover::Kept, longer: 0 });
        }
        if self.theme != Theme::Mixed {
            self.draw_fault(self.theme, node, span);
        } else if self.plan.checks != 0 && self.rng.chance(100) {
            self.for_span(span, |is_broken| Fault::Service { nodes: node, is_broken, is_minor: true });
        } else if self.plan.links > 1 && self.rng.chance(60) {
            self.for_span(span, |is_down| Fault::Cable { nodes: node, is_up: !is_down });
        } else {
            let theme = self.rng.pick(&SINGLE_THEMES);
            self.draw_fault(theme, node, span);
        }
    }

    fn draw_fault(&mut self, theme: Theme, nodes: Set, span: Span) {
        let has_service = self.plan.checks != 0 || self.plan.has_managed_services;
        let port = |nodes: Set, loss: u64| {
            move |is_on: bool| Fault::Port {
                nodes,
                loss: loss * u64::from(is_on),
                follows: false,
                only_probes: false,
            }
        };
        match theme {
            Theme::Power => self.add(0, Fault::power_off(nodes, span)),
            Theme::Agent if self.rng.chance(500) => self.add(0, Fault::Crash { nodes, down: span }),
            Theme::Agent => self.add(0, Fault::Pause { nodes, span, is_past_expiry: false }),
            Theme::Carrier => self.for_span(span, |is_down| Fault::Carrier { nodes, is_up: !is_down }),
            Theme::DeadPort => self.for_span(span, port(nodes, 1000)),
            Theme::LossyPort => self.for_span(3 * span, port(nodes, 300)),
            Theme::Trunk => {
                let switch = self.rng.below(u64::from(SWITCHES) - 1) as u8;
                self.for_span(span, |is_down| Fault::Trunk { switch, is_up: !is_down });
            }
            Theme::Switch => self.restart_switch(span),
            Theme::Gateway if self.plan.has_gateway => self.for_span(span, port(GATEWAY, 1000)),
            Theme::PingGroup if self.plan.pings != 0 => {
                self.for_span(span, |is_lost| Fault::Score { nodes, pings: 2 - u8::from(is_lost) });
            }
            Theme::Service if has_service && self.rng.chance(250) => self.crash_loop(nodes),
            Theme::Service if has_service => {
                let nodes = if self.rng.chance(150) { ALL } else { nodes };
                self.for_span(span, |is_broken| Fault::Service { nodes, is_broken, is_minor: false });
            }
            Theme::Overload if self.plan.checks != 0 => {
                let after = SECOND + span_below(&mut self.rng, 10 * SECOND);
                self.for_span(3 * span, |is_on| Fault::Overload { after, is_on });
            }
            Theme::Command => {
                let (nodes, operation) =
                    self.rng.pick(&[(HOLDER, Operation::Standby), (nodes, Operation::Takeover)]);
                self.add(0, Fault::Operate { nodes, operation, groups: ALL });
            }
            Theme::Gateway | Theme::PingGroup | Theme::Service | Theme::Overload | Theme::Mixed => {}
        }
    }

    /// Lets a service fail several times in a row, as after a bad deployment.
    fn crash_loop(&mut self, nodes: Set) {
        for _ in 0..2 + self.rng.below(3) {
            self.for_span(3 * SECOND, |is_broken| Fault::Service { nodes, is_broken, is_minor: false });
            self.now += 10 * SECOND + self.rng.below(5 * SECOND);
        }
    }

    /// Takes a switch's ports down, and up again, in any order. A port of a VM keeps its carrier.
    fn restart_switch(&mut self, span: Span) {
        let switch = self.plan.hosts[self.rng.below(self.plan.nodes.into()) as usize].switch;
        let keeps_carrier = self.rng.chance(300);
        let nodes = (0..self.plan.nodes).filter(|node| self.plan.hosts[usize::from(*node)].switch == switch);
        let gateway = (switch == 0 && self.plan.has_gateway).then_some(GATEWAY);
        let ports: Vec<Set> = nodes.map(|node| 1 << node).chain(gateway).collect();
        for (at, spread, is_up) in [(0, 300 * MS, false), (SECOND + span, 3 * SECOND, true)] {
            for nodes in ports.iter().copied() {
                let fault = if keeps_carrier || nodes == GATEWAY {
                    Fault::Port { nodes, loss: 1000 * u64::from(!is_up), follows: false, only_probes: false }
                } else {
                    Fault::Carrier { nodes, is_up }
                };
                let delay = self.rng.below(spread);
                self.add(at + delay, fault);
            }
            for trunk in (switch.saturating_sub(1)..=switch).filter(|trunk| *trunk < SWITCHES - 1) {
                self.add(at, Fault::Trunk { switch: trunk, is_up });
            }
        }
    }

    fn add(&mut self, delay: Span, fault: Fault) {
        self.faults.push((self.now + delay, fault));
    }

    /// Adds a fault and its repair.
    fn for_span(&mut self, span: Span, fault: impl Fn(bool) -> Fault) {
        self.add(0, fault(true));
        self.add(span, fault(false));
    }
}

fn random_plan(theme: Theme, rng: &mut Rng) -> Plan {
    let [keepalive, deadtime, initdead] = [100, rng.pick(&[500, 1000]), 2000].map(Duration::from_millis);
    let (nodes, witnesses) = rng.pick(&[(2, 0), (3, 0b100), (3, 0b100), (3, 0b100), (3, 0), (4, 0)]);
    let has_gateway = theme == Theme::Gateway || rng.chance(900);
    let has_service = matches!(theme, Theme::Service | Theme::Overload) || rng.chance(700);
    let has_managed_services = has_service && theme != Theme::Overload && rng.chance(250);
    let mut plan = Plan {
        kind: ScenarioKind::Clients,
        noise: 1 + rng.below(1000),
        nodes,
        witnesses,
        policy: if nodes == 2 { Policy::TwoNode(TieBreak::Always) } else { Policy::Majority },
        links: rng.pick(&[1, 2, 2, 2]),
        has_gateway,
        probes_always: has_gateway && (nodes == 2 || rng.chance(300)),
        pings: if theme == Theme::PingGroup || rng.chance(200) { 2 } else { 0 },
        timing: Timing::new(keepalive, deadtime, initdead),
        auto_failback: rng.chance(500),
        has_managed_services,
        checks: if has_service && !has_managed_services { rng.pick(&[1, 1, 2]) } else { 0 },
        ..Plan::default()
    };
    if theme == Theme::Trunk || rng.chance(600) {
        for host in plan.hosts.iter_mut().take(nodes.into()) {
            host.switch = rng.below(SWITCHES.into()) as u8;
        }
    }
    plan
}
