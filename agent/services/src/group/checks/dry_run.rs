//! Runs the TCP and HTTP health checks of a configuration once, for `xbeat check`.

use std::io;
use std::time::Duration;

use agent_config::services::{CheckSettings, Probe};
use agent_kernel::cgroup::Cgroup;
use futures_util::future::join_all;
use tokio::runtime;

use super::exec::Runner;
use super::probe::{ProbeError, Prober};
use crate::util::background::Background;

/// The maximum timeout of a probe. All probes run concurrently.
const TIMEOUT_MAX: Duration = Duration::from_secs(5);

/// The result of one check.
pub struct DryRunResult<'a> {
    pub group: &'a str,
    /// The check's title, as in [`CheckSettings::titles`].
    pub check: String,
    pub result: Result<(), ProbeError>,
}

/// Runs the TCP and HTTP checks of these groups concurrently. Other checks are skipped: they run programs, or
/// need something that exists only while the services run.
pub fn probe_servers<'a>(
    groups: impl Iterator<Item = (&'a str, &'a [CheckSettings])>,
) -> io::Result<Vec<DryRunResult<'a>>> {
    let mut probes = Vec::new();
    for (group, checks) in groups {
        for (title, settings) in CheckSettings::titles(checks).into_iter().zip(checks) {
            if matches!(settings.probe, Probe::Tcp { .. } | Probe::Http { .. }) {
                probes.push(probe_once(group, title, settings));
            }
        }
    }
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    let results = runtime.block_on(join_all(probes));
    // Reading a certificate may still be blocked on a failed disk.
    runtime.shutdown_background();
    Ok(results)
}

async fn probe_once<'a>(group: &'a str, check: String, settings: &CheckSettings) -> DryRunResult<'a> {
    let runner = Runner::new(&check, &Background::new(Cgroup::NONE, || {}));
    let mut prober = Prober::new(&settings.probe, &runner);
    let result = prober.run(settings.timeout.min(TIMEOUT_MAX)).await;
    DryRunResult { group, check, result }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::net::TcpListener;

    use agent_config::services::{CheckMode, OnNodes};
    use agent_kernel::clock;

    use super::*;

    #[test]
    fn servers_are_probed_concurrently_and_programs_are_skipped() {
        let directory = tempfile::tempdir().unwrap();
        let mark = directory.path().join("mark");
        let [silent, listening] = [(), ()].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let url = format!("http://{}/", silent.local_addr().unwrap());
        let hanging = Probe::Http { url, expect: vec![200], ca: None };
        let run =
            Probe::Exec { run: "/bin/touch".into(), arguments: vec![mark.display().to_string()], user: None };
        let open = Probe::Tcp { address: listening.local_addr().unwrap() };
        let timeout = Duration::from_secs(1);
        let check = |probe| CheckSettings {
            thresholds: Default::default(),
            weight: Default::default(),
            name: None,
            probe,
            interval: timeout,
            timeout,
            mode: CheckMode::Monitor,
            nodes: OnNodes::All,
        };
        let mut checks = vec![check(hanging); 10];
        checks.extend([check(run), check(open)]);
        let began_at = clock::now();
        let results = probe_servers([("web", &*checks)].into_iter()).unwrap();
        assert!(clock::now().since(began_at) < 8 * timeout, "one after the other");
        assert_eq!(results.len(), 11, "not the program");
        assert_eq!(results[0].result.as_ref().unwrap_err().to_string(), "no answer within 1s");
        assert!(results[10].result.is_ok());
        assert!(!mark.exists());
    }
}
