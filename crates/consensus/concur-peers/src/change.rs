//! Configuration changes, and the errors that reject them.

use crate::configuration::{
    APPLY_LEVEL, DIRECTORY_LEVEL, FOUNDERS_MAX, LOCAL_READS_LEVEL, LOCAL_READS_MS_MAX, OPERATOR_CHANGE_LEVEL, REGION_QUORUM_LEVEL,
    SHORTCUT_LEVEL, TEXT_BYTES_MAX, TIE_BREAK_LEVEL,
};
use crate::first_strategies::{FIRST_STRATEGIES, LATER_STRATEGY_LEVEL};
use crate::residency::EXCLUSION_PREFIX;
use crate::{Configuration, Member, Role};
use concur_base::{Epoch, Phase, REPLICAS_MAX, Remedy, ReplicaId, ReplicaSet, Strategy, wire_enum, wire_struct};

/// A change from one configuration to the next.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Change {
    /// A member joins as an observer. If it `votes`, the group promotes it to a voter as soon as it has caught up.
    Add {
        /// The new member.
        newcomer: Newcomer,
        /// Whether to promote it to a voter.
        votes: bool,
    },
    /// Removes a member.
    Remove {
        /// The member.
        id: ReplicaId,
    },
    /// An observer becomes a voter, with this incarnation of its disk.
    Promote {
        /// The observer.
        id: ReplicaId,
        /// The incarnation of its disk, which the observer reports to the members that it follows.
        incarnation: u64,
    },
    /// Demotes a voter to an observer. The group promotes it again once it has caught up, with any disk incarnation. This rebuilds a voter
    /// that lost its disk, and stops an absent voter from blocking log truncation.
    Rebuild {
        /// The voter.
        id: ReplicaId,
    },
    /// Adds a member that replaces another as soon as it has caught up.
    Replace {
        /// The member to replace.
        id: ReplicaId,
        /// The new member.
        newcomer: Newcomer,
    },
    /// Changes the weight of a member's vote.
    Weigh {
        /// The member.
        id: ReplicaId,
        /// The weight.
        weight: u64,
    },
    /// Transfers leadership: this voter is the first leader of the next epoch.
    Lead {
        /// The voter.
        id: ReplicaId,
    },
    /// Switches the group to another strategy from the next epoch on.
    Switch {
        /// Its name in the registry.
        strategy: String,
    },
    /// Changes a member's addresses.
    Move {
        /// The member.
        id: ReplicaId,
        /// The address for peers.
        peer: String,
        /// The address for clients, or empty.
        client: String,
    },
    /// Raises the group's feature level. The voters propose this automatically once every member's release supports the level.
    Raise {
        /// The level.
        level: u32,
    },
    /// Adopts the proposer's configuration for the next epoch. The initial members propose this automatically if their member lists spell
    /// the addresses differently, so that all report the same cluster id.
    Confirm,
    /// Changes which sets of voters form a quorum. Without sizes and `by_region`, the group returns to the strategy's default.
    Quorums {
        /// The sizes for phase 1, phase 2 and a fast round.
        counts: Option<(u64, u64, u64)>,
        /// Whether a quorum is a majority of the regions, with a majority of the voters in each.
        by_region: bool,
    },
    /// Turns a voter into an observer, which stays one.
    Demote {
        /// The voter.
        id: ReplicaId,
    },
    /// Bootstraps the cluster's directory, with up to five of this group's voters. It happens once.
    FoundDirectory,
    /// Records the regions in which new members must be. Existing members outside them stay until they are replaced or removed.
    AllowRegions {
        /// The regions; `None` allows any.
        regions: Option<Vec<String>>,
    },
    /// An observer takes over a voter's vote in one epoch. The number of voters never changes, so quorums of fixed sizes stay valid.
    Swap {
        /// The observer.
        id: ReplicaId,
        /// The incarnation of its disk, as for [`Promote`](Self::Promote).
        incarnation: u64,
        /// The voter.
        leaver: ReplicaId,
        /// Whether the voter stays as an observer. Otherwise it is removed.
        keeps_leaver: bool,
    },
    /// Records the [arbiter](Configuration::arbiter) of the next epochs. A namespace's leader proposes this automatically.
    Arbiter {
        /// The history of the directory; `None` if no directory may break a tie.
        history: Option<Epoch>,
    },
    /// Turns [local reads](Configuration::local_reads_ms) on or off, or changes their lease.
    LocalReads {
        /// The length of the lease; `None` turns them off.
        lease_ms: Option<u64>,
    },
}

