//! Runs Pacemaker on corosync with its fastest settings: frequent monitors, a short token, no load
//! throttling, and fencing only where the case needs it.
//!
//! Each service uses the fastest resource class that works. `systemd:` waits 2 s after each start and stop.
//! `ocf:heartbeat:nginx` takes twice as long as nginx's init script. PostgreSQL's init script returns before
//! the server has stopped, so its OCF agent is used.

use agent_tests::lab::systemd::Systemd;
use anyhow::Result;

use super::testbed::{MOUNTED_ON, Testbed};
use super::{Case, Manager};
use crate::rig::{VIP, corosync};

const TOKEN_MS: u64 = 40;
/// Writes the settings before the first start.
const CONFIGURE: &str = "\
cib=/var/lib/pacemaker/cib/cib.xml
cibadmin --empty >$cib
CIB_file=$cib crm -F configure load update /etc/corosync/resources
chown hacluster:haclient $cib
systemctl start pacemaker";

pub(super) struct Pacemaker {
    /// Monitor interval.
    pub monitor: &'static str,
}

impl Manager for Pacemaker {
    fn label(&self) -> String {
        format!("Pacemaker, monitors every {}", self.monitor)
    }

    fn unit(&self) -> &'static str {
        "corosync"
    }

    fn supports(&self, case: Case) -> bool {
        // The monitor interval does not affect a dead machine or a switchover.
        self.monitor == "1s" || matches!(case, Case::Restart | Case::Failover)
    }

    fn start(&self, testbed: &Testbed, node: usize, case: Case) -> Result<()> {
        testbed.install_fence_agent(node)?;
        start(testbed.machine(node)?, &self.resources(testbed, case)?)
    }

    fn is_stable(&self, testbed: &Testbed) -> Result<bool> {
        is_stable(testbed.machine(0)?)
    }

    fn switch_over(&self, testbed: &Testbed, node: usize) -> Result<()> {
        let to = format!("--node=n{}", 1 - node);
        testbed.machine(node)?.exec(&["crm_resource", "--move", "--resource=service", &to]).map(drop)
    }

    fn clean_up(&self, testbed: &Testbed, node: usize, case: Case) -> Result<()> {
        let forget = if case == Case::Move { "--clear" } else { "--cleanup" };
        testbed.machine(node)?.exec(&["crm_resource", forget, "--resource=service"]).map(drop)
    }

    fn detected_ns(&self, testbed: &Testbed, node: usize, case: Case, fault_ns: u64) -> Result<Option<u64>> {
        let text = if case.is_fatal() { "state is now lost" } else { "Result of monitor operation for web" };
        testbed.logged_ns(node, text, fault_ns)
    }
}

impl Pacemaker {
    /// Returns the resource configuration in `crm` shell syntax.
    fn resources(&self, testbed: &Testbed, case: Case) -> Result<String> {
        let monitor = format!("op monitor interval={} timeout=30s", self.monitor);
        let rest = if let Some(device) = testbed.device() {
            let version = testbed.postgresql()?;
            let programs = format!("/usr/lib/postgresql/{version}/bin");
            format!(
                "primitive disk ocf:heartbeat:Filesystem params device={device} directory={MOUNTED_ON} fstype=ext4 \
                 op monitor interval=10s timeout=40s\n\
                 primitive db ocf:heartbeat:pgsql params pgctl={programs}/pg_ctl psql={programs}/psql \
                 pgdata={MOUNTED_ON}/data config=/etc/postgresql/{version}/bench/postgresql.conf \
                 socketdir=/var/run/postgresql {monitor}\n\
                 group service disk ip db\n"
            )
        } else {
            let threshold = if case == Case::Failover { "meta migration-threshold=1" } else { "" };
            format!("primitive web lsb:nginx {monitor} {threshold}\ngroup service ip web\n")
        };
        let device = "primitive fence stonith:fence_test params pcmk_host_list=\"n0 n1\"\n";
        let fence = if case.is_fenced() { device } else { "" };
        Ok(format!("{}{fence}{rest}", base_configuration(case.is_fenced())))
    }
}

/// Returns the cluster properties and the virtual IP resource `ip`.
pub(crate) fn base_configuration(is_fenced: bool) -> String {
    format!(
        "property stonith-enabled={is_fenced} load-threshold=1000%\n\
         rsc_defaults resource-stickiness=1000\n\
         primitive ip ocf:heartbeat:IPaddr2 params ip={VIP} cidr_netmask=24 nic=eth0 \
         op monitor interval=10s timeout=20s\n"
    )
}

/// Configures and starts Pacemaker on a freshly booted machine.
pub(crate) fn start(machine: &Systemd, resources: &str) -> Result<()> {
    machine.write("/etc/corosync/corosync.conf", &corosync::configuration(TOKEN_MS))?;
    machine.write("/etc/corosync/resources", resources)?;
    machine.exec(&["sh", "-ec", CONFIGURE]).map(drop)
}

/// Returns whether both nodes are online and no transition is in progress.
pub(crate) fn is_stable(machine: &Systemd) -> Result<bool> {
    let status = machine.run(&["crm_mon", "--one-shot", "--output-as=xml"])?;
    let online = String::from_utf8_lossy(&status.stdout).matches(" online=\"true\"").count();
    Ok(online == 2 && machine.run(&["crm_resource", "--wait", "--timeout=20"])?.status.success())
}
