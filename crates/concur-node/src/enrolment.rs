//! *Enrolment* brings a node that has only a list of hosts into its cluster, before the node opens its data directory.
//!
//! An empty node runs the [bootstrap protocol](concur_directory::EmptyNode::next_step) in a [`WaitingRoom`]. If it finds a cluster, it
//! announces itself to a member (`queries`), and then joins like a node that an operator has added. A node with data starts at once, unless
//! it has retired and its cluster has removed it: then it erases the data, and joins as a new node.

mod queries;
mod stop_signal;
mod waiting_room;

pub use crate::enrolment_record::{EnrolmentRecord, EnrolmentStage};
pub use concur_directory::{BootstrapRecord, Presence};
pub(crate) use queries::EnrolmentRouter;
pub use queries::query_presence;
pub use stop_signal::StopSignal;
pub use waiting_room::WaitingRoom;

use crate::config::{NodeConfig, NodeListing, NodeMember};
use crate::directory::DirectoryHandle;
use crate::error::NodeError;
use crate::join::{JoinRecord, MembershipQuery};
use crate::lineage::LineageRecord;
use concur_core::internal::fnv1a;
use concur_core::{ReplicaId, ReplicaSet, Wire};
use concur_directory::{BootstrapStep, DIRECTORY_NAME, EmptyNode, HistoryRelation, Lineage, NodeState, PollReplies};
use concur_peers::Newcomer;
use concur_store::dir::DataDir;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

/// The backoff between two rounds of polls.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);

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
    list: &'a BTreeMap<String, String>,
    record: EnrolmentRecord,
}

impl<'a> Enrolment<'a> {
    /// Reads the node's record, or creates one in an empty data directory. The node must be the only member in `config`.
    ///
    /// # Errors
    ///
    /// Fails if the directory has other data or is damaged, or if an empty node is missing from `list`.
    pub fn open(config: &'a mut NodeConfig, list: &'a BTreeMap<String, String>) -> Result<Self, NodeError> {
        let NodeMember { name, region, peer, client } = config.members[usize::from(config.me.0)].clone();
        let record = EnrolmentRecord::open(&config.data_dir, Newcomer { name, peer, client, region })?;
        let enrolment = Self { config, list, record };
        if enrolment.record.stage == EnrolmentStage::Empty && !enrolment.is_listed() {
            return Err(NodeError::Join { why: "it has no data, and is not in its list of nodes".into() });
        }
        Ok(enrolment)
    }

    /// Waits until the node may start, and completes its configuration.
    ///
    /// # Errors
    ///
    /// Fails if the disk or `initial_data` does, or if the cluster has removed this node and it is not listed.
    pub async fn run<D: InitialData>(mut self, room: &WaitingRoom, initial_data: &mut D) -> Result<(), D::Error> {
        if self.record.stage == EnrolmentStage::Retired {
            self.erase_if_removed(room).await?;
        }
        if self.record.stage == EnrolmentStage::Empty {
            self.find_cluster(room, initial_data).await?;
        } else {
            self.configure(None);
        }
        room.set_reason("opening the data directory".into());
        Ok(())
    }

    async fn find_cluster<D: InitialData>(&mut self, room: &WaitingRoom, initial_data: &mut D) -> Result<(), D::Error> {
        let (list_hash, mut settings_hash, mut interval) = (fnv1a(&self.list.to_bytes()[..]), None, POLL_INTERVAL_MIN);
        loop {
            let own =
                EmptyNode { applicant: self.record.applicant.clone(), list_hash, settings_hash, promise: self.record.promise.clone() };
            room.set_presence(Presence::Empty(own.clone()));
            let dialer = &self.config.dialer;
            let polls = self.list.iter().map(|(name, address)| async move { (name.clone(), query_presence(dialer, address).await) });
            let replies = PollReplies::from_iter(join_all(polls).await);
            let as_member = |cluster| Presence::Member { name: own.applicant.node.name.clone(), cluster, is_blank: false };
            match own.next_step(&replies) {
                BootstrapStep::Wait(reason) => room.set_reason(reason),
                BootstrapStep::ReadSettings if self.config.join_existing && own.promise.is_none() => room.set_reason(
                    "no listed node has data, and `--initial-cluster-state existing` forbids a new cluster. Check the nodes' volumes. To \
                     start again, drop that flag, and name a backup in --restore"
                        .into(),
                ),
                BootstrapStep::ReadSettings => {
                    settings_hash = Some(initial_data.read(self.config, hash_settings(self.config))?);
                    interval = POLL_INTERVAL_MIN;
                    continue;
                }
                BootstrapStep::Promise(record) => {
                    self.record.promise = Some(record);
                    self.record.write(&self.config.data_dir)?;
                    interval = POLL_INTERVAL_MIN;
                    continue;
                }
                BootstrapStep::Found(record) => {
                    tracing::warn!(nodes = record.applicants.len(), "every listed node was empty: bootstrapping a new cluster");
                    room.set_reason("creating the data directory".into());
                    self.configure(None);
                    initial_data.install(self.config)?;
                    room.set_presence(as_member(record.cluster()));
                    return Ok(());
                }
                BootstrapStep::Join(cluster) => match self.join(cluster, &replies).await {
                    Ok(joined) => {
                        self.record.promise = None;
                        self.record.write(&self.config.data_dir)?;
                        self.configure(Some(joined));
                        room.set_presence(as_member(cluster));
                        return Ok(());
                    }
                    Err(reason) => room.set_reason(reason),
                },
            }
            sleep(interval).await;
            interval = (interval * 5 / 4).min(POLL_INTERVAL_MAX);
        }
    }

