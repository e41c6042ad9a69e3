//! Tracks the background processes that hooks and health checks leave behind.
//!
//! Each run of a program has its own cgroup, which exists as long as it contains a process. So killing one run
//! does not affect another, and a restarted executor finds them all.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::rc::Rc;
use std::time::Duration;

use agent_kernel::cgroup::Cgroup;
use nix::libc::S_ISVTX;
use tokio::task::spawn_local;
use tokio::time::timeout;
use tracing::warn;

use crate::util::{blocking, program};
use agent_api::executor::protocol::Report;

/// Maximum number of runs per program that may have background processes. Those of further runs are killed.
pub(crate) const RUNS_MAX: usize = 100;
/// Processes that exit this soon after their program are not reported.
const REPORT_DELAY: Duration = Duration::from_millis(200);
/// Maximum length of a program's path within a cgroup name, in bytes. The kernel allows names of 255 bytes.
const NAME_MAX: usize = 200;
/// The mode of a cgroup whose run is no longer waited for. The sticky bit marks it for the next executor: a cgroup
/// cannot be renamed, and systemd removes empty children.
const DETACHED_MODE: u32 = 0o755 | S_ISVTX;

/// A run left background processes although its program had reached [`RUNS_MAX`].
#[derive(Debug, thiserror::Error)]
#[error("its background processes were killed: {RUNS_MAX} of its runs still have background processes")]
pub(crate) struct TooManyRuns;

pub(crate) struct Background {
    parent_cgroup: Cgroup,
    /// The sequence number of the latest run.
    number: Cell<u64>,
    /// The number of runs with background processes, by program.
    runs: RefCell<BTreeMap<String, usize>>,
    changed: Box<dyn Fn()>,
}

impl Background {
    /// `changed` is called when there is something new to report.
    pub(crate) fn new(parent_cgroup: Cgroup, changed: impl Fn() + 'static) -> Rc<Self> {
        let background = Rc::new(Self {
            parent_cgroup,
            number: Cell::new(0),
            runs: RefCell::default(),
            changed: Box::new(changed),
        });
        if let Err(error) = background.adopt() {
            warn!("cannot find the background processes of earlier runs: {error}");
        }
        background
    }

    /// Adopts the background processes from an earlier executor.
    fn adopt(self: &Rc<Self>) -> io::Result<()> {
        for name in self.parent_cgroup.child_names()? {
            let (number, owner) = name.split_once('-').unwrap_or((&name, "unknown"));
            self.number.set(self.number.get().max(number.parse().unwrap_or(0)));
            let run = self.parent_cgroup.child(&name);
            program::adopt_output(&run)?;
            self.watch(owner.replace("%2f", "/"), run);
        }
        Ok(())
    }

    /// Returns the cgroup for the next run of a program.
    pub(crate) fn next_cgroup(&self, owner: &str) -> Cgroup {
        self.number.set(self.number.get() + 1);
        let owner = owner.replace('/', "%2f").replace('\n', " ");
        let fits = |start: &usize| owner.len() - start <= NAME_MAX;
        let start = owner.char_indices().map(|(start, _)| start).find(fits).unwrap_or(0);
        let end = owner.get(start..).unwrap_or_default();
        self.parent_cgroup.child(&format!("{}-{end}", self.number.get()))
    }

    /// Lets a run's background processes continue, or kills them if the program has too many such runs.
    pub(crate) fn detach(self: &Rc<Self>, owner: &str, run: Cgroup) -> Result<(), TooManyRuns> {
        if self.runs(owner) < RUNS_MAX || !run.is_populated().unwrap_or(false) {
            self.watch(owner.to_owned(), run);
            return Ok(());
        }
        self.kill(owner, run);
        Err(TooManyRuns)
    }

    /// Kills all processes of a run.
    pub(crate) fn kill(self: &Rc<Self>, owner: &str, run: Cgroup) {
        run.kill();
        self.watch(owner.to_owned(), run);
    }

    /// Counts a run until its last process has exited, and then removes its cgroup.
    fn watch(self: &Rc<Self>, owner: String, run: Cgroup) {
        let background = Rc::clone(self);
        spawn_local(async move {
            let stays = timeout(REPORT_DELAY, run.wait_empty()).await.is_err();
            if stays {
                let detached = run.clone();
                if let Err(error) = blocking::run(move || mark_detached(&detached)).await {
                    warn!("cannot record the background processes of {owner}: {error}");
                }
                background.count(&owner, |runs| runs + 1);
                // If the cgroup cannot be watched, the removal below fails while it is in use.
                let _ = run.wait_empty().await;
                background.count(&owner, |runs| runs - 1);
            }
            run.remove();
        });
    }

    /// Returns the number of a program's runs that still have background processes.
    pub(crate) fn runs(&self, owner: &str) -> usize {
        self.runs.borrow().get(owner).copied().unwrap_or(0)
    }

    fn count(&self, owner: &str, change: fn(usize) -> usize) {
        let before = self.runs(owner);
        self.runs.borrow_mut().insert(owner.to_owned(), change(before));
        (self.changed)();
    }

