//! A seeded model of one parent and its children, whose imports are delayed, repeated and lost.
//!
//! The reference is a map that follows the parent's changes, as a watcher would.

use super::shard::Shard;
use super::{AGE, FOREIGN_HOME, ROUTE};
use crate::support::{delete, put, txn_of};
use bytes::Bytes;
use concur_base::Rng;
use concur_kv::cross_txn::{CrossCommand, CrossReply, TxnId, Vote};
use concur_kv::keyspace::growth::{GrowthCommand, GrowthPhase, Import};
use concur_kv::keyspace::shard_index;
use concur_kv::purge::{ErasureCommand, ErasureRequest};
use concur_kv::{Account, AuthCommand, Command, KeyValue, LeaseId, Op, Put, Revision, SuccessorRole};
use std::collections::BTreeMap;

const CHILD_COUNT: u32 = 3;
const BEGIN: GrowthCommand = GrowthCommand::Begin { route: ROUTE, count: CHILD_COUNT };

struct World {
    rng: Rng,
    parent: Shard,
    /// A member of the parent that has fallen behind.
    stale_member: Shard,
    children: Vec<Shard>,
    reference: BTreeMap<Bytes, KeyValue>,
    in_flight: Vec<(u32, Import)>,
    parts: Vec<(TxnId, Vote)>,
    last_history: u64,
    coverage: Coverage,
}

#[derive(Debug, Default, Clone, Copy)]
struct Coverage {
    ignored_imports: u32,
    emptied_children: u32,
    writes_after_seal: u32,
    leased_keys: u32,
}

impl World {
    fn new(seed: u64, coverage: Coverage) -> Self {
        let parent = Shard::new(1, 0, 1);
        Self {
            rng: Rng::new(seed),
            stale_member: parent.copy(),
            parent,
            children: (0..CHILD_COUNT).map(|index| Shard::new(10 + u64::from(index), index, CHILD_COUNT)).collect(),
            reference: BTreeMap::new(),
            in_flight: Vec::new(),
            parts: Vec::new(),
            last_history: 0,
            coverage,
        }
    }

    fn key(&mut self) -> String {
        format!("{{{}}}", self.rng.below(16))
    }

    fn put(&mut self, lease: LeaseId) -> Put {
        let value = self.rng.next_u64().to_string();
        Put { lease, ..put(&self.key(), &value) }
    }

    fn send_client_request(&mut self) {
        let lease = LeaseId(1 + self.rng.below(2) as i64);
        let command = match self.rng.below(18) {
            0..=3 => Command::Put(self.put(LeaseId::NONE)),
            4 | 5 => Command::Put(self.put(lease)),
            6 | 7 => Command::DeleteRange(delete(&self.key(), "")),
            8 => Command::DeleteRange(delete(&self.key(), &self.key())),
            9 => Command::Txn(txn_of(vec![Op::Put(self.put(LeaseId::NONE)), Op::Put(self.put(LeaseId::NONE))])),
            10 => Command::LeaseGrant { id: lease, ttl_s: 5 + self.rng.below(20) as i64 },
            11 if self.rng.chance(300_000) => Command::LeaseRevoke { id: lease },
            11 => Command::LeaseExpire { leases: self.parent.kv.expired(0, 10) },
            12 => Command::Compact { revision: Revision(self.parent.kv.revision().0 - self.rng.below(3) as i64) },
            13 => Command::Auth(AuthCommand::RoleAdd { name: self.key() }),
            14 => {
                let part = txn_of(vec![Op::Put(self.put(LeaseId::NONE))]);
                let commit = self.parent.commit_command(part, Some(1 + self.rng.below(30) as i64));
                self.parent.send(commit);
                return;
            }
            15 => return self.prepare_part(),
            16 => return self.resolve_part(),
            _ => return self.erase(),
        };
        self.parent.run(command);
    }

