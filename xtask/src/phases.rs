//! Measures the phases of an xtask command: the duration and CPU utilization of each.

use std::fs;

/// USER_HZ, the unit of `/proc/stat` and `/proc/PID/stat` on every architecture that xbeat supports.
const TICKS_PER_SECOND: f64 = 100.0;

pub(crate) struct Phases {
    finished: Vec<Phase>,
    /// The end of the last phase.
    since: Sample,
}

struct Phase {
    name: String,
    seconds: f64,
    /// `None` if it was not measured.
    busy_percent: Option<f64>,
}

/// The machine's counters at one moment.
#[derive(Clone, Copy, Default)]
struct Sample {
    uptime: f64,
    busy_ticks: f64,
    idle_ticks: f64,
}

impl Phases {
    /// Starts with the time that cargo took to compile xtask; `cargo run` execs this process.
    pub(crate) fn start() -> Self {
        let since = Sample::now();
        let seconds = process_start().map_or(0.0, |start| since.uptime - start);
        Self { finished: vec![Phase { name: "xtask".to_owned(), seconds, busy_percent: None }], since }
    }

    /// Ends a phase, which began when the last one ended.
    pub(crate) fn end(&mut self, name: &str) {
        let now = Sample::now();
        let busy = now.busy_ticks - self.since.busy_ticks;
        let all = busy + now.idle_ticks - self.since.idle_ticks;
        let busy_percent = (all > 0.0).then(|| 100.0 * busy / all);
        self.finished.push(Phase {
            name: name.to_owned(),
            seconds: now.uptime - self.since.uptime,
            busy_percent,
        });
        self.since = now;
    }

    pub(crate) fn minutes(&self) -> f64 {
        self.finished.iter().map(|phase| phase.seconds).sum::<f64>() / 60.0
    }

    pub(crate) fn print(&self) {
        eprintln!("\n{:<28} {:>7} {:>8}", "phase", "minutes", "CPU busy");
        for Phase { name, seconds, busy_percent } in &self.finished {
            let busy = busy_percent.map_or_default(|percent| format!("{percent:.0} %"));
            eprintln!("{name:<28} {:>7.1} {busy:>8}", seconds / 60.0);
        }
        eprintln!("{:<28} {:>7.1}", "total", self.minutes());
    }
}

impl Sample {
    fn now() -> Self {
        let first_line = |file: &str| {
            fs::read_to_string(file).unwrap_or_default().lines().next().unwrap_or_default().to_owned()
        };
        Self::parse(&first_line("/proc/uptime"), &first_line("/proc/stat")).unwrap_or_default()
    }

    /// See proc_uptime(5) and proc_stat(5).
    fn parse(uptime: &str, cpu: &str) -> Option<Self> {
        let ticks: Vec<f64> = cpu.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        let &[user, nice, system, idle, iowait, irq, softirq, steal, ..] = ticks.as_slice() else {
            return None;
        };
        Some(Self {
            uptime: uptime.split(' ').next()?.parse().ok()?,
            busy_ticks: user + nice + system + irq + softirq + steal,
            idle_ticks: idle + iowait,
        })
    }
}

/// Returns the uptime at which this process began: field 22 of proc_pid_stat(5).
fn process_start() -> Option<f64> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // The second field is the name, which may contain spaces.
    let (_, from_third) = stat.rsplit_once(") ")?;
    Some(from_third.split(' ').nth(22 - 3)?.parse::<f64>().ok()? / TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::Sample;

    #[test]
    fn iowait_is_idle_and_steal_time_is_busy() {
        let sample = Sample::parse("12.50 20.00", "cpu  1 2 4 100 200 8 16 32 64 128").unwrap();
        assert_eq!((sample.uptime, sample.busy_ticks, sample.idle_ticks), (12.5, 63.0, 300.0));
    }
}