/// A member to add.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Newcomer {
    /// Its name.
    pub name: String,
    /// The address for peers.
    pub peer: String,
    /// The address for clients, or empty.
    pub client: String,
    /// Its region, or empty.
    pub region: String,
}

/// The reason why a change was rejected. A rejected change has no effect.
#[derive(Clone, PartialEq, Eq, Hash, thiserror::Error)]
pub enum ChangeError {
    /// The configuration has no such member.
    #[error("there is no member {who}; `concur members` lists the members")]
    NoMember {
        /// The requested name or number.
        who: String,
    },
    /// Another member has that name.
    #[error("a member named {name} already exists; choose another name, or run `concur member replace {name}` if its disk was lost")]
    NameTaken {
        /// The name.
        name: String,
    },
    /// Another member has that peer address.
    #[error("the peer address {address} is already used by {name}; each member needs its own address")]
    AddressTaken {
        /// The address.
        address: String,
        /// The member that uses it.
        name: String,
    },
    /// A name or address is empty or too long, or a new member's region is not one that the namespace allows.
    #[error("{}", describe_bad_text(what))]
    BadText {
        /// The invalid field, or the whole reason why the region is not allowed.
        what: String,
    },
    /// The configuration has no free replica id.
    #[error("the group has reached its limit of {REPLICAS_MAX} members; remove one first")]
    Full,
    /// The change would leave no voter.
    #[error("{name} is the only voter, and the group cannot commit without one; add another voter first")]
    LastVoter {
        /// The only voter.
        name: String,
    },
    /// The change would have no effect.
    #[error("nothing would change: {what}")]
    Same {
        /// The condition that already holds.
        what: String,
    },
    /// The change needs a voter, and this member is not a voter.
    #[error("{name} is not a voter; promote it first")]
    NoVoter {
        /// The member.
        name: String,
    },
    /// This member has had no contact with the observer, and does not know its disk incarnation.
    #[error("{name} has not connected yet, so its disk incarnation is unknown; start it, and promote it once it has caught up")]
    NotSeen {
        /// The observer.
        name: String,
    },
    /// No protocol has that name.
    #[error("there is no strategy `{strategy}`; `concur strategies` lists them")]
    NoStrategy {
        /// The name.
        strategy: String,
    },
    /// The strategy supports only equal votes, and the weights differ.
    #[error("{strategy} counts every vote as one, but the members' weights differ; its quorums are proven only for equal votes")]
    Weights {
        /// The strategy.
        strategy: String,
    },
    /// The weight is out of range.
    #[error("a weight must be between 1 and {}; got {weight}", u32::MAX)]
    BadWeight {
        /// The weight.
        weight: u64,
    },
    /// The strategy has no leader.
    #[error("{strategy} has no leader, so leadership cannot be transferred")]
    NoLeader {
        /// The strategy.
        strategy: String,
    },
    /// The custom quorum sizes, or the quorums by region, are invalid for the next voters.
    #[error("the quorums would be invalid for {voters} voters: {why}; choose other quorums with `concur quorums set`")]
    Sizes {
        /// The resulting number of voters.
        voters: u64,
        /// The reason.
        why: String,
    },
    /// Too few of the next voters are reachable and caught up.
    #[error(
        "the next voters could not form a quorum: of {voters}, only {close} are reachable and caught up; start the missing ones or wait until they have caught up"
    )]
    NoQuorum {
        /// The next voters.
        voters: String,
        /// The next voters that are reachable and caught up.
        close: String,
    },
    /// The member lags too far.
    #[error("{name} lags by {lag} decisions; retry when it has caught up")]
    Behind {
        /// The member.
        name: String,
        /// The number of decisions that it lacks, or the total if its position is unknown.
        lag: u64,
    },
    /// Another change is in progress.
    #[error("another change is in progress: {what}; changes run one at a time, so retry when it has finished")]
    UnderWay {
        /// The other change.
        what: String,
    },
    /// Another change was decided first, so this one has no effect.
    #[error("another change was committed first: the group is now in epoch {}; check the configuration and retry", epoch.0)]
    Superseded {
        /// The epoch that the other change started.
        epoch: Epoch,
    },
    /// The configuration file declares static membership.
    #[error("this system's membership is static; set `peer_management = \"dynamic\"` in its configuration to allow changes")]
    Static,
    /// The change must be sent to a voter.
    #[error("this member is not a voter, or not yet; send the request to a voter")]
    NotIn,
}

