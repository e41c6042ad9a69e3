//! Checks the configuration, the running agent, the key file and the state directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use agent_api::problem::Code;
use agent_api::problem_status::ProblemStatus;
use agent_api::states::Word::{self, Known};
use agent_api::status::Status;
use agent_api::version;
use agent_config::keys::{self, KeyError};
use agent_config::reader::{self, ConfigErrors};
use agent_config::receive_mode::ModeReason;
use agent_config::settings::{Settings, XdpSetting};
use agent_config::{files, maintenance};
use agent_core::config::GateKind;
use agent_daemon::connections;
use agent_daemon::handover::generation;

use crate::client;
use crate::doctor::{Facts, Report};
use crate::print::{Exit, Failure};

pub(super) const AS_ROOT: &str = "run `xbeat doctor` as root";
/// Maximum number of configuration errors that are shown. `xbeat check` shows all.
const ERRORS_SHOWN: usize = 3;

#[derive(Clone, Debug, Default)]
pub(super) struct Configuration {
    pub(super) path: PathBuf,
    /// One line per error.
    pub(super) errors: Vec<String>,
    pub(super) warnings: usize,
    /// The remedy, if the file cannot be read.
    pub(super) remedy: Option<&'static str>,
    pub(super) node: String,
    pub(super) xdp: Option<XdpSetting>,
    /// UDP ports of the links.
    pub(super) ports: Vec<u16>,
    /// Set if this node may serve virtual IPs.
    pub(super) has_vips: bool,
    /// Set if this node may have to reset the client connections of a failed node.
    pub(super) resets_connections: bool,
    pub(super) realtime: bool,
    /// The deadtime, if this node is a witness. A witness needs no privileges other than binding its ports.
    pub(super) witness_deadtime: Option<Duration>,
}

