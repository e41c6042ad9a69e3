//! The table. Each name is that of a function in `setups` or `faults`. `[random]` adds a random sequence.

use super::faults::{self, Fault};
use super::setups::{self, Setup};

pub(super) struct Cell {
    /// `SETUP::FAULT`
    pub(super) name: &'static str,
    pub(super) setup: fn() -> Setup,
    pub(super) fault: fn() -> Fault,
}

macro_rules! cells {
    ($($setup:ident: $($fault:ident)+ $([$random:ident])?;)+) => {
        pub(super) const CELLS: &[Cell] = &[$($(Cell {
            name: concat!(stringify!($setup), "::", stringify!($fault)),
            setup: setups::$setup,
            fault: faults::$fault,
        },)+)+];

        $(mod $setup {
            use super::super::{faults, runner, setups};

            $(#[test]
            fn $fault() -> anyhow::Result<()> {
                let name = concat!(stringify!($setup), "::", stringify!($fault));
                runner::run(name, &setups::$setup(), &faults::$fault())
            })+

            // A module of its own, so that it can be in another suite.
            $(mod $random {
                use super::super::super::{random, setups};

                #[test]
                fn sequence() -> anyhow::Result<()> {
                    random::run(stringify!($setup), &setups::$setup())
                }
            })?
        })+
    };
}

cells! {
    pair:
        none power_loss agent_killed agent_hung carrier_lost carrier_gateway_first link_dead partition
        gateway_down gateway_down_alone switchover reboot restarts;
    pair_two_links:
        carrier_lost link_dead lossy_port gateway_down;
    witness:
        none power_loss standby_lost majority_lost agent_killed agent_crashed agent_hung
        carrier_lost link_dead lossy_port partition switchover reboot restarts;
    two_links:
        none power_loss carrier_lost link_dead second_link_dead restarts [random];
    two_switches:
        none power_loss carrier_lost link_dead trunk_dead trunk_dead_far_side [random];
    uneven_links:
        carrier_lost;
    haproxy:
        none power_loss agent_killed service_dead service_dead_everywhere switchover slow_reboot restarts
        [random];
    drain:
        none power_loss standby_lost agent_killed agent_crashed agent_hung carrier_lost link_dead partition
        service_dead switchover reboot slow_reboot restarts;
    imported:
        none power_loss carrier_lost service_dead two_checks_fail reboot;
    service:
        none power_loss agent_killed agent_crashed agent_hung carrier_lost
        service_crashed service_dead service_dead_everywhere switchover reboot restarts;
    postgresql:
        none power_loss standby_lost agent_hung partition service_dead switchover reboot restarts;
    routed:
        none power_loss agent_killed agent_hung carrier_lost rack_cut_off rack_dead switchover restarts;
    routed_two_links:
        carrier_lost rack_cut_off;
    routed_two_uplinks:
        rack_cut_off router_frozen;
    probe_port:
        none power_loss agent_killed agent_hung service_dead switchover restarts;
    probe_two_links:
        carrier_lost link_dead;
}
