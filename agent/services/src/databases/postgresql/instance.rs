//! Locates a server's programs, configuration file, systemd unit and OS user. The user configures only the
//! data directory.

use std::io;
use std::path::{Path, PathBuf};

use agent_config::services::Postgresql;

use crate::databases::directory_swap::sibling_path;
use crate::databases::owner::{Owner, OwnerLookup, system};

const DEBIAN_CONFIG_ROOT: &str = "/etc/postgresql";
/// The name of the server binary.
pub(super) const SERVER: &str = "postgres";
/// The programs with which a unit may start a server.
const START_PROGRAMS: [&str; 3] = [SERVER, "postmaster", "pg_ctl"];
/// The directories in which packages install the programs. `*` stands for the major version.
const BIN_DIRECTORIES: [&str; 4] =
    ["/usr/lib/postgresql/*/bin", "/usr/pgsql-*/bin", "/usr/lib/postgresql*/bin", "/usr/bin"];
/// The name of xbeat's configuration file.
pub(super) const XBEAT_CONF: &str = "xbeat.conf";
pub(super) const DEFAULT_PORT: u16 = 5432;
/// The OS user that the packages create.
const DEFAULT_USER: &str = "postgres";

/// The paths, unit and OS user of one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Instance {
    pub(super) directory: PathBuf,
    /// The directory with `postgres`, `pg_ctl` and the other programs.
    pub(super) bin_directory: PathBuf,
    /// The path of `postgresql.conf`.
    pub(super) config: PathBuf,
    /// The file for messages that the server writes before it has read its configuration.
    pub(super) log: PathBuf,
    /// The systemd unit that runs the server, if any.
    pub(super) unit: Option<String>,
    pub(super) owner: Owner,
    /// xbeat's `port`, or the default, until [`super::programs::Programs::port`] has been asked.
    pub(super) port: u16,
}

impl Instance {
    /// Locates the server. This reads files, so it must not be called from the event loop.
    pub(super) fn find(settings: &Postgresql) -> io::Result<Self> {
        let directory = &settings.directory;
        let Some(first) = find_owner(settings, directory)? else {
            return Err(io::Error::other("there is no user postgres in /etc/passwd: install PostgreSQL"));
        };
        let mut discovery = Discovery::read(first, directory)?;
        let config = discovery.config();
        // Without a data directory, the owner of the configuration file determines the user.
        if !discovery.owner.exists(directory)?
            && let Some(owner) = find_owner(settings, &config)?
        {
            discovery.owner = owner;
            discovery.owner.trust(directory.clone());
        }
        let unit = discovery.unit(settings.unit.as_deref());
        let programs = discovery.programs(unit.as_deref())?;
        let log = discovery.log();
        if discovery.is_config_path_trusted(&config, unit.as_deref()) {
            discovery.owner.trust(config.clone());
            discovery.owner.trust(config.with_file_name(XBEAT_CONF));
        }
        let owner = discovery.owner;
        let port = settings.port.unwrap_or(DEFAULT_PORT);
        Ok(Self { directory: directory.clone(), bin_directory: programs, config, log, unit, owner, port })
    }

    /// Returns whether the configuration is outside the data directory, where a clone does not overwrite it.
    pub(super) fn has_external_config(&self) -> bool {
        !self.config.starts_with(&self.directory)
    }

    pub(super) fn parent(&self) -> &Path {
        self.directory.parent().unwrap_or(Path::new("/"))
    }

    /// Returns the path `{directory}.{name}`. It is on the same file system unless the data directory is a
    /// mount point.
    pub(super) fn sibling(&self, name: &str) -> PathBuf {
        sibling_path(&self.directory, name)
    }
}

/// Returns the unit of a server, for [`crate::resources::systemd::Systemd::adopt`]. This reads files.
pub(crate) fn unit(settings: &Postgresql) -> Option<String> {
    debian_unit(settings).or_else(|| find_unit_by_pgdata(&settings.directory))
}

