//! Serves `/metrics` over HTTP/1.1, with one request per connection. The number, size and duration of
//! connections are limited.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::control::socket::{ACCEPT_BACKOFF, Query};

const CONNECTIONS_MAX: usize = 16;
/// Maximum size of a request's header section, in bytes.
const HEAD_MAX: u64 = 8192;
/// Maximum lifetime of a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between attempts to bind a port that is in use.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(1);
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PLAIN: &str = "text/plain; charset=utf-8";

/// Binds `address`, retrying for as long as the port is in use. Another process may have taken it while this
/// agent restarted.
pub(in crate::control) async fn listen(address: SocketAddr) -> TcpListener {
    let mut failed = false;
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => {
                info!("metrics are served on http://{address}/metrics");
                return listener;
            }
            Err(error) if !failed => {
                warn!("cannot serve metrics on {address}: {error}; retrying every second");
                failed = true;
            }
            Err(_) => {}
        }
        tokio::time::sleep(BIND_RETRY_INTERVAL).await;
    }
}

/// Accepts connections for as long as the agent runs. At the limit, a new connection evicts the oldest. A
/// scrape takes milliseconds, so slow clients cannot lock it out.
pub(in crate::control) async fn serve(listener: TcpListener, queries: mpsc::Sender<Query>) {
    let mut connections: VecDeque<AbortHandle> = VecDeque::with_capacity(CONNECTIONS_MAX);
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        connections.retain(|connection| !connection.is_finished());
        if connections.len() == CONNECTIONS_MAX
            && let Some(oldest) = connections.pop_front()
        {
            oldest.abort();
        }
        let queries = queries.clone();
        let task = tokio::spawn(async move {
            if let Ok(Err(error)) = timeout(CONNECTION_TIMEOUT, serve_client(stream, &queries)).await {
                tracing::debug!("a client of /metrics: {error}");
            }
        });
        connections.push_back(task.abort_handle());
    }
}

async fn serve_client(stream: TcpStream, queries: &mpsc::Sender<Query>) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let request = read_request(&mut stream).await.unwrap_or_default();
    let parts: Vec<&str> = request.split(' ').collect();
    let (status, content_type, body) = match parts[..] {
        ["GET", path, "HTTP/1.1" | "HTTP/1.0"] if path.split('?').next() == Some("/metrics") => {
            let shutting_down = || io::Error::other("the agent is shutting down");
            let (reply, page) = oneshot::channel();
            queries.send(Query::Metrics(reply)).await.map_err(|_| shutting_down())?;
            ("200 OK", OPEN_METRICS, page.await.map_err(|_| shutting_down())?)
        }
        ["GET", _, "HTTP/1.1" | "HTTP/1.0"] => ("404 Not Found", PLAIN, "only /metrics is here\n".to_owned()),
        [_, _, "HTTP/1.1" | "HTTP/1.0"] => {
            ("405 Method Not Allowed", PLAIN, "only GET is possible\n".to_owned())
        }
        _ => ("400 Bad Request", PLAIN, "this is not an HTTP request\n".to_owned()),
    };
    let length = body.len();
    let response = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    );
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await
}

/// Returns the request line, or `None` if the header section does not end within [`HEAD_MAX`] bytes.
async fn read_request(stream: &mut BufReader<TcpStream>) -> Option<String> {
    let mut lines = stream.take(HEAD_MAX).lines();
    let first = lines.next_line().await.ok()??;
    while !lines.next_line().await.ok()??.is_empty() {}
    Some(first)
}
