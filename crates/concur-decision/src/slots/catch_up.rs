//! Catch-up: replicas exchange their decided prefixes. A lagging replica requests the next slots, or fetches a snapshot from a peer that
//! has compacted them.

use super::log::Slots;
use concur_core::{ReplicaId, ReplicaSet, Value, wire_enum};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The catch-up messages. They state only permanent facts, since a quorum holds each decision durably, so none of them waits for a record.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum CatchUp {
    /// The sender knows every decision below `decided`, and knows of no slot from `known` on.
    Summary {
        /// The first slot whose decision the sender does not know.
        decided: u64,
        /// One past the highest slot known to the sender.
        known: u64,
    },
    /// Requests the decisions starting at a slot.
    Request {
        /// The first slot.
        from: u64,
    },
    /// The decisions of consecutive slots.
    Decisions {
        /// The first slot.
        first: u64,
        /// The values.
        values: Vec<Value>,
        /// The sender knows every decision below this slot.
        decided: u64,
    },
    /// The sender has compacted the requested slots; a snapshot covers everything below `below`.
    Compacted {
        /// The sender's first retained slot.
        below: u64,
    },
}

wire_enum!(CatchUp {
    0 => Summary { decided, known },
    1 => Request { from },
    2 => Decisions { first, values, decided },
    3 => Compacted { below },
});

/// The actions that a replica must take after a catch-up message.
#[derive(Debug, Default)]
pub(crate) struct CatchUpOutcome {
    /// Newly learned decisions, to deliver to execution and remove from the pending proposals.
    pub(crate) decided: Vec<(u64, Arc<Value>)>,
    /// The response to send.
    pub(crate) response: Option<CatchUp>,
    /// If set, the replica must fetch from the sender a snapshot that covers every slot below this one.
    pub(crate) fetch_below: Option<u64>,
}

/// Tracks the progress and liveness of the other voters.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(crate) struct PeerTracker {
    peers: BTreeMap<ReplicaId, Peer>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
struct Peer {
    decided: u64,
    /// Ticks since the last message from the peer.
    silent: u32,
    /// Whether the connection to the peer is down.
    down: bool,
}

impl PeerTracker {
    pub(crate) fn new(others: ReplicaSet) -> Self {
        Self { peers: others.iter().map(|id| (id, Peer::default())).collect() }
    }

    /// Records that a message arrived from a peer.
    pub(crate) fn record_contact(&mut self, from: ReplicaId) {
        if let Some(peer) = self.peers.get_mut(&from) {
            (peer.silent, peer.down) = (0, false);
        }
    }

    /// Records that the connection to a peer went down or came back.
    pub(crate) fn set_down(&mut self, id: ReplicaId, down: bool) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.down = down;
        }
    }

    /// Advances every peer's silence counter by one tick.
    pub(crate) fn tick(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.silent = peer.silent.saturating_add(1));
    }

    /// Whether the peer was heard from within `ticks` and its connection has not gone down since.
    pub(crate) fn is_alive(&self, id: ReplicaId, ticks: u32) -> bool {
        self.peers.get(&id).is_some_and(|peer| !peer.down && peer.silent <= ticks)
    }

    /// Whether the connection to the peer is known to be down.
    pub(crate) fn is_down(&self, id: ReplicaId) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.down)
    }

    /// Whether every peer has reported a decided prefix of at least `decided`.
    pub(crate) fn all_decided_to(&self, decided: u64) -> bool {
        self.peers.values().all(|peer| peer.decided >= decided)
    }

    /// The shortest decided prefix among the peers selected by `include`.
    pub(crate) fn min_decided(&self, include: impl Fn(ReplicaId) -> bool) -> u64 {
        self.peers.iter().filter(|(id, _)| include(**id)).map(|(_, peer)| peer.decided).min().unwrap_or(u64::MAX)
    }

    /// The peers that have not reported a decided prefix of at least `decided`.
    pub(crate) fn lagging(&self, decided: u64) -> ReplicaSet {
        self.peers.iter().filter(|(_, peer)| peer.decided < decided).map(|(&id, _)| id).collect()
    }

    /// The peers that have been silent for at least `ticks`.
    pub(crate) fn silent(&self, ticks: u32) -> ReplicaSet {
        self.peers.iter().filter(|(_, peer)| peer.silent >= ticks).map(|(&id, _)| id).collect()
    }

    /// The best source of missing decisions among the peers ahead of `decided`: preferably connected, then furthest ahead.
    pub(crate) fn most_advanced(&self, decided: u64) -> Option<ReplicaId> {
        let ahead = self.peers.iter().filter(|(_, peer)| peer.decided > decided);
        ahead.max_by_key(|(id, peer)| (!peer.down, peer.decided, std::cmp::Reverse(**id))).map(|(&id, _)| id)
    }

    /// Handles a catch-up message from a peer.
    pub(crate) fn handle_catch_up(&mut self, from: ReplicaId, message: CatchUp, slots: &mut Slots, bytes_max: usize) -> CatchUpOutcome {
        let mut outcome = CatchUpOutcome::default();
        let peer_decided = match &message {
            CatchUp::Summary { decided, .. } | CatchUp::Decisions { decided, .. } => *decided,
            CatchUp::Request { from } => *from,
            CatchUp::Compacted { below } => *below,
        };
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.decided = peer.decided.max(peer_decided);
        }
        match message {
            CatchUp::Summary { decided, known } => {
                slots.observe_slots_below(known);
                if decided > slots.decided() {
                    outcome.response = Some(CatchUp::Request { from: slots.decided() });
                }
            }
            CatchUp::Request { from } if from < slots.base() => outcome.response = Some(CatchUp::Compacted { below: slots.base() }),
            CatchUp::Request { from } => {
                let values = slots.decided_from(from, bytes_max);
                if !values.is_empty() {
                    outcome.response = Some(CatchUp::Decisions { first: from, values, decided: slots.decided() });
                }
            }
            CatchUp::Decisions { first, values, decided } => {
                let before = slots.decided();
                // If the slot numbers would overflow, the message is malformed and its values are ignored.
                let values = if first.checked_add(values.len() as u64).is_some() { values } else { Vec::new() };
                for (value, slot) in values.into_iter().zip(first..) {
                    let value = Arc::new(value);
                    if slots.decide(slot, Arc::clone(&value)) {
                        outcome.decided.push((slot, value));
                    }
                }
                slots.observe_slots_below(decided);
                // Request the next slots immediately as long as each response makes progress. Decisions are made and learned out of order,
                // so even a peer with a shorter prefix may know the next ones.
                if slots.decided() > before && slots.known() > slots.decided() {
                    outcome.response = Some(CatchUp::Request { from: slots.decided() });
                }
            }
            CatchUp::Compacted { below } => {
                slots.observe_slots_below(below);
                outcome.fetch_below = Some(below).filter(|&below| below > slots.decided());
            }
        }
        outcome
    }
}
