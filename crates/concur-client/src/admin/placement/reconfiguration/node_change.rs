//! `NodeChange` is a change of members in all namespaces of a cluster that has a directory.
//!
//! The directory lists every namespace of a machine, even one whose members are all down. The client changes the pinned namespaces itself,
//! and tells the directory about the node, so that the planner changes the others.

use super::group_view::GroupView;
use super::request::{Reconfiguration, ReconfigureOptions};
use super::scope::{is_same_machine, note_unchanged};
use super::target::{ChangeResult, NamespaceAction, NamespaceTarget};
use crate::admin::connection::connector::Connector;
use crate::admin::connection::directory_session::DirectorySession;
use crate::admin::error::{Error, ErrorKind, Result};
use crate::admin::placement::nodes::{default_client_address, start_command};
use crate::connection::scope::locate;
use crate::directory::{ClusterView, DirectoryError, DirectoryRequest, NamespaceView, NewNode, Placement};
use concur::apply::Consent;
use concur::membership::{ChangeError, Newcomer};
use concur_directory::{Goal, Outage, PRIMARY_ALIAS, Progress, RequestInternals};
use std::time::Duration;

/// A change, and the directory at its start.
pub(super) struct NodeChange<'a> {
    change: &'a Reconfiguration,
    session: DirectorySession,
    cluster: ClusterView,
    connector: Connector,
    primary_view: GroupView,
    /// The directory's name of the existing member, or empty for an addition.
    node: String,
}

impl<'a> NodeChange<'a> {
    /// Reads the directory. Returns `None` if the cluster has none.
    pub(super) async fn begin(change: &'a Reconfiguration, connector: &Connector) -> Result<Option<Self>> {
        let Some((session, connector)) = open_directory(connector).await? else { return Ok(None) };
        let cluster = session.list().await?;
        let Some(primary) = cluster.namespaces.iter().find(|namespace| namespace.is_primary) else { return Ok(None) };
        let (_, primary_view) = target_of(&cluster, primary, &connector).connect_to_voter().await?;
        if let Some((new, known)) = change.newcomer().and_then(|new| Some((new, cluster.node(&new.name)?)))
            && primary_view.configuration.member_by_name(&new.name).is_some()
            && !is_same_machine(new, &known.client, &known.region)
        {
            return Err(ChangeError::NameTaken { name: new.name.clone() }.into());
        }
        let mut node = String::new();
        if let Some(name) = change.member_name() {
            // A member may be named by its id, its address, or the name that it has chosen since it was added.
            let peer = primary_view.find_member(name).map_or(name, |member| &member.peer);
            let known_node = cluster.node(name).or_else(|| cluster.nodes.iter().find(|node| node.peer.eq_ignore_ascii_case(peer)));
            node.clone_from(&known_node.ok_or_else(|| Error::from(ChangeError::NoMember { who: name.into() }))?.name);
        }
        Ok(Some(Self { change, session, cluster, connector, primary_view, node }))
    }

    /// Returns the namespaces that the client changes itself. The primary one comes last, because a joining node waits for it.
    pub(super) async fn plan_actions(&self) -> Result<Vec<(NamespaceTarget, NamespaceAction)>> {
        let mut namespaces: Vec<_> = self.cluster.serving_namespaces().filter(|namespace| self.covers(namespace)).collect();
        namespaces.sort_by_key(|namespace| namespace.is_primary);
        if matches!(self.change, Reconfiguration::SetAddresses { .. }) {
            // The others learn a new address from the directory.
            let has_pinned = namespaces.iter().any(|namespace| is_pinned(namespace));
            let first_id = namespaces.first().map(|namespace| namespace.id);
            namespaces.retain(|namespace| if has_pinned { is_pinned(namespace) } else { Some(namespace.id) == first_id });
        }
        let mut actions = Vec::new();
        for namespace in namespaces {
            // A proposal would wait out its timeout, and a node that waits to be rebuilt gives up after a few of those.
            if let Some(outage) = namespace.outage.as_ref().filter(|_| self.can_defer(&namespace.name)) {
                if !outage.is_data_lost && !self.has_only_copy(namespace) {
                    let remedy = "its leader does that once it has a quorum";
                    self.connector.warn(&format!("{}. It is not rebuilt; {remedy}", outage.message));
                }
                continue;
            }
            let explain = |_: &Error| self.connector.note(&format!("nothing was changed, because of {}:", namespace.name));
            let target = target_of(&self.cluster, namespace, &self.connector);
            let view = match target.connect_to_voter().await {
                Err(_) if matches!(self.change, Reconfiguration::Rebuild(_)) => {
                    if !self.has_only_copy(namespace) {
                        let (name, node) = (&namespace.name, &self.node);
                        let note = format!("namespace {name} did not respond; its leader rebuilds {node} if it has a quorum");
                        self.connector.warn(&note);
                    }
                    continue;
                }
                result => result.inspect_err(explain)?.1,
            };
            match self.change.action_for(&view, view.group.unrestricted || namespace.is_primary, &self.primary_view) {
                Ok(Some(action)) => {
                    self.change.precheck(&view, action).inspect_err(explain)?;
                    actions.push((target, action));
                }
                Ok(None) if namespace.is_primary && self.change.newcomer().is_some() && self.change.is_applied(&view) => {
                    actions.push((target, NamespaceAction::AwaitCompletion));
                }
                Ok(None) => {}
                Err(reason) => note_unchanged(&self.connector, &namespace.name, &reason),
            }
        }
        if actions.is_empty() && matches!(self.change, Reconfiguration::SetAddresses { .. } | Reconfiguration::Promote(_)) {
            return Err(Error::failed(format!("no namespace of {} can take this change", self.node)));
        }
        Ok(actions)
    }

