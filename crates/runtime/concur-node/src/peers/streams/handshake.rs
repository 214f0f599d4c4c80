//! The peer handshake: the hello that opens a stream, the checks that admit a peer, and the state shared by the dialling and accepting
//! sides.

use super::attributes::{self, AttributeStore};
use super::decision_rules;
use super::disk_history::DiskHistory;
use super::reverse_connections::ReverseConnections;
use crate::data_dir::lineage::{LineageStore, decode_lineage, describe_other_history};
use crate::data_dir::region::is_valid_region;
use crate::ids::{directory_history_of, is_directory_id, member_id};
use crate::metrics::PeerMetrics;
use crate::peers::peer_info::{Attributes, GroupListing, LocalIdentity, Peer, PeerEvent, PeerInfo, PeerVerdicts, lock, stale_disk_message};
use concur_base::{GroupId, Wire};
use concur_directory::{Boot, Directory, HistoryRelation, Lineage};
use concur_peers::{DiskRecord, DiskReport, Member, Role};
use concur_proto::concur::peer::v1::{Hello, Membership};
use concur_replica::PeerIdentity;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Version of the frames' encoding.
pub(super) const FRAMES_VERSION: u32 = 1;
/// The feature level of release 0.1.2, the oldest that may run beside this one. Groups that come from older data may have lower levels.
const PEER_LEVEL_MIN: u32 = 8;
/// The gRPC metadata key that carries the code of a rejection.
pub(super) const REJECTION_METADATA_KEY: &str = "concur-refused";
/// Precedes the code of a rejection if the rejecting node has compared both lineages.
pub(super) const CHECKED_PREFIX: &str = "checked:";
/// A peer's further extensions count as missing.
const EXTENSIONS_MAX: usize = 1024;

/// The peers that this node accepts, and the groups that it reports to joining nodes.
#[derive(Debug, Default)]
pub(crate) struct PeerDirectory {
    pub(crate) peers: BTreeMap<u64, Peer>,
    pub(crate) groups: Vec<GroupListing>,
}

/// The state shared by the accepting and dialling tasks.
#[derive(Debug, Clone)]
pub(crate) struct SharedPeerState {
    pub(crate) local_identity: LocalIdentity,
    pub(crate) directory: Arc<Mutex<PeerDirectory>>,
    pub(crate) disk_history: Arc<DiskHistory>,
    pub(crate) lineage: Arc<LineageStore>,
    pub(crate) attributes: Arc<AttributeStore>,
    pub(crate) reverse_connections: Arc<ReverseConnections>,
    /// For each peer, the run id (a random id for one lifetime of a process) of the process that responded at its listed address.
    pub(crate) verified_runs: Arc<Mutex<BTreeMap<u64, u64>>>,
    /// For each peer, a token that lives while the peer answers on this node's sending connection.
    pub(crate) connections: Arc<Mutex<BTreeMap<u64, Weak<()>>>>,
    /// This node's copy of the cluster's directory.
    pub(crate) local_copy: watch::Receiver<Option<Arc<Directory>>>,
    pub(crate) peer_verdicts: Arc<Mutex<PeerVerdicts>>,
    pub(crate) inbox: mpsc::Sender<PeerEvent>,
    pub(crate) metrics: PeerMetrics,
    /// Emulated round-trip times to members, by name.
    pub(crate) emulated_rtts: Arc<BTreeMap<String, Duration>>,
}

impl PeerDirectory {
    fn cluster_id(&self) -> u64 {
        self.groups.first().map_or(0, |group| group.configuration.cluster_id)
    }

