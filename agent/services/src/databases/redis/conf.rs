//! Parses `redis.conf` to find out how to connect to the server and whether other nodes can, and adds xbeat's
//! `replicaof` line.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use agent_api::problem::{Details, Problem};
use agent_config::services::Redis;

use super::tls::{self, Tls};
use crate::databases::owner::{FileBudget, Owner, OwnerLookup};
use crate::databases::state_file;

const DEFAULT_PORT: u16 = 6379;
/// The data directory in the packages of Debian and Fedora.
const DEFAULT_DIRECTORY: &str = "/var/lib/redis";
/// The OS users that packages create. `nobody` covers a server that runs as root: its files belong to root,
/// and the others are world-readable.
const USERS: [&str; 3] = ["redis", "valkey", "nobody"];
/// Maximum nesting depth of `include` directives.
const DEPTH_MAX: usize = 8;
/// Maximum number of words of a line that are read. `bind` takes the most: 16 addresses.
const WORDS_MAX: usize = 17;
/// A placeholder address on which no server listens. A replica of it is *detached*.
pub(super) const NO_PRIMARY: (&str, u16) = ("127.0.0.1", 1);
/// The line that makes a server start as a replica of [`NO_PRIMARY`].
pub(super) const DETACH_LINE: &str = "replicaof 127.0.0.1 1";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conf {
    pub port: u16,
    pub password: Option<String>,
    /// The `bind` addresses. Empty if the server listens on all addresses.
    pub addresses: Vec<IpAddr>,
    /// The file that contains the last `bind` directive.
    bind_file: PathBuf,
    /// Set in protected mode, where a server without a password accepts only local clients.
    pub is_protected: bool,
    /// The data directory.
    pub directory: PathBuf,
    /// The name of the RDB file in the data directory.
    pub(super) snapshot: String,
    /// A setting that makes the server unusable in a group, as a message.
    pub unsupported: Option<&'static str>,
    /// The `replicaof` address.
    pub replica_of: Option<(String, u16)>,
    /// `None` if the server accepts connections without TLS.
    pub(super) tls: Option<Tls>,
    /// The OS user as which the configuration and the state file are accessed.
    pub(super) owner: Owner,
    /// The command-line client, for commands shown to the operator.
    program: &'static str,
}

impl Conf {
    /// Reads a server's configuration. This may block.
    pub fn read(database: &Redis) -> io::Result<Self> {
        Self::read_as(find_owner(database)?, &database.config)
    }

    /// Reads `file` as the server's OS user.
    pub(super) fn read_as(owner: Owner, file: &Path) -> io::Result<Self> {
        let mut conf = Self {
            port: DEFAULT_PORT,
            password: None,
            snapshot: "dump.rdb".to_owned(),
            addresses: Vec::new(),
            bind_file: file.to_owned(),
            is_protected: true,
            directory: DEFAULT_DIRECTORY.into(),
            unsupported: None,
            replica_of: None,
            tls: None,
            owner,
            program: if file.to_string_lossy().contains("valkey") { "valkey-cli" } else { "redis-cli" },
        };
        let mut tls = tls::TlsSettings::default();
        if conf.parse_file(file, 0, &mut tls, &mut FileBudget::default())? {
            conf.owner.trust(state_file::path(&conf.directory));
        }
        conf.choose_port(&tls)?;
        Ok(conf)
    }

    /// A server with `port 0` accepts only TLS, if anything.
    fn choose_port(&mut self, files: &tls::TlsSettings) -> io::Result<()> {
        if self.port != 0 {
            return Ok(());
        }
        if files.port == 0 {
            self.unsupported = Some("`port 0` without `tls-port` lets no other node connect");
            return Ok(());
        }
        self.tls = Some(Tls::read(files, &self.owner)?);
        self.port = files.port;
        if !files.is_used_for_replication {
            self.unsupported =
                Some("`tls-replication no` lets no replica follow a server that accepts only TLS");
        }
        Ok(())
    }

