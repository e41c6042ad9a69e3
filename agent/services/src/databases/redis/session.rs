//! Sends commands to a Redis server: parses `INFO`, and changes its role with `REPLICAOF`.

use std::io;
use std::path::Path;
use std::time::Duration;

use agent_core::replication::Dataset;
use nix::unistd::Pid;
use redis::aio::MultiplexedConnection;
use redis::{
    AsyncConnectionConfig, ErrorKind, FromRedisValue, InfoDict, RedisConnectionInfo, RedisError, RedisResult,
    cmd,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::spawn_local;
use tokio::time::timeout;

use super::conf::Conf;
use crate::databases::engine::EngineError;
use crate::databases::read_limit::{LimitedStream, ReadBudget};

/// The default of `repl-ping-replica-period`.
const PING_PERIOD_SECONDS: u64 = 10;
/// Timeout for `WAIT`. Replicas acknowledge sooner unless they lag.
const WAIT_TIMEOUT: Duration = Duration::from_millis(100);
/// Time after which a second session checks whether a write is paused, or the whole server is busy.
const PAUSE_SUSPECTED_AFTER: Duration = Duration::from_millis(100);
/// Time for the response to a write that a busy server has executed before it answered the second session.
const RESPONSE_GRACE: Duration = Duration::from_millis(10);
/// A command that is replicated, but changes no data. `WAIT` covers only its client's own writes.
const REPLICATED_WRITE: [&str; 3] = ["PUBLISH", "xbeat", ""];
/// A write command that changes neither data nor the replication offset: it removes zero members.
const EMPTY_WRITE: [&str; 3] = ["SPOP", "xbeat", "0"];
/// Maximum size of a reply, in bytes. Parsed, it takes up to fifty times as much memory. `INFO` has 5 kB, and 50
/// bytes more for each database with keys.
const REPLY_MAX: usize = 512 << 10;
/// Timeout for a response, after which the server is considered hung.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Session {
    connection: MultiplexedConnection,
    budget: ReadBudget,
    /// The `masterauth` value that was last set.
    password: Option<String>,
}

/// The fields of `INFO` that xbeat uses.
#[derive(Clone, Debug, Default)]
pub(super) struct Info {
    pub(super) process: Option<Pid>,
    /// The `run_id`, which changes with every start.
    pub(super) run_id: String,
    pub(super) uptime: u64,
    pub(super) is_loading: bool,
    pub(super) has_data: bool,
    pub(super) is_append_only: bool,
    /// The size of the append-only file.
    pub(super) aof_size: u64,
    /// The replication ID, and the one from before the last promotion.
    pub(super) ids: [String; 2],
    pub(super) is_replica: bool,
    /// The replication offset.
    pub(super) position: u64,
    /// The address of a replica's configured primary.
    pub(super) primary: (String, u16),
    /// Set if `master_link_status` is `up`.
    pub(super) is_link_up: bool,
    /// Set if a replica has received nothing for [`PING_PERIOD_SECONDS`]. Redis reports the link as up until
    /// `repl-timeout`.
    pub(super) is_link_idle: bool,
    /// Set if the server has been connected to a primary since it started.
    pub(super) has_replicated: bool,
    /// During a full sync, the received and the total bytes.
    pub(super) sync_progress: Option<(u64, u64)>,
    pub(super) replicas: Vec<ReplicaInfo>,
    /// Set if the last save failed. By default the server then refuses all writes.
    pub(super) cannot_save: bool,
    /// Set if the server has reached `maxmemory` with the `noeviction` policy.
    pub(super) is_full: bool,
    /// The number of changes to the data since the last save.
    pub(super) changes: u64,
    /// Set if the server answers reads, but holds back all writes (`CLIENT PAUSE WRITE`).
    pub(super) is_paused: bool,
}

/// A replica, as listed in the primary's `INFO`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ReplicaInfo {
    pub(super) address: String,
    /// Set once the initial sync is complete and the replica is streaming.
    pub(super) is_online: bool,
    pub(super) position: u64,
    /// Time since the replica's last acknowledgement.
    pub(super) age: Duration,
}

impl Session {
    /// Opens a session with the local server. `address` is the one that it should announce to its primary.
    pub(super) async fn open(conf: &Conf, address: Option<&String>) -> RedisResult<Self> {
        let mut session = Self::open_at(&conf.local_address().to_string(), conf).await?;
        if let Some(address) = address {
            session.config_set("replica-announce-ip", address).await?;
        }
        session.update_masterauth(conf).await?;
        Ok(session)
    }

