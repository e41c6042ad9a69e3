//! Tests two realtime loops with their serial threads, connected by pseudo terminals: heartbeats arrive over
//! both links, and the loops do not allocate.

#![allow(clippy::unwrap_used, reason = "tests")]

mod common;

use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use agent_core::PeerState;
use agent_daemon::channels::stats::LineStats;
use common::{Agent, agent_with_line, allocations, peer_states, run_until};
use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::pty::{PtyMaster, grantpt, posix_openpt, ptsname_r, unlockpt};
use nix::sys::termios::{SetArg, cfmakeraw, tcgetattr, tcsetattr};

const PORT: u16 = 46_952;

/// Two pseudo terminals and a thread that carries bytes between them.
struct Cable {
    devices: [PathBuf; 2],
    ended: Arc<AtomicBool>,
    pump: Option<JoinHandle<()>>,
}

impl Cable {
    fn new() -> Self {
        let flags = OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_NONBLOCK;
        let masters = [(); 2].map(|()| posix_openpt(flags).unwrap());
        masters.iter().for_each(|master| grantpt(master).and_then(|()| unlockpt(master)).unwrap());
        masters.iter().for_each(make_raw);
        let devices = [0, 1].map(|end: usize| PathBuf::from(ptsname_r(&masters[end]).unwrap()));
        let ended = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&ended);
        let pump = std::thread::spawn(move || relay(&masters, &stop));
        Self { devices, ended, pump: Some(pump) }
    }
}

impl Drop for Cable {
    fn drop(&mut self) {
        self.ended.store(true, Ordering::Relaxed);
        self.pump.take().unwrap().join().unwrap();
    }
}

/// A new terminal echoes and edits its input, which garbles frames that arrive before its agent opens it.
fn make_raw(master: &PtyMaster) {
    let mut termios = tcgetattr(master).unwrap();
    cfmakeraw(&mut termios);
    tcsetattr(master, SetArg::TCSANOW, &termios).unwrap();
}

fn relay(masters: &[PtyMaster; 2], ended: &AtomicBool) {
    let mut bytes = [0; 4096];
    while !ended.load(Ordering::Relaxed) {
        // A terminal that is not open reports a hangup continuously, so this loop may spin.
        let mut ready = [0, 1].map(|end: usize| PollFd::new(masters[end].as_fd(), PollFlags::POLLIN));
        poll(&mut ready, PollTimeout::from(10u8)).unwrap();
        for (from, to) in [(0, 1), (1, 0)] {
            let length = nix::unistd::read(&masters[from], &mut bytes).unwrap_or(0);
            let _ = nix::unistd::write(&masters[to], &bytes[..length]);
        }
    }
}

fn line(agent: &Agent) -> &LineStats {
    &agent.stats.lines[0]
}

fn received(agent: &Agent) -> u64 {
    line(agent).received_frames.load(Ordering::Relaxed)
}

#[test]
fn serial_heartbeats_do_not_allocate() {
    let cable = Cable::new();
    let mut alpha = agent_with_line(0, 5, PORT, cable.devices.clone());
    let mut beta = agent_with_line(1, 5, PORT, cable.devices.clone());
    run_until(&mut [&mut alpha, &mut beta], |agents| agents.iter().all(|agent| received(agent) >= 5));
    assert!(peer_states(&mut beta).contains(&PeerState::Up));

    let before = allocations();
    run_until(&mut [&mut alpha, &mut beta], |agents| agents.iter().all(|agent| received(agent) >= 30));
    assert_eq!(allocations() - before, 0);
    assert!(line(&beta).sent_frames.load(Ordering::Relaxed) >= 25);
    assert!(beta.stats.sent[1].load(Ordering::Relaxed) >= 25, "heartbeats of the link");
    assert_eq!(line(&beta).noise.load(Ordering::Relaxed), 0);
    peer_states(&mut beta);

    let before = allocations();
    drop(std::hint::black_box(vec![1u8; 16]));
    assert_eq!(allocations() - before, 2, "the allocation counter works");
}
