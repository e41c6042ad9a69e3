//! Decides when connections to another node require SCRAM channel binding, and reports servers that lack it.
//!
//! With channel binding, which needs TLS, the server proves that it knows the password. Without it, any host
//! that takes over a dead node's address could request the password.
//!
//! The policy is trust on first use: once a server has supported channel binding, it is always required. So
//! it is tried while the cluster is healthy.

use agent_api::problem::{Details, Problem, Shell};
use agent_config::services::{ChannelBinding, Postgresql};

use super::instance::Instance;
use super::prerequisites::AdminCommands;
use crate::databases::engine::EngineError;

/// The libpq option that requires channel binding.
pub(super) const REQUIRE_OPTION: &str = "channel_binding=require";
/// Text that occurs in every libpq error about missing channel binding.
const ERROR_MARKER: &str = "channel binding";

/// The channel binding policy for connections to one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BindingPolicy {
    /// Connections fail without channel binding.
    Require,
    /// Channel binding is tried, but has never succeeded.
    Prefer,
    Disable,
}

impl BindingPolicy {
    pub(super) const fn from_settings(settings: &Postgresql, was_verified: bool) -> Self {
        match (settings.channel_binding, was_verified) {
            (Some(ChannelBinding::Disable), _) => Self::Disable,
            (Some(ChannelBinding::Require), _) | (None, true) => Self::Require,
            (None, false) => Self::Prefer,
        }
    }
}

/// The result of trying channel binding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum BindingResult {
    Verified,
    Missing(Reason),
    /// It was not tried, or the server did not respond.
    Unknown,
}

/// The reason why channel binding is not available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    Plaintext,
    /// The server uses an authentication method other than SCRAM.
    NoScram,
    /// The server requires no password, so there is none to steal.
    NoPassword,
}

impl BindingResult {
    /// Classifies the result of a query that required channel binding.
    pub(super) fn from_result<T>(result: &Result<T, EngineError>) -> Self {
        result.as_ref().map_or_else(Self::from_error, |_| Self::Verified)
    }

    /// libpq has no codes for these errors, so its messages are parsed, in the C locale.
    fn from_error(error: &EngineError) -> Self {
        match error {
            EngineError::Refused(message) if message.contains(ERROR_MARKER) => {
                Self::Missing(if message.contains("SSL not in use") {
                    Reason::Plaintext
                } else if message.contains("authenticated client without") {
                    Reason::NoPassword
                } else {
                    Reason::NoScram
                })
            }
            EngineError::Refused(_)
            | EngineError::Unreachable(_)
            | EngineError::Corrupt(_)
            | EngineError::NeedsOperator(_)
            | EngineError::Other(_) => Self::Unknown,
        }
    }
}

/// Returns the problem for a server on `node` without channel binding, or `None` if it needs none.
pub(super) fn missing_problem(
    reason: Reason,
    node: &str,
    settings: &Postgresql,
    instance: &Instance,
) -> Option<Problem> {
    let role = &settings.role;
    let commands = AdminCommands::new(instance);
    let (cause, remedy) = match reason {
        Reason::NoPassword => return None,
        Reason::Plaintext => ("has no TLS", commands.enable_tls(&settings.directory, node)),
        Reason::NoScram => (
            "does not use scram-sha-256",
            commands.psql(&[
                "SET password_encryption = 'scram-sha-256'".to_owned(),
                format!("\\password {role}"),
            ]),
        ),
    };
    Some(
        Details::PostgresqlNoChannelBinding {
            primary: node.to_owned(),
            role: role.clone(),
            reason: cause.to_owned(),
            fix: Shell(remedy),
        }
        .into(),
    )
}

/// Returns the message for a server that no longer supports channel binding, or `None` if the error has
/// another cause.
pub(super) fn downgrade_message(
    error: &EngineError,
    node: &str,
    settings: &Postgresql,
    instance: &Instance,
) -> Option<String> {
    let BindingResult::Missing(reason) = BindingResult::from_error(error) else { return None };
    let remedy = match missing_problem(reason, node, settings, instance) {
        Some(problem) => problem.remedy().into(),
        None => format!(
            "make pg_hba.conf on {node} require a password, or set `channel_binding = \"disable\"` next to `directory`"
        ),
    };
    Some(format!(
        "{node} no longer proves that it knows the password of the role {} (channel binding), so it may be an impostor ({error}): {remedy}",
        settings.role
    ))
}

#[cfg(test)]
mod tests {
    use agent_api::problem::Code;

    use super::*;
    use crate::databases::postgresql::tests::instance;

    fn settings(channel_binding: Option<ChannelBinding>) -> Postgresql {
        Postgresql {
            directory: "/srv/pg".into(),
            synchronous: false,
            role: "xbeat".to_owned(),
            addresses: std::iter::empty().collect(),
            unit: None,
            user: None,
            port: None,
            channel_binding,
            stall_timeout: None,
            recovery_timeout: None,
            max_lag: None,
        }
    }

    #[test]
    fn a_server_that_would_expose_the_password_is_a_problem() {
        let settings = settings(None);
        let instance = instance("/srv/pg".as_ref());
        assert_eq!(missing_problem(Reason::NoPassword, "beta", &settings, &instance), None);
        for (reason, cause) in [(Reason::Plaintext, "has no TLS"), (Reason::NoScram, "scram-sha-256")] {
            let problem = missing_problem(reason, "beta", &settings, &instance).unwrap();
            assert_eq!(problem.code(), Code::PostgresqlNoChannelBinding);
            assert!(problem.message().contains(cause), "{problem}");
        }
    }

    #[test]
    fn channel_binding_is_required_once_it_has_succeeded() {
        let require = Some(ChannelBinding::Require);
        let disable = Some(ChannelBinding::Disable);
        for (configured, was_verified, expected) in [
            (None, false, BindingPolicy::Prefer),
            (None, true, BindingPolicy::Require),
            (require, false, BindingPolicy::Require),
            (disable, true, BindingPolicy::Disable),
        ] {
            assert_eq!(BindingPolicy::from_settings(&settings(configured), was_verified), expected);
        }
    }

    /// The messages are libpq's.
    #[test]
    fn libpq_errors_are_classified() {
        for (error, expected) in [
            (
                "port 5432 failed: channel binding required, but SSL not in use",
                BindingResult::Missing(Reason::Plaintext),
            ),
            (
                "channel binding required, but server authenticated client without channel binding",
                BindingResult::Missing(Reason::NoPassword),
            ),
            (
                "channel binding required but not supported by server's authentication request",
                BindingResult::Missing(Reason::NoScram),
            ),
            ("port 5432 failed: Connection refused", BindingResult::Unknown),
        ] {
            assert_eq!(
                BindingResult::from_error(&EngineError::Refused(error.to_owned())),
                expected,
                "{error}"
            );
        }
        assert_eq!(BindingResult::from_result(&Ok(())), BindingResult::Verified);
    }
}
