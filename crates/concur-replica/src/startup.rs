//! Startup: a replica starts empty, or recovers from its log and engine.

use crate::state::bundler::BatchBundler;
use crate::state::command_queue::CommandQueue;
use crate::state::deferred_send::DeferredSendState;
use crate::state::feed_receiver::FeedReceiver;
use crate::state::feed_window::FeedWindow;
use crate::state::flush_state::FlushState;
use crate::state::future_epoch_buffer::FutureEpochBuffer;
use crate::state::inflight::{InflightBatches, ProtocolRetry};
use crate::state::leader_tenure::LeaderTenure;
use crate::state::lifecycle::Lifecycle;
use crate::state::peers::{Peer, RecentProgress};
use crate::state::pipeline_pacer::PipelinePacer;
use crate::state::read_queue::ReadQueue;
use crate::state::stored_state::{MachineStoredState, ReplicaMetadata, is_replica_key};
use crate::state::term_state::TermState;
use crate::state::tick_state::TickState;
use crate::state::transfers::Transfers;
use crate::{Output, RecoveredState, Replica, Settings};
use bytes::Bytes;
use concur_core::{
    AnyBoot, Corrupt, Epoch, Frontier, Mark, Reader, ReplicaSet, Rng, StartContext, StateMachine, StoredState, Ticket, Time, Wire,
};
use concur_execution::Sequencer;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

impl<M: StateMachine> Replica<M> {
    /// Starts a replica from the contents of its log and engine, if any. Its initial effects go to `out`.
    ///
    /// # Errors
    ///
    /// [`Corrupt`] if the log and the stored state are invalid or inconsistent, or need an unsupported feature level or strategy.
    pub fn start(
        settings: Settings,
        recovered: RecoveredState,
        machine: M,
        now: Time,
        wall_ms: u64,
        rng: Rng,
        out: &mut Output,
    ) -> Result<Self, Corrupt> {
        Self::start_from(settings, recovered, None, machine, now, wall_ms, rng, out)
    }

