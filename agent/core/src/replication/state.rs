//! Defines the replication controller's persistent state, which survives the executor. Engines store it with
//! the data, and read it back with each observation.

use alloc::borrow::ToOwned;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

/// Number of versions that a killed executor may have reported without storing them.
const UNSTORED_VERSIONS: u32 = 1000;

/// The replicas that have every acknowledged commit. Once a majority has it on disk, only they can be elected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SyncSet {
    /// 0 stands for all peers. Any other version is used only once.
    pub version: u32,
    pub nodes: BTreeSet<String>,
}

impl SyncSet {
    pub fn includes(&self, node: &str) -> bool {
        self.version == 0 || self.nodes.contains(node)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PersistentState {
    pub sync_set: SyncSet,
    /// The highest version that this node has used.
    pub last_version: u32,
    /// The synchronous standbys: each commit waits for all of them.
    pub standbys: BTreeSet<String>,
    /// For an in-memory server: the last run that had all data.
    pub run: String,
    /// Set once the data may have commits that must not be discarded without an operator.
    pub is_ahead: bool,
    /// The node from which the server last replicated. Empty once xbeat has made it primary.
    pub source: String,
    /// For an in-memory primary: since when no replica has been connected, in seconds since 1970.
    pub alone_since: Option<u64>,
}

impl PersistentState {
    /// Parses the result of [`Self::sync_set_line`]. All other fields get their defaults.
    pub fn from_sync_set_line(line: &str) -> Self {
        let mut words = line.split_whitespace();
        let [version, last_version] =
            [words.next(), words.next()].map(|word| word.and_then(|word| word.parse().ok()).unwrap_or(0));
        let sync_set = SyncSet {
            version,
            nodes: words.map(ToOwned::to_owned).collect(),
        };
        Self {
            sync_set,
            last_version,
            ..Self::default()
        }
    }

    /// Returns the sync set in the state file format: its version, the last version, and the nodes.
    pub fn sync_set_line(&self) -> String {
        let versions = format!("{} {}", self.sync_set.version, self.last_version);
        self.sync_set
            .nodes
            .iter()
            .fold(versions, |line, node| line + " " + node)
    }

    /// Returns the state with which a new executor continues. Its sync set gets a new version, since the voters may
    /// have replaced the stored one by a larger set that the last executor only reported.
    pub(super) fn resumed(&self) -> Self {
        let mut state = self.clone();
        state.last_version = self.last_version.saturating_add(UNSTORED_VERSIONS);
        if self.sync_set.version != 0 {
            state.sync_set.version = state.last_version;
        }
        state
    }

    /// Replaces the sync set by a new version. `committed` is the newest one that a majority has stored.
    pub(super) fn publish(&mut self, nodes: BTreeSet<String>, committed: u32) {
        self.last_version = committed.max(self.last_version).saturating_add(1);
        self.sync_set = SyncSet {
            version: self.last_version,
            nodes,
        };
    }

    /// Assumes the worst for a server that may become primary without committing an empty sync set: no peer
    /// has its commits, and any may be elected.
    pub(super) fn become_replica(&mut self, standbys: BTreeSet<String>) {
        if self.sync_set.version == 0 || !self.sync_set.nodes.is_empty() {
            self.publish(BTreeSet::new(), 0);
        }
        self.standbys = standbys;
    }
}
