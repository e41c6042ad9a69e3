//! Serves the control socket and the metrics port, and forwards their requests to the main loop.

pub(super) mod http;
pub(super) mod pending;
pub(super) mod server;

use agent_api::request::Request;
use tokio::sync::oneshot;

use pending::Client;

/// Delay after a failed `accept`, so that file descriptors can be freed.
const ACCEPT_BACKOFF: std::time::Duration = std::time::Duration::from_millis(100);

pub(super) enum Query {
    /// A request from the control socket, with the name of the requesting user.
    Request(Request, String, Client),
    /// A request for the metrics, in OpenMetrics text format.
    Metrics(oneshot::Sender<String>),
}
