//! `GroupLauncher` reads a group's stored state and prepares its start, at startup and while the node runs.

use crate::config::{ClusterIdentity, GroupOptions, Membership};
use crate::data_dir::metadata_files;
use crate::directory::HostedGroups;
use crate::driver::{GroupLaunch, LaunchGroup};
use crate::error::NodeError;
use crate::groups::control::{GroupError, GroupSource};
use crate::groups::memory_budget::MemoryBudget;
use crate::ids::is_directory_id;
use crate::kind::{GroupContext, Kinds, SealedCopy, UnstartedGroup};
use crate::random::random_id;
use bytes::Bytes;
use concur_base::{BootCount, Corrupt, GroupId, Ordering, Strategy};
use concur_peers::{Configuration, FEATURE_LEVEL, IDENTITY_LEVEL, KIND_LEVEL};
use concur_replica::RecoveredState;
use concur_store::engine::{RedbStoredState, StoredStates};
use std::sync::Arc;

pub(crate) struct GroupLauncher {
    pub(crate) context: Arc<GroupContext>,
    pub(crate) kinds: Kinds,
    pub(crate) memory_budget: Arc<MemoryBudget>,
    pub(crate) cluster_identity: ClusterIdentity,
    pub(crate) stored_states: StoredStates,
    /// The feature level at which the data directory was created, and at which new groups begin.
    pub(crate) initial_feature_level: u32,
    /// The client-visible cluster id of new groups.
    pub(crate) cluster_id: u64,
    /// The groups of the configuration and the join record. They have no hosted record from which to start after a seal.
    pub(crate) initial_memberships: Vec<Membership>,
}

/// A group's membership, reconciled with its stored state.
pub(crate) struct RecoveredGroup {
    pub(crate) membership: Membership,
    /// The cluster id of the stored configuration, if there is one.
    pub(crate) stored_cluster_id: Option<u64>,
    /// Whether the stored membership replaces the configured one.
    pub(crate) is_reconfigured: bool,
    /// The stored configuration of a group in its first epoch, if the node's configuration now describes that group differently.
    overriding_configuration: Option<Configuration>,
    recovered_state: RecoveredState,
    stored_state: RedbStoredState,
}

impl GroupLauncher {
    /// Reads a group's stored configuration. `records` are the group's log records.
    pub(crate) fn recover_group(&self, mut membership: Membership, records: Vec<Bytes>) -> Result<RecoveredGroup, NodeError> {
        let config = &self.context.config;
        if !membership.has_joined && !membership.is_hosted {
            // A group that was created by a release without feature levels keeps its level until its members raise it.
            // Every member of a group of another kind runs a release that knows the kind.
            let level_min = if membership.configuration.kind.is_empty() { 0 } else { KIND_LEVEL };
            membership.configuration.level = self.initial_feature_level.max(level_min);
        }
        let stored_state = self.stored_states.open(membership.group.id, config.value_cache_bytes)?;
        let corrupt_error = |error| NodeError::Corrupt { group: membership.group.name.clone(), error };
        let state_entries = concur_replica::read_replica_entries(&stored_state).map_err(corrupt_error)?;
        let configuration = concur_replica::configuration_of(&state_entries).map_err(corrupt_error)?;
        if let Some(configuration) = configuration.as_ref().filter(|stored| stored.kind != membership.configuration.kind) {
            let [stored, configured] =
                [configuration, &membership.configuration].map(|configuration| self.kinds.name_of(&configuration.kind));
            let difference = format!("namespace {} is of the kind `{stored}`, not `{configured}`", membership.group.name);
            return Err(NodeError::OtherSystem { path: config.data_dir.clone(), difference });
        }
        if configuration.is_none() && membership.is_hosted && !membership.has_joined && membership.configuration.history.0 > 0 {
            return Err(corrupt_error(Corrupt::new("the recovered or restored state is missing")));
        }
        if let Some(stored) = &configuration {
            self.check_support(&membership, stored)?;
            self.check_order(&membership)?;
        }

        let is_edited =
            |stored: &Configuration| !membership.is_derived && stored.epoch.0 == 0 && !stored.is_initial(&membership.configuration);
        let overriding_configuration = configuration.clone().filter(is_edited);
        let stored_cluster_id = configuration.as_ref().map(|configuration| configuration.cluster_id);
        let is_reconfigured = configuration.is_some_and(|configuration| self.adopt_stored_configuration(&mut membership, configuration));
        Ok(RecoveredGroup {
            membership,
            stored_cluster_id,
            is_reconfigured,
            overriding_configuration,
            recovered_state: RecoveredState { records, state_entries },
            stored_state,
        })
    }

