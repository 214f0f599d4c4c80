//! `Peers` tracks the liveness and the progress of the other members, and reports this replica's progress to them.

pub(crate) mod group_view;
pub(crate) mod progress;
mod progress_history;

use crate::context::Context;
use concur_base::{Epoch, Frontier, Health, Instance, ReplicaId, ReplicaSet, Time};
use progress_history::ProgressHistory;
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of heartbeats after which a replica repeats an unchanged progress report.
const PROGRESS_REPEAT_HEARTBEATS: u32 = 16;
/// The minimum number of heartbeats between two reports of changed progress.
const PROGRESS_MIN_HEARTBEATS: u32 = 2;
/// In a partial order, truncation does not wait for an absent voter that lags by more than this: it will install a snapshot.
pub(crate) const LAG_INSTANCES_MAX: u64 = 16_384;

/// The known state of the other members, and of this replica's reports to them.
#[derive(Debug)]
pub(crate) struct Peers {
    by_id: BTreeMap<ReplicaId, Peer>,
    recent_progress: RecentProgress,
    progress_history: ProgressHistory,
    /// The last reported progress. It is repeated at `next_report_at` even if unchanged, because messages get lost and peers restart.
    reported_progress: Frontier,
    /// Whether this replica was far behind at its last progress report.
    was_lagging: bool,
    next_report_at: Time,
}

/// A replica's knowledge of another member.
#[derive(Debug, Default)]
pub(crate) struct Peer {
    /// The member's last reported applied frontier.
    pub(crate) applied_frontier: Option<Frontier>,
    /// The member's last reported durable frontier.
    pub(crate) durable_frontier: Option<Frontier>,
    /// When its last progress report arrived.
    pub(crate) reported_at: Time,
    /// That report lacked a decision that this replica had applied an election timeout earlier.
    pub(crate) is_late: bool,
    /// The incarnation of its disk; 0 until reported.
    pub(crate) incarnation: u64,
    /// When its last message arrived.
    pub(crate) last_contact: Time,
    /// The connection broke after its last message.
    pub(crate) is_down: bool,
    /// It has announced that it stops, and has not connected since.
    pub(crate) has_announced_stop: bool,
    /// Its node fell silent while this replica slept.
    is_silent: bool,
    /// It last reported that its state is not durable or not verified.
    has_no_durable_state: bool,
    /// The earliest time at which it may be sent another direct progress report.
    next_report_at: Time,
    /// The highest feature level that its release is known to support.
    pub(crate) feature_level_max: u32,
}

/// The group's applied count, sampled at the last two election timeouts.
#[derive(Debug)]
struct RecentProgress {
    sampled_at: Time,
    latest_count: u64,
    previous_count: u64,
}

impl Peers {
    pub(crate) fn new(cx: &Context) -> Self {
        Self {
            by_id: cx.other_members().iter().map(|id| (id, Peer::new(cx.now))).collect(),
            recent_progress: RecentProgress::new(cx.now),
            progress_history: ProgressHistory::default(),
            reported_progress: Frontier::start(cx.epoch()),
            was_lagging: false,
            next_report_at: cx.now,
        }
    }

    /// Adopts the members of a new epoch.
    pub(crate) fn reset_for_epoch(&mut self, cx: &Context) {
        self.recent_progress = RecentProgress::new(cx.now);
        self.progress_history = ProgressHistory::of_new_epoch(cx.now);
        let members = cx.settings.configuration.replica_ids();
        self.by_id.retain(|id, _| members.contains(*id));
        for id in cx.other_members().iter() {
            self.by_id.entry(id).or_insert_with(|| Peer::new(cx.now));
        }
    }

    pub(crate) fn get(&self, id: ReplicaId) -> Option<&Peer> {
        self.by_id.get(&id)
    }

    /// Records that a message from a member arrived.
    pub(crate) fn record_contact(&mut self, from: ReplicaId, cx: &Context) {
        if cx.other_members().contains(from) {
            let peer = self.by_id.entry(from).or_default();
            peer.last_contact = cx.now;
            peer.is_down = false;
            peer.is_silent = false;
        }
    }

    /// Treats a sleeping member as heard, because its node is.
    pub(crate) fn presume_contact(&mut self, members: ReplicaSet, now: Time) {
        for (_, peer) in self.by_id.iter_mut().filter(|(id, _)| members.contains(**id)) {
            (peer.last_contact, peer.is_silent) = (now, false);
        }
    }

    /// Withdraws that presumption for the last election timeout.
    pub(crate) fn record_silence(&mut self, members: ReplicaSet, cx: &Context) {
        for (_, peer) in self.by_id.iter_mut().filter(|(id, _)| members.contains(**id)) {
            (peer.last_contact, peer.is_silent) = (peer.last_contact.min(cx.now - cx.settings.config.election), true);
        }
    }

