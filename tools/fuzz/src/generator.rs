//! Deterministic generation of call sequences from a seed and a sequence number.
//!
//! Each sequence uses a small set of adjacent keys (`a`, `a\0`, `ab`, `a\xff`), so that its calls conflict. Generation is biased towards
//! cases that implementations of the API have got wrong:
//!
//! - ranges whose end is empty, zero or before their start;
//! - revisions near the current revision, the compacted revision and the integer limits;
//! - puts, deletes and nested transactions that touch the same keys;
//! - undefined enum values.

use crate::call::Call;
use crate::symbolic::{ASSIGNED_LEASE, COMPACTED_REVISION, CURRENT_REVISION, is_assigned_lease};
use bytes::Bytes;
use concur_proto::etcdserverpb as pb;
use pb::compare::{CompareResult, TargetUnion};
use pb::request_op::Request;

/// Lease IDs that the client chooses.
pub(crate) const CLIENT_LEASE_IDS: [i64; 6] = [1, 2, 7, -3, i64::MAX, i64::MIN];

/// A pseudorandom number generator (SplitMix64).
#[derive(Debug, Clone)]
pub(crate) struct Rng(u64);

impl Rng {
    pub(crate) fn new(seed: u64, sequence: u64) -> Self {
        // Mix twice, so that sequences with adjacent numbers are uncorrelated.
        let mixed_seed = Self(seed).next();
        Self(Self(mixed_seed ^ sequence).next())
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    fn choose<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize].clone()
    }
}

/// Options for generating a sequence.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GeneratorOptions {
    /// The number of calls per sequence.
    pub(crate) call_count: usize,
    /// Whether the reference etcd is 3.7 or later. [`crate::normalisation::EXCLUDED_CALLS`] lists the calls withheld from older versions.
    pub(crate) is_etcd_3_7: bool,
}

/// Generates the sequence with the given number.
pub(crate) fn generate_sequence(seed: u64, number: u64, options: GeneratorOptions) -> Vec<Call> {
    let mut generator = Generator {
        rng: Rng::new(seed, number),
        keys: Vec::new(),
        server_assigned_lease_count: 0,
        has_watches: number.is_multiple_of(2),
        options,
    };
    generator.keys = generator.choose_keys();
    // One sequence in 40 is a short one that tests size limits.
    if number % 40 == 13 {
        return generator.large_sequence();
    }
    (0..options.call_count).map(|_| generator.call()).collect()
}

struct Generator {
    rng: Rng,
    keys: Vec<Bytes>,
    /// The number of leases with a server-assigned ID so far.
    server_assigned_lease_count: u64,
    /// Whether the sequence uses watches. Watches involve waiting, so only half of the sequences do.
    has_watches: bool,
    options: GeneratorOptions,
}

impl Generator {
    fn choose_keys(&mut self) -> Vec<Bytes> {
        let adjacent_keys: [&[u8]; 14] =
            [b"a", b"a\0", b"aa", b"ab", b"a\xff", b"a\xff\xff", b"b", b"c", b"\0", b"\0\0", b"\xff", b"\xff\xff", b"key/1", b"key/2"];
        let count = 3 + self.rng.below(9);
        let mut keys: Vec<Bytes> = (0..count).map(|_| Bytes::from_static(self.rng.choose(&adjacent_keys))).collect();
        let len = self.rng.below(6) + 1;
        keys.push((0..len).map(|_| self.rng.below(256) as u8).collect());
        if self.rng.one_in(10) {
            keys.push(vec![b'l'; 2000].into());
        }
        if self.rng.one_in(4) {
            // Add enough keys to exercise sorting.
            keys.extend((0..30).map(|n| Bytes::from(format!("m{n:02}"))));
        }
        keys
    }

    fn key(&mut self) -> Bytes {
        if self.rng.one_in(60) {
            Bytes::new()
        } else {
            let keys = self.keys.clone();
            self.rng.choose(&keys)
        }
    }

