//! Serves the web page over HTTP/1.1, with limits on the number, size and duration of connections. It is
//! read-only, and its headers keep other sites from reading the data.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HOST, HeaderName, HeaderValue};
use hyper::http::uri::Authority;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::task::AbortHandle;

use crate::web::poller::Poller;

const MAX_CONNECTIONS: usize = 64;
/// Maximum size of a request's head, in bytes.
const HEAD_MAX: usize = 16_384;
/// Timeout for a request's head. The page polls once per second.
const HEADER_TIMEOUT: Duration = Duration::from_secs(15);
/// Delay after a failed accept, so that file descriptors can become free.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// The path that the page polls: `state?has=TAG`.
const STATE: &str = "/state";

const TEXT: &str = "text/plain; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const IMAGE: &str = "image/svg+xml";
/// All static resources of the page: path, content type and body.
const FILES: [(&str, &str, &str); 9] = [
    ("/", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("/style.css", "text/css; charset=utf-8", include_str!("page/style.css")),
    ("/main.js", SCRIPT, include_str!("page/main.js")),
    ("/draw.js", SCRIPT, include_str!("page/draw.js")),
    ("/time.js", SCRIPT, include_str!("page/time.js")),
    ("/good.svg", IMAGE, include_str!("page/good.svg")),
    ("/doubt.svg", IMAGE, include_str!("page/doubt.svg")),
    ("/bad.svg", IMAGE, include_str!("page/bad.svg")),
    ("/unknown.svg", IMAGE, include_str!("page/unknown.svg")),
];
/// Security headers of every response. They allow scripts, styles and images only from this origin, and
/// forbid framing.
const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    ("cross-origin-resource-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
];

type HttpResponse = Response<Full<Bytes>>;

/// The scope of the listening address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Exposure {
    /// Only this machine. The `Host` header is checked to prevent DNS rebinding.
    Loopback,
    Network,
}

/// Serves requests until the process exits.
pub(super) fn run(listener: TcpListener, poller: Poller) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let is_local = listener.local_addr()?.ip().is_loopback();
    let exposure = if is_local { Exposure::Loopback } else { Exposure::Network };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { serve(tokio::net::TcpListener::from_std(listener)?, exposure, poller).await })
}

/// Accepts connections. At the limit, a new connection replaces the oldest, so that slow clients cannot lock
/// out others. A browser whose connection was closed reconnects.
async fn serve(listener: tokio::net::TcpListener, exposure: Exposure, poller: Poller) -> io::Result<()> {
    let poller = Arc::new(poller);
    let mut connections: VecDeque<AbortHandle> = VecDeque::with_capacity(MAX_CONNECTIONS);
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        connections.retain(|connection| !connection.is_finished());
        if connections.len() == MAX_CONNECTIONS
            && let Some(oldest) = connections.pop_front()
        {
            oldest.abort();
        }
        let poller = Arc::clone(&poller);
        let service = service_fn(move |request| {
            let poller = Arc::clone(&poller);
            async move { Ok::<_, !>(respond(&request, exposure, &poller).await) }
        });
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(HEAD_MAX);
        let connection = http.serve_connection(TokioIo::new(stream), service);
        // A client that disconnects is not an error.
        let task = tokio::spawn(async { drop(connection.await) });
        connections.push_back(task.abort_handle());
    }
}

