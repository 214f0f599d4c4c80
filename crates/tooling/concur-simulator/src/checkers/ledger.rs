//! `Ledger` records the decisions and applied commands of all replicas. The first replica to decide an instance or apply a command records
//! it, and all others must match.
//!
//! These checks run during the simulation, so a violation is reported where it happens. The kind's [`Checker`](crate::kind::Checker) checks
//! the complete client histories.

use crate::checkers::chains::{ApplyRecord, Chain, ChainHistory, ChainId, QueryRecord};
use crate::checkers::decisions::Decisions;
use crate::kind::workload::OpId;
use bytes::Bytes;
use concur_base::{BatchId, Epoch, Instance, ReplicaId, Time, Wire};
use concur_peers::Configuration;
use concur_replica::RequestId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The invariant's name. Runs that violate the same invariant have the same kind.
    pub kind: &'static str,
    /// A description of the violation.
    pub message: String,
}

impl Violation {
    /// Creates a violation of the invariant named `kind`.
    pub fn new(kind: &'static str, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }

    /// Prefixes the message with the group's number.
    pub(crate) fn in_group(self, group: usize) -> Self {
        Self { message: format!("in group {group}: {}", self.message), ..self }
    }
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.kind, self.message)
    }
}

/// The violation of a replica whose chain differs from the history at this position.
pub fn chain_divergence((id, count): (ChainId, u64)) -> Violation {
    Violation::new("agreement", format!("command {count} of chain {id}, or its reply, differs from that of another replica"))
}

/// A command that at least one replica applied.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct AppliedCommand {
    /// The client operation that sent the command.
    pub op: OpId,
    /// The encoded command.
    pub body: Bytes,
    /// The state machine's reply.
    pub reply: Bytes,
    /// The log timestamp with which it was applied.
    pub time_ms: u64,
    /// The virtual time of its first application.
    pub at: Time,
    /// Its position in each chain, starting at 1.
    pub positions: Vec<(ChainId, u64)>,
}

/// An acknowledged write with its position in a chain. Every later strong read must see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AcknowledgedWrite {
    pub(crate) op: OpId,
    pub(crate) chain: ChainId,
    pub(crate) position: u64,
}

/// A leadership term: an epoch, a ballot, and the ballot's owner if the number does not identify it.
type LeaderTerm = (Epoch, u64, Option<ReplicaId>);

/// Identifies a process: its machine, and that machine's boot count.
type ProcessId = (ReplicaId, u64);

/// The record that all replicas must match.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    chains: ChainHistory,
    /// The commands in the order of their first application.
    pub(crate) applied_commands: Vec<AppliedCommand>,
    op_by_command: BTreeMap<Bytes, OpId>,
    command_index_by_op: BTreeMap<OpId, usize>,
    /// The process that accepted each command, and the request's token there. `None` if other commands may overtake it, or if it was sent
    /// more than once.
    acceptances: BTreeMap<OpId, Option<(ProcessId, RequestId)>>,
    served_queries: BTreeMap<Bytes, Vec<(ChainId, u64)>>,
    /// Eventual reads that a member served from its applied state without a quorum.
    quorumless_queries: BTreeSet<Bytes>,
    /// Whether the current step served such reads.
    is_quorumless_step: bool,
    /// The time of each machine's latest start.
    start_times: BTreeMap<ReplicaId, Time>,
    applied_instances: BTreeMap<(Epoch, Instance), Option<BatchId>>,
    pub(crate) decisions: Decisions,
    /// The reconfiguration entry that each epoch ended with.
    epoch_ends: BTreeMap<Epoch, (Instance, BatchId)>,
    leaders: BTreeMap<LeaderTerm, ProcessId>,
    /// By machine, the length of each chain that replies have reported as applied there.
    pub(crate) confirmed_chains: BTreeMap<usize, BTreeMap<ChainId, u64>>,
}

impl Ledger {
    /// Records that a client sent a command.
    pub(crate) fn record_request(&mut self, body: Bytes, op: OpId) {
        let first_op = *self.op_by_command.entry(body).or_insert(op);
        assert!(first_op == op, "the workload encodes {first_op} and {op} alike, but each command must have its own bytes");
    }

    /// Forgets a command that was rejected without effect and is never sent again, so that applying it is a violation.
    pub(crate) fn record_rejection(&mut self, body: &Bytes, op: OpId) -> Result<(), Violation> {
        self.op_by_command.remove(body);
        match self.applied_command(op) {
            Some(_) => Err(Violation::new("refused", format!("{op} was rejected without effect, but was applied"))),
            None => Ok(()),
        }
    }

