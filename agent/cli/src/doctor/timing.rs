//! Checks the clock, realtime scheduling, memory locking and CPU power management, which decide whether the
//! agent meets its deadlines.

use std::path::Path;

use agent_config::settings::Settings;
use agent_daemon::control::deadline_admission::ADMISSION_RETRY_INTERVAL;
use agent_kernel::sched::{self, Grant, SchedulingClass};
use agent_kernel::slew;
use nix::errno::Errno;

use crate::check::witness::MIN_DEADTIME;
use crate::doctor::Report;
use crate::doctor::agent::Configuration;
use crate::doctor::system::{read_number, read_trimmed};

/// Clock sources that are stable and can be read without a system call.
const FAST_CLOCK_SOURCES: [&str; 5] =
    ["tsc", "kvm-clock", "hyperv_clocksource_tsc_page", "arch_sys_counter", "timebase"];
/// Leases are safe up to a rate error of 1000 ppm (docs/internals/proofs.md). The other half is reserved for the
/// oscillator's own error.
const SLEW_SAFE_PPM: u32 = 500;
/// Longer wake-up latencies matter with short deadtimes.
const IDLE_LATENCY_US: u64 = 500;
const CPUS_MAX: usize = 1024;
/// Paths of chrony's configuration in different distributions.
const CHRONY: [&str; 2] = ["/etc/chrony.conf", "/etc/chrony/chrony.conf"];
const CHRONY_PIDS: [&str; 2] = ["/run/chrony/chronyd.pid", "/run/chronyd.pid"];

#[derive(Clone, Debug, Default)]
pub(super) struct Clock {
    pub(super) source: Option<String>,
    /// The current frequency correction.
    pub(super) slew_ppm: Option<u32>,
    pub(super) synchronised: Option<bool>,
    /// chrony's `maxslewrate`, if chrony runs. `Some(None)` means its default.
    pub(super) chrony: Option<Option<f64>>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Processors {
    pub(super) governors: Vec<String>,
    /// Exit latency of the deepest enabled idle state of CPU 0.
    pub(super) idle_latency_us: Option<u64>,
    pub(super) isolated: String,
}

/// The scheduling that the realtime thread would get.
#[derive(Clone, Debug, Default)]
pub(super) struct Scheduling {
    pub(super) outcome: Option<Grant>,
    pub(super) rt_runtime_us: Option<i64>,
    pub(super) rt_period_us: Option<i64>,
    /// Set if realtime bandwidth is allocated per cgroup (`CONFIG_RT_GROUP_SCHED`).
    pub(super) rt_groups: bool,
    /// `cpu.max` of the cgroup, if it has a limit.
    pub(super) cpu_max: Option<String>,
}

pub(super) fn clock() -> Clock {
    let kernel = slew::current();
    let rate = || CHRONY.iter().filter_map(read_trimmed).filter_map(|text| max_slew_rate(&text)).next_back();
    Clock {
        source: read_trimmed("/sys/devices/system/clocksource/clocksource0/current_clocksource"),
        slew_ppm: kernel.map(|(ppm, _)| ppm),
        synchronised: kernel.map(|(_, synchronised)| synchronised),
        chrony: CHRONY_PIDS.iter().any(|path| Path::new(path).exists()).then(rate),
    }
}

/// Returns the last `maxslewrate` in chrony's configuration.
fn max_slew_rate(text: &str) -> Option<f64> {
    let mut rates = text.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        words.next().filter(|word| word.eq_ignore_ascii_case("maxslewrate")).and(words.next())?.parse().ok()
    });
    rates.next_back()
}

pub(super) fn processors() -> Processors {
    let cpus = Path::new("/sys/devices/system/cpu");
    let governor = |cpu: usize| read_trimmed(cpus.join(format!("cpu{cpu}/cpufreq/scaling_governor")));
    let mut governors: Vec<String> = (0..CPUS_MAX).map_while(governor).collect();
    governors.sort();
    governors.dedup();
    let states = std::fs::read_dir(cpus.join("cpu0/cpuidle")).into_iter().flatten().filter_map(Result::ok);
    let enabled = states.filter(|state| read_trimmed(state.path().join("disable")).as_deref() == Some("0"));
    Processors {
        governors,
        idle_latency_us: enabled.filter_map(|state| read_number(state.path().join("latency"))).max(),
        isolated: read_trimmed(cpus.join("isolated")).unwrap_or_default(),
    }
}

