//! File systems. mount(8) and umount(8) do the work: a dead disk blocks only them, and they know every type, label and option.
//!
//! By force, xbeat frees only what it has mounted itself, with everything that shows it elsewhere. Apart from that, it unmounts at
//! most the configured disk in the configured place, and ends no process for that: after a boot `/dev/sdb1` may be another disk.

mod device;
mod holders;
mod mounts;
pub mod names;
mod notes;
mod own;
mod users;

use std::fs;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use agent_api::problem::{Details, Problem};
use agent_config::services::Filesystem;
use agent_kernel::cgroup::Cgroup;
use nix::sys::signal::Signal;

use crate::sequence::{Action, InUse, Outcome};
use crate::tools::blocking::{self, Turn};
use crate::tools::program::{Ended, command, run};
use crate::tools::words::reason;

use device::Device;
use holders::Holder;
use mounts::{Mount, mounts};
use own::Own;

pub(crate) use notes::adopt;

/// How long processes that use a file system get to leave it, after SIGTERM and after SIGKILL. Tools may keep a free disk open for as long.
const GRACE: Duration = Duration::from_secs(1);
/// The pause between two tries in that time.
const PAUSE: Duration = Duration::from_millis(20);
const TRIES: u128 = GRACE.as_millis() / PAUSE.as_millis();
/// How many file systems may be mounted below one, or show parts of it.
const MOUNTS_MAX: usize = 1000;
/// How long the lookup of a path may take. It takes longer only if a file system on the way is dead.
const LOOK_UP: Duration = Duration::from_secs(2);
/// A server that is silent for so long is considered dead.
const ANSWER: Duration = Duration::from_secs(5);

pub(crate) struct Mounting<'a> {
    pub(crate) settings: &'a Filesystem,
    pub(crate) cgroup: &'a Cgroup,
    pub(crate) limit: Duration,
    /// The turn for looking up paths, which may hang on a dead file system.
    pub(crate) look_ups: &'a Turn,
}

/// The file system as it is on this machine.
struct Found {
    device: Device,
    /// The mount point, without symbolic links.
    directory: PathBuf,
    /// What is mounted at the mount point.
    top: Option<Mount>,
    /// Whether `top` is this file system.
    is_mounted: bool,
    /// What xbeat has mounted for this service.
    own: Option<Own>,
}

