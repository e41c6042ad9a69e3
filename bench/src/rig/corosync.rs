//! Configures corosync (a token ring over kronosnet, realtime by default) and parses its log. A lost token
//! counts as failure detection. The virtual IP moves once the new membership is formed.

use std::fs;

use agent_tests::lab::network::Port;
use anyhow::{Context as _, Result};

use super::Instance;
use super::daemon::LogEvent;

/// It gets its own run directory, state and shared memory. Its sockets are abstract and belong to the network namespace.
pub(super) fn prepare(instance: &Instance<'_>) -> Result<String> {
    let directory = instance.directory.join(format!("corosync-{}", instance.node));
    fs::create_dir_all(&directory).context("cannot make corosync's directory")?;
    fs::write(directory.join("corosync.conf"), configuration(instance.setup.deadtime_ms))
        .context("cannot write corosync's configuration")?;
    Ok(format!(
        "set -e\nmount -t tmpfs none /dev/shm\nmount -t tmpfs none /var/lib/corosync\nhostname n{}\n\
         rm -f {1}/*.pid {1}/*.lock\nmount --bind {1} /run\ncorosync -f -c /run/corosync.conf &\nwait\n",
        instance.node,
        directory.display()
    ))
}

pub(crate) fn configuration(token_ms: u64) -> String {
    let node = |host: usize| {
        let address = Port { host, bridge: 0 }.ipv4();
        format!(" node {{\n  nodeid: {}\n  name: n{host}\n  ring0_addr: {address}\n }}\n", host + 1)
    };
    // As many as corosync.conf(5) allows: token / (retransmits + 0.2) must exceed 30 ms.
    let retransmits = (token_ms.saturating_sub(7) / 30).max(1);
    // The token detects failures. A short ping timeout would only take the single link down under loss.
    format!(
        "totem {{\n version: 2\n cluster_name: bench\n transport: knet\n crypto_cipher: none\n crypto_hash: none\n \
         token: {token_ms}\n consensus: {}\n join: 30\n token_retransmits_before_loss_const: {retransmits}\n \
         interface {{\n  linknumber: 0\n  knet_ping_interval: 100\n  knet_ping_timeout: 10000\n  knet_pong_count: 1\n }}\n}}\n\
         nodelist {{\n{}{}}}\nquorum {{\n provider: corosync_votequorum\n two_node: 1\n wait_for_all: 0\n}}\n\
         logging {{\n to_stderr: yes\n to_logfile: no\n to_syslog: no\n timestamp: off\n}}\n",
        token_ms * 6 / 5,
        node(0),
        node(1),
    )
}

pub(super) fn parse_line(line: &str) -> Option<LogEvent> {
    if line.contains("A processor failed") {
        Some(LogEvent::Dead)
    } else if line.contains("Members left") || line.contains("Failed to receive the leave message") {
        Some(LogEvent::Serves)
    } else if line.contains("[QUORUM] Members[2]") {
        // "Members joined" is not enough: a one-node ring forms first, and no node joins after a false
        // detection.
        Some(LogEvent::Alive)
    } else {
        None
    }
}
