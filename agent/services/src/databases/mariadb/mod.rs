//! MariaDB and MySQL: checks the server of this node again and again, and carries out the next step.
//!
//! ```text
//! act        carries out the next step; replica: follows; promotion: promotes; primary: leads and stops leading
//! jobs       steps that take long; renew: starts a server, and brings its data in line with those of the primary
//! relay_log  has a MariaDB apply what it had received before a restart
//! floats     mends what a dump rounds
//! tell       reports the state of the server; obstacles: what keeps it from its role; pace: how long a takeover would take
//! inspection what would lose something, or stop the replica
//! neighbour  what the other node's server says
//! orders     what a server is told; events: its own jobs
//! facts      what a server says; history: which copy has what, by gtid (MariaDB) or gtid_set (MySQL)
//! files      what its files say; settings: the file with which it starts in its role
//! login      how xbeat gets in; wire: the protocol; password: its proof
//! place      where the server's parts are; options: what the users' files say
//! error_code what may be reported of a server's error
//! words      what the two dialects call the same thing
//! ```
//!
//! A server that starts takes no writes and follows nobody, until xbeat knows which node has the group. How it starts decides what becomes of
//! transactions that only it has: the node that has the group keeps them, and any other one takes them back.

mod act;
mod error_code;
mod events;
mod facts;
mod files;
mod floats;
mod gtid;
mod gtid_set;
mod history;
pub(super) mod inspection;
mod jobs;
mod login;
mod neighbour;
mod obstacles;
mod options;
mod orders;
mod pace;
mod password;
mod place;
mod primary;
mod promotion;
mod relay_log;
mod renew;
mod replica;
mod settings;
mod tell;
mod wire;
mod words;

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use agent_config::services::{Mariadb, ServiceKind};
use agent_core::Instant;
use agent_core::copies::{self, Attempts, Feed, Following, Role, Said, Seen, Source, Step, Successors};
use agent_kernel::cgroup::Cgroup;
use agent_kernel::clock;
use nix::unistd::Pid;
use tracing::{info, warn};

use super::Wishes;
use super::blocked::Blocked;
use super::driver::{Channel, Driven, Look, PAUSE, RETRY, SOON};
use super::kept::Kept;
use crate::kinds::systemd::Systemd;
use crate::sequence::{Halted, Outcome};
use crate::tools::blocking;
use facts::{Facts, Feeds, Receiving};
use files::Files;
use inspection::Examination;
use jobs::{Job, JobKind};
use login::Login;
use neighbour::{Answer, Neighbour};
use pace::Pace;
use place::Place;
use replica::ReplicaNotes;
use wire::{Session, WireError};

/// How often to check a server that is being promoted, while clients wait.
const AT_ONCE: Duration = Duration::from_millis(5);
/// These servers have no number that only a database and its copies share. A note beside the data says whose they are.
const SYSTEM: u64 = 1;

pub(crate) struct Keeper {
    channel: Channel,
    cgroup: Cgroup,
    systemd: Rc<Systemd>,
    /// The server's parts, the settings by which they were found, and when.
    place: Option<(Mariadb, Instant, Place)>,
    session: Option<Session>,
    /// The process of the server that answered last.
    process: Option<Pid>,
    neighbour: Option<Neighbour>,
    /// The note beside the server's data. `None` if they were never in the group. `written`: the note on the disk.
    kept: Option<Kept>,
    written: Option<Kept>,

    /// The state of a primary; `None` for a replica.
    primary: Option<copies::Primary>,
    /// The nodes that commits should wait for.
    awaited: BTreeSet<String>,
    /// The successors of a primary that has stopped, until another node has the group.
    last_successors: Successors,
    /// The wish for which this node has asked that no other may be promoted.
    rising: Option<u64>,
    /// Since when the server is being promoted.
    promoting: Option<Instant>,
    /// The wish by which the server became primary, and its process then.
    served: Option<(u64, Option<Pid>)>,
    /// Whether a new primary has still to start its events, and to forget its old primary.
    must_settle: bool,
    /// Since when a planned move waits for the replica.
    departing_since: Option<Instant>,

    replica: ReplicaNotes,
    feed: Feed,
    attempts: Attempts,
    job: Option<Job>,
    /// Whether a copy is complete, and waits until it may take the place of the old data.
    has_copy: bool,
    /// What the server waits for, if somebody else has stopped it.
    halted: Option<Halted>,
    /// Whether others may start the server, as systemd was last told.
    may_start: Option<bool>,

