//! Implements a minimal client for the MariaDB/MySQL wire protocol: the handshake and text queries.
//!
//! Client libraries open the socket themselves, and read responses of any size. xbeat needs a socket that was
//! opened as the server's OS user, and a limit on every response, because that user can replace the server
//! with any program.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use agent_config::services::Dialect;
use thiserror::Error;
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};
use tokio::time::timeout;
use tracing::debug;

use super::auth::AuthPlugin;
use super::dialect;
use super::error_code::ErrorCode;
use crate::databases::engine::EngineError;
use crate::databases::read_limit::{LimitedStream, ReadBudget};
use crate::databases::tls::{self, Certificates};

/// Timeout for a response, after which the server is considered hung.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

const CLIENT_LONG_PASSWORD: u32 = 0x1;
const CLIENT_PROTOCOL_41: u32 = 0x200;
const CLIENT_TRANSACTIONS: u32 = 0x2000;
const CLIENT_SECURE_CONNECTION: u32 = 0x8000;
const CLIENT_PLUGIN_AUTH: u32 = 0x8_0000;
/// The capability flags of this client.
pub(super) const CAPABILITIES: u32 = CLIENT_LONG_PASSWORD
    | CLIENT_PROTOCOL_41
    | CLIENT_TRANSACTIONS
    | CLIENT_SECURE_CONNECTION
    | CLIENT_PLUGIN_AUTH;
/// Added to [`CAPABILITIES`] to request TLS.
const CLIENT_SSL: u32 = 0x800;
/// Maximum packet size that this client accepts, in bytes.
const PACKET_MAX: u32 = 1 << 24;
/// Number of bytes that [`Session::scan`] keeps of each row.
const SCANNED_MAX: u32 = 1024;
/// Maximum number of columns in a result set. `SHOW REPLICA STATUS` has about 60.
const COLUMNS_MAX: u64 = 256;
/// Maximum number of values in a result set. Each takes about 64 bytes of memory in addition to its text,
/// even if it is one byte on the wire.
const VALUES_MAX: usize = 200_000;
/// The ID of the connection's collation.
pub(super) const UTF8MB4_GENERAL_CI: u8 = 45;
const COM_QUIT: u8 = 1;
const COM_QUERY: u8 = 3;
/// Overrides the global settings that would change the meaning of xbeat's statements, refuse or interrupt them,
/// or close a session that is still needed.
const SESSION_SETTINGS: &str = "sql_mode = '', autocommit = 1, sql_select_limit = 18446744073709551615, \
     max_join_size = 18446744073709551615, sql_safe_updates = 0, completion_type = 0, lock_wait_timeout = 86400, wait_timeout = 3600";

/// Packet header bytes. `0xfb` also encodes NULL in a row, and `0xfe` an authentication switch request.
const OK_PACKET: u8 = 0;
const AUTH_MORE_DATA: u8 = 1;
const LOCAL_INFILE_OR_NULL: u8 = 0xfb;
const EOF_PACKET: u8 = 0xfe;
const ERR_PACKET: u8 = 0xff;
/// Follows [`AUTH_MORE_DATA`] if MySQL has not cached the password since it started, and requests it in clear
/// text.
const PERFORM_FULL_AUTHENTICATION: u8 = 4;
/// Maximum length of an EOF packet. A longer packet with the same header byte is a row.
const EOF_PACKET_MAX: usize = 8;

#[derive(Debug, Error)]
pub(super) enum WireError {
    #[error("{0}")]
    Connection(#[from] io::Error),
    #[error("{0}")]
    Server(ErrorCode),
    #[error(
        "it requests the password in clear text, which xbeat sends only over TLS: set `ssl-ca` to its CA file"
    )]
    CleartextPassword,
    #[error(
        "the account needs an authentication plugin that xbeat lacks: use mysql_native_password or caching_sha2_password"
    )]
    UnsupportedAuthPlugin,
    #[error("its reply has more than {COLUMNS_MAX} columns or {VALUES_MAX} values")]
    TooLarge,
    #[error("it accepts the connection, but sends no greeting")]
    NoGreeting,
    #[error("TLS failed: {0}")]
    Tls(String),
    #[error("it sent an unexpected response")]
    Protocol,
    #[error("it does not respond")]
    Timeout,
}

