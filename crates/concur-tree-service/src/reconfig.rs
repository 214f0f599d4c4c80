//! Carries out ZooKeeper's `reconfig` as a change of the tree's membership.
//!
//! A request is atomic, and a group changes one member at a time. So a request may add, remove or replace one server, or change one role.
//! The primary namespace follows if it has the same members, because a node starts and stops with it.

use crate::ensemble::{Ensemble, has_quorum_address, with_version};
use crate::handle::TreeHandle;
use concur_core::Wire;
use concur_node::GroupEntry;
use concur_node::handle::ReconfigureError;
use concur_peers::{Change, ChangeError, Configuration, Member, Newcomer, Outcome, Role};
use concur_tree::Command;
use concur_zookeeper::{ReconfigError, Reconfiguration};
use std::sync::Arc;
use std::time::Duration;

/// A client's request, with the state in which it arrived.
#[derive(Debug)]
pub(crate) struct ReconfigJob {
    pub(crate) tree: TreeHandle,
    pub(crate) request: Reconfiguration,
    pub(crate) ensemble: Ensemble,
    pub(crate) configuration: Arc<Configuration>,
    /// The version of `/zookeeper/config`.
    pub(crate) published_epoch: u64,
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
        let previous_ensemble = self.ensemble.clone();
        self.request.joining.iter().for_each(|spec| self.ensemble.learn_addresses(spec));
        let configuration = match change {
            Some(change) => self.tree.handle().reconfigure(change, self.timeout).await.map_err(|error| refuse(error_of(&error), &error))?,
            None if self.ensemble == previous_ensemble => return Ok(()),
            None => Configuration::clone(&self.configuration),
        };
        // The leader publishes the next version without knowing the request's addresses. This one follows it.
        let epoch = (self.published_epoch + 1).max(configuration.epoch.0) + 1;
        let command = Command::PublishEnsemble { epoch, text: with_version(self.ensemble.text(&configuration), epoch) };
        let published = self.tree.handle().execute(None, command.to_bytes(), self.timeout).await;
        if let Some(primary) = hosting.directory.primary_entry().filter(|primary| !primary.is_planned())
            && let Err(reason) = self.change_primary(&primary, &previous_ensemble).await
        {
            tracing::warn!(namespace = primary.name, "the namespace did not follow a reconfig: {reason}; change it with `concur member`");
        }
        published.map(drop).map_err(|_| ReconfigError::Unknown)
    }

    async fn change_primary(&self, primary: &GroupEntry, ensemble: &Ensemble) -> Result<(), String> {
        let configuration = primary.any_handle().status().await.map_err(|error| error.to_string())?.configuration;
        let is_shared = |member: &Member| self.configuration.member_by_name(&member.name).is_some();
        if configuration.members.len() != self.configuration.members.len() || !configuration.members.iter().all(is_shared) {
            return Ok(());
        }
        let Some(change) = plan(&self.request, ensemble, &configuration)? else { return Ok(()) };
        let reply = primary.any_handle().change(change, self.timeout).await.map_err(|error| error.to_string())?;
        match Outcome::from_bytes(&reply.body).map_err(|error| error.to_string())? {
            Outcome::Done(_) => Ok(()),
            Outcome::Refused(error) => Err(error.to_string()),
        }
    }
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

fn error_of(error: &ReconfigureError) -> ReconfigError {
    match error {
        ReconfigureError::Change(ChangeError::NoQuorum { .. } | ChangeError::Behind { .. } | ChangeError::NotSeen { .. }) => {
            ReconfigError::NoQuorum
        }
        ReconfigureError::Change(ChangeError::UnderWay { .. } | ChangeError::Superseded { .. }) => ReconfigError::InProgress,
        ReconfigureError::Change(_) => ReconfigError::BadArguments,
        ReconfigureError::Refused(_) => ReconfigError::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ensemble::tests::ensemble_of;
    use concur_core::ReplicaId;
    use concur_zookeeper::ServerSpec;

    const SERVERS: [&str; 3] = ["server.1=a:1:2;3", "server.2=b:1:2;3", "server.3=c:1:2:observer;3"];

    fn plan_of(joining: &[&str], leaving: &[u64], replaces_all: bool) -> Result<Option<Change>, String> {
        let ((ensemble, configuration), joining) = (ensemble_of(&SERVERS), joining.iter().map(|line| ServerSpec::parse(line).unwrap()));
        plan(&Reconfiguration { joining: joining.collect(), leaving: leaving.into(), replaces_all }, &ensemble, &configuration)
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
        let request = |line| Reconfiguration { joining: vec![ServerSpec::parse(line).unwrap()], leaving: vec![], replaces_all: false };
        assert!(plan(&request("server.4=d:7:2;d:3"), &ensemble, &configuration).is_err());
        let request = request("server.4=d:1:2;d:3");
        assert_eq!(plan(&request, &ensemble, &configuration), Ok(None));
        ensemble.learn_addresses(&request.joining[0]);
        assert_eq!(ensemble.text(&configuration), "server.1=a:1:2:participant;a:3\nserver.4=d:1:2:participant;d:3");
    }

    #[test]
    fn several_changes_and_new_addresses_are_refused() {
        assert!(plan_of(&[], &[1, 3], false).unwrap_err().contains("2 changes"));
        for line in ["server.1=z:1:2;3", "server.1=a:1:2;4"] {
            assert!(plan_of(&[line], &[], false).unwrap_err().contains("an address of server 1"));
        }
    }
}
