//! `cargo xtask demo --drain`: a switchover in the middle of a download, without `drain` and with it.
//!
//! The demo fails unless the first download breaks and the second completes.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use anyhow::{Result, ensure};

use super::screen::Screen;
use crate::clock::TIMEOUT;
use crate::cluster::Cluster;
use crate::config::{GROUP, Spec};
use crate::http_backend::{self, DOWNLOAD_BYTES};
use crate::nodes::Nodes as _;

/// The number of steps in which the progress is shown.
const PARTS: usize = 5;

pub fn run() -> Result<()> {
    let screen = Screen::new(false);
    screen.step("starting two nodes with a web server each, without `drain`");
    ensure!(!download_survives("", &screen)?, "the download has ended before the switchover");
    screen.step("the same with drain = \"30s\"");
    ensure!(download_survives("drain = \"30s\"\n", &screen)?, "the download has not survived");
    Ok(())
}

fn download_survives(setting: &str, screen: &Screen) -> Result<bool> {
    let mut cluster = Cluster::new(Spec { group: setting.to_owned(), ..Spec::default() })?;
    let _servers = [http_backend::start(cluster.host(0)?)?, http_backend::start(cluster.host(1)?)?];
    let old = cluster.start()?;
    let new = cluster.other(old);
    let mut body = request(&cluster)?;
    for part in 1..=PARTS {
        if let Err(error) = body.read_exact(&mut vec![0; DOWNLOAD_BYTES / PARTS]) {
            screen.bad(&format!("the download is broken: {error}"));
            return Ok(false);
        }
        screen.step(&format!("{} % downloaded from {}", 100 * part / PARTS, cluster.name(old)));
        if part == 1 {
            cluster.agent(old)?.cli(&["standby", GROUP, "--no-wait"])?;
            cluster.wait_service_from(new, TIMEOUT)?;
            screen.good(&format!("switchover: {} serves new clients", cluster.name(new)));
        }
    }
    drop(body);
    screen.good("the download is complete");
    cluster.wait_group(old, "the end of the drain", |group| *group.state == *"stopped")?;
    screen.text(&cluster.agent(old)?.cli(&["why", GROUP])?);
    Ok(true)
}

/// Requests the download, and returns its body.
fn request(cluster: &Cluster) -> Result<impl io::Read + use<>> {
    let address = cluster.address()?;
    let mut stream = cluster.host(cluster.spec().nodes)?.run(|| Ok(TcpStream::connect((address, 80))?))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET /download HTTP/1.0\r\n\r\n")?;
    let mut response = BufReader::new(stream);
    let has_body = response.by_ref().lines().map_while(Result::ok).any(|line| line.is_empty());
    ensure!(has_body, "the web server does not answer");
    Ok(response)
}
