//! Operates the watchdog device, which resets the machine unless it is kicked regularly.
//!
//! The agent kicks it only while `agent_core` considers this node healthy. Dropping a [`Watchdog`] stops the
//! device, so a clean shutdown does not reset the machine.

mod device;

use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use agent_core::Instant;
use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};
use tracing::warn;

use crate::clock;
use crate::watchdog::device::{CharacterDevice, Device};

/// Many devices refuse a shorter timeout.
const TIMEOUT_MIN_S: i32 = 2;
/// Minimum interval between attempts to open the device.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum WatchdogError {
    #[error("the watchdog {path} cannot be opened: {source}{}", remedy(source))]
    Open { path: PathBuf, source: io::Error },
    #[error("{path} is not a watchdog: {source}")]
    NotAWatchdog { path: PathBuf, source: Errno },
}

fn remedy(error: &io::Error) -> &'static str {
    match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::EBUSY) => " (it is in use by systemd's RuntimeWatchdogSec= or another daemon)",
        Some(Errno::ENOENT) => " (load the driver of the hardware, or `modprobe softdog`)",
        Some(Errno::EACCES | Errno::EPERM) => " (run it as root)",
        Some(_) | None => "",
    }
}

/// Checks that the device exists and is writable. Does not open it, because that would start it.
pub fn check_access(path: &Path) -> Result<(), WatchdogError> {
    let failed = |source| WatchdogError::Open { path: path.to_owned(), source };
    let found = std::fs::metadata(path).map_err(failed)?;
    if !found.file_type().is_char_device() {
        return Err(WatchdogError::NotAWatchdog { path: path.to_owned(), source: Errno::ENOTTY });
    }
    access(path, AccessFlags::W_OK).map_err(|errno| failed(errno.into()))
}

/// The reason why the watchdog does not protect this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unguarded {
    Refused(Errno),
    /// The device is unsuitable for fencing, for the given reason.
    Unsuitable(&'static str),
}

impl Unguarded {
    pub fn text(self) -> String {
        match self {
            Self::Refused(errno) => errno.desc().to_owned(),
            Self::Unsuitable(reason) => reason.to_owned(),
        }
    }
}

/// The parameters of a device that [`Watchdog::deferred`] opens on the first kick.
struct DeferredOpen {
    path: PathBuf,
    timeout: Duration,
    /// The time and cause of the last failure.
    failed: Option<(Instant, Unguarded)>,
}

impl DeferredOpen {
    /// Opens the device. Also returns the reason why peers cannot rely on it, if any.
    fn open(&mut self) -> Result<(Box<dyn Device + Send>, Option<&'static str>), Unguarded> {
        let now = clock::now();
        if let Some((_, reason)) = self.failed.filter(|(at, _)| now < at.after(RETRY_INTERVAL)) {
            return Err(reason);
        }
        let opened = CharacterDevice::open(&self.path)
            .map_err(|error| Errno::from_raw(error.raw_os_error().unwrap_or_default()))
            .and_then(|mut device| Ok((configure_for_fencing(&mut device, self.timeout)?, device)))
            .map_err(Unguarded::Refused);
        self.failed = opened.as_ref().err().map(|reason| (now, *reason));
        opened.map(|(unsuitable, device)| (Box::new(device) as Box<dyn Device + Send>, unsuitable))
    }
}

pub struct Watchdog {
    /// `None` before it is opened.
    device: Option<Box<dyn Device + Send>>,
    /// Set if peers rely on the device for fencing. The first [`Watchdog::kick`] then opens it, and its
    /// timeout never changes.
    fencing: Option<DeferredOpen>,
    /// The reason why peers cannot rely on the open device. It is still kicked, since it may be impossible to
    /// stop.
    unsuitable: Option<&'static str>,
    /// The regular timeout in seconds, while a longer one covers the agent's start.
    pending_timeout_s: Option<i32>,
    /// Set once this process no longer kicks or stops the device.
    abandoned: bool,
    /// Log lines that describe the device and its limitations.
    pub diagnostics: Vec<String>,
    /// Set if the device's timeout does not cover the agent's start.
    pub start_warning: Option<String>,
}

impl Watchdog {
    /// Opens and thereby starts the device. From now on, the machine is reset unless the device is kicked.
    /// The first kick may take `startup`, since no realtime thread runs yet.
    pub fn open(path: &Path, deadtime: Duration, startup: Duration) -> Result<Self, WatchdogError> {
        let device = CharacterDevice::open(path)
            .map_err(|source| WatchdogError::Open { path: path.to_owned(), source })?;
        Self::start(Box::new(device), path, deadtime, startup)
    }

