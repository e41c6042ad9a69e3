//! Connects to all nodes that this node's configuration lists, and runs the steps that involve all of them.

use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::{env, io};

use agent_common::NodeId;
use agent_config::machine::ThisMachine;
use agent_config::reader;
use agent_config::settings::{Cast, LinkSettings, Settings};
use agent_config::shell::shell_word;
use clap::Args;

use crate::change::transition::{self, ChangePlan};
use crate::client::health::{self, Regression};
use crate::print::{Exit, Failure};
use crate::push::machine::Machine;
use crate::push::shell::{Account, Login, LoginError};
use crate::{CONFIG, user_directory};

/// The default ssh command. Its timeouts keep a dead node from blocking the push for minutes.
const SSH: &str = "ssh -o ConnectTimeout=10 -o ServerAliveInterval=5";

#[derive(Debug, Args)]
pub(crate) struct SshArgs {
    /// Skip this node, for example because it is down; may be repeated
    #[arg(long, value_name = "NODE")]
    pub(super) without: Vec<String>,
    /// The ssh destination of a node, HOST or USER@HOST [default: its name, or its address on a link if the
    /// name does not resolve]
    #[arg(long, value_name = "NODE=HOST", value_parser = parse_host)]
    to: Vec<(String, String)>,
    /// The directory of a witness that runs as the login user, relative to that user's home [default: that of
    /// its user unit, or ~/xbeat, if it exists]
    #[arg(long, value_name = "NODE=DIRECTORY", value_parser = parse_directory)]
    dir: Vec<(String, String)>,
    /// Log in as this user, who must be root or have sudo [default: ssh's default]
    #[arg(long)]
    user: Option<String>,
    /// The ssh command, such as "ssh -p 2222"
    #[arg(long, value_name = "COMMAND", default_value = SSH)]
    ssh: String,
}

fn parse_host(text: &str) -> Result<(String, String), &'static str> {
    let parts = text.split_once('=').filter(|(node, host)| !node.is_empty() && !host.is_empty());
    parts.map(|(node, host)| (node.to_owned(), host.to_owned())).ok_or("write it as beta=10.0.0.2")
}

fn parse_directory(text: &str) -> Result<(String, String), &'static str> {
    let (node, path) = parse_host(text).map_err(|_| "write it as gamma=xbeat")?;
    Ok((node, path.trim_prefix("~/").to_owned()))
}

/// This node, and the configuration that is pushed.
pub(super) struct Source {
    pub(super) here: Machine,
    pub(super) file: String,
    pub(super) text: String,
    pub(super) settings: Settings,
}

/// Opens a shell on every node. The connection to each other node may fail independently.
pub(super) fn connect(
    config: &Path,
    socket: Option<PathBuf>,
    args: &SshArgs,
) -> Result<(Source, Vec<Result<Machine, Failure>>), Failure> {
    let login = Login { ssh: args.ssh.clone(), user: args.user.clone() };
    let source = connect_local(config, socket, &login)?;
    let settings = &source.settings;
    let names = args.to.iter().chain(&args.dir).map(|(node, _)| node).chain(&args.without);
    if let Some(unknown) = names.into_iter().find(|name| !others(settings).any(|(_, other)| other == *name)) {
        let names: Vec<&str> = others(settings).map(|(_, name)| name).collect();
        return Err(Failure::new(
            Exit::Usage,
            format!("{unknown} is not one of the other nodes: {}", names.join(", ")),
        ));
    }
    let wanted = others(settings).filter(|(_, name)| !args.without.iter().any(|without| without == name));
    let machines = wanted.map(|(id, name)| connect_remote(&source, id, name, args, &login)).collect();
    Ok((source, machines))
}

