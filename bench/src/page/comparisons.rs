//! The rows of the summary in `docs/performance.md` and the README, and the cells that they come from.

pub(super) struct Comparison {
    pub what: &'static str,
    pub region: &'static str,
    /// The start of the table's title; empty for the region's first table.
    pub table: &'static str,
    pub ours: Cell,
    pub theirs: Cell,
    pub peer: &'static str,
    pub unit: Unit,
}

pub(super) struct Cell {
    /// The leading cells of the row. The first match counts.
    pub row: &'static [&'static str],
    pub column: &'static str,
}

#[derive(Clone, Copy)]
pub(super) enum Unit {
    Count,
    Milliseconds { resolution: f64 },
    Percent,
    Mebibytes,
}

const TIME: Unit = Unit::Milliseconds { resolution: 1.0 };

pub(super) const COMPARISONS: &[Comparison] = &[
    Comparison {
        what: "the holder's link is cut, 30 ms deadtime",
        region: "failover",
        table: "",
        ours: Cell { row: &["xbeat with a witness 10/30"], column: "downtime" },
        theirs: Cell { row: &["keepalived 10/30"], column: "downtime" },
        peer: "keepalived",
        unit: TIME,
    },
    Comparison {
        what: "the holder loses its carrier, and a second link is up",
        region: "carrier",
        table: "",
        ours: Cell { row: &["xbeat with a witness 10/30"], column: "downtime" },
        theirs: Cell { row: &["keepalived 10/30"], column: "downtime" },
        peer: "keepalived",
        unit: TIME,
    },
    Comparison {
        what: "a partition: runs with split brain",
        region: "partition",
        table: "",
        ours: Cell { row: &["xbeat with a witness 10/30"], column: "split brain" },
        theirs: Cell { row: &["keepalived 10/30"], column: "split brain" },
        peer: "keepalived",
        unit: Unit::Count,
    },
    Comparison {
        what: "`kill -9` of the daemon: runs with split brain",
        region: "crash",
        table: "The holder's daemon crashes",
        ours: Cell { row: &["xbeat with a witness 10/30"], column: "split brain" },
        theirs: Cell { row: &["keepalived 10/30"], column: "split brain" },
        peer: "keepalived",
        unit: Unit::Count,
    },
    Comparison {
        what: "`kill -9` of the daemon, 10 ms keepalive",
        region: "crash",
        table: "The holder's daemon crashes",
        ours: Cell { row: &["xbeat with a witness 10/30"], column: "downtime" },
        theirs: Cell { row: &["keepalived 10/30"], column: "downtime" },
        peer: "keepalived",
        unit: TIME,
    },
    Comparison {
        what: "30 % packet loss, 50 ms deadtime: false failovers",
        region: "deadtime",
        table: "False failovers",
        ours: Cell { row: &["30 % random", "10/50"], column: "xbeat, witness" },
        theirs: Cell { row: &["30 % random", "10/50"], column: "keepalived" },
        peer: "keepalived",
        unit: Unit::Count,
    },
    Comparison {
        what: "50 % packet loss towards the holder, witness down: lost time",
        region: "loss",
        table: "The client's lost time",
        ours: Cell { row: &["50 % inbound"], column: "xbeat, witness down" },
        theirs: Cell { row: &["50 % inbound"], column: "keepalived" },
        peer: "keepalived",
        unit: Unit::Milliseconds { resolution: 3.0 },
    },
    Comparison {
        what: "the holder of a routed VIP dies, 100 ms deadtime",
        region: "routed",
        table: "The holder's machine dies",
        ours: Cell { row: &["xbeat, BIRD routers"], column: "downtime" },
        theirs: Cell { row: &["keepalived + BIRD + BFD, BIRD routers"], column: "downtime" },
        peer: "keepalived with BFD",
        unit: TIME,
    },
    Comparison {
        what: "nginx is killed, and starts on the other node",
        region: "nginx",
        table: "",
        ours: Cell { row: &["nginx killed, served by the other node", "xbeat"], column: "downtime" },
        theirs: Cell {
            row: &["nginx killed, served by the other node", "Pacemaker, monitors every 100ms"],
            column: "downtime",
        },
        peer: "Pacemaker",
        unit: TIME,
    },
    Comparison {
        what: "nginx is killed, and already runs on the other node",
        region: "nginx",
        table: "",
        ours: Cell {
            row: &["nginx killed, served by the other node", "xbeat, hot standby"],
            column: "downtime",
        },
        theirs: Cell {
            row: &["nginx killed, served by the other node", "keepalived and systemd"],
            column: "downtime",
        },
        peer: "keepalived",
        unit: TIME,
    },
    Comparison {
        what: "nginx is killed, and restarts in place",
        region: "nginx",
        table: "",
        ours: Cell { row: &["nginx killed, restarted in place", "xbeat"], column: "downtime" },
        theirs: Cell {
            row: &["nginx killed, restarted in place", "keepalived and systemd"],
            column: "downtime",
        },
        peer: "systemd",
        unit: TIME,
    },
    Comparison {
        what: "a node with a shared disk loses power, and is fenced",
        region: "shared-disk",
        table: "",
        ours: Cell { row: &["PostgreSQL, power loss, node fenced", "xbeat"], column: "downtime" },
        theirs: Cell {
            row: &["PostgreSQL, power loss, node fenced", "Pacemaker, monitors every 1s"],
            column: "downtime",
        },
        peer: "Pacemaker",
        unit: TIME,
    },
    Comparison {
        what: "the PostgreSQL primary loses power, 100 ms deadtime",
        region: "postgresql",
        table: "",
        ours: Cell { row: &["primary loses power", "xbeat"], column: "downtime" },
        theirs: Cell { row: &["primary loses power", "Patroni, shortest timeouts"], column: "downtime" },
        peer: "Patroni, shortest timeouts",
        unit: TIME,
    },
    Comparison {
        what: "the MariaDB primary loses power, 100 ms deadtime",
        region: "mariadb",
        table: "",
        ours: Cell { row: &["primary loses power", "xbeat"], column: "downtime" },
        theirs: Cell { row: &["primary loses power", "Galera, shortest timeouts"], column: "downtime" },
        peer: "Galera",
        unit: TIME,
    },
    Comparison {
        what: "the MariaDB server is killed",
        region: "mariadb",
        table: "",
        ours: Cell { row: &["server process is killed", "xbeat"], column: "downtime" },
        theirs: Cell { row: &["server process is killed", "Galera, shortest timeouts"], column: "downtime" },
        peer: "Galera",
        unit: TIME,
    },
    Comparison {
        what: "idle CPU, 10 ms keepalive",
        region: "cost",
        table: "Usage",
        ours: Cell { row: &["xbeat"], column: "CPU, %" },
        theirs: Cell { row: &["keepalived"], column: "CPU, %" },
        peer: "keepalived",
        unit: Unit::Percent,
    },
    Comparison {
        what: "idle CPU with 64 groups",
        region: "cost",
        table: "Usage",
        ours: Cell { row: &["xbeat", "64"], column: "CPU, %" },
        theirs: Cell { row: &["keepalived", "64"], column: "CPU, %" },
        peer: "keepalived",
        unit: Unit::Percent,
    },
    Comparison {
        what: "memory (RSS)",
        region: "cost",
        table: "Usage",
        ours: Cell { row: &["xbeat"], column: "RSS, MiB" },
        theirs: Cell { row: &["keepalived"], column: "RSS, MiB" },
        peer: "keepalived",
        unit: Unit::Mebibytes,
    },
];
