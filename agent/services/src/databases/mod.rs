//! Databases that replicate: each node of a group runs a server. The server of the node that has the group is the primary, and the others follow it.
//!
//! A task looks after each server all the time, even while another node has the group. The group's sequence sees a service that is
//! promoted and demoted, and asks for that here.
//!
//! ```text
//! driver       looks after a server: look, decide, report, do
//! postgresql   looks at a server of PostgreSQL, and does what is decided
//! redis        the same for Redis
//! mariadb      the same for MariaDB and MySQL
//! kept         the note beside the data of a server that does not keep it in its settings
//! exchange     how a copy takes the place of the old data
//! blocked      for how long clients cannot write
//! keeping      begins the task again after a defect has ended it
//! limited      ends answers that have no end
//! owner        reads and changes all files of a database, as its user
//! shell        quotes paths in commands for people
//! tls          connects to a server whose certificate an authority has signed
//! ```
//!
//! `agent_core::copies` decides what a server does next, which other nodes may have the group, and for whom commits wait. The
//! simulator runs the same code.

mod blocked;
mod driver;
mod exchange;
mod keeping;
mod kept;
mod limited;
mod mariadb;
mod owner;
pub(crate) mod postgresql;
pub(crate) mod redis;
mod shell;
mod tls;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use agent_api::problem::Problem;
use agent_config::services::{Mariadb, Redis, ServiceKind};
use agent_core::ServicesOrder;
use agent_core::copies::{self, Role, Successors};
use agent_kernel::cgroup::Cgroup;
use tokio::sync::watch;
use tokio::task::{AbortHandle, spawn_local};
use tokio::time::timeout;

use crate::kinds::systemd::Systemd;
use crate::sequence::{Action, Outcome};
use agent_api::executor::protocol::{Commits, Replication, ReplicationRole, Surroundings};
use driver::Channel;
use keeping::{Keeping, keep};

pub use mariadb::inspection::examine as examine_mariadb;
pub use owner::serve;
pub use postgresql::admission::{Rule, is_admitted};
pub use postgresql::examination::{Examination, Other, Said, examine};
pub use postgresql::readiness::{Contact, Readiness, RoleState};
pub(crate) use redis::settle;
pub use redis::{Conf as RedisConf, installed as installed_redis};
pub use shell::{put_aside, word};

/// If only the primary has the newest data, its move is called off. This is how long it waits for the agents to do that. One keepalive is enough.
const OBJECTION: Duration = Duration::from_secs(2);
/// How long new settings may take until they are in force.
const RELEASE_LIMIT: Duration = Duration::from_secs(30);
/// A server hangs if it does not answer for so long, in two checks in a row. One error proves nothing: its socket refuses connections
/// while too many arrive.
const HANGS: Duration = Duration::from_secs(5);

/// What a server should be, and what its task must know for that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Wishes {
    /// The number of the newest change.
    number: u64,
    settings: ServiceKind,
    /// The name of this node. Empty until a daemon has sent it.
    node: String,
    order: ServicesOrder,
    promotion: Promotion,
    /// `None` until a daemon has sent them.
    surroundings: Option<Surroundings>,
}

impl Status {
    /// `changed`: see [`Database::new`].
    fn publish(self, status: &watch::Sender<Self>, changed: &dyn Fn()) {
        let is_news = {
            let before = status.borrow();
            let told = |it: &Self| {
                (
                    it.replication.clone(),
                    it.successors.clone(),
                    it.caveats.clone(),
                    [it.is_excused, it.comes_last, it.must_prepare, it.is_outdated],
                )
            };
            told(&before) != told(&self) || before.number == 0
        };
        status.send_replace(self);
        if is_news {
            changed();
        }
    }
}

/// What the sequence last wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Promotion {
    /// Nothing since this process began, or since the group was told to stay after all. A primary may continue.
    Unsaid,
    /// The server must become primary. The number is that of the wish.
    Wanted(u64),
    Unwanted,
}

