//! The store's workload: it generates and encodes client operations, and decodes replies. Each operation has a unique encoding, so that
//! applied commands can be traced back to their operations.

use crate::kind::{GeneratedOperation, OpId, OperationMix, ReadQuery, Workload};
use crate::schedule::{CLIENTS_MAX, Operation, OperationKind};
use bytes::Bytes;
use concur_base::{Footprint, Rng, Span, Wire};
use concur_kv::{
    Answer, Command, Compare, DeleteRange, LeaseId, Op, OpReply, Put, Query, RangeQuery, Relation, Reply, Revision, Target, Txn,
};
use std::collections::BTreeMap;

/// The client number of the lease holder of an ordinary run. The open-loop clients of an overload run have the next one.
pub(crate) const LEASE_HOLDER_CLIENT: u16 = CLIENTS_MAX as u16 - 2;

/// The workload of one client.
#[derive(Default)]
pub(super) struct StoreWorkload {
    /// The last revision that the client saw of each key.
    seen_revisions: BTreeMap<u8, Revision>,
}

impl Workload for StoreWorkload {
    fn command(&mut self, id: OpId, operation: &Operation, _rng: &mut Rng) -> Bytes {
        encode_command(id, operation, self.seen_revisions.get(&operation.key).copied().unwrap_or_default())
    }

    fn query(&self, id: OpId, attempt: u32, operation: &Operation, _rng: &mut Rng) -> ReadQuery {
        ReadQuery { query: encode_query(id, attempt, operation), footprint: read_footprint(operation) }
    }

    /// Records the key's revision from a reply, for the next compare-and-swap.
    fn record_reply(&mut self, operation: &Operation, reply: &Bytes) {
        let seen_revision = match Reply::from_bytes(reply) {
            Ok(Reply::Put(put)) => put.revision,
            Ok(Reply::Read(Answer::Range(range))) if operation.act != OperationKind::GetAll => {
                range.kvs.first().map_or(Revision(0), |kv| kv.mod_revision)
            }
            Ok(Reply::Txn(txn)) if operation.act == OperationKind::Swap => match txn.replies.first() {
                Some(OpReply::Put(put)) => put.revision,
                Some(OpReply::Range(range)) => range.kvs.first().map_or(Revision(0), |kv| kv.mod_revision),
                _ => return,
            },
            _ => return,
        };
        self.seen_revisions.insert(operation.key, seen_revision);
    }
}

pub(super) fn generate_operation(rng: &mut Rng, mix: &OperationMix) -> GeneratedOperation {
    use OperationKind::{Delete, Get, GetAll, Peek, Put, PutTwo, Swap};
    let is_write = rng.below(100) < mix.write_percent;
    let kinds: &[OperationKind] = if is_write { &[Put, Put, Put, Put, Swap, Swap, PutTwo, Delete] } else { &[Get, Get, Get, GetAll, Peek] };
    let kind = kinds[rng.below(kinds.len() as u64) as usize];
    let key = rng.below(u64::from(mix.key_count)) as u8;
    let padding = match kind {
        Put if mix.long_values_per_million == 0 => 100,
        _ if rng.chance(mix.long_values_per_million) => rng.between(400, 1_500) as u16,
        _ => 0,
    };
    GeneratedOperation { kind, key, padding }
}

/// The name of a key.
pub(super) fn key(number: u8) -> Bytes {
    const KEYS: [&[u8]; 9] = [b"k0", b"k1", b"k2", b"k3", b"k4", b"k5", b"k6", b"k7", b"k8"];
    Bytes::from_static(KEYS[usize::from(number)])
}

/// The keys that an operation touches.
pub(super) fn touched_keys(operation: &Operation, key_count: u8) -> std::ops::Range<u8> {
    match operation.act {
        OperationKind::PutTwo => operation.key..operation.key + 2,
        OperationKind::GetAll => 0..key_count + 1,
        _ => operation.key..operation.key + 1,
    }
}