/// The state of the agent, as seen through its control socket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Agent {
    #[default]
    NotRunning,
    /// This user may not query it.
    Denied,
    /// The agent does not answer. Holds the error message.
    Unresponsive(String),
    Running {
        version: String,
        /// The receive mode of each interface, with its reason.
        modes: BTreeMap<String, (String, Option<ModeReason>)>,
        /// The gate's implementation: kernel or userspace.
        gate: Word<GateKind>,
        /// Problems of other nodes: a different configuration, or heartbeats that this release cannot parse.
        peer_problems: Vec<ProblemStatus>,
        /// The version of the executor, if the agent has one.
        executor: Option<String>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeysError {
    Denied(String),
    Unusable(String),
}

impl Configuration {
    pub(super) fn valid(path: &Path, settings: &Settings, warnings: usize) -> Self {
        let networks = settings.own_networks();
        let mut ports: Vec<u16> = networks.map(|network| network.port).collect();
        ports.sort_unstable();
        ports.dedup();
        Self {
            path: path.to_owned(),
            warnings,
            node: settings.node_name(settings.me).to_owned(),
            xdp: Some(settings.runtime.xdp),
            ports,
            has_vips: !settings.is_witness()
                && settings.groups.iter().any(|group| !group.addresses.is_empty()),
            resets_connections: connections::groups::tracked(settings).next().is_some(),
            realtime: settings.runtime.realtime,
            witness_deadtime: settings.is_witness().then_some(settings.timing.deadtime),
            ..Self::default()
        }
    }

    pub(super) fn invalid(path: &Path, errors: &ConfigErrors) -> Self {
        let (errors, remedy) = match errors {
            ConfigErrors::Unreadable { source, .. } => {
                (vec![errors.to_string()], Some(reader::remedy(source)))
            }
            ConfigErrors::Invalid(invalid) => {
                let lines = invalid.errors.iter().map(|error| error.one_line(&invalid.name, "error"));
                (lines.collect(), None)
            }
        };
        Self { path: path.to_owned(), errors, remedy, ..Self::default() }
    }

    pub(super) fn evaluate(&self, report: &mut Report) {
        let path = self.path.display();
        let node = &self.node;
        let advice = self.remedy.map_or_else(|| format!("xbeat check --config {path}"), str::to_owned);
        if !self.errors.is_empty() {
            let mut errors = self.errors.clone();
            if let Some(more @ 1..) = errors.len().checked_sub(ERRORS_SHOWN) {
                errors.truncate(ERRORS_SHOWN);
                errors.push(format!("and {more} more"));
            }
            report.fail("configuration", errors.join("; "), advice);
        } else if self.warnings > 0 {
            let what = format!("{path} is valid for node {node}, with warnings ({})", self.warnings);
            report.warn("configuration", what, advice);
        } else {
            report.ok("configuration", format!("{path} is valid; this is node {node}"));
        }
    }
}

pub(super) fn status(socket: &Path) -> Result<Status, Failure> {
    client::Agent::connect(Path::new(""), Some(socket.to_owned()))?.status().map(|status| *status)
}

pub(super) fn query(socket: &Path) -> Agent {
    match status(socket) {
        Ok(status) => {
            let peer_problems = status
                .problem_details
                .iter()
                .filter(|problem| problem.is(Code::ConfigDiffers) || problem.is(Code::IncompatibleRelease));
            Agent::Running {
                peer_problems: peer_problems.cloned().collect(),
                executor: status.executor.and_then(|executor| {
                    Some(version::build(executor.version.as_deref()?, executor.commit.as_deref()))
                }),
                version: version::build(&status.version, status.commit.as_deref()),
                modes: status
                    .interfaces
                    .into_iter()
                    .filter_map(|interface| {
                        let reason = interface.receive_mode_reason.as_deref().and_then(ModeReason::from_word);
                        Some((interface.name, (interface.receive_mode?, reason)))
                    })
                    .collect(),
                gate: status.gate,
            }
        }
        Err(Failure { exit: Exit::NotRunning, .. }) => Agent::NotRunning,
        Err(Failure { exit: Exit::NotPermitted, .. }) => Agent::Denied,
        Err(failure) => Agent::Unresponsive(failure.text.into()),
    }
}

impl Agent {
    pub(super) fn is_running(&self) -> bool {
        *self != Self::NotRunning
    }

    pub(super) fn executor(&self) -> Option<&str> {
        match self {
            Self::Running { executor, .. } => executor.as_deref(),
            Self::NotRunning | Self::Denied | Self::Unresponsive(_) => None,
        }
    }

    pub(super) fn evaluate(&self, has_vips: bool, report: &mut Report) {
        let (version, gate, peer_problems) = match self {
            Self::NotRunning => return report.ok("agent", "no agent runs here"),
            Self::Denied => {
                return report.warn("agent", "an agent runs here, but this user may not query it", AS_ROOT);
            }
            Self::Unresponsive(why) => return report.fail("agent", why, "see `journalctl -u xbeat`"),
            Self::Running { version, gate, peer_problems, .. } => (version, gate, peer_problems),
        };
        if *gate != Known(GateKind::Kernel) && has_vips {
            report.warn(
                "agent",
                format!("an agent (version {version}) runs here with a userspace gate: if it is killed, its virtual IPs stay up"),
                "unless xdp = \"off\" is intended, fix the findings about bpffs, programs and interfaces, then restart the agent",
            );
        } else {
            report.ok("agent", format!("an agent (version {version}) runs here"));
        }
        for problem in peer_problems {
            report.warn("other nodes", &problem.message, &problem.remedy);
        }
    }
}

/// Returns the number of keys in the key file.
pub(super) fn count_keys(settings: &Settings) -> Result<usize, KeysError> {
    match keys::load(&settings.key_file) {
        Ok(ring) => Ok(ring.states.iter().filter(|state| state.valid != 0).count()),
        Err(error @ KeyError::Unreadable { .. })
            if Failure::from_error(&error).exit == Exit::NotPermitted =>
        {
            Err(KeysError::Denied(error.to_string()))
        }
        Err(error) => Err(KeysError::Unusable(error.to_string().replace('\n', "; "))),
    }
}

#[derive(Clone, Debug)]
pub(super) enum StateDirError {
    Unwritable(String),
    Damaged(String),
}

/// Checks whether the agent can use its state directory.
pub(super) fn state_dir(settings: &Settings) -> Result<(), StateDirError> {
    if let Some(why) = files::unwritable_reason(&settings.runtime.state_dir) {
        return Err(StateDirError::Unwritable(why));
    }
    generation::stored(&settings.runtime)
        .map_err(|error| StateDirError::Damaged(Failure::from_error(&error).text.into()))?;
    maintenance::load(settings).map_err(|error| StateDirError::Damaged(error.to_string())).map(drop)
}

pub(super) fn evaluate_files(facts: &Facts, report: &mut Report) {
    match &facts.keys {
        None => {}
        Some(Ok(1)) => report.ok("keys", "one key, in a file that nobody else can read"),
        Some(Ok(count)) => report.ok("keys", format!("{count} keys, in a file that nobody else can read")),
        Some(Err(KeysError::Denied(why))) => report.warn("keys", why, AS_ROOT),
        Some(Err(KeysError::Unusable(why))) => {
            report.fail("keys", why, "all nodes need the same file, with mode 0600, owned by root");
        }
    }
    match &facts.state_dir {
        None => {}
        Some(Ok(())) => report.ok("state_dir", "it is writable, and its files are readable"),
        Some(Err(StateDirError::Unwritable(why))) => report.fail(
            "state_dir",
            format!("it cannot be written: {why}"),
            "free some space there, and make it writable for the agent (StateDirectory=xbeat in the unit)",
        ),
        Some(Err(StateDirError::Damaged(why))) => {
            report.fail("state_dir", why, "until then the agent does not start")
        }
    }
}
