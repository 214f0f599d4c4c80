//! The configuration of one epoch: members, weights, quorums and strategy.

use concur_core::{Epoch, Malformed, QuorumRule, QuorumSystem, REPLICAS_MAX, Reader, ReplicaId, ReplicaSet, Strategy, Wire, wire_enum};

/// The longest name, address, region or strategy, in bytes.
pub(crate) const TEXT_BYTES_MAX: usize = 1024;
/// No epoch or term reaches this number; an encoding with a higher one is malformed.
const COUNTED_MAX: u64 = 1 << 62;
/// A bit of the encoded `term_base` which says that a feature level follows. Programs that know no feature levels refuse such an encoding.
const LEVELLED: u64 = 1 << 62;
/// From [`IDENTITY_LEVEL`] on, a bit of the encoded `term_base` which says that ids follow. Without ids an older program can still decode
/// the configuration, and report its feature level.
const IDENTIFIED: u64 = 1 << 61;
/// How many removed members a configuration remembers.
const REMOVED_MAX: usize = 32;

/// The highest feature level that this program knows.
///
/// The level of a group says which commands, records and messages its members may use. It is part of the [`Configuration`] and rises by
/// itself once every member runs a program that knows the next level. Until then members with different programs decide together, and each
/// may return to the older program.
///
/// | level | since this level, members use |
/// | --- | --- |
/// | 0 | what programs without feature levels know |
/// | 1 | group time, which only decided entries move; leases and sessions expire by it |
/// | 2 | batches that name what they follow; configurations that say what an operator asked for and when the history began |
/// | 3 | engines that pack their entries into blocks, and stored indexes |
/// | 4 | stored ids of the cluster and of added members; shared terms; ticks that adapt to the latency; short replies in sessions |
pub const FEATURE_LEVEL: u32 = 4;
/// The first feature level at which a configuration stores the ids of the cluster and of added members, and lists removed members.
pub const IDENTITY_LEVEL: u32 = 4;

/// The level from which a member's engine may use its second format.
pub const PACKED_LEVEL: u32 = 3;

/// The first feature level at which a configuration says what an operator asked for.
pub const ASKED_LEVEL: u32 = 2;

/// The members of one epoch of a group, and the strategy by which they decide.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Configuration {
    /// The epoch.
    pub epoch: Epoch,
    /// The protocol's name in the registry.
    pub strategy: String,
    /// The members, by number.
    pub members: Vec<Member>,
    /// The quorum sizes that the user chose, for phase 1, phase 2 and a fast round. `None` means those of the strategy.
    pub counts: Option<(u64, u64, u64)>,
    /// The first leader, if the strategy has leaders and the last change named one.
    pub first: Option<ReplicaId>,
    /// At least as high as every term of earlier epochs that the last proposer of a reconfiguration entry knew. Clients see term numbers on
    /// top of it, so that they never fall.
    pub term_base: u64,
    /// The number given last. A number is reused as late as possible, so that a new member is not taken for one that just left.
    pub last_id: u64,
    /// The feature level of the group, see [`FEATURE_LEVEL`]. It never falls.
    pub level: u32,
    /// The last epoch that began because an operator asked for a change; 0 if only the members themselves began any. Known from
    /// [`ASKED_LEVEL`] on.
    pub asked: Epoch,
    /// Whether an operator chose the first leader, which then leads whomever the members prefer. Known from [`ASKED_LEVEL`] on.
    pub chosen: bool,
    /// The epoch in which the group's present history began: 0, or later if its state was restored or went on without a quorum. Known from
    /// [`ASKED_LEVEL`] on.
    pub history: Epoch,
    /// The cluster id that clients see. 0 in a cluster that was founded below [`IDENTITY_LEVEL`], whose id follows from its members' names.
    pub cluster_id: u64,
    /// The name and [`uid`](Member::uid) of the members that were removed last, oldest first. Known from [`IDENTITY_LEVEL`] on.
    pub removed: Vec<(String, u64)>,
}

/// One member.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Member {
    /// Its number.
    pub id: ReplicaId,
    /// Its name, unique in the configuration.
    pub name: String,
    /// What it does.
    pub role: Role,
    /// The weight of its vote.
    pub weight: u64,
    /// The incarnation of the disk with which it may vote; 0 admits any. A lost or restored disk gets another incarnation and may not vote.
    pub incarnation: u64,
    /// The address for peers.
    pub peer: String,
    /// The address for clients, or empty.
    pub client: String,
    /// Its region, or empty.
    pub region: String,
    /// The member id that clients see; each addition gets a new one. 0 for a founder, and for a member that was added below
    /// [`IDENTITY_LEVEL`]: their ids follow from the cluster id and their names.
    pub uid: u64,
}

