//! Passes the latest version of a value from one thread to another. Each version replaces the previous one as a
//! whole, so nothing queues or is dropped, and the reader never sees half an update. Neither end allocates or waits.

use agent_kernel::waker::Waker;
use triple_buffer::{Input, Output, triple_buffer};

pub struct Writer<T: Send> {
    value: Box<T>,
    input: Input<T>,
    reader: Waker,
}

pub struct Reader<T: Send>(Output<T>);

/// Creates a mailbox that holds `initial`. `reader` wakes the reading thread.
pub fn mailbox<T: Copy + Send>(initial: T, reader: &Waker) -> (Writer<T>, Reader<T>) {
    let (input, output) = triple_buffer(&initial);
    (Writer { value: Box::new(initial), input, reader: reader.clone() }, Reader(output))
}

impl<T: Copy + Send> Writer<T> {
    /// Returns the version that was last written.
    pub fn get(&self) -> &T {
        &self.value
    }

    /// Publishes a changed version, and wakes the reader.
    pub fn update(&mut self, change: impl FnOnce(&mut T)) {
        change(&mut self.value);
        *self.input.input_buffer_mut() = *self.value;
        self.input.publish();
        self.reader.wake();
    }
}

impl<T: Send> Reader<T> {
    /// Returns the latest version.
    pub fn read(&mut self) -> &T {
        self.0.read()
    }

    /// Fetches the latest version, and returns whether it is a new one.
    pub fn fetch(&mut self) -> bool {
        self.0.update()
    }

    /// Returns the version that was last read or fetched.
    pub fn get(&self) -> &T {
        self.0.output_buffer()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reader_is_woken_and_gets_only_the_latest_version() {
        let waker = Waker::new().unwrap();
        let (mut writer, mut reader) = mailbox([0; 2], &waker);
        assert!(!waker.reset() && !reader.fetch());
        writer.update(|value| value[0] = 1);
        writer.update(|value| value[1] = 2);
        assert_eq!((*writer.get(), *reader.get()), ([1, 2], [0, 0]));
        assert!(waker.reset() && reader.fetch() && !reader.fetch());
        assert_eq!(*reader.get(), [1, 2]);
    }

    #[test]
    fn no_version_is_torn_or_older_than_the_one_before() {
        const VERSIONS: u64 = 50_000;
        let (mut writer, mut reader) = mailbox([0; 512], &Waker::new().unwrap());
        let writing = std::thread::spawn(move || {
            (1..=VERSIONS).for_each(|version| writer.update(|value| value.fill(version)));
        });
        let mut before = 0;
        while before < VERSIONS {
            let value = reader.read();
            assert!(value[0] >= before && *value == [value[0]; 512]);
            before = value[0];
        }
        writing.join().unwrap();
    }
}
