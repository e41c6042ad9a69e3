//! Counts the silences that the realtime thread has measured, tells of nodes that were late, and answers `xbeat tune`.

use agent_api::event::{EventKind, time_of};
use agent_api::request::Answer;
use agent_core::LinkState;
use agent_kernel::clock;

use crate::control::events::formatter::Severity;
use crate::control::hub::Hub;
use crate::control::silences::file::Unsaved;
use crate::control::silences::tuning;
use crate::control::status::inputs::AgentInfo;

impl Hub {
    pub(super) fn count_silences(&mut self) {
        let measurements: Vec<_> = self.side.queues.measurements.drain().collect();
        for measurement in measurements {
            let AgentInfo { settings, silences, .. } = &mut self.side.agent;
            let late = silences.measured(measurement, settings);
            self.ledger_file.changed(if late.is_some() { Unsaved::Late } else { Unsaved::Silences });
            // Of its own lateness this node has told already.
            if let Some(silence) = late.filter(|silence| silence.node != silence.receiver) {
                self.tell(EventKind::Late(silence), Severity::Info);
            }
        }
    }

    /// Brings the ledger up to this moment.
    pub(super) fn update_ledger(&mut self) {
        self.count_silences();
        let now = clock::now();
        let since = std::mem::replace(&mut self.watched_until, now);
        self.side.agent.silences.ledger.watched(now.since(since), time_of(now));
    }

    pub(super) fn tune(&mut self, days: Option<u32>) -> Answer {
        self.update_ledger();
        // Heartbeats count when they arrive first, so the fastest link to each node decides.
        let round_trips = self.side.queues.snapshots.read().nodes.iter().filter_map(|node| {
            node.links.iter().filter(|link| link.state == LinkState::Up).filter_map(|link| link.rtt).min()
        });
        let round_trip = round_trips.max().unwrap_or_default();
        let AgentInfo { settings, silences, .. } = &self.side.agent;
        let tuning = tuning::of(&silences.ledger, settings, round_trip, days, time_of(clock::now()));
        Answer::Tuning { tuning: Box::new(tuning) }
    }
}
