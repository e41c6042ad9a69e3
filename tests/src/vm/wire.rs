//! The network between the machines: what one sends is handed to the others at once, and dropped where nobody takes it, as
//! on a wire. QEMU's own way from machine to machine waits for a machine that is booting, as busily as it can.

use std::io::ErrorKind;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::config::Node;
use super::machine::PRIORITY;
use super::protocol::DRIVERS;
use crate::lab::worker::{Stop, Workers};

/// More than a frame of any kind.
const FRAME_MAX: usize = 1 << 16;
/// Between two looks whether it is over.
const LOOK: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub struct Wire(#[expect(dead_code, reason = "its threads end with it")] Workers);

impl Wire {
    /// Starts it; its ends, `NODE.wire`, are there when this returns, and the machines' own are `NODE.card` and
    /// `NODE.second`.
    pub fn start(directory: &Path) -> Result<Self> {
        let mut workers = Workers::default();
        for node in Node::ALL {
            let from = directory.join(format!("{}.wire", node.name()));
            let others = Node::ALL.into_iter().filter(|other| *other != node);
            let ends = |other: Node| {
                ["card", "second", DRIVERS[0], DRIVERS[1]]
                    .map(|end| directory.join(format!("{}.{end}", other.name())))
            };
            let others = others.flat_map(ends).collect::<Vec<_>>();
            let socket =
                UnixDatagram::bind(&from).with_context(|| format!("cannot make {}", from.display()))?;
            socket.set_read_timeout(Some(LOOK))?;
            let out = UnixDatagram::unbound()?;
            out.set_nonblocking(true)?;
            workers.start("wire", PRIORITY + 1, move |stop| carry(&socket, &out, &others, stop))?;
        }
        Ok(Self(workers))
    }
}

fn carry(socket: &UnixDatagram, out: &UnixDatagram, others: &[PathBuf], stop: &Stop) {
    let mut frame = vec![0; FRAME_MAX];
    while !stop.is_set() {
        match socket.recv(&mut frame) {
            Ok(length) => {
                for other in others {
                    // A machine that is not there, or takes nothing now, loses it.
                    let _ = out.send_to(frame.get(..length).unwrap_or_default(), other);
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

    use super::Wire;

    #[test]
    fn frames_reach_the_other_machines_and_one_that_takes_nothing_holds_nobody_up() {
        let directory = std::env::temp_dir().join(format!("xbeat-wire-{}", std::process::id()));
        std::fs::create_dir_all(&directory).unwrap();
        let wire = Wire::start(&directory).unwrap();
        let card = |name: &str| UnixDatagram::bind(directory.join(format!("{name}.card"))).unwrap();
        let (alpha, beta) = (card("alpha"), card("beta"));
        let mut frame = [0; 100];
        alpha.send_to(b"to beta", directory.join("alpha.wire")).unwrap();
        beta.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        assert_eq!(beta.recv(&mut frame).unwrap(), 7);
        // Nobody reads: more than any queue holds is taken all the same.
        alpha.set_write_timeout(Some(Duration::from_secs(10))).unwrap();
        for _ in 0..2000 {
            alpha.send_to(b"lost", directory.join("alpha.wire")).unwrap();
        }
        beta.send_to(b"to alpha", directory.join("beta.wire")).unwrap();
        alpha.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        assert_eq!(alpha.recv(&mut frame).unwrap(), 8);
        drop(wire);
        std::fs::remove_dir_all(&directory).unwrap();
    }
}
