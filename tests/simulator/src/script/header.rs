//! Maps the lines at the top of a script to its [`Plan`], whose fields in `plan.rs` explain the keys and have their defaults.

use agent_core::config::{Policy, TieBreak};
use agent_core::replication::Capabilities;

use super::field::{Field, Fields, Words};
use crate::net::Path;
use crate::plan::{Generation, Plan, ScenarioKind};

const HOSTS: [&str; 8] = ["host0", "host1", "host2", "host3", "host4", "host5", "host6", "host7"];

impl Plan {
    /// Returns the word and the keys of each line.
    pub(crate) fn lines(&mut self) -> Vec<(&'static str, Fields<'_>)> {
        let run = vec![
            ("scenario", Field::Word(&mut self.kind)),
            ("reports", Field::Flag(&mut self.has_reports)),
            ("noise", Field::Number(&mut self.noise)),
        ];
        let cluster = vec![
            ("nodes", Field::Count(&mut self.nodes)),
            ("witnesses", Field::Set(&mut self.witnesses)),
            ("joined", Field::Count(&mut self.joined)),
            ("quorum", Field::Word(&mut self.policy)),
            ("one-side", Field::Flag(&mut self.one_side)),
            ("keeps-tie-break", Field::Flag(&mut self.keeps_tie_break)),
            ("knows-voters", Field::Flag(&mut self.knows_voters)),
            ("generation", Field::Word(&mut self.generation)),
            ("rollbacks", Field::Flag(&mut self.has_rollbacks)),
            ("links", Field::Count(&mut self.links)),
            ("slow-link", Field::Count(&mut self.slow_link_factor)),
            ("client-link", Field::Flag(&mut self.has_client_link)),
            ("gateway", Field::Flag(&mut self.has_gateway)),
            ("probes-always", Field::Flag(&mut self.probes_always)),
            ("pings", Field::Count(&mut self.pings)),
        ];
        let timing = vec![
            ("keepalive", Field::Duration(&mut self.timing.keepalive)),
            ("deadtime", Field::Duration(&mut self.timing.deadtime)),
            ("max-deadtime", Field::Duration(&mut self.timing.max_deadtime)),
            ("initdead", Field::Duration(&mut self.timing.initdead)),
            ("first-initdead", Field::Duration(&mut self.first_initdead)),
            ("late-timers", Field::Share(&mut self.late)),
            ("interruptions", Field::Share(&mut self.interrupted)),
            ("replay-every", Field::Span(&mut self.replay_every)),
        ];
        let groups = vec![
            ("count", Field::Count(&mut self.groups)),
            ("failback", Field::Flag(&mut self.auto_failback)),
            ("equal-ranks", Field::Flag(&mut self.equal_ranks)),
            ("drain", Field::Duration(&mut self.drain)),
            ("checks", Field::Count(&mut self.checks)),
            ("managed", Field::Flag(&mut self.has_managed_services)),
            ("exclusive", Field::Flag(&mut self.has_services)),
            ("fences", Field::Flag(&mut self.has_fences)),
            ("watchdogs", Field::Flag(&mut self.has_watchdogs)),
            ("stop-deadtimes", Field::Count(&mut self.stop_deadtimes)),
            ("watchdog-deadtimes", Field::Count(&mut self.watchdog_deadtimes)),
            ("without-grace", Field::Set(&mut self.without_grace)),
            ("databases", Field::Flag(&mut self.has_databases)),
            ("engine", Field::Word(&mut self.engine)),
            ("watermarks", Field::Flag(&mut self.has_watermarks)),
            ("data-network", Field::Flag(&mut self.has_data_network)),
            ("flaky-servers", Field::Flag(&mut self.has_flaky_servers)),
        ];
        let hosts = self.hosts.iter_mut().map(|host| {
            vec![
                ("starts-at", Field::Span(&mut host.starts_at)),
                ("ppm", Field::Signed(&mut host.ppm)),
                ("clock-ahead", Field::Span(&mut host.wall_ahead)),
                ("switch", Field::Count(&mut host.switch)),
            ]
        });
        let network = self.path.fields();
        let lines = [
            ("run", run),
            ("cluster", cluster),
            ("timing", timing),
            ("groups", groups),
            ("network", network),
        ];
        lines.into_iter().chain(HOSTS.into_iter().zip(hosts)).collect()
    }
}

impl Path {
    pub(super) fn fields(&mut self) -> Fields<'_> {
        vec![
            ("delay", Field::Span(&mut self.delay)),
            ("jitter", Field::Span(&mut self.jitter)),
            ("loss", Field::Share(&mut self.loss)),
            ("burst-begins", Field::Share(&mut self.burst.0)),
            ("burst-ends", Field::Share(&mut self.burst.1)),
            ("duplicates", Field::Share(&mut self.duplicated)),
            ("held", Field::Share(&mut self.held_back.0)),
            ("held-for", Field::Span(&mut self.held_back.1)),
        ]
    }
}

impl Words for ScenarioKind {
    const WORDS: &[(&str, Self)] = &[
        ("storm", Self::Storm),
        ("standstill", Self::Standstill),
        ("voters", Self::Voters),
        ("growth", Self::Growth),
        ("one-way", Self::OneWay),
        ("lossy", Self::Lossy),
        ("reach", Self::Reach),
        ("restarts", Self::Restarts),
        ("stalls", Self::Stalls),
        ("clones", Self::Clones),
        ("snapshots", Self::Snapshots),
        ("clients", Self::Clients),
    ];
}

impl Words for Policy {
    const WORDS: &[(&str, Self)] = &[
        ("majority", Self::Majority),
        ("always", Self::TwoNode(TieBreak::Always)),
        ("ping", Self::TwoNode(TieBreak::Ping)),
        ("fence", Self::TwoNode(TieBreak::Fence)),
        ("etcd", Self::TwoNode(TieBreak::Etcd)),
    ];
}

impl Words for Generation {
    const WORDS: &[(&str, Self)] = &[("file", Self::File), ("time", Self::Time)];
}

impl Words for Capabilities {
    const WORDS: &[(&str, Self)] =
        &[("postgresql", Self::POSTGRESQL), ("mariadb", Self::MARIADB), ("redis", Self::REDIS)];
}