    /// Fails if the planner's moves off a departing node need a consent that `allow` lacks.
    pub(super) async fn check_consent(&self, allow: &[Consent]) -> Result {
        let departs = matches!(self.change, Reconfiguration::Remove(_) | Reconfiguration::Replace(..));
        // A directory without a quorum orders no move.
        if departs && !self.cluster.is_stale {
            self.session.send(DirectoryRequest::drain_node(&self.node).allow(allow).dry_run()).await?;
        }
        Ok(())
    }

    /// Whether the client continues if a namespace cannot take the change. A node that is rebuilt needs only the primary
    /// namespace to join, and the leaders of the others demote it later.
    pub(super) fn can_defer(&self, name: &str) -> bool {
        matches!(self.change, Reconfiguration::Rebuild(_)) && self.cluster.namespace(name).is_some_and(|namespace| !namespace.is_primary)
    }

    /// Tells the directory about the change. `is_listed` says whether a namespace lists the new member, which makes it a node.
    pub(super) async fn record(&self, is_listed: bool) -> Result {
        if let Some(newcomer) = self.change.newcomer().filter(|_| !is_listed) {
            if matches!(self.change, Reconfiguration::AddLearner(_)) {
                self.connector.warn("no pinned namespace takes the learner, so it becomes a node that the planner may use");
            }
            self.add_node(newcomer).await?;
        }
        match self.change {
            Reconfiguration::Rebuild(_) => self.session.send(DirectoryRequest::rebuild_node(&self.node)).await.map(drop),
            Reconfiguration::Replace(..) => self.session.send(DirectoryRequest::drain_node(&self.node).reviewed()).await.map(drop),
            Reconfiguration::AddVoter(new_member)
                if self.cluster.node(&new_member.name).is_none() && !self.cluster.namespaces.iter().all(is_pinned) =>
            {
                self.connector.note(&format!("the planner may move namespaces that are not pinned to {}", new_member.name));
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Completes the change once the namespaces in `changed` have it: waits for the new node, and removes the old one from the cluster.
    pub(super) async fn finish(&self, changed: &[&str], options: &ReconfigureOptions) -> Result {
        let (name, ReconfigureOptions { no_wait, wait_time, .. }) = (&self.node, options);
        if let Reconfiguration::AddVoter(new) | Reconfiguration::Replace(_, new) = self.change
            && !no_wait
        {
            let goal = Goal::NodeJoined(&new.name);
            let progress_of = |view: &ClusterView| match view.node(&new.name) {
                None if !changed.is_empty() => Progress::Waiting(format!("waiting for the directory to list {}", new.name)),
                _ => goal.progress(view),
            };
            self.session.wait(self.session.list().await?, *wait_time, progress_of, Some(goal)).await?;
        }
        match self.change {
            Reconfiguration::Replace(..) if *no_wait => {
                self.connector.note(&format!("{name} is draining: run `concur node remove {name}` once it is replaced"));
                Ok(())
            }
            Reconfiguration::Replace(..) => self.await_departure(self.remove_node(changed).await?, *wait_time).await,
            Reconfiguration::Remove(_) => {
                let view = self.remove_node(changed).await?;
                self.check_nothing_stays(&view)?;
                if !no_wait {
                    return self.await_departure(view, *wait_time).await;
                }
                if let Progress::Waiting(reason) | Progress::Failed(reason) = Goal::NodeEvacuated(name).progress(&view) {
                    self.connector.note(&format!("{name} has not left the cluster yet ({reason}); `concur node list` shows it until then"));
                }
                Ok(())
            }
            Reconfiguration::Rebuild(_) => {
                let view = self.session.list().await?;
                let view = if *no_wait { view } else { self.session.wait_for(Goal::NodeRebuilt(name), view, *wait_time).await? };
                let returned = self.returned_namespaces().await;
                self.check_rebuilt(&view, &[changed, &returned].concat())
            }
            _ => Ok(()),
        }
    }

    /// Waits until the old member has left its other namespaces, has scrubbed its files, and has left the directory.
    async fn await_departure(&self, view: ClusterView, wait_time: Option<Duration>) -> Result {
        self.session.wait_for(Goal::NodeEvacuated(&self.node), view, wait_time).await?;
        if self.cluster.node(&self.node).is_some_and(|node| node.has_joined && !node.is_reachable) {
            self.connector.warn(&format!("{} was unreachable, so its disk may still have its data", self.node));
        }
        Ok(())
    }

    /// The namespaces that were lost, and whose disk the operator has brought back.
    async fn returned_namespaces(&self) -> Vec<&str> {
        let is_lost = |namespace: &NamespaceView| namespace.outage.as_ref().is_some_and(|outage| outage.is_data_lost);
        let mut names = Vec::from_iter(self.cluster.namespaces.iter().filter(|it| is_lost(it)).map(|namespace| namespace.name.as_str()));
        if !names.is_empty() {
            let report = self.session.reports().await.unwrap_or_default().nodes.into_iter().find(|report| report.name == self.node);
            names.retain(|name| report.iter().flat_map(|it| &it.replicas).any(|replica| replica.namespace == *name && replica.is_voter));
        }
        let Some(first) = names.first() else { return names };

        // Only the directory knows whether it is the same disk, once the node has registered that.
        let progress_of = |view: &ClusterView| match view.namespace(first) {
            Some(namespace) if is_lost(namespace) => Progress::Waiting(format!("{} is registering its disk", self.node)),
            _ => Progress::Done,
        };
        let view = self.session.wait(self.cluster.clone(), Some(self.connector.timeout()), progress_of, None).await;
        names.retain(|name| view.as_ref().is_ok_and(|view| view.namespace(name).is_some_and(|namespace| !is_lost(namespace))));
        names
    }

    fn has_only_copy(&self, namespace: &NamespaceView) -> bool {
        namespace.learners.is_empty() && namespace.voters == [self.node.as_str()]
    }

    /// Fails if a namespace of the rebuilt node has no copy left to rebuild it from. Warns of those that lack a quorum.
    fn check_rebuilt(&self, view: &ClusterView, changed: &[&str]) -> Result {
        let outage = |namespace: &NamespaceView| match self.has_only_copy(namespace) {
            // The node may not have told the directory of its new disk yet.
            true => Some(Outage::data_loss(&namespace.name, &self.node)),
            false => namespace.outage.clone(),
        };
        let is_left_out = |namespace: &&NamespaceView| self.covers(namespace) && !changed.contains(&namespace.name.as_str());
        let mut lines = Vec::new();
        for outage in view.namespaces.iter().filter(is_left_out).filter_map(outage) {
            match outage.is_data_lost {
                true => lines.push(outage.message),
                false => self.connector.warn(&format!("not rebuilt yet: {}", outage.message)),
            }
        }
        if lines.is_empty() { Ok(()) } else { Err(Error::new(ErrorKind::Unhealthy, lines.join("\n"))) }
    }

    fn covers(&self, namespace: &NamespaceView) -> bool {
        let is_member = namespace.voters.contains(&self.node) || namespace.learners.contains(&self.node);
        match self.change {
            Reconfiguration::AddVoter(_) | Reconfiguration::AddLearner(_) => is_pinned(namespace),
            Reconfiguration::Remove(_) | Reconfiguration::Replace(..) => is_member && is_pinned(namespace),
            _ => is_member,
        }
    }

    async fn add_node(&self, Newcomer { name, peer, client, region }: &Newcomer) -> Result {
        let mut new_node = NewNode::new(name, peer);
        (new_node.client, new_node.region) =
            (if client.is_empty() { default_client_address(peer)? } else { client.clone() }, region.clone());
        let view = self.session.send(DirectoryRequest::add_node(new_node.clone())).await?;
        if !view.node(name).is_some_and(|node| node.has_joined) {
            self.connector.note(&format!("{name} is added as a node. Start it: {}", start_command(&view, &new_node)));
        } else {
            self.connector.note(&format!("{name} is already a node of the cluster"));
        }
        Ok(())
    }

    /// Makes the old member leave the cluster, or drains it if a pinned namespace still lists it. Reports the planner's moves.
    async fn remove_node(&self, changed: &[&str]) -> Result<ClusterView> {
        let name = &self.node;
        let progress_of = |view: &ClusterView| {
            let mut namespaces = view.node(name).into_iter().flat_map(|node| &node.namespaces);
            match namespaces.find(|namespace| changed.contains(&namespace.as_str())) {
                Some(namespace) => Progress::Waiting(format!("waiting for the directory to record the change of {namespace}")),
                None => Progress::Done,
            }
        };
        let view = self.session.wait(self.session.list().await?, Some(self.connector.timeout()), progress_of, None).await?;
        let view = match self.session.send(DirectoryRequest::remove_node(name, true).reviewed()).await {
            Err(error) if matches!(error.downcast_ref(), Some(DirectoryError::NotFound(_))) => self.session.list().await?,
            Err(error) if matches!(error.downcast_ref(), Some(DirectoryError::NotReady(_))) && view.nodes.len() > 1 => {
                self.session.send(DirectoryRequest::drain_node(name).reviewed()).await?
            }
            result => result?,
        };
        for namespace in self.cluster.node(name).into_iter().flat_map(|node| &node.namespaces).filter_map(|name| view.namespace(name)) {
            if !is_pinned(namespace) && namespace.blocked.is_none() {
                self.connector.note(&format!("namespace {}: the planner replaces {name}", namespace.name));
            }
        }
        Ok(view)
    }

    fn check_nothing_stays(&self, view: &ClusterView) -> Result {
        let namespaces = view.node(&self.node).into_iter().flat_map(|node| &node.namespaces).filter_map(|name| view.namespace(name));
        let describe = |namespace: &NamespaceView| {
            Some(format!("namespace {} stays on {}: {}", namespace.name, self.node, namespace.blocked.as_ref()?))
        };
        let mut lines: Vec<String> = namespaces.filter_map(describe).collect();
        let withdrawal = Goal::NodeEvacuated(&self.node).withdrawal(view).filter(|_| !lines.is_empty());
        lines.extend(withdrawal.map(|sentence| format!("The removal of the node remains pending. {sentence}")));
        if lines.is_empty() { Ok(()) } else { Err(Error::new(ErrorKind::Unhealthy, lines.join("\n"))) }
    }
}

/// Waits until a member that has left one namespace has deleted its copy, and has done any scrub that is due. The removal does not depend on
/// the directory or on that member, so their absence is only a warning.
pub(super) async fn await_deletion(connector: &Connector, result: &ChangeResult, wait_time: Option<Duration>) -> Result {
    let (namespace, configuration) = (&result.namespace, &result.configuration);
    let warn = |reason: &str| connector.warn(&format!("a former member may still have a copy of {namespace}: {reason}"));
    let listing = async {
        let Some((session, _)) = open_directory(connector).await? else { return Ok(None) };
        session.list().await.map(|view| Some((session, view)))
    };
    let Ok(Some((session, view))) = listing.await.inspect_err(|error| warn(&error.to_string())) else { return Ok(()) };
    if view.is_stale {
        warn("the directory has no quorum");
        return Ok(());
    }
    let former_holders = |view: &ClusterView| -> Vec<String> {
        let Some(listed) = view.namespace(namespace) else { return Vec::new() };
        let scrubbing = view.nodes.iter().filter(|node| node.awaits_scrub && node.unscrubbed.contains(&listed.id));
        scrubbing.map(|node| &node.name).chain(&listed.leavers).cloned().collect()
    };
    let progress_of = |view: &ClusterView| match former_holders(view).iter().find(|node| view.scrub_obstacle(node).is_none()) {
        _ if view.namespace(namespace).is_some_and(|listed| listed.epoch < configuration.epoch.0) => {
            Progress::Waiting(format!("waiting for the directory to record the change of {namespace}"))
        }
        Some(node) => Progress::Waiting(format!("erasing {namespace} on {node}")),
        None => Progress::Done,
    };
    let view = session.wait(view, wait_time, progress_of, None).await?;
    former_holders(&view).iter().filter_map(|node| view.scrub_obstacle(node)).for_each(|obstacle| warn(&obstacle));
    Ok(())
}

/// Logs in to the directory, if the cluster has one. The change may remove the only endpoint, so the primary's members become endpoints.
async fn open_directory(connector: &Connector) -> Result<Option<(DirectorySession, Connector)>> {
    let mut connection = connector.connect().await?;
    let Ok(members) = connection.attempt(locate(&connection.anonymous_channel, PRIMARY_ALIAS)).await else { return Ok(None) };
    connection.voters = members.iter().map(|member| concur_tls::address(&member.client_url)).collect();

    let connector = connector.following(&connection);
    Ok(Some((DirectorySession::open(&connector).await?, connector)))
}

fn is_pinned(namespace: &NamespaceView) -> bool {
    namespace.spec.placement == Placement::Pinned
}

fn target_of(cluster: &ClusterView, namespace: &NamespaceView, connector: &Connector) -> NamespaceTarget {
    let voters = namespace.voters.iter().filter_map(|name| cluster.node(name)).filter(|node| node.is_reachable);
    NamespaceTarget { namespace: namespace.name.clone(), connector: connector.preferring(voters.map(|node| node.client.clone())) }
}
