//! Catch-up: replicas exchange their decided prefixes. A lagging replica requests the next slots, or fetches a snapshot from a peer that
//! has compacted them.

use super::log::Slots;
use crate::saturation::{CatchUpGate, response_allowance};
use concur_base::{Context, Instance, LaneId, Protocol, ReplicaId, ReplicaSet, Time, Value, wire_enum};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The catch-up messages. They state only permanent facts, since a quorum holds each decision durably, so none of them waits for a record.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum CatchUp {
    /// The sender knows every decision below `decided_below`, and knows of no slot from `known_below` on.
    Summary {
        /// The first slot whose decision the sender does not know.
        decided_below: u64,
        /// One past the highest slot known to the sender.
        known_below: u64,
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
        decided_below: u64,
    },
    /// The sender has compacted the requested slots; a snapshot covers everything below `below`.
    Compacted {
        /// The sender's first retained slot.
        below: u64,
    },
}

wire_enum!(CatchUp {
    0 => Summary { decided_below, known_below },
    1 => Request { from },
    2 => Decisions { first, values, decided_below },
    3 => Compacted { below },
});

/// The actions that a replica must take after a catch-up message.
#[derive(Debug, Default)]
pub(crate) struct CatchUpOutcome {
    /// Newly learned decisions, to deliver to execution and remove from the pending proposals.
    pub(crate) new_decisions: Vec<(u64, Arc<Value>)>,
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
    decided_below: u64,
    /// Ticks since the last message from the peer.
    ticks_since_contact: u32,
    /// Whether the connection to the peer is down.
    is_down: bool,
    catch_up_gate: CatchUpGate,
    /// For requests about one owner's slots, with a lane for each owner.
    owner_gate: CatchUpGate,
}

impl PeerTracker {
    pub(crate) fn new(others: ReplicaSet) -> Self {
        Self { peers: others.iter().map(|id| (id, Peer::default())).collect() }
    }

    /// Records that a message arrived from a peer.
    pub(crate) fn record_contact(&mut self, from: ReplicaId) {
        if let Some(peer) = self.peers.get_mut(&from) {
            (peer.ticks_since_contact, peer.is_down) = (0, false);
        }
    }

