//! The queries and controls that a driver uses between steps.

use super::Replica;
use crate::api::{Divergence, LocalReadCounts, MemberState, Settings, Status, WriteBatch};
use crate::applied_state::current_stamp;
use crate::group_time::MeasuredSkip;
use crate::storage::truncation::needed_retention;
use crate::stored_state::MachineStoredState;
use bytes::Bytes;
use concur_base::{Change, DetailedInspection, Inspection, Loader, Mark, Pieces, Records, ReplicaSet, StateMachine, StoredState, Wire};
use concur_execution::{Level, Stamp};
use std::sync::Arc;

impl<M: StateMachine> Replica<M> {
    /// This replica's status.
    pub fn status(&self) -> Status {
        Status {
            protocol: self.cx.inspect(),
            applied_frontier: self.state.sequencer.frontier(),
            durable_frontier: self.storage.durable_frontier().clone(),
            peers: self.peers.view(&self.state.sequencer, &self.cx).peer_status(),
            pending_command_count: self.proposer.pending_command_count(),
            batches_in_flight: self.proposer.batches_in_flight(),
            load: self.proposer.load_status(self.cx.now),
            unapplied_count: self.state.sequencer.waiting_count() + self.applier.delayed_decisions.len(),
            is_fetching_snapshot: self.snapshots.receiver.is_active(),
            configuration: self.cx.settings.configuration.clone(),
            role: self.cx.member_state(),
            feed_source: self.feeds.receiver.source(),
            relay: self.cx.relay,
            slow_members: self.slow_members.flagged().collect(),
            region_faults: self.cx.region_faults(),
            divergence: self.cx.divergence,
            digest_comparison_count: self.divergence_detector.comparison_count,
            pending_change: self.proposer.pending_change(),
            pending_leader_transfer: self
                .membership
                .pending_leader_transfer(self.peers.view(&self.state.sequencer, &self.cx), &self.proposer),
            is_chosen_leader: self.membership.is_chosen_leader(&self.cx),
            epoch_change_duration: self.membership.epoch_change_duration(),
        }
    }

    /// The protocol's view of its state; empty if the replica is not a voter.
    pub fn inspect(&self) -> Inspection {
        self.cx.inspect()
    }

    /// The protocol's uncommitted entries and election timer, for a recorded simulation; empty if the replica is not a voter.
    pub fn inspect_in_detail(&self) -> DetailedInspection {
        let mut inspection = self.cx.lifecycle.protocol().map(|protocol| protocol.inspect_in_detail()).unwrap_or_default();
        // The protocol's clock stands still while the replica sleeps.
        let running_deadline = inspection.election_deadline.filter(|_| !self.sleep.is_paused());
        inspection.election_deadline = running_deadline.map(|at| at + self.cx.paused_for);
        inspection
    }

    /// The number of uncommitted batches in the lane that has the most. [`Settings::batches_in_flight_max`] limits it.
    pub fn fullest_lane_batch_count(&self) -> usize {
        self.proposer.fullest_lane_batch_count()
    }

    /// Whether this replica was removed, and its node has been added again under another replica id. The driver must drop its messages:
    /// peers would take its progress for the new member's, and promote a replica that is about to stop.
    pub fn is_superseded(&self, node_name: &str) -> bool {
        let configuration = &self.cx.settings.configuration;
        configuration.member(self.cx.me()).is_none() && configuration.member_by_name(node_name).is_some()
    }

    /// This replica's state as a member of the group.
    pub fn role(&self) -> MemberState {
        self.cx.member_state()
    }

    /// Whether this replica knows that it is no longer a member. It rejects all requests.
    pub fn is_removed(&self) -> bool {
        self.cx.is_removed()
    }

    /// This replica's state as a member of the group.
    pub fn member_state(&self) -> crate::MemberState {
        self.cx.member_state()
    }

    /// The replica's settings.
    pub fn settings(&self) -> &Settings {
        &self.cx.settings
    }

