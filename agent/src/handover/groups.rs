//! The number of each group. Votes, gates in the kernel and all state know a group by its number, and other nodes by its name.
//!
//! So a group keeps its number as long as the state lives, wherever the file lists it. The number of one that has left the file stays
//! taken: this node may have promised its vote, and the nodes that still have the group may need it. So it serves the group no more, and
//! votes on. If the group comes back, it finds its old number and its old votes.

use agent_common::NodeId;
use agent_config::services::GroupServices;
use agent_config::settings::{GroupSettings, Removed, Settings};

use crate::handover::basis::GroupBasis;

/// Gives the groups of a file the numbers that they have in a state, which rests on `known`.
pub fn number(settings: &mut Settings, known: &[GroupBasis]) {
    let mut listed = std::mem::take(&mut settings.groups);
    for known in known {
        let place = listed.iter().position(|group| group.name == known.name);
        let group = place.map_or_else(|| removed(known, settings.me), |place| listed.remove(place));
        settings.groups.push(group);
    }
    settings.groups.append(&mut listed);
}

fn removed(group: &GroupBasis, me: NodeId) -> GroupSettings {
    GroupSettings {
        name: group.name.clone(),
        prefer: group.prefer.iter().copied().filter(|node| *node != me).collect(),
        auto_failback: false,
        addresses: Vec::new(),
        services: GroupServices::default(),
        undecided: Vec::new(),
        removed: Some(Removed { exclusive: group.exclusive }),
        end_connections: false,
        alert_missing_clients: false,
    }
}