/// The role of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Role {
    /// Votes.
    #[default]
    Voter,
    /// Follows, serves reads and forwards writes; does not vote.
    Observer,
    /// Observes until it has caught up; then the group promotes it to a voter. It may replace another member.
    Promised {
        /// The member that leaves in the same change.
        replaces: Option<ReplicaId>,
    },
}

impl Role {
    /// Whether it votes.
    pub fn votes(self) -> bool {
        self == Self::Voter
    }

    /// The role in one word: `voter`, `observer`, `joining`.
    pub fn word(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::Observer => "observer",
            Self::Promised { .. } => "joining",
        }
    }
}

impl Configuration {
    /// The first configuration of a group: these voters, numbered as listed.
    pub fn genesis(strategy: &str, members: Vec<Member>) -> Self {
        let last_id = members.iter().map(|member| u64::from(member.id.0)).max().unwrap_or(0);
        Self { strategy: strategy.into(), members, last_id, level: FEATURE_LEVEL, ..Self::default() }
    }

    /// A configuration that only says who votes.
    pub fn of_voters(epoch: Epoch, strategy: &str, voters: ReplicaSet) -> Self {
        let member = |id: ReplicaId| Member { id, name: format!("n{}", id.0 + 1), weight: 1, ..Member::default() };
        Self { epoch, ..Self::genesis(strategy, voters.iter().map(member).collect()) }
    }

    /// Whether the group is still as `founding` founded it: nobody has asked for a change since. Other addresses, another leader and a higher
    /// feature level do not count as changes.
    pub fn is_founding(&self, founding: &Self) -> bool {
        let plain = |configuration: &Self| {
            let mut plain = configuration.clone();
            for Member { incarnation, peer, client, region, .. } in &mut plain.members {
                *incarnation = 0;
                [peer, client, region].into_iter().for_each(String::clear);
            }
            (plain.epoch, plain.first, plain.term_base, plain.level) = (Epoch(0), None, 0, 0);
            (plain.asked, plain.chosen, plain.history, plain.cluster_id) = (Epoch(0), false, Epoch(0), 0);
            plain
        };
        let asked = if self.level >= ASKED_LEVEL { self.asked.0 > 0 } else { self.epoch.0 > u64::from(self.level) };
        !asked && plain(self) == plain(founding)
    }

    /// This configuration with the addresses of `other`, which has the same members.
    #[must_use]
    pub fn reached_as(mut self, other: &Self) -> Self {
        for member in &mut self.members {
            if let Some(Member { peer, client, region, .. }) = other.named(&member.name).cloned() {
                (member.peer, member.client, member.region) = (peer, client, region);
            }
        }
        self
    }

    /// This configuration as clients get it, including clients that know no feature levels.
    #[must_use]
    pub fn for_clients(&self) -> Self {
        Self { level: 0, ..self.clone() }
    }

    /// Lists the members of `before` that this configuration lacks as [removed](Self::removed).
    pub fn record_removals(&mut self, before: &Self) {
        if before.level < IDENTITY_LEVEL {
            return;
        }
        let is_gone = |old: &&Member| self.named(&old.name).is_none_or(|member| member.uid != old.uid);
        let gone: Vec<_> = before.members.iter().filter(is_gone).map(|old| (old.name.clone(), old.uid)).collect();
        self.removed.extend(gone);
        self.removed.drain(..self.removed.len().saturating_sub(REMOVED_MAX));
    }

