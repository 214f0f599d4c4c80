//! Transactions of more operations than the store takes in one list.
//!
//! etcd's `--max-txn-ops` may say more than 128, and every member of a cluster has to understand what is decided, those of older releases
//! too. So a long list goes to the store as nested transactions, without conditions: they are applied in order, at one revision, all or
//! none, as the list would be. The front end joins their replies.
//!
//! The limit on conditions stays, since they cannot be divided.

use concur_kv::{KvError, Op, OpReply, TXN_OPS_MAX, Txn, TxnReply};

/// Lists that are longer are divided, into at most as many parts, unless there are more conditions.
const PARTS: usize = TXN_OPS_MAX / 2;

/// The most operations in a list, whatever is configured.
pub const TXN_OPS_WIDE_MAX: usize = PARTS * (TXN_OPS_MAX - PARTS);

/// Which lists of a transaction were divided.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Divided {
    success: bool,
    failure: bool,
}

/// The same transaction as the store takes it.
pub(super) fn divide(txn: Txn) -> Result<(Txn, Divided), KvError> {
    if txn.compare.len().max(txn.success.len()).max(txn.failure.len()) <= TXN_OPS_MAX {
        return Ok((txn, Divided::default()));
    }
    // A flat list must not write a key twice, but nested transactions might: check before dividing.
    concur_kv::check_txn(&txn, usize::MAX)?;
    // Nested lists get what the longest outer list leaves of the limit.
    let parts = txn.compare.len().max(PARTS);
    let each = TXN_OPS_MAX.checked_sub(parts).filter(|each| *each > 0).ok_or(KvError::TooManyOps)?;
    let is_long = |ops: &[Op]| ops.len() > parts;
    let divided = Divided { success: is_long(&txn.success), failure: is_long(&txn.failure) };
    let within = |ops: Vec<Op>, long: bool| {
        if !long {
            return ops;
        }
        let part = |ops: &[Op]| Op::Txn(Txn { success: ops.to_vec(), ..Txn::default() });
        ops.chunks(each).map(part).collect()
    };
    let txn = Txn { compare: txn.compare, success: within(txn.success, divided.success), failure: within(txn.failure, divided.failure) };
    concur_kv::check_txn(&txn, TXN_OPS_MAX)?;
    Ok((txn, divided))
}

/// The answer to the transaction as it was asked.
pub(super) fn join(reply: TxnReply, divided: Divided) -> TxnReply {
    if !(if reply.succeeded { divided.success } else { divided.failure }) {
        return reply;
    }
    let within = |reply| match reply {
        OpReply::Txn(inner) => inner.replies,
        other => vec![other],
    };
    TxnReply { replies: reply.replies.into_iter().flat_map(within).collect(), ..reply }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_kv::{Command, Compare, Config, Kv, Put, RangeQuery, Relation, Reply, Target};

    fn put(n: usize) -> Op {
        Op::Put(Put { key: format!("{n:04}").into(), value: "v".into(), ..Put::default() })
    }

    #[test]
    fn long_lists_apply_as_if_undivided() {
        let mut kv = Kv::new(Config::default());
        for (conditions, count) in [(0, 129), (1, 1024), (64, TXN_OPS_WIDE_MAX), (100, 2800)] {
            let compare = Compare { key: "k".into(), range_end: "".into(), relation: Relation::Equal, target: Target::Version(0) };
            let read = Op::Range(RangeQuery { key: "0000".into(), ..RangeQuery::default() });
            let success: Vec<Op> = (1..count).map(put).chain([read]).collect();
            let txn = Txn { compare: vec![compare; conditions], success, failure: (0..100).map(put).collect() };
            let before = kv.revision();
            let (whole, divided) = divide(txn).unwrap();
            let Reply::Txn(reply) = kv.execute(&Command::Txn(whole), 0) else { panic!("{conditions} {count}") };
            let reply = join(reply, divided);
            assert_eq!((reply.succeeded, reply.replies.len(), kv.revision().0), (true, count, before.0 + 1));
            assert!(matches!(reply.replies.last(), Some(OpReply::Range(_))));
        }
        let txn = |count| Txn { success: (0..count).map(put).collect(), ..Txn::default() };
        assert_eq!(divide(txn(TXN_OPS_WIDE_MAX + 1)).unwrap_err(), KvError::TooManyOps);
        assert_eq!(divide(txn(128)).unwrap(), (txn(128), Divided::default()), "what fits is left as it is");
    }
}
