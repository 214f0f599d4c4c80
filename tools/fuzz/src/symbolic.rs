//! Symbolic numbers, such as "three revisions ago" or "the second server-assigned lease".
//!
//! A call is generated before the stores' revisions are known, and shrinking replays it against stores at other revisions. A number in a
//! call may therefore lie in one of three bands far from any real value, and is resolved when the call is sent. All other numbers, such as
//! 0, -1 and the integer limits, are sent unchanged.

use bytes::Bytes;
use concur_proto::etcdserverpb as pb;
use pb::compare::TargetUnion;
use pb::request_op::Request;

/// Stands for the current revision. Nearby numbers are offsets from it.
pub(crate) const CURRENT_REVISION: i64 = 1 << 40;
/// Stands for the compacted revision.
pub(crate) const COMPACTED_REVISION: i64 = 1 << 41;
/// Stands for the first lease with a server-assigned ID.
pub(crate) const ASSIGNED_LEASE: i64 = 1 << 42;
/// How far a band extends in each direction.
const BAND_RADIUS: i64 = 1 << 20;

/// The values of the symbolic numbers on one server.
#[derive(Debug, Clone, Default)]
pub(crate) struct Bindings {
    pub(crate) current_revision: i64,
    pub(crate) compacted_revision: i64,
    pub(crate) assigned_leases: Vec<i64>,
}

fn offset_in_band(number: i64, band: i64) -> Option<i64> {
    number.checked_sub(band).filter(|offset| offset.abs() < BAND_RADIUS)
}

/// Returns whether a number stands for a server-assigned lease ID.
pub(crate) fn is_assigned_lease(number: i64) -> bool {
    offset_in_band(number, ASSIGNED_LEASE).is_some()
}

impl Bindings {
    /// Returns the concrete number to send.
    pub(crate) fn resolve(&self, number: i64) -> i64 {
        if let Some(offset) = offset_in_band(number, CURRENT_REVISION) {
            self.current_revision + offset
        } else if let Some(offset) = offset_in_band(number, COMPACTED_REVISION) {
            self.compacted_revision + offset
        } else if let Some(offset) = offset_in_band(number, ASSIGNED_LEASE) {
            // A lease that has not been assigned resolves to a nonexistent ID.
            usize::try_from(offset).ok().and_then(|index| self.assigned_leases.get(index).copied()).unwrap_or(ASSIGNED_LEASE - 1 - offset)
        } else {
            number
        }
    }

    /// Maps a server-assigned lease ID back to its symbolic number.
    pub(crate) fn symbolic_lease(&self, id: i64) -> i64 {
        self.assigned_leases.iter().position(|&assigned_id| assigned_id == id).map_or(id, |index| ASSIGNED_LEASE + index as i64)
    }

    pub(crate) fn resolve_range(&self, range: &pb::RangeRequest) -> pb::RangeRequest {
        pb::RangeRequest {
            revision: self.resolve(range.revision),
            min_mod_revision: self.resolve(range.min_mod_revision),
            max_mod_revision: self.resolve(range.max_mod_revision),
            min_create_revision: self.resolve(range.min_create_revision),
            max_create_revision: self.resolve(range.max_create_revision),
            ..range.clone()
        }
    }

    pub(crate) fn resolve_put(&self, put: &pb::PutRequest) -> pb::PutRequest {
        pb::PutRequest { lease: self.resolve(put.lease), ..put.clone() }
    }

    pub(crate) fn resolve_txn(&self, txn: &pb::TxnRequest) -> pb::TxnRequest {
        let resolve_ops = |ops: &[pb::RequestOp]| ops.iter().map(|op| self.resolve_op(op)).collect();
        pb::TxnRequest {
            compare: txn.compare.iter().map(|compare| self.resolve_compare(compare)).collect(),
            success: resolve_ops(&txn.success),
            failure: resolve_ops(&txn.failure),
        }
    }

    fn resolve_op(&self, op: &pb::RequestOp) -> pb::RequestOp {
        pb::RequestOp {
            request: op.request.as_ref().map(|request| match request {
                Request::RequestRange(range) => Request::RequestRange(self.resolve_range(range)),
                Request::RequestPut(put) => Request::RequestPut(self.resolve_put(put)),
                Request::RequestDeleteRange(delete) => Request::RequestDeleteRange(delete.clone()),
                Request::RequestTxn(txn) => Request::RequestTxn(self.resolve_txn(txn)),
            }),
        }
    }

    fn resolve_compare(&self, compare: &pb::Compare) -> pb::Compare {
        let target_union = compare.target_union.as_ref().map(|target| match target {
            TargetUnion::Version(n) => TargetUnion::Version(self.resolve(*n)),
            TargetUnion::CreateRevision(n) => TargetUnion::CreateRevision(self.resolve(*n)),
            TargetUnion::ModRevision(n) => TargetUnion::ModRevision(self.resolve(*n)),
            TargetUnion::Lease(n) => TargetUnion::Lease(self.resolve(*n)),
            TargetUnion::Value(value) => TargetUnion::Value(value.clone()),
        });
        pb::Compare { target_union, ..compare.clone() }
    }
}

/// Formats a number, by name if it is symbolic.
pub(crate) fn format_number(number: i64) -> String {
    let with_offset = |name: &str, offset: i64| match offset {
        0 => name.to_owned(),
        offset => format!("{name}{offset:+}"),
    };
    if let Some(offset) = offset_in_band(number, CURRENT_REVISION) {
        with_offset("current", offset)
    } else if let Some(offset) = offset_in_band(number, COMPACTED_REVISION) {
        with_offset("compacted", offset)
    } else if let Some(offset) = offset_in_band(number, ASSIGNED_LEASE) {
        format!("assigned#{offset}")
    } else {
        number.to_string()
    }
}

/// Formats bytes, abbreviating long values to a prefix and a length.
pub(crate) fn format_bytes(bytes: &Bytes) -> String {
    match bytes.len() {
        0..=40 => format!("\"{}\"", bytes.escape_ascii()),
        len => format!("\"{}…\" ({len} bytes)", bytes[..16].escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_symbolic_numbers_are_resolved() {
        let bindings = Bindings { current_revision: 90, compacted_revision: 40, assigned_leases: vec![777, 888] };
        for (number, expected_number) in
            [(CURRENT_REVISION - 3, 87), (CURRENT_REVISION, 90), (COMPACTED_REVISION + 1, 41), (ASSIGNED_LEASE + 1, 888), (0, 0), (-1, -1)]
        {
            assert_eq!(bindings.resolve(number), expected_number, "{}", super::format_number(number));
        }
        assert_eq!(bindings.resolve(i64::MAX), i64::MAX);
        assert_eq!(bindings.resolve(i64::MIN), i64::MIN);
        assert_eq!(bindings.symbolic_lease(888), ASSIGNED_LEASE + 1);
        assert_eq!(bindings.symbolic_lease(5), 5);
    }

    #[test]
    fn numbers_and_bytes_are_formatted_compactly() {
        assert_eq!(format_number(CURRENT_REVISION - 3), "current-3");
        assert_eq!(format_number(COMPACTED_REVISION), "compacted");
        assert_eq!(format_number(ASSIGNED_LEASE + 2), "assigned#2");
        assert_eq!(format_number(-1), "-1");
        assert_eq!(format_bytes(&Bytes::from_static(b"a\0\xff")), "\"a\\x00\\xff\"");
        assert_eq!(format_bytes(&Bytes::from(vec![b'v'; 99])), "\"vvvvvvvvvvvvvvvv…\" (99 bytes)");
    }
}
