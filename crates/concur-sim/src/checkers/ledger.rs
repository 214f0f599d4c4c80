//! `Ledger` records what was decided and applied across all replicas. The first replica to decide or apply something records it, and all
//! others must match.
//!
//! These checks run during the simulation, so a violation is reported where it happens. The kind's
//! [`Checker`](crate::kind::Checker) checks the complete client histories.

use crate::checkers::chains::{ApplyRecord, Chain, ChainId, QueryRecord};
use crate::checkers::decisions::Decisions;
use crate::kind::workload::OpId;
use bytes::Bytes;
use concur_core::{BatchId, Epoch, Instance, ReplicaId, Time, Wire};
use concur_peers::Configuration;
use concur_replica::Token;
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

/// A command that at least one replica applied.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct AppliedCommand {
    /// Its operation.
    pub op: OpId,
    /// The encoded command.
    pub body: Bytes,
    /// The state machine's reply.
    pub reply: Bytes,
    /// The logged time at which it was applied.
    pub time_ms: u64,
    /// The virtual time of its first application.
    pub at: Time,
    /// Its position in each chain, starting at 1.
    pub positions: Vec<(ChainId, u64)>,
}

/// A leadership term: an epoch, a ballot, and the ballot's owner if the number does not identify it.
type LeaderTerm = (Epoch, u64, Option<ReplicaId>);

/// A replica in one run of its process.
type ProcessRun = (ReplicaId, u64);

/// The record that all replicas must match.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    chains: BTreeMap<ChainId, Vec<u64>>,
    /// The commands in the order of their first application.
    pub(crate) applied: Vec<AppliedCommand>,
    requested: BTreeMap<Bytes, OpId>,
    applied_index: BTreeMap<OpId, usize>,
    /// The process run that accepted each command, and the request's token there. `None` if other commands may overtake it, or if it was
    /// sent more than once.
    accepted: BTreeMap<OpId, Option<(ProcessRun, Token)>>,
    served: BTreeMap<Bytes, Vec<(ChainId, u64)>>,
    /// Eventual reads that a member served from its applied state without a quorum.
    quorumless_queries: BTreeSet<Bytes>,
    /// Whether the current step served such reads.
    quorumless_step: bool,
    /// The time of each machine's latest start.
    started: BTreeMap<ReplicaId, Time>,
    decided: BTreeMap<(Epoch, Instance), Option<BatchId>>,
    pub(crate) decisions: Decisions,
    /// The reconfiguration entry that each epoch ended with.
    epoch_ends: BTreeMap<Epoch, (Instance, BatchId)>,
    leaders: BTreeMap<LeaderTerm, ProcessRun>,
}

impl Ledger {
    /// Records that a client sent a command.
    pub(crate) fn record_request(&mut self, body: Bytes, op: OpId) {
        let first = *self.requested.entry(body).or_insert(op);
        assert!(first == op, "the workload encodes {first} and {op} alike, but each command must have its own bytes");
    }

    /// Records that a replica accepted a client's command. There is no token if other commands may overtake it.
    pub(crate) fn record_accepted(&mut self, body: &Bytes, by: ProcessRun, token: Option<Token>) {
        let Some(&op) = self.requested.get(body) else { return };
        self.accepted.entry(op).and_modify(|taken| *taken = None).or_insert(token.map(|token| (by, token)));
    }