    /// Fails if this program cannot run a group. The replica would report that as corruption.
    fn check_support(&self, membership: &Membership, stored: &Configuration) -> Result<(), NodeError> {
        let reason = if stored.level > FEATURE_LEVEL {
            format!("it uses feature level {}, but this binary supports only {FEATURE_LEVEL}: upgrade to a newer release", stored.level)
        } else if self.strategy_of(membership, stored).is_none() {
            format!("it uses an unknown strategy: {}. Start the release or the program that has it", stored.strategy)
        } else {
            return Ok(());
        };
        let what = format!("cannot run the namespace {}, whose data is intact", membership.group.name);
        Err(NodeError::Io { what, source: std::io::Error::new(std::io::ErrorKind::Unsupported, reason) })
    }

    /// Fails if the configured order of a namespace was edited. No stored configuration has the order, so none could override it.
    fn check_order(&self, Membership { group, is_derived, .. }: &Membership) -> Result<(), NodeError> {
        let data_dir = &self.context.config.data_dir;
        let is_per_key = group.order != Ordering::Total;
        if *is_derived || !metadata_files::stored_namespaces(data_dir).contains(&(group.name.clone(), !is_per_key)) {
            return Ok(());
        }

        let [stored, configured] = if is_per_key { ["total", "per-key"] } else { ["per-key", "total"] };
        let difference = format!("namespace {} has the order {stored}, not {configured}", group.name);
        Err(NodeError::OtherSystem { path: data_dir.clone(), difference })
    }

    fn strategy_of(&self, membership: &Membership, stored: &Configuration) -> Option<Strategy> {
        let configured = Some(membership.group.strategy).filter(|strategy| strategy.traits.name == stored.strategy);
        configured.or_else(|| (self.context.config.find_strategy)(&stored.strategy))
    }

    /// Gives a group the strategy, voters and quorums under which it has voted. A replica does that by itself only in later epochs.
    fn override_edits(&self, membership: &mut Membership, stored: Option<Configuration>) {
        let Some(stored) = stored else { return };
        let strategy = self.strategy_of(membership, &stored).expect("the group was recovered, so its strategy is known");

        membership.me = stored.member_by_name(&self.cluster_identity.name).map_or_else(|| stored.non_member_id(), |member| member.id);
        membership.group.strategy = strategy;
        membership.group.quorums = stored.quorums(&strategy);
        membership.configuration = stored.with_addresses_of(&membership.configuration);
    }

    /// Updates a configured membership from the stored configuration. Returns whether the stored membership differs.
    fn adopt_stored_configuration(&self, membership: &mut Membership, stored_configuration: Configuration) -> bool {
        (membership.configuration.level, membership.configuration.cluster_id) =
            (stored_configuration.level, stored_configuration.cluster_id);
        let has_initial_members = stored_configuration.is_initial(&membership.configuration);
        let has_other_initial_members = self.context.config.initial_cluster_only_at_bootstrap
            && stored_configuration.strategy == membership.configuration.strategy
            && !has_initial_members;
        if stored_configuration.epoch.0 == 0 && !has_other_initial_members {
            return false;
        }
        if has_initial_members {
            // The node's configuration supplies the members' addresses as long as no reconfiguration did more than raise the feature level.
            membership.configuration = stored_configuration.with_addresses_of(&membership.configuration);
            return false;
        }
        let quorum_rule = |configuration: &Configuration| (configuration.counts, configuration.quorums_by_region);
        let has_custom_quorums = quorum_rule(&membership.configuration) != (None, false);
        if has_custom_quorums && quorum_rule(&stored_configuration) != quorum_rule(&membership.configuration) {
            tracing::warn!(
                namespace = membership.group.name,
                "the configured quorums are ignored, because the data directory has others: change them with `concur quorums set`"
            );
        }
        // The node's configuration may differ from the stored membership, and number the members differently.
        membership.me = stored_configuration
            .member_by_name(&self.cluster_identity.name)
            .map_or_else(|| stored_configuration.non_member_id(), |member| member.id);
        if stored_configuration.epoch.0 == 0 {
            membership.group.quorums = stored_configuration.quorums(&membership.group.strategy);
            membership.configuration = stored_configuration;
        }
        true
    }

    /// Gives a new group the node's cluster id.
    pub(crate) fn assign_cluster_id(&self, RecoveredGroup { membership, recovered_state, .. }: &mut RecoveredGroup) {
        if recovered_state.state_entries.is_empty() && !membership.has_joined && !membership.is_hosted {
            membership.configuration.cluster_id = if membership.configuration.level >= IDENTITY_LEVEL { self.cluster_id } else { 0 };
        }
    }

