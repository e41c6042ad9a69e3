//! A minimal client of the QEMU Machine Protocol (docs/interop/qmp-spec), for a machine's events and a few
//! commands.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::json_socket::JsonSocket;
use crate::lab::clock;

/// The QEMU device id of a machine's first NIC.
pub const NIC: &str = "card0";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes per second. QEMU's default is meant for a network.
const SAVE_BANDWIDTH: u64 = 1 << 40;

/// A connection to one machine's QEMU.
#[derive(Debug)]
pub struct Qmp(JsonSocket<Value>);

impl Qmp {
    pub fn connect(path: &Path) -> Result<Self> {
        let mut qmp = Self(JsonSocket::connect(path)?);
        qmp.command("qmp_capabilities", &json!({}))?;
        Ok(qmp)
    }

    /// Runs a command that must succeed.
    pub fn command(&mut self, name: &str, arguments: &Value) -> Result<()> {
        self.query(name, arguments).map(drop)
    }

    fn query(&mut self, name: &str, arguments: &Value) -> Result<Value> {
        let id = clock::now_ns();
        self.0.send(&json!({ "execute": name, "arguments": arguments, "id": id }))?;
        let mut response = clock::wait_for(name, RESPONSE_TIMEOUT, || {
            Ok(self
                .0
                .received()
                .iter()
                .map(|(_, message)| message)
                .rfind(|message| message["id"] == id)
                .cloned())
        })?;
        ensure!(response["error"].is_null(), "QEMU refuses {name}: {}", response["error"]["desc"]);
        Ok(response["return"].take())
    }

    /// Stops the guest and its clocks.
    pub fn pause(&mut self) -> Result<()> {
        self.command("stop", &json!({}))
    }

    pub fn resume(&mut self) -> Result<()> {
        self.command("cont", &json!({}))
    }

    pub fn reset(&mut self) -> Result<()> {
        self.command("system_reset", &json!({}))
    }

    /// Makes the guest's kernel send gratuitous ARP for all its addresses, on the schedule that follows a
    /// migration.
    pub fn announce(&mut self) -> Result<()> {
        self.command("announce-self", &json!({ "initial": 50, "max": 550, "rounds": 5, "step": 100 }))
    }

    /// Writes the guest's memory and devices to a file in QEMU's directory.
    pub fn save(&mut self, file: &str) -> Result<()> {
        self.command("migrate-set-parameters", &json!({ "max-bandwidth": SAVE_BANDWIDTH }))?;
        // `file:` needs QEMU 8.2.
        self.command("migrate", &json!({ "uri": format!("exec:cat >{file}") }))?;
        self.wait_for_migration()
    }

    /// Waits until the guest is saved or loaded.
    pub fn wait_for_migration(&mut self) -> Result<()> {
        clock::wait_until("the migration", || {
            let migration = self.query("query-migrate", &json!({}))?;
            ensure!(migration["status"] != "failed", "the migration failed: {}", migration["error-desc"]);
            Ok(migration["status"] == "completed")
        })
    }

    /// Plugs or unplugs the cable of the first NIC.
    pub fn set_link(&mut self, up: bool) -> Result<()> {
        self.command("set_link", &json!({ "name": NIC, "up": up }))
    }

    /// Waits for an event such as `RESET`, since `since_ns` on the host's clock. Returns when it was
    /// received.
    pub fn wait(&self, name: &str, since_ns: u64, timeout: Duration) -> Result<u64> {
        clock::wait_for(&format!("QEMU's event {name}"), timeout, || Ok(self.find(name, since_ns)))
    }

    pub fn find(&self, name: &str, since_ns: u64) -> Option<u64> {
        let received = self.0.received();
        let found = received.iter().find(|(at_ns, message)| *at_ns >= since_ns && message["event"] == name);
        found.map(|(at_ns, _)| *at_ns)
    }
}
