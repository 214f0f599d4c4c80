//! Flushing: the changes of applied commands go to the engine, which writes them in the background. The stored state also serves snapshots.
//!
//! If the state machine reports incremental changes, the replica collects them after a step. If it reports its full state instead, the
//! replica requests it only once per engine write: the driver calls [`Replica::take_unflushed`] when the engine has capacity. The step
//! itself then emits changes only if progress depends on them, such as at the start of an epoch. Unflushed changes are safe in the log,
//! which is truncated only up to the engine's durable position.

use crate::api::{Output, WriteBatch};
use crate::replica::Replica;
use crate::state::stored_state::{CONFIGURATION_KEY, EXECUTED_PREFIX, MACHINE_PREFIX, MARK_KEY, MachineStoredState, prefixed, with_prefix};
use bytes::Bytes;
use concur_core::{Change, StateMachine, StoredState, Wire};
use std::sync::Arc;

impl<M: StateMachine> Replica<M> {
    /// Emits the pending changes as a write batch, unless they can be coalesced with later ones.
    pub(crate) fn flush_changes(&mut self, out: &mut Output) {
        if !out.state_changed {
            return;
        }
        self.flush_state.has_unflushed = true;
        let is_small = self.feed_window.applied_bytes().abs_diff(self.flush_state.flushed_bytes) < self.settings.flush_bytes_min;
        let can_coalesce = is_small && !self.configuration_unflushed && !self.flush_state.engine_out_of_space;
        if self.is_applying() || ((self.flush_state.full_state_reports || can_coalesce) && !self.flush_is_urgent) {
            return;
        }
        let next = self.build_write_batch();
        match &mut out.write_batch {
            Some(batch) if !next.is_full_state => {
                batch.changes.extend(next.changes);
                batch.mark = next.mark;
                batch.urgent |= next.urgent;
            }
            previous => {
                let urgent = next.urgent || previous.as_ref().is_some_and(|batch| batch.urgent);
                *previous = Some(WriteBatch { urgent, ..next });
            }
        }
    }

    /// Gives the state machine read access to its stored state. Call it after each [`Output::install`].
    pub fn attach_stored_state(&mut self, state: Arc<dyn StoredState>) {
        self.machine.stored_in(Arc::new(MachineStoredState(state)));
    }

    /// Gives the snapshot loader read access to the staged snapshot. Call it after the first part ([`Output::snapshot_parts`]).
    pub fn attach_staged_snapshot(&mut self, state: Arc<dyn StoredState>) {
        if let Some(loaded) = self.transfers.fetching.as_mut().and_then(|fetching| fetching.loaded.as_mut()) {
            loaded.machine.stored_in(Arc::new(MachineStoredState(state)));
        }
    }

    /// See [`StateMachine::index_changes`]. Call it after the writes of the last step.
    pub fn index_changes(&mut self) -> Vec<Change> {
        if self.flush_state.has_unflushed { Vec::new() } else { self.machine.index_changes() }
    }

    /// Whether the replica has a state. A joining member has none until its first snapshot.
    pub fn has_state(&self) -> bool {
        !self.lifecycle.is_empty()
    }

    /// Reports whether the engine is waiting for disk space. While it waits, this replica proposes no reconfiguration: a replica cannot
    /// vote in an epoch whose start is not durable, and members with the same data fill their disks at about the same time.
    pub fn set_engine_out_of_space(&mut self, out_of_space: bool) {
        self.flush_state.engine_out_of_space = out_of_space;
    }

    /// Reports whether the engine is still verifying its file. It cannot start an epoch meanwhile, so this replica proposes no
    /// reconfiguration, and does not count as caught up for another member's.
    pub fn set_engine_verifying(&mut self, verifying: bool) {
        if std::mem::replace(&mut self.flush_state.engine_verifying, verifying) != verifying {
            self.progress_due = self.now;
        }
    }

    /// Takes the changes that no step has emitted. Call it after the writes of the last step. If the machine [reports its full
    /// state](Self::reports_full_state), this scans the whole state, so wait until the engine has capacity.
    pub fn take_unflushed(&mut self) -> Option<WriteBatch> {
        (self.flush_state.has_unflushed && !self.is_applying()).then(|| self.build_write_batch())
    }

    /// Whether the state machine reports its full state instead of incremental changes.
    pub fn reports_full_state(&self) -> bool {
        self.flush_state.full_state_reports
    }

    /// Collects the changes since the last call.
    fn build_write_batch(&mut self) -> WriteBatch {
        let reported = self.machine.changes();
        self.flush_state.record_flush(&reported);
        self.flush_state.flushed_bytes = self.feed_window.applied_bytes();
        let (mark, urgent) = (self.sequencer.mark(), std::mem::take(&mut self.flush_is_urgent));
        let (executed, reconfigured) = (self.executed.take_changes(), std::mem::take(&mut self.configuration_unflushed));
        if self.flush_state.full_state_reports {
            // Read the full state instead of using the report: a wrapping machine may have reported only the changes to its own keys.
            drop(reported);
            let changes = self.state_entries().into_iter().map(|(key, value)| Change { key, value: Some(value) }).collect();
            return WriteBatch { changes, mark, urgent, is_full_state: true };
        }
        let mut changes = prefixed(MACHINE_PREFIX, reported);
        changes.extend(prefixed(EXECUTED_PREFIX, executed));
        changes.push(Change { key: Bytes::from_static(MARK_KEY), value: Some(mark.to_bytes()) });
        if reconfigured {
            changes.push(Change { key: Bytes::from_static(CONFIGURATION_KEY), value: Some(self.settings.configuration.to_bytes()) });
        }
        WriteBatch { changes, mark, urgent, is_full_state: false }
    }

    /// All state entries of the replica and its state machine.
    pub(crate) fn state_entries(&self) -> Vec<(Bytes, Bytes)> {
        let configuration = (Bytes::from_static(CONFIGURATION_KEY), self.settings.configuration.to_bytes());
        let mut entries = vec![configuration, (Bytes::from_static(MARK_KEY), self.sequencer.mark().to_bytes())];
        entries.extend(self.executed.state_entries().into_iter().map(|(key, value)| (with_prefix(EXECUTED_PREFIX, &key), value)));
        entries.extend(self.machine.image().map(|(key, value)| (with_prefix(MACHINE_PREFIX, &key), value)));
        entries
    }
}
