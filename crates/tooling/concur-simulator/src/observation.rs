//! Structured events of a recorded run. Replicas are named by their machine, since member ids change with configurations.

use crate::outcome::Outcome;
use crate::schedule::Schedule;
use concur_base::{Epoch, Frontier, Instance, Run};
use std::time::Duration;

/// One event of a recorded run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observation {
    /// Virtual time since the run began.
    pub at: Duration,
    /// The affected group; `None` for events of machines and links, which affect every group.
    pub group: Option<usize>,
    /// The event.
    pub kind: ObservationKind,
}

/// The events that a recording contains.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ObservationKind {
    /// A message left a replica. A duplicated message is recorded twice.
    Sent {
        /// The message's number in the run.
        id: u64,
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
        /// The message in readable form. Its first word is its kind.
        message: String,
        /// Its planned travel time; `None` if the link loses it.
        delay: Option<Duration>,
    },
    /// A message reached its receiver's machine.
    Arrived {
        /// The number that it was sent with.
        id: u64,
        /// The reason why the message was dropped, if it was.
        drop_reason: Option<&'static str>,
    },
    /// A replica's visible state changed.
    State {
        /// The replica.
        node: usize,
        /// Its new state.
        view: ReplicaView,
    },
    /// A replica learned that instances are committed.
    Committed {
        /// The replica.
        node: usize,
        /// The epoch.
        epoch: Epoch,
        /// The instances; more than one only for no-ops.
        instances: Run,
        /// The names of the client operations in the value, or a description of it; `None` for a no-op.
        value: Option<String>,
    },
    /// A replica applied an instance that is not a no-op.
    Applied {
        /// The replica.
        node: usize,
        /// The instance.
        instance: Instance,
        /// The value, as in [`Self::Committed`].
        value: String,
    },
    /// A replica or its protocol made a named transition.
    Transition {
        /// The replica.
        node: usize,
        /// The transition.
        name: &'static str,
    },
    /// A client's request reached a machine.
    Request {
        /// The machine.
        node: usize,
        /// The operation's name, such as `c0.3`. A write stores its own name as the value.
        operation: String,
        /// The requested action, such as `put k0`.
        action: String,
    },
    /// A machine replied to a client.
    Reply {
        /// The machine.
        node: usize,
        /// The operation's name.
        operation: String,
        /// The value if the request read one key and found it, or why the request failed.
        result: Result<Option<String>, String>,
        /// Whether the request has failed, but may still be applied.
        is_outcome_unknown: bool,
    },
    /// A machine's process started, stopped, paused or resumed.
    Machine {
        /// The machine.
        node: usize,
        /// Its new status.
        status: MachineStatus,
    },
    /// The set of cut links changed.
    Partition {
        /// Every cut link, as sender and receiver.
        cut_links: Vec<(usize, usize)>,
        /// The machines that clients cannot reach.
        unreachable_nodes: Vec<usize>,
    },
    /// The set of active fault episodes changed.
    Faults {
        /// Each active episode's fault, with the machines that it affects.
        active_episodes: Vec<String>,
    },
    /// The simulator acted on a machine.
    Note {
        /// The machine.
        node: usize,
        /// A description of the action.
        text: String,
    },
}

/// A replica's state, in one shape for every protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaView {
    /// The protocol of its epoch.
    pub strategy: &'static str,
    /// Its role in the protocol, or in the group if it has no vote. During a pre-vote, that is "pre-candidate".
    pub role: &'static str,
    /// See [`concur_base::Inspection::ballot`].
    pub ballot: u64,
    /// The leader, if it knows one.
    pub leader: Option<usize>,
    /// The number of known instances that are not committed.
    pub undecided_count: u64,
    /// The instances that it has applied.
    pub applied_frontier: Frontier,
}

impl ReplicaView {
    /// See [`concur_base::Inspection::is_leader`].
    pub fn is_leader(&self) -> bool {
        self.role == "leader"
    }
}

/// A replica's uncommitted entries and election timer after a step that changed them. Only a [`ScriptedRun`](crate::ScriptedRun) records
/// these, from the protocol's [`DetailedInspection`](concur_base::DetailedInspection).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaDetails {
    /// Virtual time since the run began.
    pub at: Duration,
    /// The number of observations so far, including the step's commits and its resulting state.
    pub observation_count: usize,
    /// The replica.
    pub node: usize,
    /// The values that it has accepted and does not know to be committed.
    pub uncommitted_entries: Vec<EntryView>,
    /// When it will start an election unless a message arrives first, in virtual time since the run began.
    pub election_deadline: Option<Duration>,
}

/// An [`UncommittedEntry`](concur_base::UncommittedEntry) with a name for its value.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EntryView {
    /// Its place in the log.
    pub instance: Instance,
    /// The ballot or term at which it was accepted.
    pub ballot: u64,
    /// The value, as in [`ObservationKind::Committed`].
    pub value: Option<String>,
}

/// The state of a machine's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MachineStatus {
    /// It is a spare, or was removed from every group.
    Unused,
    /// It is running.
    Up,
    /// It is paused; its messages wait.
    Paused,
    /// It crashed or was stopped.
    Down,
}

/// The result of [`record`](crate::record).
#[derive(Debug, Clone)]
pub struct RecordedOutcome {
    /// The same outcome that [`run`](crate::run()) gives.
    pub outcome: Outcome,
    /// Whether a violation stopped the run at its last observation. Other violations are found afterwards, in the clients' histories.
    pub is_interrupted: bool,
}

/// A recorded run, with the descriptions that a replay page shows.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct RecordedRun {
    /// How the run ended.
    pub result: RecordedOutcome,
    /// Its machines, clients and faults, as text.
    pub description: String,
    /// The number of machines.
    pub machine_count: usize,
    /// A title for each [group](Observation::group). It is empty for the only group, and for one that was never created.
    pub group_titles: Vec<String>,
}

impl RecordedRun {
    /// Describes the recorded run of an ordinary schedule.
    pub fn new(schedule: &Schedule, result: RecordedOutcome) -> Self {
        let title = |group| if schedule.others.is_empty() { String::new() } else { format!("Group {group}") };
        let group_titles = (0..=schedule.others.len()).map(title).collect();
        Self { result, description: schedule.to_string(), machine_count: schedule.machine_count(), group_titles }
    }
}
