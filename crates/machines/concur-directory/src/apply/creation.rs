//! The steps that need no knowledge of a namespace's present state: its creation, and the general order of changes.

use super::differences::changed_settings;
use super::path::{GENERAL_ORDER, Stage, placement_action};
use super::spec::{DesiredGroup, DesiredNamespace, DesiredRoute, Voters};
use super::{Action, Step, Subject};
use crate::{NamespaceSettings, NewNamespace, NewRoute, Placement, QuorumChoice};
use concur_base::Level;

impl DesiredNamespace {
    /// The steps that create it.
    pub fn creation_steps(&self) -> Vec<Step> {
        let settings = self.group.settings_beyond(&NamespaceSettings::default());
        let mut actions = vec![self.creation(settings)];
        actions.extend(self.final_quorums());
        actions.extend(self.txn_scope.clone().map(|scope| Action::SetTxnScope(Some(scope))));
        self.steps(actions)
    }

    /// The steps that bring it here from any placement, strategy, quorums and settings. Some may have nothing to change.
    pub fn steps_from_any_state(&self) -> Vec<Step> {
        let group = &self.group;
        let mut actions = Vec::new();
        for stage in GENERAL_ORDER {
            match stage {
                Stage::ResetQuorums => actions.extend(group.quorums.map(|_| self.set_quorums(QuorumChoice::Majority))),
                Stage::Place => {
                    actions.extend(placement_action(group));
                    actions.extend(group.observers.as_ref().map(|observers| Action::SetObservers(observers.iter().cloned().collect())));
                }
                Stage::Switch => actions.push(Action::Switch { namespace: self.name.clone(), strategy: group.strategy.clone() }),
                Stage::SetQuorums => actions.extend(self.final_quorums()),
            }
        }
        if group.settings != NamespaceSettings::default() {
            actions.push(Action::Configure(Box::new(group.settings.clone())));
        }
        actions.extend(self.txn_scope.clone().map(|scope| Action::SetTxnScope(Some(scope))));
        self.steps(actions)
    }

    pub(super) fn creation(&self, settings: NamespaceSettings) -> Action {
        let group = &self.group;
        let members = match &group.voters {
            Some(Voters::Pinned(members)) => members.iter().cloned().collect(),
            _ => Vec::new(),
        };
        Action::Create(Box::new(NewNamespace {
            name: self.name.clone(),
            kind: self.kind.clone(),
            strategy: group.strategy.clone(),
            is_per_key: self.is_per_key,
            placement: group.planned_placement(),
            members,
            regions: group.regions.clone().unwrap_or_default(),
            observers: group.observers.iter().flatten().cloned().collect(),
            settings,
        }))
    }

    fn final_quorums(&self) -> Option<Action> {
        let custom_quorums = self.group.quorums.filter(|quorums| *quorums != QuorumChoice::Majority)?;
        Some(self.set_quorums(custom_quorums))
    }

    fn set_quorums(&self, quorums: QuorumChoice) -> Action {
        Action::SetQuorums { namespace: self.name.clone(), quorums }
    }

    fn steps(&self, actions: Vec<Action>) -> Vec<Step> {
        let subject = Subject::Namespace(self.name.clone());
        actions.into_iter().map(|action| subject.step(action)).collect()
    }
}

impl DesiredRoute {
    pub(super) fn creation(&self, settings: NamespaceSettings) -> Action {
        Action::AddRoute(Box::new(NewRoute {
            strategy: self.group.strategy.clone(),
            placement: self.group.planned_placement(),
            regions: self.group.regions.clone().unwrap_or_default(),
            settings,
            ..NewRoute::new(self.prefix.clone(), self.shard_count)
        }))
    }
}

impl DesiredGroup {
    /// The settings that a new namespace must record, because it would not have them anyway. `node_defaults` are the nodes' own.
    pub(super) fn settings_beyond(&self, node_defaults: &NamespaceSettings) -> NamespaceSettings {
        let interval_of_port = NamespaceSettings { etcd_port: self.settings.etcd_port, ..NamespaceSettings::default() }.move_interval();
        let built_in_defaults = NamespaceSettings {
            quota_bytes: None,
            share: Some(1),
            lead: Some(Vec::new()),
            reads: Some(Level::Strong.to_string()),
            etcd_port: Some(0),
            zookeeper_port: Some(0),
            move_interval_ms: Some(interval_of_port.as_millis() as u64),
            local_reads_ms: Some(0),
            open: None,
            history_ms: Some(0),
        };
        changed_settings(&node_defaults.or(&built_in_defaults), &self.settings)
    }

    fn planned_placement(&self) -> Placement {
        match self.voters {
            Some(Voters::Planned { replicas, survive }) => Placement::Planned { replicas, survive },
            _ => Placement::default(),
        }
    }
}
