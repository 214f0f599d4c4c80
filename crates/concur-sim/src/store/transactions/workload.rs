//! Generates the clients' operations.

use super::reference::{KEY_COUNT, marked};
use super::world::{Operation, Phase, World, store_id, store_of};
use bytes::Bytes;
use concur_kv::cross_txn::{Coordinator, Cut, TxnId};
use concur_kv::{Alarm, AlarmKind, Command, Compare, DeleteRange, LeaseId, Op, Put, RangeQuery, Relation, Target, Txn};
use std::time::Duration;

/// A read, a write, a transaction and a cut must each finish under contention.
pub(super) const WIDE_OPERATION_COUNT: usize = 4;

impl World<'_> {
    pub(super) fn next_operation(&mut self, client: usize) -> Option<Operation> {
        let (key, range_end) = (marked(0, 0), marked(0, KEY_COUNT));
        let read_all = txn_of(Op::Range(RangeQuery { key: key.clone(), range_end: range_end.clone(), ..RangeQuery::default() }));
        match self.run.phase {
            Phase::Active(since) if self.run.turns.take(client, self.now.since(since), &mut self.rng) => {
                if self.run.keyspace.shards.is_empty() { self.random_operation(client) } else { self.keyspace_operation() }
            }
            Phase::Active(_) | Phase::Quiet => None,
            Phase::Contention(_) if client > 0 => {
                let parts = [1, 0].map(|group| txn_of(Op::Put(self.put(group, client as u64))));
                self.transaction(vec![1, 0], parts.into())
            }
            Phase::Contention(0) => Some(self.cut()),
            Phase::Contention(1) => Some(self.read(0, read_all)),
            Phase::Contention(2) => self.transaction(vec![1, 0], vec![Txn::default(), read_all]),
            Phase::Contention(_) => Some(self.writes(0, vec![Command::Erase { key, range_end }])),
        }
    }

    fn random_operation(&mut self, client: usize) -> Option<Operation> {
        let group_count = self.run.groups.len();
        let (group, number) = (self.rng.below(group_count as u64) as usize, self.rng.below(KEY_COUNT));
        // A stale read is possible only between a `Commit` and its `Resolve`, so one client reads most of the time.
        let commands = match if client == 0 && self.rng.chance(800_000) { 20 } else { self.rng.below(40) } {
            0..20 => {
                let (home, is_read_only) = (if self.run.has_fixed_home { 0 } else { group }, self.rng.chance(150_000));
                let others = (0..group_count).filter(|&other| other != home && self.rng.chance(850_000));
                let groups: Vec<usize> = [home].into_iter().chain(others).collect();
                let mut part = |&group: &usize| {
                    let writes = !is_read_only && self.rng.chance(800_000);
                    self.random_part(group, writes)
                };
                let parts = groups.iter().map(&mut part).collect();
                return self.transaction(groups, parts);
            }
            20..27 => {
                let txn = self.random_part(group, false);
                return Some(self.read(group, txn));
            }
            27..30 => return Some(self.cut()),
            30 => {
                let alarm = Alarm { member: 0, kind: AlarmKind::NoSpace };
                vec![Command::AlarmArm { alarm }, Command::AlarmDisarm { alarm }]
            }
            31 => vec![Command::Erase { key: marked(group, number), range_end: Bytes::new() }],
            32..36 if self.run.has_leases => {
                let id = LeaseId(self.next_id() as i64);
                let mut commands = vec![Command::LeaseGrant { id, ttl_s: 1 }, Command::Put(Put { lease: id, ..self.put(group, number) })];
                commands.extend(self.rng.chance(500_000).then_some(Command::LeaseRevoke { id }));
                commands
            }
            32..37 => vec![Command::Put(self.put(group, number))],
            _ => vec![Command::Txn(self.random_part(group, true))],
        };
        Some(self.writes(group, commands))
    }

    /// A part whose condition, if it has one, is true now.
    fn random_part(&mut self, group: usize, writes: bool) -> Txn {
        let mut part = Txn::default();
        if self.rng.chance(300_000) {
            let key = marked(group, self.rng.below(KEY_COUNT));
            let target = self.run.ledger.latest(group).value(&key).map_or(Target::Version(0), Target::Value);
            part.compare.push(Compare { key, range_end: Bytes::new(), relation: Relation::Equal, target });
        }
        if !writes || self.rng.chance(400_000) {
            let (key, range_end) = self.random_range(group);
            part.success.push(Op::Range(RangeQuery { key, range_end, ..RangeQuery::default() }));
        }
        if writes && self.rng.chance(100_000) {
            let (key, range_end) = self.random_range(group);
            part.success.push(Op::DeleteRange(DeleteRange { key, range_end, prev_kv: false }));
        } else if writes {
            let number = self.rng.below(KEY_COUNT);
            part.success.push(Op::Put(self.put(group, number)));
        }
        part
    }

    fn random_range(&mut self, group: usize) -> (Bytes, Bytes) {
        (marked(group, self.rng.below(KEY_COUNT)), if self.rng.chance(400_000) { marked(group, KEY_COUNT) } else { Bytes::new() })
    }

    fn put(&mut self, group: usize, number: u64) -> Put {
        Put { key: marked(group, number), value: marked(group, self.next_id()), ..Put::default() }
    }

    /// A transaction whose home is the first of its groups.
    pub(super) fn transaction(&mut self, groups: Vec<usize>, parts: Vec<Txn>) -> Option<Operation> {
        let node = self.choose_member(groups[0])?;
        let ticket = store_of(self.nodes[node].replica(groups[0])?).cross_status().ticket;
        let id = TxnId { ticket, home: store_id(groups[0]), nonce: self.run.ledger.begin(&groups, &parts) };
        let coordinator = Coordinator::new(parts, 0, id, self.wall_ms(node), self.operation_timeout()).expect("the parts are valid");
        Some(Operation::Transaction { coordinator: Box::new(coordinator), groups })
    }

    fn cut(&mut self) -> Operation {
        let group_count = self.run.groups.len();
        Operation::Cut { cut: Cut::new(group_count, self.next_id().into(), self.operation_timeout()), views: vec![0; group_count] }
    }

    fn operation_timeout(&mut self) -> Duration {
        self.random_millis(if self.is_healed { 1500 } else { 100 }, 1500)
    }

    pub(super) fn read(&self, group: usize, txn: Txn) -> Operation {
        Operation::Read { group, txn, since: self.run.ledger.position(group) }
    }

    pub(super) fn writes(&mut self, group: usize, commands: Vec<Command>) -> Operation {
        Operation::Writes { group, commands: commands.into_iter().map(|command| (self.next_id(), command)).collect() }
    }
}

pub(super) fn txn_of(op: Op) -> Txn {
    Txn { success: vec![op], ..Txn::default() }
}
