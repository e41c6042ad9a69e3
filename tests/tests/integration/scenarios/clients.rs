//! The judges: three clients of the service, and an observer at each server.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use agent_tests::lab::client::{Client, SLOW};
use agent_tests::lab::clock::{self, ns};
use agent_tests::lab::connections::Request;
use agent_tests::lab::echo::Echo;
use agent_tests::lab::machines::SERVERS;
use agent_tests::lab::netns::Netns;
use agent_tests::lab::network::mac;
use agent_tests::lab::observer::{Observer, Protocol};
use agent_tests::lab::routed::{self, for_rack};
use anyhow::{Result, bail};

use super::outages::{self, Period, STEADY, Samples};
use super::rules::{Experience, SLACK};
use super::setups::{Access, Service};
use super::tcp::{self, NEW_TIMEOUT, Server, TcpClient};
use super::testbed::{Testbed, front_port};

const PROBE_PORT: u16 = 61000;
const OBSERVER_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Clients {
    /// A balancer forwards only TCP, so there is no UDP probe behind one.
    probe: Option<Client>,
    new: TcpClient,
    established: TcpClient,
    /// By server.
    observers: Vec<ServerObserver>,
}

/// Sends to one server directly, wherever ARP, routes or a balancer lead the clients.
enum ServerObserver {
    Vip { observer: Observer, _echo: Echo, _rack_host: Option<Netns> },
    ProbePort(TcpClient),
}

impl Clients {
    pub(super) fn start(bed: &Testbed<'_>) -> Result<Self> {
        let host = bed.machines.client()?;
        let server = match bed.setup.service {
            Service::Postgresql => Server::Postgresql(SocketAddr::new(bed.address, 5432)),
            Service::Nginx | Service::Haproxy | Service::ManagedNginx => {
                Server::Http(SocketAddr::new(bed.address, 80))
            }
        };
        let has_vip = bed.setup.access != Access::ProbePort;
        Ok(Self {
            observers: SERVERS
                .iter()
                .map(|node| ServerObserver::start(bed, bed.observer, *node))
                .collect::<Result<_>>()?,
            probe: has_vip.then(|| Client::start(host, bed.address, SLOW)).transpose()?,
            new: TcpClient::with_new_connections(host, server)?,
            established: TcpClient::with_one_connection(host, server)?,
        })
    }

    /// Returns what the clients got, as far as the requests have ended.
    pub(super) fn experience(&self) -> Experience {
        let now = clock::now_ns();
        let until = now - ns(NEW_TIMEOUT);
        let requests = self.new.requests();
        let new = requests.iter().filter(|request| request.sent_ns < until);
        let new = new.map(|request| (request.sent_ns, request.answered_ns.is_some()));
        let new = Samples { interval: tcp::INTERVAL, requests: new.collect() };
        let probes = self.probe.iter().flat_map(|probe| probe.probes(0, until));
        let probe =
            Samples { interval: SLOW, requests: probes.map(|(sent, node)| (sent, node.is_some())).collect() };
        let established = self.established.requests();
        let answers = established.iter().filter_map(|request| request.answered_ns);
        let broken = established.iter().filter(|request| request.answered_ns.is_none());
        Experience {
            probe: probe.outages(),
            new: new.outages().iter().map(|outage| until_answered(outage, &requests)).collect(),
            established: outages::gaps([0].into_iter().chain(answers).chain([now]), STEADY),
            broken: broken.map(|request| request.sent_ns).collect(),
            stalls: [probe.stalls(), new.stalls()].concat(),
            unserved_for: new.unserved_for(),
        }
    }

    /// Returns the times at which two nodes answered. For the time of `drain` after the group has moved, only ARP
    /// counts.
    pub(super) fn split_brain(&self, drain: Option<Duration>) -> Vec<u64> {
        let mut times = outages::split_brain(&self.direct_answers(None));
        if let Some(drain) = drain {
            let arp = self.direct_answers(Some(Protocol::Arp));
            let tenures = arp.chunk_by(|(one, _), (next, _)| one == next);
            for moved_ns in tenures.skip(1).map(|tenure| tenure[0].1.end) {
                times.retain(|at| !(moved_ns - ns(SLACK)..moved_ns + ns(drain + SLACK)).contains(at));
            }
            times.extend(outages::split_brain(&arp));
        }
        times
    }

    /// Returns each answer to an observer with its node, in the order of arrival.
    fn direct_answers(&self, only: Option<Protocol>) -> Vec<(usize, Period)> {
        let mut answers = Vec::new();
        for (node, observer) in self.observers.iter().enumerate() {
            answers.extend(observer.answers(only).into_iter().map(|answer| (node, answer)));
        }
        answers.sort_by_key(|(_, answer)| answer.end);
        answers
    }

    /// Returns the node that answered its observer last.
    pub(super) fn holder(&self) -> Option<usize> {
        self.direct_answers(None).last().map(|(node, _)| *node)
    }
}

/// Extends an outage to the first answer after it. If the server pauses, the last requests are late, not lost.
fn until_answered(outage: &Period, requests: &[Request]) -> Period {
    let later = requests.iter().filter(|request| request.sent_ns >= outage.end);
    outage.start..later.filter_map(|request| request.answered_ns).min().unwrap_or(outage.end)
}

impl ServerObserver {
    fn start(bed: &Testbed<'_>, host: usize, node: usize) -> Result<Self> {
        let machines = &bed.machines;
        let (rack_host, own) = match bed.setup.access {
            Access::Vip => (None, front_port(host).ipv4()),
            Access::RoutedVip => {
                (Some(routed::add_host(machines.network(), node, 4, 2)?), for_rack(node, "10.1.0.4").parse()?)
            }
            Access::ProbePort => {
                let port = Server::Http((front_port(node).ipv4(), PROBE_PORT).into());
                return TcpClient::with_new_connections(machines.host(host)?, port).map(Self::ProbePort);
            }
        };
        let IpAddr::V4(vip) = bed.address else { bail!("the observer supports only IPv4") };
        let server = machines.host(node)?;
        let host = rack_host.as_ref().unwrap_or(machines.host(host)?);
        Ok(Self::Vip {
            _echo: Echo::start(server, node.try_into()?, bed.address)?,
            observer: Observer::start(host, own, vec![server.run(|| mac("eth0"))?], vip, OBSERVER_INTERVAL)?,
            _rack_host: rack_host,
        })
    }

    fn answers(&self, only: Option<Protocol>) -> Vec<Period> {
        match self {
            Self::Vip { observer, .. } => {
                let answers = observer.answers_since(0).into_iter();
                answers
                    .filter(|answer| only.is_none_or(|only| only == answer.protocol))
                    .map(|answer| answer.sent_ns..answer.answered_ns)
                    .collect()
            }
            Self::ProbePort(client) => client
                .requests()
                .iter()
                .filter_map(|request| Some(request.sent_ns..request.answered_ns?))
                .collect(),
        }
    }
}
