//! The node's task for growths: it runs a [`GrowthDriver`] for each parent that it leads, and proposes the imports that other nodes send.
//!
//! The driver is polled within a read, so it runs on its store's thread and takes turns with the clients. This task only carries its
//! actions, none of which waits for another.

use crate::transactions::TransactionStore;
use bytes::Bytes;
use concur_access::AccessControl;
use concur_base::{GroupId, Time, Wire};
use concur_directory::{Command, Directory, GrowthStage, ParentOrder, ParentPhase, ParentProgress};
use concur_kv::cross_txn::{CrossCommand, CrossReply};
use concur_kv::keyspace::growth::{
    GROWTH_LEVEL, GrowthAction, GrowthCommand, GrowthDriver, GrowthGoal, GrowthMilestone, GrowthOrder, GrowthPhase, GrowthReport, Import,
};
use concur_kv::{Kv, KvError};
use concur_kv_service::{StoreHandle, StoreRequestError};
use concur_node::handle::Level;
use concur_node::{DirectoryHandle, GroupEntry, ImportLink};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::{AbortHandle, JoinSet};

/// The interval at which the node looks for parents that it has begun to lead while a route grows, and otherwise. A change of the
/// directory also starts a pass.
const BUSY_INTERVAL: Duration = Duration::from_millis(50);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// The directory logs a report even if it rejects it, as it does throughout a recovery.
const REPORT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub async fn maintain_growths(access: &AccessControl) {
    let directory = &access.namespaces.directory;
    directory.set_import_handler(answer_imports);
    let mut changes = directory.subscribe();
    let mut tasks = JoinSet::new();
    let mut running: BTreeMap<GroupId, AbortHandle> = BTreeMap::new();

    while changes.wait_for(Option::is_some).await.is_ok() {
        while tasks.try_join_next().is_some() {}
        running.retain(|_, task| !task.is_finished());
        let Some(copy) = directory.local_copy() else { continue };

        for group in access.namespaces.groups.all() {
            let is_due = !running.contains_key(&group.id) && group.service::<StoreHandle>().is_some_and(is_led_here);
            let Some(store) = is_due.then(|| TransactionStore::of(&group, access.timeout)).flatten() else { continue };
            if needs_driver(&store.handle, &copy, group.id) {
                running.insert(group.id, tasks.spawn(ParentJob::new(store, directory.clone()).run()));
            } else if !store.handle.serving_state().may_be_closed()
                && let Some(report) = copy.opening_report(group.id)
            {
                running.insert(group.id, tasks.spawn(report_opening(store, directory.clone(), report)));
            }
        }

        let interval = if copy.growths().any(|growth| !growth.has_opened()) { BUSY_INTERVAL } else { IDLE_INTERVAL };
        if let Ok(Err(_)) = tokio::time::timeout(interval, changes.changed()).await {
            return;
        }
    }
}

fn is_led_here(store: &StoreHandle) -> bool {
    let state = store.serving_state();
    state.identity().is_some_and(|identity| identity.member == state.leader())
}

/// Whether a growth has work for the store's leader.
fn needs_driver(store: &StoreHandle, directory: &Directory, id: GroupId) -> bool {
    // The directory forgets a final report if a recovery has outdated it.
    let phase = store.serving_state().growth_phase();
    match directory.parent_order(id).map(|order| order.reported.phase) {
        None => matches!(phase, GrowthPhase::Copying { .. }),
        Some(ParentPhase::Opened) => !phase.is_sealed(),
        Some(ParentPhase::Dropped) => phase != GrowthPhase::Idle,
        Some(_) => true,
    }
}

/// A child reports its own opening, because its parent may be lost before that has reported it.
async fn report_opening(store: TransactionStore, directory: DirectoryHandle, report: Command) -> Option<()> {
    let is_open = store.read(Level::Strong, Kv::growth_status).await.is_ok_and(|status| status.opened_at.is_some());
    if !is_open || !directory.report(report, GROWTH_LEVEL).await {
        tokio::time::sleep(REPORT_RETRY_DELAY).await;
    }
    Some(())
}

