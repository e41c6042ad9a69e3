//! A replica: it follows the primary, and never throws away what it has confirmed to it.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use agent_config::services::Dialect;
use agent_core::Instant;
use agent_core::copies::{Seen, Source, Successors};
use agent_kernel::clock;
use nix::unistd::Pid;
use tracing::{info, warn};

use super::facts::{Facts, Follows, Receiving};
use super::gtid::Position;
use super::history::GtidHistory;
use super::settings::Settings;
use super::{Here, JobKind, Keeper, PAUSE, SOON, orders, relay_log};
use crate::databases::kept::Kept;

/// What is remembered of a replica from one check to the next.
#[derive(Debug, Default)]
pub(super) struct ReplicaNotes {
    /// What the server had at some moment. The primary is asked at other moments, and only a later answer must have all of it.
    mark: Option<(Instant, GtidHistory)>,
    lineage: Lineage,
    /// When the server was last told whom to follow, if it has got no data since.
    told_at: Option<Instant>,
    /// How many transactions it had applied when it could not apply the next one, and asked for that again.
    stumbled_at: Option<u64>,
    replay: Option<Replay>,
}

/// Result of scanning a MariaDB relay log. It is valid until the server restarts or receives again.
#[derive(Debug)]
struct Replay {
    process: Option<Pid>,
    /// The last transaction to apply, if there was any; or why the log cannot be applied.
    last: Result<Option<Position>, String>,
}

/// What the newest check has found out about a replica's data and those of its primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Lineage {
    /// The primary has not answered since the replica got its last transaction.
    #[default]
    Open,
    Continues,
    /// The replica has received what the primary has lost.
    Newer,
}

/// What becomes of the transactions that a replica has received, and not applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Unapplied {
    /// There are none.
    Nothing,
    Applying,
    /// The server cannot apply them, and why.
    Stuck(String),
}

impl ReplicaNotes {
    pub(super) fn look(&mut self, here: &Here) {
        self.lineage = Lineage::Open;
        let Some(facts) = here.facts.as_ref().filter(|facts| facts.only_reads) else {
            self.mark = None;
            return;
        };
        let (marked_at, marked) = self.mark.get_or_insert_with(|| (clock::now(), facts.history.clone()));
        let Some(primary) = here.primary().filter(|it| it.asked_at >= *marked_at) else { return };
        if marked.is_newer_than(&primary.history) {
            self.lineage = Lineage::Newer;
        } else if *marked == facts.history {
            self.lineage = Lineage::Continues;
        }
        if *marked != facts.history {
            self.mark = Some((clock::now(), facts.history.clone()));
        }
    }

    /// What the primary says, if the server here may go by it. One that receives nothing is compared with it first.
    pub(super) fn source<'a>(&self, here: &'a Here) -> Option<&'a Facts> {
        let is_idle =
            here.facts.as_ref().is_some_and(|it| it.only_reads && it.receiving() != Receiving::Connected);
        here.primary().filter(|_| !is_idle || self.lineage != Lineage::Open)
    }

    pub(super) fn is_newer(&self) -> bool {
        self.lineage == Lineage::Newer
    }

    /// Whether the server says that its data cannot go on: the primary has removed the logs that it needs, or it stops twice at one transaction.
    pub(super) fn needs_copy(&self, facts: &Facts) -> bool {
        let Some(follows) = &facts.follows else { return false };
        // An error from before is about another primary, or one that was starting.
        let has_asked = self.told_at.is_some();
        let stumbles_again = follows.apply_error.is_some() && self.stumbled_at == Some(facts.applied);
        stumbles_again || follows.lacks_log && has_asked
    }

    pub(super) fn note_replay(&mut self, process: Option<Pid>, last: Result<Option<Position>, String>) {
        self.replay = Some(Replay { process, last });
    }

    /// Adds to what a server says the transactions that were found in its relay log.
    pub(super) fn complete(&mut self, facts: &mut Facts, process: Option<Pid>) {
        self.replay.take_if(|replay| replay.process != process || facts.receiving() != Receiving::Stopped);
        if let Some(Replay { last: Ok(Some(last)), .. }) = self.replay {
            facts.note_received(last);
        }
    }
}

impl Keeper {
    pub(super) async fn follow(
        &mut self,
        here: &Here,
        facts: &Facts,
        seen: Seen,
    ) -> Result<Duration, String> {
        self.primary = None;
        self.allow(&here.place, true);
        let is_newer = self.is_newer();
        self.note(here, Kept { is_newer, ..self.kept_as_replica() }).await?;
        if self.end_delay(here, facts).await? {
            return Ok(SOON);
        }
        if facts.gets_data() && !is_newer {
            self.server(here).write_with_id(Settings::REPLICA, facts.server_id).await?;
            self.attempts.follows();
            (self.trouble, self.replica.told_at) = (None, None);
            self.last_successors = Successors::default();
            return Ok(PAUSE);
        }
        self.server(here).write(Settings::REPLICA).await?;
        let unapplied = self.apply_rest(here, facts).await?;
        // By itself the server would connect to a primary that has lost transactions, and uses their numbers again.
        let has_lost_primary = facts.follows.as_ref().is_some_and(|it| it.receive_error.is_some());
        if is_newer || has_lost_primary {
            self.stop_receiving(facts).await?;
        }
        if is_newer {
            return Ok(PAUSE);
        }
        if seen.source == Source::Ready {
            self.connect(here, facts, &unapplied).await?;
        }
        Ok(SOON)
    }

