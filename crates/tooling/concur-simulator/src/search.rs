//! Exhaustive search over the schedules of a small cluster: a few voters and two or three commands; messages reordered or lost; timers at
//! any time; crashes between any two effects; and restarts from the durable records.
//!
//! [`search`] visits the states of a [`SearchCase`], and reports whether it has seen them all. [`random_walks`] samples larger cases.

mod explorer;

use bytes::Bytes;
use concur_base::{
    Batch, BatchId, BootCount, Footprint, Protocol, QuorumRule, QuorumSystem, ReconfigEntry, ReplicaId, ReplicaSet, Shortcuts, Value,
};
use explorer::Explorer;
use std::collections::BTreeSet;
use std::fmt;

/// The most steps of a random walk.
const WALK_STEPS_MAX: usize = 200;

/// Visits the states that `case` can reach, at most `states_max` of them. Each takes about eight bytes of memory.
///
/// ```
/// # use concur_simulator as concur_sim;
/// # use concur_decision::raft::Raft as MyProtocol;
/// # use concur_base as concur_core;
/// use concur_core::ReplicaId;
/// use concur_sim::search::{SearchCase, search, write_submission};
///
/// let case = SearchCase::<MyProtocol> {
///     first_leader: Some(ReplicaId(0)),
///     submissions: vec![write_submission(0, 0)],
///     uses_clock: true,
///     ..SearchCase::default()
/// };
/// let report = search(case, 100_000)?;
/// assert!(report.is_complete && report.decided_command_count > 0);
/// # Ok::<(), concur_sim::search::Counterexample>(())
/// ```
///
/// A state consists of the voters' protocol instances, their durable records, the undelivered messages, and the observed decisions. Records
/// are durable at the end of each step, unless the replica crashes within it. In that case any prefix of them is durable, and the messages
/// that waited only for that prefix may have been sent. A message that is never delivered counts as lost. A replica's messages to itself
/// arrive either immediately or in any order, like the others. Time does not advance, and any armed timer may fire a limited number of
/// times. If a protocol reads the clock, each replica's clock shows when its last timer was due.
///
/// Every state is checked: no replica in any run decides differently, in value or order; of two conflicting decided commands in a graph, at
/// least one depends on the other; a read covers the prefix that was decided before it began; with shortcuts, an accept
/// quorum durably holds each decided command; and all of the protocol's assertions hold.
///
/// # Errors
///
/// Returns the first schedule that violates an invariant or makes the protocol panic.
///
/// # Panics
///
/// If the case has more than eight submissions.
pub fn search<P: Protocol>(case: SearchCase<P>, states_max: usize) -> Result<SearchReport, Counterexample> {
    Explorer::new(case, states_max).run(|explorer| {
        let start = explorer.initial_state();
        explorer.explore(&start);
    })
}

/// Runs `walk_count` random schedules of `case`, with fixed seeds. The report counts a state each time that a walk reaches it.
///
/// # Errors
///
/// Returns the first schedule that violates an invariant or makes the protocol panic.
///
/// # Panics
///
/// If the case has more than eight submissions.
pub fn random_walks<P: Protocol>(case: SearchCase<P>, walk_count: usize) -> Result<SearchReport, Counterexample> {
    let mut state_count = 0;
    let report = Explorer::new(case, 0).run(|explorer| {
        for seed in 0..walk_count {
            state_count += explorer.run_random_walk(seed as u64, WALK_STEPS_MAX);
        }
    })?;
    Ok(SearchReport { state_count, is_complete: false, ..report })
}

