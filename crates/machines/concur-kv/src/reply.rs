//! The store's responses: a `Reply` for a command, an `Answer` for a query.

use crate::auth::{AuthStatus, Permission};
use crate::command::{Alarm, FORMAT, NESTING_DEPTH_MAX};
use crate::{HistoryError, HistoryPage, KeyValue, KvError, LeaseId, Revision};
use bytes::Bytes;
use concur_base::{Malformed, Reader, Wire, wire_enum, wire_struct};

/// The response to a command. With per-key ordering, revisions are those of the single key written, or 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The command was rejected and changed nothing.
    Refused(KvError),
    /// A key was written.
    Put(PutReply),
    /// Keys were deleted.
    DeleteRange(DeleteReply),
    /// A transaction was applied.
    Txn(TxnReply),
    /// The command succeeded and has no other result.
    Done {
        /// The current revision.
        revision: Revision,
    },
    /// A lease was granted.
    LeaseGranted {
        /// The current revision.
        revision: Revision,
        /// The lease id.
        id: LeaseId,
        /// The granted TTL in seconds.
        ttl_s: i64,
    },
    /// Leases were renewed.
    LeasesRenewed {
        /// The current revision.
        revision: Revision,
        /// The TTL of each lease, in request order; 0 for an unknown or expired lease.
        ttls_s: Vec<i64>,
    },
    /// Leases expired.
    LeasesExpired {
        /// The current revision.
        revision: Revision,
        /// The proposed leases that were revoked.
        ids: Vec<LeaseId>,
    },
    /// The alarms that were armed or disarmed.
    Alarms {
        /// The current revision.
        revision: Revision,
        /// The alarms.
        alarms: Vec<Alarm>,
    },
    /// The response to a replicated read.
    Read(Answer),
}

/// The response to a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The query was rejected.
    Refused(KvError),
    /// Keys in a range.
    Range(RangeAnswer),
    /// The result of a read-only transaction.
    Txn(TxnReply),
    /// The TTL of a lease.
    Lease(LeaseAnswer),
    /// All leases.
    Leases {
        /// The current revision.
        revision: Revision,
        /// The lease ids, earliest deadline first.
        ids: Vec<LeaseId>,
    },
    /// The active alarms.
    Alarms {
        /// The current revision.
        revision: Revision,
        /// The alarms.
        alarms: Vec<Alarm>,
    },
    /// A summary of the store.
    Status(Status),
    /// A hash of the history up to a revision.
    Hash(HashAnswer),
    /// User or role names, sorted.
    Names {
        /// The current revision.
        revision: Revision,
        /// The names.
        names: Vec<String>,
    },
    /// A role's permissions.
    Role {
        /// The current revision.
        revision: Revision,
        /// The permissions, sorted by key.
        permissions: Vec<Permission>,
    },
    /// Whether auth is enabled.
    Auth(AuthStatus),
    /// A page of the history.
    History(Box<HistoryPage>),
    /// The history does not have a bound of the query.
    HistoryRefused(HistoryError),
}

/// The response to a put.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PutReply {
    /// The revision of the write.
    pub revision: Revision,
    /// The previous version, if it was requested and exists.
    pub prev_kv: Option<KeyValue>,
}

/// The response to a delete.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeleteReply {
    /// The revision of the delete, or the current one if nothing was deleted.
    pub revision: Revision,
    /// The number of deleted keys.
    pub deleted: u64,
    /// The deleted keys and values, if requested.
    pub prev_kvs: Vec<KeyValue>,
}

/// The response to a range query.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RangeAnswer {
    /// The *current* revision, regardless of the revision that was read.
    pub revision: Revision,
    /// The matching keys.
    pub kvs: Vec<KeyValue>,
    /// Whether the limit truncated the result.
    pub more: bool,
    /// The number of keys in the range, ignoring the limit and the filters.
    pub count: u64,
}

/// The response to a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TxnReply {
    /// The store's revision afterwards; 0 for a nested transaction.
    pub revision: Revision,
    /// Whether all compares were true.
    pub succeeded: bool,
    /// The response to each operation.
    pub replies: Vec<OpReply>,
}

/// The response to one operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpReply {
    /// The response to a range query.
    Range(RangeAnswer),
    /// The response to a put.
    Put(PutReply),
    /// The response to a delete.
    DeleteRange(DeleteReply),
    /// The response to a nested transaction.
    Txn(TxnReply),
}

