//! The *tie-break*: a group with four equal voters continues with two of them, once its *arbiter* has granted that pair the epoch.
//!
//! The replica knows neither regions nor the directory. It reports a [`Tie`] while it has no leader, and its driver may respond with
//! [`Event::TieBreak`](crate::Event::TieBreak). `tie_break` in `concur-directory` explains who asks, and who grants.
//!
//! For example, a1 and a2 are in one region, b1 and b2 are in the other, and b1 leads epoch 7. Then b1 and b2 fall silent.
//!
//! 1. a1 and a2 have two votes of four, and elect nobody. After three election timeouts they report a tie.
//! 2. The arbiter grants epoch 7 to a1 and a2. Each now gives these two the weight 3 and the others 2, so the pair has 6 of 10.
//! 3. Their next ordinary election succeeds. Every acknowledged write reached three voters, so the pair has it, and the election keeps it.
//! 4. The leader a1 ends the epoch by demoting b2. In epoch 8 the pair is a majority of three, and needs no grant, even after a restart.
//! 5. b1 and b2 return and catch up, and the [failback](super::failback) promotes b2. Epoch 9 has four voters and an unused tie-break.
//!
//! **Why this is safe.** Under the weights 3, 3, 2 and 2, the quorums are exactly the majorities and the granted pair. The arbiter grants
//! an epoch at most once. So every quorum that any member ever counts in the epoch belongs to one fixed weighted system, which every
//! protocol with a leader supports. A member that has not learned the grant, or has forgotten it in a restart, merely recognises fewer
//! quorums. So does a protocol that has copied its quorums at its start. Nothing is stored, and no clock is trusted: the timeouts decide
//! only when to ask.
//!
//! **Why the epoch must end.** The other pair cannot be granted this epoch, so the group cannot survive the opposite failure in it.
//!
//! **Why stalls add up.** A bad link may stop the group for most of the time, and yet never for the whole wait. See [`Stalls`].
//!
//! The weights are only in the protocol and in [`Settings::config`](crate::Settings::config). The configuration stays unweighted, so
//! the next epoch does not inherit them.

use super::preferred_leader::preference_rank;
use super::stalls::Stalls;
use super::{ChangeComponents, Membership};
use crate::api::{Output, Tie};
use crate::context::Context;
use crate::peers::{Peer, Peers};
use crate::replication::Replication;
use crate::sleep::Sleep;
use concur_base::{CommitPath, Config, Epoch, Mark, Phase, QuorumRule, QuorumSystem, ReplicaId, ReplicaSet, Strategy, Ticket, Time};
use concur_network::Body;
use concur_peers::{Change, ChangeError, Configuration, SAFE_DEFAULTS_LEVEL};
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

/// With other numbers of voters, the weights would create other quorums than the pair.
const VOTER_COUNT: usize = 4;
const PAIR_WEIGHT: u64 = 3;
const OTHER_WEIGHT: u64 = 2;

/// The number of election timeouts without a leader from which a tie is reported. An ordinary election takes fewer.
const TIE_ELECTIONS_MIN: u32 = 3;
/// The count stops here, so that a lasting tie stops waking the driver.
const TIE_ELECTIONS_MAX: u32 = 12;
/// A voter without a leader campaigns at least every two election timeouts, so a longer silence means that it is gone.
const SILENCE_ELECTIONS: f64 = 2.5;
/// A replica looks for a tie at least once per election timeout. After a gap of this many, its own process was paused.
const PAUSE_ELECTIONS: u32 = 2;
/// A log that has not synced for this many election timeouts cannot vote.
const LOG_STALL_ELECTIONS: u32 = 2;

/// A replica's volatile state of the tie-break.
#[derive(Debug, Default)]
pub(crate) struct TieBreak {
    pub(crate) tie: Option<Tie>,
    pub(crate) granted_pair: Option<ReplicaSet>,
    observed_at: Option<Time>,
    /// The last contact with a leader or a relay, or else the first observation.
    leaderless_since: Time,
    /// A ticket for which a message waits, and since when.
    awaited_sync: Option<(Ticket, Time)>,
    roll_call: Option<RollCall>,
    /// The only part that can outlast an epoch.
    stalls: Stalls,
}

