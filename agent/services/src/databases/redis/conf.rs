//! What `redis.conf` says: how to reach the server, and whether other nodes may connect.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use agent_api::problem::{Details, Problem};
use agent_config::services::Redis;

use super::tls::{self, Tls};
use crate::databases::owner::{Owner, Whose};
use crate::databases::state_file;

const PORT: u16 = 6379;
/// The data directory in the packages of Debian and Fedora.
const DIRECTORY: &str = "/var/lib/redis";
/// The user whom packages make for servers. Where a server runs as root, its files are root's, too, and anybody may read the rest.
const USERS: [&str; 3] = ["redis", "valkey", "nobody"];
/// How deep included files may be nested.
const DEPTH_MAX: usize = 8;
/// An address at which nobody answers.
pub(super) const NOBODY: (&str, u16) = ("127.0.0.1", 1);
/// The line that makes a server follow [`NOBODY`].
pub(super) const FOLLOWS_NOBODY: &str = "replicaof 127.0.0.1 1";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conf {
    pub port: u16,
    pub password: Option<String>,
    /// The addresses at which the server listens. Empty for all addresses. `bound_in`: the file with the last line about that.
    pub addresses: Vec<IpAddr>,
    bound_in: PathBuf,
    /// Whether the server accepts only clients of this machine while it has no password.
    pub is_protected: bool,
    /// The data directory.
    pub directory: PathBuf,
    /// The name of the snapshot in it.
    pub(super) snapshot: String,
    /// What in the file makes the server useless for a group.
    pub unfit: Option<&'static str>,
    /// The address of the primary that the server follows after its start.
    pub source: Option<(String, u16)>,
    /// `None` for a server that accepts clients without TLS.
    pub(super) tls: Option<Tls>,
    /// As whom its files and those beside its data are read and written.
    pub(super) owner: Owner,
    /// The program with which people ask the server.
    program: &'static str,
}

impl Conf {
    /// Reads the configuration of a server. The main loop must not call this.
    pub fn read(database: &Redis) -> io::Result<Self> {
        Self::read_as(owner(database)?, &database.config)
    }

    /// `owner`: whose the server is.
    pub(super) fn read_as(owner: Owner, file: &Path) -> io::Result<Self> {
        let mut conf = Self {
            port: PORT,
            password: None,
            snapshot: "dump.rdb".to_owned(),
            addresses: Vec::new(),
            bound_in: file.to_owned(),
            is_protected: true,
            directory: DIRECTORY.into(),
            unfit: None,
            source: None,
            tls: None,
            owner,
            program: if file.to_string_lossy().contains("valkey") { "valkey-cli" } else { "redis-cli" },
        };
        let mut tls = tls::Files::default();
        if conf.add(file, 0, &mut tls)? {
            conf.owner.tell(state_file::path(&conf.directory));
        }
        conf.choose_port(&tls)?;
        Ok(conf)
    }

    /// A server with `port 0` accepts only TLS, if anything.
    fn choose_port(&mut self, files: &tls::Files) -> io::Result<()> {
        if self.port != 0 {
            return Ok(());
        }
        if files.port == 0 {
            self.unfit = Some("`port 0` without `tls-port` lets no other node connect");
            return Ok(());
        }
        (self.port, self.tls) = (files.port, Some(Tls::read(files, &self.owner)?));
        if !files.is_for_replicas {
            self.unfit = Some("`tls-replication no` lets no replica follow a server that accepts only TLS");
        }
        Ok(())
    }

    /// Reads a file with those that it includes. Returns whether only root can write to them.
    fn add(&mut self, file: &Path, depth: usize, tls: &mut tls::Files) -> io::Result<bool> {
        if depth > DEPTH_MAX {
            return Err(io::Error::other(format!("{} includes itself", file.display())));
        }
        let mut are_roots = Owner::is_roots(file);
        for line in self.owner.read(file)?.lines() {
            let words = words(line);
            let Some((key, values)) = words.split_first() else { continue };
            let value = values.first().map(String::as_str).unwrap_or_default();
            match key.to_ascii_lowercase().as_str() {
                "include" => {
                    for file in self.matching(Path::new(value))? {
                        are_roots &= self.add(&file, depth + 1, tls)?;
                    }
                }
                "port" => self.port = value.parse().unwrap_or(PORT),
                "tls-port" => tls.port = value.parse().unwrap_or_default(),
                "tls-ca-cert-file" | "tls-ca-cert-dir" => tls.authority = value.into(),
                "tls-cert-file" => tls.certificate = value.into(),
                "tls-key-file" => tls.key = value.into(),
                "tls-replication" => tls.is_for_replicas = value == "yes",
                "requirepass" => self.password = Some(value.to_owned()).filter(|it| !it.is_empty()),
                "protected-mode" => self.is_protected = value != "no",
                "replicaof" | "slaveof" => self.source = source(values),
                "dir" if value.starts_with('/') => self.directory = value.into(),
                "dbfilename" => value.clone_into(&mut self.snapshot),
                "bind" => (self.addresses, self.bound_in) = (listens_at(values), file.to_owned()),
                "cluster-enabled" if value == "yes" => {
                    self.unfit = Some(
                        "`cluster-enabled yes` makes it a part of a Redis Cluster, which moves its data itself",
                    );
                }
                "rename-command" if value.eq_ignore_ascii_case("config") => {
                    self.unfit = Some("`rename-command CONFIG` hides a command that xbeat needs");
                }
                _ => {}
            }
        }
        Ok(are_roots)
    }