impl WireError {
    /// Returns whether the server is up, but rejected the request or responded incorrectly.
    pub(super) const fn is_refusal(&self) -> bool {
        !matches!(self, Self::Connection(_) | Self::Timeout | Self::NoGreeting)
    }

    pub(super) fn into_login_error(self) -> EngineError {
        if self.is_refusal() { EngineError::Refused(self.to_string()) } else { self.into() }
    }

    pub(super) const fn code(&self) -> Option<u16> {
        if let Self::Server(ErrorCode(code)) = self { Some(*code) } else { None }
    }
}

impl From<WireError> for EngineError {
    fn from(error: WireError) -> Self {
        if error.is_refusal() { Self::Other(error.to_string()) } else { Self::Unreachable(error.to_string()) }
    }
}

type Result<T> = std::result::Result<T, WireError>;

trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

/// A session with a server.
pub(super) struct Session {
    stream: BufReader<Box<dyn Stream>>,
    budget: ReadBudget,
    /// The sequence ID of the next packet. It restarts at 0 with each command.
    sequence_id: u8,
    /// The connection ID that the server assigned.
    pub(super) id: u32,
    pub(super) dialect: Dialect,
    /// Set from sending a statement until its response has been read.
    is_busy: bool,
    /// Set if the server's certificate is valid for the address that was used to connect.
    pub(super) is_name_verified: bool,
}

/// The credentials for a login.
#[derive(Clone, Copy)]
pub(super) struct Account<'a> {
    pub(super) user: &'a str,
    /// Empty on a Unix socket, where the server authenticates the peer's OS user.
    pub(super) password: &'a str,
    /// The certificates and the server's address. If set, TLS is mandatory.
    pub(super) tls: Option<(&'a Certificates, &'a str)>,
}

/// The server's initial handshake packet.
struct Greeting {
    id: u32,
    challenge: Vec<u8>,
    has_tls: bool,
}

/// A row whose values are read by the names of their columns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Row {
    names: Rc<[String]>,
    values: Box<[Option<String>]>,
}

impl Row {
    pub(super) fn text(&self, column: &str) -> &str {
        let index = self.names.iter().position(|name| name.eq_ignore_ascii_case(column));
        index.and_then(|index| self.values.get(index)?.as_deref()).unwrap_or_default()
    }

    pub(super) fn number<T: std::str::FromStr>(&self, column: &str) -> Option<T> {
        self.text(column).parse().ok()
    }

    /// Returns whether a setting is on. MariaDB 12 has two more values for a `read_only` that is.
    pub(super) fn is_on(&self, column: &str) -> bool {
        matches!(self.text(column), "1" | "ON" | "Yes" | "NO_LOCK" | "NO_LOCK_NO_ADMIN")
    }
}

impl Session {
    /// Logs in over an established connection.
    pub(super) async fn open(
        stream: impl AsyncRead + AsyncWrite + Unpin + 'static,
        dialect: Dialect,
        account: Account<'_>,
    ) -> Result<Self> {
        let (stream, budget) = LimitedStream::new(stream);
        let stream: Box<dyn Stream> = Box::new(stream);
        let mut session = Self {
            stream: BufReader::new(stream),
            budget,
            sequence_id: 0,
            id: 0,
            dialect,
            is_busy: false,
            is_name_verified: false,
        };
        let greeting = timeout(QUERY_TIMEOUT, session.read()).await.map_err(|_| WireError::NoGreeting)??;
        let greeting = parse_greeting(&greeting).ok_or(WireError::Protocol)?;
        let mut session = timeout(QUERY_TIMEOUT, session.log_in(greeting, account))
            .await
            .map_err(|_| WireError::Timeout)??;
        let statement_timeout = dialect::syntax(dialect).statement_timeout;
        let settings = format!("SET NAMES utf8mb4, SESSION {SESSION_SETTINGS}, {statement_timeout} = 0");
        for reply in
            session.pipeline(QUERY_TIMEOUT, [&settings, "SET SESSION TRANSACTION READ WRITE"]).await?
        {
            reply?;
        }
        Ok(session)
    }

    /// Returns the authenticated connection, for another client to send statements over.
    pub(super) fn into_stream(self) -> impl AsyncRead + AsyncWrite + Unpin {
        self.budget.disable();
        self.stream
    }