/// The voters that have acknowledged the log of a leader that knows of the grant.
#[derive(Debug)]
struct RollCall {
    ballot: u64,
    started_at: Time,
    acknowledged_by: ReplicaSet,
}

impl TieBreak {
    /// Updates the reported tie. Call it with every housekeeping, also during sleep.
    pub(crate) fn observe(&mut self, peers: &Peers, sleep: &Sleep, replication: &Replication, cx: &Context) {
        if cx.settings.configuration.arbiter.is_none() {
            return;
        }

        // A process that was paused has not listened, so the silence says nothing about the others.
        let election = cx.settings.config.election;
        let has_listened = self.observed_at.replace(cx.now).is_some_and(|at| cx.now.since(at) <= election * PAUSE_ELECTIONS);
        let may_ask = cx.lifecycle.is_voter() && !cx.is_stopping && self.granted_pair.is_none() && has_tie_break(cx);
        let contact = if has_listened && may_ask { last_leader_contact(peers, sleep, cx) } else { Some(cx.now) };
        self.leaderless_since = self.leaderless_since.max(contact.unwrap_or_default());

        // A grant is never revoked, so a pair that cannot vote must leave it to the other.
        let is_log_stalled = self.track_log(replication, cx);
        // Only a long wait shows that a log hangs, so a voter with a pending sync must not ask early.
        let earlier_stalls = self.stalls.observe(self.leaderless_since, election, cx.now);
        let earlier_stalls = if self.awaited_sync.is_none() { earlier_stalls } else { Duration::ZERO };
        let count_elections = |length: Duration| (length.div_duration_f64(election) as u32).min(TIE_ELECTIONS_MAX);
        let election_count = count_elections(cx.now.since(self.leaderless_since));
        let earlier_election_count = count_elections(earlier_stalls);
        if election_count.max(earlier_election_count) < TIE_ELECTIONS_MIN || is_log_stalled {
            self.tie = None;
            return;
        }

        // A neighbour that fell silent when this stall began may be its cause, and must not complete the pair.
        let heard_since = (cx.now - election.mul_f64(SILENCE_ELECTIONS)).max(self.leaderless_since + election / 2);
        let heard_voters = voters_heard_since(heard_since, peers, cx);
        let is_able = |id: &ReplicaId| *id == cx.me() || peers.get(*id).is_some_and(|peer| can_vote(*id, peer, cx));
        let able_voters = heard_voters.iter().filter(is_able).collect();
        self.tie = Some(Tie { epoch: cx.epoch(), election_count, earlier_election_count, heard_voters, able_voters });
    }

    /// Keeps the stalls only while the voters stay the same, because a demoted region has had more of them than the one that served.
    pub(super) fn leave_epoch(&mut self, previous: &Configuration, cx: &Context) {
        let configuration = &cx.settings.configuration;
        let has_same_voters = configuration.epoch.0 == previous.epoch.0 + 1 && configuration.voters() == previous.voters();
        let stalls = if has_same_voters { std::mem::take(&mut self.stalls) } else { Stalls::default() };
        *self = Self { stalls, ..Self::default() };
    }

    /// Makes the granted pair a quorum for the rest of the epoch, and returns whether it has. A grant for another epoch or from another
    /// arbiter is ignored.
    fn accept_grant(&mut self, epoch: Epoch, arbiter: Epoch, pair: ReplicaSet, cx: &mut Context) -> bool {
        let configuration = &cx.settings.configuration;
        let is_for_this_epoch = epoch == configuration.epoch && configuration.arbiter == Some(arbiter);
        let is_pair = pair.len() == 2 && pair.is_subset(configuration.voters());
        if self.granted_pair.is_some() || !is_for_this_epoch || !is_pair || !has_tie_break(cx) {
            return false;
        }
        let Some(quorums) = granted_quorums(pair, cx) else { return false };

        // A protocol that has not started yet takes the quorums from the settings.
        if let Some(protocol) = cx.lifecycle.protocol_mut() {
            protocol.set_quorums(quorums.clone());
        }
        cx.settings.config = Arc::new(Config { quorums, ..(*cx.settings.config).clone() });
        self.granted_pair = Some(pair);
        self.tie = None;
        true
    }