    /// Returns one report for each program that has ever left background processes.
    pub(crate) fn reports(&self) -> Vec<Report> {
        let runs = self.runs.borrow();
        runs.iter().map(|(owner, runs)| Report::Background { hook: owner.clone(), runs: *runs }).collect()
    }
}

fn mark_detached(run: &Cgroup) -> io::Result<()> {
    run.directory()
        .map_or(Ok(()), |directory| fs::set_permissions(directory, Permissions::from_mode(DETACHED_MODE)))
}

/// Returns whether an executor has counted the processes of this run as background processes.
pub(crate) fn is_detached(run: &Cgroup) -> bool {
    let metadata = run.directory().and_then(|directory| directory.metadata().ok());
    metadata.is_some_and(|metadata| metadata.permissions().mode() & S_ISVTX != 0)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tokio::task::LocalSet;

    use super::*;
    use crate::util::program::Running;
    use crate::util::testing::{TEST_TIMEOUT, TestCgroup, until};

    /// Simulates a run of the hook `/x/notify` that leaves a process behind.
    async fn run(background: &Background) -> Cgroup {
        let cgroup = background.next_cgroup("/x/notify");
        let mut command = program::command("/bin/sh", ["-c", "sleep 1000 &"]);
        cgroup.attach(&mut command);
        assert_eq!(Running::start(command).await.unwrap().wait().await.unwrap().code, Some(0));
        cgroup
    }

    fn reported(background: &Background) -> Vec<(String, usize)> {
        let reports = background.reports().into_iter().map(|report| {
            let Report::Background { hook, runs } = report else { panic!("{report:?}") };
            (hook, runs)
        });
        reports.collect()
    }

    #[tokio::test]
    async fn executor_adopts_background_processes_of_its_predecessor() {
        let Some(test_cgroup) = TestCgroup::new("background") else { return };
        let work = async {
            let before = Background::new(test_cgroup.0.clone(), || {});
            before.detach("/x/notify", run(&before).await).unwrap();
            // A name without an owner.
            test_cgroup.0.child("7").create().unwrap();
            let after = Background::new(test_cgroup.0.clone(), || {});
            until(|| reported(&after) == [("/x/notify".to_owned(), 1)]).await;
            assert_eq!(test_cgroup.0.child_names().unwrap(), ["1-%2fx%2fnotify"]);
            test_cgroup.0.kill();
            until(|| reported(&after) == [("/x/notify".to_owned(), 0)]).await;
            until(|| test_cgroup.0.child_names().unwrap().is_empty()).await;
            run(&after).await;
            assert_eq!(test_cgroup.0.child_names().unwrap(), ["8-%2fx%2fnotify"], "no name is used twice");
        };
        LocalSet::new().run_until(tokio::time::timeout(TEST_TIMEOUT, work)).await.unwrap();
    }

    #[tokio::test]
    async fn background_processes_beyond_the_limit_are_killed() {
        let Some(test_cgroup) = TestCgroup::new("too-many") else { return };
        let work = async {
            let background = Background::new(test_cgroup.0.clone(), || {});
            background.detach("/x/notify", run(&background).await).unwrap();
            background.runs.borrow_mut().insert("/x/notify".to_owned(), RUNS_MAX);
            let last = run(&background).await;
            let failure = background.detach("/x/notify", last.clone()).unwrap_err().to_string();
            assert!(failure.contains("100 of its runs"), "{failure}");
            last.wait_empty().await.unwrap();
            assert_eq!(test_cgroup.0.processes().unwrap().len(), 1, "the first one lives");
        };
        LocalSet::new().run_until(tokio::time::timeout(TEST_TIMEOUT, work)).await.unwrap();
    }

    #[tokio::test]
    async fn wait_ends_if_the_cgroup_is_removed_before_the_notification() {
        let Some(test_cgroup) = TestCgroup::new("removed") else { return };
        let background = Background::new(test_cgroup.0.clone(), || {});
        let work = async {
            for _ in 0..3 {
                let run = run(&background).await;
                let remove = async {
                    // A file that was just opened is ready once, which would wake the waiter.
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    run.kill();
                    while run.is_populated().unwrap() {
                        std::thread::yield_now();
                    }
                    run.remove();
                };
                tokio::join!(biased; run.wait_empty(), remove).0.unwrap();
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, work).await.unwrap();
    }

    #[tokio::test]
    async fn a_long_path_fits_into_the_name_of_a_cgroup() {
        let Some(test_cgroup) = TestCgroup::new("long") else { return };
        let work = async {
            let background = Background::new(test_cgroup.0.clone(), || {});
            background.next_cgroup(&"/ü".repeat(500)).create().unwrap();
            let names = test_cgroup.0.child_names().unwrap();
            assert!(
                names.len() == 1 && names.first().is_some_and(|name| name.ends_with("%2fü")),
                "{names:?}"
            );
        };
        LocalSet::new().run_until(work).await;
    }
}
