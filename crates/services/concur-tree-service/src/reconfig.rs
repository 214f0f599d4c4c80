//! Carries out ZooKeeper's `reconfig` as a change of the tree's membership.
//!
//! A request is atomic, and a group changes one member at a time. So a request may add, remove or replace one server, or change one role.
//! The primary namespace follows if it has the same members, because a node starts and stops with it.
//!
//! A change is proposed for one epoch, whose servers must be those for which it was planned. Epochs also end for reasons that ZooKeeper's
//! clients cannot see, such as a transfer of leadership, and the change is then proposed again.

use crate::ensemble::{Ensemble, has_quorum_address, published_text, with_version};
use crate::handle::TreeHandle;
use concur_base::{Footprint, ReplicaId, Wire};
use concur_node::GroupEntry;
use concur_node::handle::{Level, ReconfigureError, Refused};
use concur_peers::{Change, ChangeError, Configuration, Member, Newcomer, Outcome, Role};
use concur_tree::{Command, Tree};
use concur_zookeeper::{ReconfigError, Reconfiguration, ServerSpec};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A client's request, with the state in which it arrived.
#[derive(Debug)]
pub(crate) struct ReconfigJob {
    pub(crate) tree: TreeHandle,
    pub(crate) request: Reconfiguration,
    pub(crate) ensemble: Ensemble,
    pub(crate) configuration: Arc<Configuration>,
    /// The version of `/zookeeper/config`.
    pub(crate) published_epoch: u64,
    /// Its `server.N=…` lines.
    pub(crate) published_text: String,
    pub(crate) timeout: Duration,
}

impl ReconfigJob {
    pub(crate) async fn run(mut self) -> Result<(), ReconfigError> {
        let hosting = self.tree.port_state().hosting.upgrade().ok_or(ReconfigError::Unknown)?;
        let refuse = |error: ReconfigError, reason: &dyn std::fmt::Display| {
            tracing::warn!(namespace = hosting.group.name, "refused a ZooKeeper client's reconfig: {reason}");
            error
        };
        if hosting.group.is_planned() {
            return Err(refuse(ReconfigError::BadArguments, &"the planner chooses the members; use `concur namespace set`"));
        }
        let change =
            plan(&self.request, &self.ensemble, &self.configuration).map_err(|reason| refuse(ReconfigError::BadArguments, &reason))?;
        let conflict = if self.request.is_conditional { ReconfigError::BadVersion } else { ReconfigError::InProgress };
        let refuse_conflict = || refuse(conflict, &"another change was committed first");
        // This member may lag, and a change is published only after it has taken effect.
        let latest_epoch = self.read_latest(Tree::ensemble_epoch).await.map_err(|error| refuse(ReconfigError::NoQuorum, &error))?;
        let is_current =
            latest_epoch == Some(self.published_epoch) && is_published(&self.ensemble, &self.configuration, &self.published_text);
        if self.request.is_conditional && !is_current {
            return Err(refuse_conflict());
        }
        let previous_ensemble = self.ensemble.clone();
        self.request.joining.iter().for_each(|spec| self.ensemble.learn_addresses(spec));
        let result = change_servers(&hosting.group, &self.configuration, change.as_ref(), self.timeout).await;
        let configuration = result.map_err(|error| match &error {
            // The log is for an operator, who has no use for the remedy in Rust.
            ReconfigureError::Change(reason) => refuse(error_of(&error, conflict), reason),
            _ => refuse(error_of(&error, conflict), &error),
        })?;
        if change.is_none() && self.ensemble == previous_ensemble {
            return Ok(());
        }
        // The leader publishes the next version without knowing the request's addresses. This one follows it.
        let epoch = (self.published_epoch + 1).max(configuration.epoch.0) + 1;
        let text = self.ensemble.text(&configuration);
        let command = Command::PublishEnsemble { epoch, text: with_version(text.clone(), epoch) };
        let published = self.tree.handle().execute(None, command.to_bytes(), self.timeout).await;
        if let Some(primary) = hosting.directory.primary_entry().filter(|primary| !primary.is_planned())
            && let Err(reason) = self.change_primary(&primary, &previous_ensemble).await
        {
            tracing::warn!(namespace = primary.name, "the namespace did not follow a reconfig: {reason}; change it with `concur member`");
        }
        published.map_err(|_| ReconfigError::Unknown)?;
        // Requests that only supply addresses end no epoch. They compete for the version, and the tree ignores all but the first.
        if change.is_none() {
            match self.read_latest(|tree| (tree.ensemble_epoch(), published_text(tree))).await {
                Ok((_, latest_text)) if latest_text == text => {}
                Ok((latest_epoch, _)) if latest_epoch == Some(epoch) => return Err(refuse_conflict()),
                _ => return Err(ReconfigError::Unknown),
            }
        }
        Ok(())
    }

