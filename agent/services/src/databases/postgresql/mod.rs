//! PostgreSQL: checks the server of this node again and again, and carries out the next step.
//!
//! ```text
//! place, files    where the server's parts are, and what the data directory says
//! session, look   what the server says about itself
//! source          what the primary on another node says
//! proof, reach    whether that node is who it seems to be
//! settings        the file with the settings that xbeat writes
//! server          starts, promotes and stops the server
//! senders         whom a server that stops has to wait for
//! target, limits  settings with which a replica would not read all that it gets; altered: the file in which they are mended
//! renew, kept     a rewind or a copy, during which users' files are kept
//! end             whether a replica has the same history as its primary
//! exchange        how a copy takes the place of the old data
//! tablespaces     data outside of the data directory, which a copy includes
//! subscribers     the slots with which subscribers continue at the next primary
//! readiness       whether others could follow the server, and what it lacks
//! listening       whether clients reach it at the address of the group
//! advice, writes  what is wrong with a server that runs
//! examination     what `xbeat check` says about it, with `admission`, which reads `pg_hba.conf`
//! primary         who follows a primary, and for whom its commits wait
//!
//! judge           the state of the server, from which the next step follows
//! serve           looks after a primary
//! act             carries out the next step
//! prepare         prepares a primary for that while it still serves; demote: demotes it
//! tell            reports the state of the server
//! ```

mod act;
pub(super) mod admission;
mod advice;
mod altered;
mod demote;
mod end;
pub(super) mod examination;
mod exchange;
mod files;
mod judge;
mod kept;
mod limits;
mod listening;
mod look;
mod place;
mod prepare;
mod primary;
mod programs;
mod proof;
mod reach;
pub(super) mod readiness;
mod renew;
mod senders;
mod serve;
mod server;
mod session;
mod settings;
mod source;
mod subscribers;
mod tablespaces;
mod target;
mod tell;
#[cfg(test)]
mod tests;
mod writes;

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use agent_config::services::{Postgresql, ServiceKind};
use agent_core::Instant;
use agent_core::copies::{self, Attempts, Feed, Role, Seen, Step, Successors};
use agent_kernel::cgroup::Cgroup;
use agent_kernel::clock;
use nix::unistd::Pid;
use tokio::task::JoinHandle;

use super::Wishes;
use super::blocked::Blocked;
use super::driver::{Channel, Driven, Look, PAUSE, RETRY, SOON};
use crate::kinds::systemd::Systemd;
use crate::sequence::{Halted, Outcome};
use crate::tools::blocking;
use advice::Advice;
use end::History;
use files::Files;
use look::Facts;
use place::Place;
use primary::Primary;
use reach::Unproven;
use renew::Renewal;
use server::Server;
use session::Session;
use settings::Settings;
use source::{Answer, Source};
use subscribers::Slots;

/// How often to check a server that is being promoted, while clients wait.
const AT_ONCE: Duration = Duration::from_millis(5);
/// How often to look for the server's parts while it does not run.
const FIND_EVERY: Duration = Duration::from_secs(10);

pub(crate) struct Keeper {
    channel: Channel,
    cgroup: Cgroup,
    systemd: Rc<Systemd>,
    /// The server's parts, the settings by which they were found, and when.
    server: Option<(Postgresql, Instant, Server)>,
    /// The session with the server that answered last, and its process.
    session: Option<(Pid, Session)>,
    settings: Settings,
    /// The state of a primary; `None` for a replica.
    primary: Option<Primary>,
    /// The successors of a primary that has stopped, until another node has the group.
    last_successors: Successors,
    job: Option<Job>,
    /// A copy that is complete, and waits until it may take the place of the old data.
    copy: Option<Rc<Renewal>>,
    /// What was tried for a server that does not start or follow.
    attempts: Attempts,
    /// Whether the remains of earlier copies were removed.
    is_tidy: bool,
    /// The wish for which this node has asked that no other may be promoted.
    rising: Option<u64>,
    /// When the promotion began that is under way.
    promoting: Option<Instant>,
    /// When the server was last woken for its promotion.
    woken_at: Instant,
    feed: Feed,
    /// When the server last read its settings, as the server reports it.
    loaded_at: String,
    ignored: Option<Ignored>,
    /// What a replica waits for that somebody else has stopped.
    halted: Option<Halted>,
    /// Whether it is known why this replica does not read what it gets.
    knows_pause: bool,
    /// Whether systemd may start the server.
    may_restart: bool,
    /// Whether the server has stopped as a primary whose replicas got everything.
    has_handed_over: bool,
    /// The wish by which the server became primary.
    served: Option<u64>,
    unproven: Option<Unproven>,
    /// Since when the group's holder has refused to let this node read its data.
    refused_since: Option<Instant>,
    /// Since when it answers, and lets nobody from here ask anything.
    closed_since: Option<Instant>,
    /// Since when the running server has not answered queries. `refuses`: whether it answers, but does not let xbeat in.
    silent_since: Option<Instant>,
    refuses: bool,
    advice: Option<Advice>,
    blocked: Option<Blocked>,
    /// The slots of a primary. `slot_looked_at`: when a replica looked for its own.
    slots: Slots,
    slot_looked_at: Instant,
    /// The work that a primary does before a planned move.
    preparation: Option<JoinHandle<()>>,
    /// What prevents the server from taking its role, and what to do. Each check finds this again.
    obstacle: Option<String>,
    /// The last failure. It is kept until the server follows or serves.
    trouble: Option<String>,
}

