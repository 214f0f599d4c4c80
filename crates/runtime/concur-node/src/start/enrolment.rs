//! *Enrolment* brings a node that has only a list of hosts into its cluster, before the node opens its data directory.
//!
//! An empty node runs the [bootstrap protocol](StartingNode::next_step) in a [`WaitingRoom`]. If it finds a cluster, it
//! announces itself to a member, and then joins like a node that an operator has added. A node with data starts from it, unless
//! it has retired and its cluster has removed it: then it erases the data, and joins as a new node.

use super::address_change;
use super::census::{POLL_INTERVAL_MAX, Poller};
use super::stored_cluster::StoredCluster;
use super::waiting_room::WaitingRoom;
use crate::config::{IneffectiveSetting, NodeConfig, NodeListing, NodeMember};
use crate::data_dir::enrolment_record::{EnrolmentRecord, EnrolmentStage};
use crate::data_dir::lineage::LineageRecord;
use crate::data_dir::metadata_files::{founding_groups, invalid_data_error};
use crate::directory::DirectoryHandle;
use crate::error::NodeError;
use crate::join::{JoinRecord, MembershipQuery};
use crate::queries::enrolment::{AnnounceQuery, AuthenticationQuery, NodeStateQuery, query_member};
use concur_base::helpers::fnv1a;
use concur_base::{Remedy, ReplicaId, ReplicaSet, Wire};
use concur_directory::{
    BootstrapRecord, Census, DIRECTORY_NAME, DiskState, EmptyNode, HistoryRelation, Lineage, NodeState, Presence, StartIntent, StartPolicy,
    StartStep, StartingNode,
};
use concur_peers::Newcomer;
use concur_store::dir::{DataDir, Identity};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use tokio::time::sleep;

/// The first contents of a new cluster.
pub trait InitialData {
    /// The error of the caller.
    type Error: From<NodeError>;

    /// Reads the contents, and returns a hash on which all founders must agree. `seed` is a hash of their other settings.
    ///
    /// # Errors
    ///
    /// An error stops the node.
    fn read(&mut self, config: &NodeConfig, seed: u64) -> Result<u64, Self::Error>;

    /// Creates a founder's data directory.
    ///
    /// # Errors
    ///
    /// An error stops the node.
    fn install(&mut self, config: &NodeConfig) -> Result<(), Self::Error>;
}

/// One start of a node with a list.
#[derive(Debug)]
pub struct Enrolment<'a> {
    config: &'a mut NodeConfig,
    /// The peer address of each listed node.
    list: BTreeMap<String, String>,
    record: EnrolmentRecord,
    /// The node's peer address at its last start with a list; `None` if this start adopts its data.
    last_address: Option<String>,
    security: EnrolmentSecurity,
}

/// The security settings of a node with a list.
#[derive(Debug, Clone, Copy)]
pub struct EnrolmentSecurity {
    /// Whether the node was given a password for `root`. It then joins no open cluster.
    pub has_root_password: bool,
    /// Whether its peer listeners verify certificates, or its network is declared trusted.
    pub trusts_peers: bool,
    /// The grace period with which it would bootstrap.
    pub grace: Option<std::time::Duration>,
}

impl<'a> Enrolment<'a> {
    /// Reads the node's record, or creates one in an empty data directory. The node must be the only member in `config`.
    ///
    /// # Errors
    ///
    /// Fails if the directory belongs to another node or is damaged, or if an empty node is missing from `list`.
    pub fn open(config: &'a mut NodeConfig, mut list: BTreeMap<String, String>, security: EnrolmentSecurity) -> Result<Self, NodeError> {
        let NodeMember { name, region, peer, client } = config.members[usize::from(config.me.0)].clone();
        let node = Newcomer { name, peer, client, region };
        let mut record = EnrolmentRecord::open(&config.data_dir, node.clone())?;

        // The node keeps the spelling of its first start.
        let name = record.applicant.node.name.clone();
        if let Some(address) = list.remove(&node.name) {
            list.insert(name.clone(), address);
        }
        config.members[usize::from(config.me.0)].name.clone_from(&name);
        let last_start = std::mem::replace(&mut record.applicant.node, Newcomer { name, ..node });

        let last_address = Some(last_start.peer).filter(|address| !address.is_empty());
        let enrolment = Self { config, list, record, last_address, security };
        if enrolment.record.stage == EnrolmentStage::Empty && !enrolment.is_listed() {
            return Err(NodeError::Join { why: "it has no data, and is not in its list of nodes".into() });
        }
        Ok(enrolment)
    }

