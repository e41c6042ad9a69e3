//! The processes of a server that send its data to replicas, archives and subscribers. A server that stops waits for all of them, even for one that
//! never confirms what it got. Clients need only that the replicas of the group have everything.

use std::path::Path;
use std::time::Duration;

use agent_core::Instant;
use agent_kernel::cgroup;
use agent_kernel::clock;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use tokio::time::timeout;

use super::files::{Files, Postmaster};
use super::instance::Instance;
use super::server::{ORDERLY, Server};
use crate::databases::owner::{Owner, system};
use crate::tools::blocking;

/// The word in the name that such a process shows, before the role that it serves.
const SENDER: &str = " walsender ";
/// How long others may take to get the last writes. Then they are disconnected, and connect to the next primary.
const OTHERS: Duration = Duration::from_millis(300);
/// The pause between two checks of a server that stops.
const LOOK: Duration = Duration::from_millis(10);

/// The processes that send data, by whom they serve.
struct Senders {
    /// For the replicas of the group.
    own: Vec<Pid>,
    others: Vec<Pid>,
}

impl Senders {
    /// `role`: the one by which nodes read each other's data. This reads many files of the kernel, so the main loop must not call it.
    fn find(owner: &Owner, directory: &Path, role: &str) -> Self {
        let served = |process: Pid| {
            let shown = system::arguments(process).into_iter().next()?;
            let served = shown.split_once(SENDER)?.1.split(' ').next()?.to_owned();
            system::works_in(process).is_some_and(|it| it == directory).then_some((process, served))
        };
        let all: Vec<(Pid, String)> = system::processes(owner.user).into_iter().filter_map(served).collect();
        let (own, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|(_, served)| served == role);
        let processes =
            |senders: Vec<(Pid, String)>| senders.into_iter().map(|(process, _)| process).collect();
        Self { own: processes(own), others: processes(others) }
    }
}

impl Server {
    /// Stops a primary in an orderly way. Returns once its replicas have everything and its data are complete on the disk. Then the server may still run:
    /// it waits for an archive, for example.
    pub(super) async fn hand_over(&self, postmaster: &Postmaster, role: &str) {
        let began_at = clock::now();
        self.send(postmaster, Signal::SIGINT).await;
        while postmaster.runs() && clock::now() < began_at.after(ORDERLY) {
            if self.has_handed_over(postmaster, role, began_at).await {
                return;
            }
            let _ = timeout(LOOK, cgroup::ended(postmaster.process)).await;
        }
    }

    async fn has_handed_over(&self, postmaster: &Postmaster, role: &str, began_at: Instant) -> bool {
        let (instance, role, directory) =
            (self.instance.clone(), role.to_owned(), postmaster.directory.clone());
        let are_late = clock::now() >= began_at.after(OTHERS);
        let inspect = move || {
            let senders = Senders::find(&instance.owner, &directory, &role);
            if are_late {
                // A process that has just ended needs no signal.
                senders.others.iter().for_each(|it| drop(instance.owner.signal(*it, Signal::SIGTERM)));
            }
            senders.own.is_empty() && is_complete(&instance)
        };
        blocking::run(inspect).await
    }
}

/// Whether the server has written everything to its disk, as it does last.
fn is_complete(instance: &Instance) -> bool {
    Files::read(instance).is_ok_and(|files| files.control.is_some_and(|control| control.is_clean))
}
