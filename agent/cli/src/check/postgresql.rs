//! Checks that the local PostgreSQL server is set up for replication, and suggests the commands that fix it.

use std::net::IpAddr;
use std::path::Path;

use agent_config::machine;
use agent_config::services::Postgresql;
use agent_config::settings::Settings;
use agent_services::databases::{
    Inspection, LocalServer, PeerDatabase, inspect, is_allowed, move_aside_command, quote_path,
};
use nix::unistd::geteuid;

use super::diagnostic::{Diagnostic, Kind, config_error, missing, warning};
use super::units::check_startable;

/// The first version in which `primary_conninfo` can be changed without a restart.
const MIN_VERSION: u32 = 13;

/// Returns a summary of the server's state, and its problems.
pub(super) fn check(group: &str, database: &Postgresql, settings: &Settings) -> (String, Vec<Diagnostic>) {
    if !geteuid().is_root() {
        return (format!("{group}: not checked, since only root may query the server"), Vec::new());
    }
    match inspect(database, settings.node_name(settings.me)) {
        Ok(mut examination) => {
            let unit = database.unit.as_deref().and_then(check_startable);
            examination.commands.unit = examination.commands.unit.filter(|_| unit.is_none());
            let diagnostics = unit
                .into_iter()
                .chain(check_address(database, settings))
                .chain(diagnose(database, &examination));
            (format!("{group}: {}", describe_state(database, &examination)), diagnostics.collect())
        }
        Err(error) => {
            let help = "until then this node has no copy of the database";
            (format!("{group}: not checked"), vec![missing("directory", error.to_string(), help)])
        }
    }
}

fn describe_state(database: &Postgresql, examination: &Inspection) -> String {
    let directory = database.directory.display();
    let unit = examination.commands.unit.as_ref().map_or_default(|unit| format!(" in {unit}"));
    match &examination.local {
        Some(Ok(LocalServer { version, is_replica, .. })) => {
            let role = if *is_replica { "a replica" } else { "a primary" };
            format!("{directory} has {role}, PostgreSQL {version}, which runs{unit}")
        }
        Some(Err(_)) => format!("the server in {directory} runs{unit}"),
        None if examination.has_data => {
            format!(
                "the server in {directory} does not run, so its settings were not checked; xbeat starts it{unit}"
            )
        }
        None => {
            format!("{directory} has no data: xbeat clones the primary there, and starts the server{unit}")
        }
    }
}

/// Warns that the database user was inferred from the owner of `path`. xbeat runs as that owner, but should
/// not switch to another user if the ownership changes.
pub(super) fn inferred_user_warning(path: &Path, user: &str) -> Diagnostic {
    let message =
        format!("{} belongs to {user}, but the server's unit does not set that user", path.display());
    warning("user", message, format!("add user = \"{user}\""))
}

/// Checks that this machine has the address at which the other nodes connect to the server. A link's address
/// is checked with the link.
fn check_address(database: &Postgresql, settings: &Settings) -> Option<Diagnostic> {
    let address: IpAddr = database.addresses.get(settings.node_name(settings.me))?.parse().ok()?;
    let links = settings.links.iter().filter_map(|link| link.network()?.cast.address_of(settings.me));
    let interfaces = machine::interfaces().ok()?;
    let own = interfaces.iter().flat_map(|interface| &interface.addresses).map(|(own, _)| *own);
    let is_known = links.chain(own).any(|known| known == address);
    let message = || format!("the other nodes connect to this one at {address}, which it does not have");
    (!is_known).then(|| warning("addresses", message(), "write an address that `ip address` shows here"))
}