    /// Records a change of the connection to a member.
    pub(crate) fn record_health(&mut self, id: ReplicaId, health: Health) {
        if let Some(peer) = self.by_id.get_mut(&id) {
            peer.is_down = health == Health::Down;
            peer.has_announced_stop &= peer.is_down;
        }
    }

    pub(crate) fn record_announced_stop(&mut self, id: ReplicaId) {
        if let Some(peer) = self.by_id.get_mut(&id) {
            peer.has_announced_stop = true;
        }
    }

    /// Records the highest feature level that a member's release supports.
    pub(crate) fn record_level(&mut self, id: ReplicaId, level: u32) {
        if let Some(peer) = self.by_id.get_mut(&id) {
            peer.feature_level_max = level;
        }
    }

    /// Those of `members` that seem to be up, or all of them if none does.
    pub(crate) fn live_members_or_all(&self, members: ReplicaSet, cx: &Context) -> ReplicaSet {
        let live_members: ReplicaSet = members.iter().filter(|&id| self.get(id).is_some_and(|peer| peer.is_presumed_up(cx))).collect();
        if live_members.is_empty() { members } else { live_members }
    }

    /// The members that have sent nothing for an election timeout beyond the longest interval between progress reports. Their connections
    /// may still be open.
    pub(crate) fn unresponsive_members(&self, cx: &Context) -> ReplicaSet {
        let config = &cx.settings.config;
        let contact_timeout = config.heartbeat * (PROGRESS_REPEAT_HEARTBEATS + PROGRESS_MIN_HEARTBEATS) + config.election;
        self.by_id
            .iter()
            .filter(|(_, peer)| peer.is_silent || cx.now.since(peer.last_contact) > contact_timeout)
            .map(|(&id, _)| id)
            .collect()
    }

    /// The voters that are known to have entered this epoch.
    pub(crate) fn voters_in_epoch(&self, cx: &Context) -> ReplicaSet {
        let is_in_epoch = |id: &ReplicaId| {
            let applied_frontier = self.get(*id).and_then(|peer| peer.applied_frontier.as_ref());
            applied_frontier.is_some_and(|applied_frontier| applied_frontier.epoch == cx.epoch())
        };
        cx.settings.config.others().iter().filter(is_in_epoch).collect()
    }

    /// Whether some member is known to have applied this instance.
    pub(crate) fn has_any_applied(&self, epoch: Epoch, instance: Instance) -> bool {
        let mut reported_frontiers = self.by_id.values().filter_map(|peer| peer.applied_frontier.as_ref());
        reported_frontiers.any(|applied_frontier| applied_frontier.epoch == epoch && applied_frontier.contains(instance))
    }

    /// The members whose durable state is in `epoch` or a later one.
    pub(crate) fn members_durable_in_epoch(&self, epoch: Epoch) -> ReplicaSet {
        let has_entered = |peer: &Peer| peer.durable_frontier.as_ref().is_some_and(|durable_frontier| durable_frontier.epoch >= epoch);
        self.by_id.iter().filter(|(_, peer)| has_entered(peer)).map(|(&id, _)| id).collect()
    }

    /// The delay before this replica makes a proposal that any voter could make: one election timeout per live voter with a lower id.
    pub(crate) fn stagger_delay(&self, cx: &Context) -> Duration {
        let config = &cx.settings.config;
        let preceding_voter_count =
            config.others().iter().filter(|&id| id < config.me && self.get(id).is_some_and(|peer| !peer.is_down)).count();
        config.election * u32::try_from(preceding_voter_count).unwrap_or(u32::MAX)
    }
}

impl Peer {
    /// Creates the record of a member that has not reported yet. `now` counts as its last contact.
    fn new(now: Time) -> Self {
        Self { last_contact: now, ..Self::default() }
    }

    /// Whether the member is connected and has sent a message recently.
    pub(crate) fn is_presumed_up(&self, cx: &Context) -> bool {
        !self.is_down && !self.is_silent && cx.now.since(self.last_contact) < liveness_timeout(cx)
    }
}

impl RecentProgress {
    /// Creates a record without samples.
    fn new(sampled_at: Time) -> Self {
        Self { sampled_at, latest_count: u64::MAX, previous_count: u64::MAX }
    }
}

/// The time without a message after which a member is presumed down. Members report their progress more often than this.
pub(crate) fn liveness_timeout(cx: &Context) -> std::time::Duration {
    cx.settings.config.election * 4 + cx.settings.config.heartbeat * 2 * PROGRESS_REPEAT_HEARTBEATS
}