/// The response to a lease TTL query.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LeaseAnswer {
    /// The current revision.
    pub revision: Revision,
    /// The lease id.
    pub id: LeaseId,
    /// The remaining TTL in whole seconds; -1 if the lease is unknown or expired.
    pub ttl_s: i64,
    /// The granted TTL in seconds; 0 if the lease is unknown.
    pub granted_ttl_s: i64,
    /// The attached keys, in order, if requested.
    pub keys: Vec<Bytes>,
}

/// A summary of the store.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Status {
    /// The current revision.
    pub revision: Revision,
    /// The oldest readable revision; 0 or less if nothing was compacted.
    pub compacted: Revision,
    /// The number of live keys.
    pub keys: u64,
    /// The number of leases.
    pub leases: u64,
    /// The size that counts towards the quota.
    pub used_bytes: u64,
    /// The quota.
    pub quota_bytes: u64,
    /// The active alarms.
    pub alarms: Vec<Alarm>,
}

/// A hash of the history up to a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HashAnswer {
    /// The current revision.
    pub revision: Revision,
    /// The revision hashed.
    pub hash_revision: Revision,
    /// The compacted revision, on which a history hash depends; 0 or less if nothing was compacted.
    pub compacted: Revision,
    /// The hash.
    pub hash: u64,
}

fn decode_txn_reply(r: &mut Reader, depth: usize) -> Result<TxnReply, Malformed> {
    let (revision, succeeded) = (Wire::get(r)?, Wire::get(r)?);
    let count = r.count(1)?;
    let replies = (0..count).map(|_| decode_op_reply(r, depth)).collect::<Result<_, _>>()?;
    Ok(TxnReply { revision, succeeded, replies })
}

fn decode_op_reply(r: &mut Reader, depth: usize) -> Result<OpReply, Malformed> {
    match r.byte()? {
        0 => Ok(OpReply::Range(Wire::get(r)?)),
        1 => Ok(OpReply::Put(Wire::get(r)?)),
        2 => Ok(OpReply::DeleteRange(Wire::get(r)?)),
        3 if depth < NESTING_DEPTH_MAX => Ok(OpReply::Txn(decode_txn_reply(r, depth + 1)?)),
        _ => Err(Malformed { what: "operation reply" }),
    }
}

impl Wire for TxnReply {
    fn put(&self, out: &mut Vec<u8>) {
        self.revision.put(out);
        self.succeeded.put(out);
        self.replies.put(out);
    }
    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        decode_txn_reply(r, 0)
    }
}

impl Wire for OpReply {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Range(reply) => put_tagged(0, reply, out),
            Self::Put(reply) => put_tagged(1, reply, out),
            Self::DeleteRange(reply) => put_tagged(2, reply, out),
            Self::Txn(reply) => put_tagged(3, reply, out),
        }
    }
    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        decode_op_reply(r, 0)
    }
}

fn put_tagged<T: Wire>(tag: u8, value: &T, out: &mut Vec<u8>) {
    out.push(tag);
    value.put(out);
}

impl Wire for Reply {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(FORMAT);
        match self {
            Self::Refused(error) => put_tagged(0, error, out),
            Self::Put(reply) => put_tagged(1, reply, out),
            Self::DeleteRange(reply) => put_tagged(2, reply, out),
            Self::Txn(reply) => put_tagged(3, reply, out),
            Self::Done { revision } => put_tagged(4, revision, out),
            Self::LeaseGranted { revision, id, ttl_s } => put_tagged(5, &(*revision, *id, *ttl_s), out),
            Self::LeasesRenewed { revision, ttls_s } => {
                put_tagged(6, revision, out);
                ttls_s.put(out);
            }
            Self::LeasesExpired { revision, ids } => {
                put_tagged(7, revision, out);
                ids.put(out);
            }
            Self::Alarms { revision, alarms } => {
                put_tagged(8, revision, out);
                alarms.put(out);
            }
            Self::Read(answer) => put_tagged(9, answer, out),
        }
    }
    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        if r.byte()? != FORMAT {
            return Err(Malformed { what: "reply format version" });
        }
        Ok(match r.byte()? {
            0 => Self::Refused(Wire::get(r)?),
            1 => Self::Put(Wire::get(r)?),
            2 => Self::DeleteRange(Wire::get(r)?),
            3 => Self::Txn(Wire::get(r)?),
            4 => Self::Done { revision: Wire::get(r)? },
            5 => Self::LeaseGranted { revision: Wire::get(r)?, id: Wire::get(r)?, ttl_s: Wire::get(r)? },
            6 => Self::LeasesRenewed { revision: Wire::get(r)?, ttls_s: Wire::get(r)? },
            7 => Self::LeasesExpired { revision: Wire::get(r)?, ids: Wire::get(r)? },
            8 => Self::Alarms { revision: Wire::get(r)?, alarms: Wire::get(r)? },
            9 => Self::Read(Wire::get(r)?),
            _ => return Err(Malformed { what: "reply" }),
        })
    }
}

