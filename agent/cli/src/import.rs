//! `xbeat import`: converts the files of Linux-HA heartbeat or keepalived to `xbeat.toml`, generates a key,
//! and lists what is left to do by hand.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use agent_common::KeyId;
use agent_config::import::{
    self, Cluster, Diagnostic, Diagnostics, FILE_MAX, FILL_IN, Line, Severity, Sources,
};
use agent_config::keys::generate;
use agent_config::reader::{self, ConfigErrors};
use agent_config::{encoding, files};
use clap::Args;

use crate::keygen;
use crate::print::{self, Exit, Failure};

mod keepalived;
mod machine;
mod resolver;
mod track_scripts;

/// The operator may have to type a password before a remote file arrives through a pipe.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    /// keepalived.conf, or heartbeat's ha.cf
    file: PathBuf,
    /// heartbeat's haresources [default: the one in the directory of ha.cf]
    haresources: Option<PathBuf>,
    /// heartbeat's authkeys; its keys are replaced
    authkeys: Option<PathBuf>,
    /// The node that FILE comes from [default: this machine, if it is a node]
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// The corresponding file of another node
    #[arg(long, value_name = "NAME=FILE", value_parser = parse_node_file)]
    also: Vec<(String, PathBuf)>,
    /// Write xbeat.toml and keys.toml to this directory instead of printing; never overwrites
    #[arg(long, short, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Also fail on warnings: differences in behavior that can cost service
    #[arg(long)]
    strict: bool,
}

fn parse_node_file(text: &str) -> Result<(String, PathBuf), &'static str> {
    let (name, file) = text.split_once('=').ok_or("write NAME=FILE, as in beta=/tmp/beta/ha.cf")?;
    Ok((name.to_lowercase(), PathBuf::from(file)))
}

pub(super) fn import(args: &ImportArgs) -> Result<Exit, Failure> {
    let Converted { text, first_node, mut diagnostics } = convert(args)?;
    let file = args.out.as_ref().map(|out| out.join("xbeat.toml"));
    let name = file.as_ref().map_or_else(|| "xbeat.toml".to_owned(), |file| file.display().to_string());
    diagnostics.sort_by_key(|diagnostic| diagnostic.severity);
    let mut errors = diagnostics.iter().filter(|diagnostic| diagnostic.severity == Severity::Error).count();
    let warnings = diagnostics.iter().filter(|diagnostic| diagnostic.severity == Severity::Warning).count();
    let mut report: String = diagnostics.iter().map(|diagnostic| format!("{diagnostic}\n")).collect();
    for line in unfinished(&name, &text, &first_node) {
        errors += 1;
        report += &line;
    }
    match &args.out {
        None => print::out(&text)?,
        Some(out) => {
            let keys = write(out, &name, &text)?;
            report +=
                &format!("Wrote {name} and {}; copy both to /etc/xbeat on every node\n", keys.display());
        }
    }
    print::err(&format!("{report}{} `xbeat check` on every node\n", verdict(errors, warnings)));
    let has_failed = errors > 0 || args.strict && warnings > 0;
    Ok(if has_failed { Exit::Failed } else { Exit::Done })
}

/// Returns the start of the last line.
fn verdict(errors: usize, warnings: usize) -> String {
    let counts = [(errors, "error"), (warnings, "warning")].into_iter().filter(|(count, _)| *count > 0);
    let counts = counts.map(|(count, noun)| format!("{count} {noun}{}", if count == 1 { "" } else { "s" }));
    let counts = Vec::from_iter(counts).join(" and ");
    match errors + warnings {
        0 => "The configuration is complete. Run".to_owned(),
        1 => format!("{counts} above needs your attention; then run"),
        _ => format!("{counts} above need your attention; then run"),
    }
}

/// Returns a line for each placeholder that must be filled in, and for each other error in the configuration.
fn unfinished(name: &str, text: &str, node: &str) -> Vec<String> {
    let mut list = Vec::new();
    for (line, number) in text.lines().zip(1..) {
        let values = line.split(FILL_IN).skip(1).filter_map(|rest| rest.split('"').next());
        list.extend(values.map(|value| format!("{name}:{number}: error: fill in {value}\n")));
    }
    if let Err(ConfigErrors::Invalid(invalid)) = reader::parse(name, text, node) {
        let is_marked = |line: usize| text.lines().nth(line - 1).is_some_and(|line| line.contains(FILL_IN));
        let others = invalid.errors.iter().filter(|error| !is_marked(error.line));
        list.extend(others.map(|error| error.one_line(name, "error") + "\n"));
    }
    list
}

struct Converted {
    text: String,
    first_node: String,
    diagnostics: Vec<Diagnostic>,
}