    async fn log_in(mut self, greeting: Greeting, account: Account<'_>) -> Result<Self> {
        self.id = greeting.id;
        let capabilities = if account.tls.is_some() { CAPABILITIES | CLIENT_SSL } else { CAPABILITIES };
        let header =
            [&capabilities.to_le_bytes()[..], &PACKET_MAX.to_le_bytes(), &[UTF8MB4_GENERAL_CI], &[0; 23]]
                .concat();
        if let Some((certificates, host)) = account.tls {
            if !greeting.has_tls {
                return Err(WireError::Tls("it has no certificate".to_owned()));
            }
            self.write(&header).await?;
            let secured = certificates.connect(self.stream.into_inner()).await.map_err(classify_tls_error)?;
            self.is_name_verified = tls::is_valid_for_host(&secured, host);
            self.stream = BufReader::new(Box::new(secured));
        }
        let plugin = AuthPlugin::default_for(self.dialect);
        let scramble = plugin.scramble(account.password, &greeting.challenge);
        let length = [u8::try_from(scramble.len()).unwrap_or_default()];
        let user = account.user.as_bytes();
        let plugin_name = plugin.name().as_bytes();
        self.write(&[&header, user, &[0], &length, &scramble, plugin_name, &[0]].concat()).await?;
        self.authenticate(account).await?;
        Ok(self)
    }

    /// Responds to authentication requests until the server accepts the login.
    async fn authenticate(&mut self, account: Account<'_>) -> Result<()> {
        loop {
            let response = match self.read().await?.as_slice() {
                [OK_PACKET, ..] => return Ok(()),
                // AuthSwitchRequest: the account uses another plugin.
                [EOF_PACKET, request @ ..] => {
                    let mut request = Reader(request);
                    let name = request.nul_terminated_string();
                    match AuthPlugin::from_name(&name) {
                        Some(plugin) => {
                            plugin.scramble(account.password, request.0.get(..20).unwrap_or_default())
                        }
                        None if account.password.is_empty() => Vec::new(),
                        None => return Err(WireError::UnsupportedAuthPlugin),
                    }
                }
                // Any host that impersonates the server could request this.
                [AUTH_MORE_DATA, PERFORM_FULL_AUTHENTICATION] if account.tls.is_none() => {
                    return Err(WireError::CleartextPassword);
                }
                [AUTH_MORE_DATA, PERFORM_FULL_AUTHENTICATION] => [account.password.as_bytes(), &[0]].concat(),
                [AUTH_MORE_DATA, ..] => continue,
                _ => return Err(WireError::Protocol),
            };
            self.write(&response).await?;
        }
    }

    /// Runs a statement, and returns its rows, if any.
    pub(super) async fn rows(&mut self, statement: &str) -> Result<Vec<Row>> {
        self.rows_with_timeout(QUERY_TIMEOUT, statement).await
    }

    /// Like [`Session::rows`], with a custom timeout. After a timeout the session is unusable.
    pub(super) async fn rows_with_timeout(&mut self, limit: Duration, statement: &str) -> Result<Vec<Row>> {
        let [rows] = self.pipeline(limit, [statement]).await?;
        rows
    }

    /// Runs statements in one round trip, so that a busy thread pool delays them only once. The inner errors
    /// are those returned by the server.
    pub(super) async fn pipeline<const N: usize>(
        &mut self,
        limit: Duration,
        statements: [&str; N],
    ) -> Result<[Result<Vec<Row>>; N]> {
        if std::mem::replace(&mut self.is_busy, true) {
            return Err(WireError::Timeout);
        }
        let exchange = async {
            self.send(&statements).await?;
            let mut replies = statements.map(|_| Ok(Vec::new()));
            for reply in &mut replies {
                *reply = match self.read_rows().await {
                    Err(error) if error.code().is_none() => return Err(error),
                    rows => rows,
                };
            }
            Ok(replies)
        };
        let replies = timeout(limit, exchange).await.map_err(|_| WireError::Timeout)??;
        self.is_busy = false;
        Ok(replies)
    }

    /// Returns false after a statement was cancelled or timed out, because its response would be mistaken for
    /// that of the next one.
    pub(super) const fn is_idle(&self) -> bool {
        !self.is_busy
    }

    /// Returns the first row of the result, or a row of empty values if there is none.
    pub(super) async fn row(&mut self, statement: &str) -> Result<Row> {
        Ok(self.rows(statement).await?.into_iter().next().unwrap_or_default())
    }

