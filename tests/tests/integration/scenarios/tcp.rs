//! TCP clients of the real service: one that opens a connection for each request, and one that keeps it.

use std::fs::File;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use agent_tests::lab::clock;
use agent_tests::lab::connections::Request;
use agent_tests::lab::netns::Netns;
use agent_tests::lab::postgresql::{TABLE, USER};
use agent_tests::lab::worker::Workers;
use anyhow::{Result, ensure};
use nix::sched::{CloneFlags, setns};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_postgres::{Config, NoTls};

pub(super) const INTERVAL: Duration = Duration::from_millis(100);
/// A new connection fails before the kernel would send its SYN again.
pub(super) const NEW_TIMEOUT: Duration = Duration::from_millis(900);
/// Time after which a client gives up a connection that nobody resets.
pub(super) const ESTABLISHED_TIMEOUT: Duration = Duration::from_secs(15);
/// Short, so that an attempt during an outage does not prolong it.
const RECONNECT_TIMEOUT: Duration = Duration::from_millis(200);
/// Below the agents, and above all normal threads.
const PRIORITY: i32 = 45;

#[derive(Clone, Copy)]
pub(super) enum Server {
    Http(SocketAddr),
    Postgresql(SocketAddr),
}

type Log = Arc<Mutex<Vec<Request>>>;

pub(super) struct TcpClient {
    log: Log,
    _workers: Workers,
}

impl TcpClient {
    /// Opens a connection at every interval, without waiting for the earlier ones.
    pub(super) fn with_new_connections(host: &Netns, server: Server) -> Result<Self> {
        Self::start(host, move |log| async move {
            loop {
                let log = Arc::clone(&log);
                tokio::spawn(async move {
                    let request = async { Session::open(server, NEW_TIMEOUT).await?.request().await };
                    record(&log, NEW_TIMEOUT, request).await
                });
                sleep(INTERVAL).await;
            }
        })
    }

    /// Keeps a connection until it breaks. Each failed request is a broken connection.
    pub(super) fn with_one_connection(host: &Netns, server: Server) -> Result<Self> {
        Self::start(host, move |log| async move {
            loop {
                if let Ok(Ok(mut session)) =
                    timeout(NEW_TIMEOUT, Session::open(server, RECONNECT_TIMEOUT)).await
                {
                    while record(&log, ESTABLISHED_TIMEOUT, session.request()).await == Some(Next::Reuse) {
                        sleep(INTERVAL).await;
                    }
                }
                sleep(INTERVAL).await;
            }
        })
    }

    fn start<F: Future<Output = ()> + Send + 'static>(
        host: &Netns,
        work: impl FnOnce(Log) -> F,
    ) -> Result<Self> {
        let namespace = File::open(host.path())?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let log = Log::default();
        runtime.spawn(work(Arc::clone(&log)));
        let mut workers = Workers::default();
        workers.start("tcp", PRIORITY, move |stop| {
            setns(namespace, CloneFlags::CLONE_NEWNET).expect("cannot enter the client's namespace");
            runtime.block_on(async {
                while !stop.is_set() {
                    sleep(INTERVAL).await;
                }
            });
        })?;
        Ok(Self { log, _workers: workers })
    }

    /// Returns the finished requests, in sending order.
    pub(super) fn requests(&self) -> Vec<Request> {
        self.log.lock().unwrap().clone()
    }
}

async fn record(log: &Log, limit: Duration, request: impl Future<Output = Result<Next>>) -> Option<Next> {
    let sent_ns = clock::now_ns();
    let next = timeout(limit, request).await.ok().and_then(Result::ok);
    let mut log = log.lock().unwrap();
    let index = log.partition_point(|request| request.sent_ns < sent_ns);
    log.insert(index, Request { sent_ns, answered_ns: next.map(|_| clock::now_ns()) });
    next
}

/// What the server expects after a response.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    Reuse,
    Close,
}

enum Session {
    Http(TcpStream),
    Postgresql { client: tokio_postgres::Client, _connection: JoinSet<Result<(), tokio_postgres::Error>> },
}

impl Session {
    async fn open(server: Server, connect_timeout: Duration) -> Result<Self> {
        let (Server::Http(address) | Server::Postgresql(address)) = server;
        let stream = timeout(connect_timeout, TcpStream::connect(address)).await??;
        stream.set_nodelay(true)?;
        Ok(match server {
            Server::Http(_) => Self::Http(stream),
            Server::Postgresql(_) => {
                let (client, connection) =
                    Config::new().user(USER).dbname("postgres").connect_raw(stream, NoTls).await?;
                Self::Postgresql { client, _connection: JoinSet::from_iter([connection]) }
            }
        })
    }

    /// Gets a page, or commits a row.
    async fn request(&mut self) -> Result<Next> {
        match self {
            Self::Http(stream) => {
                stream.write_all(b"HEAD / HTTP/1.1\r\nHost: web\r\n\r\n").await?;
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    ensure!(stream.read_buf(&mut head).await? > 0, "the connection has ended");
                }
                let head = String::from_utf8(head)?.to_lowercase();
                ensure!(head.starts_with("http/1.1 200"), "{head}");
                Ok(if head.contains("connection: close") { Next::Close } else { Next::Reuse })
            }
            Self::Postgresql { client, .. } => {
                client.batch_execute(&format!("INSERT INTO {TABLE} VALUES ({})", clock::now_ns())).await?;
                Ok(Next::Reuse)
            }
        }
    }
}