    /// Like [`start`](Self::start), for a state that need not fit into memory. If `stored` is given, the state machine resumes from it, and
    /// `recovered` contains only the replica's own entries ([`read_replica_entries`]).
    #[allow(clippy::too_many_arguments)]
    pub fn start_from(
        settings: Settings,
        recovered: RecoveredState,
        stored: Option<Arc<dyn StoredState>>,
        mut machine: M,
        now: Time,
        wall_ms: u64,
        rng: Rng,
        out: &mut Output,
    ) -> Result<Self, Corrupt> {
        let mut settings = settings;
        let (state, machine_entries) = ReplicaMetadata::read(recovered.state_entries)?;
        let is_empty = settings.joined_existing && state.mark.is_none();
        // Within the same epoch, prefer the given configuration: it has the members' current addresses.
        if let Some(configuration) = state.configuration.filter(|known| known.epoch != settings.config.epoch) {
            settings.adopt_configuration(configuration)?;
        }
        let has_mark = state.mark.is_some();
        let mark = state.mark.unwrap_or_else(|| Mark::start(settings.config.epoch));
        if mark.frontier.epoch != settings.config.epoch {
            return Err(Corrupt::new("the applied state and its configuration are in different epochs"));
        }
        let mut flush_state = FlushState::default();
        let stored = stored.map(|stored| Arc::new(MachineStoredState(stored)) as Arc<dyn StoredState>);
        let has_state = stored.as_deref().map_or(Ok(!machine_entries.is_empty()), has_entries)?;
        if has_state && !has_mark {
            return Err(Corrupt::new("the stored state has no applied position"));
        }
        // A machine with initial content must also load an empty stored state, from which everything was deleted.
        if has_state || (has_mark && machine.image().next().is_some()) {
            match &stored {
                Some(stored) => machine.resume(stored.clone())?,
                None => machine.load(&mut machine_entries.into_iter())?,
            }
            // The engine already has these changes, since the state came from it.
            flush_state.record_flush(&machine.changes());
        }
        if let Some(stored) = stored {
            machine.stored_in(stored);
        }
        let (own, mut effects) = (Rng::new(rng.clone().next_u64()), Vec::new());
        let mut lifecycle =
            if is_empty { Lifecycle::Empty } else { Lifecycle::non_voter(settings.configuration.member(settings.config.me).is_some()) };
        if !is_empty && settings.may_vote() {
            let first = settings.configuration.first;
            let boot = AnyBoot { records: recovered.records, mark: mark.clone(), first, fresh: settings.is_bootstrap, boot: settings.boot };
            let start = StartContext { now, rng, config: settings.config.clone() };
            lifecycle = Lifecycle::Voter((settings.strategy.recover)(boot, start, &mut effects)?);
        } else {
            check_records_are_obsolete(&recovered.records, settings.config.epoch, is_empty)?;
        }
        let sequencer = match lifecycle.is_voter() {
            true => Sequencer::new(settings.strategy.traits.order, &mark),
            false => Sequencer::follower(mark.clone()),
        };
        let mut replica = Self {
            machine,
            lifecycle,
            ticket_base: 0,
            rng: own,
            sequencer,
            executed: state.executed,
            now,
            wall_ms,
            inbox: VecDeque::new(),
            inbox_message_count: 0,
            pending: CommandQueue::default(),
            inflight: InflightBatches::default(),
            bundler: BatchBundler::default(),
            pacer: PipelinePacer::default(),
            reads: ReadQueue::new(),
            protocol_retry: ProtocolRetry::default(),
            inputs: VecDeque::new(),
            effects,
            held_messages: BTreeMap::new(),
            durable: Ticket(0),
            has_new_decisions: false,
            requested_instances: BTreeSet::new(),
            stored: mark.frontier.clone(),
            peers: settings.configuration.member_ids().without(settings.config.me).iter().map(|id| (id, Peer::new(now))).collect(),
            future_messages: FutureEpochBuffer::default(),
            epoch_change_duration: None,
            feed_window: FeedWindow::new(mark.frontier.clone()),
            feed_receiver: FeedReceiver::default(),
            promotable_since: None,
            recent_progress: RecentProgress::new(now),
            auto_change_due_since: None,
            tenure: LeaderTenure::new(now),
            reconfigured: true,
            configuration_unflushed: true,
            flush_is_urgent: false,
            flush_state,
            floor: Frontier::start(settings.config.epoch),
            transfers: Transfers::default(),
            housekeeping_at: now,
            reported_progress: Frontier::start(settings.config.epoch),
            reported_lagging: false,
            progress_due: now,
            session_expiry_at: now,
            stopping: false,
            execution_deferred: false,
            suspended: None,
            deferred_events: Vec::new(),
            terms: TermState::default(),
            needs_confirmation: false,
            deferred_send: DeferredSendState::default(),
            item_buffer: Vec::new(),
            tick_state: TickState::new(now),
            reconcile_at: now,
            settings,
        };
        replica.enable_group_time();
        replica.perform_effects(ReplicaSet::EMPTY, out);
        replica.advance_floor();
        replica.step(now, wall_ms, out);
        Ok(replica)
    }
}

/// Reads the replica's own entries from the stored state.
pub fn read_replica_entries(stored: &dyn StoredState) -> Result<Vec<(Bytes, Bytes)>, Corrupt> {
    let mut own = Vec::new();
    stored.scan(&[], &mut |key, value| {
        own.extend(is_replica_key(key).then(|| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))));
        is_replica_key(key)
    })?;
    Ok(own)
}

fn has_entries(stored: &dyn StoredState) -> Result<bool, Corrupt> {
    let mut found = false;
    stored.scan_keys(&[], &mut |_| {
        found = true;
        false
    })?;
    Ok(found)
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
