//! Emulates serial cables with two pseudo terminals and a thread that copies bytes at the baud rate.
//!
//! A cable can be cut, corrupt bytes, apply flow control, and be unplugged. The device path stays the same
//! when the terminal behind it changes.

use std::fs::File;
use std::io;
use std::os::unix::fs::{OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use nix::fcntl::OFlag;
use nix::pty::{PtyMaster, grantpt, posix_openpt, ptsname_r, unlockpt};
use nix::sys::termios::{FlowArg, SetArg, cfmakeraw, tcflow, tcgetattr, tcsetattr};

use super::clock;
use super::worker::{Stop, Workers};

const STEP: Duration = Duration::from_millis(2);
/// Maximum backlog that the copying thread makes up for after it was late.
const CATCH_UP: Duration = Duration::from_millis(50);
/// Below the agents.
const PRIORITY: i32 = 30;
/// Bits per byte on the line, including the start and stop bits.
const BITS_PER_BYTE: u64 = 10;

/// The serial cabling of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SerialSpec {
    pub shape: Shape,
    pub baud: u32,
}

/// The topology of the cables.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shape {
    /// Each node is connected to the next.
    Chain,
    /// Each node is connected to the next, and the last to the first.
    Ring,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Side {
    /// The end at the node whose number the cable has.
    Near,
    /// The end at the next node.
    Far,
}

impl SerialSpec {
    /// Returns the number of cables that connect `nodes` nodes. Cable N starts at node N.
    pub fn cables(self, nodes: usize) -> usize {
        match self.shape {
            Shape::Chain => nodes.saturating_sub(1),
            Shape::Ring => nodes,
        }
    }

    /// Returns the devices of a node. The one to the next node comes first.
    pub fn devices(self, directory: &Path, node: usize, nodes: usize) -> Vec<PathBuf> {
        let cables = 0..self.cables(nodes);
        let near =
            cables.clone().filter(|cable| *cable == node).map(|cable| path(directory, cable, Side::Near));
        let far =
            cables.filter(|cable| (cable + 1) % nodes == node).map(|cable| path(directory, cable, Side::Far));
        near.chain(far).collect()
    }
}

fn path(directory: &Path, cable: usize, side: Side) -> PathBuf {
    directory.join(match side {
        Side::Near => format!("cable{cable}-near"),
        Side::Far => format!("cable{cable}-far"),
    })
}

#[derive(Debug)]
pub struct Cable {
    state: Arc<State>,
    _pump: Workers,
}

#[derive(Debug)]
struct State {
    ends: [End; 2],
    baud: u32,
    is_cut: AtomicBool,
    /// One in this many bytes is corrupted. 0 disables that.
    damage: AtomicU32,
}

#[derive(Debug)]
struct End {
    path: PathBuf,
    plugged: Mutex<Option<Terminal>>,
    delivered: AtomicU64,
}

/// A pseudo terminal. The agent opens the slave, and the copying thread has the master.
#[derive(Debug)]
struct Terminal {
    master: PtyMaster,
    /// Kept open, so that the terminal exists and stays in raw mode while no agent runs.
    slave: File,
}

impl Cable {
    /// Creates cable number `cable`, with its devices in `directory`.
    pub fn new(directory: &Path, cable: usize, baud: u32) -> Result<Self> {
        let end = |side| -> Result<End> {
            let path = path(directory, cable, side);
            let terminal = Terminal::new(&path)?;
            Ok(End { path, plugged: Mutex::new(Some(terminal)), delivered: AtomicU64::new(0) })
        };
        let state = Arc::new(State {
            ends: [end(Side::Near)?, end(Side::Far)?],
            baud,
            is_cut: AtomicBool::new(false),
            damage: AtomicU32::new(0),
        });
        let (pumped, mut pump) = (Arc::clone(&state), Workers::default());
        pump.start("cable", PRIORITY, move |stop| pumped.pump(stop))?;
        Ok(Self { state, _pump: pump })
    }

    /// Stops all data in both directions. The ends stay where they are.
    pub fn cut(&self) {
        self.state.is_cut.store(true, Ordering::Relaxed);
    }

    pub fn heal(&self) {
        self.state.is_cut.store(false, Ordering::Relaxed);
    }

    /// Corrupts one in `bytes` bytes from now on. 0 disables that.
    pub fn damage(&self, bytes: u32) {
        self.state.damage.store(bytes, Ordering::Relaxed);
    }

    pub fn inject(&self, side: Side, bytes: &[u8]) -> Result<()> {
        let plugged = self.end(side).lock();
        let terminal = plugged.as_ref().ok_or_else(|| anyhow!("that end is unplugged"))?;
        let taken = nix::unistd::write(&terminal.master, bytes).context("cannot write to the terminal")?;
        if taken != bytes.len() {
            return Err(anyhow!("the terminal took {taken} of {} bytes", bytes.len()));
        }
        Ok(())
    }

    /// Stops the agent's output at this end, as flow control does, or lets it continue.
    pub fn hold(&self, side: Side, held: bool) -> Result<()> {
        let plugged = self.end(side).lock();
        let terminal = plugged.as_ref().ok_or_else(|| anyhow!("that end is unplugged"))?;
        let action = if held { FlowArg::TCOOFF } else { FlowArg::TCOON };
        tcflow(&terminal.slave, action).context("cannot hold the terminal")
    }

