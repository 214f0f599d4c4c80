//! Splits transactions whose lists exceed the store's limit on operations.
//!
//! etcd's `--max-txn-ops` may exceed 128, but every member must be able to apply a committed command, including members that run older
//! releases. A long list is therefore sent to the store as unconditional nested transactions. Like the original list, they apply in order,
//! atomically and at one revision. The frontend flattens their replies.
//!
//! The limit on conditions remains, because they cannot be split.

use concur_kv::{KvError, Op, OpReply, TXN_OPS_MAX, Txn, TxnReply};

/// A longer list is split into at most this many nested transactions. If there are more conditions than this, their number applies instead.
const NESTED_TXNS_MAX: usize = TXN_OPS_MAX / 2;

/// The upper bound on operations in a list, regardless of configuration.
pub const SPLIT_TXN_OPS_MAX: usize = NESTED_TXNS_MAX * (TXN_OPS_MAX - NESTED_TXNS_MAX);

/// Which lists of a transaction were split.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct SplitLists {
    is_success_split: bool,
    is_failure_split: bool,
}

/// Returns an equivalent transaction within the store's limits.
pub(super) fn split(txn: Txn) -> Result<(Txn, SplitLists), KvError> {
    if txn.compare.len().max(txn.success.len()).max(txn.failure.len()) <= TXN_OPS_MAX {
        return Ok((txn, SplitLists::default()));
    }
    // A flat list must not write a key twice, but nested transactions might, so check before splitting.
    concur_kv::check_txn(&txn, usize::MAX)?;
    // As in etcd, the limit for nested lists is reduced by the length of the longest outer list.
    let nested_txns_max = txn.compare.len().max(NESTED_TXNS_MAX);
    let ops_per_txn = TXN_OPS_MAX.checked_sub(nested_txns_max).filter(|ops_per_txn| *ops_per_txn > 0).ok_or(KvError::TooManyOps)?;
    let is_long = |ops: &[Op]| ops.len() > nested_txns_max;
    let split_lists = SplitLists { is_success_split: is_long(&txn.success), is_failure_split: is_long(&txn.failure) };
    let split_ops = |ops: Vec<Op>, is_split: bool| {
        if !is_split {
            return ops;
        }
        let to_nested_txn = |ops: &[Op]| Op::Txn(Txn { success: ops.to_vec(), ..Txn::default() });
        ops.chunks(ops_per_txn).map(to_nested_txn).collect()
    };
    let txn = Txn {
        compare: txn.compare,
        success: split_ops(txn.success, split_lists.is_success_split),
        failure: split_ops(txn.failure, split_lists.is_failure_split),
    };
    concur_kv::check_txn(&txn, TXN_OPS_MAX)?;
    Ok((txn, split_lists))
}

/// Flattens the reply to match the original transaction.
pub(super) fn flatten_reply(reply: TxnReply, split_lists: SplitLists) -> TxnReply {
    if !(if reply.succeeded { split_lists.is_success_split } else { split_lists.is_failure_split }) {
        return reply;
    }
    let nested_replies = |reply| match reply {
        OpReply::Txn(inner) => inner.replies,
        other => vec![other],
    };
    TxnReply { replies: reply.replies.into_iter().flat_map(nested_replies).collect(), ..reply }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_kv::{Command, Compare, Config, Kv, Put, RangeQuery, Relation, Reply, Target};

    fn put(n: usize) -> Op {
        Op::Put(Put { key: format!("{n:04}").into(), value: "v".into(), ..Put::default() })
    }

    #[test]
    fn split_txn_applies_like_the_original() {
        let mut kv = Kv::new(Config::default());
        for (condition_count, op_count) in [(0, 129), (1, 1024), (64, SPLIT_TXN_OPS_MAX), (100, 2800)] {
            let compare = Compare { key: "k".into(), range_end: "".into(), relation: Relation::Equal, target: Target::Version(0) };
            let read = Op::Range(RangeQuery { key: "0000".into(), ..RangeQuery::default() });
            let success: Vec<Op> = (1..op_count).map(put).chain([read]).collect();
            let txn = Txn { compare: vec![compare; condition_count], success, failure: (0..100).map(put).collect() };
            let revision_before = kv.revision();
            let (nested_txn, split_lists) = split(txn).unwrap();
            let Reply::Txn(reply) = kv.execute(&Command::Txn(nested_txn), 0) else { panic!("{condition_count} {op_count}") };
            let reply = flatten_reply(reply, split_lists);
            assert_eq!((reply.succeeded, reply.replies.len(), kv.revision().0), (true, op_count, revision_before.0 + 1));
            assert!(matches!(reply.replies.last(), Some(OpReply::Range(_))));
        }
        let txn = |op_count| Txn { success: (0..op_count).map(put).collect(), ..Txn::default() };
        assert_eq!(split(txn(SPLIT_TXN_OPS_MAX + 1)).unwrap_err(), KvError::TooManyOps);
        assert_eq!(split(txn(128)).unwrap(), (txn(128), SplitLists::default()), "a transaction within the limit is unchanged");
    }
}
