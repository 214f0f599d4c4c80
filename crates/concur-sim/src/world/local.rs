//! One group on one machine: its durable state and, while a process runs, its replica.

use crate::checkers::witness::Witness;
use crate::world::stored::Stored;
use bytes::Bytes;
use concur_core::{Change, Epoch, Frontier, ReplicaId, Ticket, Time};
use concur_peers::Configuration;
use concur_replica::{Collected, Event, Output, Replica};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// A group on a machine, whether that runs or not.
#[derive(Debug)]
pub(crate) struct Local {
    /// The machine's number in the group, while it has one.
    pub(crate) id: Option<ReplicaId>,
    /// The configuration that its replica was set up with, and whether it came later than the group began.
    pub(crate) home: Arc<Configuration>,
    pub(crate) joins: bool,
    /// The replica was started once, and not stopped for good: one that stands by is not started by itself.
    pub(crate) may_start: bool,
    /// What the engine holds of the group durably.
    pub(crate) image: Image,
    /// The stored index of that state.
    pub(crate) index: Image,
    /// The last epoch whose beginning the engine holds.
    pub(crate) entered: Epoch,
    /// The epoch and ballot that its voter made durable.
    pub(crate) ballot: (Epoch, u64),
    /// The disk was lost, and the member does not vote yet with the new incarnation.
    pub(crate) mending: bool,
}

/// What an engine holds of a group.
pub(crate) type Image = BTreeMap<Bytes, Bytes>;

impl Local {
    /// The state of a machine that founds the group under this id, or stands by.
    pub(crate) fn new(id: Option<ReplicaId>, home: Arc<Configuration>) -> Self {
        Self {
            id,
            home,
            joins: id.is_none(),
            may_start: id.is_some(),
            image: Image::new(),
            index: Image::new(),
            entered: Epoch(0),
            ballot: (Epoch(0), 0),
            mending: false,
        }
    }

    /// Puts another state into the engine, without an index, and returns the one before.
    pub(crate) fn replace_image(&mut self, image: Image) -> Image {
        self.index.clear();
        std::mem::replace(&mut self.image, image)
    }

    /// Nothing is durable any more.
    pub(crate) fn wipe(&mut self) {
        self.replace_image(Image::new());
        (self.joins, self.entered, self.ballot) = (true, Epoch(0), (Epoch(0), 0));
    }

    /// Takes the machine out of the group.
    pub(crate) fn leave(&mut self) {
        (self.id, self.may_start, self.mending) = (None, false, false);
    }
}

/// A replica that runs.
pub(crate) struct Running {
    pub(crate) replica: Replica<Witness>,
    /// Something was offered since its last step.
    offered: bool,
    /// The ticket of the last record that was appended, and of the last that is being synced, or was.
    pub(crate) appended: Ticket,
    pub(crate) syncing: Ticket,
    /// Where its last checkpoint begins in the log, and how much it logged since.
    pub(crate) checkpoint_at: u64,
    pub(crate) logged_bytes: u64,
    /// The sizes of the last three checkpoints: what was kept then may have been truncated since, and the one before the last goes when the
    /// next write is durable.
    pub(crate) checkpoints_bytes: [u64; 3],
    /// What is left of the views that are read.
    pub(crate) views: BTreeMap<u64, VecDeque<(Bytes, Bytes)>>,
    /// The snapshot that it fetches, as far as it came.
    pub(crate) collected: Collected,
    /// Where its state machine reads what is not in memory, if it does.
    pub(crate) stored: Option<Arc<Stored>>,
    /// Requests that wait for a reply.
    pub(crate) tokens: BTreeMap<u64, Asked>,
    pub(crate) token_next: u64,
    /// The epoch whose decisions it applies.
    pub(crate) epoch: Epoch,
    /// The protocol of its epoch as its last step left it; `None` before the first.
    pub(crate) voted_by: Option<&'static str>,
    /// In which incarnation and run each peer last said which feature level it knows.
    pub(crate) heard: BTreeMap<ReplicaId, (u64, u64)>,
}

impl Running {
    /// A replica that came up from so many bytes of records; the log that it may need begins there.
    pub(crate) fn new(replica: Replica<Witness>, stored: Option<Arc<Stored>>, records_bytes: u64, checkpoint_at: u64) -> Self {
        Self {
            replica,
            offered: false,
            appended: Ticket(0),
            syncing: Ticket(0),
            checkpoint_at,
            logged_bytes: records_bytes,
            checkpoints_bytes: [records_bytes; 3],
            views: BTreeMap::new(),
            collected: Collected::default(),
            stored,
            tokens: BTreeMap::new(),
            token_next: 0,
            epoch: Epoch(0),
            voted_by: None,
            heard: BTreeMap::new(),
        }
    }

    pub(crate) fn offer(&mut self, event: Event) {
        self.offered = true;
        self.replica.offer(event);
    }

    /// Whether it has something to do at that time of its machine's clock.
    pub(crate) fn is_due(&self, local: Time) -> bool {
        self.offered || self.replica.wake_at() <= local
    }

    pub(crate) fn step(&mut self, local: Time, wall_ms: u64, out: &mut Output) {
        self.offered = false;
        self.replica.step(local, wall_ms, out);
    }
}

impl std::fmt::Debug for Running {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.replica.fmt(f)
    }
}

/// Who asks a node for something.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Asker {
    /// A client.
    Client(usize),
    /// The operator, with the index of its task.
    Operator(usize),
}

/// Whose request a token stands for.
#[derive(Debug, Clone)]
pub(crate) struct Asked {
    pub(crate) by: Asker,
    pub(crate) attempt: u32,
    /// A query that the node answers itself once the read is granted.
    pub(crate) query: Option<Bytes>,
}

/// Something that the engine is to make durable for a group.
#[derive(Debug, Clone)]
pub(crate) struct Job {
    pub(crate) group: usize,
    pub(crate) replace: bool,
    pub(crate) changes: Vec<Change>,
    pub(crate) index_changes: Vec<Change>,
    pub(crate) frontier: Frontier,
    /// Where the state machine sees these changes once they are written.
    pub(crate) stored: Option<Arc<Stored>>,
}

impl Job {
    /// Applies the job to an image.
    pub(crate) fn apply(self, image: &mut Image) {
        write(image, self.replace, self.changes);
    }

    /// Applies the job to a stored index.
    pub(crate) fn apply_to_index(&self, index: &mut Image) {
        write(index, self.replace, self.index_changes.iter().cloned());
    }
}

fn write(map: &mut Image, replace: bool, changes: impl IntoIterator<Item = Change>) {
    if replace {
        map.clear();
    }
    for Change { key, value } in changes {
        match value {
            Some(value) => map.insert(key, value),
            None => map.remove(&key),
        };
    }
}