fn connect_local(config: &Path, socket: Option<PathBuf>, login: &Login) -> Result<Source, Failure> {
    let config = std::path::absolute(config)?;
    let file = config.display().to_string();
    let program = env::current_exe()?.display().to_string();
    let socket = socket.map(|socket| format!(" --socket {}", shell_word(socket.display())));
    let program = shell_word(&program) + &socket.unwrap_or_default();
    let directory =
        config.parent().filter(|_| user_directory::is_self_contained(&config)).and_then(Path::to_str);
    let shell = login
        .local(directory.map_or(Account::Root, Account::User))
        .map_err(|error| Failure::new(Exit::NotPermitted, error.to_string()))?;
    let mut here = Machine::new("this node", shell, program, &file)?;
    let Some(text) = here.text.clone() else {
        let missing = io::Error::from(io::ErrorKind::NotFound);
        return Err(Failure::new(
            Exit::Configuration,
            format!("there is no {file}: {}", reader::remedy(&missing)),
        ));
    };
    let machine = ThisMachine::read()?;
    let (settings, _) = reader::parse_with_state(&machine, &file, &text)?;
    settings.node_name(settings.me).clone_into(&mut here.name);
    here.key_file = settings.key_file.display().to_string();
    Ok(Source { here, file, text, settings })
}

/// Returns the other nodes that the configuration lists.
fn others(settings: &Settings) -> impl Iterator<Item = (NodeId, &str)> {
    let listed = settings.known_nodes().filter(|(id, node)| !node.joined && *id != settings.me);
    listed.map(|(id, node)| (id, node.name.as_str()))
}

fn connect_remote(
    source: &Source,
    id: NodeId,
    name: &str,
    args: &SshArgs,
    login: &Login,
) -> Result<Machine, Failure> {
    let named = args.to.iter().find(|(node, _)| node == name);
    let host = named.map_or_else(|| default_host(source, id, name, login), |(_, host)| host.clone());
    let shell = login.remote(&host, account(source, name, args)?).map_err(|error| {
        Failure::new(Exit::Failed, format!("{name}: {error}{}", login_hint(&error, source, name)))
    })?;
    let config = match &shell.directory {
        Some(directory) => format!("{directory}/xbeat.toml"),
        None if source.here.is_unprivileged => CONFIG.to_owned(),
        None => source.file.clone(),
    };
    let mut machine = Machine::new(name, shell, "xbeat".to_owned(), &config)?;
    let key_file = &source.settings.key_file;
    let key_file = key_file.strip_prefix(source.here.directory()).unwrap_or(key_file);
    machine.key_file = machine.directory().join(key_file).display().to_string();
    let is_up = source.here.before.as_ref().is_some_and(|status| status.is_node_up(name));
    machine.text = machine.text.map(|theirs| transition::for_node(&theirs, &source.here.name));
    match &machine.before {
        Some(status) if status.node != name => {
            let why = format!(
                "{host} is {}: name the right host with `--to {}=HOST`",
                status.node,
                shell_word(name)
            );
            Err(machine.failure(&why))
        }
        // Writing a configuration would start a second agent there at the next boot.
        None if is_up && machine.text.is_none() => {
            let why = format!(
                "its agent runs, but not with {config}. If it runs as an ordinary user, add `--to {0}=USER@HOST`; in a container, `--without {0}`",
                shell_word(name)
            );
            Err(machine.failure(&why))
        }
        Some(_) | None => Ok(machine),
    }
}

/// Explains why ssh may have failed although the node is up.
fn login_hint(error: &LoginError, source: &Source, name: &str) -> String {
    let is_up = source.here.before.as_ref().is_some_and(|status| status.is_node_up(name));
    match env::var("SUDO_USER") {
        _ if !matches!(error, LoginError::NoConnection) || !is_up => String::new(),
        Ok(user) if user != "root" => format!(
            ", although it is up. Under sudo, ssh uses the keys of root, not those of {user}: run this command without sudo, \
             which it calls where it needs it"
        ),
        Ok(_) | Err(_) => format!(", although it is up: make `ssh {}` work first", shell_word(name)),
    }
}