    /// The term to report to clients.
    pub fn term(&self) -> u64 {
        self.membership.terms.current_term(&self.cx)
    }

    /// The number of uncommitted batches from this replica's clients.
    pub fn batches_in_flight(&self) -> usize {
        self.proposer.batches_in_flight()
    }

    /// Replaces [`Settings::preferred_leaders`] and [`Settings::share`].
    pub fn set_policy(&mut self, preferred_leaders: Vec<String>, share: u32) {
        (self.cx.settings.preferred_leaders, self.cx.settings.share) = (preferred_leaders, share);
    }

    /// Limits the number of uncommitted normal commands, so that other groups get their share of the driver's thread.
    pub fn limit_commands_in_flight(&mut self, commands_max: Option<usize>) {
        self.proposer.limit_commands_in_flight(commands_max);
    }

    /// Whether serializable reads are held, because the replica has just started and is probing for a quorum or catching up.
    pub fn is_holding_reads(&self) -> bool {
        self.reads.is_holding_reads(&self.cx)
    }

    /// How the strong reads were served while the group had local reads.
    pub fn local_read_counts(&self) -> LocalReadCounts {
        self.reads.local_read_counts()
    }

    /// How long each decision of this epoch waits before it is applied; zero unless the group has local reads.
    pub fn decision_delay(&self) -> std::time::Duration {
        self.cx.decision_delay()
    }

    /// The group time that no tick has counted yet. The driver should keep it across a crash, but need not sync it.
    pub fn measured_skip(&self) -> Option<MeasuredSkip> {
        self.group_time.measured_skip(&self.state, &self.cx)
    }

    /// Passes a [`measured_skip`](Self::measured_skip) of an earlier run to a replica that has just started.
    pub fn recover_skip(&mut self, skip: Option<MeasuredSkip>) {
        self.group_time.recovered_skip = skip;
    }

    /// Whether this replica proposed the last time tick, so that it is the first to see a deadline pass.
    pub fn is_tick_proposer(&self) -> bool {
        self.group_time.is_tick_proposer(&self.cx)
    }

    /// The last ticket for which a message waits. The driver may delay the sync of later records, such as those of decisions.
    pub fn awaited_ticket(&self) -> Option<concur_base::Ticket> {
        self.replication.awaited_ticket()
    }

    /// Whether the protocol waits until the engine has stored the applied state.
    pub fn is_awaiting_engine(&self) -> bool {
        self.relay.is_awaiting_engine()
    }

    /// The members that have sent nothing for an election timeout beyond the longest interval between progress reports. Their connections
    /// may still be open.
    pub fn unresponsive_members(&self) -> ReplicaSet {
        self.peers.unresponsive_members(&self.cx)
    }

    /// Whether this replica was removed and is no longer needed: a quorum of the remaining voters has stored the current epoch. Until then
    /// it may be the only member that knows of the decision.
    pub fn can_exit_after_removal(&self) -> bool {
        let configuration = &self.cx.settings.configuration;
        let members_in_epoch = || self.peers.members_durable_in_epoch(configuration.epoch);
        let is_stored = || configuration.quorum_error(&self.cx.settings.strategy, members_in_epoch()).is_none();
        self.cx.is_evicted || (self.cx.is_removed() && is_stored())
    }

    /// The tie for which the driver should ask the arbiter, if there is one.
    pub fn tie(&self) -> Option<crate::Tie> {
        self.membership.tie_break.tie
    }

    /// The pair to which the arbiter has granted this epoch, if this replica knows of one.
    pub fn granted_pair(&self) -> Option<ReplicaSet> {
        self.membership.tie_break.granted_pair
    }

    /// Reports that another initial member has derived a different cluster id. The voters then agree on one configuration.
    pub fn confirm_configuration(&mut self) {
        self.membership.request_confirmation();
    }
}

/// The applied state.
impl<M: StateMachine> Replica<M> {
    /// The state machine, for reads that the replica has allowed.
    pub fn machine(&self) -> &M {
        &self.state.machine
    }

