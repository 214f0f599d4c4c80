//! The footprints (read and write sets) of commands.
//!
//! With total ordering, every write takes the next revision and so conflicts with everything; replicated reads do not conflict with each
//! other. With per-key ordering, puts, deletes and transactions touch only the keys that they name. Lease, alarm, quota and time commands
//! still conflict with everything: they are rare, delete keys that they do not name, and read logged time, which replicas agree on only for
//! ordered commands. So do auth commands, and a user's put with a lease, because its permission depends on the lease's other keys.

use crate::auth::Account;
use crate::command::{Command, Op, Query, RangeQuery, Txn};
use crate::{LeaseId, Ordering};
use bytes::Bytes;
use concur_base::{Footprint, Span};

/// The read and write sets of a command in a namespace with this ordering.
pub fn footprint(command: &Command, ordering: Ordering) -> Footprint {
    let (account, command) = command.split_account();
    if ordering == Ordering::PerKey && *account != Account::Nobody && attaches_lease(command) {
        return Footprint::Everything;
    }
    match (ordering, command) {
        (_, Command::Read(Query::Range(range))) => range.footprint(),
        (_, Command::Read(Query::Txn(txn))) => txn.footprint(),
        // A prepared part raises no revision, so only waiting for its locks reveals it.
        (_, Command::Read(Query::Revalidate { key, range_end, .. })) => {
            Footprint::Spans { reads: vec![key_span(key, range_end)], writes: Vec::new() }
        }
        (_, Command::Read(Query::History(history))) if history.reads_current_keys() => {
            Footprint::Spans { reads: vec![key_span(&history.key, &history.range_end)], writes: Vec::new() }
        }
        (_, Command::Read(_)) => full_read_footprint(),
        (Ordering::Total, _) => Footprint::Everything,
        (Ordering::PerKey, Command::Put(put)) => Footprint::write(put.key.clone()),
        (Ordering::PerKey, Command::DeleteRange(delete)) => {
            Footprint::Spans { reads: Vec::new(), writes: vec![key_span(&delete.key, &delete.range_end)] }
        }
        (Ordering::PerKey, Command::Txn(txn)) => txn.footprint(),
        (Ordering::PerKey, _) => Footprint::Everything,
    }
}

/// Whether a command attaches a key to a lease.
fn attaches_lease(command: &Command) -> bool {
    fn txn_attaches_lease(txn: &Txn) -> bool {
        txn.success.iter().chain(&txn.failure).any(|op| match op {
            Op::Put(put) => put.lease != LeaseId::NONE,
            Op::Txn(inner) => txn_attaches_lease(inner),
            Op::Range(_) | Op::DeleteRange(_) => false,
        })
    }
    match command {
        Command::Put(put) => put.lease != LeaseId::NONE,
        Command::Txn(txn) => txn_attaches_lease(txn),
        _ => false,
    }
}

fn full_read_footprint() -> Footprint {
    Footprint::Spans { reads: vec![Span::From(Bytes::new())], writes: Vec::new() }
}

impl RangeQuery {
    /// The keys that it reads. A past revision cannot change, so its footprint is only a [barrier](crate::cross_txn::all_keys).
    pub fn footprint(&self) -> Footprint {
        if self.read_revision().is_some() {
            return full_read_footprint();
        }
        Footprint::Spans { reads: vec![key_span(&self.key, &self.range_end)], writes: Vec::new() }
    }
}

impl Txn {
    /// The keys that it reads and writes in either branch, since the outcome of the compares is not known in advance.
    pub fn footprint(&self) -> Footprint {
        let (mut reads, mut writes) = (Vec::new(), Vec::new());
        collect_spans(self, &mut reads, &mut writes);
        let mut footprint = Footprint::Spans { reads, writes };
        footprint.normalise();
        footprint
    }
}

fn collect_spans(txn: &Txn, reads: &mut Vec<Span>, writes: &mut Vec<Span>) {
    reads.extend(txn.compare.iter().map(|compare| key_span(&compare.key, &compare.range_end)));
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            Op::Range(range) => reads.push(key_span(&range.key, &range.range_end)),
            Op::Put(put) => writes.push(Span::Key(put.key.clone())),
            Op::DeleteRange(delete) => writes.push(key_span(&delete.key, &delete.range_end)),
            Op::Txn(inner) => collect_spans(inner, reads, writes),
        }
    }
}

pub(crate) fn key_span(key: &Bytes, range_end: &Bytes) -> Span {
    match &range_end[..] {
        [] => Span::Key(key.clone()),
        [0] => Span::From(key.clone()),
        _ => Span::Range { start: key.clone(), end: range_end.clone() },
    }
}