fn diagnose(database: &Postgresql, examination: &Inspection) -> Vec<Diagnostic> {
    let others =
        examination.peers.iter().filter_map(|(node, other)| check_peer(database, examination, node, other));
    if examination.peers.iter().any(|(_, other)| *other == PeerDatabase::Different) {
        // One of the two databases will be discarded, so the local server's problems may not matter.
        return others.collect();
    }
    let mut diagnostics = match &examination.local {
        Some(Ok(server)) => check_server(database, examination, server),
        Some(Err(error)) => {
            let help = "check its log, then run `xbeat check` again";
            vec![warning("directory", format!("the server runs, but cannot be queried: {error}"), help)]
        }
        None => Vec::new(),
    };
    if let Some(file) = &examination.start_disabled_by {
        diagnostics.push(warning(
            "directory",
            format!("{} contains `disabled`, so xbeat cannot start the server", file.display()),
            "write `manual` there",
        ));
    }
    diagnostics.extend(
        examination
            .channel_binding_problems
            .iter()
            .map(|problem| Diagnostic::new(Kind::Warning, "directory", problem)),
    );
    diagnostics.extend(
        examination.unknown_unit.iter().map(|problem| Diagnostic::new(Kind::Warning, "directory", problem)),
    );
    diagnostics.extend(examination.is_port_only_in_data.then(|| port_warning(examination.commands.port)));
    diagnostics.extend(
        examination
            .is_user_guessed
            .then(|| inferred_user_warning(&database.directory, &examination.commands.user)),
    );
    diagnostics.extend(others);
    diagnostics
}

fn port_warning(port: u16) -> Diagnostic {
    let message = format!("the server listens on port {port}, which a node without data cannot know");
    warning("port", message, format!("add port = {port}"))
}

fn check_server(database: &Postgresql, examination: &Inspection, server: &LocalServer) -> Vec<Diagnostic> {
    if server.version < MIN_VERSION {
        let message = format!("PostgreSQL {} cannot change its upstream without a restart", server.version);
        return vec![config_error("type", message, format!("upgrade it to {MIN_VERSION} or later"))];
    }
    let diagnostic = |key, problem| Diagnostic::new(Kind::Warning, key, &problem);
    let role = server
        .prerequisites
        .role_problem(&database.role, &examination.commands)
        .map(|problem| diagnostic("role", problem));
    let settings = server
        .prerequisites
        .settings_problem(&examination.commands)
        .map(|problem| diagnostic("directory", problem));
    [role, check_hba(database, examination, server), settings].into_iter().flatten().collect()
}

/// Checks that `pg_hba.conf` accepts connections from the other nodes.
fn check_hba(database: &Postgresql, examination: &Inspection, server: &LocalServer) -> Option<Diagnostic> {
    let hosts = examination.peers.iter().filter_map(|(node, _)| Some((node, database.addresses.get(node)?)));
    let rejected: Vec<_> =
        hosts.filter(|(_, host)| !is_allowed(&server.rules, &database.role, host)).collect();
    let names: Vec<&str> = rejected.iter().map(|(node, _)| node.as_str()).collect();
    let lines: String =
        rejected.iter().map(|(_, host)| format!("{}\\n", hba_line(&database.role, host))).collect();
    let reload = examination.commands.psql(&["SELECT pg_reload_conf()".to_owned()]);
    let file = &server.rules_file;
    let user = &examination.commands.user;
    let message = format!("{file} rejects connections from {}", names.join(" and "));
    // The path comes from the server, so the command writes to it as the server's user, not as root.
    let append = format!("printf '{lines}' | runuser -u {user} -- tee -a {}", quote_path(Path::new(file)));
    (!names.is_empty()).then(|| warning("addresses", message, format!("run `{append}`, then `{reload}`")))
}

/// Returns the `pg_hba.conf` line that accepts a node.
fn hba_line(role: &str, host: &str) -> String {
    let length = match host.parse() {
        Ok(IpAddr::V4(_)) => "/32",
        Ok(IpAddr::V6(_)) => "/128",
        Err(_) => "",
    };
    format!("host replication,postgres {role} {host}{length} scram-sha-256")
}

