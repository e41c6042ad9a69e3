//! The intermediate model of an imported cluster, in heartbeat's terms.

use std::net::IpAddr;
use std::time::Duration;

use crate::services::{HookSettings, ProgramSettings};

/// heartbeat's defaults.
const KEEPALIVE: Duration = Duration::from_secs(1);
const DEADTIME: Duration = Duration::from_secs(30);
const PORT: u16 = 694;

/// The settings that have an equivalent in xbeat.
#[derive(Clone, Debug, PartialEq)]
pub struct Cluster {
    pub name: String,
    /// The node names in lower case, in file order.
    pub nodes: Vec<String>,
    pub keepalive: Duration,
    pub deadtime: Duration,
    pub warntime: Option<Duration>,
    pub initdead: Option<Duration>,
    pub deadping: Option<Duration>,
    pub media: Vec<Medium>,
    /// Ping groups, as name and hosts. A `ping` directive is a group of one host.
    pub pings: Vec<(String, Vec<String>)>,
    /// Bits per second.
    pub baud: u32,
    pub hopfudge: Option<u8>,
    /// `None` for `legacy`.
    pub auto_failback: Option<bool>,
    pub watchdog: Option<String>,
    pub syslog_facility: Option<String>,
    pub log_file: Option<String>,
    /// The users and `%groups` who may read the status.
    pub readers: Vec<String>,
    /// The realtime priority.
    pub priority: Option<u8>,
    pub autojoin: String,
    pub realtime: bool,
    pub generation_time: bool,
    pub programs: Vec<ProgramSettings>,
    pub hooks: Vec<HookSettings>,
    /// Mail addresses for notifications.
    pub mails: Vec<String>,
    pub fences: Vec<Device>,
    /// The UDP port for subsequent media.
    pub(super) port: u16,
    /// Directives that xbeat does not need.
    pub(super) unneeded: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Medium {
    Ucast {
        device: String,
        /// An address or a host name.
        peer: String,
        port: u16,
    },
    Bcast {
        device: String,
        port: u16,
    },
    Mcast {
        device: String,
        group: IpAddr,
        port: u16,
        ttl: u8,
    },
    Serial {
        device: String,
    },
}

/// A STONITH device in ha.cf.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    pub line: usize,
    pub(super) kind: String,
    pub(super) values: Vec<String>,
}

impl Device {
    /// Parses `stonith TYPE FILE` or `stonith_host HOST TYPE VALUES`.
    pub(super) fn read(directive: &str, rest: &str, line: usize) -> Option<Self> {
        let mut words = rest.split_whitespace().skip(usize::from(directive == "stonith_host"));
        let kind = words.next()?.to_owned();
        let values = if directive == "stonith" { Vec::new() } else { words.map(str::to_owned).collect() };
        Some(Self { line, kind, values })
    }
}

impl Default for Cluster {
    fn default() -> Self {
        Self {
            name: "linux-ha".to_owned(),
            nodes: Vec::new(),
            keepalive: KEEPALIVE,
            deadtime: DEADTIME,
            warntime: None,
            initdead: None,
            deadping: None,
            media: Vec::new(),
            pings: Vec::new(),
            baud: 19_200,
            hopfudge: None,
            auto_failback: None,
            watchdog: None,
            syslog_facility: None,
            log_file: None,
            readers: Vec::new(),
            priority: None,
            autojoin: "none".to_owned(),
            realtime: true,
            generation_time: false,
            programs: Vec::new(),
            hooks: Vec::new(),
            mails: Vec::new(),
            fences: Vec::new(),
            port: PORT,
            unneeded: Vec::new(),
        }
    }
}