    fn prepare_part(&mut self) {
        let id = TxnId { ticket: 0, home: FOREIGN_HOME, nonce: self.rng.next_u64().into() };
        let op = if self.rng.chance(500_000) { Op::Put(self.put(LeaseId::NONE)) } else { Op::DeleteRange(delete(&self.key(), "")) };
        if let CrossReply::Prepared { vote, .. } = self.parent.send(CrossCommand::Prepare { id, age: AGE, part: txn_of(vec![op]) }) {
            self.parts.push((id, vote));
        }
    }

    fn resolve_part(&mut self) {
        let Some((id, vote)) = self.parts.pop() else { return };
        self.parent.send(CrossCommand::Resolve { id, votes: vec![vote] });
    }

    fn erase(&mut self) {
        let request = ErasureRequest { id: self.rng.next_u64(), key: self.key().into(), ..ErasureRequest::default() };
        // A replica would make the erasure wait for the parts.
        let is_queued = self.parts.is_empty() && self.rng.chance(500_000);
        let command = if is_queued { ErasureCommand::Queue(Account::Node, request) } else { ErasureCommand::Purge(u64::MAX) };
        self.parent.apply(&command.encode());
    }

    /// Runs a step that ends with a command of the parent, and lets the reference follow.
    fn step_parent(&mut self, step: impl FnOnce(&mut Self)) {
        let (revision_before, phase) = (self.parent.kv.revision(), self.parent.kv.growth_phase());
        step(self);
        if self.parent.kv.revision() == revision_before {
            return;
        }

        assert!(!matches!(phase, GrowthPhase::Sealed { .. }), "the final revision has changed");
        self.coverage.writes_after_seal += u32::from(phase.is_sealed());
        for record in self.parent.kv.applied() {
            let version = record.key_value();
            self.reference.remove(&version.key);
            if !record.is_delete() {
                self.reference.insert(version.key.clone(), version);
            }
        }
    }

    fn read_page(&mut self) {
        let position = self.children[self.rng.below(CHILD_COUNT.into()) as usize].position();
        let member = if self.rng.chance(200_000) { &self.stale_member } else { &self.parent };
        self.in_flight.extend(member.read_page(position).into_iter().flat_map(|page| page.imports));
    }

    fn deliver_import(&mut self) {
        let Some(last) = self.in_flight.len().checked_sub(1) else { return };
        let age = if self.rng.chance(700_000) { self.rng.below(CHILD_COUNT.into()) } else { self.rng.next_u64() };
        let (index, import) = &self.in_flight[last - age as usize % (last + 1)];

        let child = &mut self.children[*index as usize];
        let before = child.kv.status();
        let position_before = child.position();
        child.import(import);
        assert!(child.kv.revision() >= before.revision);
        assert!(child.kv.applied().is_empty(), "an import is no change for watchers");
        self.coverage.ignored_imports += u32::from(child.position() == position_before);
        self.coverage.emptied_children += u32::from(before.keys > 2 && child.kv.status().keys == 0);
    }

    fn disturb_replica(&mut self) {
        let shard = self.children.get_mut(self.rng.below(u64::from(CHILD_COUNT) + 2) as usize).unwrap_or(&mut self.parent);
        match self.rng.below(8) {
            0 => shard.restart(),
            1 => *shard = shard.copy(),
            _ => shard.flush(self.rng.below(12) as usize),
        }
    }

    fn step(&mut self) {
        match self.rng.below(20) {
            0..=7 => self.step_parent(Self::send_client_request),
            8 => self.parent.tick(self.rng.below(2) * 500, 250),
            9 | 10 => self.read_page(),
            11..=15 => self.deliver_import(),
            16 if self.rng.chance(200_000) => self.stale_member = self.parent.copy(),
            _ => self.disturb_replica(),
        }
    }

    fn run_steps(&mut self, count: u32) {
        for _ in 0..count {
            self.step();
        }
    }

    fn next_history(&mut self) -> u64 {
        self.last_history += 1000;
        self.last_history
    }