    /// Whether the log has kept a message waiting for too long.
    fn track_log(&mut self, replication: &Replication, cx: &Context) -> bool {
        let is_pending = |ticket: Ticket| ticket > replication.durable_ticket();
        if !self.awaited_sync.is_some_and(|(ticket, _)| is_pending(ticket)) {
            self.awaited_sync = replication.awaited_ticket().filter(|ticket| is_pending(*ticket)).map(|ticket| (ticket, cx.now));
        }
        self.awaited_sync.is_some_and(|(_, since)| cx.now.since(since) >= cx.settings.config.election * LOG_STALL_ELECTIONS)
    }

    /// The change with which this replica ends a granted epoch, once it leads and knows who is absent.
    fn ending_change(&mut self, pair: ReplicaSet, components: &ChangeComponents<'_>) -> Option<Change> {
        let (cx, peers) = (components.group.cx, components.group.peers);
        let protocol = cx.lifecycle.protocol()?;
        let inspection = protocol.inspect();
        if inspection.leader != Some(cx.me()) {
            return None;
        }

        self.roll_call.take_if(|roll_call| roll_call.ballot != inspection.ballot);
        let acknowledged_by = ReplicaSet::one(cx.me());
        let roll_call = self.roll_call.get_or_insert(RollCall { ballot: inspection.ballot, started_at: cx.now, acknowledged_by });
        // Every voter has all decisions of an epoch without any.
        if components.group.sequencer.applied_count() > 0 {
            roll_call.acknowledged_by = roll_call.acknowledged_by.union(protocol.up_to_date());
        }

        // A paused voter counts as caught up for several seconds, and one with a hung disk is still heard. If the next epoch relied on
        // either, it would begin with another tie.
        let heard_voters = voters_heard_since(roll_call.started_at, peers, cx);
        let present_voters = roll_call.acknowledged_by.intersection(heard_voters);
        let absent_voters = cx.settings.config.voters().minus(present_voters);
        if absent_voters.is_empty() {
            return Some(Change::Confirm);
        }
        if cx.now.since(roll_call.started_at) < cx.settings.config.election {
            return None;
        }

        // A protocol need not report acknowledgements, so the pair keeps its votes as long as another voter is absent.
        let leaves_majority = |id: &ReplicaId| heard_voters.without(*id).len() >= 2;
        let is_able = |id: ReplicaId| heard_voters.contains(id) && peers.get(id).is_some_and(|peer| can_vote(id, peer, cx));
        let usefulness = |id: &ReplicaId| (pair.contains(*id), is_able(*id), Reverse(preference_rank(*id, cx)), Reverse(*id));
        let id = absent_voters.iter().filter(leaves_majority).min_by_key(usefulness)?;
        Some(Change::Rebuild { id })
    }
}

impl Membership {
    /// Handles the arbiter's grant of an epoch to a pair.
    pub(crate) fn handle_grant(
        &mut self,
        epoch: Epoch,
        arbiter: Epoch,
        pair: ReplicaSet,
        peers: &Peers,
        cx: &mut Context,
        out: &mut Output,
    ) {
        if !self.tie_break.accept_grant(epoch, arbiter, pair, cx) {
            return;
        }
        out.trace_notes.push(("tie broken", None));

        let other_pair = cx.settings.config.voters().minus(pair);
        let is_planned = other_pair.iter().all(|id| peers.get(id).is_some_and(|peer| peer.has_announced_stop));
        if pair.contains(cx.me()) && !is_planned && self.failback.record_tie(cx) {
            out.trace_notes.push(("region relapsed", None));
        }
    }

    /// Ends an epoch whose tie was broken, if this replica leads.
    pub(super) fn end_granted_epoch(&mut self, pair: ReplicaSet, components: &mut ChangeComponents<'_>, out: &mut Output) {
        let Some(change) = self.tie_break.ending_change(pair, components) else { return };
        let trace_note = if change == Change::Confirm { "tie-break ended by a confirmation" } else { "tie-break ended by a demotion" };
        if self.propose_permitted_change(change, None, components, out).is_ok() {
            out.trace_notes.push((trace_note, None));
        }
    }
}