concur_base::debug_as_display!(ChangeError);

impl ChangeError {
    /// The remedy that its message suggests.
    pub fn remedy(&self) -> Option<Remedy> {
        match self {
            Self::NoMember { .. } => Some(Remedy::ListMembers),
            Self::NameTaken { .. } => Some(Remedy::ReplaceMember),
            Self::NoStrategy { .. } => Some(Remedy::ListStrategies),
            Self::Sizes { .. } => Some(Remedy::Reconfigure),
            _ => None,
        }
    }
}

/// The result of a change.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[allow(clippy::large_enum_variant, reason = "most changes succeed, and programs match on the released variant")]
pub enum Outcome {
    /// The change was committed and produced this configuration.
    Done(Configuration),
    /// The change was rejected and had no effect.
    Refused(ChangeError),
}

fn describe_bad_text(what: &str) -> String {
    if what.starts_with(EXCLUSION_PREFIX) {
        what.to_owned()
    } else {
        format!("{what} is empty or too long; the limit is {TEXT_BYTES_MAX} bytes")
    }
}

fn is_valid_weight(weight: u64) -> bool {
    (1..=u64::from(u32::MAX)).contains(&weight)
}

impl Configuration {
    /// Builds the configuration that results from `change`. `strategy` looks up a strategy by name.
    ///
    /// # Errors
    ///
    /// A [`ChangeError`] if the change is invalid, has no effect, or would produce an invalid configuration.
    pub fn next(&self, change: &Change, strategy: impl Fn(&str) -> Option<Strategy>) -> Result<Configuration, ChangeError> {
        let mut next = self.clone();
        // This epoch's first leader may no longer lead, so the next epoch has a first leader only if the change names one.
        (next.epoch, next.first, next.chosen) = (Epoch(self.epoch.0 + 1), None, false);
        next.is_provisional = false;
        if self.is_provisional && self.history > Epoch(0) {
            next.confirmed_epoch = next.epoch;
        }
        if let Change::Add { newcomer, .. } | Change::Replace { newcomer, .. } = change {
            self.check_newcomer_region(newcomer)?;
        }
        match change {
            Change::Add { newcomer, votes } => {
                let role = if *votes { Role::Promised { replaces: None } } else { Role::Observer };
                next.add_member(newcomer, role)?;
            }
            Change::Replace { id, newcomer } => {
                let Member { role, region, .. } = self.require_member(*id)?.clone();
                let inherits_region = self.quorums_by_region && newcomer.region.is_empty();
                let newcomer = &if inherits_region { Newcomer { region, ..newcomer.clone() } } else { newcomer.clone() };
                // An observer's replacement is also an observer.
                let role = if role == Role::Observer { Role::Observer } else { Role::Promised { replaces: Some(*id) } };
                if role == Role::Observer {
                    next.members.retain(|member| member.id != *id);
                }
                next.add_member(newcomer, role)?;
            }
            Change::Remove { id } => {
                let name = self.require_member(*id)?.name.clone();
                next.members.retain(|member| member.id != *id);
                if next.voters().is_empty() {
                    return Err(ChangeError::LastVoter { name });
                }
                next.cancel_replacement(*id);
            }
            Change::Promote { id, incarnation } => next.promote(*id, *incarnation)?,
            Change::Rebuild { id } => {
                let name = self.require_member(*id)?.name.clone();
                let member = next.require_member_mut(*id)?;
                (member.role, member.incarnation) = (Role::Promised { replaces: None }, 0);
                if next.voters().is_empty() {
                    return Err(ChangeError::LastVoter { name });
                }
            }
            Change::Weigh { id, weight } => {
                if !is_valid_weight(*weight) {
                    return Err(ChangeError::BadWeight { weight: *weight });
                }
                let member = next.require_member_mut(*id)?;
                if member.weight == *weight {
                    return Err(ChangeError::Same { what: format!("{} already has weight {weight}", member.name) });
                }
                member.weight = *weight;
            }
            Change::Lead { id } => {
                let member = self.require_member(*id)?;
                if !member.role.votes() {
                    return Err(ChangeError::NoVoter { name: member.name.clone() });
                }
                (next.first, next.chosen) = (Some(*id), true);
            }
            Change::Switch { strategy: name } if *name == self.strategy => {
                return Err(ChangeError::Same { what: format!("the strategy is already {name}") });
            }
            Change::Switch { strategy: name } => {
                if self.level < SHORTCUT_LEVEL && strategy(name).is_some_and(|strategy| strategy.has_direct_votes()) {
                    return Err(upgrade_pending(&format!("the strategy {name}"), SHORTCUT_LEVEL));
                }
                if self.level < LATER_STRATEGY_LEVEL && !FIRST_STRATEGIES.contains(&name.as_str()) && strategy(name).is_some() {
                    return Err(upgrade_pending(&format!("the strategy {name}"), LATER_STRATEGY_LEVEL));
                }

                next.strategy.clone_from(name);
                let protocol_of = |name: &str| strategy(name).map(|strategy| strategy.protocol_name());
                if protocol_of(name) != protocol_of(&self.strategy) {
                    next.counts = None;
                }
            }
            Change::Move { id, peer, client } => {
                check_text("the peer address", peer)?;
                next.check_address(peer, Some(*id))?;
                let member = next.require_member_mut(*id)?;
                (member.peer, member.client) = (peer.clone(), client.clone());
            }
            Change::Raise { level } if *level <= self.level => {
                return Err(ChangeError::Same { what: format!("the group is at feature level {}", self.level) });
            }
            Change::Raise { level } => next.level = *level,
            Change::Confirm => {}
            Change::Quorums { .. } if self.level < REGION_QUORUM_LEVEL => {
                return Err(upgrade_pending("a change of quorums", REGION_QUORUM_LEVEL));
            }
            Change::Quorums { counts, by_region } if (*counts, *by_region) == (self.counts, self.quorums_by_region) => {
                return Err(ChangeError::Same { what: "the group already has these quorums".into() });
            }
            Change::Quorums { counts, by_region } => (next.counts, next.quorums_by_region) = (*counts, *by_region),
            Change::Demote { .. } | Change::FoundDirectory | Change::AllowRegions { .. } if self.level < DIRECTORY_LEVEL => {
                return Err(upgrade_pending("the directory", DIRECTORY_LEVEL));
            }
            Change::Demote { id } => {
                let member = next.require_member_mut(*id)?;
                (member.role, member.incarnation) = (Role::Observer, 0);
                next.cancel_replacement(*id);
            }
            Change::FoundDirectory if !self.directory_founders.is_empty() => {
                return Err(ChangeError::Same { what: "the cluster already has a directory".into() });
            }
            Change::FoundDirectory => next.directory_founders = self.choose_founders()?,
            Change::AllowRegions { regions } => {
                regions.iter().flatten().try_for_each(|region| check_text("a region", region))?;
                (next.allowed_regions, next.is_region_rule_lifted) = (regions.clone(), regions.is_none());
            }
            Change::Swap { .. } if self.level < APPLY_LEVEL => return Err(upgrade_pending("a swap of voters", APPLY_LEVEL)),
            Change::Swap { id, incarnation, leaver, keeps_leaver } => next.swap(*id, *incarnation, *leaver, *keeps_leaver)?,
            Change::Arbiter { .. } if self.level < TIE_BREAK_LEVEL => return Err(upgrade_pending("a tie-break", TIE_BREAK_LEVEL)),
            Change::Arbiter { history } => next.arbiter = *history,
            Change::LocalReads { .. } if self.level < LOCAL_READS_LEVEL => return Err(upgrade_pending("`local_reads`", LOCAL_READS_LEVEL)),
            Change::LocalReads { lease_ms } => next.local_reads_ms = lease_ms.map(|lease_ms| lease_ms.clamp(1, LOCAL_READS_MS_MAX)),
        }
        next.record_removals(self);
        if self.level < OPERATOR_CHANGE_LEVEL {
            // Below that level, only the epoch number shows whether an operator has requested a change.
            next.asked = if self.epoch.0 > u64::from(self.level) { self.epoch } else { Epoch(0) };
        }
        if !matches!(change, Change::Raise { .. }) {
            next.asked = next.epoch;
        }
        if next.level < OPERATOR_CHANGE_LEVEL {
            (next.asked, next.chosen) = (Epoch(0), false);
        }
        let next = next.validate(change, &strategy)?;
        if let Some(strategy) = strategy(&next.strategy) {
            // Earlier releases let a group replace its protocol's quorums, and such a group must still be able to change.
            let were_replaced = next.strategy == self.strategy && self.check_own_quorums(&strategy).is_err();
            if !were_replaced {
                next.check_own_quorums(&strategy)?;
            }
        }
        Ok(next)
    }