    fn start(
        mut device: Box<dyn Device + Send>,
        path: &Path,
        deadtime: Duration,
        startup: Duration,
    ) -> Result<Self, WatchdogError> {
        let not_a_watchdog = |source| WatchdogError::NotAWatchdog { path: path.to_owned(), source };
        let support = device.support().map_err(not_a_watchdog)?;
        let name = format!("watchdog {} ({})", path.display(), support.identity);
        let wanted = timeout_s(deadtime);
        let granted = if support.has_fixed_timeout {
            device.timeout()
        } else {
            device.set_timeout(wanted).or_else(|_| device.timeout())
        };
        let startup_s = timeout_s(startup);
        let is_adjustable = !support.has_fixed_timeout && granted.is_ok_and(|granted| granted < startup_s);
        let extended = is_adjustable.then(|| device.set_timeout(startup_s).ok()).flatten();
        let pending_timeout_s = granted.ok().filter(|_| extended.is_some());
        let start_warning = extended.or(granted.ok()).filter(|seconds| *seconds < startup_s).map(|seconds| {
            format!(
                "{name} does not accept a timeout of {startup_s} s: it resets this host if the agent takes longer than \
                 {seconds} s to start"
            )
        });
        let mut diagnostics = vec![match granted {
            Ok(granted) if granted == wanted => format!("{name}: {granted} s"),
            Ok(granted) => {
                format!("{name} resets after {granted} s, and not {wanted} s as the deadtime requires")
            }
            Err(errno) => format!("{name} does not report its timeout: {errno}"),
        }];
        if support.nowayout {
            diagnostics.push(format!(
                "{name} cannot be stopped (nowayout): even after a clean shutdown, the machine is reset unless \
                 another process kicks it"
            ));
        } else if !support.has_magic_close {
            diagnostics.push(format!("{name} has no magic close: it stops whenever the agent exits"));
        }
        Ok(Self {
            device: Some(device),
            fencing: None,
            unsuitable: None,
            pending_timeout_s,
            abandoned: false,
            diagnostics,
            start_warning,
        })
    }

    /// Creates a watchdog that the first [`Watchdog::kick`] opens. Opening it now would extend the timeout
    /// for an agent in a crash loop.
    pub fn deferred(path: &Path, timeout: Duration) -> Self {
        let fencing = Some(DeferredOpen { path: path.to_owned(), timeout, failed: None });
        Self {
            device: None,
            fencing,
            unsuitable: None,
            pending_timeout_s: None,
            abandoned: false,
            diagnostics: Vec::new(),
            start_warning: None,
        }
    }

    /// Returns whether the device would reset this machine in time if it were not kicked.
    pub const fn is_armed(&self) -> bool {
        self.device.is_some() && self.unsuitable.is_none()
    }

    /// Returns whether peers rely on the reset for fencing.
    pub const fn is_used_for_fencing(&self) -> bool {
        self.fencing.is_some()
    }

    /// Postpones the reset by one timeout, unless this node has fenced itself.
    pub fn kick(&mut self) -> Result<(), Unguarded> {
        if self.abandoned {
            return Ok(());
        }
        match (&mut self.device, &mut self.fencing) {
            (Some(device), _) => {
                device.keep_alive().map_err(Unguarded::Refused)?;
                if let Some(seconds) = self.pending_timeout_s {
                    // The kernel also restarts the countdown.
                    device.set_timeout(seconds).map_err(Unguarded::Refused)?;
                    self.pending_timeout_s = None;
                }
            }
            (None, Some(closed)) => {
                let (device, unsuitable) = closed.open()?;
                self.device = Some(device);
                self.unsuitable = unsuitable;
            }
            (None, None) => {}
        }
        self.unsuitable.map_or(Ok(()), |reason| Err(Unguarded::Unsuitable(reason)))
    }

    /// Fences this node by never kicking the device again. Returns true on the first call.
    pub const fn fence(&mut self) -> bool {
        !std::mem::replace(&mut self.abandoned, true)
    }

    pub const fn has_fenced(&self) -> bool {
        self.abandoned
    }

    /// Leaves the device running for the next agent process. The machine is reset if the restart takes longer
    /// than `pause`, or than a fixed timeout.
    pub fn hand_over(mut self, pause: Duration) {
        let is_first = !std::mem::replace(&mut self.abandoned, true);
        if let Some(device) = self.device.as_mut().filter(|_| is_first && self.fencing.is_none()) {
            // A fixed timeout was reported at the start.
            let _ = device.set_timeout(timeout_s(pause));
            let _ = device.keep_alive();
        }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        if !self.abandoned
            && !std::thread::panicking()
            && let Some(Err(error)) = self.device.as_mut().map(|device| device.stop())
        {
            warn!("the watchdog could not be stopped and will reset the machine: {error}");
        }
    }
}