    /// Waits until the node may start, and completes its configuration.
    ///
    /// # Errors
    ///
    /// Fails if the disk or `initial_data` does, if the data is a running node's or cannot be adopted, or if the cluster has removed this
    /// node and it is not listed.
    pub async fn run<D: InitialData>(mut self, room: &WaitingRoom, initial_data: &mut D) -> Result<(), D::Error> {
        if self.record.stage == EnrolmentStage::Retired {
            self.erase_if_removed(room).await?;
        }
        if self.record.stage == EnrolmentStage::Empty {
            self.find_cluster(room, initial_data).await?;
        } else {
            self.use_founding_groups()?;
            self.configure(None);
            self.claim_data(room).await?;
        }
        room.set_reason("opening the data directory".into());
        Ok(())
    }

    /// Replaces the groups of a declared cluster with those that this disk has founded, so that no edit of the file changes them.
    fn use_founding_groups(&mut self) -> Result<(), NodeError> {
        let config = &*self.config;
        let is_founder = self.record.promise.is_some();
        let Some(declared) = config.declared_cluster.as_ref().filter(|_| is_founder) else { return Ok(()) };
        let Some(template) = config.groups.first() else { return Ok(()) };

        let mut groups = founding_groups(config, template)?;
        if groups.is_empty() {
            return Ok(());
        }
        if groups.iter().all(|group| group.id != config.primary_group) {
            let difference = "`[etcd]` names a namespace that the cluster was not founded with, but its primary one cannot change".into();
            return Err(NodeError::OtherSystem { path: config.data_dir.clone(), difference });
        }

        for group in &mut groups {
            declared.apply_policies(group);
            group.settings = config.configured_settings(group.id);
        }
        self.config.groups = groups;
        Ok(())
    }

    async fn find_cluster<D: InitialData>(&mut self, room: &WaitingRoom, initial_data: &mut D) -> Result<(), D::Error> {
        let (mut poller, mut settings_hash) = (Poller::new(self.list.clone()), None);
        loop {
            let node = self.starting_node(DiskState::Empty, settings_hash);
            room.set_presence(Presence::Empty(node.identity.clone()));
            let as_member = |cluster| Presence::Member { name: node.name().into(), cluster, is_blank: false };

            let (step, census) = poller.wait_for_step(self.config, &node, room).await;
            match step {
                StartStep::ReadSettings => {
                    settings_hash = Some(initial_data.read(self.config, hash_settings(self.config))?);
                    poller.reset_backoff();
                }
                StartStep::Promise(record) => {
                    self.record.promise = Some(record);
                    self.record.write(&self.config.data_dir)?;
                    poller.reset_backoff();
                }
                StartStep::Found(record) => {
                    let data_dir = std::path::absolute(&self.config.data_dir).unwrap_or_else(|_| self.config.data_dir.clone());
                    let nodes = record.applicants.len();
                    tracing::warn!(nodes, data_dir = %data_dir.display(), "every listed node was empty: bootstrapping a new cluster");
                    room.set_reason("creating the data directory".into());
                    self.configure(None);
                    initial_data.install(self.config)?;
                    room.set_presence(as_member(record.cluster()));
                    return Ok(());
                }
                StartStep::Join(cluster) => match self.join(cluster, &census).await {
                    Ok(joined) => {
                        self.record.promise = None;
                        self.record.write(&self.config.data_dir)?;
                        self.configure(Some(joined));
                        room.set_presence(as_member(cluster));
                        return Ok(());
                    }
                    Err(reason) => poller.back_off(room, reason).await,
                },
                step => unreachable!("an empty node with a list has the step {step:?}"),
            }
        }
    }

