//! How this node reaches the server that its own one follows, and whether that has proven who it is.

use std::time::Duration;

use agent_api::problem::Problem;
use agent_core::Instant;
use agent_kernel::clock;

use super::proof::{Demand, Proof, lack};
use super::source::Source;
use super::{Here, Keeper};

/// How often to ask a server again that could not give a proof. Somebody may have switched on TLS.
const AGAIN: Duration = Duration::from_secs(60);

/// What a server lacks for a proof, and when it was asked for one.
#[derive(Clone, Debug)]
pub(super) struct Unproven {
    node: String,
    asked_at: Instant,
    lack: Option<Problem>,
}

impl Keeper {
    /// How to reach the node that this server should follow.
    pub(super) fn source(&self, here: &Here) -> Option<Source> {
        let node = here.wishes.primary()?;
        let was_asked = |it: &Unproven| it.node == *node && clock::now() < it.asked_at.after(AGAIN);
        let demand = match Demand::of(&here.settings, self.settings.proven.contains(node)) {
            Demand::Hoped if self.unproven.as_ref().is_some_and(was_asked) => Demand::Never,
            demand @ (Demand::Always | Demand::Hoped | Demand::Never) => demand,
        };
        Source::new(&here.settings, node, &here.wishes.node, here.server.place.port, demand)
    }

    /// Asks the primary for its proof while this replica follows it: after the primary's death, somebody else may have its address.
    pub(super) async fn ask_for_proof(&mut self, here: &Here) {
        let Some(mut source) = self.source(here).filter(|source| source.demand == Demand::Hoped) else {
            return;
        };
        self.unproven = Some(Unproven { node: source.node.clone(), asked_at: clock::now(), lack: None });
        let (_, proof) = source.ask(&self.programs(here)).await;
        self.note_proof(here, &source.node, &proof);
    }

    /// Takes the result of a question. A proof is stored with the next settings.
    pub(super) fn note_proof(&mut self, here: &Here, node: &str, proof: &Proof) {
        match proof {
            Proof::Given => {
                self.settings.proven.insert(node.to_owned());
                self.unproven = None;
            }
            Proof::Missing(reason) => {
                let lack = lack(*reason, node, &here.settings, &here.server.place);
                self.unproven = Some(Unproven { node: node.to_owned(), asked_at: clock::now(), lack });
            }
            Proof::Unknown => {}
        }
    }

    /// What people should know although nothing fails now.
    pub(super) fn caveats(&self, here: &Here) -> Vec<Problem> {
        let of_way = self
            .unproven
            .as_ref()
            .filter(|it| here.wishes.primary() == Some(&it.node) && here.settings.channel_binding.is_none());
        let lack = of_way.and_then(|it| it.lack.clone());
        let of_server = self.advice.iter().flat_map(|advice| &advice.caveats).cloned();
        lack.into_iter().chain(of_server).collect()
    }
}
