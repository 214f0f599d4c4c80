//! `Storage` passes the changes of applied commands to the storage engine, which writes them in the background, and tracks the durable
//! position.
//!
//! If the state machine reports incremental changes, the replica collects them after a step. If it reports its full state instead, the
//! replica requests it only once per engine write: the driver calls `Replica::take_unflushed` when the engine has capacity. The step itself
//! then emits changes only if progress depends on them, such as at the start of an epoch. Unflushed changes are safe in the log, which is
//! truncated only up to the engine's durable position.

pub(crate) mod truncation;

use crate::api::{Output, WriteBatch};
use crate::applied_state::AppliedState;
use crate::context::Context;
use crate::stored_state::{CONFIGURATION_KEY, MACHINE_PREFIX, MARK_KEY, REPLICA_PREFIX, prefix_keys};
use bytes::Bytes;
use concur_base::{Change, Epoch, Frontier, StateMachine, Wire};

/// While the driver defers writes, a step emits a write batch only at this multiple of the usual size.
const DEFERRAL_FACTOR: u64 = 16;

/// The unflushed changes, the engine's condition and durable position, and the log truncation point.
#[derive(Debug)]
pub(crate) struct Storage {
    /// The frontier that the engine holds durably.
    durable_frontier: Frontier,
    /// The truncation point.
    floor: Frontier,
    /// The protocol retains less than configured, because the node's groups share its memory.
    is_retention_reduced: bool,
    /// The configuration has changed and has not been passed to the engine.
    is_configuration_unflushed: bool,
    /// Progress depends on the latest changes, so the engine must write them without delay.
    is_flush_urgent: bool,
    /// The machine, or a nested one, reports its full state instead of incremental changes.
    has_full_state_reports: bool,
    /// Some applied changes have not been passed to the engine.
    has_unflushed: bool,
    is_deferring_writes: bool,
    /// The total of applied bytes at the last flush.
    flushed_bytes: u64,
    /// The engine is waiting for disk space.
    is_engine_out_of_space: bool,
    /// The engine is verifying its file, and writes nothing until it finishes.
    is_engine_verifying: bool,
}

impl Storage {
    /// Creates the state of a replica whose engine holds `durable_frontier`.
    pub(crate) fn new(durable_frontier: Frontier) -> Self {
        Self {
            floor: Frontier::start(durable_frontier.epoch),
            durable_frontier,
            is_configuration_unflushed: true,
            is_flush_urgent: false,
            has_full_state_reports: false,
            has_unflushed: false,
            is_deferring_writes: false,
            is_retention_reduced: false,
            flushed_bytes: 0,
            is_engine_out_of_space: false,
            is_engine_verifying: false,
        }
    }

    /// Resets the truncation point, and makes the next flush store the new epoch's start without delay.
    pub(crate) fn reset_for_epoch(&mut self, epoch: Epoch) {
        self.floor = Frontier::start(epoch);
        (self.is_configuration_unflushed, self.is_flush_urgent) = (true, true);
    }

    /// Makes the engine store the next changes without delay.
    pub(crate) fn expedite_flush(&mut self) {
        self.is_flush_urgent = true;
    }

    /// Emits the pending changes as a write batch, unless they can be coalesced with later ones.
    pub(crate) fn flush_changes<M: StateMachine>(
        &mut self,
        is_applying: bool,
        applied_bytes: u64,
        state: &mut AppliedState<M>,
        cx: &Context,
        out: &mut Output,
    ) {
        if !out.has_state_changed {
            return;
        }
        self.has_unflushed = true;
        let size_factor = if self.is_deferring_writes { DEFERRAL_FACTOR } else { 1 };
        let is_small = applied_bytes.abs_diff(self.flushed_bytes) / size_factor < cx.settings.write_batch_bytes_min;
        let can_coalesce = is_small && !self.is_configuration_unflushed && !self.is_engine_out_of_space;
        if is_applying || ((self.has_full_state_reports || can_coalesce) && !self.is_flush_urgent) {
            return;
        }
        let next_batch = self.build_write_batch(applied_bytes, state, cx);
        match &mut out.write_batch {
            Some(batch) if !next_batch.is_full_state => {
                batch.changes.extend(next_batch.changes);
                batch.mark = next_batch.mark;
                batch.is_urgent |= next_batch.is_urgent;
            }
            previous_batch => {
                let is_urgent = next_batch.is_urgent || previous_batch.as_ref().is_some_and(|batch| batch.is_urgent);
                *previous_batch = Some(WriteBatch { is_urgent, ..next_batch });
            }
        }
    }

    /// Collects the changes since the last call.
    pub(crate) fn build_write_batch<M: StateMachine>(
        &mut self,
        applied_bytes: u64,
        state: &mut AppliedState<M>,
        cx: &Context,
    ) -> WriteBatch {
        let machine_changes = state.machine.changes();
        self.record_flush(&machine_changes);
        self.flushed_bytes = applied_bytes;
        let (mark, is_urgent) = (state.sequencer.mark(), std::mem::take(&mut self.is_flush_urgent));
        let (table_changes, is_reconfigured) = (state.applied_table.take_changes(), std::mem::take(&mut self.is_configuration_unflushed));
        if self.has_full_state_reports {
            // Read the full state instead of using the report: a wrapping machine may have reported only the changes to its own keys.
            drop(machine_changes);
            let changes = state.entries(cx).into_iter().map(|(key, value)| Change { key, value: Some(value) }).collect();
            return WriteBatch { changes, mark, is_urgent, is_full_state: true };
        }
        let mut changes = prefix_keys(MACHINE_PREFIX, machine_changes);
        changes.extend(prefix_keys(REPLICA_PREFIX, table_changes));
        changes.push(Change { key: Bytes::from_static(MARK_KEY), value: Some(mark.to_bytes()) });
        if is_reconfigured {
            changes.push(Change { key: Bytes::from_static(CONFIGURATION_KEY), value: Some(cx.settings.configuration.to_bytes()) });
        }
        WriteBatch { changes, mark, is_urgent, is_full_state: false }
    }

    /// Records that the machine's changes were passed to the engine, or that the engine already had them.
    pub(crate) fn record_flush(&mut self, machine_changes: &[Change]) {
        self.has_full_state_reports |= machine_changes.iter().any(Change::is_full_state_marker);
        self.has_unflushed = false;
    }

    pub(crate) fn reports_full_state(&self) -> bool {
        self.has_full_state_reports
    }

    pub(crate) fn set_deferring_writes(&mut self, is_deferring: bool) {
        self.is_deferring_writes = is_deferring;
    }

    pub(crate) fn has_unflushed(&self) -> bool {
        self.has_unflushed
    }

    /// The frontier that the engine holds durably.
    pub(crate) fn durable_frontier(&self) -> &Frontier {
        &self.durable_frontier
    }

    pub(crate) fn record_durable_frontier(&mut self, frontier: &Frontier) {
        self.durable_frontier.join(frontier);
    }

    pub(crate) fn is_engine_out_of_space(&self) -> bool {
        self.is_engine_out_of_space
    }

    pub(crate) fn set_engine_out_of_space(&mut self, is_out_of_space: bool) {
        self.is_engine_out_of_space = is_out_of_space;
    }

    pub(crate) fn is_engine_verifying(&self) -> bool {
        self.is_engine_verifying
    }

    pub(crate) fn set_engine_verifying(&mut self, is_verifying: bool) {
        self.is_engine_verifying = is_verifying;
    }
}
