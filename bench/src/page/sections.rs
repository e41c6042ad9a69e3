//! The generated sections of `docs/internals/benchmarks.md`. To add one, add an entry here, and the lines
//! `<!-- begin NAME -->` and `<!-- end NAME -->` to the page.

pub(super) struct Section {
    pub name: &'static str,
    /// The arguments of `cargo xtask bench`. `--scale` multiplies the numbers in braces.
    command: &'static str,
    /// Headings of the benchmark's tables and columns that the page leaves out.
    pub omit: &'static [&'static str],
}

const FAILOVER_DETAILS: &[&str] = &["p99", "reporting error", "GARP"];

/// In the order of the page.
pub(super) const SECTIONS: &[Section] = &[
    Section { name: "failover", command: "failover --peers --fault cut --runs {20}", omit: FAILOVER_DETAILS },
    Section {
        name: "carrier",
        command: "failover --peers --fault carrier --runs {20}",
        omit: FAILOVER_DETAILS,
    },
    Section {
        name: "partition",
        command: "failover --peers --fault partition --only 10/30 --runs {20}",
        omit: FAILOVER_DETAILS,
    },
    Section {
        name: "crash",
        command: "failover --peers --fault kill,freeze --only witness,keepalived --runs {20}",
        omit: FAILOVER_DETAILS,
    },
    Section {
        name: "loss",
        command: "loss --peers --seconds {20}",
        omit: &["Lease lapses", "False deaths", "Packets lost"],
    },
    Section {
        name: "deadtime",
        command: "loss --peers --pattern random --loss 30 --deadtime 30,40,50,60,80,100 --seconds {60}",
        omit: &["The client's lost time", "Broken", "False deaths", "Time without a session", "Packets"],
    },
    Section {
        name: "bursts",
        command: "loss --only witness,witness-down,keepalived --pattern bursts --loss 10,50 --max-deadtime 200 --runs 5 --seconds {60}",
        omit: &["False deaths", "Packets"],
    },
    Section { name: "routed", command: "failover --routed --runs {20}", omit: &["p99"] },
    Section {
        name: "routed-postgresql",
        command: "failover --routed --postgresql --runs {20}",
        omit: &["p99"],
    },
    Section {
        name: "nginx",
        command: "services --case restart,failover --runs {20} --slow-runs {5}",
        omit: &["p99"],
    },
    Section {
        name: "shared-disk",
        command: "services --case move,fence --runs {20} --slow-runs {5}",
        omit: &["p99"],
    },
    Section {
        name: "fencing",
        command: "services --case killed --runs {20} --slow-runs {5}",
        omit: &["p99"],
    },
    Section {
        name: "postgresql",
        command: "databases --synchronous true --fault power,cut,killed,move --megabytes 100 --runs {20} --slow-runs {5} --moves {20} --patroni-runs {3}",
        omit: &["p99"],
    },
    Section {
        name: "asynchronous",
        command: "databases --synchronous false --fault cut --megabytes 100 --runs {20} --slow-runs {5} --patroni-runs {3}",
        omit: &["p99"],
    },
    Section {
        name: "mariadb",
        command: "databases --database mariadb --synchronous true --fault power,cut,move --megabytes 100 --runs {20} --slow-runs {5} --moves {20} --galera-runs {20}",
        omit: &["p99"],
    },
    Section {
        name: "mariadb-killed",
        command: "databases --database mariadb --synchronous true --fault killed --megabytes 100 --runs {6} --galera-runs {6}",
        omit: &["p99"],
    },
    Section {
        name: "mysql",
        command: "databases --database mysql --synchronous true --fault power,cut,killed,move --megabytes 100 --runs {20} --slow-runs {5} --moves {20}",
        omit: &["p99"],
    },
    Section {
        name: "connections",
        command: "connections --peers --case cut,move --clients 1000,10000 --runs {20} --slow-runs {5}",
        omit: &[],
    },
    Section { name: "drain", command: "connections --peers --case drain --runs {100}", omit: &[] },
    Section {
        name: "load",
        command: "load --peers --only idle,fifo10,fifo50,fifo80 --seconds {30}",
        omit: &["Longest time between two heartbeats, ms", "The machine"],
    },
    Section { name: "flood", command: "flood --seconds {60}", omit: &[] },
    Section { name: "xdp", command: "xdp --runs {20}", omit: &["p99"] },
    Section { name: "bulk", command: "bulk --runs {20}", omit: &[] },
    Section { name: "cost", command: "cost --peers --seconds {60}", omit: &[] },
    Section { name: "scale", command: "scale --seconds {60}", omit: &[] },
    Section { name: "etcd", command: "etcd --seconds {60}", omit: &["p99"] },
];

impl Section {
    /// Returns the command, with its run counts and durations multiplied by `scale`.
    pub(super) fn command(&self, scale: u32) -> String {
        let words = self.command.split(' ').map(|word| match scalable(word) {
            Some(number) => (number * scale).to_string(),
            None => word.to_owned(),
        });
        words.collect::<Vec<_>>().join(" ")
    }
}

fn scalable(word: &str) -> Option<u32> {
    word.strip_prefix('{')?.strip_suffix('}')?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::Section;

    #[test]
    fn only_numbers_in_braces_are_scaled() {
        let section = Section { name: "", command: "etcd --pairs 10 --seconds {15}", omit: &[] };
        assert_eq!(section.command(3), "etcd --pairs 10 --seconds 45");
    }
}