/// A setting of xbeat that is not in force.
struct Ignored {
    setting: &'static str,
    since: Instant,
    /// When the server was last told to read its settings.
    told_at: Instant,
}

/// Work that takes longer than a check.
struct Job {
    kind: JobKind,
    done: JoinHandle<Result<(), String>>,
    /// The size of an unfinished copy, and when it last grew.
    grown: (u64, Instant),
}

enum JobKind {
    Start,
    /// Remove what earlier copies have left.
    Tidy,
    Rewind(Rc<Renewal>),
    Copy(Rc<Renewal>),
    Replace(Rc<Renewal>),
}

/// Everything that one check has found.
pub(super) struct Here {
    wishes: Wishes,
    settings: Postgresql,
    server: Server,
    files: Files,
    facts: Option<Facts>,
    /// How far a server has read that does not answer yet.
    replayed: Option<u64>,
    /// Whether the primary was compared with the data here, and fits.
    may_follow: bool,
    source: Option<(Source, Result<Answer, String>)>,
    /// The nodes that commits of a primary should wait for, if that is known.
    awaited: Option<BTreeSet<String>>,
}

impl Keeper {
    pub(super) fn new(channel: Channel, cgroup: &Cgroup, systemd: Rc<Systemd>) -> Self {
        Self {
            channel,
            cgroup: cgroup.clone(),
            systemd,
            server: None,
            session: None,
            settings: Settings::default(),
            primary: None,
            last_successors: Successors::default(),
            job: None,
            copy: None,
            attempts: Attempts::default(),
            is_tidy: false,
            rising: None,
            promoting: None,
            woken_at: Instant::ZERO,
            feed: Feed::default(),
            loaded_at: String::new(),
            ignored: None,
            halted: None,
            knows_pause: false,
            may_restart: false,
            has_handed_over: false,
            served: None,
            unproven: None,
            refused_since: None,
            closed_since: None,
            silent_since: None,
            refuses: false,
            advice: None,
            blocked: None,
            slots: Slots::default(),
            slot_looked_at: Instant::ZERO,
            preparation: None,
            obstacle: None,
            trouble: None,
        }
    }

    /// Ends the work that an earlier executor has begun. It starts again.
    pub(super) async fn cleared(self) -> Self {
        let programs = self.cgroup.below("programs");
        programs.kill();
        let _ = programs.emptied().await;
        self
    }

    /// Asks the primary on another node, as far as the replica here needs that. Returns false if a new wish has come meanwhile: it does not wait for the
    /// answer of another node.
    async fn ask_around(&mut self, here: &mut Here) -> bool {
        let serves = here.facts.as_ref().is_some_and(|facts| !facts.said.is_replica());
        let is_promoted = here.wishes.role() == Role::Primary;
        let is_demoted = serves && self.is_known(here);
        if is_promoted || is_demoted {
            // Clients wait for that, and it does not depend on what the others say.
            return true;
        }
        let mut wishes = self.channel.wishes.clone();
        let is_fed = here.facts.as_ref().is_some_and(|facts| facts.said.gets_data());
        if is_fed {
            return tokio::select! {
                () = self.ask_for_proof(here) => true,
                _ = wishes.changed() => false,
            };
        }
        if here.wishes.role() != Role::Replica {
            return true;
        }
        let found = tokio::select! {
            found = self.look_for_source(here) => found,
            // Without that answer, nobody knows what to do with the data.
            _ = wishes.changed() => return false,
        };
        if let Some((source, answer, proof)) = found {
            self.note_proof(here, &source.node, &proof);
            here.source = Some((source, answer));
        }
        true
    }