fn debian_unit(settings: &Postgresql) -> Option<String> {
    let owner = find_owner(settings, &settings.directory).ok()??;
    Some(DebianCluster::find(&owner, &settings.directory).ok()??.unit())
}

/// Determines the server's OS user. `path` is its data directory or its configuration file.
fn find_owner(settings: &Postgresql, path: &Path) -> io::Result<Option<Owner>> {
    let unit = settings.unit.clone().or_else(|| find_unit_by_pgdata(&settings.directory));
    let configured = settings.user.as_deref();
    OwnerLookup { configured, path, unit: unit.as_deref(), default_users: &[DEFAULT_USER] }.find()
}

/// The sources from which an [`Instance`] is derived. A new node may have none of them.
struct Discovery<'a> {
    owner: Owner,
    directory: &'a Path,
    debian: Option<DebianCluster>,
    last_start: Option<PostmasterOpts>,
}

impl<'a> Discovery<'a> {
    fn read(owner: Owner, directory: &'a Path) -> io::Result<Self> {
        let debian = DebianCluster::find(&owner, directory)?;
        let last_start = PostmasterOpts::read(&owner, directory)?;
        Ok(Self { owner, directory, debian, last_start })
    }

    fn config(&self) -> PathBuf {
        let from_debian = self.debian.as_ref().map(|debian| debian.directory.join("postgresql.conf"));
        let from_last_start = || self.last_start.as_ref()?.config.clone();
        from_debian.or_else(from_last_start).unwrap_or_else(|| self.directory.join("postgresql.conf"))
    }

    fn programs(&self, unit: Option<&str>) -> io::Result<PathBuf> {
        if let Some(found) = unit
            .and_then(|unit| unit_bin_directory(&system::read_unit(unit)))
            .filter(|directory| has_server(directory))
        {
            return Ok(found);
        }
        // The programs of the last start may have been removed since. Also, the server's user could point to
        // those of a third user.
        let from_last_start = self.last_start.as_ref().map(|last_start| &last_start.programs);
        if let Some(found) = from_last_start.filter(|directory| self.owner.may_run(&directory.join(SERVER))) {
            return Ok(found.clone());
        }
        let version = self.version()?;
        find_programs(version.as_deref()).ok_or_else(|| {
            let version = version.map_or_default(|version| format!(" {version}"));
            io::Error::other(format!("PostgreSQL{version} is not installed here: install its server"))
        })
    }

    fn version(&self) -> io::Result<Option<String>> {
        if let Some(debian) = &self.debian {
            return Ok(Some(debian.version.clone()));
        }
        let text = self.owner.try_read(&self.directory.join("PG_VERSION"))?;
        Ok(text.map(|text| text.trim().to_owned()))
    }

    fn log(&self) -> PathBuf {
        match &self.debian {
            Some(DebianCluster { version, name, .. }) => {
                format!("/var/log/postgresql/postgresql-{version}-{name}.log").into()
            }
            None => sibling_path(self.directory, "log"),
        }
    }

    /// Returns the systemd unit. `configured` is the one from xbeat's configuration.
    fn unit(&self, configured: Option<&str>) -> Option<String> {
        let found =
            || self.debian.as_ref().map(DebianCluster::unit).or_else(|| find_unit_by_pgdata(self.directory));
        configured.map(str::to_owned).or_else(found).filter(|_| crate::resources::systemd::is_booted())
    }

    /// Returns whether root chose the configuration file's location, through Debian's layout or in the unit.
    /// Any other location comes from `postmaster.opts`, which the server's user can write.
    fn is_config_path_trusted(&self, config: &Path, unit: Option<&str>) -> bool {
        if config.starts_with(self.directory) {
            return false;
        }
        self.debian.is_some() || unit.is_some_and(|unit| sets_config_file(&system::read_unit(unit), config))
    }
}

/// A cluster in Debian's layout, whose configuration is in `/etc/postgresql/VERSION/NAME`.
struct DebianCluster {
    version: String,
    name: String,
    directory: PathBuf,
}