    /// How far the replica is behind, on whichever node it is.
    pace: Pace,
    examination: Examination,
    blocked: Option<Blocked>,
    /// The last failure. It is kept until the server follows or serves.
    trouble: Option<String>,
}

/// Everything that one check has found.
pub(super) struct Here {
    wishes: Wishes,
    database: Mariadb,
    place: Place,
    files: Files,
    /// `None` if the server says nothing.
    facts: Option<Facts>,
    /// Why a server that runs does not let xbeat in.
    refusal: Option<WireError>,
    /// Why the server does not run, as the result of a check. `Done` if it runs.
    outcome: Outcome,
    feeds: Feeds,
    neighbour: Answer,
}

impl Keeper {
    pub(super) fn new(channel: Channel, cgroup: &Cgroup, systemd: Rc<Systemd>) -> Self {
        Self {
            channel,
            cgroup: cgroup.clone(),
            systemd,
            place: None,
            session: None,
            process: None,
            neighbour: None,
            kept: None,
            written: None,
            primary: None,
            awaited: BTreeSet::new(),
            last_successors: Successors::default(),
            rising: None,
            promoting: None,
            served: None,
            must_settle: false,
            departing_since: None,
            replica: ReplicaNotes::default(),
            feed: Feed::default(),
            attempts: Attempts::default(),
            job: None,
            has_copy: false,
            halted: None,
            may_start: None,
            pace: Pace::default(),
            examination: Examination::default(),
            blocked: None,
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

    /// Finds the server's parts. They change only while it does not run.
    async fn find(&mut self, database: &Mariadb) -> Result<Place, String> {
        let now = clock::now();
        let is_in_use = self.session.is_some() || self.job.is_some();
        if let Some((known, found_at, place)) = &self.place
            && known == database
            && (is_in_use || now < found_at.after(RETRY))
        {
            return Ok(place.clone());
        }
        let place = Place::find(database).await?;
        if self.job.is_none() {
            let mended = place.clone();
            let mend = move || {
                mended.data().mend(|old| mended.owner.exists(&old.join(files::OF_EACH)).unwrap_or(false))
            };
            blocking::run(mend).await.map_err(|error| error.to_string())?;
        }
        self.place = Some((database.clone(), now, place.clone()));
        Ok(place)
    }

    /// Takes up what an earlier executor has noted, or forgets the note of data that are gone.
    fn recall(&mut self, files: &Files, wishes: &Wishes, place: &Place) {
        if files.kept.is_none() && self.written.take().is_some() {
            info!("{} has other data now", place.directory.display());
            self.kept = None;
        }
        if self.kept.is_none() {
            self.kept.clone_from(&files.kept);
            self.written.clone_from(&files.kept);
            if files.settings.is_some_and(|settings| settings.waits) {
                self.awaited = wishes.others().cloned().collect();
            }
        }
    }

    /// Asks the other node's server from now on, if it is known how.
    async fn find_neighbour(&mut self, wishes: &Wishes, place: &Place) -> Answer {
        let Some(host) = wishes.others().next().and_then(|node| wishes.settings.addresses()?.get(node))
        else {
            return Answer::Silence;
        };
        // The file is read again while its password is no good.
        let is_good =
            |it: &&Neighbour| it.login().host == *host && !matches!(it.answer(), Answer::Refusal(_));
        if let Some(neighbour) = self.neighbour.as_ref().filter(is_good) {
            return neighbour.answer();
        }
        let login = match Login::read(place, host).await {
            Ok(login) => login,
            Err(obstacle) => {
                self.neighbour = None;
                return Answer::Refusal(obstacle);
            }
        };
        match &self.neighbour {
            Some(neighbour) if *neighbour.login() == login => neighbour.answer(),
            Some(_) | None => self.neighbour.insert(Neighbour::new(login)).answer(),
        }
    }

    async fn ask(&mut self, here: &mut Here) {
        let had_session = self.session.is_some();
        let mut answer = self.question(here).await;
        if had_session && matches!(answer, Err(WireError::Connection(_))) {
            // Somebody may have ended all sessions.
            self.session = None;
            answer = self.question(here).await;
        }
        let Err(error) = answer else { return };
        (self.session, here.outcome) = (None, self.systemd.monitor(&here.place.unit).await);
        if here.outcome != Outcome::Done {
            self.process = None;
        } else if error.is_refusal() {
            here.refusal = Some(error);
        }
    }

    async fn question(&mut self, here: &mut Here) -> Result<(), WireError> {
        let session = match &mut self.session {
            Some(session) => session,
            closed @ None => {
                let (process, session) = login::open(&here.place).await?;
                self.process = process;
                closed.insert(session)
            }
        };
        let mut facts = Facts::ask(session).await?;
        self.replica.complete(&mut facts, self.process);
        if let Some(neighbour) = &self.neighbour
            && (!facts.only_reads || self.primary.is_some())
        {
            here.feeds = Feeds::ask(session, &neighbour.login().user).await?;
        }
        here.facts = Some(facts);
        Ok(())
    }

    /// Whether somebody else has told the primary to take no writes. It is the primary all the same, and is left so.
    fn is_closed_by_others(&self, here: &Here) -> bool {
        let has_served = self.primary.is_some() && self.served.is_some_and(|(_, it)| it == self.process);
        let is_closed = |facts: &Facts| facts.only_reads && facts.receiving() == Receiving::Stopped;
        has_served && here.facts.as_ref().is_some_and(is_closed)
    }

    /// The state of the server, as the decisions know it.
    fn judge(&mut self, here: &Here) -> Seen {
        let is_known = self.kept.is_some();
        let is_unused = !is_known && here.files.is_new;
        let files = copies::Files {
            system: (here.files.has_data && !is_unused).then_some(SYSTEM),
            follows: here.files.settings.is_some_and(|settings| !settings.leads),
            is_spoiled: false,
            is_refused: self.attempts.are_data_refused(),
        };
        let primary = self.replica.source(here);
        let answer = primary.map(|facts| copies::Answer {
            system: SYSTEM,
            is_primary: true,
            is_kept: facts.can_lead && facts.is_safe,
            checkpoint: 1,
            written: Some(1),
            position: facts.position,
        });
        let source = Source::of(answer.as_ref(), here.holder().is_some(), &files, is_known);
        let (runs, said) = (here.outcome == Outcome::Done, self.said(here));
        let server = match copies::Server::of(&files, runs, said, source, &mut self.feed, clock::now()) {
            _ if is_unused => copies::Server::Absent,
            copies::Server::Replica(following) => copies::Server::Replica(self.following(here, following)),
            server @ (copies::Server::Absent
            | copies::Server::Stopped(_)
            | copies::Server::Silent(_)
            | copies::Server::Closed(_)
            | copies::Server::Primary) => server,
        };
        Seen { server, source, is_known }
    }

    fn said(&self, here: &Here) -> Option<Said> {
        if here.refusal.is_some() {
            Some(Said::Refusal)
        } else if self.is_closed_by_others(here) {
            Some(Said::Primary)
        } else {
            here.facts.as_ref().map(Facts::said)
        }
    }

    /// How a replica follows. `by_time`: what follows from how long it has got nothing. Its server often knows sooner.
    fn following(&self, here: &Here, by_time: Following) -> Following {
        let (Some(facts), Some(source)) = (&here.facts, self.replica.source(here)) else { return by_time };
        if self.is_newer() {
            // People decide which data stay.
            Following::Well
        } else if facts.history.is_ahead_of(&source.history) {
            if self.feed.was_rewound() { Following::LostAgain } else { Following::Lost }
        } else if self.replica.needs_copy(facts) {
            Following::LostAgain
        } else {
            by_time
        }
    }

    /// Whether the data here were seen to have what the primary has lost.
    fn is_newer(&self) -> bool {
        self.kept.as_ref().is_some_and(|kept| kept.is_newer || self.replica.is_newer())
    }

    const fn is_renewing(&self) -> bool {
        match &self.job {
            Some(job) => job.kind.changes_data(),
            None => self.has_copy,
        }
    }
}

impl Driven for Keeper {
    type Here = Here;

    fn channel(&mut self) -> &mut Channel {
        &mut self.channel
    }

    async fn look(&mut self, wishes: Wishes) -> Result<Look<Here>, String> {
        let ServiceKind::Mariadb(database) = wishes.settings.clone() else { return Ok(Look::Again(PAUSE)) };
        let place = self.find(&database).await?;
        self.end_job(&place, &wishes).await;
        let asked = place.clone();
        let files = blocking::run(move || Files::read(&asked)).await.map_err(|error| error.to_string())?;
        self.recall(&files, &wishes, &place);
        // What the other server has said before is never more than this one has.
        let neighbour = self.find_neighbour(&wishes, &place).await;
        let (facts, refusal, outcome, feeds) = (None, None, Outcome::Done, Feeds::default());
        let mut here = Here { wishes, database, place, files, facts, refusal, outcome, feeds, neighbour };
        if self.is_renewing() {
            return Ok(Look::Again(self.go_on_renewing(&here).await));
        }
        self.ask(&mut here).await;
        self.replica.look(&here);
        self.promoting = self.promoting.filter(|_| here.wishes.role() == Role::Primary);
        let seen = self.judge(&here);
        self.review(&here, seen);
        self.watch(&here, seen);
        Ok(Look::Done(here, seen))
    }

    async fn report(&mut self, here: &Here, seen: Seen) {
        self.tell(here, Some(seen)).await;
    }

    async fn carry_out(&mut self, step: Step, here: &Here, seen: Seen) -> Result<Duration, String> {
        let pause = self.act(step, here, seen).await?;
        if let Some(neighbour) = &self.neighbour {
            neighbour.set_pause(pause.clamp(SOON, PAUSE));
        }
        Ok(pause)
    }

    fn note_failure(&mut self, here: &Here, error: String) {
        self.note_trouble(&here.place, error);
    }

    fn successors(&self) -> Successors {
        self.kept.as_ref().map(|kept| kept.successors.clone()).unwrap_or_default()
    }

    fn process(&self) -> Option<Pid> {
        self.process
    }

    fn forget_process(&mut self) {
        (self.session, self.process) = (None, None);
    }
}

/// What all steps need.
impl Keeper {
    fn session(&mut self) -> Result<&mut Session, String> {
        self.session.as_mut().ok_or_else(|| "its server does not answer".to_owned())
    }

    /// The server, for work that takes long.
    fn server(&self, here: &Here) -> renew::Server {
        renew::Server {
            place: here.place.clone(),
            me: here.wishes.node.clone(),
            systemd: Rc::clone(&self.systemd),
            cgroup: self.cgroup.below("programs"),
        }
    }

    /// Tells systemd whether others may start the server.
    fn allow(&mut self, place: &Place, may_start: bool) {
        if self.may_start.replace(may_start) != Some(may_start) {
            self.systemd.allow(&place.unit, may_start);
        }
    }

    /// Stores what has changed.
    async fn note(&mut self, here: &Here, kept: Kept) -> Result<(), String> {
        self.kept = Some(kept.clone());
        if self.written.as_ref() == Some(&kept) {
            return Ok(());
        }
        let (place, text) = (here.place.clone(), kept.clone());
        let written = blocking::run(move || text.write(&place.owner, &place.directory)).await;
        written.map_err(|error| error.to_string())?;
        self.written = Some(kept);
        Ok(())
    }

    /// The note of a replica. It may be promoted, and the executor may end before it has stored that. The next executor must not believe then that
    /// the other node has the new data.
    fn kept_as_replica(&self) -> Kept {
        let mut kept = self.kept.clone().unwrap_or_default();
        if kept.successors.edition == 0 || !kept.successors.nodes.is_empty() {
            kept.successors = Successors::next(BTreeSet::new(), &mut kept.last_number, 0);
        }
        kept
    }

    fn note_trouble(&mut self, place: &Place, error: String) {
        if self.trouble.as_ref() != Some(&error) {
            warn!("{}: {error}", place.directory.display());
        }
        self.trouble = Some(error);
    }
}

impl Here {
    /// The other node, if it is alive and has the group.
    fn holder(&self) -> Option<&String> {
        let holder = self.wishes.surroundings.as_ref()?.holder.as_ref()?;
        (*holder != self.wishes.node && !self.is_dead(holder)).then_some(holder)
    }

    /// What the primary says that the server here should follow.
    fn primary(&self) -> Option<&Facts> {
        let is_wanted = self.holder().is_some() && self.wishes.role() == Role::Replica;
        self.neighbour.facts().filter(|facts| is_wanted && !facts.only_reads)
    }

    fn gets_data(&self) -> bool {
        self.facts.as_ref().is_some_and(Facts::gets_data)
    }

    /// Returns whether the other node is configured as the server's source, connected or not.
    fn has_followed(&self, facts: &Facts) -> bool {
        let (Some(follows), Some(addresses)) = (&facts.follows, self.wishes.settings.addresses()) else {
            return false;
        };
        addresses.values().any(|address| *address == follows.host)
    }

    fn is_dead(&self, node: &str) -> bool {
        self.wishes.surroundings.as_ref().is_some_and(|it| it.dead.contains(node))
    }

    /// The newest edition that a majority has on disk.
    fn written(&self) -> u32 {
        self.wishes.surroundings.as_ref().map_or(0, |it| it.written)
    }
}
