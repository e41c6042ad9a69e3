//! An HTTP application with slow requests: `/work` takes 50 ms, `/download` three seconds, and a request body is
//! read to its end.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv6Addr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use nix::sys::socket::{setsockopt, sockopt};
use nix::sys::time::TimeVal;

use super::clock;
use super::netns::Netns;
use super::worker::Workers;

const STEP: Duration = Duration::from_millis(50);
const CHUNK: [u8; 10_000] = [b'x'; 10_000];
const DOWNLOAD_CHUNKS: usize = 60;
pub const DOWNLOAD_BYTES: usize = DOWNLOAD_CHUNKS * CHUNK.len();
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Serves port 80 on all addresses of a host, until the result is dropped.
pub fn start(host: &Netns) -> Result<Workers> {
    let listener = host.run(|| Ok(TcpListener::bind((Ipv6Addr::UNSPECIFIED, 80))?))?;
    setsockopt(&listener, sockopt::ReceiveTimeout, &TimeVal::new(0, 100_000))?;
    let mut workers = Workers::default();
    workers.start("http", 0, move |stop| {
        for client in listener.incoming().take_while(|_| !stop.is_set()).flatten() {
            // The client reports a failure.
            thread::spawn(move || respond(&client));
        }
    })?;
    Ok(workers)
}

fn respond(mut client: &TcpStream) -> Result<()> {
    client.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    let mut reader = BufReader::new(client);
    let lines = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let head: Vec<String> = lines.map(|line| line.to_lowercase()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    io::copy(&mut reader.take(length.unwrap_or(0)), &mut io::sink())?;
    let chunks = match head.first().and_then(|line| line.split(' ').nth(1)) {
        Some("/download") => DOWNLOAD_CHUNKS,
        Some("/work") => 1,
        _ => 0,
    };
    let head =
        format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", chunks * CHUNK.len());
    client.write_all(head.as_bytes())?;
    for _ in 0..chunks {
        clock::pause(STEP)?;
        client.write_all(&CHUNK)?;
    }
    Ok(())
}
