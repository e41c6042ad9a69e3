//! Steps that take long. They run beside the checks of the server, one at a time.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use agent_core::copies::{Feed, Role};
use agent_kernel::clock;
use tokio::task::{JoinHandle, spawn_local};
use tracing::info;

use super::gtid::Position;
use super::login::Login;
use super::place::Place;
use super::{Here, Keeper, PAUSE, SOON};
use crate::databases::Wishes;
use crate::databases::kept::Kept;
use crate::sequence::Outcome;

pub(super) struct Job {
    pub(super) kind: JobKind,
    done: JoinHandle<Result<(), String>>,
}

#[derive(Clone)]
pub(super) enum JobKind {
    Start,
    /// A MariaDB is told to apply its relay log. The job finds out where that ends.
    Replay {
        last: Rc<Cell<Option<Position>>>,
    },
    Rewind {
        from: String,
    },
    Copy {
        from: String,
        total: Rc<Cell<u64>>,
    },
    /// A complete copy takes the place of the old data.
    Replace,
}

impl JobKind {
    pub(super) const fn changes_data(&self) -> bool {
        !matches!(self, Self::Start | Self::Replay { .. })
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.done.abort();
    }
}

impl Keeper {
    pub(super) fn begin(&mut self, kind: JobKind, work: impl Future<Output = Result<(), String>> + 'static) {
        self.job = Some(Job { kind, done: spawn_local(work) });
    }

    /// Begins to take back what only this server has.
    pub(super) fn rewind(&mut self, here: &Here) {
        let Some((from, login)) = self.prepare_renewal(here) else { return };
        info!("{} takes back what {from} never had", here.place.directory.display());
        let server = self.server(here);
        self.begin(JobKind::Rewind { from }, async move { server.rewind(&login).await });
    }

    /// Begins to copy the data of the primary.
    pub(super) fn copy(&mut self, here: &Here) {
        let Some((from, login)) = self.prepare_renewal(here) else { return };
        info!("{} gets a copy of {from}", here.place.directory.display());
        let (server, total) = (self.server(here), Rc::new(Cell::new(0)));
        let kind = JobKind::Copy { from, total: Rc::clone(&total) };
        self.begin(kind, async move { server.copy(&login, &total).await });
    }

    /// The node of the primary, and how to log in there. `None` if it is too early for another attempt.
    fn prepare_renewal(&mut self, here: &Here) -> Option<(String, Login)> {
        if !self.attempts.may_go_on(clock::now()) || self.job.is_some() {
            return None;
        }
        let source = (here.holder()?.clone(), self.neighbour.as_ref()?.login().clone());
        (self.session, self.may_start) = (None, Some(false));
        Some(source)
    }

    /// Reports how far the new data are, and has a complete copy take the place of the old ones. Returns when to look again.
    pub(super) async fn go_on_renewing(&mut self, here: &Here) -> Duration {
        match here.wishes.role() {
            Role::Primary => self.channel.lack_data(&here.wishes, "its data are being replaced".to_owned()),
            Role::Replica if self.job.is_none() => {
                let (server, kept) = (self.server(here), Kept { is_newer: false, ..self.kept_as_replica() });
                self.begin(JobKind::Replace, async move { server.replace(kept).await });
            }
            Role::Replica | Role::Idle | Role::Any => {}
        }
        self.tell(here, None).await;
        // Measuring the copy of a large database takes long.
        let is_copying = self.job.as_ref().is_some_and(|job| matches!(job.kind, JobKind::Copy { .. }));
        if is_copying { PAUSE } else { SOON }
    }

    /// Continues after the end of a job.
    pub(super) async fn end_job(&mut self, place: &Place, wishes: &Wishes) {
        let Some(mut job) = self.job.take_if(|job| job.done.is_finished()) else { return };
        let done = (&mut job.done).await.unwrap_or_else(|error| Err(error.to_string()));
        match &done {
            Ok(()) => self.trouble = None,
            Err(error) => self.note_trouble(place, error.clone()),
        }
        let now = clock::now();
        match (&job.kind, done) {
            (JobKind::Start, Ok(())) => self.attempts.started(),
            (JobKind::Start, Err(reason)) => {
                self.attempts.start_failed(false, now);
                self.channel.fail(wishes, Outcome::Failed(reason));
            }
            (JobKind::Replay { last }, done) => {
                self.replica.note_replay(self.process, done.map(|()| last.get()))
            }
            (JobKind::Rewind { .. }, Ok(())) => {
                self.feed = Feed::REWOUND;
                self.attempts.rewound();
            }
            (JobKind::Rewind { .. }, Err(_)) => {
                self.feed = Feed::default();
                self.attempts.rewind_failed(now);
            }
            (JobKind::Copy { .. }, Ok(())) => self.has_copy = true,
            (JobKind::Replace, Ok(())) => {
                (self.feed, self.has_copy, self.replica) = Default::default();
                self.attempts.copied();
            }
            (JobKind::Copy { .. } | JobKind::Replace, Err(_)) => {
                self.has_copy = false;
                self.attempts.copy_failed(now);
            }
        }
    }
}
