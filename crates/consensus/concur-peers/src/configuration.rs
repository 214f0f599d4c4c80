//! The configuration of one epoch: members, weights, quorums and strategy.

use crate::first_strategies::DIRECTORY_STRATEGY;
use concur_base::{Epoch, Malformed, QuorumRule, QuorumSystem, REPLICAS_MAX, Reader, ReplicaId, ReplicaSet, Strategy, Wire, wire_enum};

/// The longest name, address, region or strategy, in bytes.
pub(crate) const TEXT_BYTES_MAX: usize = 1024;
/// The exclusive limit of epochs and terms; an encoding that reaches it is malformed.
const COUNTER_MAX: u64 = 1 << 62;
/// A flag in the encoded `term_base`: a feature level follows. Releases without feature levels reject such an encoding.
const HAS_LEVEL_FLAG: u64 = 1 << 62;
/// From [`IDENTITY_LEVEL`] on, a flag in the encoded `term_base`: ids follow. Without ids, an older release can still decode the
/// configuration and report its feature level.
const HAS_IDS_FLAG: u64 = 1 << 61;
/// From [`REGION_QUORUM_LEVEL`] on, a flag in the encoded `term_base`: quorums are counted by region.
const BY_REGION_FLAG: u64 = 1 << 60;
/// From [`DIRECTORY_LEVEL`] on, a flag in the encoded `term_base`: the directory's founders and the allowed regions follow.
const HAS_PLACEMENT_FLAG: u64 = 1 << 59;
/// From [`DIRECTORY_LEVEL`] on, a flag in the encoded `term_base`: the rule for regions was lifted.
const RULE_LIFTED_FLAG: u64 = 1 << 58;
/// From [`KIND_LEVEL`] on, a flag in the encoded `term_base`: the group's kind follows.
const HAS_KIND_FLAG: u64 = 1 << 57;
/// From [`RESTORE_LEVEL`] on, a flag in the encoded `term_base`: the history began in a provisional epoch, and its state follows.
const PROVISIONAL_FLAG: u64 = 1 << 56;
/// From [`TIE_BREAK_LEVEL`] on, a flag in the encoded `term_base`: the arbiter follows.
const HAS_ARBITER_FLAG: u64 = 1 << 55;
/// From [`LOCAL_READS_LEVEL`] on, a flag in the encoded `term_base`: the length of read leases follows.
const HAS_LOCAL_READS_FLAG: u64 = 1 << 54;
/// The maximum number of founders of the directory.
pub(crate) const FOUNDERS_MAX: usize = 5;
/// The maximum number of removed members that a configuration records.
const REMOVED_MAX: usize = 32;

/// The highest feature level that this release supports.
///
/// A group's level determines which commands, records and messages its members may use. It is part of the [`Configuration`], and rises
/// automatically once every member runs a release that supports the next level. Until then, members with different releases interoperate,
/// and each can be rolled back.
///
/// | level | features added |
/// | --- | --- |
/// | 0 | the features of releases that predate feature levels |
/// | 1 | group time, which only committed entries advance; leases and sessions expire by it |
/// | 2 | batches that name their predecessors; configurations that record operator changes and the start of the history |
/// | 3 | engines that pack their entries into blocks, and stored indexes |
/// | 4 | stored ids of the cluster and of added members; shared terms; time ticks that adapt to the latency; short replies in sessions; erasure of keys; quorums by region, and changes of quorums; confirmations; thrifty fan-out; strategies beyond the first six; reports of congestion and speed; relays; the directory, allowed regions and demotions; trees |
/// | 5 | limits on the replies that sessions retain; online recovery and restore of namespaces; comparison of digests; node lists; erasure in trees; operators; transactions across namespaces |
/// | 6 | provisional epochs; the gaps of restores; quorum reads under a leader, and direct votes; snapshot locks, turns and guards; moved shards; typed machines' callers, key orders and check of stored options; sleep; sparse ticks; strict access; engine format 3 |
/// | 7 | preferred voters of the primary namespace; swaps of a voter and an observer; conditional requests to the directory; large parts and TTLs; erasures with a deadline; receipts in restore gaps |
/// | 8 | zones and their regions; placement by geography; tie-breaks between two regions; local reads |
/// | 9 | dates that one wrong clock cannot advance; closed clusters and open namespaces; timeouts by a group's own distances; announced stops; the timelines of stores, with erasures that spare other history, operators as authors, and guards by revision |
///
/// Levels up to 8 are released, so their features are final. New replicated behaviour belongs to level 9.
pub const FEATURE_LEVEL: u32 = 9;

