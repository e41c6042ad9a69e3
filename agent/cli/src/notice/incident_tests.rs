//! Simulates three nodes with similar views, and tests which of them sends each notification.

#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;

const NAMES: [&str; 3] = ["alpha", "beta", "gamma"];
/// Seconds between observations.
const POLL_SECONDS: i64 = 2;

fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + seconds).unwrap()
}

/// A simulated cluster, whose state the test sets.
struct Cluster {
    now: i64,
    incidents: [Incident; 3],
    incarnations: [u64; 3],
    /// The start time of each node.
    started_at: [i64; 3],
    is_up: [bool; 3],
    connectivity: [Connectivity; 3],
    alarms: Vec<&'static str>,
    failovers: Vec<GroupTransition>,
    /// The sent notifications, each with its time in seconds and its sender.
    sent: Vec<(i64, &'static str, Update)>,
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self {
            now: 0,
            incidents: [(); 3].map(|()| Incident::new(at(0))),
            incarnations: [1; 3],
            started_at: [0; 3],
            is_up: [true; 3],
            connectivity: [Connectivity::Full; 3],
            alarms: Vec::new(),
            failovers: Vec::new(),
            sent: Vec::new(),
        };
        cluster.run(10);
        cluster
    }

    fn run(&mut self, seconds: i64) {
        for _ in 0..seconds / POLL_SECONDS {
            self.now += POLL_SECONDS;
            let are_up = self.is_up;
            (0..3).filter(|node| are_up[*node]).for_each(|node| self.poll(node));
        }
    }

    fn poll(&mut self, node: usize) {
        let observation = self.observation(node);
        let update = self.incidents[node].observe(&observation);
        self.sent.extend(update.map(|update| (self.now, NAMES[node], update)));
    }

    fn observation(&self, me: usize) -> Observation {
        let reaches = |node: usize| {
            node == me
                || self.is_up[node]
                    && [me, node].iter().all(|index| self.connectivity[*index] == Connectivity::Full)
        };
        let node = |node: usize| Node {
            name: NAMES[node].to_owned(),
            incarnation: self.incarnations[node],
            is_up: reaches(node),
        };
        let mut alarms = self.alarms.clone();
        alarms.extend((0..3).filter(|node| !reaches(*node)).map(|node| NAMES[node]));
        let kind = |name: &str| if name == "web" { AlarmKind::Unserved } else { AlarmKind::Node };
        let alarm = |name: &str| Alarm { kind: Known(kind(name)), name: name.to_owned() };
        Observation {
            now: at(self.now),
            cluster: "shop".to_owned(),
            me: NAMES[me].to_owned(),
            nodes: (0..3).map(node).collect(),
            alarms: alarms.into_iter().map(alarm).collect(),
            failovers: self.failovers.clone(),
            observing_since: at(self.started_at[me]),
            connectivity: self.connectivity[me],
        }
    }

    fn kill(&mut self, node: usize) {
        self.is_up[node] = false;
    }

    /// Restarts a node as after a reboot: it only has its state file.
    fn restart(&mut self, node: usize) {
        self.is_up[node] = true;
        self.incarnations[node] += 1;
        self.started_at[node] = self.now;
        let file = serde_json::to_string(&self.incidents[node]).unwrap();
        self.incidents[node] = serde_json::from_str(&file).unwrap();
    }

    fn fail_over(&mut self, from: usize, to: usize) {
        // An agent keeps the last 16.
        self.failovers.drain(..self.failovers.len().saturating_sub(15));
        self.failovers.push(GroupTransition {
            group: "web".to_owned(),
            from: NAMES[from].to_owned(),
            to: Some(NAMES[to].to_owned()),
            at: at(self.now),
            epoch: u64::try_from(self.now).unwrap(),
            cause: Known(Cause::Silent),
            ..GroupTransition::default()
        });
    }

