//! The heartbeat tick: retransmission, catch-up, recovery of abandoned instances, and timeouts. The timer runs only while an instance is
//! undecided, a read is pending or a peer lags.

use super::BALLOT_ZERO;
use super::messages::{Message, Payload};
use super::state::{EPaxos, Peer, Stage, voted_value};
use crate::saturation::is_retransmit_due;
use concur_base::{Context, Instance, ReplicaId, ReplicaSet, Ticket};

/// The maximum number of concurrent recoveries at one replica.
const RECOVERIES_MAX: usize = 128;

impl EPaxos {
    /// Starts the heartbeat timer if it is stopped.
    pub(super) fn start_ticking(&mut self, cx: &mut Context<Self>) {
        if !self.is_ticking {
            self.is_ticking = true;
            cx.arm(super::Timer::Tick, cx.config.heartbeat);
        }
    }

    pub(super) fn tick(&mut self, cx: &mut Context<Self>) {
        self.is_ticking = false;
        if self.lane.is_none() {
            return;
        }
        self.peers.values_mut().for_each(|peer| peer.ticks_since_contact = peer.ticks_since_contact.saturating_add(1));
        self.retransmit(cx);
        self.reevaluate_blocked_recoveries(cx);
        self.watch_holes(cx);
        self.recover_stalled(cx);
        self.retry_reads(cx);
        self.catch_up(cx);
        self.fetch_snapshot(cx);
        self.update_pledge(cx);
        self.confirm_pledges();
        self.compact(cx);
        // The heartbeat is only a hint that prompts a lagging peer to request decisions, so it waits for no record.
        let heartbeat = Message::Heartbeat {
            committed_below: self.committed_below(),
            discarded_below: self.discarded_below(),
            floor: self.floor.clone(),
        };
        cx.send_after(Ticket(0), cx.config.others(), heartbeat);
        if self.is_busy() {
            self.start_ticking(cx);
        }
    }

    /// Whether a peer seems to be alive.
    pub(super) fn is_alive(&self, peer: &Peer, cx: &Context<Self>) -> bool {
        !peer.is_down && peer.ticks_since_contact <= self.election_ticks(cx)
    }

    fn is_busy(&self) -> bool {
        let committed_below = self.committed_below();
        let are_peers_in_sync = self.peers.values().all(|peer| peer.committed_below == committed_below);
        !(are_peers_in_sync
            && self.driven_instances.is_empty()
            && self.watched_instances.is_empty()
            && self.read_rounds.is_empty()
            && self.pending_fetch.is_none())
    }

    /// An election timeout, in ticks.
    pub(super) fn election_ticks(&self, cx: &Context<Self>) -> u32 {
        let ticks = cx.config.election.as_nanos() / cx.config.heartbeat.as_nanos().max(1);
        u32::try_from(ticks).unwrap_or(u32::MAX / 8).min(u32::MAX / 8)
    }

    /// Retransmits unanswered requests with backoff, and at most one message's worth of values per tick.
    fn retransmit(&mut self, cx: &mut Context<Self>) {
        let election_ticks = self.election_ticks(cx);
        let mut due_instances = Vec::new();
        let mut abandoned_instances = Vec::new();
        for (&instance, driven_instance) in &mut self.driven_instances {
            driven_instance.elapsed_ticks = driven_instance.elapsed_ticks.saturating_add(1);
            // An instance that is decided locally and waits only for the disk is never abandoned, however slow the disk is.
            if driven_instance.is_preempted
                && driven_instance.elapsed_ticks > election_ticks
                && driven_instance.stage != Stage::AwaitingDurability
            {
                abandoned_instances.push(instance);
            } else if is_retransmit_due(driven_instance.elapsed_ticks, 0) {
                due_instances.push((instance, driven_instance.elapsed_ticks));
            }
        }
        for instance in abandoned_instances {
            self.stop_driving(instance, cx);
        }
        let mut bytes = 0;
        for (instance, elapsed_ticks) in due_instances {
            let command = self.vote(instance).and_then(|vote| vote.command.as_ref());
            let is_due = is_retransmit_due(elapsed_ticks, command.map_or(0, |command| command.size_bytes()));
            if is_due && bytes <= cx.config.message_bytes_max {
                bytes += self.retransmit_instance(instance, cx);
            }
        }
    }