/// The first feature level of release 0.2.0, whose commands replace those with an unsafe meaning.
pub const SAFE_DEFAULTS_LEVEL: u32 = 9;

/// The first feature level at which the directory records the regions of zones, and a namespace may ask to survive a zone.
pub const GEOGRAPHY_LEVEL: u32 = 8;

/// The first feature level at which a configuration may name an [arbiter](Configuration::arbiter), and the directory breaks ties.
pub const TIE_BREAK_LEVEL: u32 = 8;

/// The first feature level at which a group may serve [local reads](Configuration::local_reads_ms).
pub const LOCAL_READS_LEVEL: u32 = 8;

/// The longest lease of [local reads](Configuration::local_reads_ms). Every write waits longer than the lease, including those that
/// keep a client's lock alive, so the limit keeps writes well within such deadlines.
pub const LOCAL_READS_MS_MAX: u64 = 500;

/// The first feature level at which a configuration file can be applied to a running cluster. The directory then records preferred voters
/// and checks the conditions of requests, and a group can swap a voter for an observer in one epoch.
pub const APPLY_LEVEL: u32 = 7;

/// The first feature level at which a configuration stores the ids of the cluster and of added members, and lists removed members.
pub const IDENTITY_LEVEL: u32 = 4;

/// The first feature level at which stores take part in transactions across namespaces, and commands may wait for locks.
pub const TRANSACTION_LEVEL: u32 = 5;

/// The first feature level at which an epoch may be provisional, and the directory records what a restore has not brought back.
pub const RESTORE_LEVEL: u32 = 6;

/// The first feature level at which protocols may use [`Shortcuts`](concur_base::Shortcuts), and every member knows the strategies with
/// direct votes.
pub const SHORTCUT_LEVEL: u32 = 6;

/// The first feature level at which quorums may be counted by region, and may be changed.
pub const REGION_QUORUM_LEVEL: u32 = 4;

/// The first feature level at which a group may found the directory, record its allowed regions, and demote a voter.
pub const DIRECTORY_LEVEL: u32 = 4;

/// The first feature level at which a group may be of another [kind](Configuration::kind) than its nodes' default.
pub const KIND_LEVEL: u32 = 4;

/// The first feature level at which a member's engine may use the packed format.
pub const PACKED_FORMAT_LEVEL: u32 = 3;

/// The first feature level at which a configuration records operator-requested changes.
pub const OPERATOR_CHANGE_LEVEL: u32 = 2;

