//! Startup: a replica starts empty, or recovers from its log and engine.

use super::Replica;
use crate::api::{Output, RecoveredState, Settings};
use crate::applied_state::AppliedState;
use crate::applier::Applier;
use crate::confirmations::Confirmations;
use crate::congestion::Congestion;
use crate::context::Context;
use crate::divergence::drop_obsolete_reports;
use crate::feed::Feeds;
use crate::full_disks::FullDisks;
use crate::group_time::{GroupTime, enable_group_time};
use crate::inbox::Inbox;
use crate::lifecycle::Lifecycle;
use crate::membership::Membership;
use crate::peers::Peers;
use crate::proposer::Proposer;
use crate::reads::Reads;
use crate::relay::Relay;
use crate::replication::Replication;
use crate::residency::Residency;
use crate::sleep::Sleep;
use crate::slow_members::SlowMembers;
use crate::snapshot::Snapshots;
use crate::storage::Storage;
use crate::stored_state::{MachineStoredState, ReplicaMetadata};
use bytes::Bytes;
use concur_base::{AnyBoot, Corrupt, Epoch, LinkDelays, Mark, Reader, ReplicaSet, Rng, StateMachine, StoredState, Time, Wire};
use concur_execution::Sequencer;
use std::sync::Arc;

impl<M: StateMachine> Replica<M> {
    /// Starts a replica from the contents of its log and engine, if any. Its initial effects go to `out`.
    ///
    /// # Errors
    ///
    /// [`Corrupt`] if the log and the stored state are invalid or inconsistent, or need an unsupported feature level or strategy.
    pub fn start(
        settings: Settings,
        recovered_state: RecoveredState,
        machine: M,
        now: Time,
        wall_ms: u64,
        rng: Rng,
        out: &mut Output,
    ) -> Result<Self, Corrupt> {
        Self::start_from(settings, recovered_state, None, machine, now, wall_ms, rng, out)
    }