/// Sets the timeout, and returns the reason why peers cannot rely on the device, if any. It must keep running
/// when the agent dies, and it must fire in time.
fn configure_for_fencing(device: &mut dyn Device, timeout: Duration) -> Result<Option<&'static str>, Errno> {
    let support = device.support()?;
    let wanted = timeout_s(timeout);
    let set = if support.has_fixed_timeout { device.timeout() } else { device.set_timeout(wanted) };
    let granted = set.or_else(|_| device.timeout())?;
    Ok(if !support.has_magic_close && !support.nowayout {
        Some("it stops when the agent dies: load its driver with nowayout=1")
    } else if granted > wanted {
        Some("its timeout is longer than `timeout` of [watchdog]")
    } else {
        None
    })
}

/// Rounds the deadtime up to whole seconds, so that the peers have taken over before the reset.
fn timeout_s(deadtime: Duration) -> i32 {
    let whole = deadtime.as_secs().saturating_add(u64::from(deadtime.subsec_nanos() != 0));
    i32::try_from(whole).unwrap_or(i32::MAX).max(TIMEOUT_MIN_S)
}

#[cfg(test)]
mod tests {
    use super::{Unguarded, Watchdog, configure_for_fencing, timeout_s};
    use std::io;
    use std::path::Path;
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    use nix::errno::Errno;

    use crate::watchdog::device::{Device, Support};

    #[derive(Clone, Debug, PartialEq, Eq)]
    enum Call {
        SetTimeout(i32),
        Kick,
        Stop,
    }

    #[derive(Clone)]
    struct Fake {
        calls: Arc<Mutex<Vec<Call>>>,
        support: Support,
        timeout_min_s: i32,
        timeout_max_s: i32,
    }

    impl Fake {
        fn new(timeout_min_s: i32, change: impl Fn(&mut Support)) -> Self {
            let mut support =
                Support { identity: "fake".to_owned(), has_magic_close: true, ..Support::default() };
            change(&mut support);
            Self { calls: Arc::default(), support, timeout_min_s, timeout_max_s: i32::MAX }
        }

        fn called(&self, call: Call) {
            self.calls.lock().unwrap().push(call);
        }

        fn opened(&self) -> Watchdog {
            self.opened_with_startup(Duration::ZERO)
        }

        fn opened_with_startup(&self, startup: Duration) -> Watchdog {
            let deadtime = Duration::from_millis(50);
            Watchdog::start(Box::new(self.clone()), Path::new("/dev/watchdog"), deadtime, startup).unwrap()
        }
    }

    impl Device for Fake {
        fn support(&mut self) -> Result<Support, Errno> {
            Ok(self.support.clone())
        }

        fn timeout(&mut self) -> Result<i32, Errno> {
            Ok(60)
        }

        fn set_timeout(&mut self, seconds: i32) -> Result<i32, Errno> {
            self.called(Call::SetTimeout(seconds));
            if seconds > self.timeout_max_s {
                Err(Errno::EINVAL)
            } else {
                Ok(seconds.max(self.timeout_min_s))
            }
        }

        fn keep_alive(&mut self) -> Result<(), Errno> {
            self.called(Call::Kick);
            Ok(())
        }

        fn stop(&mut self) -> io::Result<()> {
            self.called(Call::Stop);
            Ok(())
        }
    }

    #[test]
    fn the_timeout_is_whole_seconds_from_two_up() {
        for (ms, seconds) in [(10, 2), (1_999, 2), (2_000, 2), (2_001, 3), (30_000, 30)] {
            assert_eq!(timeout_s(Duration::from_millis(ms)), seconds, "{ms} ms");
        }
        assert_eq!(timeout_s(Duration::MAX), i32::MAX);
    }

    #[test]
    fn a_longer_timeout_covers_the_start_until_the_first_kick() {
        use Call::{Kick, SetTimeout};
        let calls = |fake: Fake| {
            let mut watchdog = fake.opened_with_startup(Duration::from_secs(15));
            watchdog.kick().unwrap();
            watchdog.kick().unwrap();
            fake.calls.lock().unwrap().clone()
        };
        assert_eq!(calls(Fake::new(0, |_| {})), [SetTimeout(2), SetTimeout(15), Kick, SetTimeout(2), Kick]);
        assert_eq!(calls(Fake::new(30, |_| {})), [SetTimeout(2), Kick, Kick]);
        assert_eq!(calls(Fake::new(0, |support| support.has_fixed_timeout = true)), [Kick, Kick]);
    }