impl Wishes {
    const fn role(&self) -> Role {
        match (self.order, self.promotion) {
            (ServicesOrder::Leave, _) | (ServicesOrder::Run, Promotion::Unsaid) => Role::Any,
            (ServicesOrder::Run, Promotion::Wanted(_)) => Role::Primary,
            (ServicesOrder::Run, Promotion::Unwanted) => Role::Idle,
            (ServicesOrder::Stop | ServicesOrder::Kill, _) => Role::Replica,
        }
    }

    /// The other nodes that have the data.
    fn others(&self) -> impl Iterator<Item = &String> {
        let nodes = self.settings.addresses().into_iter().flat_map(BTreeMap::keys);
        nodes.filter(|node| **node != self.node)
    }

    /// What a primary must know about its cluster.
    fn around<'a>(&'a self, surroundings: &'a Surroundings) -> copies::Surroundings<'a> {
        copies::Surroundings {
            is_synchronous: self.is_synchronous(),
            written: surroundings.written,
            others: self.others().collect(),
            dead: &surroundings.dead,
        }
    }

    /// The node that has the group. With two nodes, it can only be the other one.
    fn primary(&self) -> Option<&String> {
        let holder = self.surroundings.as_ref()?.holder.as_ref();
        let mut others = self.others();
        let other = others.next().filter(|_| others.next().is_none());
        holder.filter(|holder| **holder != self.node).or(other)
    }

    /// Waits until the agents react to the news who lacks the newest data. If the group was to move to such a node, they give another
    /// order. Returns whether they did.
    async fn are_called_off(heard: &watch::Receiver<Self>) -> bool {
        let mut wishes = heard.clone();
        let is_settled = |wishes: &Self| wishes.order != ServicesOrder::Stop || wishes.is_taken();
        // If nobody gives another order, the agent itself ends.
        let _ = timeout(OBJECTION, wishes.wait_for(is_settled)).await;
        wishes.borrow().order == ServicesOrder::Run
    }

    /// Whether commits must wait for replicas.
    const fn is_synchronous(&self) -> bool {
        self.settings.is_synchronous()
    }

    /// The role by which the nodes read each other's data.
    fn reader(&self) -> &str {
        if let ServiceKind::Postgresql(it) = &self.settings { &it.role } else { "" }
    }

    /// Whether another node has the group.
    fn is_taken(&self) -> bool {
        let holder = self.surroundings.as_ref().and_then(|it| it.holder.as_ref());
        holder.is_some_and(|holder| *holder != self.node)
    }
}

/// The state of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Status {
    /// The number of the newest wishes that were known when the server was checked.
    number: u64,
    pub(crate) replication: Option<Replication>,
    pub(crate) successors: Successors,
    /// The systemd unit that runs the server.
    unit: Option<String>,
    server: Life,
    /// Why the server did not become primary, with the number of the wish.
    failure: Option<(u64, Outcome)>,
    /// Whether failures of the group here do not count, since no other node has newer data.
    pub(crate) is_excused: bool,
    /// Whether the server has all data again, after it was not promoted for lack of them.
    pub(crate) has_caught_up: bool,
    /// What may do harm in the way the servers are set up, and what to do.
    pub(crate) caveats: Vec<Problem>,
    /// Whether another node should serve if it can: clients cannot write here.
    pub(crate) comes_last: bool,
    /// Whether the server has work that would delay a planned move.
    pub(crate) must_prepare: bool,
    /// Set if the successors have newer data than the restarted server.
    pub(crate) is_outdated: bool,
}

/// Whether a server takes writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Life {
    #[default]
    Unknown,
    Primary,
    Replica,
    /// The server is starting, or does not answer.
    Silent,
    /// The server is stopped. The outcome says why, as that of a check would.
    Stopped(Outcome),
}

/// A server, with the task that looks after it.
pub(crate) struct Database {
    wishes: watch::Sender<Wishes>,
    status: watch::Receiver<Status>,
    work: AbortHandle,
    cgroup: Cgroup,
    systemd: Rc<Systemd>,
}