    /// The directory's first voters. Each must be bound to its disk, or a replacement disk could found the directory again.
    fn choose_founders(&self) -> Result<Vec<Member>, ChangeError> {
        let voters = self.members.iter().filter(|member| member.role.votes());
        if let Some(member) = voters.clone().find(|member| member.incarnation == 0) {
            return Err(ChangeError::NotSeen { name: member.name.clone() });
        }
        let founder = |(id, member): (u8, &Member)| Member { id: ReplicaId(id), weight: 1, member_id: 0, ..member.clone() };
        Ok((0..).zip(voters.take(FOUNDERS_MAX)).map(founder).collect())
    }

    /// Marks this successor of `previous` as initiated by the members rather than by an operator.
    #[must_use]
    pub fn into_automatic(mut self, previous: &Self) -> Self {
        if previous.level >= OPERATOR_CHANGE_LEVEL {
            self.asked = previous.asked;
        }
        self.chosen = false;
        self
    }

    /// Checks the invariants of every configuration, regardless of the change.
    fn validate(mut self, change: &Change, strategy: impl Fn(&str) -> Option<Strategy>) -> Result<Configuration, ChangeError> {
        let unknown_strategy = || ChangeError::NoStrategy { strategy: self.strategy.clone() };
        let strategy = strategy(&self.strategy).ok_or_else(unknown_strategy)?;
        let traits = strategy.traits;
        self.check_strategy(&strategy)?;
        if matches!(change, Change::Quorums { .. }) {
            self.check_fast_path(&strategy)?;
        }
        if matches!(change, Change::Lead { .. }) && !traits.has_leader {
            return Err(ChangeError::NoLeader { strategy: traits.title.into() });
        }
        // The first leader must vote.
        let voters = self.voters();
        self.first = self.first.filter(|&first| traits.has_leader && voters.contains(first));
        Ok(self)
    }

