//! Serves the control socket and the metrics port, and passes their requests to the hub.

pub(super) mod http;
pub(super) mod pending;
pub(super) mod server;

use agent_api::request::Request;
use tokio::sync::oneshot;

use pending::Client;

pub(super) enum Query {
    /// With the name of the user who asks.
    Request(Request, String, Client),
    /// The page in OpenMetrics text.
    Metrics(oneshot::Sender<String>),
}