    pub(super) async fn is_read_only(&mut self) -> Result<bool> {
        Ok(self.row("SELECT @@read_only AS closed").await?.is_on("closed"))
    }

    /// Returns when the server closes the idle session. Cancel safe.
    pub(super) async fn closed(&mut self) -> WireError {
        self.stream.fill_buf().await.err().unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into()).into()
    }

    /// Sends `COM_QUIT`. The server logs every session that ends without it.
    pub(super) async fn close(mut self) {
        self.sequence_id = 0;
        // The session is closed either way.
        let _ = timeout(QUERY_TIMEOUT, self.write(&[COM_QUIT])).await;
    }

    pub(super) async fn run(&mut self, statement: &str) -> Result<()> {
        self.rows(statement).await.map(drop)
    }

    /// Streams a result set of any size to `visit`, with each row truncated to [`SCANNED_MAX`] bytes. The
    /// timeout `limit` applies to each row.
    pub(super) async fn scan(
        &mut self,
        limit: Duration,
        statement: &str,
        mut visit: impl FnMut(Row),
    ) -> Result<()> {
        self.send(&[statement]).await?;
        let names = timeout(limit, self.read_columns()).await.map_err(|_| WireError::Timeout)??;
        if names.is_empty() {
            return Ok(());
        }
        loop {
            let row = timeout(limit, self.read_truncated()).await.map_err(|_| WireError::Timeout)??;
            if is_eof(&row) {
                return Ok(());
            }
            let mut values = Reader(&row);
            visit(Row {
                names: Rc::clone(&names),
                values: names.iter().map(|_| values.truncated_string()).collect(),
            });
        }
    }

    async fn read_rows(&mut self) -> Result<Vec<Row>> {
        let names = self.read_columns().await?;
        let mut rows = Vec::new();
        if names.is_empty() {
            return Ok(rows);
        }
        loop {
            let row = self.read().await?;
            if is_eof(&row) {
                return Ok(rows);
            }
            if rows.len() * names.len() >= VALUES_MAX {
                return Err(WireError::TooLarge);
            }
            let mut reader = Reader(&row);
            let values = names
                .iter()
                .map(|_| reader.length_encoded_string())
                .collect::<Option<_>>()
                .ok_or(WireError::Protocol)?;
            rows.push(Row { names: Rc::clone(&names), values });
        }
    }

    async fn send(&mut self, statements: &[&str]) -> Result<()> {
        self.budget.reset();
        let mut bytes = Vec::new();
        for statement in statements {
            bytes.extend(frame(0, &[&[COM_QUERY], statement.as_bytes()].concat())?);
        }
        self.stream.write_all(&bytes).await?;
        Ok(self.stream.flush().await?)
    }

    /// Reads the column definitions and returns the names, which are empty if there is no result set.
    async fn read_columns(&mut self) -> Result<Rc<[String]>> {
        let header = self.read().await?;
        let count = match header.first() {
            Some(&OK_PACKET) => return Ok(Rc::default()),
            Some(&LOCAL_INFILE_OR_NULL) | None => return Err(WireError::Protocol),
            Some(_) => Reader(&header).length_encoded_int().ok_or(WireError::Protocol)?,
        };
        if count > COLUMNS_MAX {
            return Err(WireError::TooLarge);
        }
        let mut names = Vec::new();
        for _ in 0..count {
            let column = self.read().await?;
            let mut column = Reader(&column);
            // The name is the fifth field, after catalog, schema, table and original table.
            let name = (0..5).try_fold(None, |_, _| column.length_encoded_string());
            names.push(name.flatten().ok_or(WireError::Protocol)?);
        }
        if !is_eof(&self.read().await?) {
            return Err(WireError::Protocol);
        }
        Ok(names.into())
    }

    /// Reads a packet header, and returns the payload length.
    async fn read_header(&mut self) -> Result<u32> {
        let mut header = [0; 4];
        self.stream.read_exact(&mut header).await?;
        let [low, middle, high, sequence_id] = header;
        self.sequence_id = sequence_id.wrapping_add(1);
        Ok(u32::from_le_bytes([low, middle, high, 0]))
    }

    /// Reads a packet. An ERR packet is returned as an error.
    async fn read(&mut self) -> Result<Vec<u8>> {
        let length = self.read_header().await?;
        self.read_payload(length).await
    }

    /// Reads the first [`SCANNED_MAX`] bytes of a packet, and discards the rest, including continuation
    /// packets.
    async fn read_truncated(&mut self) -> Result<Vec<u8>> {
        self.budget.reset();
        let mut length = self.read_header().await?;
        let prefix = self.read_payload(length.min(SCANNED_MAX)).await?;
        let mut remaining = length.saturating_sub(SCANNED_MAX) as usize;
        loop {
            while remaining > 0 {
                self.budget.reset();
                let count = self.stream.fill_buf().await?.len().min(remaining);
                if count == 0 {
                    return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
                }
                self.stream.consume(count);
                remaining -= count;
            }
            if length < PACKET_MAX - 1 {
                return Ok(prefix);
            }
            length = self.read_header().await?;
            remaining = length as usize;
        }
    }

    async fn read_payload(&mut self, length: u32) -> Result<Vec<u8>> {
        let mut packet = Vec::new();
        // Allocate only for the bytes that actually arrive.
        (&mut self.stream).take(length.into()).read_to_end(&mut packet).await?;
        if packet.len() < length as usize {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        match *packet {
            [ERR_PACKET, low, high, ref message @ ..] => {
                let code = ErrorCode(u16::from_le_bytes([low, high]));
                debug!("the server returned {code}: {:?}", String::from_utf8_lossy(message));
                Err(WireError::Server(code))
            }
            _ => Ok(packet),
        }
    }

    async fn write(&mut self, packet: &[u8]) -> Result<()> {
        let bytes = frame(self.sequence_id, packet)?;
        self.sequence_id = self.sequence_id.wrapping_add(1);
        self.stream.write_all(&bytes).await?;
        Ok(self.stream.flush().await?)
    }
}

