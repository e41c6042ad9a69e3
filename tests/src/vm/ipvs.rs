//! Checks IPVS direct routing from the holder to the standby, whose gate drops those connections: `check` and
//! `doctor` must warn, and the setting that they name must work. The third machine is the client.

use anyhow::{Context as _, Result, ensure};

use super::config::{FILES, Node, Setup, VIP};
use super::pair::Pair;
use super::protocol::GuestCommand;
use crate::lab::Xdp;

const CONNECTIONS_PER_NODE: usize = 2;
const COMMANDS: [&str; 2] = ["check", "doctor"];
const REMEDY: &str = "xdp = \"off\"";

pub(super) fn direct_routing(pair: &mut Pair) -> Result<String> {
    Node::ALL.into_iter().for_each(|node| pair.on(node).prioritise());
    Node::BOTH.into_iter().try_for_each(|node| pair.start(node, Setup::DEFAULTS))?;
    let director = pair.wait_holder()?;
    let standby = director.peer();
    Node::BOTH.into_iter().try_for_each(|node| pair.on(node).run(GuestCommand::RealServer))?;
    pair.on(director).run(GuestCommand::Director)?;
    pair.on(standby).run(GuestCommand::Exec { line: format!("ip address add {VIP}/32 dev lo") })?;
    expect_answers(pair, &[director])?;
    for (node, warning) in [
        (director, format!("IPVS sends connections for {VIP} to {} by direct routing", standby.name())),
        (standby, format!("{VIP} is also on lo")),
    ] {
        for command in COMMANDS {
            let output = xbeat(pair, node, command)?;
            ensure!(
                output.contains(&warning) && output.contains(REMEDY),
                "{command} lacks {warning:?}: {output}"
            );
        }
    }

    for node in [standby, director] {
        pair.on(node).run(GuestCommand::Stop)?;
    }
    for node in [director, standby] {
        pair.start(node, Setup { xdp: Xdp::Off, ..Setup::DEFAULTS })?;
    }
    ensure!(pair.wait_holder()? == director, "the group moved");
    expect_answers(pair, &Node::BOTH).context(REMEDY)?;
    for node in Node::BOTH {
        for command in COMMANDS {
            let output = xbeat(pair, node, command)?;
            ensure!(!output.contains("direct routing"), "{command} still warns: {output}");
        }
    }
    Ok(format!("half of the connections fail, with a warning; none with {REMEDY}"))
}

/// Checks that exactly `servers` answer their share of the connections.
fn expect_answers(pair: &mut Pair, servers: &[Node]) -> Result<()> {
    let mut answers = Vec::new();
    for _ in 0..Node::BOTH.len() * CONNECTIONS_PER_NODE {
        answers.extend(pair.on(Node::Gamma).query::<Option<String>>(GuestCommand::Connect)?);
    }
    answers.sort();
    let expected: Vec<_> = servers.iter().flat_map(|node| [node.name(); CONNECTIONS_PER_NODE]).collect();
    ensure!(answers == expected, "answers from {answers:?}, instead of {expected:?}");
    Ok(())
}

/// Returns a command's output on one line.
fn xbeat(pair: &mut Pair, node: Node, command: &str) -> Result<String> {
    let line = format!("xbeat {command} --config {FILES}/xbeat.toml");
    let output: String = pair.on(node).query(GuestCommand::Output { line })?;
    Ok(output.split_whitespace().collect::<Vec<_>>().join(" "))
}
