//! The node's task for the stores that it leads: it applies their scopes and shard assignments, and carries their resolvers' inquiries.

use crate::keyspaces::listed_assignment;
use crate::transactions::{TransactionStore, answer_inquiry};
use concur_access::AccessControl;
use concur_base::GroupId;
use concur_directory::{Command, Directory, TRANSACTION_LEVEL};
use concur_kv::cross_txn::{CrossCommand, CrossStatus, Inquiry};
use concur_kv_service::StoreHandle;
use concur_node::handle::Level;
use concur_node::{DirectoryHandle, GroupEntry};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::{AbortHandle, JoinSet};

/// The interval between passes while this node leads a store in a scope, and otherwise. A change of the directory also starts one.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The most inquiries in flight from one store to another.
const CONCURRENT_INQUIRIES_MAX: usize = 16;

/// Runs until the node stops.
pub async fn maintain_transactions(access: &AccessControl) {
    access.namespaces.directory.set_group_call_handler(answer_inquiry);
    let (mut changes, mut jobs) = (access.namespaces.directory.subscribe(), Jobs::default());
    while changes.wait_for(Option::is_some).await.is_ok() {
        while jobs.tasks.try_join_next().is_some() {}
        jobs.running.retain(|_, task| !task.is_finished());
        let busy_count = access.namespaces.groups.all().iter().filter_map(|group| jobs.start_due(access, group)).count();
        if let Ok(Err(_)) = tokio::time::timeout(if busy_count > 0 { BUSY_INTERVAL } else { IDLE_INTERVAL }, changes.changed()).await {
            return;
        }
    }
}

/// Each store has one job for its scope and one per other store, so a store without a quorum delays only the inquiries to itself.
#[derive(Default)]
struct Jobs {
    tasks: JoinSet<Option<()>>,
    running: BTreeMap<(GroupId, Option<GroupId>), AbortHandle>,
}

impl Jobs {
    /// Returns `None` if this node has no duties for the group.
    fn start_due(&mut self, access: &AccessControl, group: &GroupEntry) -> Option<()> {
        let (state, directory) = (group.service::<StoreHandle>()?.serving_state(), &access.namespaces.directory);
        state.identity().filter(|identity| identity.member == state.leader())?;
        let (copy, mut duties) = (directory.local_copy()?, state.transaction_duties());
        let needs_scope = copy.is_txn_scope_pending(group.id)
            || !has_scope(&duties.status, copy.txn_scope(group.id))
            || shard_adoption(&copy, group.id, &duties.status).is_some();
        if !needs_scope && duties.status.is_drained() {
            return None;
        }
        let store = TransactionStore::of(group, access.timeout)?;
        if needs_scope {
            self.running.entry((group.id, None)).or_insert_with(|| self.tasks.spawn(apply_scope(store.clone(), directory.clone())));
        }
        let mut by_target = BTreeMap::<_, Vec<_>>::new();
        duties.inquiries.drain(..).for_each(|inquiry| by_target.entry(inquiry.target()).or_default().push(inquiry));
        for (target, inquiries) in by_target {
            self.running
                .entry((group.id, Some(target)))
                .or_insert_with(|| self.tasks.spawn(inquire_all(store.clone(), directory.clone(), inquiries)));
        }
        Some(())
    }
}

fn has_scope(status: &CrossStatus, scope: Option<&str>) -> bool {
    status.scope.as_deref() == scope && (scope.is_some() || status.is_drained())
}

fn shard_adoption(directory: &Directory, id: GroupId, status: &CrossStatus) -> Option<Command> {
    status.shard.as_ref().and_then(|shard| directory.shard_adoption(id, &shard.prefix, shard.count))
}

/// Carries out the directory's order, and reports the result. Both reads need a quorum, because this node may have been deposed.
async fn apply_scope(store: TransactionStore, directory: DirectoryHandle) -> Option<()> {
    let (copy, id) = (directory.current_copy().await?, store.id.group);
    let mut status = store.status(Level::Strong).await.ok()?;
    let name = &copy.namespaces.get(&id)?.name;
    // A shard's copy under another name first drops its assignment.
    if status.shard.as_ref().is_some_and(|shard| shard.namespace != *name) {
        return None;
    }
    if let Some(adoption) = shard_adoption(&copy, id, &status) {
        return directory.report(adoption, TRANSACTION_LEVEL).await.then_some(());
    }
    if let Some(shard) = listed_assignment(&copy, name).filter(|shard| status.shard.as_deref() != Some(shard)) {
        store.execute(&CrossCommand::SetShard { shard: Some(shard) }).await.ok()?;
        status = store.status(Level::Eventual).await.ok()?;
    }
    let Some(order) = copy.scope_order(id) else {
        let adoption = (!status.is_drained()).then_some(Command::AdoptTxnScope { id, scope: status.scope })?;
        return directory.report(adoption, TRANSACTION_LEVEL).await.then_some(());
    };
    if status.scope != order.scope {
        store.execute(&CrossCommand::SetScope { scope: order.scope.clone() }).await.ok()?;
        status = store.status(Level::Eventual).await.ok()?;
    }
    let is_applied = has_scope(&status, order.scope.as_deref());
    // Otherwise this job would repeat until the store's next tick.
    store.handle.serving_state().transaction_duties().status = status;
    if is_applied == copy.is_txn_scope_pending(id) {
        directory.report(Command::ReportTxnScope { id, version: order.version, is_applied }, TRANSACTION_LEVEL).await;
    }
    Some(())
}

/// Stops once the other store does not answer.
async fn inquire_all(store: TransactionStore, directory: DirectoryHandle, inquiries: Vec<Inquiry>) -> Option<()> {
    for chunk in inquiries.chunks(CONCURRENT_INQUIRIES_MAX) {
        let mut calls = JoinSet::new();
        for &inquiry in chunk {
            let (store, directory) = (store.clone(), directory.clone());
            calls.spawn(async move { store.inquire(&directory, inquiry).await });
        }
        calls.join_all().await.into_iter().flatten().next()?;
    }
    Some(())
}