    /// Logs in to the local server, and runs a command that is allowed even after a failed save.
    pub(super) async fn probe(conf: &Conf) -> RedisResult<()> {
        Self::open_at(&conf.local_address().to_string(), conf)
            .await?
            .command::<String>(&["INFO", "cluster"])
            .await
            .map(drop)
    }

    /// Opens a session with the server on any node. All use the same port and password.
    pub(super) async fn open_at(host: &str, conf: &Conf) -> RedisResult<Self> {
        let mut login = RedisConnectionInfo::default().set_skip_set_lib_name();
        if let Some(password) = &conf.password {
            login = login.set_password(password);
        }
        let connect = async {
            let stream = TcpStream::connect((host, conf.port)).await?;
            stream.set_nodelay(true)?;
            match &conf.tls {
                Some(tls) => {
                    Self::from_stream(
                        tls.certificates.connect(stream).await.map_err(classify_tls_error)?,
                        &login,
                    )
                    .await
                }
                None => Self::from_stream(stream, &login).await,
            }
        };
        timeout(COMMAND_TIMEOUT, connect)
            .await
            .unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()))
    }

    async fn from_stream(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        login: &RedisConnectionInfo,
    ) -> RedisResult<Self> {
        let (stream, budget) = LimitedStream::new(stream);
        budget.reset_to(REPLY_MAX);
        let limits = AsyncConnectionConfig::new().set_response_timeout(Some(COMMAND_TIMEOUT));
        let (connection, driver) = MultiplexedConnection::new_with_config(login, stream, limits).await?;
        // The task ends with the session.
        spawn_local(driver);
        Ok(Self { connection, budget, password: None })
    }

    /// Sets `masterauth` if the password has changed. All nodes use the same password.
    pub(super) async fn update_masterauth(&mut self, conf: &Conf) -> RedisResult<()> {
        if self.password != conf.password {
            self.config_set("masterauth", conf.password.as_deref().unwrap_or_default()).await?;
            self.password.clone_from(&conf.password);
        }
        Ok(())
    }

    pub(super) async fn command<T: FromRedisValue>(&mut self, words: &[&str]) -> RedisResult<T> {
        let (name, arguments) = words.split_first().unwrap_or((&"PING", &[]));
        self.budget.reset_to(REPLY_MAX);
        cmd(name).arg(arguments).query_async(&mut self.connection).await
    }

    async fn config_set(&mut self, setting: &str, value: &str) -> RedisResult<()> {
        self.command(&["CONFIG", "SET", setting, value]).await
    }

    pub(super) async fn info(&mut self) -> RedisResult<Info> {
        Ok(Info::parse(&self.command::<String>(&["INFO"]).await?))
    }

    /// Runs `INFO` on the local server. On a primary, also checks whether writes are paused, and waits briefly
    /// for the replicas to report their offsets.
    pub(super) async fn observe(&mut self, conf: &Conf) -> RedisResult<Info> {
        let before = self.info().await?;
        if before.is_replica || before.is_loading {
            return Ok(before);
        }
        let online = before.replicas.iter().filter(|replica| replica.is_online).count();
        let write = if online == 0 { EMPTY_WRITE } else { REPLICATED_WRITE };
        match self.write_unless_paused(&write, conf).await {
            Ok(Some(session)) => {
                // This session stays blocked until the pause ends.
                *self = session;
                return Ok(Info { is_paused: true, ..before });
            }
            // A server that cannot save, for example, rejects the write.
            Err(error) if online == 0 && !error.is_io_error() => {}
            Err(error) => return Err(error),
            Ok(None) => {}
        }
        if online == 0 {
            return Ok(before);
        }
        let count = online.to_string();
        let limit = WAIT_TIMEOUT.as_millis().to_string();
        let _: i64 = self.command(&["WAIT", &count, &limit]).await?;
        Ok(Info { position: before.position, ..self.info().await? })
    }

    /// Runs a write command. If the server answers a later session first, writes are paused, and that session
    /// is returned. `INFO` of Redis does not show a pause, and counts its clients together with those in `BLPOP`.
    async fn write_unless_paused(&mut self, words: &[&str], conf: &Conf) -> RedisResult<Option<Self>> {
        let write = self.command::<()>(words);
        let second = async {
            tokio::time::sleep(PAUSE_SUSPECTED_AFTER).await;
            let mut session = Self::open(conf, None).await?;
            session.info().await?;
            tokio::time::sleep(RESPONSE_GRACE).await;
            RedisResult::Ok(session)
        };
        tokio::select! {
            biased;
            written = write => written.map(|()| None),
            Ok(session) = second => Ok(Some(session)),
        }
    }

    pub(super) async fn replicate_from(&mut self, host: &str, port: u16) -> RedisResult<()> {
        self.command(&["REPLICAOF", host, &port.to_string()]).await
    }

    pub(super) async fn promote(&mut self) -> RedisResult<()> {
        self.command(&["REPLICAOF", "NO", "ONE"]).await
    }

    /// Disconnects all clients, so that they reconnect to the new primary.
    pub(super) async fn kill_clients(&mut self) -> RedisResult<()> {
        self.command::<i64>(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]).await.map(drop)
    }
}

