//! The control socket protocol between the CLI and the agent. A client sends one JSON object on a line, and
//! the agent replies with one. After [`Response::Events`], it sends one line per event.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::clients::ClientStatus;
use crate::drill::Drill;
use crate::heartbeat_gaps::{HeartbeatGap, Tuning};
use crate::notifications::DeliveryStatus;
use crate::status::Status;
use crate::time::micros;
use crate::transitions::{GroupTransition, Origin};

/// Maximum size of a request, unless the agent's own user sends it.
pub const REQUEST_MAX: u64 = 4096;

/// Time that the agent waits for the result of a request before it replies that there is none yet.
pub const RESULT_TIMEOUT: Duration = Duration::from_secs(60);

/// A request on the control socket. Without a `group`, it applies to all groups.
///
/// A new field must have no effect while it is `null`, `false` or empty. An agent refuses a request that sets
/// a field it does not know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "snake_case")]
pub enum Request {
    Status,
    Standby {
        group: Option<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        origin: Option<Origin>,
    },
    Takeover {
        group: Option<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        origin: Option<Origin>,
    },
    /// Switches a group over to another node, as if `takeover` had been run there.
    Switchover {
        group: String,
        to: String,
        /// With an origin, the group is not pinned there.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        origin: Option<Origin>,
    },
    /// Makes this node's standby last across restarts and reboots.
    KeepStandby {
        group: Option<String>,
    },
    EndStandby {
        group: Option<String>,
    },
    Maintenance {
        on: bool,
        /// When ending maintenance: a node that is lost and powered off.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        without: Option<String>,
    },
    /// Ends this node's drain, and resets the remaining clients.
    EndDrain {
        group: Option<String>,
    },
    /// Clears the service failures on this node.
    Cleanup {
        group: Option<String>,
    },
    /// Resolves a conflict between the copies of a database: the data of node `from` replace all others.
    Resync {
        group: String,
        from: String,
    },
    /// Reserves the group for this node, which is the only one with its newest data.
    Reserve {
        group: String,
    },
    /// Confirms that a node is powered off.
    ConfirmDown {
        node: String,
    },
    /// Requests, uses or releases the reboot lock.
    Reboot {
        step: RebootStep,
    },
    /// Runs one step of a failover drill.
    Drill(Drill),
    /// Reports the delivery status of notifications.
    Notices(DeliveryStatus),
    Restart,
    Reload {
        /// Allows the removal of virtual IPs and exclusive services that clients are using.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        disruptive: bool,
    },
    /// Queries the text of the configuration that the agent runs with.
    LoadedConfig,
    /// Queries whether the agent would reload this configuration, once it is prepared.
    Precheck {
        config: String,
    },
    /// Begins a change of the configuration on all nodes.
    Prepare(Preparation),
    /// Ends that change.
    Commit,
    /// Adds or updates a node that the configuration file does not list.
    NodeAdd {
        name: String,
        /// Without it, the node keeps its id, or gets a free one.
        id: Option<u8>,
        /// By link, for links of type ucast.
        #[serde(default)]
        addresses: BTreeMap<String, IpAddr>,
    },
    NodeRemove {
        name: String,
        /// Removes the node even though it is reachable.
        #[serde(default)]
        force: bool,
    },
    /// Queries the recent transitions of a group, with their causes.
    Why {
        group: Option<String>,
    },
    /// Queries the heartbeat gaps that this node has observed, and the recommended deadtime.
    Tune {
        /// Limits the result to today and this many days before.
        days: Option<u32>,
    },
    /// Queries the addresses of a group's clients.
    Clients {
        group: String,
    },
    Events {
        /// Whether to keep streaming new events.
        #[serde(default)]
        follow: bool,
        /// Number of past events to send first; all of them if absent.
        lines: Option<u32>,
    },
}