    /// Records that a replica accepted a client's command. There is no token if other commands may overtake it.
    pub(crate) fn record_acceptance(&mut self, body: &Bytes, process: ProcessId, token: Option<RequestId>) {
        let Some(&op) = self.op_by_command.get(body) else { return };
        self.acceptances.entry(op).and_modify(|acceptance| *acceptance = None).or_insert(token.map(|token| (process, token)));
    }

    /// Checks, chain by chain, that the commands that a replica accepted were applied in their order of arrival.
    pub(crate) fn check_arrival_order(&self) -> Result<(), Violation> {
        let mut last_applied: BTreeMap<(ChainId, ProcessId), (RequestId, OpId)> = BTreeMap::new();
        for AppliedCommand { op, positions, .. } in &self.applied_commands {
            let Some(&Some((process, token))) = self.acceptances.get(op) else { continue };
            for &(chain, _) in positions {
                if let Some((_, before)) = last_applied.insert((chain, process), (token, *op)).filter(|(before, _)| *before > token) {
                    return Err(Violation::new(
                        "turn",
                        format!("{} accepted {op} before {before}, but they were applied in the opposite order", process.0),
                    ));
                }
            }
        }
        Ok(())
    }

    /// Records that a replica applied an instance. Returns whether the instance ended its epoch.
    pub(crate) fn record_instance(
        &mut self,
        replica: ReplicaId,
        epoch: Epoch,
        instance: Instance,
        id: Option<BatchId>,
        is_total_order: bool,
    ) -> Result<bool, Violation> {
        let first_seen = *self.applied_instances.entry((epoch, instance)).or_insert(id);
        if first_seen != id {
            let message = format!("{instance} of epoch {} is {first_seen:?} elsewhere and {id:?} at {replica}", epoch.0);
            return Err(Violation::new("agreement", message));
        }
        let reconfig_id = id.filter(|&id| self.decisions.reconfig_body(epoch, id).is_some());
        let Some(id) = reconfig_id else {
            let is_after_end = |&(end, _): &(Instance, BatchId)| is_total_order && instance > end;
            let Some((end, _)) = self.epoch_ends.get(&epoch).copied().filter(is_after_end) else { return Ok(false) };
            let message = format!("{replica} applied {instance} of epoch {}, which ended with {end}", epoch.0);
            return Err(Violation::new("sealed", message));
        };
        let first_seen = *self.epoch_ends.entry(epoch).or_insert((instance, id));
        if first_seen != (instance, id) {
            let message = format!("epoch {} ended with {first_seen:?} elsewhere and with {instance} = {id:?} at {replica}", epoch.0);
            return Err(Violation::new("sealed", message));
        }
        Ok(true)
    }

    /// The configuration in the reconfiguration entry that ended an epoch.
    pub(crate) fn next_configuration(&self, epoch: Epoch) -> Option<Configuration> {
        let (_, id) = self.epoch_ends.get(&epoch)?;
        Configuration::from_bytes(self.decisions.reconfig_body(epoch, *id)?).ok()
    }

    /// Records that a replica applied a command, and checks its chains against the other replicas'.
    pub(crate) fn record_applied_command(&mut self, (replica, at): (ReplicaId, Time), record: ApplyRecord) -> Result<(), Violation> {
        let is_first = self.chains.record(&record).map_err(|(id, count)| {
            let first = self.applied_commands.iter().find(|command| command.positions.contains(&(id, count)));
            let first = first.map_or("?".to_owned(), |command| command.op.to_string());
            let local_op = self.op_by_command.get(&record.body).map_or("?".to_owned(), OpId::to_string);
            Violation::new("order", format!("command {count} of chain {id} differs: it is {first} elsewhere and {local_op} at {replica}"))
        })?;
        if is_first { self.record_first_apply((replica, at), record) } else { Ok(()) }
    }

    fn record_first_apply(&mut self, (replica, at): (ReplicaId, Time), record: ApplyRecord) -> Result<(), Violation> {
        let Some(&op) = self.op_by_command.get(&record.body) else {
            return Err(Violation::new(
                "invented",
                format!("{replica} applied a command that no client sent, or that was rejected: {:?}", record.body),
            ));
        };
        if self.command_index_by_op.insert(op, self.applied_commands.len()).is_some() {
            return Err(Violation::new("exactly once", format!("{op} was applied twice; the duplicate was first seen at {replica}")));
        }
        let positions = record.chains.iter().map(|&(id, chain)| (id, chain.count)).collect();
        self.applied_commands.push(AppliedCommand { op, body: record.body, reply: record.reply, time_ms: record.time_ms, at, positions });
        Ok(())
    }

