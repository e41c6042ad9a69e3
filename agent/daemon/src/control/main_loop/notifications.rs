//! Records the delivery status that `xbeat notice` reports for notifications.

use agent_api::notifications::DeliveryStatus;
use agent_api::request::Response;
use agent_kernel::clock;
use tracing::{info, warn};

use crate::control::main_loop::MainLoop;

impl MainLoop {
    /// Stores the delivery status, and logs changes on behalf of `xbeat notice`, which has no log of its own.
    pub(super) fn record_delivery_status(&mut self, notices: DeliveryStatus) -> Response {
        if !self.context.agent.settings.notifications.iter().any(|notice| notice.title == notices.to) {
            return Response::refused(format!("the configuration has no [[notice]] to {}", notices.to));
        }
        let to = notices.to.clone();
        let failure = notices.failure.clone();
        let before = self.context.agent.deliveries.insert(to.clone(), (clock::now(), notices));
        if before.and_then(|(_, before)| before.failure) != failure {
            match failure {
                Some(failure) => warn!("notifications to {to}: {failure}"),
                None => info!("notifications to {to} are delivered again"),
            }
        }
        Response::Done
    }
}