/// The command of a write operation. `seen_revision` is the key's revision as the client last saw it, or 0.
fn encode_command(id: OpId, operation: &Operation, seen_revision: Revision) -> Bytes {
    let value = Bytes::from(format!("{id}{:.<width$}", "", width = usize::from(operation.padding)));
    let put = |number: u8| Put { key: key(number), value: value.clone(), ..Put::default() };
    let compare = |relation, target| Compare { key: key(operation.key), range_end: Bytes::new(), relation, target };
    let command = match operation.act {
        OperationKind::Put => Command::Put(put(operation.key)),
        OperationKind::Swap => Command::Txn(Txn {
            compare: vec![compare(Relation::Equal, Target::Mod(seen_revision))],
            success: vec![Op::Put(put(operation.key))],
            failure: vec![
                Op::Range(RangeQuery { key: key(operation.key), ..RangeQuery::default() }),
                // Never true; it only makes the encoding unique.
                Op::Txn(Txn { compare: vec![compare(Relation::Equal, Target::Value(value.clone()))], ..Txn::default() }),
            ],
        }),
        OperationKind::PutTwo => Command::Txn(Txn {
            compare: vec![],
            success: vec![Op::Put(put(operation.key)), Op::Put(put(operation.key + 1))],
            failure: vec![],
        }),
        OperationKind::Delete => {
            let delete = Op::DeleteRange(DeleteRange { key: key(operation.key), range_end: Bytes::new(), prev_kv: true });
            let compare = vec![compare(Relation::NotEqual, Target::Value(value.clone()))];
            Command::Txn(Txn { compare, success: vec![delete.clone()], failure: vec![delete] })
        }
        OperationKind::Get | OperationKind::GetAll | OperationKind::Peek => unreachable!("reads are queries"),
    };
    command.to_bytes()
}

/// A put whose value is the operation's name, padded to `value_bytes`.
pub(crate) fn padded_put(id: OpId, key_number: u8, value_bytes: usize) -> Bytes {
    let name = id.to_string();
    let mut value = vec![b'.'; value_bytes.max(name.len())];
    value[..name.len()].copy_from_slice(name.as_bytes());
    Command::Put(Put { key: key(key_number), value: value.into(), ..Put::default() }).to_bytes()
}

/// A transaction that gives these keys one value.
pub fn put_all(key_numbers: std::ops::Range<u8>, value: &Bytes) -> Bytes {
    let put = |number| Op::Put(Put { key: key(number), value: value.clone(), ..Put::default() });
    Command::Txn(Txn { success: key_numbers.map(put).collect(), ..Txn::default() }).to_bytes()
}

pub(crate) fn lease_grant(id: LeaseId, ttl_s: u64) -> Bytes {
    Command::LeaseGrant { id, ttl_s: ttl_s as i64 }.to_bytes()
}

pub(crate) fn lease_renewal(ids: Vec<LeaseId>) -> Bytes {
    Command::LeaseRenew { ids }.to_bytes()
}

/// Whether the reply to a renewal says that its first lease was renewed.
pub(crate) fn is_lease_alive(reply: &Bytes) -> bool {
    matches!(Reply::from_bytes(reply), Ok(Reply::LeasesRenewed { ttls_s, .. }) if ttls_s[0] > 0)
}

/// The query of a read operation. Its limit is too large to take effect, and encodes the attempt.
fn encode_query(id: OpId, attempt: u32, operation: &Operation) -> Bytes {
    let range_end = if operation.act == OperationKind::GetAll { Bytes::from_static(b"l") } else { Bytes::new() };
    let first_key = if operation.act == OperationKind::GetAll { key(0) } else { key(operation.key) };
    let limit = 1 + ((i64::from(id.client) << 40) | (i64::from(id.number) << 16) | i64::from(attempt & 0xffff)) + (1 << 56);
    Query::Range(RangeQuery { key: first_key, range_end, limit, ..RangeQuery::default() }).to_bytes()
}

/// The footprint of a read operation.
fn read_footprint(operation: &Operation) -> Footprint {
    match operation.act {
        OperationKind::GetAll => {
            Footprint::Spans { reads: vec![Span::Range { start: key(0), end: Bytes::from_static(b"l") }], writes: Vec::new() }
        }
        _ => Footprint::read(key(operation.key)),
    }
}

/// The value in the reply to a single-key read, without its padding.
pub(crate) fn value_read(body: &Bytes) -> Option<String> {
    let Ok(Reply::Read(Answer::Range(range))) = Reply::from_bytes(body) else { return None };
    let [kv] = &range.kvs[..] else { return None };
    Some(String::from_utf8_lossy(&kv.value).trim_end_matches('.').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn operations_have_unique_encodings() {
        let mut encodings = std::collections::BTreeSet::new();
        for client in 0..3 {
            for number in 0..3 {
                for kind in [OperationKind::Put, OperationKind::Swap, OperationKind::PutTwo, OperationKind::Delete] {
                    let operation = Operation { number, act: kind, key: 1, think: Duration::ZERO, padding: 0 };
                    assert!(encodings.insert(encode_command(OpId { client, number }, &operation, Revision(0))));
                }
            }
        }
        for attempt in 0..4 {
            let operation = Operation { number: 0, act: OperationKind::Get, key: 1, think: Duration::ZERO, padding: 0 };
            assert!(encodings.insert(encode_query(OpId { client: 0, number: 0 }, attempt, &operation)));
        }
    }
}
