//! A node's configuration, and the group settings derived from it.

use super::declared_cluster::DeclaredCluster;
use super::directory::{DIRECTORY_KIND, HostedGroups};
use super::error::NodeError;
use super::ids::{hash_strings, is_directory_id, member_id};
#[cfg(feature = "serve")]
use super::join::MembershipQuery;
use super::join::{JoinRecord, JoinedGroup, added_namespaces};
use super::peers::LocalIdentity;
use concur_base::{BootCount, Config, GroupId, Ordering, QuorumRule, QuorumSystem, ReplicaId, ReplicaSet, Strategy};
use concur_directory::{BootstrapRecord, Lineage, NamespaceSettings, StartIntent};
use concur_network::Fanout;
use concur_peers::{Configuration, Role, TimeoutRule};
use concur_replica::Settings;
use concur_store::dir::DataDir;
#[cfg(feature = "serve")]
use concur_tls::Dialer;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// A security setting that does not have its apparent effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IneffectiveSetting {
    /// Identifies it from one start to the next. It is stored, and has no address, because that may change at each start.
    pub id: String,
    /// What is wrong.
    pub message: String,
    /// How to correct it.
    pub advice: String,
}

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeMember {
    /// The member's name.
    pub name: String,
    /// The member's region, or empty.
    pub region: String,
    /// The peer address: `host:port`, prefixed with `https://` for TLS. Empty for in-process members.
    pub peer: String,
    /// The client address in the same form, or empty if unknown.
    pub client: String,
}

/// A group that a node is a member of.
#[derive(Debug, Clone)]
pub struct GroupOptions {
    /// The group's id.
    pub id: GroupId,
    /// The group's namespace.
    pub name: String,
    /// The name of the group's [`Kind`](crate::Kind), or empty for the node's default kind.
    pub kind: String,
    /// The protocol.
    pub strategy: Strategy,
    /// Whether commands are ordered totally or per key.
    pub order: Ordering,
    /// The voters and their quorums.
    pub quorums: QuorumSystem,
    /// The initial members that do not vote.
    pub observers: ReplicaSet,
    /// The fan-out of a quorum phase: which voters receive its messages.
    pub volume: Fanout,
    /// Whether the reply to a command waits until every connected member has applied it.
    pub executes_everywhere: bool,
    /// The settings that may change while the group runs.
    pub settings: NamespaceSettings,
    /// The log growth after which this group's records are replaced by a checkpoint.
    pub checkpoint_bytes: u64,
}

impl GroupOptions {
    /// The initial voters and observers.
    pub fn members(&self) -> ReplicaSet {
        self.quorums.voters.union(self.observers)
    }

    /// Whether both describe one group in the same way, so that they may share data and votes.
    pub(crate) fn is_same_group(&self, other: &Self) -> bool {
        (self.id, &self.name, &self.kind, self.order, &self.quorums) == (other.id, &other.name, &other.kind, other.order, &other.quorums)
            && self.strategy.traits.name == other.strategy.traits.name
    }
}

/// The result of enrolling a node that is started with a list of nodes.
#[derive(Debug, Clone)]
pub struct NodeListing {
    /// Whether the node is in its own list. Otherwise it retires.
    pub(crate) is_listed: bool,
    /// The peer address of each node in that list.
    pub nodes: BTreeMap<String, String>,
    /// Whether the same command would found a cluster if all listed disks were empty.
    pub may_found: bool,
    /// The incarnation of its disk.
    pub incarnation: u64,
    /// Whether it was given a password for `root`.
    pub has_root_password: bool,
    /// Whether it admits a node that neither its list nor the directory has, even if the cluster is protected.
    pub trusts_peers: bool,
    /// The grace period with which it would bootstrap.
    pub grace: Option<Duration>,
    /// Whether its disk had no data before this start.
    pub(crate) was_empty: bool,
    /// The record of its cluster, if the disk is a founder.
    pub(crate) bootstrap: Option<BootstrapRecord>,
    /// The members' reply, if the node joins at this start.
    pub(crate) joined: Option<(JoinRecord, Option<Lineage>)>,
}