    /// Makes one attempt to join.
    async fn join(&mut self, cluster: u64, replies: &PollReplies) -> Result<(JoinRecord, Option<Lineage>), String> {
        let is_member = |name: &String| matches!(&replies[name], Ok(member @ Presence::Member { .. }) if member.name() == name);
        let members = Vec::from_iter(self.list.iter().filter(|(name, _)| is_member(name)));
        let mut admission = Err(String::new());
        for (name, address) in &members {
            let reply = queries::announce(self.config, address, cluster, &self.record.applicant).await;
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
            let queries = self.list.values().map(|address| queries::query_node_state(self.config, address, dir.identity()));
            let mut replies = join_all(queries).await.into_iter().flatten();
            match replies.find(|(_, lineage)| own_lineage.relation_to(lineage) == HistoryRelation::Same) {
                Some((None, _)) => break,
                Some((Some(NodeState::Leaving), _)) => room.set_reason("the cluster is removing this retired node".into()),
                _ => return Ok(()),
            }
            sleep(POLL_INTERVAL_MAX).await;
        }
        if !self.is_listed() {
            return Err(NodeError::Join {
                why: "it has retired, and the cluster has removed it. To add it again, list it in --nodes".into(),
            });
        }
        tracing::warn!("this node had retired, and the cluster has removed it: erasing its data to join as a new node");
        self.record.erase_data(dir.root())
    }

    /// A founder always starts with the first members, like a node whose file lists them. Its stored configurations take precedence.
    fn configure(&mut self, joined: Option<(JoinRecord, Option<Lineage>)>) {
        let (is_listed, EnrolmentRecord { applicant, promise, .. }) = (self.is_listed(), self.record.clone());
        let config = &mut *self.config;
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
        let addresses = self.list.values().cloned().collect();
        config.listing = Some(NodeListing {
            is_listed,
            addresses,
            incarnation: applicant.incarnation,
            has_root_password: false,
            bootstrap: promise,
            joined,
        });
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

impl DirectoryHandle {
    /// Warns if this node was given a password for `root`, but its cluster is open.
    pub(crate) async fn check_root_password(self) {
        if self.0.node.config.listing.as_ref().is_none_or(|listing| !listing.has_root_password) {
            return;
        }
        let status = loop {
            if let Some(primary) = self.primary_entry()
                && primary.any_handle().probe_quorum(POLL_INTERVAL_MAX).await.is_ok()
                && let Ok(status) = primary.any_handle().status().await
            {
                break status;
            }
            sleep(POLL_INTERVAL_MAX).await;
        };
        if !status.is_auth_enabled {
            tracing::warn!(
                "the cluster is open to all clients: --root-password-file takes effect only at a bootstrap. Add the user root with the \
                 role root, and run `concur auth enable`"
            );
        }
    }

    /// Records in the data directory whether this node has completed its retirement. A listed node returns once it has withdrawn that.
    pub(crate) async fn track_retirement(self) {
        let (config, mut logged_wait) = (&self.0.node.config, None);
        let Some(listing) = &config.listing else { return };
        let Ok(Some(mut record)) = EnrolmentRecord::read(&config.data_dir) else { return };
        while !listing.is_listed || record.stage == EnrolmentStage::Retired {
            sleep(POLL_INTERVAL_MAX / 4).await;
            let Ok((directory, members)) = self.read_with_members().await else { continue };
            let obstacle = directory.retirement_obstacle(self.node_name(), &members);
            if let Some((id, reason)) = obstacle.filter(|_| !listing.is_listed && obstacle != logged_wait) {
                tracing::info!(namespace = id.map(|id| directory.namespaces[&id].name.as_str()), "{reason}");
                logged_wait = obstacle;
            }
            let stage = match obstacle {
                None => EnrolmentStage::Retired,
                Some(_) if directory.is_retiring(self.node_name()) || !directory.nodes.contains_key(self.node_name()) => record.stage,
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
}