    /// Returns the notifications since the last call, each as `SENDER happened` or `SENDER over`.
    fn take_sent(&mut self) -> Vec<String> {
        let kind = |kind| if kind == UpdateKind::Resolved { "over" } else { "happened" };
        self.sent.drain(..).map(|(_, node, update)| format!("{node} {}", kind(update.kind))).collect()
    }
}

#[test]
fn the_first_node_reports_a_problem_and_its_resolution() {
    let mut cluster = Cluster::new();
    cluster.kill(2);
    cluster.run(8);
    assert_eq!(cluster.take_sent(), [""; 0], "it may be over soon");
    cluster.run(3600);
    assert_eq!(cluster.take_sent(), ["alpha happened"]);
    cluster.restart(2);
    cluster.run(20);
    assert_eq!(cluster.take_sent(), [""; 0], "it may die again");
    cluster.run(3600);
    assert_eq!(cluster.take_sent(), ["alpha over"]);
}

#[test]
fn a_short_problem_is_only_reported_after_a_failover() {
    let mut cluster = Cluster::new();
    cluster.alarms = vec!["link"];
    cluster.run(8);
    cluster.alarms.clear();
    cluster.run(600);
    assert_eq!(cluster.take_sent(), [""; 0]);
    cluster.fail_over(0, 1);
    cluster.run(600);
    assert_eq!(cluster.take_sent(), ["alpha happened"], "all is well then, so nothing follows");
}

#[test]
fn the_next_node_sends_if_the_sender_dies() {
    let mut cluster = Cluster::new();
    cluster.fail_over(0, 1);
    cluster.kill(0);
    cluster.run(60);
    assert_eq!(cluster.take_sent(), ["beta happened"]);
    // alpha is first in the configuration, but does not know what has been reported.
    cluster.restart(0);
    cluster.run(600);
    assert_eq!(cluster.take_sent(), ["beta over"]);
    // It tracks the next incident again.
    cluster.kill(2);
    cluster.run(60);
    assert_eq!(cluster.take_sent(), ["alpha happened"]);
}

/// The node has lost the last minutes of its state file.
#[test]
fn a_rejoining_node_does_not_repeat_what_it_has_missed() {
    let mut cluster = Cluster::new();
    cluster.incidents[0] = Incident::new(at(0));
    cluster.fail_over(0, 1);
    cluster.kill(0);
    cluster.run(60);
    // The node observes once before it learns of the failover.
    let failovers = std::mem::take(&mut cluster.failovers);
    cluster.restart(0);
    cluster.poll(0);
    cluster.failovers = failovers;
    cluster.run(600);
    assert_eq!(cluster.take_sent(), ["beta happened", "beta over"]);
}

#[test]
fn the_second_failure_is_reported_as_fast_as_the_first() {
    let mut cluster = Cluster::new();
    cluster.kill(2);
    cluster.fail_over(2, 1);
    cluster.run(14);
    cluster.fail_over(1, 0);
    let failed_at = cluster.now;
    cluster.run(600);
    let times: Vec<_> = cluster.sent.iter().map(|(at, ..)| *at).collect();
    assert_eq!(times.len(), 2, "{:?}", cluster.take_sent());
    assert!(times[1] - failed_at <= 12, "{times:?}, and it failed at {failed_at}");
}

#[test]
fn a_problem_right_after_a_resolution_has_one_sender() {
    let mut cluster = Cluster::new();
    cluster.fail_over(0, 1);
    cluster.kill(0);
    cluster.run(60);
    cluster.restart(0);
    while cluster.sent.len() < 2 {
        cluster.run(POLL_SECONDS);
    }
    cluster.kill(2);
    cluster.run(60);
    assert_eq!(cluster.take_sent(), ["beta happened", "beta over", "alpha happened"]);
}