    /// Rejects a node whose memberships have all ended. A node that has just been removed may still connect to finish its shutdown.
    ///
    /// One ended membership is enough if a forced recovery ended it, because the peer would continue that group's old history. So is that
    /// of the cluster's directory, which a node leaves last: this node may host none of the peer's other groups.
    fn check_removed(&self, identity: &LocalIdentity, hello: &Hello, disk_record: &DiskRecord) -> Result<(), HelloRejection> {
        let is_sender = |name: &str| member_id(identity.link_cluster_id, name) == hello.node;
        let has_ended = |membership: &Membership| {
            // A recovered directory keeps the member ids of its predecessor.
            let history = directory_history_of(GroupId(membership.group));
            let is_successor = |id| history.is_some() && directory_history_of(id) > history;
            let group = self.groups.iter().find(|group| group.id.0 == membership.group || is_successor(group.id));
            group.is_some_and(|group| {
                group.configuration.removed_members.iter().any(|(name, uid)| *uid == membership.uid && is_sender(name))
            })
        };
        let is_listed = self.groups.iter().flat_map(|group| &group.configuration.members).any(|member| is_sender(&member.name));
        let is_leaving = self.peers.contains_key(&hello.node) && !is_listed;
        let is_own_cluster =
            hello.cluster == identity.link_cluster_id && hello.to == identity.node_id && hello.cluster_id == self.cluster_id();
        // Without a stored cluster id, only the disk proves that the peer is not a member of another cluster with the same name.
        let is_own_cluster = is_own_cluster && (hello.cluster_id != 0 || hello.incarnation == disk_record.incarnation);
        let is_superseded = |membership: &Membership| {
            has_ended(membership)
                && self.groups.iter().any(|group| group.id.0 == membership.group && group.configuration.history.0 > membership.history)
        };
        let has_left_directory =
            hello.memberships.iter().any(|membership| is_directory_id(GroupId(membership.group)) && has_ended(membership));
        let has_left_all = has_left_directory || (!is_leaving && !hello.memberships.is_empty() && hello.memberships.iter().all(has_ended));
        // A former member with an empty disk would otherwise bootstrap the old cluster again, together with others like it.
        let was_member = || self.groups.iter().flat_map(|group| &group.configuration.removed_members).any(|(name, _)| is_sender(name));
        // A node that has applied its removal reports no membership either, but the remaining voters may still need it.
        let has_new_disk = hello.incarnation != disk_record.incarnation && !(is_leaving && disk_record.incarnation == 0);
        let is_bootstrapping_again = hello.memberships.is_empty() && !is_listed && has_new_disk && was_member();
        if !is_own_cluster || !(has_left_all || is_bootstrapping_again || hello.memberships.iter().any(is_superseded)) {
            return Ok(());
        }
        let reason = "the member has been permanently removed from the cluster: to add it again, move its data directory away first";
        Err(HelloRejection { kind: RejectionKind::Removed, reason: reason.into() })
    }

    /// Whether the peer is a voter of this node's groups that runs a first epoch with a new disk, at its listed address.
    fn is_founded_again_by(&self, hello: &Hello, disk_record: &DiskRecord) -> bool {
        let is_at_listed_address = |peer: &&Peer| peer.addresses().any(|address| address.eq_ignore_ascii_case(&hello.peer));
        let is_first_epoch = |epoch| epoch == 0 || hello.memberships.iter().any(|membership| membership.history == epoch);
        hello.rules.first().is_some_and(|rules| is_first_epoch(rules.epoch))
            && self
                .peers
                .get(&hello.node)
                .filter(is_at_listed_address)
                .is_some_and(|peer| has_lost_votes(hello.incarnation, peer, &[], disk_record))
    }

    /// Whether these attributes belong to the current member on that node.
    fn is_current_member(&self, node: u64, attributes: &Attributes) -> bool {
        let Some(peer) = self.peers.get(&node) else { return false };
        self.groups.iter().filter_map(|group| group.configuration.member_by_name(&peer.name)).any(|member| attributes.belongs_to(member))
    }

