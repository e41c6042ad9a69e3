//! Implements bounded single-producer, single-consumer queues, each with a waker for its reader. No operation
//! blocks, locks or allocates. A full queue rejects new items.

use std::sync::atomic::Ordering;

use agent_kernel::waker::Waker;

use crate::channels::stats::Stats;

/// The writing end. Dropping it wakes the reader, which then finds the queue abandoned.
pub struct Sender<T> {
    queue: rtrb::Producer<T>,
    /// Set if an item was queued since the reader was last woken.
    needs_wake: bool,
    /// Signals when dropped. Declared after `queue`, so that it is dropped after it.
    waker: Waker,
}

pub struct Receiver<T>(rtrb::Consumer<T>);

/// Creates a queue for `capacity` items. Several queues can share one `waker`.
pub fn queue<T>(capacity: usize, waker: &Waker) -> (Sender<T>, Receiver<T>) {
    let (queue, receiver) = rtrb::RingBuffer::new(capacity);
    (Sender { queue, needs_wake: false, waker: waker.clone() }, Receiver(receiver))
}

impl<T> Sender<T> {
    /// Queues an item and wakes the reader. Returns the item if the queue is full.
    pub fn send(&mut self, item: T) -> Result<(), T> {
        self.queue.push(item).map_err(|rtrb::PushError::Full(item)| item)?;
        self.waker.wake();
        Ok(())
    }

    /// Queues an item without waking the reader; see [`Sender::wake_reader`]. If the queue is full, counts
    /// the item as dropped and returns false.
    pub fn put(&mut self, item: T, stats: &Stats) -> bool {
        self.needs_wake = true;
        let is_queued = self.queue.push(item).is_ok();
        if !is_queued {
            stats.dropped.fetch_add(1, Ordering::Relaxed);
        }
        is_queued
    }

    /// Makes the next [`Sender::wake_reader`] wake the reader, for news that it finds elsewhere.
    pub const fn request_wake(&mut self) {
        self.needs_wake = true;
    }

    /// Wakes the reader if an item was queued since the last call.
    pub fn wake_reader(&mut self) {
        if std::mem::take(&mut self.needs_wake) {
            self.waker.wake();
        }
    }

    pub const fn waker(&self) -> &Waker {
        &self.waker
    }

    /// Returns whether the reader has dropped its end.
    pub fn is_abandoned(&self) -> bool {
        self.queue.is_abandoned()
    }
}

impl<T> Receiver<T> {
    pub fn take(&mut self) -> Option<T> {
        self.0.pop().ok()
    }

    pub fn peek(&self) -> Option<&T> {
        self.0.peek().ok()
    }

    /// Takes the items that are queued now. Items added meanwhile are left for the next call.
    pub fn drain(&mut self) -> impl Iterator<Item = T> {
        (0..self.0.slots()).map_while(|_| self.0.pop().ok())
    }

    /// Returns whether the writer has dropped its end. Items may still be queued.
    pub fn is_abandoned(&self) -> bool {
        self.0.is_abandoned()
    }
}

#[cfg(test)]
mod tests {
    use super::queue;
    use std::sync::atomic::Ordering;

    use agent_core::Instant;
    use agent_kernel::waker::Waker;

    use crate::channels::stats::Stats;

    #[test]
    fn reader_wakes_on_an_item_and_when_the_writer_is_dropped() {
        let (waker, stats) = (Waker::new().unwrap(), Stats::default());
        let (mut sender, mut receiver) = queue(2, &waker);
        assert_eq!(sender.send(1), Ok(()));
        assert!(waker.reset());
        assert!(sender.put(2, &stats) && !sender.put(3, &stats));
        assert!(!waker.reset(), "it is woken for both together");
        sender.wake_reader();
        sender.wake_reader();
        assert!(waker.reset() && !waker.reset());
        assert_eq!((sender.send(4), stats.dropped.load(Ordering::Relaxed)), (Err(4), 1));
        assert_eq!([receiver.take(), receiver.take(), receiver.take()], [Some(1), Some(2), None]);
        assert!(!receiver.is_abandoned());
        std::thread::spawn(move || drop(sender));
        waker.wait([], Instant::NEVER);
        assert!(receiver.is_abandoned());
    }
}