#[test]
fn a_sender_that_dies_at_once_may_be_repeated_with_the_same_number() {
    let mut cluster = Cluster::new();
    cluster.fail_over(2, 1);
    cluster.run(12);
    // The others cannot know whether it has sent the notification.
    cluster.is_up[0] = false;
    cluster.run(2);
    let numbers: Vec<_> = cluster
        .sent
        .iter()
        .map(|(_, node, update)| (*node, update.incident.clone(), update.number))
        .collect();
    assert_eq!(numbers.len(), 2, "{numbers:?}");
    assert_eq!((numbers[0].0, numbers[1].0), ("alpha", "beta"));
    assert_eq!((&numbers[0].1, numbers[0].2), (&numbers[1].1, numbers[1].2));
}

#[test]
fn a_new_problem_is_reported_during_an_incident() {
    let mut cluster = Cluster::new();
    cluster.kill(2);
    cluster.run(86_400);
    cluster.alarms = vec!["web"];
    cluster.run(86_400);
    assert_eq!(cluster.take_sent(), ["alpha happened"; 2]);
    cluster.alarms.clear();
    cluster.run(3600);
    assert_eq!(cluster.take_sent(), [""; 0], "one thing is still wrong");
    cluster.restart(2);
    cluster.run(3600);
    assert_eq!(cluster.take_sent(), ["alpha over"]);
}

/// The operator has fixed it after the first notification, and has gone home.
#[test]
fn a_second_outage_of_a_group_is_reported() {
    let mut cluster = Cluster::new();
    cluster.alarms = vec!["web", "link"];
    cluster.run(20);
    cluster.alarms.clear();
    cluster.run(10);
    assert_eq!(cluster.take_sent(), ["alpha happened"]);
    cluster.alarms = vec!["web", "link"];
    cluster.run(60);
    let again = cluster.sent.drain(..).map(|(_, _, update)| update.alarms).collect::<Vec<_>>();
    assert_eq!((again.len(), again[0].len(), again[0][0].name.as_str()), (1, 1, "web"), "{again:?}");
    // From then on it counts as flapping.
    while cluster.now < 86_400 {
        cluster.alarms.clear();
        cluster.run(40);
        cluster.alarms = vec!["web"];
        cluster.run(20);
    }
    let sent = cluster.take_sent();
    assert!((20..=35).contains(&sent.len()), "{}: about one an hour", sent.len());
}

#[test]
fn an_isolated_node_lets_the_others_send() {
    let mut cluster = Cluster::new();
    cluster.connectivity[0] = Connectivity::Isolated;
    cluster.fail_over(0, 1);
    cluster.run(60);
    assert_eq!(cluster.take_sent(), ["beta happened"]);
    cluster.connectivity[0] = Connectivity::Full;
    cluster.run(600);
    assert_eq!(cluster.take_sent(), ["beta over"]);
    // No other node is left to send.
    cluster.kill(1);
    cluster.kill(2);
    cluster.connectivity[0] = Connectivity::Isolated;
    cluster.run(DEBOUNCE_ISOLATED.as_secs().cast_signed() - POLL_SECONDS);
    assert_eq!(cluster.take_sent(), [""; 0]);
    cluster.run(10);
    assert_eq!(cluster.take_sent(), ["alpha happened"]);
}

#[test]
fn a_hang_that_is_detected_after_a_later_failure_is_reported() {
    let mut cluster = Cluster::new();
    let hung_since = cluster.now;
    cluster.run(20);
    cluster.fail_over(0, 1);
    cluster.run(30);
    cluster.fail_over(1, 1);
    let hung = cluster.failovers.last_mut().unwrap();
    hung.at = at(hung_since);
    hung.outage = Some(Duration::from_secs(50));
    cluster.run(600);
    assert_eq!(cluster.take_sent(), ["alpha happened"; 2]);
}

#[test]
fn one_node_sends_after_a_full_partition() {
    for next in [0, 1] {
        let mut cluster = Cluster::new();
        cluster.connectivity = [Connectivity::Isolated; 3];
        cluster.run(10);
        cluster.connectivity = [Connectivity::Full; 3];
        cluster.fail_over(0, next);
        cluster.run(600);
        assert_eq!(cluster.take_sent(), [format!("{} happened", NAMES[next])]);
    }
}