    /// Finds the server's parts. They change only while it does not run.
    async fn find(&mut self, settings: &Postgresql) -> Result<Server, String> {
        let now = clock::now();
        let is_renewing = self.is_renewing();
        let is_new = |(known, found_at, _): &(Postgresql, Instant, Server)| {
            known == settings && (self.session.is_some() || is_renewing || now < found_at.after(FIND_EVERY))
        };
        if let Some((.., server)) = self.server.as_ref().filter(|known| is_new(known)) {
            return Ok(server.clone());
        }
        let database = settings.clone();
        let found = blocking::run(move || {
            let place = Place::find(&database)?;
            if !is_renewing {
                exchange::mend(&place)?;
            }
            std::io::Result::Ok(place)
        });
        let place = found.await.map_err(|error| error.to_string())?;
        let server = Server { place, systemd: Rc::clone(&self.systemd), cgroup: self.cgroup.below("server") };
        self.server = Some((settings.clone(), now, server.clone()));
        Ok(server)
    }
}

impl Driven for Keeper {
    type Here = Here;

    fn channel(&mut self) -> &mut Channel {
        &mut self.channel
    }

    async fn look(&mut self, wishes: Wishes) -> Result<Look<Here>, String> {
        let ServiceKind::Postgresql(settings) = wishes.settings.clone() else {
            return Ok(Look::Again(PAUSE));
        };
        let server = self.find(&settings).await?;
        // This comes first: files that were read while a job ran say nothing of what it has left.
        self.end_job(&wishes, &server).await;
        let (files, written) = read(&server.place).await?;
        if self.settings.system == 0 {
            let last_number = Successors::last_of_earlier(written.last_number);
            self.settings = Settings { last_number, ..written };
        }
        self.obstacle = None;
        let mut here = Here {
            wishes,
            settings,
            server,
            files,
            facts: None,
            replayed: None,
            source: None,
            may_follow: false,
            awaited: None,
        };
        if self.is_renewing() {
            if here.wishes.role() == Role::Primary {
                self.channel.lack_data(&here.wishes, "its data are being replaced".to_owned());
            }
            let pause = self.watch_renewal(&here).await;
            self.tell(&here, None).await;
            return Ok(Look::Again(pause));
        }
        if let Some(obstacle) = self.stranger(&here).await {
            return Err(obstacle);
        }
        here.facts = self.ask(&here).await;
        here.replayed = self.look_at_start(&here).await;
        let answered_at = clock::now();
        if !self.ask_around(&mut here).await {
            return Ok(Look::Again(Duration::ZERO));
        }
        let (source, history) = self.compare_all(&here).await;
        match history {
            History::Shared => {
                here.may_follow = matches!(source, copies::Source::Ready | copies::Source::Young)
            }
            // Such a replica would stream its old timeline up to the fork again and again, which looks like following.
            History::Diverged => self.feed.diverged(),
        }
        let server = self.judge(&here, source, answered_at);
        let seen = Seen { server, source, is_known: self.is_known(&here) };
        self.prepare(&here);
        self.look_at_writes(&here).await;
        here.awaited = self.review(&here, seen).await;
        Ok(Look::Done(here, seen))
    }

    async fn report(&mut self, here: &Here, seen: Seen) {
        self.tell(here, Some(seen)).await;
    }

    async fn carry_out(&mut self, step: Step, here: &Here, seen: Seen) -> Result<Duration, String> {
        self.settle(here, seen).await?;
        self.act(step, here, seen).await
    }

    fn note_failure(&mut self, here: &Here, error: String) {
        self.note_trouble(here, error);
    }

    fn successors(&self) -> Successors {
        self.settings.successors.clone()
    }

    fn process(&self) -> Option<Pid> {
        self.session.as_ref().map(|(process, _)| *process)
    }

    fn forget_process(&mut self) {
        self.session = None;
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        if let Some(job) = &self.job {
            job.done.abort();
        }
    }
}

/// The systemd units that run these servers.
pub(crate) async fn units(databases: Vec<Postgresql>) -> Vec<String> {
    let find = |it: Postgresql| it.unit.clone().or_else(|| place::unit(&it));
    blocking::run(move || databases.into_iter().filter_map(find).collect()).await
}

/// What the files of a server say, and what xbeat has written there.
async fn read(place: &Place) -> Result<(Files, Settings), String> {
    let place = place.clone();
    let read = blocking::run(move || std::io::Result::Ok((Files::read(&place)?, Settings::read(&place)?)));
    read.await.map_err(|error| error.to_string())
}

/// Kills a server.
pub(crate) async fn kill(settings: &Postgresql, cgroup: &Cgroup, systemd: &Rc<Systemd>) -> Outcome {
    let database = settings.clone();
    let place = match blocking::run(move || Place::find(&database)).await {
        Ok(place) => place,
        Err(error) => return Outcome::Failed(error.to_string()),
    };
    let server = Server { place, systemd: Rc::clone(systemd), cgroup: cgroup.below("server") };
    server.kill().await.map_or_else(Outcome::Failed, |()| Outcome::Done)
}