    #[test]
    fn a_device_that_refuses_the_longer_timeout_is_reported() {
        let warning = |fake: Fake| fake.opened_with_startup(Duration::from_secs(15)).start_warning.clone();
        assert_eq!(warning(Fake::new(0, |_| {})), None);
        assert_eq!(warning(Fake::new(0, |support| support.has_fixed_timeout = true)), None);
        let refusing = warning(Fake { timeout_max_s: 10, ..Fake::new(0, |_| {}) }).unwrap();
        assert!(
            refusing.contains("timeout of 15 s") && refusing.ends_with("longer than 2 s to start"),
            "{refusing}"
        );
    }

    /// Checks the calls to the device after its timeout was set, for each way in which the agent can exit.
    #[test]
    fn only_a_clean_shutdown_stops_it() {
        fn calls(end: fn(Watchdog)) -> Vec<Call> {
            let fake = Fake::new(0, |_| {});
            let mut watchdog = fake.opened();
            watchdog.kick().unwrap();
            end(watchdog);
            let calls = fake.calls.lock().unwrap().clone();
            assert_eq!(calls[..2], [Call::SetTimeout(2), Call::Kick]);
            calls[2..].to_vec()
        }
        assert_eq!(calls(drop), [Call::Stop]);
        // The device keeps running during the restart, with a timeout that covers it.
        let handed_over = calls(|watchdog| watchdog.hand_over(Duration::from_secs(5)));
        assert_eq!(handed_over, [Call::SetTimeout(5), Call::Kick]);
        let fenced = calls(|mut watchdog| {
            assert!(!watchdog.has_fenced() && watchdog.fence() && watchdog.has_fenced());
            assert!(!watchdog.fence(), "only the first time is new");
            watchdog.kick().unwrap();
        });
        assert_eq!(fenced, []);
        let panicked = calls(|watchdog| {
            let thread = std::thread::spawn(move || {
                let _watchdog = watchdog;
                panic!("a defect");
            });
            assert!(thread.join().is_err());
        });
        assert_eq!(panicked, []);
    }

    #[test]
    fn fencing_needs_a_device_that_outlives_the_agent_and_fires_in_time() {
        let reason = |mut fake: Fake| configure_for_fencing(&mut fake, Duration::from_secs(5)).unwrap();
        assert_eq!(reason(Fake::new(0, |_| {})), None);
        let unstoppable = Fake::new(0, |support| {
            support.has_magic_close = false;
            support.nowayout = true;
        });
        assert_eq!(reason(unstoppable), None);
        assert!(
            reason(Fake::new(0, |support| support.has_magic_close = false)).unwrap().contains("nowayout=1")
        );
        for slow in [Fake::new(6, |_| {}), Fake::new(0, |support| support.has_fixed_timeout = true)] {
            assert!(reason(slow).unwrap().contains("longer"));
        }
        let mut closed = Watchdog::deferred(Path::new("/dev/no-such"), Duration::from_secs(5));
        assert_eq!((closed.kick(), closed.is_armed()), (Err(Unguarded::Refused(Errno::ENOENT)), false));
    }

    #[test]
    fn device_limitations_are_reported() {
        let diagnostics = |fake: Fake| fake.opened().diagnostics.join("\n");
        let plain = diagnostics(Fake::new(0, |_| {}));
        assert!(plain.contains("fake): 2 s") && !plain.contains("nowayout"), "{plain}");
        let slow = diagnostics(Fake::new(15, |_| {}));
        assert!(slow.contains("after 15 s, and not 2 s"), "{slow}");
        let fixed = diagnostics(Fake::new(0, |support| support.has_fixed_timeout = true));
        assert!(fixed.contains("after 60 s, and not 2 s"), "{fixed}");
        let nowayout = diagnostics(Fake::new(0, |support| support.nowayout = true));
        assert!(nowayout.contains("nowayout"), "{nowayout}");
        let loose = diagnostics(Fake::new(0, |support| support.has_magic_close = false));
        assert!(loose.contains("no magic close"), "{loose}");
    }

    #[test]
    fn wrong_device_gives_a_clear_error() {
        let open = |path| {
            Watchdog::open(Path::new(path), Duration::from_secs(1), Duration::ZERO).err().expect("it is none")
        };
        let error = open("/dev/null").to_string();
        assert!(error.starts_with("/dev/null is not a watchdog"), "{error}");
        let error = open("/dev/no-such").to_string();
        assert!(error.contains("modprobe softdog"), "{error}");
    }
}
