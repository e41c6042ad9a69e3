//! Runs the main loop of the `serial` thread, which serves all of this node's lines without blocking on any.
//! It exits after the realtime thread, once the last heartbeats are transmitted.

use std::io;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use agent_common::NodeId;
use agent_common::ids::MAX_LINKS;
use agent_common::wire::at;
use agent_config::settings::Settings;
use agent_core::Instant;
use agent_kernel::waker::Waker;
use agent_kernel::{clock, sched};

use crate::channels::queue::{Receiver, Sender, queue};
use crate::channels::stats::{LineStats, Stats};
use crate::channels::thread_events::{LineChange, Occurrence, ThreadEvent};
use crate::heartbeat::helper::Helper;
use crate::heartbeat::serial::line::Line;
use crate::heartbeat::serial::links::{LinkLines, SerialLinks};
use crate::heartbeat::serial::port::Opener;
use crate::heartbeat::serial::{Frame, NOT_READING, Outgoing, QUEUE_CAPACITY, Received, Shared};

/// Timeout and polling interval for transmitting the last heartbeats at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Size of the read buffer. A tty never buffers more.
const READ_BUFFER_LEN: usize = 4096;

struct SerialThread {
    me: NodeId,
    lines: Vec<Line>,
    opener: Opener,
    waker: Waker,
    /// From and to the realtime thread.
    outgoing: Receiver<Outgoing>,
    received: Sender<Received>,
    events: Sender<ThreadEvent>,
    shared: Arc<Shared>,
    stats: Arc<Stats>,
    buffer: Box<[u8; READ_BUFFER_LEN]>,
}

/// Starts the thread. `rt` wakes the realtime thread. Returns `None` if this node has no serial lines.
pub fn start(
    settings: &Settings,
    stats: &Arc<Stats>,
    rt: &Waker,
    events: Sender<ThreadEvent>,
) -> io::Result<Option<(Helper, SerialLinks)>> {
    let lines = settings.serial_lines();
    if lines.is_empty() {
        return Ok(None);
    }
    let (me, nodes) = (settings.me, settings.nodes.len());
    let mut links = [LinkLines::default(); MAX_LINKS];
    for (line, bit) in lines.iter().zip(0u32..) {
        let serial = settings.links.get(line.link.index()).and_then(|link| link.serial());
        if let (Some(link), Some(serial)) = (links.get_mut(line.link.index()), serial) {
            link.lines |= 1 << bit;
            link.hops = u8::try_from(nodes + usize::from(serial.hopfudge)).unwrap_or(u8::MAX);
        }
    }
    let waker = Waker::new()?;
    let (outgoing_in, outgoing) = queue(QUEUE_CAPACITY, &waker);
    let (received, received_out) = queue(QUEUE_CAPACITY, rt);
    let shared = Arc::new(Shared::new());
    let thread = SerialThread {
        me,
        lines: lines.iter().zip(0u8..).map(|(line, number)| Line::new(number, line, me, nodes)).collect(),
        opener: Opener::start(lines, waker.clone())?,
        waker,
        outgoing,
        received,
        events,
        shared: Arc::clone(&shared),
        stats: Arc::clone(stats),
        buffer: Box::new([0; READ_BUFFER_LEN]),
    };
    let helper = Helper::start("serial", &settings.runtime, sched::serial_thread, || thread.run())?;
    Ok(Some((helper, SerialLinks::new(links, outgoing_in, received_out, shared))))
}

impl SerialThread {
    fn run(mut self) {
        while !self.outgoing.is_abandoned() {
            self.run_once();
            self.sleep(Instant::NEVER);
        }
        // The last heartbeats notify the peers that this node is leaving.
        let until = clock::now().after(DRAIN_TIMEOUT);
        self.run_once();
        while let now = clock::now()
            && now < until
            && !self.lines.iter().all(|line| line.is_drained(now))
        {
            self.sleep(now.after(DRAIN_POLL_INTERVAL));
            self.run_once();
        }
        self.lines.into_iter().for_each(Line::close);
    }

    fn run_once(&mut self) {
        while let Some(Outgoing { lines, hops, frame }) = self.outgoing.take() {
            // The id is always valid: the realtime thread passes only its own and authenticated heartbeats.
            let origin = frame.bytes().get(at::NODE).copied().and_then(NodeId::new).unwrap_or(self.me);
            for line in self.lines.iter_mut().filter(|line| lines & 1 << line.number != 0) {
                line.put(origin, hops, &frame, stats_of(&self.stats, line));
            }
        }
        while let Some((number, result)) = self.opener.take_opened() {
            let Some(line) = self.lines.get_mut(usize::from(number)) else { continue };
            if let Some(change) = line.opened(result, stats_of(&self.stats, line)) {
                self.events.put(line_event(number, change), &self.stats);
            }
        }
        let now = clock::now();
        // Frames read from now on are not queued yet (see `SerialLinks::receive`).
        self.shared.reading_since.store(now.0, Ordering::SeqCst);
        for line in &mut self.lines {
            let (stats, link, number) = (stats_of(&self.stats, line), line.link, line.number);
            let read = line.read(&mut *self.buffer, stats, |at, hops, heartbeat| {
                if let Some(frame) = Frame::new(heartbeat) {
                    self.received.put(Received { at, link, line: number, hops, frame }, &self.stats);
                }
            });
            match read.and_then(|()| line.write(stats, now)) {
                Ok(own) => {
                    if let Some(sent) = self.stats.sent.get(link.index()) {
                        sent.fetch_add(own, Ordering::Relaxed);
                    }
                }
                Err(error) => {
                    let change = line.fail(error, &self.opener, stats);
                    self.events.put(line_event(number, change), &self.stats);
                }
            }
            line.reopen(&self.opener, now);
        }
        self.shared.reading_since.store(NOT_READING, Ordering::SeqCst);
        let ready = self.lines.iter().filter(|line| line.is_ready());
        let ready = ready.fold(0, |ready, line| ready | 1 << line.number);
        self.shared.ready.store(ready, Ordering::Relaxed);
        self.received.wake_reader();
        self.events.wake_reader();
    }

    fn sleep(&self, until: Instant) {
        let due = self.lines.iter().map(Line::due_at).fold(until, Instant::min);
        self.waker.wait(self.lines.iter().filter_map(Line::port).map(|port| port.as_fd()), due);
    }
}

/// Returns a line's counters. Every line has an entry.
fn stats_of<'s>(stats: &'s Stats, line: &Line) -> &'s LineStats {
    stats.lines.get(usize::from(line.number)).unwrap_or(&stats.lines[0])
}

fn line_event(line: u8, change: LineChange) -> ThreadEvent {
    Occurrence::Line { line, change }.at(clock::now())
}
