//! `QuorumProbe` holds four-letter words back until a linearizable read shows whether the member can serve.
//!
//! A known leader proves too little: an observer may follow a voter that has lost its quorum, a hung peer keeps its connection open, and a
//! restarted member may be far behind. All waiting words share one read.

use concur_node::LocalReplica;
use concur_tree::Tree;
use concur_zookeeper::ConnectionId;
use std::time::Duration;

/// The tag of the read. The server numbers its proposals from 0.
pub(crate) const PROBE_TAG: u64 = u64::MAX;
/// Monitoring tools give up after a few seconds, whatever the election timeout is.
const TIMEOUT_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct QuorumProbe {
    /// At most one word for each connection.
    words: Vec<(ConnectionId, [u8; 4])>,
    is_inflight: bool,
}

impl QuorumProbe {
    pub(crate) fn hold_word(&mut self, id: ConnectionId, word: [u8; 4], local: &mut LocalReplica<Tree>) {
        self.words.push((id, word));
        if !std::mem::replace(&mut self.is_inflight, true) {
            let config = &local.replica().settings().config;
            // Without a leader, the wait only bridges a change of epoch.
            let timeout = if local.leader().is_some() { config.election } else { 2 * config.heartbeat };
            local.probe_quorum_for_tasks(PROBE_TAG, timeout.min(TIMEOUT_MAX));
        }
    }

    /// Records the response to the read.
    pub(crate) fn finish(&mut self) {
        self.is_inflight = false;
    }

    /// Takes the words, once the read has finished or `has_quorum` makes it unnecessary.
    pub(crate) fn release_words(&mut self, has_quorum: bool) -> Vec<(ConnectionId, [u8; 4])> {
        if has_quorum || !self.is_inflight { std::mem::take(&mut self.words) } else { Vec::new() }
    }
}