    /// Checks that the voters can run `strategy`.
    ///
    /// # Errors
    ///
    /// A [`ChangeError`] if there is no voter, or if the weights or custom quorum sizes are invalid for the strategy.
    pub fn check_strategy(&self, strategy: &Strategy) -> Result<(), ChangeError> {
        let (traits, voters) = (strategy.traits, self.voters());
        if voters.is_empty() {
            return Err(ChangeError::LastVoter { name: self.members.first().map_or_else(String::new, |member| member.name.clone()) });
        }
        if let Some(member) = self.members.iter().find(|member| !is_valid_weight(member.weight)) {
            return Err(ChangeError::BadWeight { weight: member.weight });
        }
        if self.will_be_weighted() && !traits.has_leader {
            return Err(ChangeError::Weights { strategy: traits.title.into() });
        }
        self.check_quorums(strategy)?;
        // Pending promotions must also be valid, because they happen automatically.
        self.with_pending_promotions().check_quorums(strategy)
    }

    /// This configuration after all pending promotions.
    fn with_pending_promotions(&self) -> Self {
        let mut configuration = self.clone();
        for id in self.replica_ids().iter() {
            let is_learner = configuration.member(id).is_some_and(|member| matches!(member.role, Role::Promised { .. }));
            if is_learner {
                // The member's real incarnation is known only when it is promoted; any value serves here.
                let _ = configuration.promote(id, 1);
            }
        }
        configuration
    }

    /// The error to report if the reachable, caught-up members in `available_members` do not form a quorum of this configuration.
    pub fn quorum_error(&self, strategy: &Strategy, available_members: ReplicaSet) -> Option<ChangeError> {
        let (quorums, available_members) = (self.quorums(strategy), available_members.intersection(self.voters()));
        let has_quorum = quorums.is_quorum(Phase::Prepare, available_members) && quorums.is_quorum(Phase::Accept, available_members);
        (!has_quorum).then(|| ChangeError::NoQuorum { voters: self.names_of(quorums.voters), close: self.names_of(available_members) })
    }