    /// Waits until this process may run with the disk's data at its listed address, and records that address.
    async fn claim_data(&self, room: &WaitingRoom) -> Result<(), NodeError> {
        let (config, own) = (&*self.config, &self.record.applicant.node);
        let Some(disk) = DataDir::peek_identity(&config.data_dir)? else { return Ok(()) };
        let is_own_address = |address: &String| address.eq_ignore_ascii_case(&own.peer);
        let former_address = self.last_address.iter().filter(|address| !is_own_address(address));
        let mut hosts = Vec::from_iter(former_address.chain([&own.peer]).map(|address| (disk.name.clone(), address.clone())));
        self.wait_for_start(&disk, DiskState::Member(disk.cluster), &hosts, room).await?;

        if !self.last_address.as_ref().is_some_and(is_own_address) {
            let stored = StoredCluster::read(config)?;
            if self.last_address.is_none() {
                stored.check_adoption(config)?;
                tracing::info!("adopting a data directory that was created without --nodes");
            }
            if !stored.addresses.get(&disk.name).is_none_or(is_own_address) {
                // During a rollout, the list may already have addresses to which the other nodes have not moved yet.
                for (listed_name, address) in &self.list {
                    let known = stored.addresses.iter().find(|(name, _)| name.eq_ignore_ascii_case(listed_name));
                    let (name, stored_address) = known.unwrap_or((listed_name, address));
                    hosts.extend([address, stored_address].map(|address| (name.clone(), address.clone())));
                }
                hosts.dedup();
                room.set_presence(Presence::Member { name: disk.name.clone(), cluster: disk.cluster, is_blank: false });
                self.wait_for_start(&stored.disk, DiskState::Moved(disk.cluster), &hosts, room).await?;
            }
        }

        // An ordinary restart must succeed on a full disk.
        let is_recorded = EnrolmentRecord::read(&config.data_dir)?.as_ref() == Some(&self.record);
        if is_recorded { Ok(()) } else { self.record.write(&config.data_dir) }
    }

    async fn wait_for_start(
        &self,
        disk: &Identity,
        state: DiskState,
        hosts: &[(String, String)],
        room: &WaitingRoom,
    ) -> Result<(), NodeError> {
        let (mut poller, mut node) = (Poller::new(hosts.to_vec()), self.starting_node(state, None));
        // The cluster may spell the name differently.
        node.identity.applicant.node.name.clone_from(&disk.name);
        loop {
            match poller.wait_for_step(self.config, &node, room).await {
                (StartStep::Start, _) => return Ok(()),
                (StartStep::Move { is_unanimous }, census) => {
                    let commits_moves = |name: &str| census.member(name, disk.cluster).is_some_and(|member| member.is_connected.is_some());
                    let members = Vec::from_iter(hosts.iter().filter(|(name, _)| commits_moves(name)));
                    match address_change::request(self.config, disk, &members, is_unanimous).await {
                        Ok(()) => return Ok(()),
                        Err(reason) => poller.back_off(room, reason).await,
                    }
                }
                (StartStep::ExitAsCopy, _) => {
                    let reason = format!(
                        "it has the data of {0}, which is still running. To add a node, start it with an empty data directory. To move {0}, \
                         stop it before you copy its data",
                        disk.name
                    );
                    return Err(invalid_data_error(&self.config.data_dir, reason));
                }
                (step, _) => unreachable!("a node with a list and data has the step {step:?}"),
            }
        }
    }

