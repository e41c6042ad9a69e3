//! Takes both products through the steps of a case, and judges them.

use std::time::Duration;

use agent_tests::lab::clock;
use agent_tests::lab::machines::NODES;
use agent_tests::lab::postgresql::ADDRESS;
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};

use super::case::{Action, Case, Step};
use super::cluster::{Cluster, Observation, XBEAT};
use crate::scenarios::tcp::{Server, TcpClient};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum duration of the expected state. It exceeds a check's interval plus a deadtime, and xbeat's `reachtime`.
const STABLE_TIME: Duration = Duration::from_secs(7);

pub(super) fn run(case: &Case) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut clusters = vec![Cluster::boot(case, XBEAT)?];
    let messages = clusters[0].import()?;
    if !case.runs_alone {
        clusters.push(Cluster::boot(case, case.original())?);
    }
    for (number, step) in steps(case).iter().enumerate() {
        let is_equal = step.xbeat.is_none() && step.only_xbeat.is_empty() && step.only_original.is_empty();
        ensure!(is_equal || !case.named.is_empty(), "step {number} differs silently");
        println!("step {number}: {} {:?} {}", step.on, step.act, step.run);
        run_with_clients(&mut clusters, step)
            .inspect_err(|_| clusters.iter().for_each(|cluster| cluster.machines.print_logs(40)))
            .with_context(|| format!("step {number}"))?;
    }
    check_messages(case, &messages)
}

fn steps(case: &Case) -> Vec<Step> {
    let starts_itself = case.steps.first().is_some_and(|step| step.act == Some(Action::Start));
    let starts = NODES[..case.nodes()].iter().filter(|_| !starts_itself).map(|node| Step {
        on: (*node).to_owned(),
        act: Some(Action::Start),
        holder: NODES[0].to_owned(),
        ..Step::default()
    });
    starts.chain(case.steps.iter().cloned()).collect()
}

/// Runs a step, and counts each product's failed requests if the step limits them.
fn run_with_clients(clusters: &mut [Cluster<'_>], step: &Step) -> Result<()> {
    let Some(lost_max) = step.lost_max else { return run_step(clusters, step) };
    let server = Server::Http((ADDRESS, 80).into());
    let mut clients = Vec::new();
    for cluster in &*clusters {
        clients.push((cluster.unit, TcpClient::with_new_connections(cluster.machines.client()?, server)?));
    }
    let result = run_step(clusters, step);
    for (unit, client) in clients {
        let requests = client.requests();
        let lost = requests.iter().filter(|request| request.answered_ns.is_none()).count();
        println!("{unit} lost {lost} of {} requests", requests.len());
        ensure!(lost < requests.len(), "{unit} answered no request");
        // keepalived fails over a second time if its check runs while a notify script restarts the service.
        let is_limited = unit == XBEAT || lost_max == 0;
        ensure!(!is_limited || lost <= lost_max, "{unit} lost too many requests");
    }
    result
}

fn run_step(clusters: &mut [Cluster<'_>], step: &Step) -> Result<()> {
    let start = clock::now_ns();
    clusters.iter_mut().try_for_each(|cluster| cluster.apply(step))?;
    let mut last = Vec::new();
    let mut changed_at = start;
    let stable = clock::wait_every(POLL_INTERVAL, "the expected state", clock::TIMEOUT, || {
        let seconds = since(start).as_secs();
        let mut observed = Vec::new();
        for cluster in &*clusters {
            let observation = cluster.observe()?;
            let unit = cluster.unit;
            if observation.holders == expected(step, unit).0 {
                ensure!(since(start).as_secs() >= step.after, "{unit} is early: {seconds} s");
            } else {
                ensure!(step.within.is_none_or(|within| seconds < within), "{unit} is late: {seconds} s");
            }
            observed.push((unit, observation));
        }
        if observed != last {
            println!("{seconds:4} s {observed:?}");
            last = observed;
            changed_at = clock::now_ns();
        }
        if since(changed_at) < STABLE_TIME || !is_expected(step, &last) {
            return Ok(None);
        }
        for cluster in &*clusters {
            if cluster.is_in_transition()? {
                println!("{seconds:4} s {} is in transition", cluster.unit);
                return Ok(None);
            }
        }
        Ok(Some(()))
    });
    stable.with_context(|| format!("observed {last:?}"))
}

fn since(start_ns: u64) -> Duration {
    Duration::from_nanos(clock::now_ns() - start_ns)
}

/// Returns a product's holders, and the calls that only it makes.
fn expected<'s>(step: &'s Step, unit: &str) -> (&'s str, &'s [String]) {
    if unit == XBEAT {
        (step.xbeat.as_ref().unwrap_or(&step.holder), &step.only_xbeat)
    } else {
        (&step.holder, &step.only_original)
    }
}

fn is_expected(step: &Step, observed: &[(&str, Observation)]) -> bool {
    let mut shared = Vec::new();
    for (unit, Observation { holders, calls }) in observed {
        let (expected_holders, own_calls) = expected(step, unit);
        let (own, others): (Vec<_>, Vec<_>) =
            calls.iter().cloned().partition(|call| own_calls.contains(call));
        if holders != expected_holders
            || own != own_calls
            || !step.calls.iter().all(|call| others.contains(call))
        {
            return false;
        }
        shared.push(others);
    }
    shared.first() == shared.last()
}

/// Checks that the import names each difference at its line, and says "complete" only without a serious one.
fn check_messages(case: &Case, messages: &str) -> Result<()> {
    let files = case.files();
    let mut expected = Vec::new();
    for (part, start) in &case.named {
        let location = files.iter().find_map(|(path, text)| {
            let index = text.lines().position(|line| line.contains(part))?;
            Some(if part.is_empty() { (*path).to_owned() } else { format!("{path}:{}", index + 1) })
        });
        let message = format!("{}: {start}", location.context("no such line")?);
        ensure!(messages.contains(&message), "the import does not say: {message}");
        expected.push(message);
    }
    let serious = Vec::from_iter(
        messages.lines().filter(|line| line.contains(": warning: ") || line.contains(": error: ")),
    );
    for line in serious.iter().filter(|line| !line.contains("error: fill in")) {
        ensure!(expected.iter().any(|message| line.starts_with(message)), "unexpected: {line}");
    }
    let verdict = messages.lines().last().unwrap_or_default();
    ensure!(verdict.contains("complete") == serious.is_empty(), "wrong verdict: {verdict}");
    Ok(())
}