    /// Prepares the start of a replica. `boot` is part of its batch ids, so it must differ for every start, even on a copy of the disk.
    pub(crate) fn prepare_launch(&self, group: RecoveredGroup, hosted: &HostedGroups, boot: BootCount) -> Result<GroupLaunch, NodeError> {
        let RecoveredGroup { mut membership, is_reconfigured, overriding_configuration, recovered_state, stored_state, .. } = group;
        let (context, (kind_name, kind)) = (self.context.clone(), self.kinds.kind_of(&membership.group)?);
        // The options of a group that was joined or found in the data come from its configuration, so there is nothing to compare.
        if !membership.is_hosted && (!membership.is_derived || !membership.group.kind.is_empty()) {
            metadata_files::check_group(&context.config, &membership.group, kind_name, is_reconfigured || membership.is_derived)?;
        }
        self.override_edits(&mut membership, overriding_configuration);
        let id = membership.group.id;
        if let Some((_, settings)) = hosted.settings.get(&id) {
            membership.group.settings = settings.or(&membership.group.settings);
        }
        let settings = context.config.replica_settings(&membership, &context.local_identity, boot);
        let is_hidden = is_directory_id(id) || hosted.hidden.contains(&id);
        let group =
            UnstartedGroup { options: membership.group, is_hidden, settings, recovered_state, stored_state: stored_state.clone(), context };
        let memory_share = self.memory_budget.add_share(stored_state.cache_bytes_max.clone());
        Ok(GroupLaunch { id, stored_state, start: Box::new(move || kind.start_group(group, memory_share)) })
    }
}

impl LaunchGroup for GroupLauncher {
    fn name_of(&self, source: &GroupSource) -> Result<(GroupId, String), GroupError> {
        match source {
            GroupSource::Options(group) => Ok((group.id, group.name.clone())),
            GroupSource::Hosted(id) => {
                let record = HostedGroups::read(&self.context.config.data_dir)?.groups.remove(id);
                let name = record.map(|record| record.name).or_else(|| Some(self.initial_membership(*id)?.group.name));
                Ok((*id, name.ok_or_else(|| GroupError::NotAMember(format!("{:x}", id.0)))?))
            }
        }
    }

    fn launch(&self, source: &GroupSource, records: Vec<Bytes>) -> Result<GroupLaunch, GroupError> {
        let (config, (id, name)) = (&self.context.config, self.name_of(source)?);
        let hosted = HostedGroups::read(&config.data_dir)?;
        let membership = match source {
            _ if hosted.is_sealed(id) => None,
            // A node that has erased a group has forgotten its votes there.
            GroupSource::Options(_) if hosted.tombstones.contains_key(&id) => None,
            GroupSource::Options(group) => self.configured_membership(group)?,
            GroupSource::Hosted(_) => self.hosted_membership(&hosted, id)?,
        };
        let mut recovered_group = self.recover_group(membership.ok_or(GroupError::NotAMember(name))?, records)?;
        self.assign_cluster_id(&mut recovered_group);
        Ok(self.prepare_launch(recovered_group, &hosted, BootCount(random_id()))?)
    }
}

impl GroupLauncher {
    /// Applies the log of a sealed group in memory; `None` if it has no state.
    pub(crate) fn replay_group(&self, id: GroupId, records: Vec<Bytes>) -> Result<Option<SealedCopy>, GroupError> {
        let context = self.context.clone();
        let Some(membership) = self.hosted_membership(&HostedGroups::read(&context.config.data_dir)?, id)? else { return Ok(None) };
        let RecoveredGroup { mut membership, overriding_configuration, recovered_state, stored_state, .. } =
            self.recover_group(membership, records)?;
        self.override_edits(&mut membership, overriding_configuration);
        let settings = context.config.replica_settings(&membership, &context.local_identity, BootCount(random_id()));
        let (_, kind) = self.kinds.kind_of(&membership.group)?;
        Ok(kind.replay_group(UnstartedGroup {
            options: membership.group,
            is_hidden: true,
            settings,
            recovered_state,
            stored_state,
            context,
        })?)
    }

    fn hosted_membership(&self, hosted: &HostedGroups, id: GroupId) -> Result<Option<Membership>, NodeError> {
        let membership = self.context.config.hosted_membership(hosted, id, &self.cluster_identity)?;
        Ok(membership.or_else(|| self.initial_membership(id).filter(|_| !hosted.tombstones.contains_key(&id))))
    }

    fn initial_membership(&self, id: GroupId) -> Option<Membership> {
        self.initial_memberships.iter().find(|membership| membership.group.id == id).cloned()
    }

    fn configured_membership(&self, group: &GroupOptions) -> Result<Option<Membership>, NodeError> {
        let config = &self.context.config;
        // The options of a group in the node's configuration cannot change while the node runs.
        if let Some(configured_group) =
            config.groups.iter().find(|configured_group| configured_group.id == group.id || configured_group.name == group.name)
            && !configured_group.is_same_group(group)
        {
            let difference = format!("the node's configuration describes the namespace {} differently", configured_group.name);
            return Err(NodeError::OtherSystem { path: config.data_dir.clone(), difference });
        }
        let memberships = config.memberships(std::slice::from_ref(group), &self.cluster_identity)?;
        Ok(memberships.into_iter().find(|membership| membership.group.id == group.id && membership.group.name == group.name))
    }
}
