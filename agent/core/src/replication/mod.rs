//! The replication controller: one state machine that promotes, demotes and resyncs every database.
//!
//! ```text
//! DesiredState (from the agent) ──┐                ┌──▶ Action (for the engine)
//!                                 ├──▶ Controller ─┼──▶ PersistentState (stored before the action)
//! Observation (from the engine) ──┘                └──▶ Report (for the agent)
//! ```
//!
//! | file | decides |
//! |---|---|
//! | `controller` | the phase, and the action in each |
//! | `leader` | what a primary does: the read barrier, and preparing a switchover |
//! | `replicas` | the sync set, and the standbys that commits wait for |
//! | `promotion`, `demotion` | the order of their steps |
//! | `overwrite` | whether a node's data may be overwritten |
//! | `revert`, `publisher` | whether the data have the group's `watermark`, and the next one |
//! | `resync` | when a replica is started, rewound or cloned |
//! | `restart` | whether a restarted in-memory server may be primary |
//! | `recovery` | when a crash recovery gives way to a replica |
//! | `health` | whether commits complete |
//!
//! An engine is the adapter for one kind of database: it observes the server and executes actions, but makes
//! no decisions. The executor has three engines, and the simulator is a fourth
//! (`tests/simulator/src/database_engine.rs`). The realtime thread never calls this code, so it may allocate.
//!
//! Of all this, the realtime thread learns only which nodes are in sync. The sync set travels as follows:
//!
//! ```text
//! primary's executor   the engine reads each replica's position; `replicas` computes a new version of the set
//!   ▼ socket
//! primary's agent      `lease::sync_set` publishes it
//!   ▼ heartbeats
//! each voter           adopts the newest version, and acknowledges it once the `store` thread has written it
//!   ▼ heartbeats
//! primary's agent      a majority has stored it: the version is committed
//!   ▼ socket
//! primary's executor   commits wait only for the replicas in the set
//! ```
//!
//! When the primary fails, only a node in the set gets votes. Its `promotion` first commits an empty set in the
//! same way.

mod controller;
mod decision;
mod demotion;
mod desired;
mod health;
mod leader;
mod observation;
mod overwrite;
mod promotion;
mod publisher;
mod recovery;
mod replicas;
mod restart;
mod resync;
mod revert;
mod state;
mod watermark;

pub use controller::{Controller, Phase, Remote};
pub use decision::{Action, Decision, Failure, Notice, Report, Service, Shutdown, Stall};
pub use desired::{ClusterView, DesiredState, Goal};
pub use observation::{
    Capabilities, Connection, Data, Dataset, ErrorKind, History, Hold, Lock, Observation, Peer, PrimaryState,
    Probes, Progress, Readiness, ReplicaState, Role, Server, Upstream, Wait, WriteBlock,
};
pub use state::{PersistentState, SyncSet};
pub use watermark::{Position, Watermark, WatermarkKind, Watermarks};