fn check_peer(
    database: &Postgresql,
    examination: &Inspection,
    node: &str,
    other: &PeerDatabase,
) -> Option<Diagnostic> {
    let directory = database.directory.display();
    match other {
        PeerDatabase::Same => None,
        PeerDatabase::Different => {
            let message = format!(
                "this node and {node} have different databases in {directory}, and xbeat replaces neither"
            );
            let help = format!(
                "on the node whose data can be discarded, stop the server and run `{}`: xbeat then clones the other one",
                move_aside_command(&database.directory)
            );
            Some(warning("directory", message, help))
        }
        PeerDatabase::OtherVersion(version) => {
            let message = format!("{node} has PostgreSQL {version}, and this node another version");
            Some(missing("directory", message, format!("install the server of PostgreSQL {version} here")))
        }
        // The other node's server may start later. That only matters if this node must clone it.
        PeerDatabase::QueryFailed(_) if examination.has_data => None,
        PeerDatabase::QueryFailed(_) if !examination.running_servers.is_empty() => {
            let found: Vec<String> =
                examination.running_servers.iter().map(|path| path.display().to_string()).collect();
            let found = found.join(" and ");
            let message =
                format!("{directory} has no data, and the server that runs here has its own in {found}");
            Some(warning("directory", message, "correct `directory`, if that is the one".to_owned()))
        }
        PeerDatabase::QueryFailed(error) => {
            let message = format!("this node cannot clone {node} yet: {error}");
            let help = format!(
                "run `xbeat check` on {node}, and follow its advice about the database; {} here needs the password of the role {}, the owner {} and the mode 0600",
                examination.commands.passfile(),
                database.role,
                examination.commands.user
            );
            Some(warning("directory", message, help))
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use agent_services::databases::{AdminCommands, Prerequisites, RoleState};

    use super::*;

    fn database() -> Postgresql {
        let addresses = [("alpha", "10.0.0.1"), ("beta", "10.0.0.2")];
        Postgresql {
            stall_timeout: None,
            recovery_timeout: None,
            max_lag: None,
            directory: "/srv/pg".into(),
            synchronous: false,
            role: "xbeat".to_owned(),
            addresses: addresses.map(|(node, address)| (node.to_owned(), address.to_owned())).into(),
            unit: None,
            user: None,
            port: None,
            channel_binding: None,
        }
    }

    fn server_info() -> LocalServer {
        LocalServer {
            version: 15,
            is_replica: false,
            prerequisites: Prerequisites {
                role: RoleState::Ready,
                listen_addresses: "*".to_owned(),
                wal_level: "replica".to_owned(),
                max_wal_senders: 10,
                can_rewind: true,
            },
            rules_file: "/etc/my pg/pg_hba.conf".to_owned(),
            rules: vec![hba_rule("all"), hba_rule("replication")],
        }
    }

    fn hba_rule(database: &str) -> agent_services::databases::HbaRule {
        agent_services::databases::HbaRule {
            kind: "host".to_owned(),
            databases: vec![database.to_owned()],
            users: vec!["all".to_owned()],
            address: "10.0.0.0".to_owned(),
            netmask: "255.255.255.0".to_owned(),
            method: "scram-sha-256".to_owned(),
        }
    }

    fn examination_with(server: Option<LocalServer>, other: PeerDatabase) -> Inspection {
        Inspection {
            start_disabled_by: None,
            commands: AdminCommands {
                user: "postgres".to_owned(),
                port: 5432,
                unit: Some("pg.service".to_owned()),
            },
            is_user_guessed: false,
            unknown_unit: None,
            has_data: server.is_some(),
            is_port_only_in_data: false,
            running_servers: Vec::new(),
            local: server.map(Ok),
            peers: vec![("beta".to_owned(), other)],
            channel_binding_problems: Vec::new(),
        }
    }

    #[test]
    fn a_server_that_is_ready_for_replication_has_no_problems() {
        let examination = examination_with(Some(server_info()), PeerDatabase::Same);
        assert_eq!(diagnose(&database(), &examination), []);
        assert_eq!(
            describe_state(&database(), &examination),
            "/srv/pg has a primary, PostgreSQL 15, which runs in pg.service"
        );
    }

    /// Each row has a change, and the expected key, message and remedy.
    #[test]
    fn each_problem_comes_with_the_command_that_fixes_it() {
        type Change = fn(&mut LocalServer);
        let table: [(Change, &str, &str, &str); 4] = [
            (
                |server| server.version = 12,
                "type",
                "PostgreSQL 12 cannot change its upstream",
                "upgrade it to 13 or later",
            ),
            (|server| server.prerequisites.role = RoleState::Missing, "role", "no role xbeat", "CREATE ROLE"),
            (
                |server| server.rules.clear(),
                "addresses",
                "/etc/my pg/pg_hba.conf rejects connections from beta",
                "run `printf 'host replication,postgres xbeat 10.0.0.2/32 scram-sha-256\\n' | runuser -u postgres -- tee -a '/etc/my pg/pg_hba.conf'`, then `runuser",
            ),
            (
                |server| server.prerequisites.can_rewind = false,
                "directory",
                "full base backup after each failover",
                "SET wal_log_hints = on",
            ),
        ];
        for (change, key, message, remedy) in table {
            let mut server = server_info();
            change(&mut server);
            let diagnostics = diagnose(&database(), &examination_with(Some(server), PeerDatabase::Same));
            let [diagnostic] = diagnostics.as_slice() else { panic!("{message}: {diagnostics:?}") };
            assert_eq!(diagnostic.key, key);
            assert!(diagnostic.message.contains(message), "{diagnostic:?}");
            assert!(diagnostic.remedy.contains(remedy), "{diagnostic:?}");
        }
    }

    #[test]
    fn an_inferred_user_must_be_configured() {
        let examination =
            Inspection { is_user_guessed: true, ..examination_with(Some(server_info()), PeerDatabase::Same) };
        let diagnostics = diagnose(&database(), &examination);
        let [diagnostic] = diagnostics.as_slice() else { panic!("{diagnostics:?}") };
        assert!(diagnostic.message.contains("/srv/pg belongs to postgres"), "{diagnostic:?}");
        assert!(diagnostic.remedy.contains("add user = \"postgres\""), "{diagnostic:?}");
    }

    #[test]
    fn a_node_without_data_reports_the_pending_clone() {
        let empty = examination_with(None, PeerDatabase::Same);
        assert!(describe_state(&database(), &empty).contains("xbeat clones the primary there"));
        assert_eq!(diagnose(&database(), &empty), []);
        let closed = examination_with(None, PeerDatabase::QueryFailed("no password supplied".to_owned()));
        let diagnostics = |examination: &Inspection| super::diagnose(&database(), examination).remove(0);
        assert!(diagnostics(&closed).message.ends_with("cannot clone beta yet: no password supplied"));
        assert!(
            diagnostics(&closed)
                .remedy
                .contains("~postgres/.pgpass here needs the password of the role xbeat")
        );
        let newer = examination_with(None, PeerDatabase::OtherVersion(16));
        assert!(diagnostics(&newer).remedy.contains("install the server of PostgreSQL 16"));
        let elsewhere = Inspection { running_servers: vec!["/srv/main".into()], ..closed };
        assert!(
            diagnostics(&elsewhere).message.ends_with("the server that runs here has its own in /srv/main")
        );
    }

    /// The problems of a server that may be discarded are not reported.
    #[test]
    fn one_of_two_different_databases_must_be_discarded() {
        let mut lacking = server_info();
        lacking.prerequisites.role = RoleState::Missing;
        let diagnostics = diagnose(&database(), &examination_with(Some(lacking), PeerDatabase::Different));
        let [diagnostic] = diagnostics.as_slice() else { panic!("{diagnostics:?}") };
        assert!(diagnostic.remedy.contains("run `mv /srv/pg /srv/pg.unused`"));
    }
}