/// When a switch comes back, quorum returns before the last node and the services do.
#[test]
fn problems_that_end_with_a_partition_are_not_reported() {
    let mut cluster = Cluster::new();
    cluster.connectivity = [Connectivity::Isolated; 3];
    cluster.alarms = vec!["web"];
    cluster.fail_over(0, 0);
    cluster.run(60);
    cluster.connectivity = [Connectivity::Full, Connectivity::Isolated, Connectivity::Full];
    cluster.run(4);
    cluster.connectivity[1] = Connectivity::Full;
    cluster.alarms.clear();
    cluster.failovers[0].outage = Some(Duration::from_secs(64));
    cluster.run(600);
    let (.., update) = cluster.sent[0].clone();
    assert_eq!(cluster.take_sent(), ["alpha happened"]);
    assert_eq!((update.alarms, update.failovers), (vec![], cluster.failovers));
}

/// No node has had quorum, so none has reported anything.
#[test]
fn a_group_that_stays_unserved_after_a_full_partition_is_reported() {
    let mut cluster = Cluster::new();
    cluster.connectivity = [Connectivity::Isolated; 3];
    cluster.alarms = vec!["web"];
    cluster.kill(0);
    cluster.run(60);
    cluster.connectivity = [Connectivity::Full; 3];
    cluster.run(14);
    assert_eq!(cluster.take_sent(), ["beta happened"]);
    cluster.restart(0);
    cluster.alarms.clear();
    cluster.run(600);
    assert_eq!(cluster.take_sent(), ["beta over"]);
}

#[test]
fn flapping_quorum_does_not_delay_a_notification_forever() {
    let mut cluster = Cluster::new();
    cluster.kill(2);
    cluster.alarms = vec!["web"];
    for connectivity in [Connectivity::Isolated, Connectivity::Full].repeat(16) {
        cluster.connectivity = [connectivity; 3];
        cluster.run(4);
    }
    assert_eq!(cluster.take_sent()[0], "alpha happened");
}

#[test]
fn the_holder_sends_after_a_power_outage() {
    let mut cluster = Cluster::new();
    (0..3).for_each(|node| cluster.kill(node));
    cluster.run(600);
    (0..3).for_each(|node| cluster.restart(node));
    // Only the holder knows of the interruption.
    cluster.fail_over(1, 1);
    cluster.failovers[0].cause = Known(Cause::Reset);
    let failovers = std::mem::take(&mut cluster.failovers);
    for _ in 0..30 {
        cluster.now += POLL_SECONDS;
        for (node, failovers) in [(0, &[][..]), (1, &failovers), (2, &[])] {
            cluster.failovers = failovers.to_vec();
            cluster.poll(node);
        }
    }
    assert_eq!(cluster.take_sent(), ["beta happened"]);
}

#[test]
fn flapping_is_rate_limited() {
    for (bad, good) in [(20, 40), (60, 300), (20, 1800)] {
        let mut cluster = Cluster::new();
        while cluster.now < 86_400 {
            cluster.alarms = vec!["link"];
            cluster.run(bad);
            cluster.alarms.clear();
            cluster.run(good);
        }
        let sent = cluster.take_sent();
        assert!((1..=12).contains(&sent.len()), "{bad} {good}: {sent:?}");
        cluster.run(7200);
        assert!(
            sent.last().unwrap().ends_with("over") || cluster.take_sent() == ["alpha over"],
            "{bad} {good}"
        );
    }
    // A group that fails over every minute.
    let mut cluster = Cluster::new();
    while cluster.now < 86_400 {
        cluster.fail_over(0, 1);
        cluster.run(60);
    }
    let sent = cluster.take_sent();
    assert!((20..=35).contains(&sent.len()), "{}: about one an hour", sent.len());
}