impl Mounting<'_> {
    pub(crate) async fn carry_out(&self, action: Action) -> io::Result<Outcome> {
        let found = self.find().await?;
        match action {
            Action::Start => self.start(found).await,
            Action::Stop | Action::Kill => match found.own {
                Some(own) => self.free(own).await,
                None => self.leave(found).await,
            },
            Action::Probe if found.is_mounted => {
                self.answer_for(&found);
                Ok(Outcome::Done)
            }
            Action::Probe => self.released(found).await,
            Action::Monitor => {
                self.answer_for(&found);
                match found.top.filter(|_| found.is_mounted) {
                    Some(mount) => self.monitor(&mount).await,
                    None => Ok(Outcome::Failed("it is not mounted any more".to_owned())),
                }
            }
        }
    }

    /// Why the file system could not be mounted here.
    pub(crate) async fn obstacle(&self) -> Option<Problem> {
        let is_absent = self.device().await.is_ok_and(|device| device == Device::Absent);
        is_absent.then(|| Details::DiskMissing { device: self.settings.device.to_string() }.into())
    }

    async fn find(&self) -> io::Result<Found> {
        let (device, directory) = (self.device().await?, self.directory().await);
        let mounts = mounts("self")?;
        let top = mounts.iter().rfind(|mount| mount.directory == directory);
        let may_be_it = |mount: &&Mount| device.may_be_shown_by(mount, &self.settings.device);
        let note = notes::complete(&self.settings.directory, top.filter(may_be_it), &mounts);
        let own = note.and_then(|note| Own::of(note, &mounts));
        let is_mounted = match (top, &own) {
            (Some(mount), Some(own)) => own.has(mount),
            (Some(mount), None) => device.is_shown_by(mount, &self.settings.device),
            (None, _) => false,
        };
        Ok(Found { top: top.cloned(), is_mounted, device, directory, own })
    }

    /// The group runs here, and somebody else has mounted its file system, as operators do in maintenance. From now on xbeat treats it as its own.
    fn answer_for(&self, found: &Found) {
        if found.is_mounted && found.own.is_none() {
            notes::plan(&self.settings.directory);
        }
    }

    async fn start(&self, found: Found) -> io::Result<Outcome> {
        let Filesystem { device, directory, fstype, options } = self.settings;
        if let Some(Mount { source, .. }) = found.top {
            return Ok(Outcome::Failed(format!("{source} is mounted there already: unmount it")));
        }
        let missing = directory.clone();
        if let Err(error) = blocking::run(move || fs::create_dir_all(missing)).await {
            return Ok(Outcome::Impossible(format!("cannot make {}: {error}", directory.display())));
        }
        if let Some(outcome) = self.stranger(found.device.disks(), found.directory).await? {
            return Ok(outcome);
        }
        notes::plan(directory);
        let fstype = if fstype.is_empty() { "auto" } else { fstype };
        let options = if options.is_empty() { "defaults" } else { options };
        let arguments = ["-t", fstype, "-o", options, device, &directory.to_string_lossy()];
        let outcome = self.run("mount", &arguments).await?;
        // This call also completes the note.
        let is_mounted = self.find().await?.top.is_some();
        if matches!(outcome, Outcome::Failed(_)) && !is_mounted {
            notes::forget(directory);
        }
        Ok(outcome)
    }

    /// Frees what xbeat has mounted. Processes that use it are ended, first with SIGTERM.
    async fn free(&self, mut own: Own) -> io::Result<Outcome> {
        let force: &[&str] = if self.is_dead(&own).await? { &["-f"] } else { &[] };
        let mut last = Outcome::TimedOut;
        for signal in [None, Some(Signal::SIGTERM), Some(Signal::SIGKILL)] {
            if let Some(signal) = signal {
                own = blocking::run(move || own.end_users(signal)).await?;
            }
            for _ in 0..if signal.is_some() { TRIES } else { 1 } {
                last = self.unmount(&own, force).await?;
                if last == Outcome::NotRunning {
                    notes::forget(&self.settings.directory);
                    return Ok(last);
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
        let is_hidden = !own.is_mounted(&mounts("self")?);
        Ok(if is_hidden { Outcome::Failed(blocking::run(move || own.holder()).await) } else { last })
    }

    /// Unmounts everything that can be unmounted now. [`Outcome::NotRunning`]: nobody uses the file system any more.
    async fn unmount(&self, own: &Own, force: &[&str]) -> io::Result<Outcome> {
        for _ in 0..MOUNTS_MAX {
            let Some(mount) = own.going(mounts("self")?).mounts.pop() else {
                let own = own.clone();
                let is_free = blocking::run(move || own.is_free_elsewhere()).await?;
                let in_use = || Outcome::Failed("its disk is still in use".to_owned());
                return Ok(if is_free { Outcome::NotRunning } else { in_use() });
            };
            let outcome =
                self.run("umount", &[force, &[&mount.directory.to_string_lossy()]].concat()).await?;
            if outcome != Outcome::Done {
                return Ok(outcome);
            }
        }
        Ok(Outcome::Failed("more and more is mounted on it".to_owned()))
    }

    /// Leaves alone what xbeat has not mounted, except this file system at its own mount point.
    async fn leave(&self, found: Found) -> io::Result<Outcome> {
        if found.is_mounted {
            let unmounting = Mounting { limit: self.limit.min(ANSWER), ..*self };
            let outcome = unmounting.run("umount", &[&found.directory.to_string_lossy()]).await?;
            if outcome != Outcome::Done {
                return Ok(self.not_touched(&Holder::Mount(found.directory)));
            }
        }
        self.released(found).await
    }

    /// The file system is not mounted at its mount point. Checks that nobody else uses its disk, either.
    async fn released(&self, found: Found) -> io::Result<Outcome> {
        if let Some(own) = found.own {
            let holder = blocking::run(move || {
                let is_free = own.is_free_elsewhere()?;
                io::Result::Ok((!is_free).then(|| own.holder()))
            });
            return Ok(holder.await?.map_or(Outcome::NotRunning, Outcome::Failed));
        }
        if let Some(outcome) = self.stranger(found.device.disks(), found.directory).await? {
            return Ok(outcome);
        }
        notes::forget(&self.settings.directory);
        Ok(Outcome::NotRunning)
    }

    /// Finds somebody else who uses one of the disks.
    async fn stranger(&self, disks: Vec<String>, directory: PathBuf) -> io::Result<Option<Outcome>> {
        // A subvolume of btrfs shares its disk with others, and two readers do no harm.
        let mut options = self.settings.options.split(',');
        if options.any(|option| option == "ro" || option.starts_with("subvol")) {
            return Ok(None);
        }
        let mut used = None;
        for _ in 0..TRIES {
            let disks = disks.clone();
            let is_used = |disk: &String| device::is_in_use(disk) && !notes::has(disk);
            used = blocking::run(move || disks.into_iter().find(is_used)).await;
            if used.is_none() {
                return Ok(None);
            }
            tokio::time::sleep(PAUSE).await;
        }
        let Some(disk) = used else { return Ok(None) };
        let holder = blocking::run(move || Holder::of(&disk, &directory)).await;
        Ok(Some(self.not_touched(&holder)))
    }

    fn not_touched(&self, holder: &Holder) -> Outcome {
        let device = &self.settings.device;
        let advice = if device::is_unique(device) {
            "the group waits until nobody does"
        } else {
            "if that is not the group's disk, name the disk by its UUID"
        };
        Outcome::InUse(InUse {
            found: format!("{device} {}: not touched", holder.state()),
            doubt: format!("uses {device} {}: {advice}", holder.place()),
        })
    }

    /// Whether the file server is dead, so that a normal unmount would never end. If the server answers, `umount -f` would lose data that
    /// is not written yet.
    async fn is_dead(&self, own: &Own) -> io::Result<bool> {
        let mounts = own.going(mounts("self")?).mounts;
        let Some(mount) = mounts.iter().find(|mount| mount.is_remote()) else { return Ok(false) };
        let look = Mounting { limit: ANSWER, ..*self };
        Ok(look.run("stat", &["-f", &mount.directory.to_string_lossy()]).await? != Outcome::Done)
    }

    async fn monitor(&self, mounted: &Mount) -> io::Result<Outcome> {
        let is_meant = self.settings.options.split(',').any(|option| option == "ro");
        if mounted.is_read_only && !is_meant {
            return Ok(Outcome::Failed("it became read-only: `dmesg` says why".to_owned()));
        }
        // This call waits until a network file system answers.
        self.run("stat", &["-f", &mounted.directory.to_string_lossy()]).await
    }

    async fn run(&self, program: &str, arguments: &[&str]) -> io::Result<Outcome> {
        Ok(match self.call(program, arguments).await? {
            Some(Ended { code: Some(0), .. }) => Outcome::Done,
            Some(ended) => Outcome::Failed(reason(&ended)),
            None => Outcome::TimedOut,
        })
    }

    async fn call(&self, program: &str, arguments: &[&str]) -> io::Result<Option<Ended>> {
        run(command(program, arguments.iter().copied()), self.cgroup, self.limit).await
    }

    /// The mount point as mountinfo writes it: without symbolic links.
    async fn directory(&self) -> PathBuf {
        if let Some(directory) = notes::place(&self.settings.directory) {
            // This path needs no lookup on a file system that may be dead.
            return directory;
        }
        let directory = self.settings.directory.clone();
        let look_up = self.look_ups.run(move || fs::canonicalize(directory));
        match tokio::time::timeout(LOOK_UP, look_up).await {
            Ok(Ok(directory)) => directory,
            _ => self.settings.directory.clone(),
        }
    }

    async fn device(&self) -> io::Result<Device> {
        let mut path =
            device::link(&self.settings.device).unwrap_or_else(|| PathBuf::from(&self.settings.device));
        if path.starts_with(device::LINKS) && !path.exists() && self.settings.device.contains('=') {
            // Finds the device as mount(8) does, which also works without udev.
            if let Some(Ended { code: Some(0), output }) =
                self.call("findfs", &[&self.settings.device]).await?
            {
                path = PathBuf::from(output.trim());
            }
        }
        let settings = self.settings.clone();
        let look_up = self.look_ups.run(move || Device::at(&path, &settings));
        Ok(tokio::time::timeout(LOOK_UP, look_up).await.unwrap_or(Device::Absent))
    }
}