    /// Records that a replica served a query. If the same attempt is served again, the last result counts, because that is the one sent.
    pub(crate) fn record_served_query(&mut self, query_record: QueryRecord) {
        if self.is_quorumless_step {
            self.quorumless_queries.insert(query_record.query.clone());
        }
        self.served_queries.insert(query_record.query, query_record.chains);
    }

    /// The length of each chain when a query was served.
    pub(crate) fn observed_chains(&self, query: &Bytes) -> Option<&[(ChainId, u64)]> {
        self.served_queries.get(query).map(Vec::as_slice)
    }

    /// Whether a query was served without a quorum. Its state may then be older than one that the member served before its restart.
    pub(crate) fn was_served_without_quorum(&self, query: &Bytes) -> bool {
        self.quorumless_queries.contains(query)
    }

    /// Records the time of a machine's first step.
    pub(crate) fn record_start(&mut self, machine: ReplicaId, now: Time) {
        self.start_times.insert(machine, now);
    }

    /// The time of a machine's latest start.
    pub(crate) fn start_time(&self, machine: ReplicaId) -> Time {
        self.start_times.get(&machine).copied().unwrap_or_default()
    }

    /// Whether the current step serves queries without a quorum.
    pub(crate) fn is_quorumless_step(&self) -> bool {
        self.is_quorumless_step
    }

    /// Records whether a machine's step serves queries without a quorum, and checks that the machine has waited long enough for one.
    pub(crate) fn record_quorumless_step(
        &mut self,
        machine: ReplicaId,
        is_quorumless: bool,
        now: Time,
        election_timeout: Duration,
    ) -> Result<(), Violation> {
        self.is_quorumless_step = is_quorumless;
        let started_at = self.start_time(machine);
        // Three election timeouts by its own clock, which may run fast.
        if is_quorumless && now.since(started_at) < election_timeout * 2 {
            let message = format!("{machine} stopped waiting for a quorum only {:?} after its start", now.since(started_at));
            return Err(Violation::new("stale read", message));
        }
        Ok(())
    }

    /// The command of a write operation, if it was applied.
    pub(crate) fn applied_command(&self, op: OpId) -> Option<&AppliedCommand> {
        self.command_index_by_op.get(&op).map(|&index| &self.applied_commands[index])
    }

    /// Checks that an acknowledged command was applied, with the same reply.
    pub(crate) fn check_acknowledgement(&self, replica: ReplicaId, op: OpId, reply: &Bytes) -> Result<(), Violation> {
        match self.applied_command(op) {
            None => Err(Violation::new("acknowledged", format!("{replica} acknowledged {op}, which was never applied"))),
            Some(command) if command.reply != reply => {
                Err(Violation::new("acknowledged", format!("the reply of {replica} to {op} differs from the result of applying it")))
            }
            Some(_) => Ok(()),
        }
    }

    /// Records a leader, and checks that no other process led in the same term.
    pub(crate) fn record_leader(&mut self, process: ProcessId, term: LeaderTerm) -> Result<(), Violation> {
        let first = *self.leaders.entry(term).or_insert(process);
        if first == process {
            return Ok(());
        }
        let ((first, boot), (replica, other_boot), (epoch, ballot, _)) = (first, process, term);
        let message = format!("{first} (boot {boot}) and {replica} (boot {other_boot}) both lead at ballot {ballot} of epoch {}", epoch.0);
        Err(Violation::new("two leaders", message))
    }

    /// The number of terms that have had a leader.
    pub(crate) fn term_count(&self) -> usize {
        self.leaders.len()
    }

    /// Whether these chains are as long as any replica's.
    pub(crate) fn is_caught_up(&self, chains: &BTreeMap<ChainId, Chain>) -> bool {
        self.chains.is_caught_up(chains)
    }

    /// Checks that chains loaded from a snapshot or from disk match the applied history.
    pub(crate) fn check_chains(&self, replica: ReplicaId, chains: &BTreeMap<ChainId, Chain>) -> Result<(), Violation> {
        let Some((id, count)) = self.chains.find_divergence(chains) else { return Ok(()) };
        let message = format!("{replica} holds state for {count} commands of chain {id} that does not match the applied history");
        Err(Violation::new("state", message))
    }
}