    /// Returns a key and a range end.
    fn key_range(&mut self) -> (Bytes, Bytes) {
        let key = self.key();
        let end = match self.rng.below(12) {
            0..=3 => Bytes::new(),
            4 | 5 => Bytes::from_static(b"\0"),
            6 => key.clone(),
            7 => [&key[..], b"\0"].concat().into(),
            8 => prefix_end(&key),
            _ => self.key(),
        };
        if self.rng.one_in(25) { (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")) } else { (key, end) }
    }

    fn value(&mut self) -> Bytes {
        match self.rng.below(12) {
            0 => Bytes::new(),
            1 => (0..20).map(|_| self.rng.below(256) as u8).collect(),
            2 if self.rng.one_in(30) => vec![b'v'; 10_000].into(),
            _ => Bytes::from(self.rng.below(4).to_string()),
        }
    }

    fn revision(&mut self) -> i64 {
        match self.rng.below(16) {
            0..=6 => 0,
            7 => CURRENT_REVISION,
            8 => CURRENT_REVISION + 1,
            9 => CURRENT_REVISION - 1,
            10 => CURRENT_REVISION - self.rng.below(30) as i64,
            11 => COMPACTED_REVISION + self.rng.below(3) as i64 - 1,
            12 => COMPACTED_REVISION,
            13 => -1,
            14 => self.rng.choose(&[i64::MIN, i64::MAX, -2, 1, i64::MAX - 1]),
            _ => CURRENT_REVISION - self.rng.below(8) as i64,
        }
    }

    fn revision_filter(&mut self) -> i64 {
        match self.rng.below(10) {
            0 => self.rng.choose(&[-1, i64::MAX, i64::MIN, 1]),
            1 | 2 => CURRENT_REVISION - self.rng.below(12) as i64,
            _ => 0,
        }
    }

    fn lease(&mut self) -> i64 {
        match self.rng.below(6) {
            0 | 1 => ASSIGNED_LEASE + self.rng.below(self.server_assigned_lease_count + 1) as i64,
            2 => 4242,
            _ => self.rng.choose(&CLIENT_LEASE_IDS),
        }
    }

    fn range(&mut self) -> pb::RangeRequest {
        let (key, range_end) = self.key_range();
        let mut range = pb::RangeRequest { key, range_end, revision: self.revision(), ..Default::default() };
        if self.rng.one_in(3) {
            range.limit = self.rng.choose(&[1, 2, 3, 5, 100, -1, i64::MAX, i64::MIN]);
        }
        if self.rng.one_in(3) {
            range.sort_order = self.rng.choose(&[0, 1, 2, 2]);
            range.sort_target = self.rng.below(5) as i32;
        }
        if self.options.is_etcd_3_7 && self.rng.one_in(120) {
            range.sort_order = self.rng.choose(&[3, -1, 9]);
        }
        if self.options.is_etcd_3_7 && self.rng.one_in(120) {
            range.sort_target = self.rng.choose(&[5, -1, 77]);
        }
        range.serializable = self.rng.one_in(5);
        range.keys_only = self.rng.one_in(6);
        range.count_only = self.rng.one_in(8);
        if self.rng.one_in(4) {
            range.min_mod_revision = self.revision_filter();
            range.max_mod_revision = self.revision_filter();
            range.min_create_revision = self.revision_filter();
            range.max_create_revision = self.revision_filter();
        }
        range
    }

    fn put(&mut self) -> pb::PutRequest {
        let mut put = pb::PutRequest { key: self.key(), value: self.value(), prev_kv: self.rng.one_in(4), ..Default::default() };
        if self.rng.one_in(4) {
            put.lease = self.lease();
        }
        if self.rng.one_in(8) {
            put.ignore_value = true;
            if !self.rng.one_in(5) {
                put.value = Bytes::new();
            }
        }
        if self.rng.one_in(8) {
            put.ignore_lease = true;
            if !self.rng.one_in(5) {
                put.lease = 0;
            }
        }
        put
    }

    fn delete(&mut self) -> pb::DeleteRangeRequest {
        let (key, range_end) = if self.rng.one_in(2) { (self.key(), Bytes::new()) } else { self.key_range() };
        pb::DeleteRangeRequest { key, range_end, prev_kv: self.rng.one_in(3) }
    }

    fn txn(&mut self, depth: u64) -> pb::TxnRequest {
        let list_len_max = if self.rng.one_in(12) { 6 } else { 3 };
        let count = |generator: &mut Self| generator.rng.below(list_len_max);
        let compare_count = count(self).min(2);
        let (success_count, failure_count) = (count(self), count(self));
        let allows_writes = !self.rng.one_in(3);
        pb::TxnRequest {
            compare: (0..compare_count).map(|_| self.compare()).collect(),
            success: (0..success_count).map(|_| self.op(depth, allows_writes)).collect(),
            failure: (0..failure_count).map(|_| self.op(depth, allows_writes)).collect(),
        }
    }

    fn op(&mut self, depth: u64, allows_writes: bool) -> pb::RequestOp {
        let request = match self.rng.below(if allows_writes { 12 } else { 3 }) {
            0..=2 => Request::RequestRange(self.range()),
            3..=7 => Request::RequestPut(self.put()),
            8 | 9 => Request::RequestDeleteRange(self.delete()),
            10 | 11 if depth < 3 => Request::RequestTxn(self.txn(depth + 1)),
            _ => return pb::RequestOp { request: None },
        };
        if self.rng.one_in(150) { pb::RequestOp { request: None } } else { pb::RequestOp { request: Some(request) } }
    }

    fn compare(&mut self) -> pb::Compare {
        let (key, range_end) = if self.rng.one_in(3) { self.key_range() } else { (self.key(), Bytes::new()) };
        let number = self.rng.below(3) as i64;
        let (target, union) = match self.rng.below(5) {
            0 => (0, TargetUnion::Version(self.rng.choose(&[0, 1, 2, number, i64::MAX, -1]))),
            1 => (1, TargetUnion::CreateRevision(self.revision())),
            2 => (2, TargetUnion::ModRevision(self.revision())),
            3 => (3, TargetUnion::Value(self.value())),
            _ => (4, TargetUnion::Lease(if self.rng.one_in(2) { 0 } else { self.lease() })),
        };
        let mut compare = pb::Compare { result: self.rng.below(4) as i32, target, key, range_end, target_union: Some(union) };
        match self.rng.below(60) {
            0 => compare.target_union = None,
            1 => compare.target = self.rng.below(5) as i32,
            2 => compare.result = self.rng.choose(&[4, -1, 99]),
            3 => compare.target = self.rng.choose(&[5, -1, 99]),
            _ => {}
        }
        if let Some(lease) = order_compared_lease(&mut compare)
            && is_assigned_lease(*lease)
        {
            *lease = CLIENT_LEASE_IDS[(*lease - ASSIGNED_LEASE) as usize % CLIENT_LEASE_IDS.len()];
        }
        compare
    }

    fn compact(&mut self) -> pb::CompactionRequest {
        let revision = match self.rng.below(8) {
            0..=3 => CURRENT_REVISION - self.rng.below(12) as i64,
            4 => CURRENT_REVISION + 1,
            5 => COMPACTED_REVISION + self.rng.below(3) as i64 - 1,
            6 => CURRENT_REVISION,
            _ => self.revision(),
        };
        pb::CompactionRequest { revision, physical: self.rng.one_in(4) }
    }

    fn grant(&mut self) -> Call {
        let id = if self.rng.one_in(3) { 0 } else { self.rng.choose(&CLIENT_LEASE_IDS) };
        if self.rng.one_in(6) {
            let ttl = self.rng.choose(&[0, 1, 2, -1, i64::MIN]);
            return Call::GrantAndRevoke(pb::LeaseGrantRequest { id, ttl });
        }
        let ttl = self.rng.choose(&[600, 3600, 86_400, 9_000_000_000, 9_000_000_001, i64::MAX, 1 << 40]);
        if id == 0 && ttl <= 9_000_000_000 {
            self.server_assigned_lease_count += 1;
        }
        Call::GrantLease(pb::LeaseGrantRequest { id, ttl })
    }

    fn watch(&mut self) -> Call {
        let (key, range_end) = self.key_range();
        let start_revision = match self.rng.below(8) {
            0..=2 => 0,
            3 => CURRENT_REVISION - self.rng.below(30) as i64,
            4 => COMPACTED_REVISION + self.rng.below(3) as i64 - 1,
            5 => CURRENT_REVISION + self.rng.below(6) as i64,
            6 if self.options.is_etcd_3_7 => self.rng.choose(&[-1, 1, i64::MIN, i64::MAX]),
            _ => CURRENT_REVISION - self.rng.below(5) as i64,
        };
        let filters = match self.rng.below(8) {
            0 => vec![0],
            1 => vec![1],
            2 => vec![0, 1],
            3 => vec![1, 1, 9],
            _ => vec![],
        };
        let create = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision,
            filters,
            progress_notify: self.rng.one_in(4),
            prev_kv: self.rng.one_in(3),
            watch_id: self.watch_id(),
            fragment: self.rng.one_in(3),
        };
        Call::Watch(self.rng.below(2) as u8, create)
    }

    fn watch_id(&mut self) -> i64 {
        if self.rng.one_in(2) { 0 } else { self.rng.choose(&[1, 2, 3, 5, -4, i64::MAX, i64::MIN]) }
    }

    fn call(&mut self) -> Call {
        if self.has_watches && self.rng.one_in(9) {
            return match self.rng.below(10) {
                0..=4 => self.watch(),
                5 => Call::CancelWatch(self.rng.below(2) as u8, self.watch_id()),
                6 if self.options.is_etcd_3_7 => Call::RequestProgress(self.rng.below(2) as u8),
                _ => Call::SyncWatches,
            };
        }
        match self.rng.below(100) {
            0..=35 => Call::Range(self.range()),
            36..=39 if self.options.is_etcd_3_7 => Call::RangeStream(self.range()),
            36..=60 => Call::Put(self.put()),
            61..=66 => Call::Delete(self.delete()),
            67..=88 => {
                let txn = self.txn(0);
                Call::Txn(make_safe_for_etcd(txn))
            }
            89 => Call::Compact(self.compact()),
            90..=92 => self.grant(),
            93 | 94 => Call::RevokeLease(self.lease()),
            95 | 96 => Call::TimeToLive(pb::LeaseTimeToLiveRequest { id: self.lease(), keys: self.rng.one_in(2) }),
            97 | 98 => Call::KeepAlive(self.lease()),
            _ => Call::Leases,
        }
    }

    /// Generates values near the size limit, transactions near the operation limit, and fragmented watch responses.
    fn large_sequence(&mut self) -> Vec<Call> {
        let watch = |prev_kv, fragment, start_revision| pb::WatchCreateRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            prev_kv,
            fragment,
            start_revision,
            ..Default::default()
        };
        let mut calls = vec![Call::Watch(0, watch(true, true, 0)), Call::Watch(1, watch(false, false, 0))];
        for _ in 0..6 {
            let mut txn = pb::TxnRequest::default();
            let value_bytes = self.rng.choose(&[100_000, 200_000, 300_000]);
            for index in 0..4 {
                let key = Bytes::from(format!("large{index}"));
                let put = pb::PutRequest { key, value: vec![self.rng.below(256) as u8; value_bytes].into(), ..Default::default() };
                txn.success.push(pb::RequestOp { request: Some(Request::RequestPut(put)) });
            }
            calls.push(Call::Txn(txn));
        }
        calls.extend([Call::SyncWatches, Call::Watch(0, watch(true, true, CURRENT_REVISION - 4)), Call::SyncWatches]);
        for bytes in [1 << 20, 1_500_000, 1_640_000, 2_000_000] {
            let key = self.key();
            calls.push(Call::Put(pb::PutRequest { key, value: vec![b'x'; bytes].into(), ..Default::default() }));
        }
        for count in [127, 128, 129, 200] {
            let ranges: Vec<_> = (0..count).map(|_| pb::RequestOp { request: Some(Request::RequestRange(self.range())) }).collect();
            let inner = pb::RequestOp { request: Some(Request::RequestTxn(self.txn(2))) };
            let (success, failure) = if self.rng.one_in(2) { (ranges, vec![inner]) } else { (vec![inner], ranges) };
            calls.push(Call::Txn(make_safe_for_etcd(pb::TxnRequest { compare: vec![self.compare()], success, failure })));
        }
        calls.extend((0..self.options.call_count / 4).map(|_| self.call()));
        calls
    }
}