/// The work for one parent, while this node leads it.
struct ParentJob {
    store: TransactionStore,
    directory: DirectoryHandle,
    /// The links that no request is using.
    idle_links: BTreeMap<GroupId, ImportLink>,
    calls: JoinSet<Outcome>,
    is_reporting: bool,
}

/// The end of an action.
enum Outcome {
    Proposed { command: GrowthCommand, reply: Option<CrossReply> },
    Sent { child: GroupId, link: Box<ImportLink>, reply: Option<CrossReply> },
    Reported,
}

impl ParentJob {
    fn new(store: TransactionStore, directory: DirectoryHandle) -> Self {
        Self { store, directory, idle_links: BTreeMap::new(), calls: JoinSet::new(), is_reporting: false }
    }

    /// Ends early if the store cannot be read. The next job then asks the children where they stand.
    async fn run(mut self) -> Option<()> {
        let started_at = Instant::now();
        let now = move || Time::default() + started_at.elapsed();
        let mut changes = self.directory.subscribe();
        let mut driver = GrowthDriver::default();

        loop {
            let copy = changes.borrow_and_update().clone()?;
            if !is_led_here(&self.store.handle) || !needs_driver(&self.store.handle, &copy, self.store.id.group) {
                return Some(());
            }
            let order = copy.parent_order(self.store.id.group);

            let growth_order = order.as_ref().map(to_growth_order);
            let history = self.store.id.history;
            let poll = move |kv: &Kv| {
                let actions = driver.poll(kv, growth_order.as_ref(), history, now());
                (driver, actions)
            };
            let actions;
            (driver, actions) = self.store.read(Level::Eventual, poll).await.ok()?;
            for action in actions {
                self.start(action, order.as_ref());
            }

            let mut outcome = tokio::select! {
                Some(outcome) = self.calls.join_next() => Some(outcome),
                _ = changes.changed() => None,
                () = tokio::time::sleep(driver.poll_delay()) => None,
            };
            while let Some(result) = outcome.take().or_else(|| self.calls.try_join_next()) {
                self.finish(result.ok()?, &mut driver, now());
            }
        }
    }

    fn start(&mut self, action: GrowthAction, order: Option<&ParentOrder>) {
        let store = self.store.clone();
        let directory = self.directory.clone();
        match action {
            GrowthAction::Propose { command, needs_current_order } => {
                let order = order.cloned();
                self.calls.spawn(async move {
                    let is_ordered = !needs_current_order || is_order_current(&directory, store.id.group, order.as_ref()).await;
                    let reply = if is_ordered { execute(&store, command.clone()).await } else { None };
                    Outcome::Proposed { command, reply }
                });
            }
            GrowthAction::Send { child, imports } => {
                let link = self.idle_links.remove(&child).unwrap_or_else(|| ImportLink::new(directory, store.id.group, child));
                self.calls.spawn(send_imports(Box::new(link), child, imports, store.timeout));
            }
            GrowthAction::Report(report) => {
                let command = order.filter(|_| !self.is_reporting).and_then(|order| order.report(to_progress(report)));
                if let Some(command) = command {
                    self.is_reporting = true;
                    self.calls.spawn(async move {
                        if !directory.report(command, GROWTH_LEVEL).await {
                            tokio::time::sleep(REPORT_RETRY_DELAY).await;
                        }
                        Outcome::Reported
                    });
                }
            }
        }
    }

    fn finish(&mut self, outcome: Outcome, driver: &mut GrowthDriver, now: Time) {
        match outcome {
            Outcome::Proposed { command, reply } => driver.handle_parent_reply(command, reply, now),
            Outcome::Sent { child, link, reply } => {
                self.idle_links.insert(child, *link);
                driver.handle_child_reply(child, reply, now);
            }
            Outcome::Reported => self.is_reporting = false,
        }
    }
}

