//! Looks after a server, whatever its database is. The next step follows from `agent_core::copies`, and a database has only its own way to look and to
//! act.
//!
//! ```text
//!  ┌─▶ look at the server ──▶ decide the next step ──▶ report ──▶ carry the step out ──┐
//!  └────── after a pause, at a new wish, or when the server's process has ended ◀──────┘
//! ```

use std::time::Duration;

use agent_core::copies::{self, Seen, Step, Successors};
use agent_kernel::cgroup;
use nix::unistd::Pid;
use tokio::sync::watch;

use super::keeping::limited;
use super::{Life, Promotion, Status, Wishes};
use crate::sequence::Outcome;
use agent_api::executor::protocol::{Replication, ReplicationRole};

/// How often to check a server that does what it should.
pub(super) const PAUSE: Duration = Duration::from_secs(1);
/// How often to check a server that is changing.
pub(super) const SOON: Duration = Duration::from_millis(100);
/// The pause before a failed step is tried again.
pub(super) const RETRY: Duration = Duration::from_secs(10);

/// The result of a look at a server.
pub(super) enum Look<H> {
    /// There is nothing to decide before the next look.
    Again(Duration),
    Done(H, Seen),
}

/// The part of the work that each database does in its own way.
pub(super) trait Driven {
    /// Everything that one look has found.
    type Here;

    fn channel(&mut self) -> &mut Channel;
    async fn look(&mut self, wishes: Wishes) -> Result<Look<Self::Here>, String>;
    async fn report(&mut self, here: &Self::Here, seen: Seen);
    /// Returns when to look again.
    async fn carry_out(&mut self, step: Step, here: &Self::Here, seen: Seen) -> Result<Duration, String>;
    /// A step has failed.
    fn note_failure(&mut self, here: &Self::Here, error: String);
    /// The successors that this node has stored.
    fn successors(&self) -> Successors;
    /// The process of the server that answered last.
    fn process(&self) -> Option<Pid>;
    /// The process of the server has ended.
    fn forget_process(&mut self);
}

/// The task's end of the channel between a server's task and its group.
pub(super) struct Channel {
    pub(super) wishes: watch::Receiver<Wishes>,
    status: watch::Sender<Status>,
    /// Tells the group that there is something new to report.
    changed: Box<dyn Fn()>,
    /// Why the server did not become primary, with the number of the wish.
    pub(super) failure: Option<(u64, Outcome)>,
    /// Whether that was because other nodes have data, or newer ones.
    lacked_data: bool,
}

impl Channel {
    pub(super) fn new(
        wishes: watch::Receiver<Wishes>,
        status: watch::Sender<Status>,
        changed: Box<dyn Fn()>,
    ) -> Self {
        Self { wishes, status, changed, failure: None, lacked_data: false }
    }

    /// `has_everything`: whether the server follows, and has all data of the primary.
    pub(super) fn publish(&mut self, status: Status, has_everything: bool) {
        self.lacked_data &= status.server != Life::Primary;
        Status { failure: self.failure.clone(), has_caught_up: self.lacked_data && has_everything, ..status }
            .publish(&self.status, &self.changed);
    }

    /// Reports that the server has just stopped, as it was told to.
    pub(super) fn report_end(&self) {
        let number = self.wishes.borrow().number;
        self.status.send_modify(|status| {
            (status.number, status.server) = (number, Life::Stopped(Outcome::NotRunning));
        });
    }

    /// Reports that the server must not become primary, since other nodes have data, or newer ones.
    pub(super) fn lack_data(&mut self, wishes: &Wishes, reason: String) {
        self.fail(wishes, Outcome::Impossible(reason));
        self.lacked_data = true;
    }

    /// Reports that the server did not become primary as ordered.
    pub(super) fn fail(&mut self, wishes: &Wishes, outcome: Outcome) {
        self.lacked_data = false;
        if let Promotion::Wanted(number) = wishes.promotion {
            self.failure = Some((number, outcome));
            self.status.send_modify(|status| status.failure.clone_from(&self.failure));
        }
    }

    /// Reports that nothing can be done for the server.
    fn give_up(&mut self, obstacle: String, successors: Successors) {
        let wishes = self.wishes.borrow().clone();
        let outcome = Outcome::Impossible(obstacle.clone());
        self.fail(&wishes, outcome.clone());
        let status = Status {
            number: wishes.number,
            replication: Some(Replication {
                role: ReplicationRole::Stopped,
                obstacle: Some(obstacle),
                newest_age: None,
            }),
            successors,
            server: Life::Stopped(outcome),
            ..Status::default()
        };
        self.publish(status, false);
    }
}

/// Looks after a server until its service is gone.
pub(super) async fn run(mut server: impl Driven) {
    loop {
        let pause = match limited(turn(&mut server)).await {
            Ok(pause) => pause,
            Err(obstacle) => {
                let successors = server.successors();
                server.channel().give_up(obstacle, successors);
                PAUSE
            }
        };
        let process = server.process();
        let ended = async {
            match process {
                Some(process) => drop(cgroup::ended(process).await),
                None => std::future::pending().await,
            }
        };
        let has_ended = tokio::select! {
            heard = server.channel().wishes.changed() => match heard {
                Ok(()) => false,
                Err(_) => return,
            },
            () = ended => true,
            () = tokio::time::sleep(pause) => false,
        };
        if has_ended {
            server.forget_process();
        }
    }
}

/// Returns when to look again.
async fn turn(server: &mut impl Driven) -> Result<Duration, String> {
    let wishes = server.channel().wishes.borrow_and_update().clone();
    let role = wishes.role();
    let (here, seen) = match server.look(wishes).await? {
        Look::Again(pause) => return Ok(pause),
        Look::Done(here, seen) => (here, seen),
    };
    server.report(&here, seen).await;
    let done = server.carry_out(copies::next(role, seen), &here, seen).await;
    Ok(done.unwrap_or_else(|error| {
        server.note_failure(&here, error);
        PAUSE
    }))
}
