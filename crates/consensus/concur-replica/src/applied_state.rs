//! `AppliedState` is the replicated state of a replica: its state machine, its applied position, and its applied batches and sessions.

use crate::context::Context;
use crate::stored_state::{CONFIGURATION_KEY, MACHINE_PREFIX, MARK_KEY, REPLICA_PREFIX, with_prefix};
use bytes::Bytes;
use concur_base::{EpochContext, StateMachine, Wire};
use concur_execution::{AppliedTable, Level, Sequencer, Stamp};

/// The state that results from the applied decisions.
pub(crate) struct AppliedState<M> {
    pub(crate) machine: M,
    /// The applied position, and the decisions that wait to be applied.
    pub(crate) sequencer: Sequencer,
    pub(crate) applied_table: AppliedTable,
}

impl<M: StateMachine> AppliedState<M> {
    /// Tells the state machine about the current epoch.
    pub(crate) fn share_epoch_context(&mut self, cx: &Context) {
        let configuration = &cx.settings.configuration;
        let history = configuration.token_history().unwrap_or(configuration.history);
        self.machine.set_epoch_context(EpochContext::new(cx.settings.config.group, history, configuration.level));
    }

    /// All state entries of the replica and its state machine.
    pub(crate) fn entries(&self, cx: &Context) -> Vec<(Bytes, Bytes)> {
        let configuration = (Bytes::from_static(CONFIGURATION_KEY), cx.settings.configuration.to_bytes());
        let mut entries = vec![configuration, (Bytes::from_static(MARK_KEY), self.sequencer.mark().to_bytes())];
        entries.extend(self.applied_table.state_entries().into_iter().map(|(key, value)| (with_prefix(REPLICA_PREFIX, &key), value)));
        entries.extend(self.machine.image().map(|(key, value)| (with_prefix(MACHINE_PREFIX, &key), value)));
        entries
    }
}

/// The stamp (read level, epoch, applied position and replica) for a reply from the current state.
pub(crate) fn current_stamp(level: Level, sequencer: &Sequencer, cx: &Context) -> Stamp {
    let position = sequencer.applied_count();
    Stamp { level, epoch: cx.settings.config.epoch, position, replica: cx.me() }
}