    /// Rejects a peer that does not support its groups' feature level, because it would misinterpret their data.
    fn check_feature_level(&self, hello: &Hello) -> Result<(), HelloRejection> {
        let Some(peer) = self.peers.get(&hello.node) else { return Ok(()) };
        let peer_groups = self.groups.iter().filter(|group| group.configuration.member_by_name(&peer.name).is_some());
        let required_level = peer_groups.map(|group| group.configuration.level).max().unwrap_or(0);
        if hello.level >= required_level {
            return Ok(());
        }
        let reason = format!(
            "{} supports only feature level {}, but its group uses level {required_level}: upgrade concur on that node",
            peer.name, hello.level
        );
        Err(HelloRejection { kind: RejectionKind::Other, reason })
    }
}

impl SharedPeerState {
    /// The emulated round-trip time to a peer.
    pub(super) fn emulated_round_trip(&self, node: u64) -> Duration {
        let directory = lock(&self.directory);
        let name = directory.peers.get(&node).map(|peer| &peer.name);
        name.and_then(|name| self.emulated_rtts.get(name)).copied().unwrap_or_default()
    }

    /// Admits a peer on an incoming or outgoing connection, or returns the rejection. Persists the identity of the peer's disk before any
    /// of its messages is processed.
    pub(super) async fn admit(&self, hello: &Hello, side: Side) -> Result<PeerInfo, HelloRejection> {
        check_release(hello)?;

        let (name, new_attributes, generation) = {
            let directory = lock(&self.directory);
            let (peer, disk_record) = (directory.peers.get(&hello.node), self.disk_history.get(hello.node));
            let peer_lineage = self.check_history(&directory, hello, side, &disk_record)?;
            directory.check_removed(&self.local_identity, hello, &disk_record)?;
            let peer = check_hello(&self.local_identity, hello, peer)?;
            if side == Side::Dialler {
                self.check_dialler(&directory, hello, peer, &disk_record)?;
            }
            let memberships = directory.groups.iter().filter_map(|group| group.configuration.member_by_name(&peer.name));
            check_disk(hello, peer, &memberships.collect::<Vec<_>>(), &disk_record)?;
            self.check_sole_process(hello, &peer.name, &disk_record)?;
            directory.check_feature_level(hello)?;
            if let Some(reason) = decision_rules::find_mismatch(&directory.groups, &hello.rules, &self.local_identity.name, &peer.name) {
                return Err(HelloRejection { kind: RejectionKind::Other, reason });
            }
            if let Some(peer_lineage) = peer_lineage {
                self.lineage.follow(&peer_lineage);
            }
            self.disk_history.record_start(hello.node, &disk_report_of(hello));
            (peer.name.clone(), self.learn_attributes(&directory, hello), self.lineage.generation())
        };
        self.disk_history.persist().await;
        self.attributes.persist().await;
        for (node, attributes) in new_attributes {
            let _ = self.inbox.send(PeerEvent::Attributes(node, attributes)).await;
        }
        if generation != self.lineage.generation() {
            return Err(HelloRejection {
                kind: RejectionKind::Other,
                reason: format!("{} has just adopted a history", self.local_identity.name),
            });
        }
        let region = hello.region.as_ref().map(|region| if is_valid_region(region) { region.clone() } else { String::new() });
        let identity = PeerIdentity { region, incarnation: hello.incarnation };
        let directory_history = hello.rules.iter().find_map(|rules| directory_history_of(GroupId(rules.group))).unwrap_or_default();
        let extensions = Arc::new(hello.extensions.iter().take(EXTENSIONS_MAX).cloned().collect());
        Ok(PeerInfo { name, identity, extensions, directory_history, feature_level: hello.level, cluster_id: hello.cluster_id })
    }

