//! Tests that the resources never ask for a wake-up in the past, on which the realtime thread would spin.

use core::time::Duration;

use agent_common::GroupId;
use proptest::prelude::*;
use proptest::sample::select;

use super::Resources;
use super::address::AddressEvent;
use crate::base::{
    ActionQueue, AddressRef, GateKind, GroupConfig, Instant, ResourceCommand, START, ServicesKind,
    ServicesReport, ServicesState, test_config,
};

const ADDRESSES: u8 = 2;

#[derive(Clone, Copy, Debug)]
enum Step {
    Command(ResourceCommand),
    Report(ServicesState),
    Complete(u8, AddressEvent),
    Precheck(u8, bool),
    Conflict(Option<u8>),
    Wait(Duration),
}

fn step() -> impl Strategy<Value = Step> {
    use ServicesState::{Failed, Running, Starting, Stopped, Stopping, Stuck, Unknown};
    let commands = &[
        ResourceCommand::Serve,
        ResourceCommand::Keep,
        ResourceCommand::Stop,
    ];
    let states = &[Unknown, Stopped, Starting, Running, Stopping, Failed, Stuck];
    let results = select(&[AddressEvent::Done, AddressEvent::Fail]);
    prop_oneof![
        2 => select(commands).prop_map(Step::Command),
        3 => select(states).prop_map(Step::Report),
        4 => (0..ADDRESSES, results).prop_map(|(index, result)| Step::Complete(index, result)),
        1 => (0..ADDRESSES, any::<bool>()).prop_map(|(index, is_addable)| Step::Precheck(index, is_addable)),
        1 => proptest::option::of(0..ADDRESSES).prop_map(Step::Conflict),
        3 => select(&[30, 500, 11_000]).prop_map(|ms| Step::Wait(Duration::from_millis(ms))),
    ]
}

struct Lab {
    resources: Resources,
    command: ResourceCommand,
    /// The index of the VIP that another node may still serve.
    conflict: Option<u8>,
    now: Instant,
}

impl Lab {
    fn new(gate: GateKind) -> Self {
        let config = GroupConfig {
            addresses: ADDRESSES,
            services: ServicesKind::Ordinary,
            ..test_config(2).groups.remove(0)
        };
        Self {
            resources: Resources::new(GroupId::FIRST, &config, true, gate, None),
            command: ResourceCommand::Serve,
            conflict: None,
            now: START,
        }
    }

    fn run(&mut self, step: Step) {
        match step {
            Step::Command(command) => self.command = command,
            Step::Report(state) => self.resources.handle_report(ServicesReport {
                state,
                number: self.resources.handover_state().number,
                ..ServicesReport::default()
            }),
            Step::Complete(index, result) => {
                self.resources.addresses[usize::from(index)].handle(result, self.now);
            }
            Step::Precheck(index, is_addable) => {
                let group = GroupId::FIRST;
                self.resources
                    .set_addable(AddressRef { group, index }, is_addable);
            }
            Step::Conflict(index) => self.conflict = index,
            Step::Wait(duration) => self.now = self.now.after(duration),
        }
        self.evaluate();
    }

    /// Evaluates the resources until their phase is stable, as their group does.
    fn evaluate(&mut self) {
        let out = &mut ActionQueue::new(&test_config(2));
        let has_conflict = |address: AddressRef| self.conflict == Some(address.index);
        let mut phase = None;
        while phase != Some(self.resources.phase) {
            self.resources.tick(true, self.now, out);
            phase = Some(self.resources.phase);
            self.resources
                .apply(self.command, has_conflict, false, self.now, out);
        }
    }
}

proptest! {
    #[test]
    fn the_next_wakeup_is_in_the_future(
        gate in select(&[GateKind::Kernel, GateKind::Userspace]),
        steps in proptest::collection::vec(step(), 0..100),
    ) {
        let mut lab = Lab::new(gate);
        for step in steps {
            lab.run(step);
            prop_assert!(lab.resources.next_wakeup() > lab.now, "{:?}", lab.resources);
        }
    }
}