/// Requests the realtime thread's scheduling policy in a temporary thread, and reads the related limits.
pub(super) fn scheduling(settings: &Settings) -> Scheduling {
    let runtime = settings.runtime.clone();
    let keepalive = settings.timing.keepalive;
    let groups = ["/sys/fs/cgroup/cpu", "/sys/fs/cgroup/cpu,cpuacct"];
    Scheduling {
        outcome: std::thread::spawn(move || sched::rt_thread(&runtime, keepalive)).join().ok(),
        rt_runtime_us: read_number("/proc/sys/kernel/sched_rt_runtime_us"),
        rt_period_us: read_number("/proc/sys/kernel/sched_rt_period_us"),
        rt_groups: groups.iter().any(|group| Path::new(group).join("cpu.rt_runtime_us").exists()),
        cpu_max: cpu_max(),
    }
}

/// Returns the CPU limit of this process's cgroup, or of one of its ancestors.
fn cpu_max() -> Option<String> {
    let groups = read_trimmed("/proc/self/cgroup")?;
    let own = Path::new("/sys/fs/cgroup").join(groups.lines().find_map(|line| line.strip_prefix("0::/"))?);
    let limits = own.ancestors().take_while(|path| path.starts_with("/sys/fs/cgroup"));
    limits.filter_map(|path| read_trimmed(path.join("cpu.max"))).find(|limit| !limit.starts_with("max"))
}

impl Clock {
    pub(super) fn evaluate(&self, report: &mut Report) {
        match self.source.as_deref() {
            Some(source) if FAST_CLOCK_SOURCES.contains(&source) => {
                report.ok("clocksource", format!("{source}: read without a system call"));
            }
            Some(source) => report.warn(
                "clocksource",
                format!("{source}: every reading of the clock is slow, and may stall"),
                "check the kernel log for why it gave up tsc; in a virtual machine choose the host's clock (kvm-clock, hyperv)",
            ),
            None => report.warn(
                "clocksource",
                "the clock's source could not be read",
                "check /sys/devices/system/clocksource",
            ),
        }
        match self.slew_ppm {
            Some(ppm) if ppm > SLEW_SAFE_PPM => report.warn(
                "slew",
                format!("the clock's rate is corrected by {ppm} ppm now: meanwhile leases need a margin of twice that"),
                "step the clock at boot instead (chrony: makestep), and write maxslewrate 400 in chrony.conf",
            ),
            Some(ppm) => report.ok("slew", format!("the clock's rate is corrected by {ppm} ppm")),
            None => {}
        }
        match self.chrony {
            Some(Some(rate)) if rate <= f64::from(SLEW_SAFE_PPM) => {
                report.ok("chrony", format!("maxslewrate {rate}: within what leases allow for"));
            }
            Some(rate) => {
                let rate = rate.map_or_else(|| "the default of 83333".to_owned(), |rate| rate.to_string());
                report.warn(
                    "chrony",
                    format!("chrony may correct the clock by {rate} ppm, and leases are safe up to 1000"),
                    "write maxslewrate 400 in chrony.conf; until then the agent widens its margins, which costs availability",
                );
            }
            None => {}
        }
        match self.synchronised {
            Some(true) => report.ok("time", "the clock is synchronized"),
            Some(false) => report.warn(
                "time",
                "the clock is not synchronized, so the times in the nodes' logs cannot be compared",
                "run chrony or systemd-timesyncd",
            ),
            None => {}
        }
    }
}