impl DebianCluster {
    fn find(owner: &Owner, directory: &Path) -> io::Result<Option<Self>> {
        for version in owner.entries(Path::new(DEBIAN_CONFIG_ROOT))? {
            for cluster in owner.entries(&version)? {
                let text = owner.try_read(&cluster.join("postgresql.conf"))?.unwrap_or_default();
                if parse_setting(&text, "data_directory").is_some_and(|value| Path::new(&value) == directory)
                {
                    let name =
                        |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
                    return Ok(Some(Self {
                        version: name(&version),
                        name: name(&cluster),
                        directory: cluster,
                    }));
                }
            }
        }
        Ok(None)
    }

    fn unit(&self) -> String {
        format!("postgresql@{}-{}.service", self.version, self.name)
    }
}

/// The command line of the last start, from `postmaster.opts`.
struct PostmasterOpts {
    programs: PathBuf,
    config: Option<PathBuf>,
}

impl PostmasterOpts {
    fn read(owner: &Owner, directory: &Path) -> io::Result<Option<Self>> {
        let text = owner.try_read(&directory.join("postmaster.opts"))?;
        Ok(text.and_then(|text| Self::parse(&text)))
    }

    /// Parses a line such as
    /// `/usr/lib/postgresql/15/bin/postgres "-D" "/srv/pg" "-c" "config_file=/etc/db/postgresql.conf"`.
    fn parse(text: &str) -> Option<Self> {
        let (program, arguments) = text.trim().split_once(" \"").unwrap_or((text.trim(), ""));
        // Each argument is in double quotes.
        let config = arguments
            .split('"')
            .find_map(|argument| Some(PathBuf::from(argument.strip_prefix("config_file=")?)));
        Some(Self { programs: Path::new(program).parent()?.to_owned(), config })
    }
}

pub(super) fn find_programs(version: Option<&str>) -> Option<PathBuf> {
    let candidates = BIN_DIRECTORIES.iter().flat_map(|pattern| match pattern.split_once('*') {
        Some((before, after)) => versions(before, after),
        None => vec![(String::new(), PathBuf::from(pattern))],
    });
    candidates
        .filter(|(found, _)| found.is_empty() || version.is_none_or(|version| version == found))
        .map(|(_, directory)| directory)
        .find(|directory| has_server(directory))
}

fn has_server(programs: &Path) -> bool {
    system::exists(&programs.join(SERVER))
}

/// Returns the versions and directories that match `{before}*{after}`, newest first.
fn versions(before: &str, after: &str) -> Vec<(String, PathBuf)> {
    let (parent, prefix) = before.rsplit_once('/').unwrap_or(("", before));
    let mut found = Vec::new();
    for path in system::entries(Path::new(parent)) {
        if let Some(version) = path.file_name().unwrap_or_default().to_string_lossy().strip_prefix(prefix) {
            found.push((version.to_owned(), path.join(after.trim_start_matches('/'))));
        }
    }
    found.sort_by_key(|(version, _)| std::cmp::Reverse(version.parse::<u32>().unwrap_or(0)));
    found
}

/// Finds the unit whose `PGDATA` is this directory, as on Red Hat. Debian's template units do not name the
/// data directory.
fn find_unit_by_pgdata(directory: &Path) -> Option<String> {
    let is_server =
        |unit: &str| unit.starts_with("postgresql") && unit.ends_with(".service") && !unit.contains('@');
    let mut units = system::units(is_server).into_iter();
    units.find(|(_, text)| sets_pgdata(text, directory)).map(|(unit, _)| unit)
}