/// The configuration of a node.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// Distinguishes clusters that have the same members.
    pub cluster_token: String,
    /// The initial members, or the members that a joining node may query. An initial member's index is its replica id.
    pub members: Vec<NodeMember>,
    /// This node's index in `members`.
    pub me: ReplicaId,
    /// Whether this node joins an existing cluster. A node that has data continues with it either way.
    pub join_existing: bool,
    /// Whether this node may found a cluster, if it has no data and does not join.
    pub may_found: bool,
    /// Present if the node is started with a list of nodes.
    pub listing: Option<NodeListing>,
    /// Present if that list's file describes the whole cluster. `groups` then has only the groups of a bootstrap.
    pub declared_cluster: Option<DeclaredCluster>,
    /// The settings that only a restart changes, as the node's status reports them.
    pub reported_settings: BTreeMap<String, String>,
    /// The security settings that the node's status reports as errors.
    pub ineffective_settings: Vec<IneffectiveSetting>,
    /// Whether the members and the token apply only to the first start, as etcd's flags do. Later starts use the stored data.
    pub initial_cluster_only_at_bootstrap: bool,
    /// Whether members and strategy may change while the cluster runs.
    pub dynamic_membership: bool,
    /// Looks up a strategy by the name that a configuration uses.
    pub find_strategy: fn(&str) -> Option<Strategy>,
    /// The kinds and strategies that this node announces, because others may lack them; see [`concur_directory::kind_extension`].
    pub extensions: BTreeSet<String>,
    /// The preferred leaders, as regions or members, most preferred first.
    pub preferred_leaders: Vec<String>,
    /// In a leaderless group, a voter that is absent for longer than this becomes an observer until it returns.
    pub absence_timeout: Option<Duration>,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The groups. The node skips those of which it is not a member.
    pub groups: Vec<GroupOptions>,
    /// The jurisdictions of each region, in lower case. The directory adopts them.
    pub jurisdictions: BTreeMap<String, BTreeSet<String>>,
    /// The stated region of each zone. The directory adopts them.
    pub zones: BTreeMap<String, String>,
    /// The jurisdiction of each group that has one. It applies until the group has recorded a rule, and the directory adopts it.
    pub namespace_jurisdictions: BTreeMap<GroupId, String>,
    /// The group whose ids identify the node to clients, and whose peer addresses take precedence. It cannot be stopped by itself.
    pub primary_group: GroupId,
    /// Shortens the next two timeouts for a group whose members are close together.
    pub timeout_rule: TimeoutRule,
    /// The heartbeat interval of an idle leader.
    pub heartbeat_interval: Duration,
    /// The election timeout.
    pub election_timeout: Duration,
    /// The timeout of a request without a deadline.
    pub request_timeout: Duration,
    /// The duration above which a request is logged; `None` or zero for the default.
    pub slow_request_duration: Option<Duration>,
    /// The time limit for a graceful shutdown.
    pub shutdown_timeout: Duration,
    /// The maximum size of a request.
    pub request_bytes_max: usize,
    /// The maximum size of a batch.
    pub batch_bytes_max: usize,
    /// The maximum number of uncommitted batches from this node.
    pub batches_in_flight_max: usize,
    /// The maximum number of queued commands.
    pub pending_commands_max: usize,
    /// The maximum size of the committed commands retained for lagging members.
    pub retained_bytes_max: usize,
    /// The size of each state machine's cache of recent values. Other values are read from disk.
    pub value_cache_bytes: usize,
    /// How much the log grows before it is truncated.
    pub checkpoint_bytes: u64,
    /// The size of a segment in a newly created log.
    pub segment_bytes: u64,
    /// Whether the log writes with `O_DSYNC` instead of calling `fdatasync`.
    pub log_dsync: bool,
    /// The disk space reserved for use when the disk is full.
    pub reserve_bytes: u64,
    /// Connects to peers.
    #[cfg(feature = "serve")]
    pub dialer: Dialer,
    /// Emulated round-trip times to members, by name, for testing multi-region setups on one machine.
    #[cfg(feature = "serve")]
    pub emulated_rtts: BTreeMap<String, Duration>,
    /// The maximum total size of the commands that await a response, over all groups.
    pub in_flight_bytes_max: usize,
    /// The maximum number of threads that run groups, including the node's own. A thread has at least one group.
    pub threads_max: usize,
}