impl Info {
    pub(super) const fn is_receiving(&self) -> bool {
        self.is_link_up && !self.is_link_idle
    }

    /// Returns false while the data is being transferred or loaded.
    pub(super) const fn is_complete(&self) -> bool {
        self.sync_progress.is_none() && !self.is_loading
    }

    pub(super) fn dataset(&self) -> Dataset {
        let [id, previous_id] = self.ids.clone();
        Dataset {
            id,
            previous_id,
            offset: self.position,
            has_keys: self.has_data,
            is_from_log: self.is_append_only && self.has_data,
            uptime: self.uptime,
            has_followed: self.has_replicated,
            saved_at: None,
        }
    }

    fn parse(response: &str) -> Self {
        let fields = InfoDict::new(response);
        let number = |key| fields.get::<u64>(key).unwrap_or_default();
        let text = |key| fields.get::<String>(key).unwrap_or_default();
        let is_replica = text("role") == "slave";
        let is_syncing = number("master_sync_in_progress") == 1;
        let is_link_up = text("master_link_status") == "up";
        // If the link was never up, this is -1, or before Redis 6.2 the current Unix time.
        let down_for = fields.get::<u64>("master_link_down_since_seconds");
        let replicas = (0..).map_while(|index| fields.get::<String>(&format!("slave{index}")));
        Self {
            process: fields.get("process_id").map(Pid::from_raw),
            run_id: text("run_id"),
            uptime: number("uptime_in_seconds"),
            is_loading: number("loading") == 1,
            // Only databases that have keys are listed.
            has_data: response.lines().any(|line| line.starts_with("db") && line.contains(":keys=")),
            is_replica,
            position: number(if is_replica { "slave_repl_offset" } else { "master_repl_offset" }),
            primary: (text("master_host"), fields.get("master_port").unwrap_or_default()),
            is_link_up,
            is_link_idle: number("master_last_io_seconds_ago") > PING_PERIOD_SECONDS,
            has_replicated: is_link_up
                || down_for.is_some_and(|seconds| seconds <= number("uptime_in_seconds")),
            is_append_only: number("aof_enabled") == 1,
            aof_size: number("aof_current_size"),
            ids: [text("master_replid"), text("master_replid2")],
            sync_progress: is_syncing
                .then(|| (number("master_sync_read_bytes"), number("master_sync_total_bytes"))),
            replicas: replicas.filter_map(|line| ReplicaInfo::parse(&line)).collect(),
            changes: number("rdb_changes_since_last_save"),
            is_paused: false,
            is_full: text("maxmemory_policy") == "noeviction"
                && number("maxmemory") > 0
                && number("used_memory") >= number("maxmemory"),
            cannot_save: [text("rdb_last_bgsave_status"), text("aof_last_write_status")]
                .iter()
                .any(|status| status == "err"),
        }
    }
}

impl ReplicaInfo {
    /// Parses a line such as `ip=10.0.0.2,port=6379,state=online,offset=42,lag=0`.
    fn parse(line: &str) -> Option<Self> {
        let value = |key: &str| line.split(',').find_map(|part| part.strip_prefix(key)?.strip_prefix('='));
        Some(Self {
            address: value("ip")?.to_owned(),
            is_online: value("state") == Some("online"),
            position: value("offset")?.parse().ok()?,
            age: Duration::from_secs(value("lag")?.parse().unwrap_or_default()),
        })
    }
}

/// Classifies a TLS error. A server that presents an invalid certificate is still up.
fn classify_tls_error(error: io::Error) -> RedisError {
    if error.kind() == io::ErrorKind::InvalidData {
        return (ErrorKind::InvalidClientConfig, "TLS", error.to_string()).into();
    }
    error.into()
}

/// Returns whether the server is up, but rejects xbeat. It also closes the connection if it has too many
/// clients.
pub(super) fn is_refusal(error: &RedisError) -> bool {
    // `BUSY` means that a long-running script blocks all clients.
    let is_response = !error.is_io_error() && error.code() != Some("BUSY");
    is_response || error.is_connection_dropped() && !error.is_connection_refusal()
}

pub(super) fn is_wrong_password(error: &RedisError) -> bool {
    error.kind() == ErrorKind::AuthenticationFailed || error.code() == Some("NOAUTH")
}