    /// Resends a request to the voters that have not responded. Returns the size of the values sent, in bytes.
    fn retransmit_instance(&mut self, instance: Instance, cx: &mut Context<Self>) -> usize {
        let (driven_instance, vote) = (&self.driven_instances[&instance], self.vote(instance).expect("a driven instance has a vote"));
        let (voters, me, ballot) = (cx.config.voters(), self.me, driven_instance.ballot);
        let bytes = vote.command.as_ref().map_or(1, |command| command.size_bytes());
        let missing_voters = match &driven_instance.stage {
            Stage::PreAccept { responders, .. } => {
                let missing_voters = voters.minus(*responders);
                let value = vote.command.clone().expect("a pre-accepted instance holds its command");
                cx.send(missing_voters, Message::PreAccept { instance, value, deps: vote.initial_deps.clone() });
                missing_voters
            }
            Stage::AwaitingDurability => {
                cx.send(ReplicaSet::one(me), Message::FastCommitDurable { instance });
                ReplicaSet::EMPTY
            }
            Stage::Recover(recovery) => {
                let missing_voters = voters.minus(recovery.reports.keys().copied().collect());
                cx.send(missing_voters.without(me), Message::Recover { instance, ballot });
                if let Some((value, initial_deps)) = recovery.unchanged_pre_accept() {
                    cx.send(
                        recovery.validation_recipients.minus(recovery.validation_responders),
                        Message::Validate { instance, ballot, value, initial_deps },
                    );
                }
                if missing_voters.contains(me) {
                    let report = super::recovery::recovery_report(vote);
                    cx.send(ReplicaSet::one(me), Message::RecoverOk { instance, ballot, report });
                }
                ReplicaSet::EMPTY
            }
            Stage::Accept { accepted_by } => {
                let missing_voters = voters.minus(*accepted_by);
                let payload = if vote.is_noop { Payload::Noop } else { Payload::Command(voted_value(vote)) };
                cx.send(missing_voters.without(me), Message::Accept { instance, ballot, payload, deps: vote.deps.clone() });
                if missing_voters.contains(me) {
                    cx.send(ReplicaSet::one(me), Message::AcceptOk { instance, ballot });
                }
                missing_voters
            }
        };
        bytes * missing_voters.without(me).len()
    }

    /// Ages the watched instances, requests their decisions, and recovers those that have timed out.
    fn recover_stalled(&mut self, cx: &mut Context<Self>) {
        let election_ticks = self.election_ticks(cx);
        // Recoveries that are blocked on other instances do not count, because those instances must be recovered concurrently.
        let active_recovery_count = self
            .driven_instances
            .values()
            .filter(|driven_instance| driven_instance.ballot > BALLOT_ZERO && !driven_instance.is_blocked())
            .count();
        let mut overdue_instances = Vec::new();
        let (me, voters, peers) = (self.me, &self.voters, &self.peers);
        for (&instance, watch) in &mut self.watched_instances {
            watch.elapsed_ticks = watch.elapsed_ticks.saturating_add(1);
            let coordinator = usize::from(instance.lane.0);
            let delay_ticks = *watch.extra_delay_ticks.get_or_insert_with(|| {
                let stagger = u64::from(election_ticks) * recovery_rank(voters, coordinator, me) / (2 * voters.len() as u64);
                let backoff = u64::from(election_ticks.max(1)) << watch.attempt_count.min(5);
                (stagger + cx.rng.below(u64::from(election_ticks / 2) + 1) + cx.rng.below(backoff)) as u32
            });
            // Waits while the coordinator is alive, because a recovery would turn its command into a no-op.
            let is_alive = peers.get(&voters[coordinator]).is_some_and(|peer| !peer.is_down && peer.ticks_since_contact <= election_ticks);
            let wait_ticks = if is_alive { election_ticks } else { 0 };
            if watch.elapsed_ticks > wait_ticks.saturating_add(delay_ticks)
                && active_recovery_count + overdue_instances.len() < RECOVERIES_MAX
            {
                overdue_instances.push(instance);
            }
        }
        self.request_watched(cx);
        for instance in overdue_instances {
            self.start_recovery(instance, cx);
        }
    }
}

/// This replica's position in the recovery order for a coordinator's instances. The order staggers recoveries so that no two start at once.
fn recovery_rank(voters: &[ReplicaId], coordinator: usize, me: ReplicaId) -> u64 {
    let position = voters.iter().position(|&id| id == me).expect("only voters recover instances");
    ((position + voters.len() - coordinator) % voters.len()) as u64
}