impl Database {
    /// `changed` is called when there is something new to report.
    pub(crate) fn new(
        settings: &ServiceKind,
        cgroup: &Cgroup,
        systemd: &Rc<Systemd>,
        changed: impl Fn() + 'static,
    ) -> Self {
        let wishes = Wishes {
            number: 1,
            settings: settings.clone(),
            node: String::new(),
            order: ServicesOrder::Leave,
            promotion: Promotion::Unsaid,
            surroundings: None,
        };
        let (wishes, heard) = watch::channel(wishes);
        let (say, status) = watch::channel(Status::default());
        let changed: Rc<dyn Fn()> = Rc::new(changed);
        let kind = settings.clone();
        let (speaker, place, units, report) =
            (say.clone(), cgroup.clone(), Rc::clone(systemd), Rc::clone(&changed));
        let begin = move || -> Keeping {
            let (heard, say, units, report) =
                (heard.clone(), speaker.clone(), Rc::clone(&units), Rc::clone(&report));
            let channel = Channel::new(heard, say, Box::new(move || report()));
            match kind {
                ServiceKind::Redis(_) => Box::pin(driver::run(redis::Keeper::new(channel, units))),
                ServiceKind::Mariadb(_) => {
                    let keeper = mariadb::Keeper::new(channel, &place, units);
                    Box::pin(async { driver::run(keeper.cleared().await).await })
                }
                ServiceKind::Postgresql(_)
                | ServiceKind::Systemd { .. }
                | ServiceKind::Ocf(_)
                | ServiceKind::Lsb { .. }
                | ServiceKind::Heartbeat { .. }
                | ServiceKind::Filesystem(_)
                | ServiceKind::Drbd { .. } => {
                    let keeper = postgresql::Keeper::new(channel, &place, units);
                    Box::pin(async { driver::run(keeper.cleared().await).await })
                }
            }
        };
        let work = spawn_local(keep(begin, say, move || changed())).abort_handle();
        Self { wishes, status, work, cgroup: cgroup.clone(), systemd: Rc::clone(systemd) }
    }

    pub(crate) fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Whether the server was checked since this process began.
    pub(crate) fn is_known(&self) -> bool {
        self.status.borrow().number > 0
    }

    fn wish(&self, change: impl FnOnce(&mut Wishes)) -> u64 {
        self.wishes.send_if_modified(|wishes| {
            let before = wishes.clone();
            change(wishes);
            let is_changed = *wishes != before;
            wishes.number += u64::from(is_changed);
            is_changed
        });
        self.wishes.borrow().number
    }

    pub(crate) fn configure(&self, settings: &ServiceKind) {
        self.wish(|wishes| wishes.settings = settings.clone());
    }

    pub(crate) fn order(&self, order: ServicesOrder) {
        self.wish(|wishes| {
            let returns = wishes.order == ServicesOrder::Stop && order == ServicesOrder::Run;
            if returns && wishes.promotion == Promotion::Unwanted {
                wishes.promotion = Promotion::Unsaid;
            }
            wishes.order = order;
        });
    }

    pub(crate) fn surround(&self, node: &str, surroundings: &Surroundings) {
        self.wish(|wishes| {
            wishes.node = node.to_owned();
            wishes.surroundings = Some(surroundings.clone());
        });
    }

    /// Has the server checked again. Returns what was found, once the server answers.
    async fn look(&self) -> Status {
        self.wishes.send_modify(|wishes| wishes.number += 1);
        let number = self.wishes.borrow().number;
        self.until(|status| status.number >= number && !matches!(status.server, Life::Unknown | Life::Silent))
            .await
    }

    async fn until(&self, is_so: impl FnMut(&Status) -> bool) -> Status {
        let mut status = self.status.clone();
        let found = status.wait_for(is_so).await.map(|status| status.clone());
        match found {
            Ok(status) => status,
            // The task ends with the service.
            Err(_) => std::future::pending().await,
        }
    }