/// Prepends the packet header to a payload.
pub(super) fn frame(sequence: u8, payload: &[u8]) -> Result<Vec<u8>> {
    let length = u32::try_from(payload.len()).ok().filter(|length| *length < PACKET_MAX - 1);
    let [low, middle, high, _] = length.ok_or(WireError::Protocol)?.to_le_bytes();
    Ok([&[low, middle, high, sequence], payload].concat())
}

fn is_eof(packet: &[u8]) -> bool {
    packet.first() == Some(&EOF_PACKET) && packet.len() <= EOF_PACKET_MAX
}

fn parse_greeting(greeting: &[u8]) -> Option<Greeting> {
    let mut rest = Reader(greeting.strip_prefix(&[10])?);
    rest.nul_terminated_string();
    let id = u32::from_le_bytes(rest.bytes(4)?.try_into().ok()?);
    let mut challenge = rest.bytes(8)?.to_vec();
    // A filler byte, the capability flags, the character set, the status flags and the challenge length.
    let [_, low, high, ..] = *rest.bytes(19)? else { return None };
    challenge.extend(rest.bytes(12)?);
    Some(Greeting { id, challenge, has_tls: u32::from_le_bytes([low, high, 0, 0]) & CLIENT_SSL != 0 })
}

/// Classifies a TLS error: an invalid certificate is a refusal, a closed connection is not.
fn classify_tls_error(error: io::Error) -> WireError {
    let is_certificate_error = matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::Other);
    if is_certificate_error { WireError::Tls(tls::explain(&error)) } else { WireError::Connection(error) }
}

