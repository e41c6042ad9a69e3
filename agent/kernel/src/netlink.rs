//! A blocking `rtnetlink` client for threads without an async runtime. Each [`Netlink`] has a private
//! runtime, which runs only while a request waits for its reply.

pub mod backlog;
pub mod message;
pub mod sockets;

use std::io;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use netlink_packet_core::{NLM_F_MULTIPART, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_proto::{ConnectionHandle, NetlinkProtoError};
use netlink_sys::SocketAddr;
use nix::errno::Errno;
use tokio::runtime::{Builder, Runtime};

use self::message::Message;

/// The kernel normally replies within the system call, unless another task holds the RTNL lock for long.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of requests in flight, so that the last of many does not time out.
const BATCH_MAX: usize = 64;

/// A failed request. Unless the kernel refused it, it may still have been executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    #[error("the kernel refused: {0}")]
    Refused(Errno),
    #[error("the kernel did not answer within {} s", REPLY_TIMEOUT.as_secs())]
    TimedOut,
    #[error("the connection to the kernel broke")]
    Broken,
}

impl From<RequestError> for io::Error {
    fn from(error: RequestError) -> Self {
        Self::other(error)
    }
}

pub type Request = NetlinkMessage<Message>;
type Handle = ConnectionHandle<Message>;

/// Builds a request with these flags.
pub fn request(message: RouteNetlinkMessage, flags: u16) -> Request {
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST | flags;
    NetlinkMessage::new(header, NetlinkPayload::InnerMessage(Message(message)))
}

/// A netlink connection. It is opened at startup, so that a failover need not open one.
pub struct Netlink {
    runtime: Runtime,
    handle: Handle,
}

impl Netlink {
    pub fn open() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = connect(&runtime)?;
        Ok(Self { runtime, handle })
    }

    /// Sends a request, and waits for all of its reply messages.
    pub fn execute(&mut self, request: Request) -> Result<Vec<RouteNetlinkMessage>, RequestError> {
        self.execute_all(vec![request]).pop().unwrap_or(Err(RequestError::Broken))
    }

    /// Sends several requests, and returns their replies in the same order.
    pub fn execute_all(
        &mut self,
        requests: Vec<Request>,
    ) -> Vec<Result<Vec<RouteNetlinkMessage>, RequestError>> {
        let mut requests =
            requests.into_iter().map(|request| round_trip(self.handle.clone(), request)).peekable();
        let mut replies = Vec::new();
        while requests.peek().is_some() {
            let batch = requests.by_ref().take(BATCH_MAX);
            replies.extend(self.runtime.block_on(async { join_all(batch).await }));
        }
        if replies.contains(&Err(RequestError::Broken))
            && let Ok(handle) = connect(&self.runtime)
        {
            self.handle = handle;
        }
        replies
    }
}

fn connect(runtime: &Runtime) -> io::Result<Handle> {
    let _inside = runtime.enter();
    let (mut connection, handle, _) =
        netlink_proto::new_connection(libc::NETLINK_ROUTE).map_err(io::Error::other)?;
    // Without these, a broken connection would look like a successful request.
    connection.set_forward_ack(true);
    connection.set_forward_done(true);
    runtime.spawn(connection);
    Ok(handle)
}

async fn round_trip(handle: Handle, request: Request) -> Result<Vec<RouteNetlinkMessage>, RequestError> {
    let mut replies = handle.request(request, SocketAddr::new(0, 0)).map_err(|_| RequestError::Broken)?;
    let mut found = Vec::new();
    let last = async {
        while let Some(reply) = replies.next().await {
            let reply = match reply {
                Ok(reply) => reply,
                // One route, neighbour or filter that the library cannot parse must not hide the others.
                Err(NetlinkProtoError::MalformedMessage { header, .. })
                    if header.flags & NLM_F_MULTIPART != 0 =>
                {
                    continue;
                }
                Err(_) => break,
            };
            if let NetlinkPayload::InnerMessage(Message(message)) = reply.payload {
                let is_multipart = reply.header.flags & NLM_F_MULTIPART != 0;
                found.push(message);
                if !is_multipart {
                    return Ok(());
                }
            } else if let NetlinkPayload::Error(error) = reply.payload {
                return if error.is_ack() {
                    Ok(())
                } else {
                    Err(RequestError::Refused(Errno::from_raw(-error.code)))
                };
            } else if let NetlinkPayload::Done(_) = reply.payload {
                return Ok(());
            }
        }
        Err(RequestError::Broken)
    };
    tokio::time::timeout(REPLY_TIMEOUT, last).await.unwrap_or(Err(RequestError::TimedOut))?;
    Ok(found)
}