    /// Carries out what the sequence wants. For the sequence, the service runs only while the server is primary.
    pub(crate) async fn carry_out(&self, action: Action) -> Outcome {
        match action {
            Action::Start => self.promote().await,
            Action::Stop => self.demote().await,
            Action::Kill => self.kill().await,
            // An earlier executor may have left the server at work. It is not stopped for answering late.
            Action::Probe => self.check(action).await,
            Action::Monitor => timeout(HANGS, self.check(action)).await.unwrap_or(Outcome::TimedOut),
        }
    }

    async fn check(&self, action: Action) -> Outcome {
        match self.look().await.server {
            Life::Primary => {
                self.adopt();
                Outcome::Done
            }
            Life::Replica => Outcome::NotRunning,
            Life::Unknown | Life::Silent => Outcome::TimedOut,
            Life::Stopped(_) if action == Action::Probe => Outcome::NotRunning,
            Life::Stopped(outcome) => outcome,
        }
    }

    /// A primary that an earlier executor has promoted stays primary.
    fn adopt(&self) {
        self.wish(|wishes| {
            if wishes.promotion == Promotion::Unsaid {
                wishes.promotion = Promotion::Wanted(wishes.number);
            }
        });
    }

    async fn promote(&self) -> Outcome {
        let number = self.wishes.borrow().number + 1;
        self.wish(|wishes| wishes.promotion = Promotion::Wanted(number));
        let is_over = |status: &Status| {
            let has_failed = status.failure.as_ref().is_some_and(|(failed, _)| *failed == number);
            status.number >= number && (status.server == Life::Primary || has_failed)
        };
        let status = self.until(is_over).await;
        match status.failure {
            Some((failed, outcome)) if failed == number => outcome,
            Some(_) | None => Outcome::Done,
        }
    }

    /// Demotes the server. Returns once it takes no more writes and will soon follow another node, or once the group stays here after all.
    async fn demote(&self) -> Outcome {
        let number = self.wish(|wishes| wishes.promotion = Promotion::Unwanted);
        let is_over = |status: &Status| match status.server {
            Life::Replica | Life::Stopped(_) => status.number >= number,
            Life::Unknown | Life::Primary | Life::Silent => false,
        };
        let mut wishes = self.wishes.subscribe();
        tokio::select! {
            biased;
            _ = self.until(is_over) => Outcome::Done,
            _ = wishes.wait_for(|wishes| wishes.promotion != Promotion::Unwanted) => Outcome::CalledOff,
        }
    }

    /// The primary continues without its group: its commits wait for nobody any more.
    pub(crate) async fn release(self: Rc<Self>) {
        self.wish(|wishes| {
            if let Some(synchronous) = wishes.settings.synchronous() {
                *synchronous = false;
            }
        });
        let is_free = |status: &Status| {
            let role = status.replication.as_ref().map(|it| &it.role);
            !matches!(role, Some(ReplicationRole::Primary { commits, .. }) if *commits != Commits::Local)
        };
        // If the server does not answer, it is left as it is.
        let _ = timeout(RELEASE_LIMIT, self.until(is_free)).await;
    }

    async fn kill(&self) -> Outcome {
        let settings = self.wishes.borrow().settings.clone();
        if let ServiceKind::Redis(Redis { unit, .. }) | ServiceKind::Mariadb(Mariadb { unit, .. }) = &settings
        {
            return self.systemd.kill(unit).await;
        }
        let ServiceKind::Postgresql(settings) = &settings else { return Outcome::NotRunning };
        postgresql::kill(settings, &self.cgroup, &self.systemd).await
    }

    /// The cgroups that have the server's processes.
    pub(crate) async fn cgroups(&self) -> Vec<Cgroup> {
        let unit = self.status.borrow().unit.clone();
        match unit {
            Some(unit) => self.systemd.cgroups(&unit).await,
            None => vec![self.cgroup.below("server")],
        }
    }

    /// Returns once the server is no longer primary, or has become it. `ran`: whether it was primary.
    pub(crate) async fn turned(&self, ran: bool) {
        self.until(|status| match status.server {
            Life::Primary => !ran,
            Life::Replica | Life::Stopped(_) => ran,
            Life::Unknown | Life::Silent => false,
        })
        .await;
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.work.abort();
    }
}
