//! An Ethernet hub between the virtual machines: forwards each frame to all others at once, and drops it
//! where it cannot be delivered.
//!
//! QEMU's own socket backend would busy-wait for a machine that is booting.

use std::io::ErrorKind;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::config::Node;
use super::machine::PRIORITY;
use super::protocol::DRIVERS;
use crate::lab::frame;
use crate::lab::worker::{Stop, Workers};

/// Larger than any frame.
const FRAME_MAX: usize = 1 << 16;
/// Interval at which a thread checks whether it should stop.
const STOP_POLL: Duration = Duration::from_millis(100);

/// The name of the port for a client on the host.
pub const CLIENT: &str = "client";

/// The paths on which heartbeats are dropped, by the names of sender and receiver.
type Blocked = Mutex<Vec<(&'static str, &'static str)>>;

#[derive(Debug)]
pub struct Hub {
    blocked: Arc<Blocked>,
    _workers: Workers,
}

/// The way from one port to one NIC. Each has its own socket, because the frames that wait for a paused
/// machine fill the sender's buffer.
struct Output {
    ports: (&'static str, &'static str),
    socket: UnixDatagram,
    nic: PathBuf,
}

impl Hub {
    /// Starts the hub. Its sockets, `NODE.wire`, exist when this returns. Those of the machines are
    /// `NODE.card`, `NODE.second`, and one for each additional driver.
    pub fn start(directory: &Path) -> Result<Self> {
        let mut workers = Workers::default();
        let blocked = Arc::<Blocked>::default();
        let ports = Node::ALL.map(Node::name).into_iter().chain([CLIENT]);
        for from in ports.clone() {
            let mut outputs = Vec::new();
            for to in ports.clone().filter(|to| *to != from) {
                for end in ["card", "second", DRIVERS[0], DRIVERS[1]] {
                    let socket = UnixDatagram::unbound()?;
                    socket.set_nonblocking(true)?;
                    outputs.push(Output {
                        ports: (from, to),
                        socket,
                        nic: directory.join(format!("{to}.{end}")),
                    });
                }
            }
            let wire = directory.join(format!("{from}.wire"));
            let socket =
                UnixDatagram::bind(&wire).with_context(|| format!("cannot create {}", wire.display()))?;
            socket.set_read_timeout(Some(STOP_POLL))?;
            let blocked = Arc::clone(&blocked);
            workers.start("wire", PRIORITY + 1, move |stop| forward(&socket, &outputs, &blocked, stop))?;
        }
        Ok(Self { blocked, _workers: workers })
    }

    /// Drops the heartbeats on exactly these paths, each from a sender to a receiver.
    pub fn block_heartbeats(&self, paths: &[(Node, Node)]) {
        let names = paths.iter().map(|(from, to)| (from.name(), to.name())).collect();
        *self.blocked.lock().unwrap_or_else(PoisonError::into_inner) = names;
    }
}

fn forward(socket: &UnixDatagram, outputs: &[Output], blocked: &Blocked, stop: &Stop) {
    let mut buffer = vec![0; FRAME_MAX];
    while !stop.is_set() {
        match socket.recv(&mut buffer) {
            Ok(length) => {
                let frame = buffer.get(..length).unwrap_or_default();
                let is_heartbeat = frame::kind(frame).is_any_heartbeat();
                let blocked = blocked.lock().unwrap_or_else(PoisonError::into_inner);
                for output in
                    outputs.iter().filter(|output| !(is_heartbeat && blocked.contains(&output.ports)))
                {
                    // The frame is lost if the machine is down, or its queue is full.
                    let _ = output.socket.send_to(frame, &output.nic);
                }
            }
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(_) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;
    use std::time::Duration;

    use super::Hub;

    #[test]
    fn frames_are_forwarded_and_a_full_receiver_does_not_block_the_hub() {
        let directory = std::env::temp_dir().join(format!("xbeat-wire-{}", std::process::id()));
        std::fs::create_dir_all(&directory).unwrap();
        let hub = Hub::start(&directory).unwrap();
        let nic = |name: &str| UnixDatagram::bind(directory.join(format!("{name}.card"))).unwrap();
        let (alpha, beta) = (nic("alpha"), nic("beta"));
        let mut frame = [0; 100];
        alpha.send_to(b"to beta", directory.join("alpha.wire")).unwrap();
        beta.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        assert_eq!(beta.recv(&mut frame).unwrap(), 7);
        // Beta does not read, but the hub must accept more frames than any queue holds.
        alpha.set_write_timeout(Some(Duration::from_secs(10))).unwrap();
        for _ in 0..2000 {
            alpha.send_to(b"lost", directory.join("alpha.wire")).unwrap();
        }
        beta.send_to(b"to alpha", directory.join("beta.wire")).unwrap();
        alpha.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        assert_eq!(alpha.recv(&mut frame).unwrap(), 8);
        drop(hub);
        std::fs::remove_dir_all(&directory).unwrap();
    }
}
