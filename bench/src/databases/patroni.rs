//! Runs Debian's Patroni with its defaults. etcd runs on all three machines, and vip-manager assigns the
//! virtual IP to the leader.

use std::time::Duration;

use agent_tests::lab::clock;
use agent_tests::lab::machines::{Machines, NODES, SERVERS};
use agent_tests::lab::postgresql::{ADDRESS, create_table, query, replicas};
use anyhow::Result;

use super::{Manager, POLL_INTERVAL, RECOVERY_TIMEOUT, Timeouts};

const IMAGE: Option<&str> = Some("patroni");
const CONFIGURATION: &str = "/etc/patroni/config.yml";
const CLUSTER: &str = "shop";
/// Patroni updates its leader key in etcd only every ten seconds.
const STARTUP_DELAY: Duration = Duration::from_secs(15);

/// The minimum values according to Patroni's documentation. With the last one, it fails over as soon as the
/// server crashes.
const SHORTEST: &str = "
    ttl: 20
    loop_wait: 1
    retry_timeout: 3
    master_start_timeout: 0";

pub(super) struct Patroni {
    machines: Machines,
    synchronous: bool,
}

impl Patroni {
    pub(super) fn start(synchronous: bool, timeouts: Timeouts) -> Result<Self> {
        let mut patroni = Self { machines: Machines::boot_all([IMAGE; 3])?, synchronous };
        let directory = patroni.machines.get(0)?.exec(&["sh", "-c", "echo /usr/lib/postgresql/*/bin"])?;
        for node in 0..NODES.len() {
            let machine = patroni.machines.get(node)?;
            machine.write("/etc/default/etcd", &etcd(node))?;
            if SERVERS.contains(&node) {
                machine.write("/etc/default/vip-manager", &vip_manager(node, timeouts))?;
                machine.write(CONFIGURATION, &configuration(node, synchronous, timeouts, &directory))?;
            }
        }
        (0..NODES.len()).try_for_each(|node| patroni.start_services(node))?;
        let leader = clock::wait_every(POLL_INTERVAL, "a leader", RECOVERY_TIMEOUT, || {
            for node in SERVERS {
                if patroni.serves(node)? {
                    return Ok(Some(node));
                }
            }
            Ok(None)
        })
        .inspect_err(|_| patroni.machines.print_logs(100))?;
        create_table(patroni.machines().get(leader)?)?;
        clock::pause(STARTUP_DELAY)?;
        Ok(patroni)
    }

    fn start_services(&self, node: usize) -> Result<()> {
        let services: &[&str] = if SERVERS.contains(&node) { &["patroni", "vip-manager"] } else { &[] };
        // etcd finishes starting only once it has quorum.
        let start = ["systemctl", "start", "--no-block", "etcd"];
        self.machines.get(node)?.exec(&[&start, services].concat()).map(drop)
    }
}

impl Manager for Patroni {
    fn machines(&mut self) -> &mut Machines {
        &mut self.machines
    }

    fn boot(&mut self, node: usize) -> Result<()> {
        self.machines.boot(node)?;
        self.start_services(node)
    }

    fn healthy_primary(&self) -> Result<Option<usize>> {
        for node in SERVERS {
            if self.serves(node)? && replicas(self.machines.get(node)?, self.synchronous) == 1 {
                return Ok(Some(node));
            }
        }
        Ok(None)
    }

    fn serves(&self, node: usize) -> Result<bool> {
        let is_primary = || query(self.machines.get(node)?, "SELECT pg_is_in_recovery()");
        Ok(self.machines.has_address(node, ADDRESS)? && is_primary().is_ok_and(|answer| answer == "f"))
    }

    fn switch_over_to(&self, node: usize) -> Result<()> {
        let [from, to] = [1 - node, node].map(|node| NODES[node]);
        let switch =
            ["patronictl", "-c", CONFIGURATION, "switchover", "--force", "--master", from, "--candidate", to];
        self.machines.get(node)?.exec(&switch).map(drop)
    }
}

fn ip(node: usize) -> String {
    format!("10.77.0.{}", node + 1)
}

fn etcd(node: usize) -> String {
    let members: Vec<String> =
        (0..NODES.len()).map(|member| format!("{}=http://{}:2380", NODES[member], ip(member))).collect();
    let name = NODES[node];
    let ip = ip(node);
    let members = members.join(",");
    format!(
        "ETCD_NAME={name}
ETCD_ENABLE_V2=true
ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379
ETCD_ADVERTISE_CLIENT_URLS=http://{ip}:2379
ETCD_LISTEN_PEER_URLS=http://0.0.0.0:2380
ETCD_INITIAL_ADVERTISE_PEER_URLS=http://{ip}:2380
ETCD_INITIAL_CLUSTER={members}
"
    )
}

fn endpoints(scheme: &str) -> String {
    (0..NODES.len()).map(|node| format!("{scheme}{}:2379", ip(node))).collect::<Vec<_>>().join(",")
}

fn vip_manager(node: usize, timeouts: Timeouts) -> String {
    // Interval at which vip-manager polls the leader key, in milliseconds.
    let interval = match timeouts {
        Timeouts::Default => 1000,
        Timeouts::Shortest => 100,
    };
    format!(
        "VIP_IP={ADDRESS}
VIP_MASK=24
VIP_IFACE=eth0
VIP_KEY=/service/{CLUSTER}/leader
VIP_HOST={}
VIP_TYPE=etcd
VIP_ENDPOINT={}
VIP_INTERVAL={interval}
",
        NODES[node],
        endpoints("http://")
    )
}

fn configuration(node: usize, synchronous: bool, timeouts: Timeouts, programs: &str) -> String {
    let name = NODES[node];
    let ip = ip(node);
    let etcds = endpoints("");
    let timeouts = match timeouts {
        Timeouts::Default => "",
        Timeouts::Shortest => SHORTEST,
    };
    format!(
        "scope: {CLUSTER}
name: {name}
etcd:
  hosts: [{etcds}]
restapi:
  listen: 0.0.0.0:8008
  connect_address: {ip}:8008
bootstrap:
  dcs:{timeouts}
    synchronous_mode: {synchronous}
    postgresql:
      use_pg_rewind: true
      parameters: {{wal_keep_size: 1GB, wal_log_hints: 'on'}}
  initdb: [{{auth-host: trust}}, {{auth-local: trust}}]
  pg_hba: [local all all trust, host all all 10.77.0.0/24 trust, host replication all 10.77.0.0/24 trust]
postgresql:
  listen: 0.0.0.0:5432
  connect_address: {ip}:5432
  data_dir: /var/lib/postgresql/patroni
  bin_dir: {programs}
  pgpass: /run/postgresql/pgpass
  parameters: {{unix_socket_directories: /run/postgresql}}
  authentication:
    superuser: {{username: postgres, password: x}}
    replication: {{username: replicator, password: x}}
    rewind: {{username: postgres, password: x}}
"
    )
}