impl NodeConfig {
    pub(crate) fn start_intent(&self) -> StartIntent {
        match (self.join_existing, self.may_found) {
            (true, _) => StartIntent::Join,
            (false, true) => StartIntent::Found,
            (false, false) => StartIntent::Rejoin,
        }
    }

    /// The default is etcd's, unless the election timeout shows that the members are far apart.
    pub(crate) fn slow_request_threshold(&self) -> Duration {
        let default = Duration::from_millis(300).max(self.election_timeout / 3);
        self.slow_request_duration.filter(|duration| !duration.is_zero()).unwrap_or(default)
    }

    /// The names of each configured group's voters, by namespace.
    pub fn voter_names(&self) -> BTreeMap<String, String> {
        let voters = |group: &GroupOptions| {
            let names = group.quorums.voters.iter().filter_map(|id| self.members.get(usize::from(id.0)));
            names.map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ")
        };
        self.groups.iter().map(|group| (group.name.clone(), voters(group))).collect()
    }

    /// The id of the cluster that these members bootstrap, derived from the token, the member names and the peer addresses.
    pub fn cluster_id(&self) -> u64 {
        self.mix_in_addresses(self.link_cluster_id())
    }

    /// The cluster id used on peer links, derived from the bootstrap record, or else from the token and the member names.
    pub fn link_cluster_id(&self) -> u64 {
        if let Some(record) = self.bootstrap_record() {
            return record.cluster();
        }
        let mut names: Vec<&str> = self.members.iter().map(|member| member.name.as_str()).collect();
        names.sort_unstable();
        hash_strings(std::iter::once(self.cluster_token.as_str()).chain(names))
    }

    /// Whether `members` may be the cluster's first members. A node with a list knows those only if it has bootstrapped with them.
    pub(crate) fn describes_founders(&self) -> bool {
        self.listing.is_none() || self.bootstrap_record().is_some()
    }

    fn bootstrap_record(&self) -> Option<&BootstrapRecord> {
        self.listing.as_ref()?.bootstrap.as_ref()
    }

    /// Mixes the members' peer addresses into an id.
    pub fn mix_in_addresses(&self, id: u64) -> u64 {
        let mut peer_addresses: Vec<&str> =
            self.members.iter().map(|member| member.peer.as_str()).filter(|peer| !peer.is_empty()).collect();
        peer_addresses.sort_unstable();
        if peer_addresses.is_empty() { id } else { hash_strings(std::iter::once(format!("{id:016x}").as_str()).chain(peer_addresses)) }
    }

    /// The id of an initial member.
    pub fn member_id(&self, replica: ReplicaId) -> u64 {
        member_id(self.cluster_id(), &self.members[usize::from(replica.0)].name)
    }

    /// The region of this node, or empty.
    pub fn region(&self) -> &str {
        &self.members[usize::from(self.me.0)].region
    }

    /// Determines this node's cluster and name: from its data, by querying a member, or from the initial cluster configuration.
    pub(crate) fn resolve_identity(&self) -> Result<ClusterIdentity, NodeError> {
        let own_member = &self.members[usize::from(self.me.0)];
        if let Some(join_record) = JoinRecord::read(&self.data_dir)? {
            if join_record.requested_name != own_member.name && join_record.name != own_member.name {
                let JoinRecord { requested_name, .. } = &join_record;
                let path = self.data_dir.display();
                let reason = format!(
                    "the data in {path} belongs to {requested_name}, but this node was started as {}. Use the original name, or another directory",
                    own_member.name
                );
                return Err(NodeError::Join { why: reason.into() });
            }
            return Ok(ClusterIdentity {
                link_cluster_id: join_record.link_cluster_id,
                name: join_record.name.clone(),
                join_record: Some(join_record),
                reported_lineage: None,
            });
        }
        if let Some(identity) = DataDir::peek_identity(&self.data_dir)? {
            return Ok(ClusterIdentity {
                link_cluster_id: identity.cluster,
                name: own_member.name.clone(),
                join_record: None,
                reported_lineage: None,
            });
        }
        if !self.join_existing {
            return Ok(ClusterIdentity {
                link_cluster_id: self.link_cluster_id(),
                name: own_member.name.clone(),
                join_record: None,
                reported_lineage: None,
            });
        }
        let joined = self.listing.as_ref().and_then(|listing| listing.joined.clone());
        let (join_record, reported_lineage) = joined.map_or_else(|| self.request_join(), Ok)?;
        Ok(ClusterIdentity {
            link_cluster_id: join_record.link_cluster_id,
            name: join_record.name.clone(),
            join_record: Some(join_record),
            reported_lineage,
        })
    }