    /// The names of these members, for a message.
    pub(crate) fn names_of(&self, set: ReplicaSet) -> String {
        let names: Vec<&str> = self.members.iter().filter(|m| set.contains(m.id)).map(|m| m.name.as_str()).collect();
        if names.is_empty() { "none".into() } else { names.join(", ") }
    }

    fn require_member(&self, id: ReplicaId) -> Result<&Member, ChangeError> {
        self.member(id).ok_or_else(|| ChangeError::NoMember { who: id.to_string() })
    }

    fn require_member_mut(&mut self, id: ReplicaId) -> Result<&mut Member, ChangeError> {
        self.members.iter_mut().find(|member| member.id == id).ok_or_else(|| ChangeError::NoMember { who: id.to_string() })
    }

    /// The unused replica ids, least recently used first.
    fn free_ids(&self) -> impl DoubleEndedIterator<Item = ReplicaId> {
        let (used_ids, last_id) = (self.replica_ids(), self.last_id);
        let candidate_ids = (1..=REPLICAS_MAX as u64).map(move |step| ReplicaId((last_id.wrapping_add(step) % REPLICAS_MAX as u64) as u8));
        candidate_ids.filter(move |id| !used_ids.contains(*id))
    }

    /// A replica id for a node that is not a member. It is the last id that a new member would get.
    pub fn non_member_id(&self) -> ReplicaId {
        self.free_ids().next_back().unwrap_or(ReplicaId(REPLICAS_MAX as u8 - 1))
    }

    /// Adds a member under the least recently used id.
    fn add_member(&mut self, newcomer: &Newcomer, role: Role) -> Result<(), ChangeError> {
        let Newcomer { name, peer, client, region } = newcomer.clone();
        check_text("the name", &name)?;
        check_text("the peer address", &peer)?;
        if client.len().max(region.len()) > TEXT_BYTES_MAX {
            return Err(ChangeError::BadText { what: "the client address or the region".into() });
        }
        if self.member_by_name(&name).is_some() {
            return Err(ChangeError::NameTaken { name });
        }
        self.check_address(&peer, None)?;
        let id = self.free_ids().next().ok_or(ChangeError::Full)?;
        self.last_id = u64::from(id.0);
        let member_id = self.new_member_id(&name);
        self.members.push(Member { id, name, role, weight: 1, incarnation: 0, peer, client, region, member_id });
        self.members.sort_by_key(|member| member.id);
        Ok(())
    }

    fn promote(&mut self, id: ReplicaId, incarnation: u64) -> Result<(), ChangeError> {
        let member = self.require_member_mut(id)?;
        let replaces = match member.role {
            Role::Voter => return Err(ChangeError::Same { what: format!("{} is already a voter", member.name) }),
            Role::Observer => None,
            Role::Promised { replaces } => replaces,
        };
        if incarnation == 0 {
            return Err(ChangeError::NotSeen { name: member.name.clone() });
        }
        (member.role, member.incarnation) = (Role::Voter, incarnation);
        if let Some(replaced_id) = replaces {
            self.members.retain(|member| member.id != replaced_id);
            self.cancel_replacement(replaced_id);
        }
        Ok(())
    }

    fn swap(&mut self, id: ReplicaId, incarnation: u64, leaver_id: ReplicaId, keeps_leaver: bool) -> Result<(), ChangeError> {
        let successor = self.require_member(id)?;
        if successor.role != Role::Observer {
            return Err(ChangeError::Same { what: format!("{} is not an observer", successor.name) });
        }
        let leaver = self.require_member_mut(leaver_id)?;
        if leaver.role == Role::Observer {
            return Err(ChangeError::NoVoter { name: leaver.name.clone() });
        }

        leaver.role = Role::Observer;
        leaver.incarnation = 0;
        if !keeps_leaver {
            self.members.retain(|member| member.id != leaver_id);
        }
        self.cancel_replacement(leaver_id);
        self.promote(id, incarnation)
    }

    /// Member `id` has left, so its designated replacement now joins without replacing any member.
    fn cancel_replacement(&mut self, id: ReplicaId) {
        for member in &mut self.members {
            if member.role == (Role::Promised { replaces: Some(id) }) {
                member.role = Role::Promised { replaces: None };
            }
        }
    }

