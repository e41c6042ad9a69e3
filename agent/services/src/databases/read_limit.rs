//! Limits the size of the responses read from a database server.
//!
//! The database's OS user can replace the server with any program, and every service on this node depends on
//! the executor not running out of memory.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maximum size of one response, in bytes. A thousand `pg_hba.conf` rules take about 100 kB.
const RESPONSE_MAX: usize = 4 << 20;

/// A stream whose reads fail once its [`ReadBudget`] is used up.
pub(super) struct LimitedStream<S> {
    stream: S,
    budget: ReadBudget,
}

/// The number of bytes that may still be read.
#[derive(Clone, Debug)]
pub(super) struct ReadBudget(Arc<AtomicUsize>);

impl ReadBudget {
    /// Resets the budget for the next query.
    pub(super) fn reset(&self) {
        self.reset_to(RESPONSE_MAX);
    }

    pub(super) fn reset_to(&self, bytes: usize) {
        self.0.store(bytes, Ordering::Relaxed);
    }

    /// Removes the limit, for data that is forwarded instead of buffered.
    pub(super) fn disable(&self) {
        self.0.store(usize::MAX, Ordering::Relaxed);
    }

    fn consume(&self, bytes: usize) -> io::Result<()> {
        let remaining = self.0.load(Ordering::Relaxed).checked_sub(bytes);
        self.0.store(remaining.unwrap_or_default(), Ordering::Relaxed);
        remaining.map(drop).ok_or_else(|| io::Error::other("its response is too large"))
    }
}

impl<S> LimitedStream<S> {
    pub(super) fn new(stream: S) -> (Self, ReadBudget) {
        let budget = ReadBudget(Arc::new(AtomicUsize::new(RESPONSE_MAX)));
        (Self { stream, budget: budget.clone() }, budget)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for LimitedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        Poll::Ready(self.budget.consume(buffer.filled().len() - before))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for LimitedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test]
    async fn each_response_is_limited_separately() {
        let (mut endless, budget) = LimitedStream::new(tokio::io::repeat(7));
        let mut response = vec![0; RESPONSE_MAX];
        for _ in 0..2 {
            endless.read_exact(&mut response).await.unwrap();
            budget.reset();
        }
        endless.read_exact(&mut response).await.unwrap();
        let error = endless.read_exact(&mut [0]).await.unwrap_err();
        assert_eq!(error.to_string(), "its response is too large");
    }
}