    /// Has a server apply rows at once that somebody has told to wait with them: a takeover would wait as long. Returns whether it was told so.
    async fn end_delay(&mut self, here: &Here, facts: &Facts) -> Result<bool, String> {
        let is_delayed =
            |it: &Follows| !it.delay.is_zero() && it.applies && it.receiving == Receiving::Connected;
        if !facts.follows.as_ref().is_some_and(is_delayed) {
            return Ok(false);
        }
        warn!(
            "{} applies rows at once again: with a delay it could not take over",
            here.place.directory.display()
        );
        orders::end_delay(self.session()?).await?;
        Ok(true)
    }

    /// Has a server that gets no data ask the primary for them.
    async fn connect(&mut self, here: &Here, facts: &Facts, unapplied: &Unapplied) -> Result<(), String> {
        let Some(login) = self.neighbour.as_ref().map(|it| it.login().clone()) else { return Ok(()) };
        let now = clock::now();
        if self.replica.told_at.is_some_and(|at| now < at.after(PAUSE)) {
            return Ok(());
        }
        let is_told = |it: &Follows| it.host == login.host && it.applies;
        match (facts.receiving(), unapplied) {
            (Receiving::Connecting, _) if facts.follows.as_ref().is_some_and(is_told) => return Ok(()),
            (Receiving::Connected, Unapplied::Applying) if facts.confirms => return Ok(()),
            // What it has by then is seen at the next check.
            (Receiving::Connecting | Receiving::Connected, _) => return self.stop_receiving(facts).await,
            (Receiving::Stopped, Unapplied::Applying) => return Ok(()),
            // Until commits wait no more, this node may be promoted, and must know that it cannot apply all that it has confirmed.
            (Receiving::Stopped, Unapplied::Stuck(_)) if here.primary().is_none_or(|it| it.waits) => {
                return Ok(());
            }
            (Receiving::Stopped, Unapplied::Stuck(_)) => self.replica.stumbled_at = Some(facts.applied),
            (Receiving::Stopped, Unapplied::Nothing) => {}
        }
        login.check_password_length()?;
        self.replica.told_at = Some(now);
        self.replica.replay = None;
        info!("{} follows {}", here.place.directory.display(), login.host);
        Ok(orders::follow(self.session()?, &here.place, &login).await?)
    }

    pub(super) async fn stop_receiving(&mut self, facts: &Facts) -> Result<(), String> {
        if facts.receiving() != Receiving::Stopped {
            orders::stop_receiving(self.session()?).await?;
        }
        Ok(())
    }

    /// Has the server apply what it has received, if somebody has stopped that, or the server itself. The primary may be dead.
    pub(super) async fn apply_rest(&mut self, here: &Here, facts: &Facts) -> Result<Unapplied, String> {
        let Some(follows) = &facts.follows else { return Ok(Unapplied::Nothing) };
        let has_rest = facts.unapplied() > 0;
        if here.place.dialect == Dialect::Mariadb && follows.receiving == Receiving::Stopped {
            match &self.replica.replay {
                None if needs_replay(follows, has_rest) => return Ok(self.replay(here)),
                Some(Replay { last: Err(error), .. }) => return Ok(Unapplied::Stuck(error.clone())),
                Some(Replay { last: Ok(None), .. }) if has_rest => {
                    return Ok(Unapplied::Stuck(
                        "its relay log lacks transactions that it has received".to_owned(),
                    ));
                }
                Some(_) | None => {}
            }
        }
        if !has_rest {
            return Ok(Unapplied::Nothing);
        }
        if !follows.applies {
            if let Some(error) = follows.apply_error {
                return Ok(Unapplied::Stuck(format!(
                    "`SHOW REPLICA STATUS` on {} explains {error}",
                    here.wishes.node
                )));
            }
            orders::start_applying(self.session()?).await?;
        }
        Ok(Unapplied::Applying)
    }

    fn replay(&mut self, here: &Here) -> Unapplied {
        let (place, last) = (here.place.clone(), Rc::new(Cell::new(None)));
        self.begin(JobKind::Replay { last: Rc::clone(&last) }, async move {
            let found = relay_log::start_applying(&place).await.map_err(|error| error.to_string())?;
            if let Some(found) = found {
                info!("{} applies its relay log up to {found}", place.directory.display());
            }
            last.set(found);
            Ok(())
        });
        Unapplied::Applying
    }
}

/// Returns whether the relay log of a MariaDB that receives nothing may have transactions that it would not apply by itself.
fn needs_replay(follows: &Follows, has_rest: bool) -> bool {
    if follows.is_by_position {
        // An earlier executor has begun a replay, and only it knew the end.
        return true;
    }
    // After a start, MariaDB does not know what it had received.
    !follows.applies && (follows.received.is_empty() || has_rest && follows.apply_error.is_none())
}