/// What every agent must know before the first of them loads a new configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Preparation {
    /// The largest `initdead` in the old and the new files, if they differ.
    #[serde(rename = "initdead_us", with = "micros")]
    pub initdead: Option<Duration>,
    /// By group: the node for which the others leave it during the change.
    pub holders: BTreeMap<String, String>,
}

/// An agent's verdict on a configuration that it has not loaded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Precheck {
    /// Why no reload can apply it.
    pub refusal: Option<String>,
    /// Set if only `xbeat reload --move` can.
    pub needs_move: bool,
}

/// The steps of the reboot lock protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RebootStep {
    /// Requests the lock. To keep it, the node must repeat the request within two minutes.
    #[serde(rename = "ask")]
    Request,
    /// The node is about to reboot, and holds the lock until it has rejoined.
    #[serde(rename = "go")]
    Begin,
    /// Cancels the reboot, and releases the lock.
    #[serde(rename = "stay")]
    Cancel,
}

/// The first line of every response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "answer", rename_all = "snake_case")]
pub enum Response {
    Status {
        status: Box<Status>,
    },
    Events,
    /// Transitions, newest first.
    #[serde(rename = "moves")]
    Transitions {
        #[serde(rename = "moves")]
        transitions: Vec<GroupTransition>,
        /// The most recent heartbeat gaps that made a node late.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        late: Vec<HeartbeatGap>,
    },
    Tuning {
        tuning: Box<Tuning>,
    },
    Clients {
        clients: Vec<ClientStatus>,
    },
    Config {
        text: String,
    },
    Precheck(Precheck),
    Done,
    /// A new process is replacing the agent. Its status will have a different `started_ns`.
    Replacing(Replacement),
    /// The user lacks permission.
    Denied {
        error: String,
    },
    /// The request was refused, and nothing has changed.
    Refused {
        error: String,
        /// A reload succeeds once other nodes serve these groups.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        standby: Vec<String>,
    },
}

/// The reason why an agent of the given version cannot accept a request.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("version {version} does not understand the request: {source}")]
    Malformed { version: String, source: serde_json::Error },
    #[error(
        "the running agent (version {version}) does not know --{}: `xbeat restart` switches to the installed version",
        field.replace('_', "-")
    )]
    UnknownOption { version: String, field: String },
}

impl Request {
    /// Parses a request line. `version` is this agent's, for error messages.
    ///
    /// A request that sets an unknown field is refused, because ignoring the field would change its meaning.
    /// Only `status` is always answered, so that monitoring keeps working.
    pub fn parse(line: &str, version: &str) -> Result<Self, RequestError> {
        let malformed = |source| RequestError::Malformed { version: version.to_owned(), source };
        let json: Value = serde_json::from_str(line).map_err(malformed)?;
        let request = Self::deserialize(&json).map_err(malformed)?;
        let understood = serde_json::to_value(&request).map_err(malformed)?;
        let unknown = set_fields(&json).find(|field| understood.get(field).is_none());
        match unknown.filter(|_| request != Self::Status) {
            Some(field) => {
                Err(RequestError::UnknownOption { version: version.to_owned(), field: field.to_owned() })
            }
            None => Ok(request),
        }
    }