    /// Records that the connection to a peer went down or came back.
    pub(crate) fn set_down(&mut self, id: ReplicaId, is_down: bool) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.is_down = is_down;
        }
    }

    /// Advances every peer's count of ticks since contact by one tick.
    pub(crate) fn tick(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.ticks_since_contact = peer.ticks_since_contact.saturating_add(1));
    }

    /// Whether the peer was heard from within `ticks` and its connection has not gone down since.
    pub(crate) fn is_alive(&self, id: ReplicaId, ticks: u32) -> bool {
        self.peers.get(&id).is_some_and(|peer| !peer.is_down && peer.ticks_since_contact <= ticks)
    }

    /// Whether the connection to the peer is known to be down.
    pub(crate) fn is_down(&self, id: ReplicaId) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.is_down)
    }

    /// Whether every peer has reported a decided prefix of at least `decided_below`.
    pub(crate) fn have_all_decided_below(&self, decided_below: u64) -> bool {
        self.peers.values().all(|peer| peer.decided_below >= decided_below)
    }

    /// The shortest decided prefix among the peers selected by `is_included`.
    pub(crate) fn min_decided_below(&self, is_included: impl Fn(ReplicaId) -> bool) -> u64 {
        self.peers.iter().filter(|(id, _)| is_included(**id)).map(|(_, peer)| peer.decided_below).min().unwrap_or(u64::MAX)
    }

    /// The peers that have not reported a decided prefix of at least `decided_below`.
    pub(crate) fn lagging_peers(&self, decided_below: u64) -> ReplicaSet {
        self.peers.iter().filter(|(_, peer)| peer.decided_below < decided_below).map(|(&id, _)| id).collect()
    }

    /// The peers that have been unresponsive for at least `ticks`.
    pub(crate) fn unresponsive_peers(&self, ticks: u32) -> ReplicaSet {
        self.peers.iter().filter(|(_, peer)| peer.ticks_since_contact >= ticks).map(|(&id, _)| id).collect()
    }

    /// The best source of missing decisions among the peers ahead of `decided_below`: preferably connected, then furthest ahead.
    pub(crate) fn most_advanced_peer(&self, decided_below: u64) -> Option<ReplicaId> {
        let peers_ahead = self.peers.iter().filter(|(_, peer)| peer.decided_below > decided_below);
        peers_ahead.max_by_key(|(id, peer)| (!peer.is_down, peer.decided_below, std::cmp::Reverse(**id))).map(|(&id, _)| id)
    }

    /// Records a peer's request for an owner's slots from `slot` on. Returns whether their values can no longer be in transit.
    pub(crate) fn admit_owner_request(&mut self, from: ReplicaId, owner: ReplicaId, slot: u64, allowance: Duration, now: Time) -> bool {
        let first = Instance { lane: LaneId(owner.0), number: slot };
        self.peers.get_mut(&from).is_none_or(|peer| peer.owner_gate.admit(first, allowance, now))
    }

    /// Handles a catch-up message from a peer.
    pub(crate) fn handle_catch_up<P: Protocol>(
        &mut self,
        from: ReplicaId,
        message: CatchUp,
        slots: &mut Slots,
        cx: &Context<P>,
    ) -> CatchUpOutcome {
        let (bytes_max, is_backlogged) = (cx.config.message_bytes_max, cx.link_delays.backlogged_peers.contains(from));
        let mut outcome = CatchUpOutcome::default();
        let peer_decided_below = match &message {
            CatchUp::Summary { decided_below, .. } | CatchUp::Decisions { decided_below, .. } => *decided_below,
            CatchUp::Request { from } => *from,
            CatchUp::Compacted { below } => *below,
        };
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.decided_below = peer.decided_below.max(peer_decided_below);
        }
        let mut may_be_in_transit = |slot, allowance| {
            self.peers.get_mut(&from).is_some_and(|peer| !peer.catch_up_gate.admit(Instance::slot(slot), allowance, cx.now))
        };
        match message {
            CatchUp::Summary { decided_below, known_below } => {
                slots.observe_slots_below(known_below);
                if decided_below > slots.decided_below() {
                    outcome.response = Some(CatchUp::Request { from: slots.decided_below() });
                }
            }
            CatchUp::Request { from } if from < slots.base() => outcome.response = Some(CatchUp::Compacted { below: slots.base() }),
            // The queued data may hold the decisions. If not, the peer asks again.
            CatchUp::Request { .. } if is_backlogged => {}
            CatchUp::Request { from } => {
                let values = slots.decisions_from(from, bytes_max);
                let is_truncated = from.saturating_add(values.len() as u64) < slots.decided_below();
                let allowance = response_allowance(values.iter().map(Value::size_bytes).sum(), is_truncated, cx);
                if !may_be_in_transit(from, allowance) && !values.is_empty() {
                    outcome.response = Some(CatchUp::Decisions { first: from, values, decided_below: slots.decided_below() });
                }
            }
            CatchUp::Decisions { first, values, decided_below } => {
                let old_decided_below = slots.decided_below();
                // If the slot numbers would overflow, the message is malformed and its values are ignored.
                let values = if first.checked_add(values.len() as u64).is_some() { values } else { Vec::new() };
                for (value, slot) in values.into_iter().zip(first..) {
                    let value = Arc::new(value);
                    if slots.decide(slot, Arc::clone(&value)) {
                        outcome.new_decisions.push((slot, value));
                    }
                }
                slots.observe_slots_below(decided_below);
                // Request the next slots immediately as long as each response makes progress. Decisions are made and learned out of order,
                // so even a peer with a shorter prefix may know the next ones.
                if slots.decided_below() > old_decided_below && slots.known_below() > slots.decided_below() {
                    outcome.response = Some(CatchUp::Request { from: slots.decided_below() });
                }
            }
            CatchUp::Compacted { below } => {
                slots.observe_slots_below(below);
                outcome.fetch_below = Some(below).filter(|&below| below > slots.decided_below());
            }
        }
        outcome
    }
}