    #[cfg(feature = "serve")]
    fn request_join(&self) -> Result<(JoinRecord, Option<Lineage>), NodeError> {
        let own_member = &self.members[usize::from(self.me.0)];
        let member_addresses = self.members.iter().map(|member| member.peer.as_str()).collect();
        JoinRecord::request_from_members(&MembershipQuery {
            name: &own_member.name,
            token: &self.cluster_token,
            own_address: &own_member.peer,
            member_addresses,
            dialer: &self.dialer,
        })
    }

    #[cfg(not(feature = "serve"))]
    fn request_join(&self) -> Result<(JoinRecord, Option<Lineage>), NodeError> {
        Err(NodeError::Join { why: "this binary was built without the `serve` feature, so it cannot connect to other members".into() })
    }

    /// The groups that this node has joined, and those of `groups` in which it is an initial member, with its replica id in each.
    pub(crate) fn memberships(&self, groups: &[GroupOptions], cluster_identity: &ClusterIdentity) -> Result<Vec<Membership>, NodeError> {
        let added_groups = added_namespaces::read(&self.data_dir)?;
        let mut memberships = match &cluster_identity.join_record {
            Some(join_record) => self.memberships_of_joined_groups(&join_record.groups, groups, cluster_identity, true)?,
            None if !self.describes_founders() => Vec::new(),
            None => {
                let is_listed = |id: ReplicaId| usize::from(id.0) < self.members.len();
                let is_initial_member_of = |group: &&GroupOptions| {
                    group.members().contains(self.me)
                        && group.members().iter().all(is_listed)
                        && added_groups.iter().all(|added_group| added_group.id != group.id)
                };
                let membership = |group: &GroupOptions| Membership {
                    me: self.me,
                    configuration: self.initial_configuration(group),
                    group: group.clone(),
                    has_joined: false,
                    is_derived: false,
                    is_hosted: false,
                };
                groups.iter().filter(is_initial_member_of).map(membership).collect()
            }
        };
        memberships.extend(self.memberships_of_joined_groups(&added_groups, groups, cluster_identity, true)?);
        Ok(memberships)
    }

    /// This node's memberships in groups that it learned from the cluster or its own data, not from the configuration file. `groups`
    /// supplies their settings.
    pub(crate) fn memberships_of_joined_groups(
        &self,
        joined_groups: &[JoinedGroup],
        groups: &[GroupOptions],
        cluster_identity: &ClusterIdentity,
        has_joined: bool,
    ) -> Result<Vec<Membership>, NodeError> {
        let mut memberships = Vec::new();
        for joined_group in joined_groups {
            let configuration = joined_group.configuration.clone();
            let unknown_strategy_error = || NodeError::Join {
                why: format!("the cluster uses the strategy `{}`, which this binary does not support", configuration.strategy).into(),
            };
            let strategy = (self.find_strategy)(&configuration.strategy).ok_or_else(unknown_strategy_error)?;
            let Some(me) = configuration.member_by_name(&cluster_identity.name).map(|member| member.id) else { continue };
            let configured_group = groups.iter().find(|group| group.id.is_related_to(joined_group.id));
            // A namespace that this node's configuration does not list gets the policies of the default one.
            let template = configured_group.or(self.groups.first());
            let mut group = GroupOptions {
                id: joined_group.id,
                name: joined_group.namespace.clone(),
                kind: configuration.kind.clone(),
                strategy,
                order: if joined_group.is_per_key { Ordering::Partial } else { Ordering::Total },
                quorums: configuration.quorums(&strategy),
                observers: ReplicaSet::EMPTY,
                volume: template.map_or(Fanout::Broadcast, |group| group.volume),
                executes_everywhere: template.is_some_and(|group| group.executes_everywhere),
                settings: configured_group.map_or_else(|| self.configured_settings(joined_group.id), |group| group.settings.clone()),
                checkpoint_bytes: self.checkpoint_bytes,
            };
            if let Some(declared) = &self.declared_cluster {
                declared.apply_policies(&mut group);
            }
            let group = if is_directory_id(group.id) { directory_options(group) } else { group };
            memberships.push(Membership { me, configuration, group, has_joined, is_derived: true, is_hosted: false });
        }
        Ok(memberships)
    }

