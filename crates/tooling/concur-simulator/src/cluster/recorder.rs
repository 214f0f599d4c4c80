//! The state of a recording: undelivered observations, and the last recorded values, so that only changes are recorded.

use crate::kind::OpId;
use crate::observation::{MachineStatus, Observation, ReplicaDetails, ReplicaView};
use bytes::Bytes;
use concur_base::BatchId;
use std::collections::BTreeMap;

/// Identifies a request by its group, its client and its attempt.
pub(crate) type RequestKey = (usize, usize, u64);

#[derive(Debug, Default)]
pub struct Recorder {
    pub observations: Vec<Observation>,
    /// How many messages were sent.
    pub(crate) message_count: u64,
    /// The last recorded state of each replica, by machine and group.
    pub(crate) views: BTreeMap<(usize, usize), ReplicaView>,
    /// The changes of the replicas' uncommitted entries and election timers; `None` unless the run is scripted.
    pub(crate) details: Option<Vec<ReplicaDetails>>,
    pub(crate) machine_statuses: BTreeMap<usize, MachineStatus>,
    /// The cut links, and the machines that clients cannot reach.
    pub(crate) partition: (Vec<(usize, usize)>, Vec<usize>),
    /// The indexes of the active episodes.
    pub(crate) active_episodes: Vec<usize>,
    /// The operation of each request that awaits its reply.
    pub(crate) requests: BTreeMap<RequestKey, OpId>,
    /// Requested commands that no recorded batch has contained yet, by group and operation.
    pub(crate) commands: BTreeMap<(usize, OpId), Bytes>,
    /// The label of each recorded value, by group and id.
    pub(crate) labels: BTreeMap<(usize, BatchId), String>,
}