    /// Checks, chain by chain, that the commands that a replica accepted were applied in their order of arrival.
    pub(crate) fn check_arrival_order(&self) -> Result<(), Violation> {
        let mut last: BTreeMap<(ChainId, ProcessRun), (Token, OpId)> = BTreeMap::new();
        for AppliedCommand { op, positions, .. } in &self.applied {
            let Some(&Some((by, token))) = self.accepted.get(op) else { continue };
            for &(chain, _) in positions {
                if let Some((_, before)) = last.insert((chain, by), (token, *op)).filter(|(before, _)| *before > token) {
                    return Err(Violation::new(
                        "turn",
                        format!("{} accepted {op} before {before}, but they were applied in the opposite order", by.0),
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
        total: bool,
    ) -> Result<bool, Violation> {
        let first = *self.decided.entry((epoch, instance)).or_insert(id);
        if first != id {
            let message = format!("{instance} of epoch {} is {first:?} elsewhere and {id:?} at {replica}", epoch.0);
            return Err(Violation::new("agreement", message));
        }
        let reconfig_id = id.filter(|&id| self.decisions.reconfig(epoch, id).is_some());
        let Some(id) = reconfig_id else {
            let is_after_end = |&(end, _): &(Instance, BatchId)| total && instance > end;
            let Some((end, _)) = self.epoch_ends.get(&epoch).copied().filter(is_after_end) else { return Ok(false) };
            let message = format!("{replica} applied {instance} of epoch {}, which ended with {end}", epoch.0);
            return Err(Violation::new("sealed", message));
        };
        let first = *self.epoch_ends.entry(epoch).or_insert((instance, id));
        if first != (instance, id) {
            let message = format!("epoch {} ended with {first:?} elsewhere and with {instance} = {id:?} at {replica}", epoch.0);
            return Err(Violation::new("sealed", message));
        }
        Ok(true)
    }

    /// The configuration in the reconfiguration entry that ended an epoch.
    pub(crate) fn next_configuration(&self, epoch: Epoch) -> Option<Configuration> {
        let (_, id) = self.epoch_ends.get(&epoch)?;
        Configuration::from_bytes(self.decisions.reconfig(epoch, *id)?).ok()
    }

    /// Records that a replica applied a command, and checks its chains against the other replicas'.
    pub(crate) fn record_applied(&mut self, (replica, at): (ReplicaId, Time), applied: ApplyRecord) -> Result<(), Violation> {
        let mut extended_chains = 0;
        for &(id, Chain { count, hash }) in &applied.chains {
            let known = self.chains.entry(id).or_default();
            match known.get(count as usize - 1) {
                Some(&first) if first == hash => {}
                Some(_) => {
                    let first = self.applied.iter().find(|command| command.positions.contains(&(id, count)));
                    let first = first.map_or("?".to_owned(), |command| command.op.to_string());
                    let local_op = self.requested.get(&applied.body).map_or("?".to_owned(), OpId::to_string);
                    let message = format!("command {count} of chain {id} differs: it is {first} elsewhere and {local_op} at {replica}");
                    return Err(Violation::new("order", message));
                }
                None if known.len() as u64 + 1 == count => {
                    known.push(hash);
                    extended_chains += 1;
                }
                None => return Err(Violation::new("order", format!("{replica} applied command {count} of chain {id} after a gap"))),
            }
        }
        if extended_chains == 0 && !applied.chains.is_empty() {
            return Ok(());
        }
        if extended_chains != applied.chains.len() {
            return Err(Violation::new("order", format!("{replica} applied a command that extends only some of its chains")));
        }
        self.record_first_apply((replica, at), applied)
    }

    fn record_first_apply(&mut self, (replica, at): (ReplicaId, Time), applied: ApplyRecord) -> Result<(), Violation> {
        let Some(&op) = self.requested.get(&applied.body) else {
            return Err(Violation::new("invented", format!("{replica} applied a command that no client sent: {:?}", applied.body)));
        };
        if self.applied_index.insert(op, self.applied.len()).is_some() {
            return Err(Violation::new("exactly once", format!("{op} was applied twice; the duplicate was first seen at {replica}")));
        }
        let positions = applied.chains.iter().map(|&(id, chain)| (id, chain.count)).collect();
        self.applied.push(AppliedCommand { op, body: applied.body, reply: applied.reply, time_ms: applied.time_ms, at, positions });
        Ok(())
    }

    /// Records that a replica served a query. If the same attempt is served again, the last result counts, because that is the one sent.
    pub(crate) fn record_served(&mut self, query_record: QueryRecord) {
        if self.quorumless_step {
            self.quorumless_queries.insert(query_record.query.clone());
        }
        self.served.insert(query_record.query, query_record.chains);
    }

    /// The length of each chain when a query was served.
    pub(crate) fn observed_chains(&self, query: &Bytes) -> Option<&[(ChainId, u64)]> {
        self.served.get(query).map(Vec::as_slice)
    }

    /// Whether a query was served without a quorum. Its state may then be older than one that the member served before its restart.
    pub(crate) fn was_served_without_quorum(&self, query: &Bytes) -> bool {
        self.quorumless_queries.contains(query)
    }

    /// Records the time of a machine's first step.
    pub(crate) fn record_start(&mut self, machine: ReplicaId, now: Time) {
        self.started.insert(machine, now);
    }

    /// Records whether a machine's step serves queries without a quorum, and checks that the machine has waited long enough for one.
    pub(crate) fn record_quorumless_step(
        &mut self,
        machine: ReplicaId,
        serves: bool,
        now: Time,
        election: Duration,
    ) -> Result<(), Violation> {
        self.quorumless_step = serves;
        let started = self.started.get(&machine).copied().unwrap_or_default();
        // Three election timeouts by its own clock, which may run fast.
        if serves && now.since(started) < election * 2 {
            let message = format!("{machine} stopped waiting for a quorum only {:?} after its start", now.since(started));
            return Err(Violation::new("stale read", message));
        }
        Ok(())
    }

    /// The command of a write operation, if it was applied.
    pub(crate) fn applied_command(&self, op: OpId) -> Option<&AppliedCommand> {
        self.applied_index.get(&op).map(|&index| &self.applied[index])
    }

    /// Checks that an acknowledged command was applied, with the same reply.
    pub(crate) fn check_acknowledgement(&self, replica: ReplicaId, op: OpId, reply: &Bytes) -> Result<(), Violation> {
        match self.applied_command(op) {
            None => Err(Violation::new("acknowledged", format!("{replica} acknowledged {op}, which was never applied"))),
            Some(command) if command.reply != reply => {
                Err(Violation::new("acknowledged", format!("{replica} answered {op} with a different reply than applying it gave")))
            }
            Some(_) => Ok(()),
        }
    }

    /// Records a leader, and checks that no other process run led in the same term.
    pub(crate) fn record_leader(&mut self, run: ProcessRun, lead: LeaderTerm) -> Result<(), Violation> {
        let first = *self.leaders.entry(lead).or_insert(run);
        if first == run {
            return Ok(());
        }
        let ((first, boot), (replica, other_boot), (epoch, ballot, _)) = (first, run, lead);
        let message = format!("{first} in run {boot} and {replica} in run {other_boot} both lead at ballot {ballot} of epoch {}", epoch.0);
        Err(Violation::new("two leaders", message))
    }

    /// Whether these chains are as long as any replica's.
    pub(crate) fn is_caught_up(&self, chains: &BTreeMap<ChainId, Chain>) -> bool {
        self.chains.iter().all(|(id, known)| chains.get(id).is_some_and(|chain| chain.count == known.len() as u64))
    }

    /// Checks that chains loaded from a snapshot or from disk match the applied history.
    pub(crate) fn check_chains(&self, replica: ReplicaId, chains: &BTreeMap<ChainId, Chain>) -> Result<(), Violation> {
        for (id, chain) in chains.iter().filter(|(_, chain)| chain.count > 0) {
            let known = self.chains.get(id).and_then(|known| known.get(chain.count as usize - 1));
            if known != Some(&chain.hash) {
                let message =
                    format!("{replica} holds state for {} commands of chain {id} that does not match the applied history", chain.count);
                return Err(Violation::new("state", message));
            }
        }
        Ok(())
    }
}