/// The members and the strategy of one epoch of a group.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct Configuration {
    /// The epoch.
    pub epoch: Epoch,
    /// The protocol's name in the registry.
    pub strategy: String,
    /// The members, sorted by id.
    pub members: Vec<Member>,
    /// Custom quorum sizes for phase 1, phase 2 and a fast round. `None` selects the strategy's defaults.
    pub counts: Option<(u64, u64, u64)>,
    /// Whether a quorum is a majority of the regions, with a majority of the voters in each. Needs [`REGION_QUORUM_LEVEL`].
    pub quorums_by_region: bool,
    /// The first leader, if the strategy has leaders and the last change named one.
    pub first: Option<ReplicaId>,
    /// An upper bound of the earlier epochs' terms, as known to the proposer of the last reconfiguration entry. The terms that clients see
    /// are offset by it, so that they never decrease.
    pub term_base: u64,
    /// The most recently assigned replica id. Ids are reused as late as possible, so that a new member is not mistaken for a member that
    /// just left.
    pub last_id: u64,
    /// The group's feature level; see [`FEATURE_LEVEL`]. It never decreases.
    pub level: u32,
    /// The last epoch started by an operator's change; 0 if all changes were automatic. Recorded from [`OPERATOR_CHANGE_LEVEL`] on.
    pub asked: Epoch,
    /// Whether an operator chose the first leader, which overrides the leader preferences. Recorded from [`OPERATOR_CHANGE_LEVEL`] on.
    pub chosen: bool,
    /// The epoch in which the group's current history began: 0, or later if the state was restored or force-recovered after quorum loss.
    /// Recorded from [`OPERATOR_CHANGE_LEVEL`] on.
    pub history: Epoch,
    /// Whether the group was restored or recovered offline, and applies no command until it has taken a later epoch from the clock.
    #[cfg_attr(feature = "serde", serde(skip))]
    pub is_provisional: bool,
    /// The epoch that followed the last provisional one, or 0.
    #[cfg_attr(feature = "serde", serde(skip))]
    pub confirmed_epoch: Epoch,
    /// The cluster id that clients see. 0 in a cluster bootstrapped below [`IDENTITY_LEVEL`], whose id is derived from its members' names.
    pub cluster_id: u64,
    /// The name and [id](Member::member_id) of the most recently removed members, oldest first. Recorded from [`IDENTITY_LEVEL`] on.
    #[cfg_attr(feature = "serde", serde(rename = "removed"))]
    pub removed_members: Vec<(String, u64)>,
    /// In the group that has founded the cluster's directory: the directory's first voters. Needs [`DIRECTORY_LEVEL`].
    #[cfg_attr(feature = "serde", serde(skip))]
    pub directory_founders: Vec<Member>,
    /// The regions in which its members may be; `None` allows any. Needs [`DIRECTORY_LEVEL`].
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "Option::is_none"))]
    pub allowed_regions: Option<Vec<String>>,
    /// Whether a change has allowed any region, which overrides the rule in the nodes' configuration files. Needs [`DIRECTORY_LEVEL`].
    #[cfg_attr(feature = "serde", serde(skip))]
    pub is_region_rule_lifted: bool,
    /// The kind of the group's state machine, such as `tree`; empty for the nodes' default. It never changes. Needs [`KIND_LEVEL`].
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "String::is_empty"))]
    pub kind: String,
    /// The history of the directory that may break a tie between two pairs of this epoch's voters. Needs [`TIE_BREAK_LEVEL`].
    #[cfg_attr(feature = "serde", serde(skip))]
    pub arbiter: Option<Epoch>,
    /// How long a member may serve strong reads from a read barrier that it has obtained; `None` if each read needs its own barrier.
    /// Every member then delays its decisions for longer than that. Needs [`LOCAL_READS_LEVEL`].
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "Option::is_none"))]
    pub local_reads_ms: Option<u64>,
}

/// One member.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct Member {
    /// Its replica id.
    pub id: ReplicaId,
    /// Its name, unique in the configuration.
    pub name: String,
    /// Its role.
    pub role: Role,
    /// The weight of its vote.
    pub weight: u64,
    /// The incarnation (disk id) with which it may vote; 0 allows any. A lost or restored disk gets a new incarnation and may not vote.
    pub incarnation: u64,
    /// The address for peers.
    pub peer: String,
    /// The address for clients, or empty.
    pub client: String,
    /// Its region, or empty.
    pub region: String,
    /// The member id that clients see; each addition gets a new one. 0 for an initial member, and for a member added below
    /// [`IDENTITY_LEVEL`]: their ids are derived from the cluster id and their names.
    #[cfg_attr(feature = "serde", serde(rename = "uid"))]
    pub member_id: u64,
}