    /// Removes the device: programs that have it open get a hangup, and its name disappears.
    pub fn unplug(&self, side: Side) {
        let end = self.end(side);
        *end.lock() = None;
        let _ = std::fs::remove_file(&end.path);
    }

    /// Adds the device again, as another terminal with the same name.
    pub fn plug(&self, side: Side) -> Result<()> {
        let end = self.end(side);
        *end.lock() = Some(Terminal::new(&end.path)?);
        Ok(())
    }

    /// Returns how many bytes have been delivered at an end.
    pub fn delivered(&self, side: Side) -> u64 {
        self.end(side).delivered.load(Ordering::Relaxed)
    }

    pub fn device(&self, side: Side) -> &Path {
        &self.end(side).path
    }

    fn end(&self, side: Side) -> &End {
        let [near, far] = &self.state.ends;
        match side {
            Side::Near => near,
            Side::Far => far,
        }
    }
}

impl End {
    fn lock(&self) -> MutexGuard<'_, Option<Terminal>> {
        self.plugged.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads what the agent at this end has written, as far as it fits into `bytes`.
    fn read(&self, bytes: &mut [u8]) -> usize {
        // This fails if the slave is not open, or if there is no data.
        self.lock().as_ref().map_or(0, |terminal| nix::unistd::read(&terminal.master, bytes).unwrap_or(0))
    }

    /// Writes bytes for the agent at this end. If the agent reads too slowly, they are lost, as on a line.
    fn write(&self, bytes: &[u8]) {
        if let Some(terminal) = self.lock().as_ref() {
            let taken = nix::unistd::write(&terminal.master, bytes).unwrap_or(0);
            self.delivered.fetch_add(taken as u64, Ordering::Relaxed);
        }
    }
}

impl State {
    fn pump(&self, stop: &Stop) {
        let [near, far] = &self.ends;
        let mut at_ns = clock::now_ns();
        let mut budget_ns = 0;
        let mut damaged = 0;
        while !stop.is_set() {
            clock::sleep_until(at_ns + clock::ns(STEP));
            let now_ns = clock::now_ns();
            budget_ns = (budget_ns + now_ns - at_ns).min(clock::ns(CATCH_UP));
            at_ns = now_ns;
            let byte_ns = BITS_PER_BYTE * 1_000_000_000 / u64::from(self.baud.max(1));
            let room = budget_ns / byte_ns;
            budget_ns -= room * byte_ns;
            for (from, to) in [(near, far), (far, near)] {
                let mut bytes = vec![0; usize::try_from(room).unwrap_or(0)];
                let length = from.read(&mut bytes);
                bytes.truncate(length);
                self.corrupt(&mut bytes, &mut damaged);
                if !self.is_cut.load(Ordering::Relaxed) && !bytes.is_empty() {
                    to.write(&bytes);
                }
            }
        }
    }

    fn corrupt(&self, bytes: &mut [u8], count: &mut u32) {
        let every = self.damage.load(Ordering::Relaxed);
        for byte in bytes.iter_mut().filter(|_| every > 0) {
            *count += 1;
            if *count >= every {
                *count = 0;
                *byte ^= 0x5a;
            }
        }
    }
}

impl Terminal {
    fn new(path: &Path) -> Result<Self> {
        let master = posix_openpt(OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK)
            .context("there are no pseudo terminals")?;
        grantpt(&master)?;
        unlockpt(&master)?;
        let name = ptsname_r(&master)?;
        let slave = File::options()
            .read(true)
            .write(true)
            .custom_flags(libc::O_NOCTTY | libc::O_CLOEXEC)
            .open(&name)?;
        let mut settings = tcgetattr(&slave)?;
        cfmakeraw(&mut settings);
        tcsetattr(&slave, SetArg::TCSANOW, &settings)?;
        match std::fs::remove_file(path) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).context("cannot replace the terminal's name"),
        }
        symlink(&name, path).context("cannot name the terminal")?;
        Ok(Self { master, slave })
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::{Read as _, Write as _};

    use super::{Cable, Side};
    use crate::clock;

    fn open(cable: &Cable, side: Side) -> File {
        File::options().read(true).write(true).open(cable.device(side)).unwrap()
    }

    #[test]
    fn a_cable_transfers_bytes_at_its_baud_rate() {
        let directory = std::env::temp_dir().join(format!("xbeat-cable-{}", std::process::id()));
        std::fs::create_dir_all(&directory).unwrap();
        let cable = Cable::new(&directory, 0, 9_600).unwrap();
        let (mut near, mut far) = (open(&cable, Side::Near), open(&cable, Side::Far));
        let from_ns = clock::now_ns();
        near.write_all(&[7; 96]).unwrap();
        let mut bytes = [0; 96];
        far.read_exact(&mut bytes).unwrap();
        assert_eq!(bytes, [7; 96]);
        // 96 bytes at 960 per second take 100 ms, less the backlog that the thread may make up for.
        assert!(clock::ms_between(from_ns, clock::now_ns()) > 40.0);
        drop(cable);
        std::fs::remove_dir_all(&directory).unwrap();
    }
}