    /// Keeps two processes from acting as one node. A fresh copy of a disk looks like a restart, so the process that still answers wins,
    /// until the directory has moved the node.
    fn check_sole_process(&self, hello: &Hello, name: &str, disk_record: &DiskRecord) -> Result<(), HelloRejection> {
        let boot = Boot { incarnation: hello.incarnation, count: hello.boot };
        if self.local_copy.borrow().as_ref().is_some_and(|directory| directory.is_fenced(name, boot)) {
            let reason = format!("{name} has moved to another address with a copy of this data directory: stop this process");
            return Err(HelloRejection { kind: RejectionKind::StaleDisk, reason });
        }

        let is_other_process = hello.run != disk_record.nonce && hello.run != 0 && hello.incarnation <= disk_record.incarnation;
        let is_connected = lock(&self.connections).get(&hello.node).is_some_and(|token| token.strong_count() > 0);
        if is_other_process && is_connected {
            let reason = format!("another process still answers as {name}. If this one runs from a copy of its data directory, stop it");
            return Err(HelloRejection { kind: RejectionKind::Other, reason });
        }
        Ok(())
    }

    /// Rejects a peer of another history. This check precedes the rejections that are orders, which the peer obeys.
    fn check_history(
        &self,
        directory: &PeerDirectory,
        hello: &Hello,
        side: Side,
        disk_record: &DiskRecord,
    ) -> Result<Option<Lineage>, HelloRejection> {
        let identity = &self.local_identity;
        // `check_hello` rejects this peer.
        if hello.cluster != identity.link_cluster_id {
            return Ok(None);
        }
        let peer = decode_lineage(&hello.lineage)
            .and_then(|lineage| lineage.ok_or_else(|| "the peer's hello has no lineage".into()))
            .map_err(|reason| HelloRejection { kind: RejectionKind::Other, reason })?;
        let mut kind = RejectionKind::OtherHistory;
        match (self.lineage.current().relation_to(&peer), side) {
            // A blank node adopts a history only from a peer that has accepted it.
            (HistoryRelation::Same, _) | (HistoryRelation::BlankPeer, Side::Dialler) | (HistoryRelation::Adoptable, Side::Acceptor) => {
                return Ok(Some(peer));
            }
            (HistoryRelation::BlankPeer | HistoryRelation::Adoptable, _) => {
                let reason = format!("{} or its peer has an empty data directory, which the cluster has not accepted yet", identity.name);
                return Err(HelloRejection { kind: RejectionKind::Other, reason });
            }
            (HistoryRelation::Ancestor, _) => directory.check_removed(identity, hello, disk_record)?,
            (HistoryRelation::Foreign, _)
                if !peer.founders.contains_key(&identity.node_id) && directory.is_founded_again_by(hello, disk_record) =>
            {
                kind = RejectionKind::ReplacedDisk;
            }
            (HistoryRelation::Foreign | HistoryRelation::Descendant, _) => {}
        }
        let address = stated_address(hello);
        self.lineage.record_refusal(&address, side == Side::Acceptor);
        Err(HelloRejection { kind, reason: describe_other_history(&identity.name, &address) })
    }

    /// Rejects a dialling peer from another cluster that has the same token and member names. Any one proof is enough: the stored cluster
    /// id, a known disk, the listed address, or being the process that responded at that address.
    fn check_dialler(&self, directory: &PeerDirectory, hello: &Hello, peer: &Peer, disk_record: &DiskRecord) -> Result<(), HelloRejection> {
        let has_same_cluster_id = hello.cluster_id != 0 && hello.cluster_id == directory.cluster_id();
        let has_known_disk = hello.incarnation == disk_record.incarnation || hello.incarnation == peer.incarnation;
        let is_at_listed_address = peer.addresses().any(|address| address.eq_ignore_ascii_case(&hello.peer))
            || lock(&self.verified_runs).get(&hello.node) == Some(&hello.run);
        if has_same_cluster_id || has_known_disk || is_at_listed_address {
            return Ok(());
        }
        let reason = format!(
            "cluster ID mismatch: {} is listed at {}, and the caller is at {:?}. It belongs to another cluster with the same names, or the member lists differ",
            peer.name,
            peer.address,
            stated_address(hello)
        );
        Err(HelloRejection { kind: RejectionKind::Unverified { run: self.local_identity.disk.nonce }, reason })
    }