/// The events that may occur in a search, and their limits. Build it with `..SearchCase::default()`, because it may gain fields.
#[derive(Debug)]
pub struct SearchCase<P: Protocol> {
    /// The number of voters.
    pub voter_count: usize,
    /// Replaces the protocol's default quorums.
    pub quorum_rule: Option<QuorumRule>,
    /// The paths around the leader that the protocol may use. With any, decided commands must be durable at an accept quorum.
    pub shortcuts: Shortcuts,
    /// The replicas of which one may begin a read, at any time. The order must be total.
    pub readers: ReplicaSet,
    /// Rivals: values that were proposed earlier and whose messages were all lost, so that only their proposer knows them.
    pub rival_proposals: Vec<(ReplicaId, Value)>,
    /// The values to submit, each with its proposer; at most eight.
    pub submissions: Vec<(ReplicaId, Value)>,
    /// The maximum total number of crashes.
    pub crashes_max: u8,
    /// The replicas that may crash.
    pub crashable_replicas: ReplicaSet,
    /// Pairs that cannot reach each other.
    pub cut_links: Vec<(u8, u8)>,
    /// The replicas that receive only their own messages.
    pub deaf_replicas: ReplicaSet,
    /// A replica that may be told once that its connection to a peer is down, and that peer.
    pub suspicion: Option<(ReplicaId, ReplicaId)>,
    /// Whether the first leader's initial exchange with all voters is complete when the search begins.
    pub is_established: bool,
    /// How many times timers may fire at each replica; never at unlisted replicas.
    pub timer_firings_max: Vec<u8>,
    /// Whether a replica's messages to itself arrive immediately.
    pub delivers_own_messages_first: bool,
    /// The initial leader, for protocols that have one.
    pub first_leader: Option<ReplicaId>,
    /// Whether the protocol reads the clock.
    pub uses_clock: bool,
    /// Selects the messages that the search omits because they only propagate decisions.
    pub is_irrelevant: fn(&P::Message) -> bool,
    /// Selects the records that the disks lose.
    pub is_lost: fn(&P::Record) -> bool,
    /// Stands for the fields of later releases: leave it to `..SearchCase::default()`, which `#[non_exhaustive]` would forbid.
    pub non_exhaustive: (),
}

impl<P: Protocol> Default for SearchCase<P> {
    fn default() -> Self {
        Self {
            voter_count: 3,
            quorum_rule: None,
            shortcuts: Shortcuts::None,
            readers: ReplicaSet::EMPTY,
            rival_proposals: Vec::new(),
            submissions: Vec::new(),
            crashes_max: 0,
            crashable_replicas: ReplicaSet(u64::MAX),
            cut_links: Vec::new(),
            deaf_replicas: ReplicaSet::EMPTY,
            suspicion: None,
            is_established: false,
            timer_firings_max: Vec::new(),
            delivers_own_messages_first: true,
            first_leader: None,
            uses_clock: false,
            is_irrelevant: |_| false,
            is_lost: |_| false,
            non_exhaustive: (),
        }
    }
}

impl<P: Protocol> SearchCase<P> {
    fn quorums(&self) -> QuorumSystem {
        let voters = ReplicaSet::first(self.voter_count);
        self.quorum_rule.clone().map_or_else(|| P::quorums(voters), |rule| QuorumSystem { voters, rule })
    }
}

/// The result of a search that has found no violation.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SearchReport {
    /// The number of visited states.
    pub state_count: usize,
    /// Whether those are all states that the case can reach.
    pub is_complete: bool,
    /// How often a command was decided, over all schedules. A search in which none was has shown nothing.
    pub decided_command_count: u64,
    /// The transitions that each replica has made in some schedule.
    pub transitions: BTreeSet<(ReplicaId, &'static str)>,
}

/// A schedule that violates an invariant.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counterexample {
    /// The violated rule, and a description of the violation.
    pub message: String,
    /// The steps that lead to it.
    pub schedule: Vec<String>,
}

concur_base::debug_as_display!(Counterexample);

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\nfailing schedule:", self.message)?;
        self.schedule.iter().try_for_each(|step| write!(f, "\n  {step}"))
    }
}

impl std::error::Error for Counterexample {}

/// A batch that writes one key, submitted at its origin.
pub fn write_submission(origin: u8, number: u64) -> (ReplicaId, Value) {
    let id = BatchId { origin: ReplicaId(origin), boot: BootCount(1), number };
    let footprint = Footprint::write(Bytes::from_static(b"k"));
    (ReplicaId(origin), Value::Batch(Batch { id, logged_ms: 0, footprint, commands: Bytes::new() }))
}

/// A reconfiguration entry, submitted at its origin.
pub fn reconfig_submission(origin: u8, number: u64) -> (ReplicaId, Value) {
    let id = BatchId { origin: ReplicaId(origin), boot: BootCount(1), number };
    (ReplicaId(origin), Value::Seal(ReconfigEntry { id, body: Bytes::new() }))
}