/// The role of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Role {
    /// Votes.
    #[default]
    Voter,
    /// Follows, serves reads and forwards writes; does not vote.
    Observer,
    /// A learner: an observer that the group promotes to a voter once it has caught up. It may replace another member.
    Promised {
        /// The member that the promotion removes.
        replaces: Option<ReplicaId>,
    },
}

impl Role {
    /// Whether it votes.
    pub fn votes(self) -> bool {
        self == Self::Voter
    }

    /// The role's name: `voter`, `observer` or `joining`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::Observer => "observer",
            Self::Promised { .. } => "joining",
        }
    }
}

/// A role is serialised as its [name](Role::name).
#[cfg(feature = "serde")]
impl serde::Serialize for Role {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl Configuration {
    /// The initial configuration of a group with these members.
    pub fn initial(strategy: &str, members: Vec<Member>) -> Self {
        let last_id = members.iter().map(|member| u64::from(member.id.0)).max().unwrap_or(0);
        Self { strategy: strategy.into(), members, last_id, level: FEATURE_LEVEL, ..Self::default() }
    }

    /// A minimal configuration that contains only these voters.
    pub fn of_voters(epoch: Epoch, strategy: &str, voters: ReplicaSet) -> Self {
        let member = |id: ReplicaId| Member { id, name: format!("n{}", id.0 + 1), weight: 1, ..Member::default() };
        Self { epoch, ..Self::initial(strategy, voters.iter().map(member).collect()) }
    }

    /// Whether the group still has its `initial` configuration, because no operator has requested a change. Different addresses, a
    /// different leader, a higher feature level and the recorded regions do not count as changes.
    pub fn is_initial(&self, initial: &Self) -> bool {
        let normalised = |configuration: &Self| {
            let mut normalised = configuration.clone();
            for Member { incarnation, peer, client, region, .. } in &mut normalised.members {
                *incarnation = 0;
                [peer, client, region].into_iter().for_each(String::clear);
            }
            (normalised.epoch, normalised.first, normalised.term_base, normalised.level) = (Epoch(0), None, 0, 0);
            (normalised.asked, normalised.chosen, normalised.history, normalised.cluster_id) = (Epoch(0), false, Epoch(0), 0);
            (normalised.allowed_regions, normalised.confirmed_epoch) = (None, Epoch(0));
            normalised
        };
        let has_operator_change = if self.level >= OPERATOR_CHANGE_LEVEL { self.asked.0 > 0 } else { self.epoch.0 > u64::from(self.level) };
        !has_operator_change && normalised(self) == normalised(initial)
    }

    /// This configuration with the addresses of `other`, which has the same members.
    #[must_use]
    pub fn with_addresses_of(mut self, other: &Self) -> Self {
        for member in &mut self.members {
            if let Some(Member { peer, client, region, .. }) = other.member_by_name(&member.name).cloned() {
                (member.peer, member.client) = (peer, client);
                // All members must agree on the regions that define quorums, and on those that are subject to a rule.
                if !self.quorums_by_region && self.allowed_regions.is_none() {
                    member.region = region;
                }
            }
        }
        self
    }

    /// This configuration in the form sent to clients, which may predate feature levels.
    #[must_use]
    pub fn for_clients(&self) -> Self {
        Self { level: 0, ..self.clone() }
    }

    /// Lists the members of `previous` that this configuration lacks as [removed](Self::removed_members).
    pub fn record_removals(&mut self, previous: &Self) {
        if previous.level < IDENTITY_LEVEL {
            return;
        }
        let is_removed = |previous_member: &&Member| {
            self.member_by_name(&previous_member.name).is_none_or(|member| member.member_id != previous_member.member_id)
        };
        let removed_members: Vec<_> = previous
            .members
            .iter()
            .filter(is_removed)
            .map(|previous_member| (previous_member.name.clone(), previous_member.member_id))
            .collect();
        self.removed_members.extend(removed_members);
        self.removed_members.drain(..self.removed_members.len().saturating_sub(REMOVED_MAX));
    }