impl From<RedisError> for EngineError {
    fn from(error: RedisError) -> Self {
        if is_refusal(&error) {
            Self::Refused(error.to_string())
        } else {
            Self::Unreachable(error.to_string())
        }
    }
}

/// Returns why xbeat cannot query the local server, with the remedy.
pub(super) fn explain(file: &Path, error: &RedisError) -> String {
    let file = file.display();
    if error.kind() == ErrorKind::InvalidClientConfig {
        return format!(
            "its server is running, but xbeat does not trust its certificate ({error}): it must be X.509 version 3, and signed by the CA in \
             `tls-ca-cert-file` of {file}"
        );
    }
    let remedy = if error.is_io_error() {
        "it may have too many clients: raise its `maxclients`".to_owned()
    } else if is_wrong_password(error) {
        format!("set its password as `requirepass` in {file}")
    } else {
        "its user `default` must be allowed all commands".to_owned()
    };
    format!("its server is running, but rejects xbeat's login ({error}): {remedy}")
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::string::string_regex;
    use tokio::io::AsyncWriteExt as _;
    use tokio::task::LocalSet;

    use super::*;
    use crate::util::testing::with_memory_limit;

    #[test]
    fn info_lists_replicas_and_their_offsets() {
        let text = "# Replication\r\nrole:master\r\nconnected_slaves:2\r\nslave0:ip=10.0.0.2,port=6379,state=online,offset=42,lag=1\r\n\
                    slave1:ip=10.0.0.3,port=6379,state=wait_bgsave,offset=0,lag=0\r\nmaster_repl_offset:50\r\nprocess_id:7\r\nloading:0\r\n\
                    db20:keys=1,expires=0,avg_ttl=0\r\n";
        let info = Info::parse(text);
        assert!(!info.is_replica && info.has_data && !info.is_loading && info.sync_progress.is_none());
        assert_eq!((info.position, info.process), (50, Some(Pid::from_raw(7))));
        let beta = ReplicaInfo {
            address: "10.0.0.2".to_owned(),
            is_online: true,
            position: 42,
            age: Duration::from_secs(1),
        };
        assert_eq!(info.replicas.first(), Some(&beta));
        assert!(
            info.replicas.last().is_some_and(|gamma| !gamma.is_online),
            "its initial sync is still running"
        );
        assert!(!info.is_full && !info.cannot_save);
        let full = "maxmemory:100\r\nused_memory:101\r\nmaxmemory_policy:noeviction\r\nrdb_last_bgsave_status:err\r\n";
        assert!(Info::parse(full).is_full && Info::parse(full).cannot_save);
        assert!(!Info::parse(&full.replace("noeviction", "allkeys-lru")).is_full);
    }

    /// Runs `INFO` on a server that sends `reply`, and then closes the connection.
    fn query(reply: &[u8]) -> RedisResult<Info> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let (client, mut server) = tokio::io::duplex(4096);
        LocalSet::new().block_on(&runtime.unwrap(), async {
            let login = RedisConnectionInfo::default().set_skip_set_lib_name();
            let mut session = Session::from_stream(client, &login).await?;
            let send = async move {
                tokio::time::sleep(Duration::from_millis(1)).await;
                // The client may have given up.
                let _ = server.write_all(reply).await;
            };
            tokio::join!(session.info(), send).0
        })
    }

    #[test]
    fn the_largest_replies_take_bounded_memory() {
        let fields: String = (0..60_000).map(|number| format!("{number}:1\n")).collect();
        for reply in [
            format!("*1000000\r\n{}", "_\r\n".repeat(1_000_000)),
            format!("${}\r\n{fields}\r\n", fields.len()),
        ] {
            let _ = with_memory_limit(50 * REPLY_MAX as u64, || query(reply.as_bytes()));
        }
    }

    proptest! {
        #[test]
        fn any_reply_takes_little_memory(parts in vec(string_regex("[*$%~>|=!:+_,(-](-1|0|1|3|65536|4294967296|9223372036854775807|.{0,4})\r\n").unwrap(), 0..200)) {
            let _ = with_memory_limit(4 << 20, || query(parts.concat().as_bytes()));
        }

        #[test]
        fn any_info_takes_little_memory(
            lines in vec(string_regex("(slave[0-3]|role|process_id|maxmemory|master_[a-z_]{0,9}):(ip=a,offset=1,lag=)?(-1|18446744073709551615|.{0,9})").unwrap(), 0..100),
        ) {
            let text = lines.join("\r\n");
            let reply = format!("${}\r\n{text}\r\n", text.len());
            prop_assert!(with_memory_limit(256 << 10, || query(reply.as_bytes())).unwrap().replicas.len() <= 4);
        }
    }
}