    /// Parses a file and its includes. Returns whether only root can modify all of them.
    fn parse_file(
        &mut self,
        file: &Path,
        depth: usize,
        tls: &mut tls::TlsSettings,
        budget: &mut FileBudget,
    ) -> io::Result<bool> {
        if depth > DEPTH_MAX {
            return Err(io::Error::other(format!("{} includes itself", file.display())));
        }
        let mut is_root_controlled = Owner::is_root_controlled(file);
        for line in self.owner.read_within(file, budget)?.lines() {
            let words = split_arguments(line);
            let Some((key, values)) = words.split_first() else { continue };
            let value = values.first().map_or_default(String::as_str);
            match key.to_ascii_lowercase().as_str() {
                "include" => {
                    for file in self.expand_include(Path::new(value))? {
                        is_root_controlled &= self.parse_file(&file, depth + 1, tls, budget)?;
                    }
                }
                "port" => self.port = value.parse().unwrap_or(DEFAULT_PORT),
                "tls-port" => tls.port = value.parse().unwrap_or_default(),
                "tls-ca-cert-file" | "tls-ca-cert-dir" => tls.ca = value.into(),
                "tls-cert-file" => tls.certificate = value.into(),
                "tls-key-file" => tls.key = value.into(),
                "tls-replication" => tls.is_used_for_replication = value == "yes",
                "requirepass" => {
                    self.password = Some(value.to_owned()).filter(|password| !password.is_empty())
                }
                "protected-mode" => self.is_protected = value != "no",
                "replicaof" | "slaveof" => self.replica_of = parse_replicaof(values),
                "dir" if value.starts_with('/') => self.directory = value.into(),
                "dbfilename" => value.clone_into(&mut self.snapshot),
                "bind" => {
                    self.addresses = parse_bind(values);
                    self.bind_file = file.to_owned();
                }
                "cluster-enabled" if value == "yes" => {
                    self.unsupported = Some(
                        "`cluster-enabled yes` makes it part of a Redis Cluster, which does its own failover",
                    );
                }
                "rename-command" if value.eq_ignore_ascii_case("config") => {
                    self.unsupported = Some("`rename-command CONFIG` hides a command that xbeat needs");
                }
                _ => {}
            }
        }
        Ok(is_root_controlled)
    }

    /// Expands a pattern such as `/etc/redis/conf.d/*.conf`, in the order in which the server reads the
    /// files. A path without wildcards must exist.
    fn expand_include(&self, pattern: &Path) -> io::Result<Vec<PathBuf>> {
        let text = pattern.to_string_lossy();
        if !text.contains(['*', '?', '[']) {
            return Ok(vec![pattern.to_owned()]);
        }
        let glob_pattern = glob::Pattern::new(&text)
            .map_err(|error| io::Error::other(format!("`include {text}` is not a valid pattern: {error}")))?;
        let mut files = self.owner.entries(pattern.parent().unwrap_or(Path::new("/")))?;
        files.retain(|file| glob_pattern.matches_path(file));
        files.sort();
        Ok(files)
    }

    /// Returns the server's OS user, if it was inferred from file ownership.
    pub fn guessed_user(&self) -> Option<&str> {
        self.owner.is_guessed.then_some(&self.owner.name)
    }

    /// Returns whether the server starts detached, and waits for xbeat to set its primary.
    pub(super) fn starts_detached(&self) -> bool {
        self.replica_of.as_ref().is_some_and(|(host, port)| (host.as_str(), *port) == NO_PRIMARY)
    }

    /// Edits `file` so that the server starts detached. Otherwise replicas could resync from an old snapshot
    /// that it has loaded, or it could resync from a former primary that has since lost its data. This may
    /// block.
    pub(super) fn detach_on_start(&self, file: &Path) -> io::Result<()> {
        let text = self.owner.read(file)?;
        let Some((start, length)) = find_last_replicaof(&text) else {
            let lines = format!("\n# Written by xbeat, which decides who is the primary.\n{DETACH_LINE}\n");
            return self.owner.append(file, &lines);
        };
        if text.get(start..start + length).is_some_and(|line| line.trim_end() == DETACH_LINE) {
            let file = file.display();
            return Err(io::Error::other(format!(
                "{file} cannot be written to (a file that it includes has another `replicaof`)"
            )));
        }
        // Overwrite the line in place, so that the file is valid at all times.
        self.owner.overwrite(file, start as u64, &format!("{DETACH_LINE:length$}"))
    }

    /// Returns the address for local connections to the server.
    pub(super) fn local_address(&self) -> IpAddr {
        let is_loopback = |address: &&IpAddr| address.is_loopback();
        let found = self.addresses.iter().find(is_loopback).or_else(|| self.addresses.first());
        found.copied().unwrap_or(IpAddr::from([127, 0, 0, 1]))
    }

    /// Returns the start of a client command for the operator. The client prompts for the password, which
    /// must not appear on a command line.
    pub(super) fn client_command(&self) -> String {
        let port = if self.port == DEFAULT_PORT { String::new() } else { format!(" -p {}", self.port) };
        let tls = self.tls.as_ref().map_or("", |tls| &tls.options);
        format!("{}{port}{tls}{}", self.program, if self.password.is_some() { " --askpass" } else { "" })
    }