    /// The [member id](Member::member_id) of a member that is added in this epoch.
    pub(crate) fn new_member_id(&self, name: &str) -> u64 {
        if self.level < IDENTITY_LEVEL {
            return 0;
        }
        let bytes = name.bytes().chain(self.epoch.0.to_le_bytes()).chain(self.cluster_id.to_le_bytes());
        concur_base::helpers::fnv1a(bytes).max(1)
    }

    /// The first configuration of the directory, if this group has founded it.
    pub fn founded_directory(&self) -> Option<Self> {
        let is_founded = !self.directory_founders.is_empty();
        is_founded.then(|| Self {
            level: DIRECTORY_LEVEL,
            cluster_id: self.cluster_id,
            ..Self::initial(DIRECTORY_STRATEGY, self.directory_founders.clone())
        })
    }

    /// The member with this id.
    pub fn member(&self, id: ReplicaId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// The member with this name.
    pub fn member_by_name(&self, name: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.name == name)
    }

    /// The replica ids of all members.
    pub fn replica_ids(&self) -> ReplicaSet {
        self.members.iter().map(|member| member.id).collect()
    }

    /// The replica ids of the voters.
    pub fn voters(&self) -> ReplicaSet {
        self.members.iter().filter(|member| member.role.votes()).map(|member| member.id).collect()
    }

    /// Whether `id` may vote with this disk incarnation. A disk with another incarnation has lost the member's earlier votes.
    pub fn may_vote(&self, id: ReplicaId, incarnation: u64) -> bool {
        let is_eligible = |member: &Member| member.role.votes() && (member.incarnation == 0 || member.incarnation == incarnation);
        self.member(id).is_some_and(is_eligible)
    }

    /// The quorum system of the voters: the custom sizes or quorums by region if set, weighted quorums if the weights differ, and
    /// otherwise the strategy's default.
    pub fn quorums(&self, strategy: &Strategy) -> QuorumSystem {
        let voters = self.voters();
        if let Some((prepare, accept, fast)) = self.counts {
            let [prepare, accept, fast] = [prepare, accept, fast].map(|count| usize::try_from(count).unwrap_or(usize::MAX));
            return QuorumSystem { voters, rule: QuorumRule::Counts { prepare, accept, fast } };
        }
        if self.quorums_by_region {
            let regions = self.members.iter().filter(|member| member.role.votes()).map(|member| (member.id, member.region.as_str()));
            return QuorumSystem { voters, rule: QuorumRule::by_region(regions) };
        }
        if !self.is_weighted() {
            return (strategy.quorums)(voters);
        }
        let mut weights = vec![0; REPLICAS_MAX];
        for member in self.members.iter().filter(|member| member.role.votes()) {
            weights[usize::from(member.id.0)] = member.weight;
        }
        QuorumSystem { voters, rule: QuorumRule::Weighted { weights } }
    }

    /// Whether the voters' weights differ.
    pub fn is_weighted(&self) -> bool {
        self.weights_differ(Role::votes)
    }

    /// Whether the voters' weights will differ after all pending promotions.
    pub(crate) fn will_be_weighted(&self) -> bool {
        self.weights_differ(|role| role != Role::Observer)
    }