wire_enum!(Answer {
    0 => Refused(error), 1 => Range(range), 2 => Txn(txn), 3 => Lease(lease), 4 => Leases { revision, ids },
    5 => Alarms { revision, alarms }, 6 => Status(status), 7 => Hash(hash),
    8 => Names { revision, names }, 9 => Role { revision, permissions }, 10 => Auth(status), 11 => History(page),
    12 => HistoryRefused(error),
});
wire_struct!(PutReply { revision, prev_kv });
wire_struct!(DeleteReply { revision, deleted, prev_kvs });
wire_struct!(RangeAnswer { revision, kvs, more, count });
wire_struct!(LeaseAnswer { revision, id, ttl_s, granted_ttl_s, keys });
wire_struct!(Status { revision, compacted, keys, leases, used_bytes, quota_bytes, alarms });
wire_struct!(HashAnswer { revision, hash_revision, compacted, hash });

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::AlarmKind;

    #[test]
    fn replies_round_trip_and_truncations_are_malformed() {
        let revision = Revision(77);
        let kv = KeyValue { key: Bytes::from_static(b"k"), value: Bytes::from_static(b"v"), version: 3, ..KeyValue::default() };
        let put = PutReply { revision, prev_kv: Some(kv.clone()) };
        let delete = DeleteReply { revision, deleted: 1, prev_kvs: vec![kv.clone()] };
        let range = RangeAnswer { revision, kvs: vec![kv], more: true, count: 9 };
        let inner = TxnReply { replies: vec![OpReply::DeleteRange(delete.clone())], ..TxnReply::default() };
        let txn = TxnReply { revision, succeeded: true, replies: vec![OpReply::Range(range.clone()), OpReply::Txn(inner)] };
        let alarms = vec![Alarm { member: 0, kind: AlarmKind::NoSpace }];
        let lease = LeaseAnswer { id: LeaseId(4), keys: vec![Bytes::from_static(b"k")], ..LeaseAnswer::default() };
        let answers = [
            Answer::Refused(KvError::Compacted),
            Answer::Range(range),
            Answer::Txn(txn.clone()),
            Answer::Lease(lease),
            Answer::Leases { revision, ids: vec![LeaseId(1)] },
            Answer::Alarms { revision, alarms: alarms.clone() },
            Answer::Status(Status { alarms: alarms.clone(), ..Status::default() }),
            Answer::Hash(HashAnswer { hash: u64::MAX, ..HashAnswer::default() }),
            Answer::Names { revision, names: vec!["alice".into()] },
            Answer::Role { revision, permissions: vec![] },
            Answer::Auth(AuthStatus::default()),
            Answer::History(Box::default()),
            Answer::HistoryRefused(HistoryError::TooOld { oldest_ms: 5 }),
        ];
        let replies = [
            Reply::Refused(KvError::NoSpace),
            Reply::Put(put),
            Reply::DeleteRange(delete),
            Reply::Txn(txn),
            Reply::Done { revision },
            Reply::LeaseGranted { revision, id: LeaseId(1), ttl_s: 9 },
            Reply::LeasesRenewed { revision, ttls_s: vec![0, 9] },
            Reply::LeasesExpired { revision, ids: vec![LeaseId(1)] },
            Reply::Alarms { revision, alarms },
        ];
        for reply in replies.into_iter().chain(answers.into_iter().map(Reply::Read)) {
            let bytes = reply.to_bytes();
            assert_eq!(Reply::from_bytes(&bytes), Ok(reply.clone()));
            for n in 0..bytes.len() {
                assert!(Reply::from_bytes(&bytes.slice(..n)).is_err(), "{reply:?} truncated to {n}");
            }
        }
    }
}