    /// Whether the replica has a state. A joining member has none until its first snapshot.
    pub fn has_state(&self) -> bool {
        !self.cx.lifecycle.is_empty()
    }

    /// Whether this replica's state differs from the majority's. It rejects reads and commands, and the driver must not serve its state.
    pub fn is_diverged(&self) -> bool {
        self.cx.is_diverged()
    }

    /// The members whose states differ.
    pub fn divergence(&self) -> Divergence {
        self.cx.divergence
    }

    /// Whether a command is partly applied. Until it is complete, the driver must not read the [state machine](Self::machine) for clients.
    pub fn is_applying(&self) -> bool {
        self.applier.is_applying()
    }

    /// The applied position.
    pub fn mark(&self) -> Mark<Bytes> {
        self.state.sequencer.mark()
    }

    /// The encoded mark, and all state entries at that mark in the engine's form.
    pub fn snapshot(&self) -> (Bytes, Vec<(Bytes, Bytes)>) {
        (self.state.sequencer.mark().to_bytes(), self.state.entries(&self.cx))
    }

    pub(crate) fn applied_table(&self) -> &concur_execution::AppliedTable {
        &self.state.applied_table
    }

    /// The stamp for a reply that touches no state.
    pub fn current_stamp(&self) -> Stamp {
        current_stamp(Level::Eventual, &self.state.sequencer, &self.cx)
    }

    /// A hash of the applied state and of the table of applied batches. Replicas with equal frontiers have equal digests.
    pub fn digest(&self) -> u64 {
        self.state.machine.digest().rotate_left(1) ^ self.state.applied_table.digest()
    }
}

/// The log and the engine.
impl<M: StateMachine> Replica<M> {
    /// The protocol records that recovery still needs. Once they are written as a checkpoint, the log before it can be truncated.
    pub fn checkpoint(&self) -> Vec<Bytes> {
        self.checkpoint_lazily().collect()
    }

    /// Like [`checkpoint`](Self::checkpoint), but encodes the records lazily.
    pub fn checkpoint_lazily(&self) -> Records {
        Box::new(self.checkpoint_in_pieces().map(Pieces::into_bytes))
    }

    /// Like [`checkpoint_lazily`](Self::checkpoint_lazily), but the records share their large payloads.
    pub fn checkpoint_in_pieces(&self) -> Box<dyn Iterator<Item = Pieces>> {
        self.cx.lifecycle.records()
    }

    /// Whether the engine may use the packed format for this replica's state.
    pub fn can_use_packed_format(&self) -> bool {
        self.has_state() && self.cx.settings.configuration.level >= concur_peers::PACKED_FORMAT_LEVEL
    }

    /// Gives the state machine read access to its stored state. Call it after each [snapshot install](crate::Output::installed_snapshot).
    pub fn attach_stored_state(&mut self, state: Arc<dyn StoredState>) {
        self.state.machine.stored_in(Arc::new(MachineStoredState(state)));
    }

    /// See [`StateMachine::index_changes`]. Call it after the writes of the last step.
    pub fn index_changes(&mut self) -> Vec<Change> {
        if self.storage.has_unflushed() { Vec::new() } else { self.state.machine.index_changes() }
    }

    /// Takes the changes that no step has emitted. Call it after the writes of the last step. If the machine [reports its full
    /// state](Self::reports_full_state), this scans the whole state, so wait until the engine has capacity.
    pub fn take_unflushed(&mut self) -> Option<WriteBatch> {
        let applied_bytes = self.feeds.sender.applied_bytes();
        (self.storage.has_unflushed() && !self.is_applying())
            .then(|| self.storage.build_write_batch(applied_bytes, &mut self.state, &self.cx))
    }

    /// Sets whether changes accumulate for longer before the engine gets them. Returns whether they do, so that the driver may skip
    /// [`take_unflushed`](Self::take_unflushed): they do not while progress depends on the engine.
    pub fn defer_writes(&mut self, should_defer: bool) -> bool {
        let is_deferring = should_defer && !self.relay.is_awaiting_engine();
        self.storage.set_deferring_writes(is_deferring);
        is_deferring
    }