impl Scheduling {
    pub(super) fn evaluate(&self, configuration: &Configuration, report: &mut Report) {
        let refused = |errno: Option<Errno>| errno.map_or_default(|errno| format!(" ({errno})"));
        match self.outcome {
            _ if !configuration.realtime => {
                let what = "realtime = false: the agent's threads are scheduled like any others, and late under load";
                report.ok("scheduling", what);
            }
            Some(Grant { granted: SchedulingClass::Deadline, .. }) => {
                report.ok("scheduling", "SCHED_DEADLINE is granted");
            }
            Some(Grant { deadline: Some(Errno::EBUSY), .. }) => report.warn(
                "scheduling",
                format!(
                    "SCHED_DEADLINE is not granted now{}: other threads hold all of its bandwidth. The agent requests it again every {} s; without it, the agent stalls for 50 ms of each second while realtime load fills the CPUs",
                    refused(Some(Errno::EBUSY)),
                    ADMISSION_RETRY_INTERVAL.as_secs()
                ),
                "list those threads: ps -eLo cls,pid,comm | grep DLN",
            ),
            Some(Grant { granted: SchedulingClass::Fifo, deadline, .. }) => {
                let why = refused(deadline);
                report.ok("scheduling", format!("SCHED_FIFO is granted; SCHED_DEADLINE is not{why}"));
            }
            Some(Grant { granted: SchedulingClass::Plain, .. })
                if configuration.witness_deadtime.is_some_and(|deadtime| deadtime >= MIN_DEADTIME) =>
            {
                report.ok("scheduling", "no realtime scheduling: under load this witness may be late");
            }
            Some(Grant { granted: SchedulingClass::Plain, .. }) if configuration.witness_deadtime.is_some() => report.warn(
                "scheduling",
                "no realtime scheduling: under load this witness may stall for longer than the deadtime",
                "write keepalive = \"50ms\" and deadtime = \"500ms\", or more, on all nodes",
            ),
            Some(Grant { granted: SchedulingClass::Plain, fifo, .. }) => report.warn(
                "scheduling",
                format!("no realtime scheduling{}: under load this node is late and loses its leases", refused(fifo)),
                "run the agent as root, or with CAP_SYS_NICE or LimitRTPRIO=99 in the unit",
            ),
            None => {}
        }
        self.evaluate_limits(configuration, report);
    }

    fn evaluate_limits(&self, configuration: &Configuration, report: &mut Report) {
        let help = "sysctl -w kernel.sched_rt_runtime_us=950000";
        match (self.rt_runtime_us, self.rt_period_us) {
            (Some(0), _) => {
                report.fail(
                    "rt_runtime",
                    "kernel.sched_rt_runtime_us is 0: no realtime thread ever runs",
                    help,
                );
            }
            (Some(runtime), Some(period)) if runtime > 0 && period > 0 && runtime * 2 < period => {
                let what = format!("all realtime threads together may run for only {runtime} of {period} us");
                report.warn("rt_runtime", what, help);
            }
            (Some(_), _) => {
                report.ok("rt_runtime", "realtime threads are not throttled more than by default")
            }
            (None, _) => {}
        }
        if self.rt_groups && configuration.witness_deadtime.is_none() {
            report.warn(
                "rt_groups",
                "the kernel limits realtime scheduling by cgroup (CONFIG_RT_GROUP_SCHED), and a service has no budget",
                "boot with rt_group_sched=0, or give the service's cgroup a cpu.rt_runtime_us",
            );
        }
        if let Some(limit) = &self.cpu_max {
            report.warn(
                "cpu_limit",
                format!("this cgroup has a CPU limit ({limit}): the agent stops when it is used up"),
                "remove CPUQuota from the agent's unit",
            );
        }
    }
}

pub(super) fn evaluate_memlock(limit: Option<u64>, report: &mut Report) {
    match limit {
        None => report.ok("memlock", "memory can be locked"),
        Some(limit) => report.warn(
            "memlock",
            format!("only {} KiB of memory can be locked, so the agent locks none: a failover may wait for the disk", limit >> 10),
            "LimitMEMLOCK=infinity in the unit, or CAP_IPC_LOCK",
        ),
    }
}

impl Processors {
    pub(super) fn evaluate(&self, report: &mut Report) {
        let governors = self.governors.join(", ");
        if self.governors.iter().any(|governor| governor == "powersave" || governor == "conservative") {
            report.warn(
                "governor",
                format!("idle CPUs lower their frequency (governor {governors})"),
                "cpupower frequency-set -g performance, where milliseconds count; with intel_pstate, powersave is mostly harmless",
            );
        } else if !governors.is_empty() {
            report.ok("governor", format!("frequency governor {governors}"));
        }
        match self.idle_latency_us {
            Some(us) if us > IDLE_LATENCY_US => report.warn(
                "idle",
                format!("a CPU may take {us} us to wake from its deepest sleep"),
                "with deadtimes below 20 ms, disable that state (cpupower idle-set -D 200)",
            ),
            Some(us) => report.ok("idle", format!("a CPU wakes within {us} us")),
            None => {}
        }
        if !self.isolated.is_empty() {
            let help = "`cpus` in [runtime] can name one (then with SCHED_FIFO)";
            report.ok("isolcpus", format!("CPUs {} are isolated: {help}", self.isolated));
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_last_slew_rate_counts() {
        let text = "# maxslewrate 1\nserver a\nmaxslewrate 400\n  MaxSlewRate   300 # x\n";
        assert_eq!(super::max_slew_rate(text), Some(300.0));
        assert_eq!(super::max_slew_rate("server a\n"), None);
    }
}