/// Whether a quorum of the directory gives the same order. This node's copy may be of a directory that a recovery has replaced.
async fn is_order_current(directory: &DirectoryHandle, parent: GroupId, order: Option<&ParentOrder>) -> bool {
    let Some(current) = directory.current_copy().await else { return false };
    let essence = |order: &ParentOrder| (order.route.id, order.stage);
    // A paused directory may not have learnt of the growth yet.
    let is_known = order.is_some() || !current.is_paused();
    is_known && current.parent_order(parent).as_ref().map(essence) == order.map(essence)
}

async fn send_imports(mut link: Box<ImportLink>, child: GroupId, imports: Vec<Import>, timeout: Duration) -> Outcome {
    let request = imports.to_bytes();
    drop(imports);
    // The transfer may take as long as the commit.
    let reply = link.call(request, timeout * 2).await.map(|reply| CrossReply::decode(&reply));
    Outcome::Sent { child, link, reply }
}

/// Answers a [`GrowthAction::Send`] in the child. Its reply has no key.
fn answer_imports(group: Arc<GroupEntry>, request: Bytes, timeout: Duration) -> Pin<Box<dyn Future<Output = Option<Bytes>> + Send>> {
    Box::pin(async move {
        let imports = Vec::<Import>::from_bytes(&request).ok()?;
        let store = TransactionStore::of(&group, timeout).filter(|store| store.handle.serving_state().is_member())?;
        if imports.is_empty() {
            return Some(CrossReply::Growth(store.read(Level::Strong, Kv::growth_status).await.ok()?).to_bytes());
        }

        // The first poll of each queues its command, so they are applied in this order.
        let proposals = imports.into_iter().map(|import| execute(&store, GrowthCommand::Import(Box::new(import))));
        let mut replies: Vec<CrossReply> = join_all(proposals).await.into_iter().collect::<Option<_>>()?;
        let refusal = replies.iter().position(|reply| matches!(reply, CrossReply::Refused(_)));
        Some(replies.swap_remove(refusal.unwrap_or(replies.len() - 1)).to_bytes())
    })
}

/// Returns `None` if the command may not have been applied for a reason that passes.
async fn execute(store: &TransactionStore, command: GrowthCommand) -> Option<CrossReply> {
    if store.handle.serving_state().feature_level() < GROWTH_LEVEL {
        return None;
    }
    match store.commit(&CrossCommand::Growth(command)).await {
        Ok(reply) => Some(reply),
        Err(StoreRequestError::NoSpace) => Some(CrossReply::Refused(KvError::NoSpace.into())),
        Err(_) => None,
    }
}

fn to_growth_order(order: &ParentOrder) -> GrowthOrder {
    let goal = match order.stage {
        GrowthStage::Copying => GrowthGoal::Copy,
        GrowthStage::Cancelling => GrowthGoal::Cancel,
        GrowthStage::Switched => GrowthGoal::Open,
    };
    let children = order.children.iter().filter(|child| child.has_started).map(|child| (child.id, child.index)).collect();
    GrowthOrder { route: order.route.id.into(), count: order.route.shard_count, goal, children }
}

fn to_progress(report: GrowthReport) -> ParentProgress {
    let phase = match report.milestone {
        GrowthMilestone::Waiting => ParentPhase::Waiting,
        GrowthMilestone::Refused => ParentPhase::Refused,
        GrowthMilestone::Copying => ParentPhase::Copying,
        GrowthMilestone::CaughtUp => ParentPhase::CaughtUp,
        GrowthMilestone::Sealed => ParentPhase::Sealed,
        GrowthMilestone::Opened => ParentPhase::Opened,
        GrowthMilestone::Dropped => ParentPhase::Dropped,
    };
    ParentProgress { phase, copied_percent: report.copied_percent, obstacle: report.obstacle }
}
