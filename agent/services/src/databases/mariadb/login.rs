//! How xbeat logs in: at the server of this node by its socket, and at the other node's by the file that the servers' own programs read, too.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use agent_config::services::Dialect;
use nix::unistd::Pid;
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

use super::instance::Instance;
use super::wire::{Account, Session, WireError};
use crate::databases::engine::EngineError;
use crate::databases::tls::Certificates;
use crate::tools::blocking;

/// A machine that takes longer to accept a connection is away.
const CONNECT_LIMIT: Duration = Duration::from_secs(1);

/// Logs in as the user that runs the server. Also returns the server's process.
pub(super) async fn open(instance: &Instance) -> Result<(Option<Pid>, Session), WireError> {
    let (owner, socket) = (instance.owner.clone(), instance.socket.clone());
    let stream = UnixStream::from_std(blocking::run(move || owner.connect(&socket)).await?)?;
    let process = stream.peer_cred()?.pid().map(Pid::from_raw);
    let account = Account { user: &instance.owner.name, password: "", tls: None };
    Ok((process, Session::open(stream, instance.dialect, account).await?))
}

/// How to reach the other node's server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Login {
    pub(super) dialect: Dialect,
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) user: String,
    pub(super) password: String,
    /// The file of the authority that has signed the server's certificate, and what it says. Without one there is no TLS.
    pub(super) authority: Option<(PathBuf, Certificates)>,
}

impl Login {
    pub(super) async fn read(instance: &Instance, host: &str) -> Result<Self, EngineError> {
        let (asked, host) = (instance.clone(), host.to_owned());
        blocking::run(move || Self::from_file(&asked, host)).await.map_err(|error| {
            let (file, page) = (instance.login.display(), instance.dialect.word());
            EngineError::NeedsOperator(format!("{file} does not say how the nodes log in to each other's server ({error}), as docs/{page}.md shows"))
        })
    }

    /// Checks that a replica can take the password. The error of a server that cannot would quote it.
    pub(super) fn check_password_length(&self) -> Result<(), EngineError> {
        // `MAX_PASSWORD_LENGTH` of each, in bytes.
        let limit = match self.dialect {
            Dialect::Mariadb => 96,
            Dialect::Mysql => 32,
        };
        if self.password.len() <= limit {
            return Ok(());
        }
        Err(EngineError::NeedsOperator(format!(
            "the password of the user {} has more than the {limit} bytes that a replica can use",
            self.user
        )))
    }

    fn from_file(instance: &Instance, host: String) -> io::Result<Self> {
        let text = instance.owner.read(&instance.login)?;
        let needed =
            |name| option(&text, name).ok_or_else(|| io::Error::other(format!("it names no `{name}`")));
        let authority = match option(&text, "ssl-ca").map(PathBuf::from) {
            Some(file) => {
                let authorities = instance.owner.read(&file)?;
                Some((file, Certificates { authorities, ..Certificates::default() }))
            }
            None => None,
        };
        let (user, password) = (needed("user")?, needed("password")?);
        Ok(Self { dialect: instance.dialect, host, port: instance.port, user, password, authority })
    }

    pub(super) async fn connect(&self) -> Result<Session, WireError> {
        let stream = timeout(CONNECT_LIMIT, TcpStream::connect((self.host.as_str(), self.port))).await;
        let stream = stream.map_err(|_| WireError::Late)??;
        stream.set_nodelay(true)?;
        let tls = self.authority.as_ref().map(|(_, certificates)| certificates);
        Session::open(stream, self.dialect, Account { user: &self.user, password: &self.password, tls }).await
    }
}

/// The last value of an option, as the servers' programs read it: in quotes, or up to a comment.
fn option(text: &str, name: &str) -> Option<String> {
    let mut lines = text.lines().filter_map(|line| line.split_once('='));
    let value = lines.rfind(|(key, _)| key.trim().replace('_', "-") == name)?.1.trim();
    let quoted = |quote: char| value.strip_prefix(quote)?.rsplit_once(quote).map(|(inside, _)| inside);
    let value = quoted('"').or_else(|| quoted('\'')).or_else(|| value.split('#').next().map(str::trim))?;
    Some(value.replace("\\\\", "\\"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_option_is_read_as_the_servers_programs_do() {
        for (text, expected) in [
            ("[client]\r\npassword = secret\r\n", Some("secret")),
            ("password=old\npassword = new # since May", Some("new")),
            ("password = \"a#b='c\" # why", Some("a#b='c")),
            ("password = 'a\\\\b'", Some("a\\b")),
            ("# password = old\nuser = xbeat", None),
        ] {
            assert_eq!(option(text, "password").as_deref(), expected, "{text}");
        }
    }
}