    /// Makes one attempt to join.
    async fn join(&mut self, cluster: u64, census: &Census) -> Result<(JoinRecord, Option<Lineage>), String> {
        let is_member = |name: &String| matches!(census.presence(name), Some(Presence::Member { .. }));
        let members = Vec::from_iter(self.list.iter().filter(|(name, _)| is_member(name)));
        let mut admission = Err(String::new());
        for (name, address) in &members {
            // A member of an earlier release gives no answer. This node's status then reports an open cluster.
            if self.security.has_root_password && query_member(self.config, address, cluster, AuthenticationQuery {}).await == Ok(false) {
                return Err(IneffectiveSetting::root_password().refusal().to_string());
            }

            let announcement = AnnounceQuery { applicant: self.record.applicant.clone() };
            let reply = query_member(self.config, address, cluster, announcement).await;
            admission = reply.map_err(|reason| format!("{name} has not admitted this node: {reason}"));
            if admission.is_ok() {
                break;
            }
        }
        let (last_incarnation, applicant) = (admission?, &mut self.record.applicant);
        applicant.incarnation = applicant.incarnation.max(last_incarnation.saturating_add(1));
        let query = MembershipQuery {
            name: &applicant.node.name,
            token: &self.config.cluster_token,
            own_address: &applicant.node.peer,
            member_addresses: members.iter().map(|(_, address)| address.as_str()).collect(),
            dialer: &self.config.dialer,
        };
        match query.try_join().await {
            Ok((record, lineage))
                if record.link_cluster_id == cluster && record.groups.iter().any(|group| group.namespace == DIRECTORY_NAME) =>
            {
                if last_incarnation != 0 {
                    tracing::warn!("this node's previous disk is lost: rebuilding it from its peers");
                }
                Ok((record, lineage))
            }
            result => {
                tracing::debug!(reason = result.err(), "not joined yet");
                Err(match last_incarnation {
                    0 => "the cluster is adding this node".into(),
                    _ => "the cluster is withdrawing the votes of this node's previous disk. If `concur namespace list` shows a namespace that \
                          has lost its quorum, bring its disks back, or run `concur namespace recover`"
                        .into(),
                })
            }
        }
    }

    /// Erases the data if a member of its own history confirms that the node is removed. Without a reply, the node starts with its data.
    async fn erase_if_removed(&mut self, room: &WaitingRoom) -> Result<(), NodeError> {
        let dir = DataDir::open_existing(&self.config.data_dir)?;
        let own_lineage = LineageRecord::load(&dir)?.lineage;
        loop {
            let Identity { cluster, name, .. } = dir.identity();
            let queries =
                self.list.values().map(|address| query_member(self.config, address, *cluster, NodeStateQuery { name: name.clone() }));
            let mut replies = join_all(queries).await.into_iter().flatten();
            match replies.find(|(_, lineage)| own_lineage.relation_to(lineage) == HistoryRelation::Same) {
                Some((None, _)) => break,
                Some((Some(NodeState::Leaving), _)) => room.set_reason("the cluster is removing this retired node".into()),
                _ => return Ok(()),
            }
            sleep(POLL_INTERVAL_MAX).await;
        }
        if !self.is_listed() {
            let reason = "it has retired, and the cluster has removed it. To add it again, list it in --nodes";
            return Err(NodeError::Join { why: Remedy::EditNodeList.with(reason) });
        }
        tracing::warn!("this node had retired, and the cluster has removed it: erasing its data to join as a new node");
        self.record.erase_data(dir.root())
    }