/// Returns the directory of the server binary that a unit starts. It may differ from the packaged versions.
fn unit_bin_directory(unit_text: &str) -> Option<PathBuf> {
    let start = unit_text.lines().rev().find_map(|line| line.trim().strip_prefix("ExecStart="))?;
    let words =
        start.split_whitespace().map(|word| Path::new(word.trim_start_matches(['-', '@', ':', '+', '!'])));
    let mut programs = words.filter(|word| START_PROGRAMS.iter().any(|name| word.ends_with(name)));
    programs.next()?.parent().filter(|directory| directory.is_absolute()).map(Path::to_owned)
}

/// Returns whether a unit passes `config` to the server as its `config_file`.
fn sets_config_file(unit_text: &str, config: &Path) -> bool {
    unit_text
        .split([' ', '\n', '"', '\''])
        .filter_map(|word| word.trim_start_matches('-').strip_prefix("config_file="))
        .any(|value| Path::new(value) == config)
}

/// Returns whether a unit sets `PGDATA` to this directory.
fn sets_pgdata(text: &str, directory: &Path) -> bool {
    let mut lines = text.lines().filter_map(|line| line.trim().strip_prefix("Environment="));
    lines.any(|line| {
        let data = line.trim_matches('"').strip_prefix("PGDATA=");
        data.is_some_and(|data| Path::new(data) == directory)
    })
}

/// Returns the last value of a parameter in the text of one file. The value in effect comes from
/// [`super::programs::Programs::setting`].
pub(super) fn parse_setting(text: &str, name: &str) -> Option<String> {
    text.lines().filter_map(|line| line_value(line, name)).next_back()
}

fn line_value(line: &str, name: &str) -> Option<String> {
    let rest = line.trim_start().strip_prefix(name)?;
    let value = rest.trim_start().trim_start_matches('=').trim_start();
    // `name` may be a prefix of another parameter's name.
    let is_whole_name = rest.starts_with([' ', '\t', '=', '\'']);
    is_whole_name.then(|| match value.strip_prefix('\'') {
        Some(quoted) => quoted.split('\'').next().unwrap_or_default().to_owned(),
        None => value.split([' ', '\t', '#']).next().unwrap_or_default().to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn postmaster_opts_is_parsed() {
        let text = "/usr/lib/postgresql/15/bin/postgres \"-D\" \"/srv/a b\" \"-c\" \"config_file=/etc/d b/postgresql.conf\"\n";
        let last_start = PostmasterOpts::parse(text).unwrap();
        assert_eq!(last_start.programs, Path::new("/usr/lib/postgresql/15/bin"));
        assert_eq!(last_start.config.as_deref(), Some(Path::new("/etc/d b/postgresql.conf")));
        let plain = PostmasterOpts::parse("/opt/bin/postgres \"-D\" \"/srv/pg\"\n").unwrap();
        assert_eq!((plain.programs.as_path(), plain.config), (Path::new("/opt/bin"), None));
    }

    #[test]
    fn a_unit_names_the_programs_of_its_server() {
        for (start, expected) in [
            ("/opt/pg17/bin/postgres -D /srv/pg", Some("/opt/pg17/bin")),
            ("-/usr/pgsql-16/bin/postmaster -D ${PGDATA}", Some("/usr/pgsql-16/bin")),
            ("/usr/bin/numactl -i all /opt/pg/bin/pg_ctl start -D /srv/pg", Some("/opt/pg/bin")),
            ("-/usr/bin/pg_ctlcluster --skip-systemctl-redirect %i start", None),
        ] {
            let text = format!("[Service]\nExecStart=/old/postgres\nExecStart=\nExecStart={start}\n");
            assert_eq!(unit_bin_directory(&text).as_deref(), expected.map(Path::new), "{start}");
        }
    }

    #[test]
    fn settings_are_read_as_the_server_does() {
        let text = "#port = 1\nport = 5433 # two\nports = 7\n data_directory '/srv/x y'\nport=5434\n";
        assert_eq!(parse_setting(text, "port").as_deref(), Some("5434"));
        assert_eq!(parse_setting(text, "data_directory").as_deref(), Some("/srv/x y"));
        assert_eq!(parse_setting(text, "listen_addresses"), None);
    }
}