/// Returns the lease ID of a less-than or greater-than comparison.
fn order_compared_lease(compare: &mut pb::Compare) -> Option<&mut i64> {
    match (compare.result(), &mut compare.target_union) {
        (CompareResult::Less | CompareResult::Greater, Some(TargetUnion::Lease(lease))) => Some(lease),
        _ => None,
    }
}

fn all_requests(txn: &pb::TxnRequest) -> impl Iterator<Item = &Request> {
    txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref())
}

/// Returns whether a transaction deletes a range whose end is not after its key. Such a transaction may also put a key that it deletes.
fn has_open_ended_delete(txn: &pb::TxnRequest) -> bool {
    all_requests(txn).any(|request| match request {
        Request::RequestDeleteRange(delete) => !delete.range_end.is_empty() && delete.range_end <= delete.key,
        Request::RequestTxn(inner) => has_open_ended_delete(inner),
        _ => false,
    })
}

/// Removes the parts of a transaction that would crash etcd.
fn make_safe_for_etcd(mut txn: pb::TxnRequest) -> pb::TxnRequest {
    if has_open_ended_delete(&txn) {
        remove_puts(&mut txn);
    }
    txn
}

/// Removes all puts. etcd crashes when a put keeps the value of a key deleted earlier in the transaction (3.4, 3.7). It also loses the key
/// when compacting at that revision (3.7: two versions of the key share a revision, and only the tombstone is kept).
fn remove_puts(txn: &mut pb::TxnRequest) {
    for ops in [&mut txn.success, &mut txn.failure] {
        ops.retain(|op| !matches!(op.request, Some(Request::RequestPut(_))));
        for op in ops {
            if let Some(Request::RequestTxn(inner)) = &mut op.request {
                remove_puts(inner);
            }
        }
    }
}