    /// The files that a pattern such as `/etc/redis/conf.d/*.conf` means, in the order in which the server reads them. A path without `*`
    /// must exist.
    fn matching(&self, pattern: &Path) -> io::Result<Vec<PathBuf>> {
        let text = pattern.to_string_lossy();
        if !text.contains(['*', '?', '[']) {
            return Ok(vec![pattern.to_owned()]);
        }
        let is_meant = glob::Pattern::new(&text)
            .map_err(|error| io::Error::other(format!("`include {text}` is no pattern: {error}")))?;
        let mut files = self.owner.entries(pattern.parent().unwrap_or(Path::new("/")))?;
        files.retain(|file| is_meant.matches_path(file));
        files.sort();
        Ok(files)
    }

    /// The user of the server, if only its files say who that is.
    pub fn guessed_user(&self) -> Option<&str> {
        self.owner.is_guessed.then_some(&self.owner.name)
    }

    /// Whether a server waits after its start until xbeat says which node to follow.
    pub(super) fn follows_nobody(&self) -> bool {
        self.source.as_ref().is_some_and(|(host, port)| (host.as_str(), *port) == NOBODY)
    }

    /// Makes the server follow nobody after its next start. It may then have read an old snapshot, which others would copy. The primary
    /// that it followed before may have lost its data since. The main loop must not call this.
    pub(super) fn follow_nobody(&self, file: &Path) -> io::Result<()> {
        let text = self.owner.read(file)?;
        let Some((start, length)) = last_source(&text) else {
            let lines =
                format!("\n# Written by xbeat, which decides who is the primary.\n{FOLLOWS_NOBODY}\n");
            return self.owner.append(file, &lines);
        };
        if text.get(start..start + length).is_some_and(|line| line.trim_end() == FOLLOWS_NOBODY) {
            let file = file.display();
            return Err(io::Error::other(format!(
                "{file} cannot be written to (a file that it includes has another `replicaof`)"
            )));
        }
        // The file is whole at any time.
        self.owner.overwrite(file, start as u64, &format!("{FOLLOWS_NOBODY:length$}"))
    }

    /// The address at which this machine reaches the server.
    pub(super) fn own_address(&self) -> IpAddr {
        let is_own = |address: &&IpAddr| address.is_loopback();
        let found = self.addresses.iter().find(is_own).or_else(|| self.addresses.first());
        found.copied().unwrap_or(IpAddr::from([127, 0, 0, 1]))
    }

    /// The beginning of a command that asks the server. It asks for the password, which must not be in a command.
    pub(super) fn client(&self) -> String {
        let port = if self.port == PORT { String::new() } else { format!(" -p {}", self.port) };
        let tls = self.tls.as_ref().map_or("", |tls| &tls.options);
        format!("{}{port}{tls}{}", self.program, if self.password.is_some() { " --askpass" } else { "" })
    }

    /// Why other nodes or clients cannot connect, and what to write. `address`: that of this node.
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
        let everywhere =
            || format!("write `bind * -::*` instead of the `bind` in {}", self.bound_in.display());
        if let Some(unfit) = self.unfit {
            return Some((unfit.to_owned(), "remove that line".to_owned()));
        }
        let is_there = |address| self.addresses.is_empty() || self.addresses.contains(&address);
        if address.parse().is_ok_and(|address| !is_there(address)) {
            return Some((
                format!("it does not listen at {address}, where the other nodes look for it"),
                everywhere(),
            ));
        }
        let is_own = |listens: &IpAddr| listens.is_loopback() || address.parse() == Ok(*listens);
        if !self.addresses.is_empty() && self.addresses.iter().all(is_own) {
            let what = "it listens only at some addresses, so not at that of the group after a takeover";
            return Some((what.to_owned(), everywhere()));
        }
        (self.is_protected && self.password.is_none()).then(|| {
            (
                "it has no password, so it refuses the other nodes".to_owned(),
                "write `requirepass PASSWORD`, the same on all nodes; or `protected-mode no` in a network that only they use".to_owned(),
            )
        })
    }
}

/// Whose a server is.
pub(super) fn owner(database: &Redis) -> io::Result<Owner> {
    let (configured, unit) = (database.user.as_deref(), Some(database.unit.as_str()));
    let found = Whose { configured, path: &database.config, unit, usual: &USERS }.find()?;
    found.ok_or_else(|| io::Error::other("there is no user redis: install Redis"))
}

