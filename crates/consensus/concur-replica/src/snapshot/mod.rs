//! Snapshot transfers bring a member up to date when the entries that it lacks have been truncated.

pub(crate) mod receiver;
pub(crate) mod sender;

use concur_base::StateMachine;
use receiver::SnapshotReceiver;
use sender::SnapshotSender;

/// All snapshot transfers of a replica.
pub(crate) struct Snapshots<M> {
    pub(crate) sender: SnapshotSender,
    pub(crate) receiver: SnapshotReceiver<M>,
}

impl<M: StateMachine> Default for Snapshots<M> {
    fn default() -> Self {
        Self { sender: SnapshotSender::default(), receiver: SnapshotReceiver::default() }
    }
}