    /// Stores and returns the sender's attributes, and those of other members that this node lacks.
    fn learn_attributes(&self, directory: &PeerDirectory, hello: &Hello) -> Vec<(u64, Attributes)> {
        let sender_attributes =
            attributes::sanitize(&hello.name, &hello.client_urls, hello.memberships.iter().map(|membership| membership.uid));
        let mut new_attributes = BTreeMap::from([(hello.node, sender_attributes)]);
        for other_member in &hello.members {
            let attributes = attributes::sanitize(&other_member.name, &other_member.client_urls, other_member.uids.iter().copied());
            let is_known = self
                .attributes
                .get(other_member.node)
                .is_some_and(|known_entry| directory.is_current_member(other_member.node, &known_entry));
            if !is_known && directory.is_current_member(other_member.node, &attributes) {
                new_attributes.entry(other_member.node).or_insert(attributes);
            }
        }
        for (&node, attributes) in &new_attributes {
            self.attributes.insert(node, attributes.clone(), |node| directory.peers.contains_key(&node));
        }
        new_attributes.into_iter().collect()
    }

    /// This node's hello to a peer.
    pub(super) fn build_hello(&self, to: u64) -> Hello {
        let (identity, directory) = (&self.local_identity, lock(&self.directory));
        let membership = |GroupListing { id, configuration, .. }: &GroupListing| {
            Some(Membership { group: id.0, uid: configuration.member_by_name(&identity.name)?.member_id, history: configuration.history.0 })
        };
        let other_members =
            self.attributes.all().into_iter().filter(|(node, attributes)| *node != to && directory.is_current_member(*node, attributes));
        Hello {
            cluster: identity.link_cluster_id,
            node: identity.node_id,
            incarnation: identity.disk.incarnation,
            boot: identity.disk.boot_count,
            run: identity.disk.nonce,
            log_end: identity.disk.log_end,
            version: FRAMES_VERSION,
            version_min: FRAMES_VERSION,
            to,
            client_urls: identity.client_urls.clone(),
            peer: identity.peer_address.clone(),
            level: identity.feature_level,
            name: identity.display_name.clone(),
            cluster_id: directory.cluster_id(),
            memberships: directory.groups.iter().filter(|group| !group.is_bootstrapping).filter_map(membership).collect(),
            lineage: self.lineage.current().to_bytes(),
            extensions: identity.extensions.iter().cloned().collect(),
            reverse: false,
            grpc_version: 1,
            accepts_fragments: true,
            region: Some(identity.region.clone()),
            rules: directory.groups.iter().map(decision_rules::to_message).collect(),
            members: other_members.map(attributes::to_message).collect(),
        }
    }
}

/// The side of a connection from which a hello came.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Dialler,
    /// The peer responded at its listed address.
    Acceptor,
}

/// The peer address that a hello states. Error messages identify nodes by it, because `member list` does not show link ids.
pub(super) fn stated_address(hello: &Hello) -> String {
    hello.peer.chars().take(256).collect()
}

fn disk_report_of(hello: &Hello) -> DiskReport {
    DiskReport { incarnation: hello.incarnation, boot_count: hello.boot, nonce: hello.run, log_end: hello.log_end }
}

/// The rejection of a hello, with a message that says what to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HelloRejection {
    pub(crate) kind: RejectionKind,
    pub(crate) reason: String,
}

/// The category of a rejection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RejectionKind {
    /// A problem with the peer's identity or version, which the message describes.
    Other,
    /// The peer is a voter whose disk was replaced.
    ReplacedDisk,
    /// The peer's disk is a stale copy.
    StaleDisk,
    /// The peer's data belongs to a member that was removed.
    Removed,
    /// The peer was bootstrapped, restored or recovered separately.
    OtherHistory,
    /// The peer may belong to another cluster. The rejecting process includes its run id, so that the peer can recognise it when it dials
    /// back.
    Unverified { run: u64 },
}