    /// Returns the command line that sends this request.
    pub fn to_text(&self) -> String {
        let with_group = |command: &str, group: &Option<String>| {
            format!("xbeat {command} {}", group.as_deref().unwrap_or("--all"))
        };
        match self {
            Self::Status => "xbeat status".to_owned(),
            Self::Events { .. } => "xbeat events".to_owned(),
            Self::Why { group } => {
                format!("xbeat why {}", group.as_deref().unwrap_or_default()).trim_end().to_owned()
            }
            Self::Tune { .. } => "xbeat tune".to_owned(),
            Self::Clients { group } => format!("xbeat clients {group}"),
            Self::Standby { origin: Some(origin), .. }
            | Self::Takeover { origin: Some(origin), .. }
            | Self::Switchover { origin: Some(origin), .. } => origin.command().to_owned(),
            Self::Switchover { group, to, origin: None } => format!("xbeat switchover {group} --to {to}"),
            Self::KeepStandby { group } => with_group("standby --keep", group),
            Self::EndStandby { group } => with_group("standby --off", group),
            Self::Standby { group, origin: None } => with_group("standby", group),
            Self::Takeover { group, origin: None } => with_group("takeover", group),
            Self::EndDrain { group } => with_group("standby --no-drain", group),
            Self::Cleanup { group } => with_group("cleanup", group),
            Self::Resync { group, from } => format!("xbeat resync {group} --from {from}"),
            Self::Maintenance { on: true, .. } => "xbeat maintenance on".to_owned(),
            Self::Maintenance { on: false, without: None } => "xbeat maintenance off".to_owned(),
            Self::Maintenance { on: false, without: Some(node) } => {
                format!("xbeat maintenance off --without {node}")
            }
            Self::Reserve { group } => format!("xbeat fence-peer for {group}"),
            Self::ConfirmDown { node } => format!("xbeat confirm-down {node}"),
            Self::Reboot { .. } => "xbeat reboot".to_owned(),
            Self::Drill(_) => "xbeat drill".to_owned(),
            Self::Notices(_) => "xbeat notice".to_owned(),
            Self::Restart => "xbeat restart".to_owned(),
            Self::Reload { disruptive: false } => "xbeat reload".to_owned(),
            Self::Reload { disruptive: true } => "xbeat config apply --move".to_owned(),
            Self::LoadedConfig | Self::Precheck { .. } => "xbeat config plan".to_owned(),
            Self::Prepare(_) => "xbeat config prepare".to_owned(),
            Self::Commit => "xbeat config commit".to_owned(),
            Self::NodeAdd { name, id, addresses } => {
                let id = id.map_or_default(|id| format!(" --id {id}"));
                let addresses =
                    addresses.iter().map(|(link, address)| format!(" --address {link}={address}"));
                format!("xbeat node add {name}{id}{}", addresses.collect::<String>())
            }
            Self::NodeRemove { name, force } => {
                format!("xbeat node remove {name}{}", if *force { " --force" } else { "" })
            }
        }
    }

    /// Returns whether the request changes nothing.
    pub const fn is_read_only(&self) -> bool {
        self.is_for_readers()
            || matches!(self, Self::Clients { .. } | Self::LoadedConfig | Self::Precheck { .. })
    }

    /// Returns whether only those who may edit the configuration may send the request. It may contain passwords.
    pub const fn is_for_owner(&self) -> bool {
        matches!(self, Self::LoadedConfig | Self::Precheck { .. } | Self::Prepare(_) | Self::Commit)
    }

    /// Returns whether users in `readers` may send the request. Client addresses are only for operators.
    pub const fn is_for_readers(&self) -> bool {
        matches!(self, Self::Status | Self::Why { .. } | Self::Tune { .. } | Self::Events { .. })
    }
}

/// Returns the fields of a request that are set: not `null`, `false` or empty.
fn set_fields(request: &Value) -> impl Iterator<Item = &str> {
    let fields = request.as_object().into_iter().flatten();
    fields.filter(|(_, value)| is_set(value)).map(|(field, _)| field.as_str())
}

fn is_set(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::Array(list) => !list.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
        Value::Bool(true) | Value::Number(_) | Value::String(_) => true,
    }
}

impl Response {
    pub const fn refused(error: String) -> Self {
        Self::Refused { error, standby: Vec::new() }
    }
}