    /// Whether the state machine reports its full state instead of incremental changes.
    pub fn reports_full_state(&self) -> bool {
        self.storage.reports_full_state()
    }

    /// Reports whether the engine is waiting for disk space. While it waits, this replica proposes no reconfiguration: a replica cannot
    /// vote in an epoch whose start is not durable, and members with the same data fill their disks at about the same time.
    pub fn set_engine_out_of_space(&mut self, is_out_of_space: bool) {
        self.storage.set_engine_out_of_space(is_out_of_space);
    }

    /// Reports whether this node rejects commands that need disk space, because its disk is full or has failed. The other members learn it.
    pub fn set_disk_full(&mut self, is_full: bool) {
        self.full_disks.set_own_full(is_full, self.cx.now);
    }

    /// The members whose disks are full or have failed.
    pub fn members_out_of_space(&self) -> ReplicaSet {
        self.full_disks.members(&self.cx)
    }

    /// Whether every available quorum includes another member with a full disk. The driver must then reject commands that need space.
    pub fn is_quorum_out_of_space(&self) -> bool {
        self.full_disks.is_quorum_out_of_space(&self.cx)
    }

    /// Reports whether the engine is still verifying its file. It cannot start an epoch meanwhile, so this replica proposes no
    /// reconfiguration, and does not count as caught up for another member's.
    pub fn set_engine_verifying(&mut self, is_verifying: bool) {
        if self.storage.is_engine_verifying() != is_verifying {
            self.storage.set_engine_verifying(is_verifying);
            self.peers.expedite_report(self.cx.now);
        }
    }
}

/// Memory.
impl<M: StateMachine> Replica<M> {
    /// The total size of the entries applied since the replica started.
    pub fn applied_bytes(&self) -> u64 {
        self.feeds.sender.applied_bytes()
    }

    /// Trims the state machine's cache, and the decisions that are retained for lagging members. Call it periodically.
    pub fn trim_memory(&mut self, retained_bytes_max: usize) {
        if !self.is_applying() {
            self.state.machine.trim_cache();
        }
        let retained_bytes_max = needed_retention(retained_bytes_max, &self.state.sequencer.frontier(), &self.peers, &self.cx);
        self.storage.limit_retention(retained_bytes_max, &mut self.replication, &mut self.cx);
        if self.snapshots.sender.retained_feed_start().is_none() {
            self.feeds.sender.trim(retained_bytes_max);
        }
    }

    /// Frees the capacity that a burst of requests has left in the queues.
    pub fn shrink_queues(&mut self) {
        self.inbox.shrink_to_fit();
        self.proposer.shrink_queues();
    }
}

/// Snapshot transfers.
impl<M: StateMachine> Replica<M> {
    /// Whether a snapshot is being fetched. The engine keeps the staged chunks while it is.
    pub fn is_fetching_snapshot(&self) -> bool {
        self.snapshots.receiver.is_fetching()
    }

    /// Pauses or resumes the snapshot fetch, as backpressure from the driver's writes.
    pub fn set_fetch_paused(&mut self, is_paused: bool) {
        self.snapshots.receiver.set_paused(is_paused, &self.cx);
    }

    /// Overrides [`StateMachine::loader`] for snapshots, for example to load them on another thread.
    pub fn set_loader(&mut self, loader: fn(&M) -> Box<dyn Loader<M>>) {
        self.snapshots.receiver.set_loader(loader);
    }

    /// Gives the snapshot loader read access to the staged snapshot. Call it after the first [chunk](crate::Output::snapshot_chunks).
    pub fn attach_staged_snapshot(&mut self, state: Arc<dyn StoredState>) {
        self.snapshots.receiver.attach_staged_snapshot(state);
    }

    /// Whether a view is still being sent. The driver closes all other views.
    pub fn needs_view(&self, view: u64) -> bool {
        self.snapshots.sender.needs_view(view)
    }
}