    async fn read_latest<T: Send + 'static>(&self, read: fn(&Tree) -> T) -> Result<T, Refused> {
        Ok(self.tree.handle().read_with(Level::Strong, Footprint::Everything, self.timeout, read).await?.0)
    }

    async fn change_primary(&self, primary: &GroupEntry, ensemble: &Ensemble) -> Result<(), String> {
        let configuration = primary.any_handle().status().await.map_err(|error| error.to_string())?.configuration;
        let is_shared = |member: &Member| self.configuration.member_by_name(&member.name).is_some();
        if configuration.members.len() != self.configuration.members.len() || !configuration.members.iter().all(is_shared) {
            return Ok(());
        }
        let change = plan(&self.request, ensemble, &configuration)?;
        change_servers(primary, &configuration, change.as_ref(), self.timeout).await.map(drop).map_err(|error| error.to_string())
    }
}

/// Applies a change, provided that the group still has the servers of `expected`. Returns the resulting configuration.
async fn change_servers(
    group: &GroupEntry,
    expected: &Configuration,
    change: Option<&Change>,
    timeout: Duration,
) -> Result<Configuration, ReconfigureError> {
    let deadline = Instant::now() + timeout;
    loop {
        let current = group.any_handle().status().await?.configuration;
        if !servers(&current).eq(servers(expected)) {
            return Err(ChangeError::Superseded { epoch: current.epoch }.into());
        }
        let Some(change) = change else { return Ok(Configuration::clone(&current)) };
        let reply = group.any_handle().change_in_epoch(current.epoch, change.clone(), timeout).await?;
        match Outcome::from_bytes(&reply.body).map_err(|_| Refused::Unknown)? {
            Outcome::Done(configuration) => return Ok(configuration),
            Outcome::Refused(ChangeError::NoQuorum { .. } | ChangeError::UnderWay { .. } | ChangeError::Superseded { .. })
                if Instant::now() < deadline =>
            {
                tokio::time::sleep(RETRY_INTERVAL).await
            }
            Outcome::Refused(error) => return Err(error.into()),
        }
    }
}

/// The facts about each member on which a plan depends.
fn servers(configuration: &Configuration) -> impl Iterator<Item = (ReplicaId, &str, &str, bool)> {
    configuration.members.iter().map(|member| (member.id, &*member.name, &*member.peer, member.role == Role::Observer))
}

/// Whether `published_text` has the configuration's servers and roles. Members may spell the addresses differently.
fn is_published(ensemble: &Ensemble, configuration: &Configuration, published_text: &str) -> bool {
    let roles = |text: &str| BTreeSet::from_iter(text.lines().filter_map(ServerSpec::parse).map(|spec| (spec.id, spec.is_observer)));
    roles(&ensemble.text(configuration)) == roles(published_text)
}

/// The change that a request asks for, if any.
fn plan(request: &Reconfiguration, ensemble: &Ensemble, configuration: &Configuration) -> Result<Option<Change>, String> {
    if !ensemble.has_stable_ids {
        return Err("the members' names are not server ids; use `concur member`".into());
    }
    let members = configuration.members.iter().filter_map(|member| Some((member, ensemble.servers.get(&member.name)?)));
    let is_joining = |id| request.joining.iter().any(|spec| spec.id == id);
    let is_leaving = |id| !is_joining(id) && (request.replaces_all || request.leaving.contains(&id));
    let mut changes: Vec<_> =
        members.clone().filter(|(_, server)| is_leaving(server.id)).map(|(member, _)| Change::Remove { id: member.id }).collect();
    for spec in &request.joining {
        let Some((member, server)) = members.clone().find(|(_, server)| server.id == spec.id) else {
            let uses_tls = configuration.members.iter().any(|member| concur_tls::is_tls(&member.peer));
            let peer = format!("{}{}:{}", if uses_tls { concur_tls::HTTPS } else { "" }, spec.host, spec.peer_port);
            changes.push(Change::Add {
                newcomer: Newcomer { name: spec.id.to_string(), peer, ..Newcomer::default() },
                votes: !spec.is_observer,
            });
            continue;
        };
        let has_other_client =
            server.client_address.as_ref().zip(spec.client_port).is_some_and(|(address, port)| !address.ends_with(&format!(":{port}")));
        if !has_quorum_address(server, spec) || has_other_client {
            return Err(format!("it changes an address of server {}; remove the server, and add it again", spec.id));
        }
        match (member.role == Role::Observer, spec.is_observer) {
            // The group fills in the incarnation that the observer has reported.
            (true, false) => changes.push(Change::Promote { id: member.id, incarnation: 0 }),
            (false, true) => changes.push(Change::Demote { id: member.id }),
            _ => {}
        }
    }
    match &changes[..] {
        [] | [_] => Ok(changes.pop()),
        [Change::Remove { id }, Change::Add { newcomer, votes: true }] if configuration.voters().contains(*id) => {
            Ok(Some(Change::Replace { id: *id, newcomer: newcomer.clone() }))
        }
        _ => Err(format!(
            "it makes {} changes, but the limit is one addition, removal, replacement or role; send them one by one",
            changes.len()
        )),
    }
}