/// A cursor over the unread part of a packet.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        let (found, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(found)
    }

    fn nul_terminated_string(&mut self) -> String {
        let end = self.0.iter().position(|byte| *byte == 0).unwrap_or(self.0.len());
        let found = self.bytes(end).unwrap_or_default();
        self.bytes(1);
        String::from_utf8_lossy(found).into_owned()
    }

    /// Reads a length-encoded integer.
    fn length_encoded_int(&mut self) -> Option<u64> {
        let count = match *self.bytes(1)? {
            [small @ ..=0xfa] => return Some(small.into()),
            [0xfc] => 2,
            [0xfd] => 3,
            [0xfe] => 8,
            _ => return None,
        };
        let mut number = [0; 8];
        number.get_mut(..count)?.copy_from_slice(self.bytes(count)?);
        Some(u64::from_le_bytes(number))
    }

    /// Reads a length-encoded string. Returns `Some(None)` for NULL.
    fn length_encoded_string(&mut self) -> Option<Option<String>> {
        if self.0.first() == Some(&LOCAL_INFILE_OR_NULL) {
            self.bytes(1);
            return Some(None);
        }
        let length = usize::try_from(self.length_encoded_int()?).ok()?;
        Some(Some(String::from_utf8_lossy(self.bytes(length)?).into_owned()))
    }

    /// Like [`Self::length_encoded_string`], for a packet that may be truncated.
    fn truncated_string(&mut self) -> Option<String> {
        if self.0.first() == Some(&LOCAL_INFILE_OR_NULL) {
            self.bytes(1);
            return None;
        }
        let length = usize::try_from(self.length_encoded_int()?).ok()?.min(self.0.len());
        Some(String::from_utf8_lossy(self.bytes(length)?).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use tokio::io::duplex;

    use super::*;

    /// Returns a connection to a mock server that sends `packets`.
    fn server(packets: Vec<Vec<u8>>) -> impl AsyncRead + AsyncWrite + Unpin {
        let (client, mut server) = duplex(1 << 16);
        tokio::spawn(async move {
            for (number, packet) in (0..=u8::MAX).cycle().zip(packets) {
                let length = u32::try_from(packet.len()).unwrap().to_le_bytes();
                let sent = [&length[..3], &[number], &packet].concat();
                if server.write_all(&sent).await.is_err() {
                    return;
                }
            }
            // The client may still write.
            let _ = server.read_to_end(&mut Vec::new()).await;
        });
        client
    }

    async fn open(packets: Vec<Vec<u8>>, password: &str) -> Result<Session> {
        Session::open(server(packets), Dialect::Mariadb, Account { user: "xbeat", password, tls: None }).await
    }

    fn greeting() -> Vec<u8> {
        let rest = [&7_u32.to_le_bytes()[..], b"12345678", &[0; 19], b"123456789012\0", b"plugin\0"].concat();
        [b"\x0a10.11.19-MariaDB\0".to_vec(), rest].concat()
    }

    fn column(name: &str) -> Vec<u8> {
        let length = u8::try_from(name.len()).unwrap();
        [&[3], &b"def"[..], &[0, 0, 0, length], name.as_bytes(), &[0, 12]].concat()
    }

    #[tokio::test]
    async fn row_values_are_read_by_column_name() {
        let ok = vec![OK_PACKET, 0, 0, 2, 0, 0, 0];
        let end = vec![EOF_PACKET, 0, 0, 2, 0];
        let row = vec![1, b'1', LOCAL_INFILE_OR_NULL];
        let response = vec![
            greeting(),
            ok.clone(),
            ok.clone(),
            ok,
            vec![2],
            column("one"),
            column("none"),
            end.clone(),
            row,
            end,
        ];
        let mut session = open(response, "x").await.unwrap();
        let row = session.row("SELECT 1 AS one, NULL AS none").await.unwrap();
        assert_eq!((session.id, row.number("One"), row.text("none")), (7, Some(1), ""));
        assert!(row.is_on("one") && !row.is_on("none"));
    }

    #[tokio::test]
    async fn scan_truncates_a_row_that_spans_packets() {
        let ok = vec![OK_PACKET, 0, 0, 2, 0, 0, 0];
        let end = vec![EOF_PACKET, 0, 0, 2, 0];
        let mut huge = [&[1, b'1', 0xfe][..], &20_000_000_u64.to_le_bytes()].concat();
        huge.resize(PACKET_MAX as usize - 1, b'x');
        let rows = [huge, vec![b'x'; 99], vec![1, b'2', 1, b'y'], end.clone()];
        let header = [greeting(), ok.clone(), ok.clone(), ok, vec![2], column("pos"), column("info"), end];
        let mut session = open(header.into_iter().chain(rows).collect(), "x").await.unwrap();
        let mut found = Vec::new();
        let visit = |row: Row| found.push((row.number::<u8>("pos"), row.text("info").len()));
        session.scan(Duration::from_secs(120), "SHOW RELAYLOG EVENTS", visit).await.unwrap();
        assert_eq!(found, [(Some(1), SCANNED_MAX as usize - 11), (Some(2), 1)]);
    }

    #[tokio::test]
    async fn a_small_reply_cannot_take_much_memory() {
        let ok = vec![OK_PACKET, 0, 0, 2, 0, 0, 0];
        let end = vec![EOF_PACKET, 0, 0, 2, 0];
        let header = vec![greeting(), ok.clone(), ok.clone(), ok, vec![200]];
        let columns = [header, vec![column(&"x".repeat(250)); 200], vec![end.clone()]].concat();
        let rows = async |count: usize| {
            let reply =
                [columns.clone(), vec![vec![LOCAL_INFILE_OR_NULL; 200]; count], vec![end.clone()]].concat();
            open(reply, "x").await.unwrap().rows_with_timeout(Duration::from_secs(120), "SELECT").await
        };
        let few = rows(2).await.unwrap();
        assert!(Rc::ptr_eq(&few[0].names, &few[1].names), "each row has its own names");
        assert_matches!(rows(10_000).await, Err(WireError::TooLarge));
    }

    #[test]
    fn each_read_only_mode_of_mariadb_12_is_on() {
        for (value, expected) in [("OFF", false), ("ON", true), ("NO_LOCK", true), ("NO_LOCK_NO_ADMIN", true)]
        {
            let row = Row { names: ["a".to_owned()].into(), values: [Some(value.to_owned())].into() };
            assert_eq!(row.is_on("a"), expected, "{value}");
        }
    }

    #[tokio::test]
    async fn an_error_has_the_number_and_none_of_the_text() {
        let refused = [&[ERR_PACKET, 0x10, 0x04][..], b"#08004secret"].concat();
        let error = open(vec![refused], "x").await.err().unwrap();
        assert_eq!(error.to_string(), "error 1040, too many connections");
        assert!(error.is_refusal());

        for malformed in [vec![], vec![10], vec![9; 100], vec![LOCAL_INFILE_OR_NULL]] {
            let error = open(vec![malformed.clone()], "").await.err();
            assert_matches!(error, Some(WireError::Protocol), "{malformed:?} {error:?}");
        }
    }

    #[tokio::test]
    async fn cleartext_password_is_never_sent_without_tls() {
        let cleartext_request = [&[EOF_PACKET][..], b"mysql_clear_password\0"].concat();
        let error = open(vec![greeting(), cleartext_request], "x").await.err();
        assert_matches!(error, Some(WireError::UnsupportedAuthPlugin), "{error:?}");
        let error =
            open(vec![greeting(), vec![AUTH_MORE_DATA, PERFORM_FULL_AUTHENTICATION]], "x").await.err();
        assert_matches!(error, Some(WireError::CleartextPassword), "{error:?}");
    }

    /// Returns a server's packets for a login and a result with one value in the column `name`.
    fn conversation(value: &str) -> Vec<Vec<u8>> {
        let ok = vec![OK_PACKET, 0, 0, 2, 0, 0, 0];
        let end = vec![EOF_PACKET, 0, 0, 2, 0];
        let length = match u16::try_from(value.len()).unwrap().to_le_bytes() {
            [short @ ..=0xfa, 0] => vec![short],
            [low, high] => vec![0xfc, low, high],
        };
        let row = [&length, value.as_bytes()].concat();
        vec![greeting(), ok.clone(), ok.clone(), ok, vec![1], column("name"), end.clone(), row, end]
    }

    fn query(packets: Vec<Vec<u8>>) -> Result<Vec<Row>> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.unwrap().block_on(async { open(packets, "x").await?.rows("SELECT").await })
    }

    proptest! {
        #[test]
        fn a_truncated_packet_never_gives_another_value(value in ".{1,300}", packet in 0..8_usize, length in 0..16_usize) {
            let mut packets = conversation(&value);
            let rows = query(packets.clone()).unwrap();
            prop_assert_eq!(rows[0].text("name"), &value);
            packets[packet].truncate(length);
            if let Ok(found) = query(packets) {
                prop_assert_eq!(found, rows);
            }
        }

        #[test]
        fn any_packet_ends_in_an_error_or_a_bounded_result(
            packet in 0..8_usize,
            bytes in vec(prop_oneof![0..5_u8, 0xfa..=0xff_u8, any::<u8>()], 0..60),
        ) {
            let mut packets = conversation("value");
            packets[packet] = bytes;
            prop_assert!(query(packets).unwrap_or_default().len() <= 1);
        }
    }
}