    /// The [`uid`](Member::uid) of a member that is added in this epoch.
    pub(crate) fn new_uid(&self, name: &str) -> u64 {
        if self.level < IDENTITY_LEVEL {
            return 0;
        }
        let bytes = name.bytes().chain(self.epoch.0.to_le_bytes()).chain(self.cluster_id.to_le_bytes());
        bytes.fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)).max(1)
    }

    /// The member with this number.
    pub fn member(&self, id: ReplicaId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// The member with this name.
    pub fn named(&self, name: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.name == name)
    }

    /// All members.
    pub fn everyone(&self) -> ReplicaSet {
        self.members.iter().map(|member| member.id).collect()
    }

    /// The members that vote.
    pub fn voters(&self) -> ReplicaSet {
        self.members.iter().filter(|member| member.role.votes()).map(|member| member.id).collect()
    }

    /// Whether `id` may vote with this incarnation of its disk. A disk with another incarnation has lost the votes that the member gave.
    pub fn may_vote(&self, id: ReplicaId, incarnation: u64) -> bool {
        let may = |member: &Member| member.role.votes() && (member.incarnation == 0 || member.incarnation == incarnation);
        self.member(id).is_some_and(may)
    }

    /// The quorums of its voters: those that the user chose; weighted ones if the weights differ; otherwise the strategy's own.
    pub fn quorums(&self, strategy: &Strategy) -> QuorumSystem {
        let voters = self.voters();
        if let Some((prepare, accept, fast)) = self.counts {
            let [prepare, accept, fast] = [prepare, accept, fast].map(|count| usize::try_from(count).unwrap_or(usize::MAX));
            return QuorumSystem { voters, rule: QuorumRule::Counts { prepare, accept, fast } };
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
        self.differ_in_weight(Role::votes)
    }

    /// Whether the weights differ once every promised member votes.
    pub(crate) fn will_be_weighted(&self) -> bool {
        self.differ_in_weight(|role| role != Role::Observer)
    }

    fn differ_in_weight(&self, counts: impl Fn(Role) -> bool) -> bool {
        let mut members = self.members.iter().filter(|member| counts(member.role));
        let first = members.next().map_or(1, |member| member.weight);
        members.any(|member| member.weight != first)
    }
}

impl Wire for Configuration {
    fn put(&self, out: &mut Vec<u8>) {
        let Self { epoch, strategy, members, counts, first, term_base, last_id, level, asked, chosen, history, cluster_id, removed } = self;
        let has_ids = *level >= IDENTITY_LEVEL && (*cluster_id != 0 || !removed.is_empty() || members.iter().any(|member| member.uid != 0));
        epoch.put(out);
        strategy.put(out);
        members.put(out);
        counts.put(out);
        first.put(out);
        (term_base | if *level == 0 { 0 } else { LEVELLED } | if has_ids { IDENTIFIED } else { 0 }).put(out);
        last_id.put(out);
        if *level > 0 {
            level.put(out);
        }
        if *level >= ASKED_LEVEL {
            asked.put(out);
            chosen.put(out);
            history.put(out);
        }
        if has_ids {
            cluster_id.put(out);
            members.iter().for_each(|member| member.uid.put(out));
            removed.put(out);
        }
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let mut this = Self {
            epoch: Wire::get(r)?,
            strategy: Wire::get(r)?,
            members: Wire::get(r)?,
            counts: Wire::get(r)?,
            first: Wire::get(r)?,
            term_base: Wire::get(r)?,
            last_id: Wire::get(r)?,
            ..Self::default()
        };
        if this.term_base & LEVELLED != 0 {
            this.term_base &= !LEVELLED;
            this.level = Some(Wire::get(r)?).filter(|level| *level > 0).ok_or(Malformed { what: "feature level" })?;
        }
        if this.level >= ASKED_LEVEL {
            (this.asked, this.chosen, this.history) = (Wire::get(r)?, Wire::get(r)?, Wire::get(r)?);
        }
        if this.level >= IDENTITY_LEVEL && this.term_base & IDENTIFIED != 0 {
            this.term_base &= !IDENTIFIED;
            this.cluster_id = Wire::get(r)?;
            for member in &mut this.members {
                member.uid = Wire::get(r)?;
            }
            this.removed = Wire::get(r)?;
        }
        let short = |text: &String| text.len() <= TEXT_BYTES_MAX;
        let is_sound = |m: &Member| [&m.name, &m.peer, &m.client, &m.region].into_iter().all(short);
        let counted = this.epoch.0.max(this.term_base) < COUNTED_MAX;
        let sound = counted && this.members.is_sorted_by(|a, b| a.id < b.id) && this.members.iter().all(is_sound) && short(&this.strategy);
        if sound && this.removed.len() <= REMOVED_MAX && this.removed.iter().all(|(name, _)| short(name)) {
            Ok(this)
        } else {
            Err(Malformed { what: "configuration" })
        }
    }
}

// The configuration encodes `uid`, after everything that older programs read.
impl Wire for Member {
    fn put(&self, out: &mut Vec<u8>) {
        self.id.put(out);
        self.name.put(out);
        (self.role, self.weight, self.incarnation).put(out);
        [&self.peer, &self.client, &self.region].into_iter().for_each(|text| text.put(out));
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let ((id, name), (role, weight, incarnation), (peer, client, region)) = Wire::get(r)?;
        Ok(Self { id, name, role, weight, incarnation, peer, client, region, uid: 0 })
    }
}

wire_enum!(Role { 0 => Voter, 1 => Observer, 2 => Promised { replaces } });
