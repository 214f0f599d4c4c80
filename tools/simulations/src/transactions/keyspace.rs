//! Clients that use the stores as one keyspace, through the real routing, range merge and watch cursor.
//!
//! The checks use only the reference map and each request's original bounds.

use super::ledger::require;
use super::reference::{MARKER, Reference, marked};
use super::workload::txn_of;
use super::world::{Operation, Scan, World, store_of};
use crate::transactions::coordination::CoordinationExt;
use crate::transactions::network::NetworkExt;
use crate::transactions::workload::WorkloadExt;
use bytes::Bytes;
use concur_base::Wire;
use concur_kv::cross_txn::CrossCommand;
use concur_kv::keyspace::{KeyspaceMap, RangeMerge, Route, ShardAssignment, ShardRange, WatchCursor, shard_index};
use concur_kv::{Answer, Command, DeleteRange, Op, Put, Query, RangeQuery, Reply, Revision, SortOrder, Txn};
use concur_replica::Request;
use concur_simulator::{Pending, Violation};
use easy_ext::ext;
use std::collections::{BTreeMap, BTreeSet};

const SHARD_COUNTS: [u32; 2] = [3, 2];
const KEY_SUFFIXES: [&str; 12] = ["", "a", "b", "c", "d", "e", "f", "g", "{t}", "{t}/1", "{t}/2", "{u}"];

