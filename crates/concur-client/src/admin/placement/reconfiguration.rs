//! Online changes of members, leaders, strategies and quorums.
//!
//! A member proposes a reconfiguration entry, which ends one epoch and begins the next (`target`). A new member starts as a learner, and
//! the voters promote it in a second epoch once it has caught up. Each namespace has its own members, so a change of a machine applies to
//! several namespaces (`scope`), and to the node in the cluster's directory (`node_change`). Where it can, a change of quorums goes
//! through the directory (`quorum_order`).

mod consent;
mod group_view;
mod node_change;
mod proposal;
mod quorum_order;
mod request;
mod scope;
mod target;
mod transport;
mod warnings;

pub(in crate::admin) use proposal::SupersededChange;
pub use request::{QuorumSetting, Reconfiguration, ReconfigureOptions};
pub use target::ChangeResult;

use crate::admin::connection::connector::Connector;
use crate::admin::error::Result;
use crate::admin::handle::Admin;
use concur::apply::Consent;
use concur::membership::Configuration;
use group_view::{GroupView, PendingVoter};
use node_change::NodeChange;
use std::time::Instant;
use target::{NamespaceAction, NamespaceTarget};

impl Admin {
    /// Makes a change in every namespace that it covers, and returns their new configurations. By default, it waits until a new voter has
    /// started and caught up, and a removed member has erased its copies. Namespaces that the planner places are changed by the planner.
    ///
    /// # Errors
    ///
    /// Fails if a [consent](ReconfigureOptions::allow) is missing, a namespace rejects the change or has no quorum, or the wait
    /// time passes. Repeating the call finishes a change that only some namespaces have.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # use concur_client::admin::{Admin, Newcomer, Reconfiguration, ReconfigureOptions, Result};
    /// # async fn example(admin: Admin) -> Result {
    /// let n4 = Newcomer { name: "n4".into(), peer: "https://n4.example:2380".into(), ..Newcomer::default() };
    /// admin.reconfigure(&Reconfiguration::AddVoter(n4), &ReconfigureOptions::default()).await?;
    ///
    /// let in_orders = ReconfigureOptions { namespace: "orders".into(), ..ReconfigureOptions::default() };
    /// admin.reconfigure(&Reconfiguration::MoveLeader("n4".into()), &in_orders).await?;
    /// # Ok(()) }
    /// ```
    pub async fn reconfigure(&self, change: &Reconfiguration, options: &ReconfigureOptions) -> Result<Vec<ChangeResult>> {
        self.reconfigure_with(change, options, |_| {}).await
    }

    /// Like [`reconfigure`](Self::reconfigure), but also passes the results to `on_changed` as soon as the namespaces have the change. The
    /// directory's part, such as the evacuation of a replaced node, comes later and can still fail.
    ///
    /// # Errors
    ///
    /// As for [`reconfigure`](Self::reconfigure).
    pub async fn reconfigure_with(
        &self,
        change: &Reconfiguration,
        options: &ReconfigureOptions,
        on_changed: impl FnOnce(&[ChangeResult]),
    ) -> Result<Vec<ChangeResult>> {
        let written_change = change;
        let change = &change.with_parsed_addresses()?;
        if let Some(address) = written_change.peer_without_scheme()
            && let Ok(configuration) = Box::pin(self.configuration(&options.namespace)).await
        {
            request::refuse_implied_plaintext(address, &configuration)?;
        }

        let (connector, namespace) = (&self.connector, options.namespace.as_str());
        let covers_node = namespace.is_empty() && !change.is_setting();
        let node_change = if covers_node { NodeChange::begin(change, connector).await? } else { None };
        let actions = match &node_change {
            Some(node_change) => node_change.plan_actions().await?,
            None if covers_node => change.plan_actions(connector).await?,
            None => {
                let target = NamespaceTarget::locate(namespace, change.is_setting(), connector).await?;
                // A script may make a change in all namespaces and then once in each, so it may be applied already.
                let is_applied = target.namespace != "default" && change.is_applied(&target.connect_to_voter().await?.1);
                vec![(target, if is_applied { NamespaceAction::AwaitCompletion } else { NamespaceAction::Propose })]
            }
        };
        let proposals = actions.iter().filter(|(_, action)| *action == NamespaceAction::Propose);
        change.check_consent(&Vec::from_iter(proposals.map(|(target, _)| target)), &options.allow).await?;
        if let Some(node_change) = &node_change {
            node_change.check_consent(&options.allow).await?;
        }

        // Propose all changes before waiting: a node joins only once no namespace depends on its old disk.
        let (mut results, mut proposers) = (Vec::new(), Vec::new());
        for (target, action) in actions {
            let namespace = &target.namespace;
            match target.propose(action, change).await {
                Err(error) if node_change.as_ref().is_some_and(|node_change| node_change.can_defer(namespace)) => {
                    connector.warn(&format!("namespace {namespace} is not rebuilt; its leader does that once it has a quorum: {error}"));
                }
                outcome => {
                    let (result, connection) = outcome.inspect_err(|_| note_partial_change(connector, &results, namespace))?;
                    results.push(result);
                    proposers.push((target, connection));
                }
            }
        }
        if let Some(node_change) = &node_change {
            node_change.record(!results.is_empty()).await?;
        }
        let mut pending_voter = change.pending_voter(options, node_change.is_some());
        // A member that is rebuilt may be given by its id or its address, but the wait needs its name.
        if let (Some(voter), Some(last), Some((_, connection))) = (&mut pending_voter, results.last(), proposers.last())
            && last.configuration.member_by_name(&voter.name).is_none()
            && let Ok(view) = GroupView::fetch(connection, &last.namespace).await
            && let Ok(member) = view.find_member(&voter.name)
        {
            voter.name.clone_from(&member.name);
        }
        if let Some(pending_voter) = pending_voter.as_ref().filter(|_| !results.is_empty()) {
            note_waiting(connector, &results, pending_voter);
            let (started_at, mut last_message) = (Instant::now(), String::new());
            for (result, (target, connection)) in results.iter_mut().zip(proposers) {
                *result =
                    target.wait_for_promotion(connection, &result.configuration, pending_voter, started_at, &mut last_message).await?;
            }
        }
        on_changed(&results);
        if let Some(node_change) = node_change {
            let changed: Vec<&str> = results.iter().map(|result| result.namespace.as_str()).collect();
            node_change.finish(&changed, options).await?;
        } else if let (Reconfiguration::Remove(_), [result], false) = (change, &results[..], covers_node || options.no_wait) {
            node_change::await_deletion(connector, result, options.wait_time).await?;
        }
        Ok(results)
    }

