//! A blocking client for routing netlink, for threads without an async runtime. Each [`Netlink`] has a private
//! runtime, which runs only while a request waits for its reply.
//!
//! The crate `rtnetlink` makes the changes. Queries have a connection of their own: see [`message`].

pub mod backlog;
mod error;
pub mod message;
mod query;
pub mod sockets;
mod write;

use std::io;

use futures_util::future::join_all;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::route::RouteMessage;
use tokio::runtime::{Builder, Runtime};

use self::error::REPLY_TIMEOUT;
pub use self::error::RequestError;
pub use self::write::Request;

/// Maximum number of requests in flight, so that the last of many does not time out.
const BATCH_MAX: usize = 64;

/// The connections to the kernel. One that has broken is replaced at its next use.
pub struct Netlink {
    runtime: Runtime,
    queries: Option<query::Handle>,
    changes: Option<rtnetlink::Handle>,
}

impl Netlink {
    /// Opens the connection for queries. That for changes follows with the first of them.
    pub fn open() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let queries = Some(query::connect(&runtime)?);
        Ok(Self { runtime, queries, changes: None })
    }

    /// Opens both connections, so that a failover need not open one.
    pub fn open_for_changes() -> io::Result<Self> {
        let netlink = Self::open()?;
        Ok(Self { changes: Some(write::connect(&netlink.runtime)?), ..netlink })
    }

    /// Makes a change, and waits for its acknowledgment.
    pub fn execute(&mut self, request: Request) -> Result<(), RequestError> {
        self.execute_all(vec![request]).pop().unwrap_or(Err(RequestError::Broken))
    }

    /// Makes several changes in order, and returns the result of each.
    pub fn execute_all(&mut self, requests: Vec<Request>) -> Vec<Result<(), RequestError>> {
        let Some(handle) = self.changes.take().or_else(|| write::connect(&self.runtime).ok()) else {
            return vec![Err(RequestError::Broken); requests.len()];
        };
        let mut pending = requests.into_iter().map(|request| in_time(request.execute(&handle))).peekable();
        let mut results = Vec::new();
        while pending.peek().is_some() {
            results.extend(self.runtime.block_on(join_all(pending.by_ref().take(BATCH_MAX))));
        }
        drop(pending);
        self.changes = (!results.contains(&Err(RequestError::Broken))).then_some(handle);
        results
    }

    /// Sends a query with these flags, and returns all messages of the reply.
    pub(crate) fn query(
        &mut self,
        message: &RouteNetlinkMessage,
        flags: u16,
    ) -> Result<Vec<RouteNetlinkMessage>, RequestError> {
        let handle = self.queries.take().or_else(|| query::connect(&self.runtime).ok());
        let handle = handle.ok_or(RequestError::Broken)?;
        let round_trip = || self.runtime.block_on(in_time(query::round_trip(&handle, message, flags)));
        let result = query::repeat_if_interrupted(round_trip);
        self.queries = (result != Err(RequestError::Broken)).then_some(handle);
        result
    }

    /// Does what `ip route get` does. Returns `None` if the kernel finds no usable route.
    pub(crate) fn look_up_route(
        &mut self,
        query: RouteMessage,
    ) -> Result<Option<RouteMessage>, RequestError> {
        let reply = match self.query(&RouteNetlinkMessage::GetRoute(query), 0) {
            Err(RequestError::Refused(..)) => None,
            result => result?.pop(),
        };
        Ok(if let Some(RouteNetlinkMessage::NewRoute(route)) = reply { Some(route) } else { None })
    }
}

async fn in_time<T>(request: impl Future<Output = Result<T, RequestError>>) -> Result<T, RequestError> {
    tokio::time::timeout(REPLY_TIMEOUT, request).await.unwrap_or(Err(RequestError::TimedOut))
}
