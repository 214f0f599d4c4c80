//! A node's options, and the settings of its groups that follow from them.

use super::error::NodeError;
use super::ids::{hash, member_id};
#[cfg(feature = "serve")]
use super::join::Asking;
use super::join::{Joined, JoinedGroup, added_namespaces};
use super::peers::Me;
#[cfg(feature = "serve")]
use crate::auth::AuthOptions;
use crate::handle::store::StoreLimits;
#[cfg(feature = "serve")]
use crate::{HttpRules, serve::ServeLimits};
use concur_core::{BootCount, Config, GroupId, Ordering, QuorumRule, QuorumSystem, ReplicaId, Strategy};
use concur_kv::Retention;
use concur_network::Volume;
use concur_peers::{Configuration, Role};
use concur_replica::Settings;
use concur_store::dir::DataDir;
#[cfg(feature = "serve")]
use concur_tls::Dialer;
#[cfg(feature = "serve")]
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeMember {
    /// Its name.
    pub name: String,
    /// Its region, or empty.
    pub region: String,
    /// Where peers reach it: `host:port`, or with `https://` before it by TLS; empty within one program.
    pub peer: String,
    /// Where clients reach it, in the same form, or empty if that is not known.
    pub client: String,
}

/// A group that a node takes part in.
#[derive(Debug, Clone)]
pub struct GroupOptions {
    /// Its id.
    pub id: GroupId,
    /// Its namespace.
    pub name: String,
    /// The protocol.
    pub strategy: Strategy,
    /// What it orders.
    pub order: Ordering,
    /// The voters and their quorums.
    pub quorums: QuorumSystem,
    /// To whom a quorum's messages go.
    pub volume: Volume,
    /// How much the log grows before this group's part is replaced by a checkpoint.
    pub checkpoint_bytes: u64,
}

/// Everything that a node must know.
#[derive(Debug, Clone)]
pub struct NodeOptions {
    /// Tells clusters apart that have the same members.
    pub cluster_token: String,
    /// The members that found the cluster, or that a node which joins may ask; a founder's index is its number.
    pub members: Vec<NodeMember>,
    /// Which of them this node is.
    pub me: ReplicaId,
    /// Whether this node joins an existing cluster. A node that has data continues with it either way.
    pub joins: bool,
    /// Whether the members and the token apply only to the first start, as etcd's flags do. Later starts go by the stored data.
    pub described_once: bool,
    /// Whether members and strategy may change while the system runs.
    pub dynamic: bool,
    /// The protocols that a configuration may name.
    pub strategies: fn(&str) -> Option<Strategy>,
    /// The regions and members that are to lead, the most preferred first.
    pub lead: Vec<String>,
    /// In a group without a leader, a voter that is absent for longer becomes an observer until it is back.
    pub absence_max: Option<Duration>,
    /// Where it keeps its data.
    pub data_dir: PathBuf,
    /// The groups. The node skips those in which it does not vote.
    pub groups: Vec<GroupOptions>,
    /// The group that the etcd API serves.
    pub etcd_group: GroupId,
    /// The heartbeat interval of an idle leader.
    pub heartbeat: Duration,
    /// The election timeout.
    pub election: Duration,
    /// The timeout of a request that names no deadline.
    pub request_time_max: Duration,
    /// How long stopping may take.
    pub stop_time_max: Duration,
    /// The largest request.
    pub request_bytes_max: usize,
    /// The largest batch.
    pub batch_bytes_max: usize,
    /// Batches of this node that may be undecided.
    pub batches_in_flight_max: usize,
    /// Commands that may wait.
    pub pending_commands_max: usize,
    /// Bytes of decided commands that are kept for members that lag.
    pub retained_bytes_max: usize,
    /// How many bytes of its latest values each store keeps in memory. It reads the others from the disk.
    pub value_cache_bytes: usize,
    /// How much the log grows before it is truncated.
    pub checkpoint_bytes: u64,
    /// Bytes of one segment of a log that is created.
    pub segment_bytes: u64,
    /// Whether the log writes with `O_DSYNC` instead of calling `fdatasync`.
    pub log_dsync: bool,
    /// Space put aside for when the disk is full.
    pub reserve_bytes: u64,
    /// What history a store keeps.
    pub retention: Retention,
    /// How it connects to its peers.
    #[cfg(feature = "serve")]
    pub dialer: Dialer,
    /// Emulated round-trip times to members, by name, for trying regions on one machine.
    #[cfg(feature = "serve")]
    pub distances: BTreeMap<String, Duration>,
    /// The origins and hosts allowed over plain HTTP.
    #[cfg(feature = "serve")]
    pub http: HttpRules,
    /// The limits of client listeners. Their drain time follows from `stop_time_max`.
    #[cfg(feature = "serve")]
    pub serve: ServeLimits,
    /// Operations in each list of a transaction.
    pub txn_ops_max: usize,
    /// How often an idle watcher gets a progress notification, if it asked for them.
    pub notify_interval: Duration,
    /// How passwords are kept and tokens made.
    #[cfg(feature = "serve")]
    pub auth: AuthOptions,
}

