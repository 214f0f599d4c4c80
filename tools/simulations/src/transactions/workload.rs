//! Generates the clients' operations.

use super::network::{cross_request, user};
use super::reference::{EXPIRING, KEY_COUNT, marked};
use super::world::{Operation, Phase, Sender, Style, World, store_id};
use crate::transactions::coordination::CoordinationExt;
use crate::transactions::keyspace::KeyspaceExt;
use crate::transactions::network::NetworkExt;
use bytes::Bytes;
use concur_base::Wire;
use concur_kv::Account;
use concur_kv::cross_txn::{Age, CrossCommand, Cut, Guard, SNAPSHOT_LEVEL, TxnId};
use concur_kv::purge::{ErasureCommand, ErasureRequest};
use concur_kv::{
    Access, Alarm, AlarmKind, AuthCommand, Command, Compare, DeleteRange, LeaseId, Op, Permission, Put, ROOT, RangeQuery, Relation,
    TXN_OPS_MAX, Target, Txn,
};
use easy_ext::ext;
use std::time::Duration;

/// A read, a write, a transaction and a cut must each finish under contention.
pub(super) const WIDE_OPERATION_COUNT: usize = 4;
/// The user without write permission, and its role.
const READER: &str = "reader";

#[ext(WorkloadExt)]
pub(super) impl World<'_> {
    fn next_operation(&mut self, client: usize) -> Option<Operation> {
        let (key, range_end) = (marked(0, 0), marked(0, KEY_COUNT));
        let read_all = txn_of(Op::Range(RangeQuery { key: key.clone(), range_end: range_end.clone(), ..RangeQuery::default() }));
        let style = self.random_style();
        match self.run.phase {
            Phase::Active(since) if self.run.turns.take(client, self.now.since(since), &mut self.rng) => {
                if self.run.keyspace.shards.is_empty() { self.random_operation(client) } else { self.keyspace_operation() }
            }
            Phase::Active(_) | Phase::Quiet => None,
            Phase::Contention if client == 0 => match self.run.clients[0].success_count {
                0 => Some(self.cut()),
                1 => Some(self.read(0, read_all)),
                2 => self.transaction(style, vec![1, 0], vec![Txn::default(), read_all]),
                _ => Some(self.writes(0, vec![Command::Erase { key, range_end }])),
            },
            Phase::AbandonedReads if client > 0 => {
                self.abandon_read(read_all);
                None
            }
            Phase::Contention | Phase::AbandonedReads => {
                let parts = [1, 0].map(|group| txn_of(Op::Put(self.put(group, client as u64))));
                self.transaction(style, vec![1, 0], parts.into())
            }
            Phase::HotKeys => {
                let groups = if client == 1 { vec![1] } else { vec![1, 0] };
                let read = |group| Op::Range(RangeQuery { key: marked(group, 0), ..RangeQuery::default() });
                let update = |&group: &usize| Txn { success: vec![read(group), Op::Put(self.put(group, 0))], ..Txn::default() };
                let parts = groups.iter().map(update).collect();
                self.transaction(Style::Function, groups, parts)
            }
        }
    }

    /// Adds `root` and the reader to the first store, and enables auth there.
    fn enable_auth(&mut self) -> Operation {
        let mut commands = Vec::new();
        for name in [ROOT, READER] {
            commands.push(AuthCommand::RoleAdd { name: name.into() });
            commands.push(AuthCommand::UserAdd { name: name.into(), password: Bytes::new(), no_password: true });
            commands.push(AuthCommand::UserGrantRole { name: name.into(), role: name.into() });
        }
        let permission = Some(Permission { access: Access::Read, key: marked(0, 0), range_end: marked(0, KEY_COUNT) });
        commands.extend([AuthCommand::RoleGrantPermission { name: READER.into(), permission }, AuthCommand::Enable]);
        self.writes(0, commands.into_iter().map(Command::Auth).collect())
    }

    /// The reader claims to be older than every writer, so reservations do not stop it.
    fn abandon_read(&mut self, part: Txn) {
        let nonce = self.next_id().into();
        let (id, age) = (TxnId { ticket: 0, home: store_id(1), nonce }, Age { started_ms: 1, nonce });
        let command = match self.rng.below(3) {
            0 => CrossCommand::Lock { id, age, part, guard: Guard::default(), is_only_part: false },
            1 => CrossCommand::Prepare { id, age, part },
            _ => CrossCommand::Reserve { age, part },
        };
        self.send(0, cross_request(0, &user(READER), &command, SNAPSHOT_LEVEL), Sender::Nobody);
    }

    fn random_style(&mut self) -> Style {
        if self.rng.chance(350_000) { Style::Legacy } else { Style::Conditional }
    }

    fn random_operation(&mut self, client: usize) -> Option<Operation> {
        let group_count = self.run.groups.len();
        let (group, number) = (self.rng.below(group_count as u64) as usize, self.rng.below(KEY_COUNT));
        // A stale read is possible only between a `Commit` and its `Resolve`, so one client reads most of the time.
        let commands = match if client == 0 && self.rng.chance(800_000) { 20 } else { self.rng.below(40) } {
            0..20 => {
                let (home, is_read_only) = (if self.run.has_fixed_home { 0 } else { group }, self.rng.chance(250_000));
                let style = if self.rng.chance(350_000) { Style::Function } else { self.random_style() };
                let others = (0..group_count).filter(|&other| other != home && self.rng.chance(850_000));
                let groups: Vec<usize> = [home].into_iter().chain(others).collect();
                let mut part = |&group: &usize| {
                    let writes = !is_read_only && self.rng.chance(800_000);
                    if style == Style::Function { self.random_function_part(group, writes) } else { self.random_part(group, writes) }
                };
                let mut parts: Vec<Txn> = groups.iter().map(&mut part).collect();
                if style != Style::Legacy {
                    parts.iter_mut().for_each(|part| self.add_ttls_and_padding(part));
                }
                // Like a lock's guard, the condition is no read of the function, and the key may have a lease.
                if style == Style::Function && self.rng.chance(300_000) {
                    parts[0].compare.push(self.true_condition(home));
                }
                return self.transaction(style, groups, parts);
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
            31 if number % 2 == 1 => return Some(self.erasure_with_deadline(group, number)),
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
            part.compare.push(self.true_condition(group));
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

    fn true_condition(&mut self, group: usize) -> Compare {
        let key = marked(group, self.rng.below(KEY_COUNT));
        let target = self.run.ledger.latest(group).value(&key).map_or(Target::Version(0), Target::Value);
        Compare { key, range_end: Bytes::new(), relation: Relation::Equal, target }
    }

    /// Gives some puts a TTL, and sometimes repeats the condition until the part is large.
    fn add_ttls_and_padding(&mut self, part: &mut Txn) {
        for op in &mut part.success {
            if let Op::Put(put) = op
                && self.run.has_ttls
                && self.rng.chance(700_000)
            {
                put.lease = EXPIRING;
            }
        }
        if let Some(condition) = part.compare.first().cloned().filter(|_| self.rng.chance(100_000)) {
            part.compare.resize(TXN_OPS_MAX + 1, condition);
        }
    }

    /// A read, and up to two writes before or after it.
    fn random_function_part(&mut self, group: usize, writes: bool) -> Txn {
        let (key, range_end) = self.random_range(group);
        let mut part = txn_of(Op::Range(RangeQuery { key, range_end, limit: self.rng.below(3) as i64, ..RangeQuery::default() }));
        for _ in 0..if writes { self.rng.between(1, 2) } else { 0 } {
            let number = self.rng.below(KEY_COUNT);
            let delete = DeleteRange { key: marked(group, number), ..DeleteRange::default() };
            let write = if self.rng.chance(400_000) { Op::DeleteRange(delete) } else { Op::Put(self.put(group, number)) };
            part.success.insert(self.rng.below(2) as usize, write);
        }
        part
    }

    fn random_range(&mut self, group: usize) -> (Bytes, Bytes) {
        (marked(group, self.rng.below(KEY_COUNT)), if self.rng.chance(400_000) { marked(group, KEY_COUNT) } else { Bytes::new() })
    }

    fn put(&mut self, group: usize, number: u64) -> Put {
        Put { key: marked(group, number), value: marked(group, self.next_id()), ..Put::default() }
    }

    fn cut(&mut self) -> Operation {
        let group_count = self.run.groups.len();
        Operation::Cut { cut: Cut::new(group_count, self.next_id().into(), self.operation_timeout()), views: vec![0; group_count] }
    }

    fn operation_timeout(&mut self) -> Duration {
        self.random_millis(if self.is_healed { 1500 } else { 100 }, 1500)
    }

    fn read(&self, group: usize, txn: Txn) -> Operation {
        Operation::Read { group, txn, since: self.run.ledger.position(group) }
    }

    fn writes(&mut self, group: usize, commands: Vec<Command>) -> Operation {
        self.encoded_writes(group, commands.iter().map(Wire::to_bytes).collect())
    }

    fn encoded_writes(&mut self, group: usize, commands: Vec<Bytes>) -> Operation {
        Operation::Writes { group, commands: commands.into_iter().map(|command| (self.next_id(), command)).collect() }
    }

    /// Queues an erasure. Its purge is sometimes left to a later one, so that restarts and snapshots meet a queue and empty revisions.
    fn erasure_with_deadline(&mut self, group: usize, number: u64) -> Operation {
        let request = ErasureRequest { id: self.next_id(), key: marked(group, number), ..ErasureRequest::default() };
        let mut commands = vec![ErasureCommand::Queue(Account::Node, request)];
        if self.rng.chance(500_000) {
            commands.extend([ErasureCommand::Purge(u64::MAX), ErasureCommand::Release(u64::MAX)]);
        }
        self.encoded_writes(group, commands.iter().map(ErasureCommand::encode).collect())
    }
}

pub(super) fn txn_of(op: Op) -> Txn {
    Txn { success: vec![op], ..Txn::default() }
}