    /// Returns why other nodes or clients cannot connect, with the remedy. `address` is this node's address.
    pub fn problem(&self, database: &Redis, address: &str) -> Option<Problem> {
        let (issue, fix) = self.issue(address)?;
        Some(
            Details::RedisMisconfigured {
                file: database.config.display().to_string(),
                issue,
                fix,
                unit: database.unit.clone(),
            }
            .into(),
        )
    }

    fn issue(&self, address: &str) -> Option<(String, String)> {
        let bind_all =
            || format!("write `bind * -::*` instead of the `bind` in {}", self.bind_file.display());
        if let Some(unsupported) = self.unsupported {
            return Some((unsupported.to_owned(), "remove that line".to_owned()));
        }
        let is_bound = |address| self.addresses.is_empty() || self.addresses.contains(&address);
        if address.parse().is_ok_and(|address| !is_bound(address)) {
            return Some((
                format!("it does not listen on {address}, to which the other nodes connect"),
                bind_all(),
            ));
        }
        let is_node_address = |bound: &IpAddr| bound.is_loopback() || address.parse() == Ok(*bound);
        if !self.addresses.is_empty() && self.addresses.iter().all(is_node_address) {
            let issue = "it listens only on specific addresses, so not on the virtual IP after a failover";
            return Some((issue.to_owned(), bind_all()));
        }
        (self.is_protected && self.password.is_none()).then(|| {
            (
                "it has no password, so it refuses the other nodes".to_owned(),
                "write `requirepass PASSWORD`, the same on all nodes; or `protected-mode no` in a network that only they use".to_owned(),
            )
        })
    }
}

/// Determines the server's OS user.
pub(super) fn find_owner(database: &Redis) -> io::Result<Owner> {
    let configured = database.user.as_deref();
    let unit = Some(database.unit.as_str());
    let found = OwnerLookup { configured, path: &database.config, unit, default_users: &USERS }.find()?;
    found.ok_or_else(|| io::Error::other("there is no user redis: install Redis"))
}

/// Parses the arguments of `replicaof`.
fn parse_replicaof(values: &[String]) -> Option<(String, u16)> {
    let [host, port] = values else { return None };
    Some((host.clone(), port.parse().ok()?))
}

/// Returns the offset and length of the last `replicaof` line, if [`DETACH_LINE`] fits into it.
fn find_last_replicaof(text: &str) -> Option<(usize, usize)> {
    let mut start = 0;
    let mut found = None;
    for line in text.split_inclusive('\n') {
        let length = line.trim_end().len();
        let key = line.split_whitespace().next().unwrap_or_default().to_ascii_lowercase();
        if matches!(key.as_str(), "replicaof" | "slaveof") {
            found = Some((start, length));
        }
        start += line.len();
    }
    found.filter(|(_, length)| *length >= DETACH_LINE.len())
}

/// Parses the arguments of `bind`. A leading `-` marks an address that may be absent.
fn parse_bind(values: &[String]) -> Vec<IpAddr> {
    let addresses: Vec<IpAddr> =
        values.iter().filter_map(|value| value.trim_start_matches('-').parse().ok()).collect();
    let is_everywhere = values.iter().any(|value| value.trim_start_matches('-') == "*")
        || addresses.iter().any(IpAddr::is_unspecified);
    if is_everywhere { Vec::new() } else { addresses }
}

/// Splits a line into arguments, which may be quoted.
fn split_arguments(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut rest = line.trim();
    if rest.starts_with('#') {
        return words;
    }
    while !rest.is_empty() && words.len() < WORDS_MAX {
        let quote = rest.chars().next().filter(|c| matches!(c, '"' | '\''));
        let (word, after) = match quote {
            Some(quote) => rest[1..].split_once(quote).unwrap_or((&rest[1..], "")),
            None => rest.split_once(char::is_whitespace).unwrap_or((rest, "")),
        };
        words.push(word.to_owned());
        rest = after.trim_start();
    }
    words
}

#[cfg(test)]
mod tests {
    use std::fs;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::util::testing::with_memory_limit;