/// Returns the range end for a prefix.
fn prefix_end(key: &Bytes) -> Bytes {
    let Some(last_index) = key.iter().rposition(|&byte| byte != u8::MAX) else { return Bytes::from_static(b"\0") };
    let mut end = key[..=last_index].to_vec();
    end[last_index] += 1;
    end.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn sequence_is_determined_by_seed_and_number() {
        let options = GeneratorOptions { call_count: 300, is_etcd_3_7: true };
        assert_eq!(generate_sequence(7, 3, options), generate_sequence(7, 3, options));
        assert_ne!(generate_sequence(7, 3, options), generate_sequence(7, 4, options));
        assert_ne!(generate_sequence(7, 3, options), generate_sequence(8, 3, options));
    }

    #[test]
    fn adjacent_sequences_are_independent() {
        let options = GeneratorOptions { call_count: 50, is_etcd_3_7: true };
        let sequences: Vec<Vec<Call>> = (0..12).map(|number| generate_sequence(2, number, options)).collect();
        for (index, sequence) in sequences.iter().enumerate() {
            for other_sequence in &sequences[index + 1..] {
                let is_long_txn = |call: &&Call| matches!(call, Call::Txn(txn) if txn.success.len() > 1);
                assert!(!sequence.iter().filter(is_long_txn).any(|call| other_sequence.contains(call)));
            }
        }
    }

    #[test]
    fn transactions_that_crash_etcd_are_not_sent() {
        let put = pb::PutRequest { key: "a".into(), ..Default::default() };
        let delete = pb::DeleteRangeRequest { key: "a".into(), range_end: "\0".into(), prev_kv: false };
        let op = |request| pb::RequestOp { request: Some(request) };
        let inner = pb::TxnRequest { success: vec![op(Request::RequestDeleteRange(delete))], ..Default::default() };
        let success = vec![op(Request::RequestTxn(inner)), op(Request::RequestPut(put))];
        let txn = make_safe_for_etcd(pb::TxnRequest { success, ..Default::default() });
        assert!(all_requests(&txn).all(|request| !matches!(request, Request::RequestPut(_))));
    }

    #[test]
    fn only_client_chosen_lease_ids_are_compared_by_order() {
        let calls = (0..40).flat_map(|number| generate_sequence(31316, number, GeneratorOptions { call_count: 200, is_etcd_3_7: false }));
        let compare_count = calls.flat_map(|call| if let Call::Txn(txn) = call { txn.compare } else { Vec::new() });
        let (mut server_assigned_operators, mut client_chosen_operators) = (BTreeSet::new(), BTreeSet::new());
        for compare in compare_count {
            match compare.target_union {
                Some(TargetUnion::Lease(lease)) if is_assigned_lease(lease) => server_assigned_operators.insert(compare.result()),
                Some(TargetUnion::Lease(lease)) if CLIENT_LEASE_IDS.contains(&lease) => client_chosen_operators.insert(compare.result()),
                _ => continue,
            };
        }
        assert_eq!((server_assigned_operators, client_chosen_operators.len()), ([CompareResult::Equal, CompareResult::NotEqual].into(), 4));
    }

    #[test]
    fn every_kind_of_call_is_generated() {
        let options = GeneratorOptions { call_count: 2000, is_etcd_3_7: true };
        let calls: Vec<Call> = (0..4).flat_map(|number| generate_sequence(1, number, options)).collect();
        for (kind, name) in Call::KINDS.iter().enumerate() {
            assert!(calls.iter().any(|call| call.kind_index() == kind), "{name}");
        }
    }
}