#[ext(KeyspaceExt)]
pub(super) impl World<'_> {
    /// Creates the routes, and returns each shard's keys.
    fn create_keyspace(&mut self) -> Vec<Vec<Bytes>> {
        let (mut routes, mut keys) = (Vec::new(), Vec::new());
        for (number, count) in SHARD_COUNTS.into_iter().enumerate() {
            let mut route = Route::new(key_in(number, ""), Vec::new());
            for index in 0..count {
                let namespace = keys.len().to_string();
                route.shards.push(namespace.clone());
                self.run.keyspace.shards.push(ShardAssignment { namespace, prefix: route.prefix.clone(), index, count });
                keys.push(
                    KEY_SUFFIXES.iter().map(|suffix| key_in(number, suffix)).filter(|key| shard_index(key, count) == index).collect(),
                );
            }
            routes.push(route);
        }
        self.run.keyspace.map = KeyspaceMap::new(routes).expect("the prefixes differ");
        keys
    }

    fn keyspace_operation(&mut self) -> Option<Operation> {
        let mut ops = Vec::new();
        match self.rng.below(20) {
            0..6 => return Some(self.start_scan()),
            6..8 => return self.misrouted_write(),
            8..11 => {
                let ((key, range_end), is_delete) = (self.random_bounds(), self.rng.chance(250_000));
                for ShardRange { shard, key, range_end } in self.run.keyspace.map.split(&key, &range_end) {
                    let op = match is_delete {
                        true => Op::DeleteRange(DeleteRange { key, range_end, prev_kv: false }),
                        false => Op::Range(RangeQuery { key, range_end, ..RangeQuery::default() }),
                    };
                    ops.push((group_of(&shard), op));
                }
            }
            _ => {
                let puts = BTreeMap::from_iter((0..self.rng.between(1, 5)).map(|_| self.random_put()).map(|put| (put.key.clone(), put)));
                ops.extend(puts.into_values().map(|put| (self.route(&put.key), Op::Put(put))));
            }
        }
        let mut parts = BTreeMap::<usize, Txn>::new();
        ops.into_iter().for_each(|(group, op)| parts.entry(group).or_default().success.push(op));
        if parts.len() > 1 {
            let style = self.random_style();
            return self.transaction(style, parts.keys().copied().collect(), parts.into_values().collect());
        }
        let (group, txn) = parts.pop_first()?;
        Some(if txn.is_read_only() { self.read(group, txn) } else { self.writes(group, vec![Command::Txn(txn)]) })
    }

    /// Checks that a request reveals no other route's key to a shard, and that its frontend admits it.
    fn check_routing(&self, group: usize, request: &Request) -> Result<(), Violation> {
        let Some(shard) = self.run.keyspace.shards.get(group) else { return Ok(()) };
        let (bytes, admission) = match request {
            Request::Read { query: Some(query), .. } => (query, shard.check_query(&Query::from_bytes(query).expect("the query is valid"))),
            Request::Command { body, .. } => match CrossCommand::decode(body) {
                Some((.., command)) => (body, command.check_shard(shard)),
                None => (body, shard.check_command(&Command::from_bytes(body).expect("the command is valid"))),
            },
            _ => return Ok(()),
        };
        self.run.ledger.check_residency(bytes, group)?;
        require(admission.is_ok(), "routing", || format!("store {group} refused {bytes:?}"))
    }

    /// Takes the replies of a scan's round, and returns its next queries. After the last, it checks the result.
    fn advance_scan(&mut self, scan: &mut Scan, replies: Vec<Option<Bytes>>) -> Result<Vec<(usize, RangeQuery)>, Violation> {
        for ((shard, query), reply) in scan.merge.requests().into_iter().zip(replies).filter_map(|(request, reply)| Some((request, reply?)))
        {
            let Ok(Reply::Read(Answer::Range(answer))) = Reply::from_bytes(&reply) else { panic!("a valid range got {reply:?}") };
            self.coverage.extend((1..answer.revision.0).contains(&query.revision.0).then_some("page at a past revision"));
            scan.merge.accept(&shard, answer);
        }
        scan.kvs.extend(scan.merge.take_page());
        let queries = Vec::from_iter(scan.merge.requests().into_iter().map(|(shard, query)| (group_of(&shard), query)));
        require(queries.is_empty() == scan.merge.is_done(), "range", || format!("{:?} is stuck", scan.merge))?;
        if queries.is_empty() {
            self.check_scan(scan)?;
        }
        Ok(queries)
    }

    /// Resumes the watch from its cursor's text at a random member of each shard, and interrupts it after a few events.
    fn resume_watch(&mut self) -> Result<(), Violation> {
        let mut cursor: WatchCursor = self.run.keyspace.cursor.parse().expect("a cursor's text parses");
        for group in 0..self.run.keyspace.shards.len() {
            let Some(node) = self.choose_member(group) else { continue };
            let (shard, kv) = (group.to_string(), store_of(self.nodes[node].replica(group).expect("the member runs")));
            let history = kv.history(cursor.start_revision(&shard).unwrap_or(Revision(1)), kv.revision()).expect("nothing is compacted");
            let records = history.flat_map(|changes| changes.records.iter().zip(0..));
            let events = Vec::from_iter(
                records.filter(|(record, index)| cursor.accept(&shard, record.revision(), *index)).take(self.rng.between(1, 2) as usize),
            );
            match events.first() {
                None => cursor.advance(&shard, kv.revision()),
                Some((_, index)) => self.coverage.extend((*index > 0).then_some("watch resumed within a revision")),
            }
            for (record, _) in events {
                let event = record.key_value();
                let (expected, seen) = (self.changes_of(group, &event.key), self.run.keyspace.events.entry(event.key.clone()).or_default());
                seen.push((!record.is_delete()).then_some(event.value));
                require(expected.starts_with(seen), "watch", || {
                    format!("the watch of {:?} saw {seen:?} instead of {expected:?}", event.key)
                })?;
            }
        }
        self.run.keyspace.cursor = cursor.to_string();
        Ok(())
    }

    fn check_watch_complete(&self) -> Result<(), Pending> {
        let mut keys =
            (0..self.run.keyspace.shards.len()).flat_map(|group| self.run.ledger.keys[group].iter().map(move |key| (group, key)));
        let incomplete =
            keys.find(|(group, key)| self.run.keyspace.events.get(*key).map_or(0, Vec::len) < self.changes_of(*group, key).len());
        incomplete.map_or(Ok(()), |(_, key)| Err(format!("the watch lacks a change of {key:?}")))
    }

    /// The values that a key has taken in the reference map.
    fn changes_of(&self, group: usize, key: &Bytes) -> Vec<Option<Bytes>> {
        let mut values = Vec::from_iter(self.run.ledger.states[group].iter().map(|state| state.value(key)));
        values.dedup();
        values.split_off(1)
    }

    fn start_scan(&mut self) -> Operation {
        let ((key, range_end), limit) = (self.random_bounds(), if self.rng.chance(300_000) { self.rng.between(1, 8) as i64 } else { 0 });
        let sort_order = if self.rng.chance(300_000) { SortOrder::Descend } else { SortOrder::None };
        let query = RangeQuery { key, range_end, limit, sort_order, ..RangeQuery::default() };
        let merge = RangeMerge::new(&self.run.keyspace.map, &query, self.rng.between(1, 3) as usize).expect("the query is sorted by key");
        let since = (0..self.run.groups.len()).map(|group| self.run.ledger.position(group)).collect();
        Operation::Scan(Box::new(Scan { query, merge, kvs: Vec::new(), since }))
    }

    /// The keys must be in order, and each shard's must be those of one of its states during the scan.
    fn check_scan(&mut self, Scan { query, merge, kvs, since }: &Scan) -> Result<(), Violation> {
        let precedes = |a: &Bytes, b: &Bytes| if query.sort_order == SortOrder::Descend { a > b } else { a < b };
        let last = kvs.last().filter(|_| merge.has_more());
        let is_selected = |key: &&Bytes| {
            **key >= query.key && (query.range_end == "\0" || **key < query.range_end) && last.is_none_or(|last| !precedes(&last.key, key))
        };
        let is_explained = |group: usize| {
            let found = |key: &Bytes| kvs.iter().find(|kv| kv.key == key).map(|kv| kv.value.clone());
            let explains = |state: &Reference| {
                self.run.ledger.keys[group].iter().all(|key| found(key) == state.value(key).filter(|_| is_selected(&key)))
            };
            self.run.ledger.states[group][since[group]..].iter().any(explains)
        };
        let length = if query.limit > 0 { merge.count().min(query.limit as u64) } else { merge.count() };
        let is_valid = kvs.len() as u64 == length
            && merge.has_more() == (length < merge.count())
            && kvs.is_sorted_by(|a, b| precedes(&a.key, &b.key))
            && (0..since.len()).all(is_explained);
        self.coverage.extend(last.map(|_| "range cut by its limit"));
        self.coverage.extend((BTreeSet::from_iter(kvs.iter().map(|kv| kv.key[MARKER.len()])).len() > 1).then_some("range across routes"));
        require(is_valid, "range", || format!("the reference map does not explain {kvs:?} for {query:?}"))
    }

    /// A write of a client that ignores the routes. The shard's frontend decides whether it is proposed.
    fn misrouted_write(&mut self) -> Option<Operation> {
        let (group, put) = (self.rng.below(self.run.groups.len() as u64) as usize, self.random_put());
        let command = if self.rng.chance(500_000) { Command::Put(put) } else { Command::Txn(txn_of(Op::Put(put))) };
        let is_admitted = self.run.keyspace.shards[group].check_command(&command).is_ok();
        self.coverage.extend((!is_admitted).then_some("foreign key refused"));
        is_admitted.then(|| self.writes(group, vec![command]))
    }

    fn random_put(&mut self) -> Put {
        let route = self.rng.below(SHARD_COUNTS.len() as u64) as usize;
        Put { key: key_in(route, self.choose(&KEY_SUFFIXES).unwrap_or_default()), value: marked(route, self.next_id()), ..Put::default() }
    }

    fn random_bounds(&mut self) -> (Bytes, Bytes) {
        let mut keys = [(); 2].map(|()| self.random_put().key);
        keys.sort();
        keys.map(|key| if self.rng.chance(250_000) { "\0".into() } else { key }).into()
    }

    fn route(&self, key: &[u8]) -> usize {
        group_of(self.run.keyspace.map.shard_of(key).expect("every key has a route"))
    }
}

fn key_in(route: usize, suffix: &str) -> Bytes {
    format!("{MARKER}{route}/{suffix}").into()
}

fn group_of(shard: &str) -> usize {
    shard.parse().expect("a shard's name is its group")
}
