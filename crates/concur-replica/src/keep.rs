//! Keep: the changes of applied commands go to the engine in the background. The whole image serves snapshots and transfers.
//!
//! If the state machine reports its changes, the replica collects them after a step. If it reports its whole state instead, the replica
//! asks it only once for each write of the engine: the driver calls [`Replica::take_owed`] when the engine has room. The step itself hands
//! out changes only if something waits for them, such as the start of an epoch. Until the engine has the changes the log keeps them, since
//! it is truncated only up to what the engine holds durably.

use crate::api::{Bulk, Output};
use crate::replica::Replica;
use crate::state::image::{CONFIGURATION_KEY, EXECUTED_PREFIX, MACHINE_PREFIX, MARK_KEY, MachineImage, prefixed, with_prefix};
use bytes::Bytes;
use concur_core::{Change, StateMachine, StoredImage, Wire};
use std::sync::Arc;

impl<M: StateMachine> Replica<M> {
    /// Hands the changes to the engine.
    pub(crate) fn store(&mut self, out: &mut Output) {
        if !out.changed {
            return;
        }
        self.keeping.owed = true;
        let is_little = self.window.passed_bytes().abs_diff(self.keeping.handed_bytes) < self.settings.bulk_bytes_min;
        let gathers = is_little && !self.unstored && !self.keeping.waits;
        if self.is_applying() || ((self.keeping.everything || gathers) && !self.hurried) {
            return;
        }
        let next = self.bulk();
        match &mut out.bulk {
            Some(bulk) if !next.whole => {
                bulk.changes.extend(next.changes);
                bulk.mark = next.mark;
                bulk.urgent |= next.urgent;
            }
            before => {
                let urgent = next.urgent || before.as_ref().is_some_and(|bulk| bulk.urgent);
                *before = Some(Bulk { urgent, ..next });
            }
        }
    }

    /// Tells the state machine where the engine keeps this replica's image. Call it after each [`Output::install`].
    pub fn stored_in(&mut self, image: Arc<dyn StoredImage>) {
        self.machine.stored_in(Arc::new(MachineImage(image)));
    }

    /// The same for the snapshot that is being fetched. Call it after the first of its parts ([`Output::fetched`]).
    pub fn fetched_into(&mut self, image: Arc<dyn StoredImage>) {
        if let Some(loaded) = self.transfers.fetching.as_mut().and_then(|fetching| fetching.loaded.as_mut()) {
            loaded.machine.stored_in(Arc::new(MachineImage(image)));
        }
    }

    /// See [`StateMachine::index_changes`]. Call it after the writes of the last step.
    pub fn index_changes(&mut self) -> Vec<Change> {
        if self.keeping.owed { Vec::new() } else { self.machine.index_changes() }
    }

    /// Whether the replica has a state. A member that joins has none until its first snapshot.
    pub fn holds_state(&self) -> bool {
        !self.life.is_empty()
    }

    /// Tells the replica whether the engine waits for room on its disk. While it waits, this replica proposes no reconfiguration: nobody
    /// votes in an epoch whose start is not durable, and members with the same data fill their disks at about the same time.
    pub fn engine_waits(&mut self, waits: bool) {
        self.keeping.waits = waits;
    }

    /// Tells the replica whether the engine still verifies its file. It could not begin an epoch meanwhile, so it proposes no
    /// reconfiguration, and does not count as caught up for one that another member proposes.
    pub fn engine_verifies(&mut self, verifies: bool) {
        if std::mem::replace(&mut self.keeping.verifies, verifies) != verifies {
            self.progress_due = self.now;
        }
    }

    /// The changes that no step has handed out; call it after the writes of the last. If the machine
    /// [reports everything](Self::reports_everything), this goes through its whole state, so wait until the engine has room.
    pub fn take_owed(&mut self) -> Option<Bulk> {
        (self.keeping.owed && !self.is_applying()).then(|| self.bulk())
    }

    /// Whether the state machine reports its whole state instead of its changes.
    pub fn reports_everything(&self) -> bool {
        self.keeping.everything
    }

    /// The changes since the last call.
    fn bulk(&mut self) -> Bulk {
        let reported = self.machine.changes();
        self.keeping.handed_out(&reported);
        self.keeping.handed_bytes = self.window.passed_bytes();
        let (mark, urgent) = (self.sequencer.mark(), std::mem::take(&mut self.hurried));
        let (executed, reconfigured) = (self.executed.changes(), std::mem::take(&mut self.unstored));
        if self.keeping.everything {
            // Reads the image instead of using the report: a machine that wraps another may have reported only the changes to its own keys.
            drop(reported);
            let changes = self.image().into_iter().map(|(key, value)| Change { key, value: Some(value) }).collect();
            return Bulk { changes, mark, urgent, whole: true };
        }
        let mut changes = prefixed(MACHINE_PREFIX, reported);
        changes.extend(prefixed(EXECUTED_PREFIX, executed));
        changes.push(Change { key: Bytes::from_static(MARK_KEY), value: Some(mark.to_bytes()) });
        if reconfigured {
            changes.push(Change { key: Bytes::from_static(CONFIGURATION_KEY), value: Some(self.settings.configuration.to_bytes()) });
        }
        Bulk { changes, mark, urgent, whole: false }
    }

    /// The whole durable image.
    pub(crate) fn image(&self) -> Vec<(Bytes, Bytes)> {
        let configuration = (Bytes::from_static(CONFIGURATION_KEY), self.settings.configuration.to_bytes());
        let mut entries = vec![configuration, (Bytes::from_static(MARK_KEY), self.sequencer.mark().to_bytes())];
        entries.extend(self.executed.image().into_iter().map(|(key, value)| (with_prefix(EXECUTED_PREFIX, &key), value)));
        entries.extend(self.machine.image().map(|(key, value)| (with_prefix(MACHINE_PREFIX, &key), value)));
        entries
    }
}