fn convert(args: &ImportArgs) -> Result<Converted, Failure> {
    let text = read(&args.file)?;
    if text.trim().is_empty() {
        return Err(import::ImportError::Empty(args.file.display().to_string()).into());
    }
    let mut diagnostics = Diagnostics::new(&args.file);
    if import::keepalived::is_conf(&text) {
        return keepalived::convert(args, &text, diagnostics);
    }
    let main = Cluster::from_ha_cf(&text, &mut diagnostics)?;
    let mut others = Vec::new();
    for (name, file) in &args.also {
        // Discard the diagnostics, which would repeat those of the first file.
        let other = Cluster::from_ha_cf(&read(file)?, &mut Diagnostics::new(file))?;
        main.compare(name, &other, &mut diagnostics);
        others.push((name.clone(), other));
    }
    let given = args.node.as_ref().map(|node| node.to_lowercase());
    for name in given.iter().chain(others.iter().map(|(name, _)| name)) {
        if !main.nodes.contains(name) {
            let listed = main.nodes.join(", ");
            let text = format!("{name} is not a node of {} ({listed})", args.file.display());
            return Err(Failure::new(Exit::Usage, text));
        }
    }
    let directory = args.file.parent().unwrap_or(Path::new(""));
    let resources = args.haresources.clone().unwrap_or_else(|| directory.join("haresources"));
    let mut resource_diagnostics = Diagnostics::new(&resources);
    let lines = if args.haresources.is_some() || resources.exists() {
        Line::read_all(&read(&resources)?, &mut resource_diagnostics)
    } else {
        resource_diagnostics
            .warning(0, "it does not exist, so nothing is served: give its path after that of ha.cf");
        Vec::new()
    };
    let here = this_node(&main).filter(|here| given.as_ref().is_none_or(|given| given == here));
    let machine = machine::read(&main, &lines, here, directory);
    let groups = import::groups(&lines, &main, &machine, &mut resource_diagnostics);
    let node = given.as_deref().or(machine.node.as_deref());
    let sources = Sources { main: &main, node, others: &others, groups: &groups, machine: &machine };
    let text = import::toml(&sources, &mut diagnostics)?;
    let mut diagnostics = diagnostics.into_list();
    diagnostics.extend(resource_diagnostics.into_list());
    if let Some(file) = &args.authkeys {
        let mut key_diagnostics = Diagnostics::new(file);
        import::authkeys(&read(file)?, &mut key_diagnostics);
        diagnostics.extend(key_diagnostics.into_list());
    }
    Ok(Converted { text, first_node: main.nodes.into_iter().next().unwrap_or_default(), diagnostics })
}

impl From<import::ImportError> for Failure {
    fn from(error: import::ImportError) -> Self {
        Self::new(Exit::Failed, error.to_string())
    }
}

/// Returns the node whose name matches this machine's host name.
fn this_node(main: &Cluster) -> Option<String> {
    let host = machine::host_name()?;
    let short = host.split('.').next().unwrap_or_default();
    [host.as_str(), short]
        .into_iter()
        .find(|name| main.nodes.iter().any(|node| node == name))
        .map(str::to_owned)
}

fn read(path: &Path) -> Result<String, Failure> {
    let name = path.display();
    let file = path.to_owned();
    let (sender, bytes) = mpsc::channel();
    // A pipe may never reach EOF, or have no writer. A blocked thread ends with the process.
    thread::spawn(move || {
        let mut bytes = Vec::new();
        let result = File::open(file).and_then(|file| file.take(FILE_MAX + 1).read_to_end(&mut bytes));
        // Sending fails if the receiver has timed out.
        let _ = sender.send(result.map(|_| bytes));
    });
    let timed_out = || Err(io::Error::new(io::ErrorKind::TimedOut, "timed out: save it as a file first"));
    let bytes = bytes.recv_timeout(READ_TIMEOUT).unwrap_or_else(|_| timed_out());
    let bytes = bytes.map_err(|error| failed(&format!("read {name}"), &error))?;
    if bytes.len() as u64 > FILE_MAX {
        return Err(Failure::new(
            Exit::Failed,
            format!("{name} has more than {FILE_MAX} bytes, so it is not a file of heartbeat or keepalived"),
        ));
    }
    // Old files have comments in other code pages.
    let (text, _) = encoding::decode_lossy(&bytes);
    if text.contains(['\0', '\r']) {
        let message = format!("{name} is not plain text: save it as UTF-8, with LF or CRLF line endings");
        return Err(Failure::new(Exit::Failed, message));
    }
    Ok(encoding::replace_lookalikes(&text))
}

/// Writes the configuration and a new key file, and returns the key file's path. If either exists, writes
/// neither.
fn write(out: &Path, name: &str, text: &str) -> Result<PathBuf, Failure> {
    let keys = out.join("keys.toml");
    let exists =
        |name: &str| Failure::new(Exit::Failed, format!("{name} already exists; nothing was written"));
    if keys.exists() {
        return Err(exists(&keys.display().to_string()));
    }
    files::create(Path::new(name), text, 0o644).map_err(|error| {
        let already_exists = error.kind() == io::ErrorKind::AlreadyExists;
        if already_exists { exists(name) } else { failed(&format!("write {name}"), &error) }
    })?;
    let id = KeyId::new(1).ok_or_else(|| Failure::new(Exit::Failed, "there is no key 1"))?;
    generate::create(&keys, id).map_err(|error| keygen::failure(&error))?;
    Ok(keys)
}

fn failed(what: &str, error: &io::Error) -> Failure {
    let Failure { exit, text, .. } = Failure::from_error(error);
    Failure::new(exit, format!("cannot {what}: {}", &*text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_rejected() {
        let failure = read(Path::new("/dev/zero")).unwrap_err();
        assert!(failure.text.contains("/dev/zero has more than 1048576 bytes"), "{}", &*failure.text);
    }
}