/// The address after `replicaof`.
fn source(values: &[String]) -> Option<(String, u16)> {
    let [host, port] = values else { return None };
    Some((host.clone(), port.parse().ok()?))
}

/// The place and the length of the last `replicaof` in a file, if there is room for [`FOLLOWS_NOBODY`].
fn last_source(text: &str) -> Option<(usize, usize)> {
    let (mut start, mut found) = (0, None);
    for line in text.split_inclusive('\n') {
        let length = line.trim_end().len();
        let key = line.split_whitespace().next().unwrap_or_default().to_ascii_lowercase();
        if matches!(key.as_str(), "replicaof" | "slaveof") {
            found = Some((start, length));
        }
        start += line.len();
    }
    found.filter(|(_, length)| *length >= FOLLOWS_NOBODY.len())
}

/// The addresses after `bind`. An address with a `-` before it may be missing on the machine.
fn listens_at(values: &[String]) -> Vec<IpAddr> {
    let addresses: Vec<IpAddr> =
        values.iter().filter_map(|value| value.trim_start_matches('-').parse().ok()).collect();
    let is_everywhere = values.iter().any(|value| value.trim_start_matches('-') == "*")
        || addresses.iter().any(IpAddr::is_unspecified);
    if is_everywhere { Vec::new() } else { addresses }
}

/// The words of a line. Some may be in quotes.
fn words(line: &str) -> Vec<String> {
    let (mut words, mut rest) = (Vec::new(), line.trim());
    while !(rest.is_empty() || words.is_empty() && rest.starts_with('#')) {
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

    use super::*;

    fn read(text: &str) -> Conf {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), text).unwrap();
        of(&file).unwrap()
    }

    fn of(file: &tempfile::NamedTempFile) -> io::Result<Conf> {
        Conf::read_as(Owner::me(), file.path())
    }

    #[test]
    fn a_file_says_how_the_server_is_reached() {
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
                bound_in: conf.bound_in.clone(),
                is_protected: false,
                directory: "/srv/redis".into(),
                unfit: None,
                source: None,
                tls: None,
                owner: conf.owner.clone(),
                program: "redis-cli",
            }
        );
        assert_eq!(conf.own_address(), address("::1"));
        assert_eq!(read("bind * -::*").own_address(), address("127.0.0.1"));
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), format!("include {}", file.path().display())).unwrap();
        assert!(of(&file).is_err());
    }

    #[test]
    fn a_server_follows_nobody_when_it_starts_whatever_the_file_said_before() {
        let written = "port 7000\n\n# Written by xbeat, which decides who is the primary.\n";
        for (before, after) in [
            ("port 7000\n", format!("{written}{FOLLOWS_NOBODY}\n")),
            // 0.2.0 has written such a line.
            (&format!("{written}replicaof 10.0.0.2 7000\n"), format!("{written}{FOLLOWS_NOBODY}  \n")),
            ("slaveof 10.0.0.2 7000\nport 7000", format!("{FOLLOWS_NOBODY}\nport 7000")),
            // The last line counts.
            (
                "replicaof a 1\n",
                format!(
                    "replicaof a 1\n\n# Written by xbeat, which decides who is the primary.\n{FOLLOWS_NOBODY}\n"
                ),
            ),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            fs::write(file.path(), before).unwrap();
            let conf = of(&file).unwrap();
            assert!(!conf.follows_nobody());
            conf.follow_nobody(file.path()).unwrap();
            assert_eq!(fs::read_to_string(file.path()).unwrap(), after);
            assert!(of(&file).unwrap().follows_nobody());
        }
    }

    #[test]
    fn what_keeps_other_nodes_out_is_said() {
        let obstacle = |text| read(text).issue("10.0.0.1").map(|(what, _)| what).unwrap_or_default();
        let database = Redis {
            stall_timeout: None,
            config: "/etc/redis/redis.conf".into(),
            addresses: std::iter::empty().collect(),
            unit: "redis-server.service".to_owned(),
            user: None,
        };
        let code = read("port 0").problem(&database, "10.0.0.1").map(|problem| problem.code());
        assert_eq!(code, Some(agent_api::problem::Code::RedisMisconfigured));
        assert!(obstacle("bind 127.0.0.1 -::1").contains("does not listen at 10.0.0.1"));
        assert!(obstacle("bind 127.0.0.1 10.0.0.1").contains("not at that of the group"));
        assert!(obstacle("bind * -::*").contains("no password"));
        assert!(obstacle("cluster-enabled yes").contains("Redis Cluster"));
        assert!(obstacle("port 0").contains("lets no other node connect"));
        assert!(obstacle("rename-command CONFIG \"\"").contains("hides a command"));
        for text in ["protected-mode no", "requirepass x", "bind 0.0.0.0\nrequirepass x"] {
            assert_eq!(obstacle(text), "", "{text}");
        }
    }
}
