//! The nodes recover their directory with two peer queries: a [`DirectoryReportQuery`] and a [`RecoveryOrder`].
//! [`plan_directory_recovery`] makes the decisions.
//!
//! No query carries state: the receiver fetches it from nodes of its own history. A switch is one write of the file `hosted`, so an
//! interrupted recovery leaves each node in one of the two directories, and can be repeated.

use super::agent::own_node;
use super::{AdminError, DirectoryHandle};
use crate::ids::{directory_id_of, member_id};
use crate::queries::catalog::{DirectoryReportQuery, PeerReport, RecoveryOrder};
use DirectoryError::NotReady;
use concur_base::{Epoch, StateMachine};
use concur_directory::{
    Author, Command, DirectoryError, DirectoryRecoveryPlan, DirectoryReport, HistoryRelation, NODES_MAX, plan_directory_recovery,
};
use concur_peers::Configuration;
use concur_replica::{epoch_start_entries, stored_key};
use futures_util::future::{join, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const REPORT_TIMEOUT: Duration = Duration::from_secs(4);
const SWITCH_TIMEOUT: Duration = Duration::from_secs(20);
const ORDER_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of addresses that a survey tries.
const ADDRESSES_MAX: usize = 4 * NODES_MAX;

/// The reports of the reachable nodes, sorted by name, and the addresses at which the other nodes responded.
struct Survey {
    reports: Vec<DirectoryReport>,
    addresses: BTreeMap<String, String>,
}

impl DirectoryHandle {
    /// Makes all reachable nodes run one directory with a quorum, or with `is_dry_run` only plans that. Also returns whether that
    /// directory is paused afterwards.
    ///
    /// # Errors
    ///
    /// Fails if no node has a usable copy, or a node fails meanwhile. The call may then be repeated.
    pub async fn recover_directory(&self, is_dry_run: bool, operator: &str) -> Result<(DirectoryRecoveryPlan, bool), DirectoryError> {
        let survey = self.survey().await?;
        let plan = plan_directory_recovery(&survey.reports)?;
        if !is_dry_run && (plan.is_quorum_lost || !plan.followers.is_empty()) {
            self.send_order(&survey, &plan.source, RecoveryOrder::Recover { operator: operator.into() }).await?;
        }
        let source = survey.reports.iter().find(|report| report.node.name == plan.source);
        let is_paused = plan.is_quorum_lost || source.is_some_and(|it| it.history() > Some(Epoch(0)) && it.ancestors.is_empty());
        Ok((plan, is_paused))
    }

    /// Lets a recovered directory move and erase namespaces again.
    ///
    /// # Errors
    ///
    /// Fails if the directory has no quorum.
    pub async fn resume_directory(&self) -> Result<(), DirectoryError> {
        let survey = self.survey().await?;
        let plan = plan_directory_recovery(&survey.reports)?;
        if plan.is_quorum_lost {
            return Err(NotReady("the directory is unavailable: it has no quorum; see `concur namespace recover @directory`".into()));
        }
        self.send_order(&survey, &plan.source, RecoveryOrder::Resume).await
    }

    pub(crate) async fn handle_directory_report_query(self, _: DirectoryReportQuery) -> Option<PeerReport> {
        self.report_directory(true).await.ok()
    }

    pub(crate) async fn handle_recovery_order(self, order: RecoveryOrder) -> Option<Option<DirectoryError>> {
        Some(self.perform_order(order).await.err())
    }

    /// Switches to a successor whenever that needs no order. Runs until the node stops.
    pub(crate) async fn follow_resumed_successors(self) {
        loop {
            if self.0.node.gate.is_superseded()
                && let Err(error) = self.follow(DirectoryReport::may_follow_unasked).await
            {
                tracing::debug!(%error, "this node keeps its directory");
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn send_order(&self, survey: &Survey, node: &str, order: RecoveryOrder) -> Result<(), DirectoryError> {
        match survey.addresses.get(node) {
            Some(address) => self.order_peer(node, address, &order).await,
            None => self.perform_order(order).await,
        }
    }

    async fn order_peer(&self, node: &str, address: &str, order: &RecoveryOrder) -> Result<(), DirectoryError> {
        match timeout(ORDER_TIMEOUT, self.0.peer_client.query(address, order)).await {
            Ok(Some(failure)) => failure.map_or(Ok(()), Err),
            _ => Err(NotReady(format!("{node} has stopped responding; repeat the command").into())),
        }
    }

    async fn perform_order(&self, order: RecoveryOrder) -> Result<(), DirectoryError> {
        match order {
            RecoveryOrder::Recover { operator } => self.recover_as_source(operator).await,
            RecoveryOrder::Follow(history) => self.follow_history(history).await,
            RecoveryOrder::Resume if self.local_copy().is_none_or(|copy| !copy.is_paused()) => Ok(()),
            RecoveryOrder::Resume => self.0.execute(Command::ResumeAfterRecovery, None).await.map_err(|error| self.failure(error)),
            RecoveryOrder::Unknown => Err(DirectoryError::Invalid("cannot decode the order; upgrade this node".into())),
        }
    }

    async fn recover_as_source(&self, operator: String) -> Result<(), DirectoryError> {
        let _guard = self.0.recovery_lock.lock().await;
        let Survey { reports, addresses } = self.survey().await?;
        let (plan, own) = (plan_directory_recovery(&reports)?, self.report_directory(false).await?.replica);
        let is_source =
            if plan.is_quorum_lost { plan.source == own.node.name } else { reports.iter().all(|report| report.history() <= own.history()) };
        let is_switching = self.0.next_directory.borrow().as_ref().is_some_and(|(next, _)| Some(next.history) > own.history());
        let copy =
            self.local_copy().filter(|_| is_source && !is_switching).ok_or_else(|| self.failure("the nodes' copies are changing"))?;
        if plan.is_quorum_lost {
            let author = Author { time_ms: self.0.node.clock.wall_clock_ms(), operator };
            let (state, configuration) = copy.successor(&own, &reports, &author)?;
            let entries = state.image().map(|(key, value)| (stored_key(&key), value)).chain(epoch_start_entries(&configuration)).collect();
            self.0.control.seed_group(directory_id_of(configuration.history), entries).await.map_err(|error| self.failure(error))?;
            self.switch_to(configuration, false).await?;
        }
        let directory = self.0.read().await.map_err(|error| self.failure(AdminError::from(error)))?;
        let followers = || reports.iter().map(|report| &report.node).filter(|node| plan.followers.contains(&node.name));
        let unlisted: Vec<_> = followers().filter(|node| !directory.nodes.contains_key(&node.name)).cloned().collect();
        for node in unlisted {
            self.0.execute(Command::AddNode(node), None).await.map_err(|error| self.failure(error))?;
        }
        let order = RecoveryOrder::Follow(directory.position().0);
        let orders: Vec<_> = followers().filter_map(|node| Some(self.order_peer(&node.name, addresses.get(&node.name)?, &order))).collect();
        join_all(orders).await.into_iter().collect()
    }

    /// Retries, because a directory that has just added this node needs a moment to list it.
    async fn follow_history(&self, history: Epoch) -> Result<(), DirectoryError> {
        let deadline = Instant::now() + SWITCH_TIMEOUT;
        while self.local_copy().is_none_or(|copy| copy.position().0 < history) {
            match self.follow(|own, peer| peer.history() == Some(history) && own.may_follow(peer)).await {
                Err(_) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
                result => return result,
            }
        }
        Ok(())
    }

    /// Switches to the directory of the first peer that `is_allowed` accepts.
    async fn follow(&self, is_allowed: impl Fn(&DirectoryReport, &DirectoryReport) -> bool) -> Result<(), DirectoryError> {
        let own = self.report_directory(false).await?;
        let mut replies: FuturesUnordered<_> = own.peers.iter().map(|peer| self.fetch_directory_report(peer)).collect();
        while let Some(reply) = replies.next().await {
            if let Some(configuration) =
                reply.filter(|peer| is_allowed(&own.replica, &peer.replica)).and_then(|it| it.replica.configuration)
            {
                return self.switch_to(configuration, true).await;
            }
        }
        Err(self.failure("it has not found a recovered directory that lists it"))
    }

    /// Tells the agent to run another directory, and waits for its state.
    async fn switch_to(&self, configuration: Configuration, has_joined: bool) -> Result<(), DirectoryError> {
        let (history, mut copies) = (configuration.history, self.subscribe());
        self.0.next_directory.send_replace(Some((configuration, has_joined)));
        let switch = copies.wait_for(|copy| copy.as_ref().is_some_and(|copy| copy.position().0 >= history));
        let has_switched = matches!(timeout(SWITCH_TIMEOUT, switch).await, Ok(Ok(_)));
        has_switched.then_some(()).ok_or_else(|| self.failure("it has not loaded the recovered directory yet, and its log may say why"))
    }

    /// Asks every node that any reachable node knows, because this one's copy may be old.
    async fn survey(&self) -> Result<Survey, DirectoryError> {
        let (own, (mut reports, addresses, tried)) = join(self.report_directory(true), self.survey_peers()).await;
        reports.push(own?.replica);
        reports.sort_by(|a, b| a.node.name.cmp(&b.node.name));
        let connected = self.0.control.snapshot().await.map_err(|error| self.failure(error))?.connected_nodes;
        let is_connected = |name: &str| connected.contains(&member_id(self.0.node.local_identity.link_cluster_id, name));
        match tried.iter().find(|(name, _)| !addresses.contains_key(name) && is_connected(name)) {
            Some((name, _)) => {
                Err(NotReady(format!("{name} is running, but does not report its directory; upgrade or stop it, or retry").into()))
            }
            None => Ok(Survey { reports, addresses }),
        }
    }

    async fn survey_peers(&self) -> (Vec<DirectoryReport>, BTreeMap<String, String>, BTreeSet<(String, String)>) {
        let (mut reports, mut addresses, mut tried) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
        let mut known = self.report_directory(false).await.map(|own| own.peers).unwrap_or_default();
        while !known.is_empty() {
            let untried = std::mem::take(&mut known).into_iter().filter(|(name, _)| name != self.0.name() && !addresses.contains_key(name));
            let peers: Vec<_> = untried.filter(|peer| tried.len() < ADDRESSES_MAX && tried.insert(peer.clone())).collect();
            let queries: Vec<_> = peers.iter().map(|peer| self.fetch_directory_report(peer)).collect();
            let replies = join_all(queries).await;
            for ((name, address), reply) in peers.into_iter().zip(replies) {
                if let Some(reply) = reply.filter(|_| addresses.insert(name, address).is_none()) {
                    known.extend(reply.peers);
                    reports.push(reply.replica);
                }
            }
        }
        (reports, addresses, tried)
    }

    async fn fetch_directory_report(&self, (name, address): &(String, String)) -> Option<PeerReport> {
        let report = timeout(REPORT_TIMEOUT, self.0.peer_client.query(address, &DirectoryReportQuery)).await.ok()??;
        let has_same_history = self.0.node.lineage.current().relation_to(&report.lineage) == HistoryRelation::Same;
        (has_same_history && report.replica.node.name == *name).then_some(report)
    }

    async fn report_directory(&self, probes_quorum: bool) -> Result<PeerReport, DirectoryError> {
        let has_quorum = probes_quorum && self.refresh(&self.local_copy().unwrap_or_default()).await.is_ok();
        let is_sound = self.replica_status().await.is_some_and(|status| status.errors.is_empty() && !status.is_diverged);
        let (snapshot, copy) = (self.0.control.snapshot().await.map_err(|error| self.failure(error))?, self.local_copy());
        let members = snapshot.groups.values().flat_map(|group| &group.configuration.members).map(|member| (&member.name, &member.peer));
        let nodes = copy.iter().flat_map(|copy| &copy.nodes).map(|(name, node)| (name, &node.peer));
        let peers = members.chain(nodes).filter(|(name, _)| *name != self.0.name());
        let peers = peers.map(|(name, peer)| (name.clone(), concur_directory::peer_address(name, peer)));
        let replica = DirectoryReport {
            node: own_node(&self.0, &snapshot),
            incarnation: self.0.node.local_identity.disk.incarnation,
            configuration: snapshot.directory().map(|group| (*group.configuration).clone()),
            copy: copy.as_ref().map(|copy| copy.position()),
            has_quorum,
            is_sound,
            ancestors: copy.as_ref().map(|copy| copy.confirmed_ancestors()).unwrap_or_default(),
        };
        Ok(PeerReport { replica, lineage: self.0.node.lineage.current(), peers: peers.collect() })
    }

    fn failure(&self, reason: impl std::fmt::Display) -> DirectoryError {
        NotReady(format!("the recovery is incomplete at {}: {reason}; repeat the command", self.0.name()).into())
    }
}