    fn weights_differ(&self, is_counted: impl Fn(Role) -> bool) -> bool {
        let mut members = self.members.iter().filter(|member| is_counted(member.role));
        let first_weight = members.next().map_or(1, |member| member.weight);
        members.any(|member| member.weight != first_weight)
    }
}

impl Wire for Configuration {
    fn put(&self, out: &mut Vec<u8>) {
        let Self {
            epoch,
            strategy,
            members,
            counts,
            quorums_by_region,
            first,
            term_base,
            last_id,
            level,
            asked,
            chosen,
            history,
            is_provisional,
            confirmed_epoch,
            cluster_id,
            removed_members,
            directory_founders,
            allowed_regions,
            is_region_rule_lifted,
            kind,
            arbiter,
            local_reads_ms,
        } = self;
        let arbiter = arbiter.filter(|_| *level >= TIE_BREAK_LEVEL);
        let local_reads_ms = local_reads_ms.filter(|_| *level >= LOCAL_READS_LEVEL);
        let has_kind = *level >= KIND_LEVEL && !kind.is_empty();
        let has_ids = *level >= IDENTITY_LEVEL
            && (*cluster_id != 0 || !removed_members.is_empty() || members.iter().any(|member| member.member_id != 0));
        epoch.put(out);
        strategy.put(out);
        members.put(out);
        counts.put(out);
        first.put(out);
        let is_by_region = *quorums_by_region && *level >= REGION_QUORUM_LEVEL;
        let has_placement = *level >= DIRECTORY_LEVEL && (!directory_founders.is_empty() || allowed_regions.is_some());
        let was_provisional = *level >= RESTORE_LEVEL && (*is_provisional || confirmed_epoch.0 > 0);
        let flags = [
            (*level > 0, HAS_LEVEL_FLAG),
            (has_ids, HAS_IDS_FLAG),
            (is_by_region, BY_REGION_FLAG),
            (has_placement, HAS_PLACEMENT_FLAG),
            (*is_region_rule_lifted && *level >= DIRECTORY_LEVEL, RULE_LIFTED_FLAG),
            (has_kind, HAS_KIND_FLAG),
            (was_provisional, PROVISIONAL_FLAG),
            (arbiter.is_some(), HAS_ARBITER_FLAG),
            (local_reads_ms.is_some(), HAS_LOCAL_READS_FLAG),
        ];
        flags.into_iter().filter(|(is_set, _)| *is_set).fold(*term_base, |field, (_, flag)| field | flag).put(out);
        last_id.put(out);
        if *level > 0 {
            level.put(out);
        }
        if *level >= OPERATOR_CHANGE_LEVEL {
            asked.put(out);
            chosen.put(out);
            history.put(out);
        }
        if has_ids {
            cluster_id.put(out);
            members.iter().for_each(|member| member.member_id.put(out));
            removed_members.put(out);
        }
        if has_placement {
            directory_founders.put(out);
            allowed_regions.put(out);
        }
        if has_kind {
            kind.put(out);
        }
        if was_provisional {
            (*is_provisional, *confirmed_epoch).put(out);
        }
        if let Some(arbiter) = arbiter {
            arbiter.put(out);
        }
        if let Some(lease_ms) = local_reads_ms {
            lease_ms.put(out);
        }
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let mut configuration = Self {
            epoch: Wire::get(r)?,
            strategy: Wire::get(r)?,
            members: Wire::get(r)?,
            counts: Wire::get(r)?,
            first: Wire::get(r)?,
            term_base: Wire::get(r)?,
            last_id: Wire::get(r)?,
            ..Self::default()
        };
        if configuration.term_base & HAS_LEVEL_FLAG != 0 {
            configuration.term_base &= !HAS_LEVEL_FLAG;
            configuration.level = Some(Wire::get(r)?).filter(|level| *level > 0).ok_or(Malformed { what: "feature level" })?;
        }
        if configuration.level >= OPERATOR_CHANGE_LEVEL {
            (configuration.asked, configuration.chosen, configuration.history) = (Wire::get(r)?, Wire::get(r)?, Wire::get(r)?);
        }
        if configuration.level >= IDENTITY_LEVEL && configuration.term_base & HAS_IDS_FLAG != 0 {
            configuration.term_base &= !HAS_IDS_FLAG;
            configuration.cluster_id = Wire::get(r)?;
            for member in &mut configuration.members {
                member.member_id = Wire::get(r)?;
            }
            configuration.removed_members = Wire::get(r)?;
        }
        if configuration.level >= REGION_QUORUM_LEVEL {
            configuration.quorums_by_region = configuration.term_base & BY_REGION_FLAG != 0;
            configuration.term_base &= !BY_REGION_FLAG;
        }
        if configuration.level >= DIRECTORY_LEVEL {
            configuration.is_region_rule_lifted = configuration.term_base & RULE_LIFTED_FLAG != 0;
            configuration.term_base &= !RULE_LIFTED_FLAG;
        }
        if configuration.level >= DIRECTORY_LEVEL && configuration.term_base & HAS_PLACEMENT_FLAG != 0 {
            configuration.term_base &= !HAS_PLACEMENT_FLAG;
            (configuration.directory_founders, configuration.allowed_regions) = Wire::get(r)?;
        }
        if configuration.level >= KIND_LEVEL && configuration.term_base & HAS_KIND_FLAG != 0 {
            configuration.term_base &= !HAS_KIND_FLAG;
            configuration.kind = Some(String::get(r)?).filter(|kind| !kind.is_empty()).ok_or(Malformed { what: "kind" })?;
        }
        if configuration.level >= RESTORE_LEVEL && configuration.term_base & PROVISIONAL_FLAG != 0 {
            configuration.term_base &= !PROVISIONAL_FLAG;
            (configuration.is_provisional, configuration.confirmed_epoch) = Wire::get(r)?;
        }
        if configuration.level >= TIE_BREAK_LEVEL && configuration.term_base & HAS_ARBITER_FLAG != 0 {
            configuration.term_base &= !HAS_ARBITER_FLAG;
            configuration.arbiter = Some(Wire::get(r)?);
        }
        if configuration.level >= LOCAL_READS_LEVEL && configuration.term_base & HAS_LOCAL_READS_FLAG != 0 {
            configuration.term_base &= !HAS_LOCAL_READS_FLAG;
            let lease_ms = u64::get(r)?;
            if !(1..=LOCAL_READS_MS_MAX).contains(&lease_ms) {
                return Err(Malformed { what: "lease of local reads" });
            }
            configuration.local_reads_ms = Some(lease_ms);
        }
        let is_short = |text: &String| text.len() <= TEXT_BYTES_MAX;
        let is_valid_member = |m: &Member| [&m.name, &m.peer, &m.client, &m.region].into_iter().all(is_short);
        let counters_in_range = configuration.epoch.0.max(configuration.term_base) < COUNTER_MAX;
        let is_valid = counters_in_range
            && configuration.members.is_sorted_by(|a, b| a.id < b.id)
            && configuration.directory_founders.is_sorted_by(|a, b| a.id < b.id)
            && configuration.members.iter().chain(&configuration.directory_founders).all(is_valid_member)
            && configuration.allowed_regions.iter().flatten().all(is_short)
            && is_short(&configuration.strategy)
            && is_short(&configuration.kind);
        if is_valid
            && configuration.removed_members.len() <= REMOVED_MAX
            && configuration.removed_members.iter().all(|(name, _)| is_short(name))
        {
            Ok(configuration)
        } else {
            Err(Malformed { what: "configuration" })
        }
    }
}

// `Configuration` encodes `member_id` separately, after all fields that older releases read.
impl Wire for Member {
    fn put(&self, out: &mut Vec<u8>) {
        self.id.put(out);
        self.name.put(out);
        (self.role, self.weight, self.incarnation).put(out);
        [&self.peer, &self.client, &self.region].into_iter().for_each(|text| text.put(out));
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let ((id, name), (role, weight, incarnation), (peer, client, region)) = Wire::get(r)?;
        Ok(Self { id, name, role, weight, incarnation, peer, client, region, member_id: 0 })
    }
}

wire_enum!(Role { 0 => Voter, 1 => Observer, 2 => Promised { replaces } });