    /// Like [`start`](Self::start), for a state that need not fit into memory. If `stored_state` is given, the state machine resumes from
    /// it, and `recovered_state` contains only the replica's own entries ([`read_replica_entries`](crate::read_replica_entries)).
    #[allow(clippy::too_many_arguments)]
    pub fn start_from(
        settings: Settings,
        recovered_state: RecoveredState,
        stored_state: Option<Arc<dyn StoredState>>,
        mut machine: M,
        now: Time,
        wall_ms: u64,
        rng: Rng,
        out: &mut Output,
    ) -> Result<Self, Corrupt> {
        let mut settings = settings;
        settings.fit_timeouts();
        let (metadata, machine_entries) = ReplicaMetadata::read(recovered_state.state_entries)?;
        // A founder outside the allowed regions starts without a state, unless it has voted before.
        let is_excluded = recovered_state.records.is_empty() && !settings.may_store(&settings.configuration);
        let is_empty = (settings.has_joined_existing || is_excluded) && metadata.mark.is_none();
        // Within the same epoch, prefer the given configuration: it has the members' current addresses.
        if let Some(configuration) =
            metadata.configuration.filter(|stored_configuration| stored_configuration.epoch != settings.config.epoch)
        {
            settings.adopt_configuration(configuration)?;
        }
        let has_mark = metadata.mark.is_some();
        let mark = metadata.mark.unwrap_or_else(|| Mark::start(settings.config.epoch));
        if mark.frontier.epoch != settings.config.epoch {
            return Err(Corrupt::new("the applied state and its configuration are in different epochs"));
        }
        let mut storage = Storage::new(mark.frontier.clone());
        let stored_state = stored_state.map(|stored_state| Arc::new(MachineStoredState(stored_state)) as Arc<dyn StoredState>);
        let has_state = stored_state.as_deref().map_or(Ok(!machine_entries.is_empty()), has_entries)?;
        if has_state && !has_mark {
            return Err(Corrupt::new("the stored state has no applied position"));
        }
        // A machine with initial content must also load an empty stored state, from which everything was deleted.
        if has_state || (has_mark && machine.image().next().is_some()) {
            match &stored_state {
                Some(stored_state) => machine.resume(stored_state.clone())?,
                None => machine.load(&mut machine_entries.into_iter())?,
            }
            // The engine already has these changes, since the state came from it.
            storage.record_flush(&machine.changes());
        }
        if let Some(stored_state) = stored_state {
            machine.stored_in(stored_state);
        }
        let lifecycle =
            if is_empty { Lifecycle::Empty } else { Lifecycle::non_voter(settings.configuration.member(settings.config.me).is_some()) };
        let mut cx = Context {
            settings,
            lifecycle,
            now,
            wall_ms,
            paused_for: Default::default(),
            is_stopping: false,
            rng: Rng::new(rng.clone().next_u64()),
            link_delays: LinkDelays::default(),
            network_delay: Default::default(),
            process_pause: Default::default(),
            disconnected_members: ReplicaSet::EMPTY,
            is_evicted: false,
            relay: None,
            nearest_voters: ReplicaSet::EMPTY,
            residency: Residency::default(),
            divergence: Default::default(),
        };
        let mut replication = Replication::default();
        if !is_empty && cx.settings.may_vote() {
            let (first, is_fresh_start) = (cx.settings.configuration.first, cx.settings.is_bootstrap);
            let boot = AnyBoot {
                records: recovered_state.records,
                mark: mark.clone(),
                first,
                fresh: is_fresh_start,
                boot: cx.settings.boot_count,
            };
            replication.start_protocol(boot, rng, &mut cx)?;
        } else {
            check_records_are_obsolete(&recovered_state.records, cx.epoch(), is_empty)?;
        }
        let sequencer = match cx.lifecycle.is_voter() {
            true => Sequencer::new(cx.settings.strategy.traits.order, &mark),
            false => Sequencer::new_follower(mark.clone()),
        };
        let mut replica = Self {
            state: AppliedState { machine, sequencer, applied_table: metadata.applied_table },
            inbox: Inbox::default(),
            proposer: Proposer::default(),
            replication,
            applier: Applier::new(now),
            lock_waiters: Default::default(),
            reads: Reads::new(),
            confirmations: Confirmations::default(),
            storage,
            peers: Peers::new(&cx),
            sleep: Sleep::new(&cx),
            congestion: Congestion::default(),
            full_disks: FullDisks::default(),
            slow_members: SlowMembers::default(),
            relay: Relay::default(),
            membership: Membership::new(now),
            group_time: GroupTime::new(now),
            session_evictor: Default::default(),
            divergence_detector: Default::default(),
            feeds: Feeds::new(mark.frontier),
            snapshots: Snapshots::default(),
            housekeeping_at: now,
            cx,
        };
        replica.state.share_epoch_context(&replica.cx);
        enable_group_time(&mut replica.state, &replica.cx);
        replica.group_time.plan_skip(&replica.state, &replica.cx);
        drop_obsolete_reports(&mut replica.state.applied_table, &replica.cx);
        replica.enforce_digest_verdict(out);
        if has_mark {
            replica.divergence_detector.record_change(now);
        }
        replica.perform_effects(ReplicaSet::EMPTY, out);
        replica.advance_floor();
        replica.step(now, wall_ms, out);
        Ok(replica)
    }

    /// Decides the logged commands without a quorum. The next step applies them.
    pub(crate) fn force_decisions(&mut self, out: &mut Output) {
        let forced = self.replication.force_decisions(&mut self.cx);
        self.perform_effects(ReplicaSet::EMPTY, out);
        self.state.sequencer.order_forced_decisions(&forced);
    }
}

fn has_entries(stored_state: &dyn StoredState) -> Result<bool, Corrupt> {
    let mut has_entry = false;
    stored_state.scan_keys(&[], &mut |_| {
        has_entry = true;
        false
    })?;
    Ok(has_entry)
}

/// Checks that a replica that starts as a non-voter has only records of finished epochs. An epoch's first record is written only after the
/// state at its start is durable. An older or missing state was therefore lost or restored, and continuing would break the promises in the
/// log.
fn check_records_are_obsolete(records: &[Bytes], epoch: Epoch, is_empty: bool) -> Result<(), Corrupt> {
    for record in records {
        if is_empty {
            return Err(Corrupt::new("the log holds votes, but the applied state is missing"));
        }
        if Epoch::get(&mut Reader::new(record.clone()))? >= epoch {
            return Err(Corrupt::new("the log holds votes of a later epoch than the applied state"));
        }
    }
    Ok(())
}
