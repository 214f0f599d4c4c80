//! The progress of a node's scrubs.

use crate::groups::control::StopReply;
use concur_base::GroupId;
use std::collections::BTreeSet;
use std::time::Instant;

/// The running scrub, and the requests for the next.
#[derive(Default)]
pub(in crate::driver) struct Scrubs {
    pub(super) running: Option<Scrub>,
    pub(super) requests: Vec<StopReply>,
    /// The groups that have not responded to their last `Flush` notice.
    pub(super) unflushed_groups: BTreeSet<GroupId>,
    /// Whether the engine has yet to report on its last scrub.
    pub(super) is_engine_busy: bool,
}

pub(super) struct Scrub {
    pub(super) replies: Vec<StopReply>,
    pub(super) phase: Phase,
    pub(super) started_at: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    FlushingGroups,
    RewritingEngine,
    ReplacingSegments { copied_bytes: u64 },
}

impl Scrubs {
    pub(super) fn request(&mut self, reply: StopReply) {
        self.requests.retain(|reply| !reply.is_closed());
        self.requests.push(reply);
    }

    pub(super) fn handle_group_flushed(&mut self, id: GroupId) {
        self.unflushed_groups.remove(&id);
    }

    pub(super) fn phase(&self) -> Option<Phase> {
        self.running.as_ref().map(|scrub| scrub.phase)
    }

    pub(super) fn set_phase(&mut self, phase: Phase) {
        self.running.iter_mut().for_each(|scrub| scrub.phase = phase);
    }
}