impl RejectionKind {
    /// The code sent with the rejection's message; empty if the message is sufficient.
    pub(crate) fn code(self) -> String {
        match self {
            Self::Other => String::new(),
            Self::ReplacedDisk => "other-disk".into(),
            Self::StaleDisk => "old-copy".into(),
            Self::Removed => "removed".into(),
            Self::OtherHistory => "other-history".into(),
            Self::Unverified { run } => format!("unverified:{run}"),
        }
    }

    /// The code as it is sent.
    pub(super) fn checked_code(self) -> String {
        format!("{CHECKED_PREFIX}{}", self.code())
    }

    pub(crate) fn from_code(code: &str) -> Self {
        let code = code.strip_prefix(CHECKED_PREFIX).unwrap_or(code);
        let unverified = code.strip_prefix("unverified:").and_then(|run| run.parse().ok()).map(|run| Self::Unverified { run });
        [Self::ReplacedDisk, Self::StaleDisk, Self::Removed, Self::OtherHistory]
            .into_iter()
            .find(|kind| kind.code() == code)
            .or(unverified)
            .unwrap_or(Self::Other)
    }
}

/// Rejects a release that is too old to run beside this one. The rejection is no order, so the peer keeps its data and its votes.
///
/// Only streams are rejected. Queries still see such a node, or empty nodes could found a second cluster beside it.
fn check_release(hello: &Hello) -> Result<(), HelloRejection> {
    if hello.level >= PEER_LEVEL_MIN {
        return Ok(());
    }
    let reason = format!(
        "the node at {:?} runs a release older than 0.1.2 (feature level {}), which cannot run beside this cluster's newer nodes: \
         upgrade every node to 0.1.2 first, or stop all nodes and start them with the new release",
        stated_address(hello),
        hello.level
    );
    Err(HelloRejection { kind: RejectionKind::Other, reason })
}

/// Returns the member that a hello claims to be.
fn check_hello<'p>(identity: &LocalIdentity, hello: &Hello, peer: Option<&'p Peer>) -> Result<&'p Peer, HelloRejection> {
    let reject = |kind, reason| Err(HelloRejection { kind, reason });
    if hello.cluster != identity.link_cluster_id {
        let reason = format!(
            "the node at {:?} belongs to a different cluster from {}: they were bootstrapped with different member lists or tokens, \
             or restored or imported from different data. Give all members the same lists, tokens, backups and restore flags. \
             If one of them lost its disk and was started without joining, move its new data directory away and start it to join",
            stated_address(hello),
            identity.name
        );
        return reject(RejectionKind::Other, reason);
    }
    let Some(peer) = peer else {
        let reason = format!(
            "the node at {:?} is not a peer in this cluster: it was removed, or the member list on one of the two nodes is wrong",
            stated_address(hello)
        );
        return reject(RejectionKind::Other, reason);
    };
    if hello.to != identity.node_id {
        return reject(
            RejectionKind::Other,
            format!("{} dialled another member but reached {}: correct the addresses", peer.name, identity.name),
        );
    }
    if hello.version < FRAMES_VERSION || hello.version_min > FRAMES_VERSION {
        let reason =
            format!("the caller uses protocol version {} and this node uses version {FRAMES_VERSION}: upgrade one of them", hello.version);
        return reject(RejectionKind::Other, reason);
    }
    Ok(peer)
}