    /// This node's membership in a group that the directory has told it to host.
    pub(crate) fn hosted_membership(
        &self,
        hosted: &HostedGroups,
        id: GroupId,
        identity: &ClusterIdentity,
    ) -> Result<Option<Membership>, NodeError> {
        let Some(record) = hosted.groups.get(&id).cloned() else { return Ok(None) };
        let group = JoinedGroup { id, namespace: record.name, is_per_key: record.is_per_key, configuration: record.configuration };
        let membership = self.memberships_of_joined_groups(&[group], &self.groups, identity, record.has_joined)?.pop();
        Ok(membership.map(|membership| Membership { is_hosted: true, ..membership }))
    }

    /// The settings that this node's configuration has for a group.
    pub(crate) fn configured_settings(&self, id: GroupId) -> NamespaceSettings {
        self.all_configured_settings().find(|(other, _)| other.is_related_to(id)).map(|(_, settings)| settings).unwrap_or_default()
    }

    /// The settings of each group in this node's configuration. They apply where the directory has none.
    pub(crate) fn all_configured_settings(&self) -> impl Iterator<Item = (GroupId, NamespaceSettings)> {
        let groups = self.groups.iter().filter(|_| self.declared_cluster.is_none());
        let declared = self.declared_cluster.iter().flat_map(DeclaredCluster::fallback_settings);
        groups.map(|group| (group.id, group.settings.clone())).chain(declared)
    }

    /// The regions of the jurisdiction that this node's configuration has for a group.
    fn configured_regions(&self, id: GroupId) -> Option<Vec<String>> {
        let jurisdiction = self.namespace_jurisdictions.get(&id)?.to_lowercase();
        let regions = self.jurisdictions.iter().filter(|(_, jurisdictions)| jurisdictions.contains(&jurisdiction));
        Some(regions.map(|(region, _)| region.clone()).collect())
    }

    /// The initial configuration of a group.
    pub fn initial_configuration(&self, group: &GroupOptions) -> Configuration {
        let voters = group.quorums.voters;
        // The strategy's own quorums are not stored, so that they follow the voters when those change.
        let is_default = group.quorums == (group.strategy.quorums)(voters);
        let rule = if is_default { &QuorumRule::Majority } else { &group.quorums.rule };
        let weight_of = |id: ReplicaId| match rule {
            QuorumRule::Weighted { weights } => weights.get(usize::from(id.0)).copied().unwrap_or(1),
            QuorumRule::Majority | QuorumRule::Counts { .. } | QuorumRule::Regions { .. } => 1,
        };
        // A region may have several names. If it defines quorums, all its voters get the same one.
        let first_of_region = |id: ReplicaId| match rule {
            QuorumRule::Regions { regions } => {
                regions.iter().find(|region| region.contains(id)).and_then(|region| region.iter().next()).unwrap_or(id)
            }
            _ => id,
        };
        let member = |id: ReplicaId| {
            let NodeMember { name, peer, client, .. } = self.members[usize::from(id.0)].clone();
            let region = self.members[usize::from(first_of_region(id).0)].region.clone();
            let founder = self.bootstrap_record().and_then(|record| record.applicants.iter().find(|founder| founder.node.name == name));
            let incarnation = founder.map_or(0, |founder| founder.incarnation);
            let role = if voters.contains(id) { Role::Voter } else { Role::Observer };
            concur_peers::Member { id, name, role, weight: weight_of(id), incarnation, peer, client, region, member_id: 0 }
        };
        let mut configuration = Configuration::initial(group.strategy.traits.name, group.members().iter().map(member).collect());
        configuration.kind.clone_from(&group.kind);
        // Reserve the replica ids of members that vote only in other groups.
        configuration.last_id = self.members.len().saturating_sub(1) as u64;
        configuration.quorums_by_region = matches!(rule, QuorumRule::Regions { .. });
        if let QuorumRule::Counts { prepare, accept, fast } = *rule {
            configuration.counts = Some((prepare as u64, accept as u64, fast as u64));
        }
        configuration
    }