fn account<'a>(source: &Source, name: &str, args: &'a SshArgs) -> Result<Account<'a>, Failure> {
    let is_witness = source.settings.nodes.iter().any(|node| node.name == name && node.witness);
    match (args.dir.iter().find(|(node, _)| node == name), is_witness) {
        (Some((_, directory)), true) => Ok(Account::User(directory)),
        (Some(_), false) => {
            Err(Failure::new(Exit::Usage, format!("{name} needs root: --dir is only for a witness")))
        }
        (None, true) => Ok(Account::Detect),
        (None, false) => Ok(Account::Root),
    }
}

/// Returns the node's name if ssh can resolve it, and otherwise its address on a link.
fn default_host(source: &Source, id: NodeId, name: &str, login: &Login) -> String {
    if login.has_alias(name) || (name, 0).to_socket_addrs().is_ok() {
        return name.to_owned();
    }
    let address = source.settings.links.iter().find_map(|link| address(link, id));
    address.map_or_else(|| name.to_owned(), |address| address.to_string())
}

fn address(link: &LinkSettings, id: NodeId) -> Option<IpAddr> {
    match &link.network()?.cast {
        Cast::Unicast { addresses } => *addresses.get(id.index())?,
        Cast::Broadcast | Cast::Multicast { .. } => None,
    }
}

/// Connects to all nodes, checks their releases, and locks them against concurrent pushes.
pub(super) fn lock_all(
    config: &Path,
    socket: Option<PathBuf>,
    args: &SshArgs,
) -> Result<(Source, Vec<Machine>), Failure> {
    let (mut source, others) = connect(config, socket, args)?;
    let (mut others, are_all_reached) = reached(others);
    if !are_all_reached {
        let status = source.here.before.as_deref();
        let mut wanted = self::others(&source.settings)
            .filter(|(_, name)| !args.without.iter().any(|without| without == name));
        let are_all_up = wanted.all(|(_, name)| status.is_some_and(|status| status.is_node_up(name)));
        let advice = if are_all_up {
            ""
        } else {
            ". `--without NODE` leaves out a node that is down: push again when it is back"
        };
        return Err(Failure::new(Exit::Failed, format!("nothing was changed{advice}")));
    }
    for machine in others.iter_mut().chain([&mut source.here]) {
        machine.require_supported().map_err(unchanged)?;
    }
    source.here.lock()?;
    others.iter_mut().try_for_each(Machine::lock)?;
    Ok((source, others))
}

pub(super) fn unchanged(Failure { exit, text, .. }: Failure) -> Failure {
    Failure::new(exit, text + "\nnothing was changed")
}

/// Returns the machines that were reached, and whether those are all. Reports the others.
pub(super) fn reached(machines: Vec<Result<Machine, Failure>>) -> (Vec<Machine>, bool) {
    let wanted = machines.len();
    let reached = machines.into_iter().filter_map(|machine| machine.map_err(|failure| failure.report()).ok());
    let reached = Vec::from_iter(reached);
    let are_all = reached.len() == wanted;
    (reached, are_all)
}

/// Waits until all `machines` report a cluster that is as healthy as before. With `allow_missing`, a standby
/// may lose the ability to serve a group, as long as another node serves it.
pub(super) fn wait_until_healthy(
    machines: &mut [&mut Machine],
    new: &Settings,
    allow_missing: bool,
) -> Result<(), Failure> {
    health::wait(new, || {
        for machine in &mut *machines {
            let regression = match (machine.status()?, &machine.before) {
                (_, None) => None,
                (None, Some(_)) => Some(Regression::new(format!("no agent answers on {}", machine.name))),
                (Some(now), Some(before)) => health::find_regression(before, &now, new),
            };
            if let Some(regression) =
                regression.filter(|regression| !(regression.affects_standby && allow_missing))
            {
                return Ok(Some(regression));
            }
        }
        Ok(None)
    })
}

/// Returns the plan for the files that the machines have validated, or refuses them.
pub(super) fn check_transition(machines: &mut [&mut Machine]) -> Result<ChangePlan, Failure> {
    let nodes = machines.iter_mut().filter_map(|machine| machine.transition().transpose());
    transition::plan(&nodes.collect::<Result<Vec<_>, _>>()?)
}
