//! A cluster with `drain`, and TCP connections of which a test holds both ends.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use agent_tests::lab::connections::{PORT, Service, round_trip};
use agent_tests::lab::netns::Netns;
use agent_tests::lab::{Cluster, GROUP, Nodes as _, Spec, TIMEOUT, clock, scenario};
use anyhow::{Context as _, Result, ensure};

pub(super) const ALPHA: usize = 0;
pub(super) const BETA: usize = 1;
pub(super) const VIP_4: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);
pub(super) const VIPS: [IpAddr; 2] =
    [IpAddr::V4(VIP_4), IpAddr::V6(Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x100))];
/// A drain that outlasts every wait of a test.
pub(super) const LONG: Duration = Duration::from_secs(600);
/// A connection that makes no progress for this long hangs.
const HANG: Duration = Duration::from_secs(20);
/// Several segments, which fit into the socket buffers.
const MESSAGE: [u8; 8000] = [b'x'; 8000];

pub(super) fn spec(drain: Duration) -> Spec {
    Spec {
        addresses: VIPS.into(),
        group: format!("drain = \"{}s\"\n", drain.as_secs()),
        ..Spec::with_witness()
    }
}

/// Starts the cluster on alpha, and waits until the other eligible nodes receive its messages.
pub(super) fn start(cluster: &mut Cluster) -> Result<()> {
    cluster.start_on(ALPHA)?;
    (BETA..cluster.spec().eligible_nodes()).try_for_each(|node| {
        cluster.wait_group(node, "the holder's connections", |group| group.connections.is_some())
    })
}

/// Runs `body` while alpha drains the connections that it gets.
pub(super) fn during_drain(
    spec: Spec,
    body: impl FnOnce(&mut Cluster, Connections) -> Result<()>,
) -> Result<()> {
    scenario(spec, |cluster| {
        start(cluster)?;
        let old = Connections::to_node(cluster, ALPHA)?;
        wait_known(cluster)?;
        take_over(cluster, BETA)?;
        old.exchange().context("after the switchover")?;
        body(cluster, old)
    })
}

/// Waits until beta could reset the connections.
pub(super) fn wait_known(cluster: &Cluster) -> Result<()> {
    cluster.wait_group(BETA, "the connections", |group| group.connections == Some(VIPS.len() as u64))
}

/// Switches over, and waits until the client sends to the new holder.
pub(super) fn take_over(cluster: &Cluster, node: usize) -> Result<()> {
    cluster.agent(node)?.cli(&["takeover", GROUP, "--no-wait"])?;
    cluster.wait_service_from(node, TIMEOUT)
}

/// Runs `operate` while the client uses the open connections, and sends requests on new ones. Fails if one is
/// lost, and returns their number otherwise.
pub(super) fn under_load(
    cluster: &Cluster,
    open: [&Connections; 2],
    operate: impl FnOnce() -> Result<()> + Send,
) -> Result<usize> {
    let any = Ipv6Addr::UNSPECIFIED.into();
    let _services = [Service::start(cluster.host(ALPHA)?, any)?, Service::start(cluster.host(BETA)?, any)?];
    thread::scope(|scope| {
        let operator = scope.spawn(operate);
        let requests = client(cluster)?.run(|| {
            let mut count = 0;
            for vip in VIPS.into_iter().cycle().take_while(|_| !operator.is_finished()) {
                count += 1;
                let request = || round_trip(&mut TcpStream::connect((vip, PORT))?);
                request().with_context(|| format!("request {count}"))?;
                open.into_iter().try_for_each(Connections::exchange)?;
            }
            Ok(count)
        })?;
        operator.join().unwrap()?;
        Ok(requests)
    })
}

pub(super) fn client(cluster: &Cluster) -> Result<&Netns> {
    cluster.host(cluster.spec().nodes)
}

/// Waits for the end of the drain that a node shows, and checks its outcome.
pub(super) fn expect_outcome(cluster: &Cluster, node: usize, expected: &str) -> Result<()> {
    let outcome =
        cluster.wait_status(node, "the drain to end", |status| status.groups[0].drain.clone()?.outcome)?;
    ensure!(*outcome == *expected, "{} reports {outcome}, not {expected}", cluster.name(node));
    Ok(())
}

/// One connection to each virtual IP.
pub(super) struct Connections(pub(super) Vec<Ends>);

pub(super) struct Ends {
    pub(super) client: TcpStream,
    pub(super) server: TcpStream,
}

impl Connections {
    pub(super) fn to_node(cluster: &Cluster, node: usize) -> Result<Self> {
        Self::open(client(cluster)?, cluster.host(node)?)
    }

    /// Connects. Only `server` listens, so this fails if another host gets the connections.
    pub(super) fn open(client: &Netns, server: &Netns) -> Result<Self> {
        Self::open_to(VIPS, client, server)
    }

    pub(super) fn open_to(addresses: [IpAddr; 2], client: &Netns, server: &Netns) -> Result<Self> {
        let listener = listen(server)?;
        listener.set_nonblocking(true)?;
        let mut all = Vec::new();
        for vip in addresses {
            let client = client.run(|| Ok(TcpStream::connect_timeout(&(vip, PORT).into(), HANG)?));
            let client = client.with_context(|| format!("cannot connect to {vip}"))?;
            let (server, _) = clock::wait_for("the handshake", HANG, || Ok(listener.accept().ok()))?;
            [&client, &server].iter().try_for_each(|end| end.set_read_timeout(Some(HANG)))?;
            all.push(Ends { client, server });
        }
        Ok(Self(all))
    }

    /// Sends a response and a request on each connection.
    pub(super) fn exchange(&self) -> Result<()> {
        for (Ends { client, server }, vip) in self.0.iter().zip(VIPS) {
            for (mut from, mut to) in [(server, client), (client, server)] {
                let mut received = [0; MESSAGE.len()];
                let sent = from.write_all(&MESSAGE).and_then(|()| to.read_exact(&mut received));
                sent.with_context(|| format!("the connection to {vip} is broken"))?;
                ensure!(received == MESSAGE, "the data of {vip} are corrupt");
            }
        }
        Ok(())
    }

    /// Checks that the clients, which send nothing, get a reset.
    pub(super) fn expect_reset(&self) -> Result<()> {
        for (ends, vip) in self.0.iter().zip(VIPS) {
            let result = (&ends.client).read(&mut [0]).map_err(|error| error.kind());
            ensure!(result == Err(ErrorKind::ConnectionReset), "the client of {vip} got {result:?}");
        }
        Ok(())
    }
}

pub(super) fn listen(host: &Netns) -> Result<TcpListener> {
    host.run(|| Ok(TcpListener::bind((Ipv6Addr::UNSPECIFIED, PORT))?))
}