impl NodeOptions {
    /// The groups that are not on this node, by namespace, each with the names of those who vote in it.
    #[cfg(feature = "serve")]
    pub(crate) fn elsewhere(&self, is_here: impl Fn(&str) -> bool) -> BTreeMap<String, String> {
        let voters = |group: &GroupOptions| {
            let names = group.quorums.voters.iter().filter_map(|id| self.members.get(usize::from(id.0)));
            names.map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ")
        };
        self.groups.iter().filter(|group| !is_here(&group.name)).map(|group| (group.name.clone(), voters(group))).collect()
    }

    /// The id of a cluster that these members found: equal for equal tokens, member names and peer addresses.
    pub fn cluster_id(&self) -> u64 {
        self.with_addresses(self.link_cluster_id())
    }

    /// The cluster's id on links: equal for equal tokens and member names.
    pub(crate) fn link_cluster_id(&self) -> u64 {
        let mut names: Vec<&str> = self.members.iter().map(|member| member.name.as_str()).collect();
        names.sort_unstable();
        hash(std::iter::once(self.cluster_token.as_str()).chain(names))
    }

    /// Mixes the members' peer addresses into an id.
    pub(crate) fn with_addresses(&self, id: u64) -> u64 {
        let mut peers: Vec<&str> = self.members.iter().map(|member| member.peer.as_str()).filter(|peer| !peer.is_empty()).collect();
        peers.sort_unstable();
        if peers.is_empty() { id } else { hash(std::iter::once(format!("{id:016x}").as_str()).chain(peers)) }
    }

    /// A founding member's id.
    pub fn member_id(&self, replica: ReplicaId) -> u64 {
        member_id(self.cluster_id(), &self.members[usize::from(replica.0)].name)
    }

    /// The region of this node, or empty.
    #[cfg(feature = "serve")]
    pub(crate) fn region(&self) -> &str {
        &self.members[usize::from(self.me.0)].region
    }

    /// Finds this node's cluster and name: in its data, by asking a member, or from the founding description.
    pub(crate) fn place(&self) -> Result<Place, NodeError> {
        let own = &self.members[usize::from(self.me.0)];
        if let Some(joined) = Joined::read(&self.data_dir)? {
            if joined.asked != own.name && joined.name != own.name {
                let Joined { asked, .. } = &joined;
                let path = self.data_dir.display();
                let why =
                    format!("the data in {path} are those of {asked}, and it is started as {}. Name it so, or another directory", own.name);
                return Err(NodeError::Join { why });
            }
            return Ok(Place { cluster: joined.cluster, name: joined.name.clone(), joined: Some(joined) });
        }
        if let Some(identity) = DataDir::identity_of(&self.data_dir)? {
            return Ok(Place { cluster: identity.cluster, name: own.name.clone(), joined: None });
        }
        if !self.joins {
            return Ok(Place { cluster: self.link_cluster_id(), name: own.name.clone(), joined: None });
        }
        let joined = self.ask_to_join()?;
        Ok(Place { cluster: joined.cluster, name: joined.name.clone(), joined: Some(joined) })
    }

    #[cfg(feature = "serve")]
    fn ask_to_join(&self) -> Result<Joined, NodeError> {
        let own = &self.members[usize::from(self.me.0)];
        let members = self.members.iter().map(|member| member.peer.as_str()).collect();
        Joined::ask(&Asking { name: &own.name, token: &self.cluster_token, own: &own.peer, members, dialer: &self.dialer })
    }

    #[cfg(not(feature = "serve"))]
    fn ask_to_join(&self) -> Result<Joined, NodeError> {
        Err(NodeError::Join { why: "this program was built without the feature `serve`, and reaches nobody".into() })
    }

    /// The groups that this node takes part in, and its number in each.
    pub(crate) fn memberships(&self, place: &Place) -> Result<Vec<Membership>, NodeError> {
        let joined_later = added_namespaces::read(&self.data_dir)?;
        let mut memberships = match &place.joined {
            Some(joined) => self.memberships_in(&joined.groups, place, true)?,
            None => {
                let is_founded =
                    |group: &&GroupOptions| group.quorums.voters.contains(self.me) && joined_later.iter().all(|later| later.id != group.id);
                let membership = |group: &GroupOptions| Membership {
                    me: self.me,
                    configuration: self.founding(group),
                    group: group.clone(),
                    joins: false,
                };
                self.groups.iter().filter(is_founded).map(membership).collect()
            }
        };
        memberships.extend(self.memberships_in(&joined_later, place, true)?);
        Ok(memberships)
    }

