//! Checks this node's BGP sessions. It opens none itself, because a router would take that for a restart of
//! the agent's.

use agent_api::bgp::SessionStatus;
use agent_api::problem::Code;
use agent_api::problem_status::ProblemStatus;
use agent_api::status::Status;
use agent_config::bgp::RouterSettings;
use agent_config::machine::{self, ThisMachine};
use agent_config::settings::Settings;

use crate::check::bgp::{check_next_hops, check_router, is_local};
use crate::doctor::Report;

const ADVICE: &str = "compare this node's address, `as` and password with the router's neighbor settings, and allow outgoing TCP to port 179";
const OWN_ADDRESS_ADVICE: &str =
    "that is this machine's own address: write the router's in `routers`, unless a routing daemon runs here";

#[derive(Clone, Debug, Default)]
pub(super) struct Bgp {
    routers: Vec<Router>,
    /// This node's problems with routed virtual IPs.
    problems: Vec<ProblemStatus>,
}

#[derive(Clone, Debug)]
struct Router {
    name: String,
    is_own_address: bool,
    /// What is wrong on this machine, and its remedy.
    fault: Option<(String, String)>,
    /// The same for a `next_hop` that is probably wrong.
    next_hop_warning: Option<(String, String)>,
    /// `None` if no agent runs with this router.
    session: Option<SessionStatus>,
}

pub(super) fn read(settings: &Settings, status: Option<Status>) -> Bgp {
    let Some(bgp) = &settings.bgp else { return Bgp::default() };
    let mut status = status.unwrap_or_default();
    let routers = bgp.routers.iter().map(|router| Router {
        name: router.to_string(),
        is_own_address: router.address.is_some_and(is_local),
        fault: local_fault(router).or_else(|| ungated_uplink(router, settings)),
        next_hop_warning: check_next_hops(router).map(|found| (found.message, found.remedy)),
        session: status.bgp.iter().find(|session| session.router == router.to_string()).cloned(),
    });
    let routers = routers.collect();
    status.problem_details.retain(|problem| {
        let is_unroutable = problem.is(Code::VipNotRoutable) || problem.is(Code::VipNotAnnounced);
        is_unroutable && problem.caused_by.is_none() && problem.subject.node.as_ref() == Some(&status.node)
    });
    Bgp { routers, problems: status.problem_details }
}

fn local_fault(router: &RouterSettings) -> Option<(String, String)> {
    if let Some(diagnostic) = check_router(router) {
        return Some((diagnostic.message, diagnostic.remedy));
    }
    let address = router.address.filter(|_| router.interface.is_none())?;
    let error = machine::source_towards(address).err()?;
    Some((format!("router {router}: {error}"), format!("see `ip route get {address}`")))
}

/// Returns the interface that leads to a router.
pub(super) fn uplink(router: &RouterSettings) -> Option<String> {
    let this = ThisMachine { interfaces: machine::interfaces().ok()?, ..ThisMachine::default() };
    let found = router.interface.as_deref();
    found.or_else(|| this.interface_of(machine::source_towards(router.address?).ok()?)).map(str::to_owned)
}

fn ungated_uplink(router: &RouterSettings, settings: &Settings) -> Option<(String, String)> {
    let uplink = uplink(router)?;
    machine::matches_any(&uplink, &settings.runtime.gate_exclude).then(|| {
        let what =
            format!("{uplink} leads to router {router} and has no gate: a hung holder would keep answering");
        (what, format!("remove {uplink} from `gate_exclude`"))
    })
}

impl Bgp {
    pub(super) fn evaluate(&self, report: &mut Report) {
        for Router { name, is_own_address, fault, next_hop_warning, session } in &self.routers {
            if let Some((what, advice)) = next_hop_warning {
                report.warn("bgp", what, advice);
            }
            match (fault, session) {
                (Some((what, advice)), _) => report.fail("bgp", what, advice),
                (None, None) => report.ok("bgp", format!("the agent will connect to router {name}")),
                (None, Some(SessionStatus { asn: Some(asn), error: None, families, next_hops, .. })) => {
                    let hops = families.iter().zip(next_hops);
                    let hops: Vec<String> = hops.map(|(family, hop)| format!("{family} via {hop}")).collect();
                    let families = hops.join(" and ");
                    report.ok(
                        "bgp",
                        format!("the session with {name} (AS {asn}) is established for {families}"),
                    );
                }
                (None, Some(SessionStatus { error, .. })) => {
                    let reason = error.as_deref().unwrap_or("the router has not replied yet");
                    let advice = if *is_own_address { OWN_ADDRESS_ADVICE } else { ADVICE };
                    report.fail("bgp", format!("the session with {name} is down: {reason}"), advice);
                }
            }
        }
        for problem in &self.problems {
            report.fail("bgp", &problem.message, &problem.remedy);
        }
    }
}