fn error_of(error: &ReconfigureError, conflict: ReconfigError) -> ReconfigError {
    match error {
        ReconfigureError::Change(ChangeError::NoQuorum { .. } | ChangeError::Behind { .. } | ChangeError::NotSeen { .. }) => {
            ReconfigError::NoQuorum
        }
        ReconfigureError::Change(ChangeError::UnderWay { .. }) => ReconfigError::InProgress,
        ReconfigureError::Change(ChangeError::Superseded { .. }) => conflict,
        ReconfigureError::Change(_) => ReconfigError::BadArguments,
        _ => ReconfigError::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ensemble::tests::ensemble_of;

    const SERVERS: [&str; 3] = ["server.1=a:1:2;3", "server.2=b:1:2;3", "server.3=c:1:2:observer;3"];

    fn plan_of(joining: &[&str], leaving: &[u64], replaces_all: bool) -> Result<Option<Change>, String> {
        let ((ensemble, configuration), joining) = (ensemble_of(&SERVERS), joining.iter().map(|line| ServerSpec::parse(line).unwrap()));
        let request = Reconfiguration { joining: joining.collect(), leaving: leaving.into(), replaces_all, is_conditional: false };
        plan(&request, &ensemble, &configuration)
    }

    #[test]
    fn request_with_one_difference_becomes_that_change() {
        let newcomer = Newcomer { name: "4".into(), peer: "d:1".into(), ..Newcomer::default() };
        assert_eq!(plan_of(&SERVERS, &[], true), Ok(None));
        assert_eq!(plan_of(&SERVERS[..2], &[], true), Ok(Some(Change::Remove { id: ReplicaId(2) })));
        assert_eq!(plan_of(&["server.4=d:1:2:observer"], &[9], false), Ok(Some(Change::Add { newcomer: newcomer.clone(), votes: false })));
        assert_eq!(plan_of(&["server.4=d:1:2"], &[2], false), Ok(Some(Change::Replace { id: ReplicaId(1), newcomer })));
        assert_eq!(plan_of(&["server.2=b:1:2:observer"], &[], false), Ok(Some(Change::Demote { id: ReplicaId(1) })));
    }

    #[test]
    fn request_supplies_the_addresses_of_a_server_that_was_added_natively() {
        let (mut ensemble, configuration) = ensemble_of(&["server.1=a:1:2;a:3", "server.4=d:1:1"]);
        let request = |line| Reconfiguration { joining: vec![ServerSpec::parse(line).unwrap()], ..Reconfiguration::default() };
        assert!(plan(&request("server.4=d:7:2;d:3"), &ensemble, &configuration).is_err());
        let request = request("server.4=d:1:2;d:3");
        assert_eq!(plan(&request, &ensemble, &configuration), Ok(None));
        ensemble.learn_addresses(&request.joining[0]);
        assert_eq!(ensemble.text(&configuration), "server.1=a:1:2:participant;a:3\nserver.4=d:1:2:participant;d:3");
    }

    #[test]
    fn text_that_lags_behind_the_membership_is_detected() {
        let ((ensemble, configuration), text) = (ensemble_of(&SERVERS), SERVERS.join("\n"));
        let texts = [text.replace("=a", "=a.test"), text.replace(":observer", ""), SERVERS[..2].join("\n")];
        assert_eq!(texts.map(|text| is_published(&ensemble, &configuration, &text)), [true, false, false]);
    }

    #[test]
    fn several_changes_and_new_addresses_are_refused() {
        assert!(plan_of(&[], &[1, 3], false).unwrap_err().contains("2 changes"));
        for line in ["server.1=z:1:2;3", "server.1=a:1:2;4"] {
            assert!(plan_of(&[line], &[], false).unwrap_err().contains("an address of server 1"));
        }
    }
}