    /// This node's part in groups that are known by their configurations, and not from the description.
    pub(crate) fn memberships_in(&self, groups: &[JoinedGroup], place: &Place, joins: bool) -> Result<Vec<Membership>, NodeError> {
        let mut memberships = Vec::new();
        for told in groups {
            let configuration = told.configuration.clone();
            let unknown =
                || NodeError::Join { why: format!("it decides by `{}`, which this program does not know", configuration.strategy) };
            let strategy = (self.strategies)(&configuration.strategy).ok_or_else(unknown)?;
            let Some(me) = configuration.named(&place.name).map(|member| member.id) else { continue };
            let group = GroupOptions {
                id: told.id,
                name: told.namespace.clone(),
                strategy,
                order: if told.per_key { Ordering::Partial } else { Ordering::Total },
                quorums: configuration.quorums(&strategy),
                volume: self.groups.first().map_or(Volume::Broadcast, |group| group.volume),
                checkpoint_bytes: self.checkpoint_bytes,
            };
            memberships.push(Membership { me, configuration, group, joins });
        }
        Ok(memberships)
    }

    /// The configuration with which a group begins.
    pub(crate) fn founding(&self, group: &GroupOptions) -> Configuration {
        let voters = group.quorums.voters;
        let weight = |id: ReplicaId| match &group.quorums.rule {
            QuorumRule::Weighted { weights } => weights.get(usize::from(id.0)).copied().unwrap_or(1),
            QuorumRule::Majority | QuorumRule::Counts { .. } => 1,
        };
        let member = |id: ReplicaId| {
            let NodeMember { name, region, peer, client } = self.members[usize::from(id.0)].clone();

            concur_peers::Member { id, name, role: Role::Voter, weight: weight(id), incarnation: 0, peer, client, region, uid: 0 }
        };
        let mut founding = Configuration::genesis(group.strategy.traits.name, voters.iter().map(member).collect());
        // Numbers of members that vote elsewhere stay free for them.
        founding.last_id = self.members.len().saturating_sub(1) as u64;
        if let QuorumRule::Counts { prepare, accept, fast } = group.quorums.rule
            && group.quorums != (group.strategy.quorums)(voters)
        {
            founding.counts = Some((prepare as u64, accept as u64, fast as u64));
        }
        founding
    }

    /// Bounds of what waits at a store's handle.
    pub(crate) fn store_limits(&self) -> StoreLimits {
        StoreLimits {
            #[cfg(feature = "serve")]
            token_ttl: self.auth.token_ttl,
            ..StoreLimits::default()
        }
    }

    pub(crate) fn settings(&self, membership: &Membership, me: &Me) -> Settings {
        let Membership { me: id, configuration, group, joins } = membership;
        let config = Config {
            group: group.id,
            epoch: configuration.epoch,
            me: *id,
            quorums: group.quorums.clone(),
            heartbeat: self.heartbeat,
            election: self.election,
            window_max: WINDOW_MAX,
            message_bytes_max: (2 * self.request_bytes_max).clamp(4 << 20, MESSAGE_BYTES_MAX),
            retained_bytes_max: self.retained_bytes_max,
        };
        Settings {
            configuration: Arc::new(configuration.clone()),
            incarnation: me.start.incarnation,
            joins: *joins,
            strategies: self.strategies,
            lead: self.lead.clone(),
            absence_max: self.absence_max,
            order: group.order,
            volume: group.volume,
            batch_bytes_max: self.batch_bytes_max,
            batches_in_flight_max: self.batches_in_flight_max,
            pending_commands_max: self.pending_commands_max,
            transfer_bytes_max: TRANSFER_BYTES,
            bulk_bytes_min: BULK_BYTES_MIN,
            votes_first: true,
            bundle_commands_min: Some(BUNDLE_COMMANDS_MIN),
            // This number differs for every run, even between a disk and a copy of it.
            ..Settings::new(Arc::new(config), group.strategy, BootCount(me.start.run))
        }
    }
}

/// Which cluster a node belongs to.
pub(crate) struct Place {
    pub(crate) cluster: u64,
    /// Its name in it.
    pub(crate) name: String,
    /// What it was told when it joined, if it did.
    pub(crate) joined: Option<Joined>,
}

/// A group that this node takes part in.
pub(crate) struct Membership {
    pub(crate) me: ReplicaId,
    pub(crate) configuration: Configuration,
    pub(crate) group: GroupOptions,
    /// Whether this disk joined the group, and did not found it.
    pub(crate) joins: bool,
}

/// Undecided proposals of one proposer, its peers' forwarded ones included.
const WINDOW_MAX: usize = 1024;
/// Leaves room for a request of 32 MiB, and keeps two batches within the largest frame.
const MESSAGE_BYTES_MAX: usize = 48 << 20;
/// The size of a chunk of a snapshot. A busy member sends about one for each sync of its log.
const TRANSFER_BYTES: usize = 1 << 20;
/// Fewer changes wait for the next tick: no acknowledgement or reply should wait while they are collected.
const BULK_BYTES_MIN: u64 = 48 << 10;
/// A member with fewer commands in two batches may well have no next one.
const BUNDLE_COMMANDS_MIN: usize = 16;