    /// Makes a change that is valid only in one epoch of one namespace, such as advice, and returns the next epoch. It waits only for
    /// quorums that it has [ordered](Reconfiguration::SetQuorums) through the directory. `allow` is as in [`ReconfigureOptions`].
    ///
    /// # Errors
    ///
    /// As for [`reconfigure`](Self::reconfigure). The namespace rejects the change in any other epoch.
    pub async fn reconfigure_in_epoch(&self, change: &Reconfiguration, namespace: &str, epoch: u64, allow: &[Consent]) -> Result<u64> {
        let change = &change.with_parsed_addresses()?;
        let target = NamespaceTarget::locate(namespace, change.is_setting(), &self.connector).await?;
        change.check_consent(&[&target], allow).await?;
        if matches!(change, Reconfiguration::SetQuorums(_))
            && let Ok((connection, _)) = target.connect_to_voter().await
            && quorum_order::order_quorums(&connection, &target.namespace, change, Some(epoch)).await?.is_some()
        {
            // The member may be in a later epoch already, for which the caller's next change is not valid.
            return Ok(epoch + 1);
        }
        proposal::propose_in_epoch(&target.connector, &target.namespace, change, epoch).await
    }

    /// A namespace's members, strategy and quorums, as one voter reports them.
    ///
    /// # Errors
    ///
    /// Fails if no member of the namespace responds, or the login fails.
    pub async fn configuration(&self, namespace: &str) -> Result<Configuration> {
        let (_, view) = NamespaceTarget::locate(namespace, true, &self.connector).await?.connect_to_voter().await?;
        Ok(view.configuration)
    }
}

fn note_partial_change(connector: &Connector, results: &[ChangeResult], failed_namespace: &str) {
    if !results.is_empty() {
        let results: Vec<&str> = results.iter().map(|results| results.namespace.as_str()).collect();
        connector
            .note(&format!("changed in {}, but not confirmed in {failed_namespace}: run the command again to finish", results.join(", ")));
    }
}

fn note_waiting(connector: &Connector, results: &[ChangeResult], PendingVoter { name, withdrawal, .. }: &PendingVoter) {
    if results.iter().all(|result| result.configuration.member_by_name(name).is_some_and(|member| member.role.votes())) {
        return;
    }
    let epoch = results.last().map_or(0, |last| last.configuration.epoch.0);
    let has_default = results.iter().any(|result| result.namespace == "default");
    let restart_hint = if has_default { "" } else { " If it runs without this namespace, and the cluster has no directory, restart it." };
    let member = results.last().and_then(|last| last.configuration.member_by_name(name)).filter(|member| !member.region.is_empty());
    let region = member.map(|member| format!(" --region {}", member.region)).unwrap_or_default();
    let note = format!(
        "epoch {epoch}: {name} is a member but not yet a voter. If it is not running, start it (concur serve --name {name}{region} \
         --initial-cluster-state existing …, or concur zookeeper --join …).{restart_hint} Waiting for it to catch up; Ctrl-C stops waiting \
         but does not cancel the change. {withdrawal}"
    );
    connector.note(&note);
}