    pub(crate) fn replica_settings(&self, membership: &Membership, identity: &LocalIdentity, boot: BootCount) -> Settings {
        let Membership { me: id, configuration, group, has_joined, .. } = membership;
        let config = Config {
            group: group.id,
            epoch: configuration.epoch,
            me: *id,
            quorums: group.quorums.clone(),
            heartbeat: self.heartbeat_interval,
            election: self.election_timeout,
            window_max: WINDOW_MAX,
            message_bytes_max: (2 * self.request_bytes_max).clamp(4 << 20, MESSAGE_BYTES_MAX),
            retained_bytes_max: self.retained_bytes_max,
        };
        Settings {
            configuration: Arc::new(configuration.clone()),
            incarnation: identity.disk.incarnation,
            has_joined_existing: *has_joined,
            region: identity.region.clone(),
            configured_regions: self.configured_regions(group.id),
            strategy_lookup: self.find_strategy,
            preferred_leaders: group.settings.lead.clone().unwrap_or_else(|| self.preferred_leaders.clone()),
            absence_timeout: self.absence_timeout,
            timeout_rule: Some(self.timeout_rule.clone()),
            sleep_after: crate::ids::may_sleep(group.id, self.primary_group).then_some(self.election_timeout),
            order: group.order,
            fanout: group.volume,
            batch_bytes_max: self.batch_bytes_max,
            batches_in_flight_max: self.batches_in_flight_max,
            pending_commands_max: self.pending_commands_max,
            share: group.settings.share.unwrap_or(1),
            ..Settings::new(Arc::new(config), group.strategy, boot)
        }
    }
}

/// The options of the directory's group, which takes no policy from the namespaces.
fn directory_options(mut options: GroupOptions) -> GroupOptions {
    options.settings.lead = Some(Vec::new());
    GroupOptions { kind: DIRECTORY_KIND.into(), volume: Fanout::Broadcast, executes_everywhere: false, ..options }
}

/// The cluster that a node belongs to, and its name there.
pub(crate) struct ClusterIdentity {
    pub(crate) link_cluster_id: u64,
    pub(crate) name: String,
    /// Present if the node joined an existing cluster instead of bootstrapping it.
    pub(crate) join_record: Option<JoinRecord>,
    /// The lineage of the members, if the node has joined them at this start.
    pub(crate) reported_lineage: Option<Lineage>,
}

/// A group that this node is a member of.
#[derive(Clone)]
pub(crate) struct Membership {
    pub(crate) me: ReplicaId,
    pub(crate) configuration: Configuration,
    pub(crate) group: GroupOptions,
    /// Whether this incarnation of the member joined the group instead of being one of its initial members.
    pub(crate) has_joined: bool,
    /// Whether `group` was derived from `configuration`, instead of the other way round.
    pub(crate) is_derived: bool,
    /// Whether the directory told this node to run the group.
    pub(crate) is_hosted: bool,
}

/// The maximum number of undecided proposals per proposer, including those forwarded by peers.
const WINDOW_MAX: usize = 1024;
/// Fits a request of 32 MiB, and keeps two batches within the largest frame.
const MESSAGE_BYTES_MAX: usize = 48 << 20;

/// A description of a cluster, from which each member's [`NodeConfig`] follows. `concur` implements this for its `System`.
pub trait ConfigureNode {
    /// Why there is no configuration.
    type Error;

    /// The configuration of the member `name`, without the options of a process, jurisdictions or extensions.
    ///
    /// # Errors
    ///
    /// Fails if no member has that name, or if the members are a node list.
    fn node_config(&self, name: &str) -> Result<NodeConfig, Self::Error>;
}