    fn read(text: &str) -> Conf {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), text).unwrap();
        read_file(&file).unwrap()
    }

    fn read_file(file: &tempfile::NamedTempFile) -> io::Result<Conf> {
        Conf::read_as(Owner::current(), file.path())
    }

    #[test]
    fn connection_settings_are_parsed() {
        let text = "# requirepass old\nbind 10.0.0.1 -::1\n\n Port 7000\nrequirepass \"two words\"\nprotected-mode no\ndir /srv/redis\nsave \"\"\n";
        let conf = read(text);
        let address = |text: &str| text.parse::<IpAddr>().unwrap();
        assert_eq!(
            conf,
            Conf {
                snapshot: "dump.rdb".to_owned(),
                port: 7000,
                password: Some("two words".to_owned()),
                addresses: vec![address("10.0.0.1"), address("::1")],
                bind_file: conf.bind_file.clone(),
                is_protected: false,
                directory: "/srv/redis".into(),
                unsupported: None,
                replica_of: None,
                tls: None,
                owner: conf.owner.clone(),
                program: "redis-cli",
            }
        );
        assert_eq!(conf.local_address(), address("::1"));
        assert_eq!(read("bind * -::*").local_address(), address("127.0.0.1"));
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), format!("include {}", file.path().display())).unwrap();
        assert!(read_file(&file).is_err());
    }

    #[test]
    fn detach_line_overrides_any_previous_replicaof() {
        let written = "port 7000\n\n# Written by xbeat, which decides who is the primary.\n";
        for (before, after) in [
            ("port 7000\n", format!("{written}{DETACH_LINE}\n")),
            // xbeat 0.2.0 wrote such a line.
            (&format!("{written}replicaof 10.0.0.2 7000\n"), format!("{written}{DETACH_LINE}  \n")),
            ("slaveof 10.0.0.2 7000\nport 7000", format!("{DETACH_LINE}\nport 7000")),
            // The last line wins.
            (
                "replicaof a 1\n",
                format!(
                    "replicaof a 1\n\n# Written by xbeat, which decides who is the primary.\n{DETACH_LINE}\n"
                ),
            ),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            fs::write(file.path(), before).unwrap();
            let conf = read_file(&file).unwrap();
            assert!(!conf.starts_detached());
            conf.detach_on_start(file.path()).unwrap();
            assert_eq!(fs::read_to_string(file.path()).unwrap(), after);
            assert!(read_file(&file).unwrap().starts_detached());
        }
    }

    #[test]
    fn settings_that_block_other_nodes_are_reported() {
        let issue_for = |text| read(text).issue("10.0.0.1").map_or_default(|(issue, _)| issue);
        let database = Redis {
            stall_timeout: None,
            config: "/etc/redis/redis.conf".into(),
            addresses: std::iter::empty().collect(),
            unit: "redis-server.service".to_owned(),
            user: None,
        };
        let code = read("port 0").problem(&database, "10.0.0.1").map(|problem| problem.code());
        assert_eq!(code, Some(agent_api::problem::Code::RedisMisconfigured));
        assert!(issue_for("bind 127.0.0.1 -::1").contains("does not listen on 10.0.0.1"));
        assert!(issue_for("bind 127.0.0.1 10.0.0.1").contains("not on the virtual IP"));
        assert!(issue_for("bind * -::*").contains("no password"));
        assert!(issue_for("cluster-enabled yes").contains("Redis Cluster"));
        assert!(issue_for("port 0").contains("lets no other node connect"));
        assert!(issue_for("rename-command CONFIG \"\"").contains("hides a command"));
        for text in ["protected-mode no", "requirepass x", "bind 0.0.0.0\nrequirepass x"] {
            assert_eq!(issue_for(text), "", "{text}");
        }
    }

    #[test]
    fn includes_and_certificates_have_a_total_limit() {
        let home = tempfile::tempdir().unwrap();
        let [config, large, many] = ["redis.conf", "large", "many"].map(|name| home.path().join(name));
        fs::write(&large, "# ".repeat(500_000)).unwrap();
        fs::create_dir(&many).unwrap();
        for number in 0..600 {
            std::os::unix::fs::symlink(&large, many.join(number.to_string())).unwrap();
        }
        for line in ["include MANY/*", "port 0\ntls-port 1\ntls-ca-cert-dir MANY"] {
            fs::write(&config, line.replace("MANY", many.to_str().unwrap())).unwrap();
            let error = with_memory_limit(10 << 20, || Conf::read_as(Owner::current(), &config)).unwrap_err();
            assert!(error.to_string().contains("larger than 4 MB"), "{error}");
        }
    }

    proptest! {
        #[test]
        fn any_configuration_takes_little_memory(
            lines in vec(("(include|bind|port|replicaof|dir|requirepass|tls-port|#|)", "( [ \"'*-:0-9a.]{0,6}| SELF| .{0,6}){0,3}", 1..3000_usize), 0..6),
        ) {
            let file = tempfile::NamedTempFile::new().unwrap();
            let lines = lines.iter().map(|(key, values, times)| format!("{key}{}\n", values.replace('/', "").repeat(*times)));
            let text = lines.collect::<String>().replace("SELF", file.path().to_str().unwrap());
            fs::write(&file, &text).unwrap();
            // Each level of includes holds the text, and its longest line.
            let _ = with_memory_limit((64 << 10) + 4 * (DEPTH_MAX + 1) as u64 * text.len() as u64, || read_file(&file));
        }
    }
}