/// Whether a peer's disk must be rejected because it lacks the peer's votes. `memberships` are the peer's entries in this node's groups.
///
/// A group whose configuration names another disk protects itself: the peer's replica does not vote there. Such a group, which may have no
/// quorum to rebuild the peer, must not block the groups that have accepted the new disk. A configuration that names no disk yet has only
/// this check, so it always decides.
fn has_lost_votes(incarnation: u64, peer: &Peer, memberships: &[&Member], disk_record: &DiskRecord) -> bool {
    let differs_from = |expected_incarnation: u64| expected_incarnation != 0 && expected_incarnation != incarnation;
    if memberships.is_empty() {
        return peer.is_voter && differs_from(if peer.incarnation != 0 { peer.incarnation } else { disk_record.incarnation });
    }
    let voter_disks = || memberships.iter().filter(|member| member.role.votes()).map(|member| member.incarnation);
    let is_accepted =
        voter_disks().any(|disk| disk == incarnation) || memberships.iter().any(|member| matches!(member.role, Role::Promised { .. }));
    voter_disks().any(|disk| if disk == 0 { differs_from(disk_record.incarnation) } else { differs_from(disk) && !is_accepted })
}

fn check_disk(hello: &Hello, peer: &Peer, memberships: &[&Member], disk_record: &DiskRecord) -> Result<(), HelloRejection> {
    let reject = |kind, reason| Err(HelloRejection { kind, reason });
    if has_lost_votes(hello.incarnation, peer, memberships, disk_record) {
        return reject(
            RejectionKind::ReplacedDisk,
            format!(
                "{0} has another disk than the one it voted with, so its earlier votes are lost: start it with its original data directory, or \
                rebuild it from its peers with `concur member replace {0}`. If the members that have their data are no quorum, run \
                `concur recover` on one of them",
                peer.name
            ),
        );
    }
    disk_record.verify(&disk_report_of(hello)).or_else(|reason| reject(RejectionKind::StaleDisk, stale_disk_message(&peer.name, reason)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_peers::{Configuration, FEATURE_LEVEL};

    #[test]
    fn release_older_than_0_1_2_is_rejected_with_the_remedy_and_without_an_order() {
        let hello = |level| Hello { level, peer: "db2:2380".into(), ..Hello::default() };
        for level in 0..=7 {
            let HelloRejection { kind, reason } = check_release(&hello(level)).unwrap_err();
            assert_eq!(RejectionKind::from_code(&kind.checked_code()), RejectionKind::Other);
            for part in ["db2:2380", "upgrade every node to 0.1.2 first", "stop all nodes"] {
                assert!(reason.contains(part), "{reason}");
            }
        }
        for level in 8..=FEATURE_LEVEL + 1 {
            assert_eq!(check_release(&hello(level)), Ok(()));
        }
    }

    #[test]
    fn lost_disk_is_judged_per_group() {
        let (old_disk, new_disk) = (5, 6);
        let voter = |incarnation| Member { role: Role::Voter, incarnation, ..Member::default() };
        let learner = Member { role: Role::Promised { replaces: None }, ..Member::default() };
        let observer = Member { role: Role::Observer, ..Member::default() };
        let (peer, disk_record) = (Peer::new(11, "n2", ""), DiskRecord { incarnation: old_disk, ..DiskRecord::default() });
        let is_rejected = |disk, memberships: &[&Member]| has_lost_votes(disk, &peer, memberships, &disk_record);
        assert!(!is_rejected(old_disk, &[&voter(0), &voter(old_disk)]));
        assert!(is_rejected(new_disk, &[&voter(old_disk), &observer]), "no group has accepted the new disk");
        for accepting in [&learner, &voter(new_disk)] {
            assert!(!is_rejected(new_disk, &[accepting, &voter(old_disk)]), "a group that names the old disk blocks no other");
            assert!(is_rejected(new_disk, &[accepting, &voter(0)]), "a group that names no disk would count a second vote");
        }
    }

    fn local_identity() -> LocalIdentity {
        LocalIdentity {
            link_cluster_id: 7,
            token: String::new(),
            name: "n1".into(),
            node_id: 10,
            disk: DiskReport { incarnation: 1, boot_count: 1, nonce: 1, log_end: Some(0) },
            client_urls: Vec::new(),
            peer_address: String::new(),
            region: String::new(),
            feature_level: FEATURE_LEVEL,
            extensions: Arc::default(),
            display_name: String::new(),
        }
    }

    #[test]
    fn former_member_without_memberships_is_rejected_only_with_a_new_disk() {
        let (old_disk, new_disk, node) = (5, 6, member_id(7, "n2"));
        let configuration = Arc::new(Configuration { cluster_id: 3, removed_members: vec![("n2".into(), 0)], ..Configuration::default() });
        let group = GroupListing { id: GroupId(1), namespace: "default".into(), is_per_key: false, configuration, is_bootstrapping: false };
        let is_rejected = |incarnation, known_disk, is_leaving: bool| {
            let peers = is_leaving.then(|| (node, Peer::new(node, "n2", ""))).into_iter().collect();
            let hello = Hello { cluster: 7, cluster_id: 3, node, to: 10, incarnation, ..Hello::default() };
            let disk_record = DiskRecord { incarnation: known_disk, ..DiskRecord::default() };
            PeerDirectory { peers, groups: vec![group.clone()] }.check_removed(&local_identity(), &hello, &disk_record).is_err()
        };
        for is_leaving in [false, true] {
            assert!(is_rejected(new_disk, old_disk, is_leaving));
            assert!(!is_rejected(old_disk, old_disk, is_leaving));
            assert_eq!(is_rejected(old_disk, 0, is_leaving), !is_leaving);
        }
    }

    #[test]
    fn unknown_peers_and_replaced_or_stale_disks_are_rejected() {
        let identity = local_identity();
        let peer = Peer { is_voter: true, ..Peer::new(11, "n2", "") };
        let known_entry = DiskRecord { incarnation: 5, boot_count: 3, nonce: 8, durable_log_end: 100 };
        let hello = Hello {
            cluster: 7,
            node: 11,
            to: 10,
            incarnation: 5,
            boot: 4,
            run: 9,
            log_end: Some(100),
            version: FRAMES_VERSION,
            ..Hello::default()
        };
        let check = |hello: &Hello, peer| check_hello(&identity, hello, peer).and_then(|peer| check_disk(hello, peer, &[], &known_entry));
        assert_eq!(check(&hello, Some(&peer)), Ok(()));
        assert!(check(&Hello { boot: 3, run: 8, ..hello.clone() }, Some(&peer)).is_ok(), "the same run may reconnect");
        let observer = Peer { is_voter: false, ..peer.clone() };
        assert!(check(&Hello { incarnation: 6, ..hello.clone() }, Some(&observer)).is_ok(), "a non-voter has no promises to lose");
        let listed_peer = Peer { incarnation: 6, ..peer.clone() };
        assert!(check(&Hello { incarnation: 6, ..hello.clone() }, Some(&listed_peer)).is_ok(), "the configuration takes precedence");
        let rejected_cases = [
            (Hello { cluster: 8, ..hello.clone() }, Some(&peer), "cluster"),
            (Hello { node: 12, ..hello.clone() }, None, "not a peer"),
            (Hello { to: 12, ..hello.clone() }, Some(&peer), "addresses"),
            (Hello { version: 0, ..hello.clone() }, Some(&peer), "version"),
            (Hello { incarnation: 6, ..hello.clone() }, Some(&peer), "another disk"),
            (Hello { boot: 2, ..hello.clone() }, Some(&peer), "an old copy"),
            (Hello { boot: 3, ..hello.clone() }, Some(&peer), "an old copy"),
            (Hello { log_end: Some(99), ..hello.clone() }, Some(&observer), "an old copy"),
        ];
        for (hello, peer, reason) in rejected_cases {
            let HelloRejection { kind, reason: message } = check(&hello, peer).expect_err(reason);
            assert!(message.contains(reason), "{message}");
            assert_eq!(RejectionKind::from_code(&kind.code()), kind);
        }
        assert_eq!(
            attributes::sanitize("", &["http://a:1".into(), "\u{1b}[31m".into(), "x".repeat(300)], [].into_iter()).client_urls,
            ["http://a:1"]
        );
    }
}
