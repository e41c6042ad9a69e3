//! `xbeat notice`: sends the notifications that `[[notice]]` configures, by mail or webhook. The executor
//! keeps it running as a sidecar of the agent.
//!
//! It is a separate process to keep mail and HTTP clients out of the daemon. `monitor` polls `status` and
//! `why` every two seconds, `incident` decides whether and from which node to notify, `notification` formats
//! the message, and `outbox` queues it until it is delivered.

mod incident;
mod monitor;
mod notification;
mod observe;
mod outbox;

use std::path::{Path, PathBuf};

use agent_api::event::wall_time;
use agent_kernel::clock;
use clap::Args;

use crate::notice::monitor::Monitor;
use crate::notice::notification::Notification;
use crate::print::{self, Exit, Failure};

#[derive(Debug, Args)]
pub(super) struct NoticeArgs {
    /// Send a test notification from this node to each `[[notice]]`, and print the result
    #[arg(long)]
    test: bool,
}

pub(super) fn notice(config: &Path, socket: Option<PathBuf>, args: &NoticeArgs) -> Result<Exit, Failure> {
    if args.test {
        return send_test(config);
    }
    let mut monitor = Monitor::new(config, socket)?;
    loop {
        monitor.poll();
    }
}

fn send_test(config: &Path) -> Result<Exit, Failure> {
    let (settings, _) = agent_config::load(config)?;
    if settings.notifications.is_empty() {
        let text = format!("{} has no [[notice]]: add one with `mail` or `url`", config.display());
        return Err(Failure::new(Exit::Failed, text));
    }
    let node = settings.node_name(settings.me);
    let notification = Notification::test(&settings.cluster, node, wall_time(clock::now()));
    let mut exit = Exit::Done;
    for notice in &settings.notifications {
        let result = match notification.send(&notice.to) {
            Ok(()) => "sent".to_owned(),
            Err(failure) => {
                exit = Exit::Failed;
                format!("failed: {failure}")
            }
        };
        print::out(&format!("{}: {result}\n", notice.title))?;
    }
    Ok(exit)
}