    /// A founder always starts with the first members, like a node whose file lists them. Its stored configurations take precedence.
    fn configure(&mut self, joined: Option<(JoinRecord, Option<Lineage>)>) {
        let (is_listed, EnrolmentRecord { applicant, promise, .. }) = (self.is_listed(), self.record.clone());
        let config = &mut *self.config;
        let may_found = config.listing.as_ref().map_or(config.start_intent() == StartIntent::Found, |listing| listing.may_found);
        config.join_existing = promise.is_none();
        if let Some(founders) = promise.as_ref().map(BootstrapRecord::founders) {
            let own_index = founders.iter().position(|founder| founder.disk_id == applicant.disk_id).unwrap_or(0);
            let mut nodes = Vec::from_iter(founders.iter().map(|founder| founder.node.clone()));
            // All founders must create the same first configuration.
            if self.record.stage != EnrolmentStage::Empty {
                nodes[own_index] = applicant.node;
            }
            config.members =
                nodes.into_iter().map(|Newcomer { name, peer, client, region }| NodeMember { name, region, peer, client }).collect();
            config.me = ReplicaId(own_index as u8);
            for group in &mut config.groups {
                group.quorums = (group.strategy.quorums)(ReplicaSet::first(founders.len()));
            }
        }
        config.listing = Some(NodeListing {
            is_listed,
            nodes: self.list.clone(),
            may_found,
            incarnation: applicant.incarnation,
            has_root_password: self.security.has_root_password,
            trusts_peers: self.security.trusts_peers,
            grace: self.security.grace,
            was_empty: self.record.stage == EnrolmentStage::Empty,
            bootstrap: promise,
            joined,
        });
    }

    fn starting_node(&self, disk: DiskState, settings_hash: Option<u64>) -> StartingNode {
        let mut entries = Vec::from_iter(self.list.iter().map(|(name, address)| format!("{name}={address}").to_ascii_lowercase()));
        entries.sort_unstable();
        let EnrolmentRecord { applicant, promise, .. } = self.record.clone();
        let identity = EmptyNode { applicant, list_hash: fnv1a(&entries.to_bytes()[..]), settings_hash, promise };
        StartingNode { policy: StartPolicy::Unanimous, intent: self.config.start_intent(), disk, identity }
    }

    fn is_listed(&self) -> bool {
        self.list.contains_key(&self.record.applicant.node.name)
    }
}

fn hash_settings(config: &NodeConfig) -> u64 {
    let mut bytes = (config.cluster_token.clone(), config.primary_group, concur_peers::FEATURE_LEVEL).to_bytes().to_vec();
    for group in &config.groups {
        (group.id, group.kind.clone(), format!("{} {:?}", group.strategy.traits.name, group.order)).put(&mut bytes);
    }
    fnv1a(bytes)
}

/// Records in the data directory whether this node has completed its retirement. A listed node returns once it has withdrawn that.
pub(crate) async fn track_retirement(handle: DirectoryHandle) {
    let (config, mut logged_wait) = (&handle.0.node.config, None);
    let Some(listing) = &config.listing else { return };
    let Ok(Some(mut record)) = EnrolmentRecord::read(&config.data_dir) else { return };
    while !listing.is_listed || record.stage == EnrolmentStage::Retired {
        sleep(POLL_INTERVAL_MAX / 4).await;
        let Ok((directory, members)) = handle.read_with_members().await else { continue };
        let obstacle = directory.retirement_obstacle(handle.node_name(), &members);
        if let Some((id, reason)) = obstacle.filter(|_| !listing.is_listed && obstacle != logged_wait) {
            tracing::info!(namespace = id.map(|id| directory.namespaces[&id].name.as_str()), "{reason}");
            logged_wait = obstacle;
        }
        let stage = match obstacle {
            None => EnrolmentStage::Retired,
            Some(_) if directory.is_retiring(handle.node_name()) || !directory.nodes.contains_key(handle.node_name()) => record.stage,
            Some(_) => EnrolmentStage::Member,
        };
        if stage != record.stage {
            match (EnrolmentRecord { stage, ..record.clone() }).write(&config.data_dir) {
                Ok(()) => record.stage = stage,
                Err(error) => tracing::warn!("{error}; retrying"),
            }
            if stage == EnrolmentStage::Retired && record.stage == stage {
                tracing::info!("this node has retired, and may be stopped");
            }
        }
    }
}