async fn respond<B: Sync>(request: &Request<B>, exposure: Exposure, poller: &Poller) -> HttpResponse {
    let path = request.uri().path();
    let file = FILES.iter().find(|(name, _, _)| *name == path);
    if exposure == Exposure::Loopback && !has_loopback_host(request) {
        let help =
            "This page is only for http://localhost. A proxy in front of it must send `Host: localhost`.\n";
        text_response(StatusCode::MISDIRECTED_REQUEST, help)
    } else if request.method() != Method::GET {
        let mut response = text_response(StatusCode::METHOD_NOT_ALLOWED, "Only GET is possible.\n");
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
        response
    } else if let Some((_, content_type, body)) = file {
        new_response(StatusCode::OK, content_type, *body)
    } else if path == STATE {
        let known_tag = request.uri().query().and_then(|query| query.strip_prefix("has="));
        match poller.state_json(known_tag).await {
            Ok(json) => new_response(StatusCode::OK, "application/json", json),
            Err(error) => text_response(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
        }
    } else {
        text_response(StatusCode::NOT_FOUND, "There is only one page here: /\n")
    }
}

fn has_loopback_host<B>(request: &Request<B>) -> bool {
    let host = request.headers().get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    host.is_some_and(|host| {
        let name = host.host().trim_start_matches('[').trim_end_matches(']');
        name.eq_ignore_ascii_case("localhost") || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    })
}

fn text_response(status: StatusCode, body: impl Into<Bytes>) -> HttpResponse {
    new_response(status, TEXT, body)
}

fn new_response(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> HttpResponse {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    // A cached copy would show a stale state of the cluster.
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    for (name, value) in HEADERS {
        headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::io::{Read as _, Write as _};
    use std::net::TcpStream;
    use std::path::PathBuf;
    use std::thread;

    use super::*;
    use crate::web::source::Source;

    async fn status(exposure: Exposure, method: &str, path: &str, host: &str) -> u16 {
        let poller = Poller::start(Source::Agent(PathBuf::new())).unwrap();
        let request = Request::builder().method(method).uri(path).header(HOST, host).body(()).unwrap();
        let response = respond(&request, exposure, &poller).await;
        assert_eq!(response.headers()["x-content-type-options"], "nosniff");
        response.status().as_u16()
    }

    #[tokio::test]
    async fn only_the_page_can_be_read_and_nothing_written() {
        for (method, path, host, expected) in [
            ("GET", "/", "localhost:9695", 200),
            ("GET", "/", "127.0.0.1", 200),
            ("GET", "/", "[::1]:9695", 200),
            ("GET", "/state?has=1", "LOCALHOST", 200),
            ("GET", "/", "", 421),
            ("GET", "/", "localhost.example.org", 421),
            ("GET", "/state", "10.0.0.1:9695", 421),
            ("POST", "/state", "localhost", 405),
            ("HEAD", "/", "localhost", 405),
            ("GET", "/../etc/passwd", "localhost", 404),
            ("GET", "/index.html", "localhost", 404),
        ] {
            assert_eq!(
                status(Exposure::Loopback, method, path, host).await,
                expected,
                "{method} {path} {host}"
            );
        }
        assert_eq!(status(Exposure::Network, "GET", "/", "alpha.example.org").await, 200);
    }

    /// Also tests that an endless request head is rejected.
    #[test]
    fn slow_clients_do_not_lock_out_others() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let poller = Poller::start(Source::Agent(PathBuf::new())).unwrap();
        thread::spawn(move || run(listener, poller));
        let connect = || TcpStream::connect(address).unwrap();
        let send = |stream: &mut TcpStream, request: &str| {
            // The server may close the connection before it has read everything.
            let _ = stream.write_all(request.as_bytes());
            let mut response = String::new();
            let _ = stream.read_to_string(&mut response);
            response
        };
        let mut slow: Vec<TcpStream> = (0..MAX_CONNECTIONS).map(|_| connect()).collect();
        let page = send(&mut connect(), "GET / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        assert!(page.starts_with("HTTP/1.1 200 OK\r\n") && page.contains("</html>"), "{page}");
        // The oldest connection was closed.
        slow[0].set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        assert_eq!(slow[0].read(&mut [0]).unwrap(), 0);
        let long = format!("GET / HTTP/1.1\r\nHost: localhost\r\nX: {}", "x".repeat(2 * HEAD_MAX));
        let refusal = send(&mut connect(), &long);
        assert!(refusal.starts_with("HTTP/1.1 431 "), "{refusal}");
    }
}
