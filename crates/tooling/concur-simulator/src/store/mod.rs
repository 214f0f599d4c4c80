//! The key-value store's [`Kind`]: its state machine, its workload and its checkers.
//!
//! The rest of the fault simulator does not use `concur_kv`. It takes [`Ordering`] from here, because schedules have fields of that type.

mod history;
mod linearizability;
mod machine;
mod read_levels;
mod watch;
mod workload;

pub(crate) use concur_kv::LeaseId;
pub use concur_kv::Ordering;
pub use workload::put_all;
pub(crate) use workload::{LEASE_HOLDER_CLIENT, is_lease_alive, lease_grant, lease_renewal, padded_put, value_read};

use crate::checkers::ledger::Violation;
use crate::kind::{Checker, GeneratedOperation, History, Kind, Machine, OperationMix, Workload};
use crate::outcome::Verdict;
use crate::schedule::Group;
use bytes::Bytes;
use concur_base::Rng;
use machine::CheckedStore;
use watch::WatchChecker;
use workload::StoreWorkload;

/// The key-value store. Its checker verifies linearizability, every read level and watches.
#[derive(Debug, Clone, Copy)]
pub struct StoreKind;

impl Kind for StoreKind {
    fn name(&self) -> &'static str {
        "store"
    }

    fn machine(&self, group: &Group) -> Box<dyn Machine> {
        Box::new(CheckedStore::new(group.ordering))
    }

    fn key(&self, number: u8) -> Bytes {
        workload::key(number)
    }

    fn generate_operation(&self, rng: &mut Rng, mix: &OperationMix) -> GeneratedOperation {
        workload::generate_operation(rng, mix)
    }

    fn workload(&self, _group: &Group) -> Box<dyn Workload> {
        Box::new(StoreWorkload::default())
    }

    fn checker(&self, group: &Group) -> Box<dyn Checker> {
        Box::new(StoreChecker { spec: group.clone(), watch_checker: (group.ordering == Ordering::Total).then(WatchChecker::new) })
    }
}

/// An empty store without the checks of [`StoreKind`].
pub fn new_store(ordering: Ordering) -> Box<dyn Machine> {
    Box::new(concur_kv::Kv::new(concur_kv::Config { ordering, ..Default::default() }))
}

/// The remaining TTL that a store reports for a lease, if it has the lease and uses group time.
pub(crate) fn remaining_ttl_s(machine: &dyn Machine, lease: LeaseId) -> Option<i64> {
    let kv = CheckedStore::downcast(machine).kv();
    (kv.uses_group_time() && kv.lease_exists(lease)).then(|| kv.lease_time_to_live(lease, false, 0).ttl_s)
}

/// Whether a lease is past its deadline in a store.
pub(crate) fn is_lease_due(machine: &dyn Machine, lease: LeaseId, wall_ms: u64) -> bool {
    CheckedStore::downcast(machine).kv().expired(wall_ms, usize::MAX).iter().any(|due| due.id == lease)
}

struct StoreChecker {
    spec: Group,
    /// `None` with per-key ordering, where the store has no history to watch.
    watch_checker: Option<WatchChecker>,
}

impl Checker for StoreChecker {
    fn check_history(&self, history: &History<'_>) -> Verdict {
        history::check(&self.spec, history)
    }

    fn recovery_coverage(&self, machine: &dyn Machine) -> Option<&'static str> {
        (CheckedStore::downcast(machine).kv().started_from_index() == Ok(true)).then_some("restarted from the stored index")
    }

    fn check_applied(&mut self, node: usize, machine: &dyn Machine) -> Result<(), Violation> {
        let changes = CheckedStore::downcast(machine).take_oldest_changes();
        self.watch_checker.as_mut().map_or(Ok(()), |watch| watch.record_changes(node, &changes))
    }

    fn check_watch(&mut self, node: usize, machine: &dyn Machine) -> Result<(), Violation> {
        self.watch_checker.as_mut().map_or(Ok(()), |watch| watch.deliver_revisions(node, CheckedStore::downcast(machine).kv()))
    }

    fn check_converged(&mut self, machines: &[(usize, &dyn Machine)]) -> Result<(), Violation> {
        self.watch_checker.as_mut().map_or(Ok(()), |watch| watch.drain(machines))
    }
}
