//! Runs Debian's Galera on three machines, with the shortest timeouts that it accepts. keepalived assigns the
//! virtual IP to one of the first two, and is notified immediately when the server there becomes unusable.

use agent_tests::lab::clock;
use agent_tests::lab::machines::{Machines, NODES, SERVERS};
use agent_tests::lab::mariadb::{Server, create_table, query};
use agent_tests::lab::postgresql::ADDRESS;
use anyhow::Result;

use super::{Manager, POLL_INTERVAL, RECOVERY_TIMEOUT};

/// A node is suspected after three keepalives, and those cannot be shorter than 0.1 s.
const SETTINGS: &str = "[mariadbd]
bind-address = *
skip-name-resolve
binlog_format = ROW
innodb_autoinc_lock_mode = 2
wsrep_on = ON
wsrep_provider = /usr/lib/galera/libgalera_smm.so
wsrep_cluster_address = gcomm://10.77.0.1,10.77.0.2,10.77.0.3
wsrep_slave_threads = 4
wsrep_notify_cmd = /usr/sbin/galera-notify
wsrep_provider_options = \"evs.keepalive_period=PT0.1S;evs.join_retrans_period=PT0.1S;evs.inactive_check_period=PT0.05S;\
evs.suspect_timeout=PT0.3S;evs.inactive_timeout=PT0.9S;evs.install_timeout=PT0.9S;gmcast.peer_timeout=PT1S\"
";
/// Notifies keepalived whether the server accepts writes. A donor does, once its state transfer is done.
const NOTIFY_SCRIPT: &str = r#"#!/bin/sh
case "$*" in
*"--primary no"*) echo 1 ;;
*"--status "[sS]ynced* | *"--status "[dD]onor* | *"--status "[jJ]oined*) echo 0 ;;
*) echo 1 ;;
esac >/run/galera/unavailable
"#;
/// Runs at each boot. systemd starts a killed server at once.
const PREPARE: &str = "chmod 755 /usr/sbin/galera-notify
install -d -o mysql /run/galera
echo 1 | install -o mysql -m 644 /dev/stdin /run/galera/unavailable
mkdir -p /run/systemd/system/mariadb.service.d
printf '[Service]\\nRestartSec=0\\nExecStopPost=/usr/sbin/galera-notify\\n' >/run/systemd/system/mariadb.service.d/restart.conf
systemctl daemon-reload";
const STATE: &str = "SELECT GROUP_CONCAT(VARIABLE_VALUE ORDER BY VARIABLE_NAME) FROM information_schema.GLOBAL_STATUS \
     WHERE VARIABLE_NAME IN ('WSREP_CLUSTER_SIZE', 'WSREP_LOCAL_STATE_COMMENT')";

pub(super) struct Galera(Machines);

impl Galera {
    pub(super) fn start() -> Result<Self> {
        let galera = Self(Machines::boot_all([Some("services"); 3])?);
        for node in 0..NODES.len() {
            let machine = galera.0.get(node)?;
            Server::Mariadb.install(machine)?;
            let own = format!("wsrep_node_address = 10.77.0.{}\n", node + 1);
            machine.write("/etc/mysql/mariadb.conf.d/own.cnf", &format!("{SETTINGS}{own}"))?;
            machine.write("/usr/sbin/galera-notify", NOTIFY_SCRIPT)?;
            machine.write("/etc/keepalived/keepalived.conf", &keepalived(node))?;
            galera.start_services(node, node == 0)?;
        }
        create_table(galera.0.get(0)?)?;
        Ok(galera)
    }

    fn start_services(&self, node: usize, is_first: bool) -> Result<()> {
        let machine = self.0.get(node)?;
        machine.exec(&["sh", "-ec", PREPARE])?;
        if SERVERS.contains(&node) {
            machine.exec(&["systemctl", "start", "keepalived"])?;
        }
        let start: &[&str] =
            if is_first { &["galera_new_cluster"] } else { &["systemctl", "start", "mariadb"] };
        machine.exec(start).map(drop).inspect_err(|_| self.0.print_logs(60))
    }
}

impl Manager for Galera {
    fn machines(&mut self) -> &mut Machines {
        &mut self.0
    }

    fn boot(&mut self, node: usize) -> Result<()> {
        self.0.boot(node)?;
        self.start_services(node, false)
    }

    fn healthy_primary(&self) -> Result<Option<usize>> {
        let mut holders = Vec::new();
        for node in SERVERS {
            if !self
                .0
                .get(node)
                .and_then(|machine| query(machine, STATE))
                .is_ok_and(|state| state == "3,Synced")
            {
                return Ok(None);
            }
            holders.extend(self.serves(node)?.then_some(node));
        }
        Ok(holders.pop().filter(|_| holders.is_empty()))
    }

    fn serves(&self, node: usize) -> Result<bool> {
        self.0.has_address(node, ADDRESS)
    }

    fn switch_over_to(&self, node: usize) -> Result<()> {
        let set_unfit = |unfit: &str| self.0.get(1 - node)?.write("/run/galera/unavailable", unfit);
        set_unfit("1\n")?;
        clock::wait_every(POLL_INTERVAL, "the address to move", RECOVERY_TIMEOUT, || {
            Ok(self.serves(node)?.then_some(()))
        })?;
        set_unfit("0\n")
    }
}

/// Returns a keepalived configuration that detects a dead node in about 100 ms, like xbeat in this benchmark.
fn keepalived(node: usize) -> String {
    let priority = 200 - node;
    format!(
        "global_defs {{
    vrrp_version 3
    vrrp_garp_master_refresh 1
}}
track_file unfit {{
    file /run/galera/unavailable
    weight 0
}}
vrrp_instance db {{
    interface eth0
    virtual_router_id 7
    priority {priority}
    advert_int 0.03
    nopreempt
    virtual_ipaddress {{
        {ADDRESS}/24
    }}
    track_file {{
        unfit
    }}
}}
"
    )
}