/// A restart in progress: a new process is about to replace the agent that replied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    /// The agent's control socket.
    pub socket: PathBuf,
    /// When the current process was started.
    pub started_ns: u64,
    /// Number of restarts that the current process has aborted.
    pub failures: u64,
    /// The parts of the configuration that change.
    pub parts: Vec<String>,
    /// Human-readable notes on services that were removed from the configuration.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    const VERSION: &str = "9.8.7";

    #[test]
    fn requests_of_the_first_release_are_accepted() {
        let group = || Some("web".to_owned());
        let id = r#"{"command":"node_add","name":"x","id":"#;
        let follow = r#"{"command":"events","follow":true"#;
        let add = |id| Request::NodeAdd { name: "x".to_owned(), id, addresses: BTreeMap::new() };
        for (line, request) in [
            (r#"{"command":"status"}"#, Request::Status),
            (r#"{"command":"status","id":7}"#, Request::Status),
            (r#"["status"]"#, Request::Status),
            (r#"{"command":"standby"}"#, Request::Standby { group: None, origin: None }),
            (
                r#" {"group":"web" , "command":"takeover"}"#,
                Request::Takeover { group: group(), origin: None },
            ),
            (r#"{"command":"cleanup","group":null}"#, Request::Cleanup { group: None }),
            (r#"{"command":"maintenance","on":true}"#, Request::Maintenance { on: true, without: None }),
            (
                r#"{"command":"maintenance","on":true,"without":null}"#,
                Request::Maintenance { on: true, without: None },
            ),
            (
                r#"{"command":"maintenance","on":false,"without":"web"}"#,
                Request::Maintenance { on: false, without: group() },
            ),
            (r#"{"command":"restart"}"#, Request::Restart),
            (r#"{"command":"reload"}"#, Request::Reload { disruptive: false }),
            (&format!("{id}9}}"), add(Some(9))),
            (&format!(r#"{id}null,"addresses":{{}}}}"#), add(None)),
            (
                r#"{"command":"node_remove","name":"x"}"#,
                Request::NodeRemove { name: "x".to_owned(), force: false },
            ),
            (&format!("{follow}}}"), Request::Events { follow: true, lines: None }),
            (&format!(r#"{follow},"lines":10}}"#), Request::Events { follow: true, lines: Some(10) }),
        ] {
            assert_eq!(Request::parse(line, VERSION).unwrap(), request, "{line}");
        }
    }

    #[test]
    fn a_request_is_shown_as_its_command() {
        for (line, command) in [
            (r#"{"command":"standby","group":"web"}"#, "xbeat standby web"),
            (r#"{"command":"takeover"}"#, "xbeat takeover --all"),
            (r#"{"command":"standby","origin":"reboot"}"#, "xbeat reboot"),
            (
                r#"{"command":"maintenance","on":false,"without":"beta"}"#,
                "xbeat maintenance off --without beta",
            ),
            (
                r#"{"command":"node_add","name":"x","id":9,"addresses":{"ucast:eth0":"10.0.0.9"}}"#,
                "xbeat node add x --id 9 --address ucast:eth0=10.0.0.9",
            ),
        ] {
            assert_eq!(Request::parse(line, VERSION).unwrap().to_text(), command);
        }
    }

    #[test]
    fn a_request_with_an_unknown_option_is_refused() {
        for (line, option) in [
            (r#"{"command":"maintenance","on":false,"until_healthy":true}"#, "--until-healthy"),
            (r#"{"command":"restart","executor":true}"#, "--executor"),
            (r#"{"command":"standby","group":"web","for":"1h"}"#, "--for"),
            (r#"{"command":"events","since":7}"#, "--since"),
        ] {
            let error = Request::parse(line, VERSION).unwrap_err().to_string();
            assert!(error.contains(&format!("does not know {option}: `xbeat restart`")), "{error}");
            let unset = line.replace("true}", "false}").replace("\"1h\"", "null").replace('7', "[]");
            assert!(Request::parse(&unset, VERSION).is_ok(), "{unset}");
        }
        let error = Request::parse(r#"{"command":"halt"}"#, VERSION).unwrap_err().to_string();
        assert!(error.contains(VERSION) && error.contains("`halt`"), "{error}");
    }
}