    /// The survivor may have missed anything, even the `Begin`.
    fn recover_parent(&mut self) {
        let history = self.next_history();
        self.parent = self.stale_member.successor(SuccessorRole::SealedParent { route: ROUTE, count: CHILD_COUNT }, history);
        self.reference = self.parent.live_keys().into_iter().map(|version| (version.key.clone(), version)).collect();
        self.parts = self.parent.kv.prepared_parts().map(|(id, part)| (id, part.vote)).collect();
    }

    fn run(&mut self) {
        self.run_steps(60);
        self.parent.grow(BEGIN);
        self.run_steps(80);
        if self.rng.chance(400_000) {
            self.parent.grow(GrowthCommand::Cancel { route: ROUTE });
            self.run_steps(30);
            self.parent.grow(BEGIN);
            self.run_steps(40);
        }
        if self.rng.chance(200_000) {
            let history = self.next_history();
            self.children[0] = self.children[0].successor(SuccessorRole::Child, history);
        }

        if self.rng.chance(300_000) {
            self.recover_parent();
        }
        self.parent.grow(GrowthCommand::Seal { route: ROUTE });
        let roles_at_seal = self.parent.kv.auth().roles().count();
        self.run_steps(20);
        assert!(self.parts.is_empty() || !self.children.iter().any(Shard::is_open), "a child has opened despite a prepared part");
        while !self.parts.is_empty() {
            self.step_parent(Self::resolve_part);
        }

        for index in 0..CHILD_COUNT {
            self.children[index as usize].catch_up(&self.parent, index);
        }
        self.run_steps(30);
        for index in 0..CHILD_COUNT {
            self.check_child(index, roles_at_seal);
        }
    }

    fn check_child(&mut self, index: u32, roles_at_seal: usize) {
        let child = &mut self.children[index as usize];
        let share: Vec<_> = self.reference.values().filter(|version| shard_index(&version.key, CHILD_COUNT) == index).cloned().collect();
        assert_eq!(child.live_keys(), share);
        assert!(child.kv.auth().roles().count() >= roles_at_seal);

        let first_revision = self.parent.kv.revision().next().max(Revision(child.id.history.0 as i64 + 1));
        let opened_at = child.kv.growth_status().opened_at.expect("the child has opened");
        assert!(opened_at == first_revision || (child.id.history.0 > 0 && opened_at > first_revision));
        assert_eq!(child.kv.revision(), opened_at);
        assert_eq!(child.kv.compacted(), opened_at);

        let mut leases: Vec<_> = share.iter().map(|version| version.lease).filter(|&lease| lease != LeaseId::NONE).collect();
        self.coverage.leased_keys += leases.len() as u32;
        leases.sort();
        leases.dedup();
        assert_eq!(child.kv.status().leases, leases.len() as u64);
        for lease in leases {
            let [before, after] = [&self.parent, &*child].map(|shard| shard.kv.lease_time_to_live(lease, false, 0));
            assert!(after.ttl_s >= before.ttl_s, "{lease:?} ends early");
            assert!(before.ttl_s < 0 || after.granted_ttl_s == before.granted_ttl_s);
            assert!(!lease.is_private() || after.ttl_s <= before.ttl_s + 1, "{lease:?} has a new TTL");
        }

        // The child continues like any store.
        for version in &share {
            child.run(Command::Put(Put { key: version.key.clone(), ..Put::default() }));
            let next = child.kv.get(&version.key).unwrap();
            assert_eq!(next.version, version.version + 1);
            assert_eq!(next.create_revision, version.create_revision);
        }
        child.run(Command::Compact { revision: child.kv.revision() });
        child.restart();
    }
}

#[test]
fn opened_children_equal_their_shares_of_the_parent() {
    let mut coverage = Coverage::default();
    for seed in 0..60 {
        println!("seed {seed}");
        let mut world = World::new(seed, coverage);
        world.run();
        coverage = world.coverage;
    }

    let Coverage { ignored_imports, emptied_children, writes_after_seal, leased_keys } = coverage;
    assert!(ignored_imports > 0 && emptied_children > 0 && writes_after_seal > 0 && leased_keys > 0, "{coverage:?}");
}
