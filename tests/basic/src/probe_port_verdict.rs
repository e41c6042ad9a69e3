//! Tests the socket of a probe port and its filter, without an agent.

use std::io::ErrorKind::{self, AddrInUse, ConnectionRefused, TimedOut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, TcpStream};
use std::time::Duration;

use agent_common::GroupId;
use agent_common::maps::{Gate, MinEpoch, name};
use agent_kernel::net::probe_socket::ProbeSocket;
use agent_kernel::xdp::probe_filter::ProbeFilter;
use agent_tests::lab::netns::Netns;
use agent_tests::lab::{TIMEOUT, clock};
use agent_tests::{kernel, privileged};
use anyhow::{Context as _, Result, ensure};
use aya::maps::Array;
use aya::{Ebpf, Pod};

const PORT: u16 = 61000;
const GROUP: u8 = 3;
const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
/// On loopback, the kernel completes the handshake within the system call.
const DROP_TIMEOUT: Duration = Duration::from_millis(50);

fn expect_connect(port: u16, expected: Result<(), ErrorKind>) -> Result<()> {
    let timeout = if expected == Err(TimedOut) { DROP_TIMEOUT } else { TIMEOUT };
    for address in LOOPBACK {
        let result = TcpStream::connect_timeout(&(address, port).into(), timeout);
        let result = result.map(drop).map_err(|error| error.kind());
        ensure!(result == expected, "{address} port {port}: {result:?}, and not {expected:?}");
    }
    Ok(())
}

fn write<T: Pod>(ebpf: &mut Ebpf, map: &str, value: T) -> Result<()> {
    let mut array = Array::<_, T>::try_from(ebpf.map_mut(map).context("no such map")?)?;
    Ok(array.set(GROUP.into(), &value, 0)?)
}

fn listen(port: u16, filter: &ProbeFilter) -> Result<ProbeSocket> {
    let mut socket = ProbeSocket::bind(port)?;
    filter.attach(&socket)?;
    socket.set_listening(true)?;
    Ok(socket)
}

#[test]
fn a_handshake_needs_the_open_gate_of_its_own_group() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    Netns::new("probed")?.run(|| {
        let mut ebpf = kernel::load(&kernel::object(kernel::PRODUCT))?;
        let ports = [(GroupId::new(GROUP).context("no such group")?, PORT), (GroupId::FIRST, PORT + 1)];
        let filter = ProbeFilter::load(&mut ebpf, ports)?.context("no filter")?;
        let _sockets = [listen(PORT, &filter)?, listen(PORT + 1, &filter)?];
        for (state, expiry_ns, min_epoch, expected) in [
            ("closed", 0, 0, Err(TimedOut)),
            ("expired", clock::now_ns(), 0, Err(TimedOut)),
            ("preempted", u64::MAX, 8, Err(TimedOut)),
            ("open", clock::now_ns() + clock::ns(TIMEOUT), 7, Ok(())),
        ] {
            write(&mut ebpf, name::GATES, Gate { epoch: 7, expiry_ns })?;
            write(&mut ebpf, name::MIN_EPOCHS, MinEpoch { epoch: min_epoch })?;
            expect_connect(PORT, expected).context(state)?;
        }
        expect_connect(PORT + 1, Err(TimedOut))
    })
}

fn expect_reserved() -> Result<()> {
    for address in LOOPBACK {
        let result = TcpListener::bind((address, PORT));
        ensure!(result.as_ref().is_err_and(|error| error.kind() == AddrInUse), "{result:?}");
    }
    expect_connect(PORT, Err(ConnectionRefused))
}

#[test]
fn a_port_stays_reserved_while_it_refuses_connections() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    Netns::new("probed")?.run(|| {
        for _process in 0..2 {
            let mut socket = ProbeSocket::bind(PORT)?;
            for _lease in 0..2 {
                expect_reserved()?;
                socket.set_listening(true)?;
                let _client = TcpStream::connect((Ipv4Addr::LOCALHOST, PORT))?;
                // The server closes first, which leaves a connection in TIME-WAIT.
                clock::wait_until("a connection", || Ok(socket.accept().is_ok()))?;
                socket.set_listening(false)?;
            }
        }
        Ok(())
    })
}