/// Tells the other members that this replica stops on request, if its absence could cause a tie.
pub(crate) fn announce_stop(cx: &Context, out: &mut Output) {
    let configuration = &cx.settings.configuration;
    if configuration.arbiter.is_some() && configuration.level >= SAFE_DEFAULTS_LEVEL {
        cx.send_body(cx.other_members(), true, Body::Stopping {}, out);
    }
}

/// Refuses a change that would silently take the tie-break from a group that has an arbiter.
pub(super) fn check_keeps_tie_break(next: &Configuration, next_strategy: &Strategy, cx: &Context) -> Result<(), ChangeError> {
    let had_plain_majorities = has_plain_majorities(&cx.settings.configuration, &cx.settings.strategy);
    if next.arbiter.is_none() || !had_plain_majorities || has_plain_majorities(next, next_strategy) {
        return Ok(());
    }
    let why = "`survive = \"either-region\"` needs a strategy with a leader, equal weights and majorities, so change `survive` first";
    Err(ChangeError::Sizes { voters: next.voters().len() as u64, why: why.into() })
}

/// Whether a grant could take effect in this epoch.
pub(super) fn has_tie_break(cx: &Context) -> bool {
    let configuration = &cx.settings.configuration;
    configuration.voters().len() == VOTER_COUNT && has_plain_majorities(configuration, &cx.settings.strategy)
}

/// Whether a leader commits through majorities of equal votes. Fast rounds need larger quorums than weights can express.
fn has_plain_majorities(configuration: &Configuration, strategy: &Strategy) -> bool {
    let commits_through_leader = strategy.traits.has_leader && strategy.traits.delay == CommitPath::Leader;
    // A learner's weight counts once it is promoted.
    let has_equal_weights = configuration.members.windows(2).all(|members| members[0].weight == members[1].weight);
    commits_through_leader && has_equal_weights && configuration.quorums(strategy).rule == QuorumRule::Majority
}

/// The majorities and the pair. `None` if the protocol would refuse to start with these weights.
fn granted_quorums(pair: ReplicaSet, cx: &Context) -> Option<QuorumSystem> {
    let mut weighted = (*cx.settings.configuration).clone();
    for member in &mut weighted.members {
        member.weight = if pair.contains(member.id) { PAIR_WEIGHT } else { OTHER_WEIGHT };
    }
    let is_supported = cx.settings.can_start_protocol(&weighted, &Mark::start(weighted.epoch), cx.now);
    is_supported.then(|| weighted.quorums(&cx.settings.strategy))
}

/// When this voter last had a leader that could commit, as far as it can tell.
fn last_leader_contact(peers: &Peers, sleep: &Sleep, cx: &Context) -> Option<Time> {
    if cx.relay.is_some() {
        return Some(cx.now);
    }
    // A sleeping protocol keeps its leader until its turn to wake, which may take seconds.
    if sleep.is_asleep() && !sleep.has_quorum(cx) {
        return None;
    }
    let leader = cx.inspect().leader?;
    if leader != cx.me() {
        return Some(peers.get(leader)?.last_contact);
    }

    // A leader steps down only an election timeout after it has lost its quorum.
    let config = &cx.settings.config;
    let contacts = config.others().iter().filter_map(|id| Some(peers.get(id)?.last_contact));
    contacts.filter(|at| config.quorums.is_quorum(Phase::Accept, voters_heard_since(*at, peers, cx))).max()
}

/// This replica, and the connected voters that have sent a message since this time.
fn voters_heard_since(since: Time, peers: &Peers, cx: &Context) -> ReplicaSet {
    let is_heard = |id: &ReplicaId| peers.get(*id).is_some_and(|peer| peer.is_presumed_up(cx) && peer.last_contact >= since);
    cx.settings.config.others().iter().filter(is_heard).collect::<ReplicaSet>().with(cx.me())
}

/// Whether a voter has reported that it durably holds this epoch, on the disk with which it may vote.
fn can_vote(id: ReplicaId, peer: &Peer, cx: &Context) -> bool {
    let holds_epoch = peer.durable_frontier.as_ref().is_some_and(|frontier| frontier.epoch == cx.epoch());
    holds_epoch && cx.settings.configuration.may_vote(id, peer.incarnation)
}
