//! Fragments and reassembles the texts that peers of release 0.4.0 exchange in heartbeats: see
//! `problems/peer_reports.rs` and `transitions/legacy.rs`.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use agent_api::problem::sanitize;
use agent_common::beat::NAME_MAX;
use agent_common::{Name, NodeId, ReportFragment, Topic};

/// Returns the maximum length of a text in bytes. A fragment wastes up to three bytes, since UTF-8 characters
/// are not split.
pub(super) const fn capacity(topic: Topic) -> usize {
    topic.fragments_max() * (NAME_MAX - 3)
}

/// The texts that this node has sent and received, by topic.
#[derive(Debug, Default)]
pub struct PeerTexts {
    sent: BTreeMap<Topic, String>,
    /// Fragments that have not been queued for the realtime thread yet.
    unsent: VecDeque<ReportFragment>,
    received: BTreeMap<(NodeId, Topic), Reassembly>,
}

#[derive(Debug, Default)]
struct Reassembly {
    hash: u32,
    /// The fragments of the newest text; `None` for those that are still missing.
    fragments: Vec<Option<Name>>,
    /// The last complete text.
    complete_text: Option<String>,
}

impl PeerTexts {
    /// Queues a text unless it equals the previous one. A new agent always sends one, to replace that of its
    /// predecessor.
    ///
    /// The caller must stay within [`capacity`]: further lines are dropped.
    pub(super) fn send(&mut self, topic: Topic, lines: &[String]) {
        let text = join(lines, capacity(topic));
        if self.sent.get(&topic) == Some(&text) {
            return;
        }
        self.unsent.retain(|fragment| fragment.topic != topic);
        self.unsent.extend(split(topic, &text));
        self.sent.insert(topic, text);
    }

    pub(super) const fn unsent(&mut self) -> &mut VecDeque<ReportFragment> {
        &mut self.unsent
    }

    /// Drops the texts of a node that has been upgraded.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.received.retain(|(sender, _), _| *sender != node);
    }

    /// Stores a fragment. Returns the sanitized text if it is complete, and whether it has changed.
    pub(super) fn receive(&mut self, node: NodeId, fragment: &ReportFragment) -> Option<(&str, bool)> {
        let received = self.received.entry((node, fragment.topic)).or_default();
        let count = usize::from(fragment.count);
        if received.hash != fragment.report_hash || received.fragments.len() != count {
            received.hash = fragment.report_hash;
            received.fragments = vec![None; count];
        }
        *received.fragments.get_mut(usize::from(fragment.index))? = Some(fragment.content);
        let fragments =
            received.fragments.iter().map(|fragment| Some(fragment.as_ref()?.as_str().unwrap_or_default()));
        let text =
            fragments.collect::<Option<String>>()?.split('\n').map(sanitize).collect::<Vec<_>>().join("\n");
        let is_new = received.complete_text.as_ref() != Some(&text);
        Some((received.complete_text.insert(text), is_new))
    }

    /// Returns whether a newer text from `node` has been received only in part.
    pub(super) fn is_arriving(&self, node: NodeId, topic: Topic) -> bool {
        self.received.get(&(node, topic)).is_some_and(|received| received.fragments.contains(&None))
    }

    /// Returns the last complete text of a node.
    pub(super) fn text(&self, node: NodeId, topic: Topic) -> Option<&str> {
        self.received.get(&(node, topic))?.complete_text.as_deref()
    }
}

fn join(lines: &[String], capacity: usize) -> String {
    let mut text = String::new();
    for line in lines.iter().map(|line| sanitize(line)) {
        if text.len() + line.len() > capacity {
            break;
        }
        text += &line;
        text.push('\n');
    }
    text.trim_end().to_owned()
}

fn split(topic: Topic, text: &str) -> Vec<ReportFragment> {
    let mut chunks = Vec::new();
    let mut rest = text;
    while chunks.is_empty() || !rest.is_empty() {
        let words = Name::truncated(rest);
        rest = rest.get(words.as_str().unwrap_or_default().len()..).unwrap_or_default();
        chunks.push(words);
    }
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    // A truncated hash is enough to distinguish successive texts.
    let hash = hasher.finish() as u32;
    let count = u8::try_from(chunks.len()).unwrap_or(u8::MAX);
    (0..)
        .zip(chunks)
        .map(|(index, words)| ReportFragment { topic, report_hash: hash, index, count, content: words })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const BETA: NodeId = NodeId::FIRST;
    const TOPIC: Topic = Topic::Problems;

    #[test]
    fn the_longest_text_is_delivered_only_when_complete() {
        let text = "\u{20ac}".repeat(capacity(TOPIC) / 3);
        let mut beta = PeerTexts::default();
        beta.send(TOPIC, std::slice::from_ref(&text));
        assert!(beta.unsent().len() <= TOPIC.fragments_max());
        let late = beta.unsent().remove(1).unwrap();
        let mut alpha = PeerTexts::default();
        assert!(beta.unsent().iter().all(|fragment| alpha.receive(BETA, fragment).is_none()));
        assert_eq!(alpha.text(BETA, TOPIC), None);
        assert_eq!(alpha.receive(BETA, &late), Some((text.as_str(), true)));
    }

    #[test]
    fn a_peer_cannot_send_escape_sequences() {
        let mut alpha = PeerTexts::default();
        assert_eq!(alpha.receive(BETA, &split(TOPIC, "a\u{1b}[2J\nb")[0]), Some(("a?[2J\nb", true)));
    }

    #[test]
    fn a_new_agent_sends_an_empty_text_once() {
        let mut beta = PeerTexts::default();
        for _ in 0..2 {
            beta.send(TOPIC, &[]);
            assert_eq!(beta.unsent().len(), 1);
        }
    }
}