    fn check_address(&self, peer: &str, except: Option<ReplicaId>) -> Result<(), ChangeError> {
        let owner = self.members.iter().find(|member| Some(member.id) != except && member.peer == peer);
        match owner {
            Some(member) => Err(ChangeError::AddressTaken { address: peer.into(), name: member.name.clone() }),
            None => Ok(()),
        }
    }
}

impl std::fmt::Display for Change {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Add { newcomer, votes: true } => write!(f, "add {}", newcomer.name),
            Self::Add { newcomer, votes: false } => write!(f, "add observer {}", newcomer.name),
            Self::Remove { id } => write!(f, "remove {id}"),
            Self::Promote { id, .. } => write!(f, "promote {id}"),
            Self::Rebuild { id } => write!(f, "rebuild {id}"),
            Self::Replace { id, newcomer } => write!(f, "replace {id} with {}", newcomer.name),
            Self::Weigh { id, weight } => write!(f, "set the weight of {id} to {weight}"),
            Self::Lead { id } => write!(f, "transfer leadership to {id}"),
            Self::Switch { strategy } => write!(f, "switch to {strategy}"),
            Self::Move { id, peer, .. } => write!(f, "move {id} to {peer}"),
            Self::Raise { level } => write!(f, "raise the feature level to {level}"),
            Self::Confirm => f.write_str("confirm the configuration"),
            Self::Demote { id } => write!(f, "demote {id}"),
            Self::Swap { id, leaver, .. } => write!(f, "give the vote of {leaver} to {id}"),
            Self::FoundDirectory => f.write_str("found the directory"),
            Self::AllowRegions { .. } => f.write_str("record the allowed regions"),
            Self::Arbiter { .. } => f.write_str("record the directory that breaks ties"),
            Self::LocalReads { lease_ms: Some(lease_ms) } => write!(f, "serve local reads with a lease of {lease_ms} ms"),
            Self::LocalReads { lease_ms: None } => f.write_str("stop serving local reads"),
            Self::Quorums { counts: Some((prepare, accept, _)), .. } => write!(f, "set the quorum sizes to {prepare} and {accept}"),
            Self::Quorums { by_region, .. } => write!(f, "count quorums by {}", if *by_region { "region" } else { "majority" }),
        }
    }
}

/// The error for a feature that some member's release may lack.
fn upgrade_pending(feature: &str, level: u32) -> ChangeError {
    ChangeError::UnderWay {
        what: format!(
            "the upgrade to feature level {level}, which {feature} needs (upgrade every member; `concur status` shows their versions)"
        ),
    }
}

fn check_text(field_name: &str, text: &str) -> Result<(), ChangeError> {
    if text.is_empty() || text.len() > TEXT_BYTES_MAX { Err(ChangeError::BadText { what: field_name.into() }) } else { Ok(()) }
}

wire_struct!(Newcomer { name, peer, client, region });
wire_enum!(Change {
    0 => Add { newcomer, votes },
    1 => Remove { id },
    2 => Promote { id, incarnation },
    3 => Rebuild { id },
    4 => Replace { id, newcomer },
    5 => Weigh { id, weight },
    6 => Lead { id },
    7 => Switch { strategy },
    8 => Move { id, peer, client },
    9 => Raise { level },
    10 => Confirm,
    11 => Quorums { counts, by_region },
    12 => Demote { id },
    13 => FoundDirectory,
    14 => AllowRegions { regions },
    15 => Swap { id, incarnation, leaver, keeps_leaver },
    16 => Arbiter { history },
    17 => LocalReads { lease_ms },
});
wire_enum!(Outcome { 0 => Done(configuration), 1 => Refused(error) });
wire_enum!(ChangeError {
    0 => NoMember { who },
    1 => NameTaken { name },
    2 => AddressTaken { address, name },
    3 => BadText { what },
    4 => Full,
    5 => LastVoter { name },
    6 => Same { what },
    7 => NoVoter { name },
    8 => NotSeen { name },
    9 => NoStrategy { strategy },
    10 => Weights { strategy },
    11 => BadWeight { weight },
    12 => NoLeader { strategy },
    13 => Sizes { voters, why },
    14 => NoQuorum { voters, close },
    15 => Behind { name, lag },
    16 => UnderWay { what },
    17 => Superseded { epoch },
    18 => NotIn,
    19 => Static,
});
