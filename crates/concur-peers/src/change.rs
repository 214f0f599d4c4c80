//! The changes of a configuration, and the reasons to refuse one.

use crate::configuration::{ASKED_LEVEL, TEXT_BYTES_MAX};
use crate::{Configuration, Member, Role};
use concur_core::{Epoch, Phase, QuorumRule, REPLICAS_MAX, ReplicaId, ReplicaSet, Strategy, wire_enum, wire_struct};

/// One step from a configuration to the next.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Change {
    /// A member joins as an observer. If it `votes`, the group promotes it to a voter as soon as it has caught up.
    Add {
        /// The new member.
        newcomer: Newcomer,
        /// Whether it is to vote.
        votes: bool,
    },
    /// A member leaves.
    Remove {
        /// The member.
        id: ReplicaId,
    },
    /// An observer becomes a voter, with this incarnation of its disk.
    Promote {
        /// The observer.
        id: ReplicaId,
        /// The incarnation of its disk, which the observer tells those whom it follows.
        incarnation: u64,
    },
    /// A voter becomes an observer, and the group promotes it again as soon as it has caught up, whatever the incarnation of its disk. A
    /// voter that lost its disk is rebuilt this way, and one that is absent no longer holds back log truncation.
    Rebuild {
        /// The voter.
        id: ReplicaId,
    },
    /// A member joins and takes the place of another as soon as it has caught up.
    Replace {
        /// The member that leaves.
        id: ReplicaId,
        /// The new member.
        newcomer: Newcomer,
    },
    /// A member's vote gets another weight.
    Weigh {
        /// The member.
        id: ReplicaId,
        /// The weight.
        weight: u64,
    },
    /// This voter leads the next epoch first.
    Lead {
        /// The voter.
        id: ReplicaId,
    },
    /// The group decides by another strategy from the next epoch on.
    Switch {
        /// Its name in the registry.
        strategy: String,
    },
    /// A member has other addresses.
    Move {
        /// The member.
        id: ReplicaId,
        /// The address for peers.
        peer: String,
        /// The address for clients, or empty.
        client: String,
    },
    /// The members may use what this feature level brings. The voters propose this themselves once every member's program knows the level.
    Raise {
        /// The level.
        level: u32,
    },
    /// The next epoch has the proposer's configuration. Founders do this by themselves if their member lists spell the addresses
    /// differently, so that all show one cluster id.
    Confirm,
}

/// A member that is to join.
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

/// Why a change is refused. A refused change has no effect.
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
pub enum ChangeError {
    /// The configuration has no such member.
    #[error("there is no member {who}; `concur members` lists the members")]
    NoMember {
        /// The name or number that was asked for.
        who: String,
    },
    /// Another member has that name.
    #[error("there is a member named {name} already; choose another name, or `concur member replace {name}` if its disk was lost")]
    NameTaken {
        /// The name.
        name: String,
    },
    /// Another member has that peer address.
    #[error("the peer address {address} is {name}'s; two members cannot be reached at one address")]
    AddressTaken {
        /// The address.
        address: String,
        /// The member that has it.
        name: String,
    },
    /// A name or address is empty or too long.
    #[error("{what} is empty or too long; {TEXT_BYTES_MAX} bytes are the most")]
    BadText {
        /// Which one.
        what: String,
    },
    /// The configuration has no free number.
    #[error("there are {REPLICAS_MAX} members, and no more can be numbered; remove one first")]
    Full,
    /// The change would leave no voter.
    #[error("{name} is the only voter: without it nobody could decide anything; add another voter first")]
    LastVoter {
        /// The only voter.
        name: String,
    },
    /// The change would change nothing.
    #[error("nothing would change: {what}")]
    Same {
        /// What is already so.
        what: String,
    },
    /// The change needs a voter, and this member is none.
    #[error("{name} does not vote; promote it first")]
    NoVoter {
        /// The member.
        name: String,
    },
    /// This member has not heard from the observer and does not know the incarnation of its disk.
    #[error("{name} has not shown itself yet, so nobody knows which disk it votes with; start it, and promote it once it follows")]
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
    #[error("{strategy} counts every vote as one, and the members' weights differ; its quorums are proved for equal votes")]
    Weights {
        /// The strategy.
        strategy: String,
    },
    /// The weight is out of range.
    #[error("a weight lies between 1 and {}; {weight} does not", u32::MAX)]
    BadWeight {
        /// The weight.
        weight: u64,
    },
    /// The strategy has no leader.
    #[error("{strategy} has no leader that could be moved")]
    NoLeader {
        /// The strategy.
        strategy: String,
    },
    /// The quorum sizes that the user chose do not suit the next voters.
    #[error("the quorum sizes that were chosen for {voters} voters do not fit: {why}; the change would need other sizes")]
    Sizes {
        /// How many voters there would be.
        voters: u64,
        /// What does not suit.
        why: String,
    },
    /// Too few of the next voters can be reached and have caught up.
    #[error(
        "the next voters could not form a quorum: of {voters}, only {close} can be reached and have caught up; start the missing ones or \
         wait until they have caught up"
    )]
    NoQuorum {
        /// The next voters.
        voters: String,
        /// Those of them that can be reached and have caught up.
        close: String,
    },
    /// The member lags too far.
    #[error("{name} lags by {lag} decisions; ask again when it has caught up")]
    Behind {
        /// The member.
        name: String,
        /// How many decisions it lacks; if its position is unknown, how many there are.
        lag: u64,
    },
    /// Another change is not finished.
    #[error("another change is under way: {what}; one happens at a time, so ask again when it is done")]
    UnderWay {
        /// The other change.
        what: String,
    },
    /// Another change was decided first, so this one has no effect.
    #[error("another change came first: the group is in epoch {} now; look at it and ask again", epoch.0)]
    Superseded {
        /// The epoch that the other change began.
        epoch: Epoch,
    },
    /// The configuration file fixes the members.
    #[error("this system's members are static; `peer_management = \"dynamic\"` in its configuration lets them change")]
    Static,
    /// The change must be sent to a member that votes.
    #[error("this member has no vote, or none yet; ask one that votes")]
    NotIn,
}

/// The result of a change.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// It was decided and led to this configuration.
    Done(Configuration),
    /// It was refused and had no effect.
    Refused(ChangeError),
}

fn is_weight(weight: u64) -> bool {
    (1..=u64::from(u32::MAX)).contains(&weight)
}

impl Configuration {
    /// Builds the configuration that `change` leads to. `strategy` finds a strategy by name.
    pub fn next(&self, change: &Change, strategy: impl Fn(&str) -> Option<Strategy>) -> Result<Configuration, ChangeError> {
        let mut next = self.clone();
        // The first leader of this epoch may not lead any more, so the next one names a first leader only if the change does.
        (next.epoch, next.first, next.chosen) = (Epoch(self.epoch.0 + 1), None, false);
        match change {
            Change::Add { newcomer, votes } => {
                let role = if *votes { Role::Promised { replaces: None } } else { Role::Observer };
                next.admit(newcomer, role)?;
            }
            Change::Replace { id, newcomer } => {
                let role = self.known(*id)?.role;
                // Whoever replaces an observer becomes an observer.
                let role = if role == Role::Observer { Role::Observer } else { Role::Promised { replaces: Some(*id) } };
                if role == Role::Observer {
                    next.members.retain(|member| member.id != *id);
                }
                next.admit(newcomer, role)?;
            }
            Change::Remove { id } => {
                let name = self.known(*id)?.name.clone();
                next.members.retain(|member| member.id != *id);
                if next.voters().is_empty() {
                    return Err(ChangeError::LastVoter { name });
                }
                next.forget_replaced(*id);
            }
            Change::Promote { id, incarnation } => next.promote(*id, *incarnation)?,
            Change::Rebuild { id } => {
                let name = self.known(*id)?.name.clone();
                let member = next.known_mut(*id)?;
                (member.role, member.incarnation) = (Role::Promised { replaces: None }, 0);
                if next.voters().is_empty() {
                    return Err(ChangeError::LastVoter { name });
                }
            }
            Change::Weigh { id, weight } => {
                if !is_weight(*weight) {
                    return Err(ChangeError::BadWeight { weight: *weight });
                }
                let member = next.known_mut(*id)?;
                if member.weight == *weight {
                    return Err(ChangeError::Same { what: format!("the vote of {} weighs {weight}", member.name) });
                }
                member.weight = *weight;
            }
            Change::Lead { id } => {
                let member = self.known(*id)?;
                if !member.role.votes() {
                    return Err(ChangeError::NoVoter { name: member.name.clone() });
                }
                (next.first, next.chosen) = (Some(*id), true);
            }
            Change::Switch { strategy: name } if *name == self.strategy => {
                return Err(ChangeError::Same { what: format!("the strategy is {name}") });
            }
            Change::Switch { strategy: name } => {
                next.strategy.clone_from(name);
                next.counts = None;
            }
            Change::Move { id, peer, client } => {
                check_text("the peer address", peer)?;
                next.check_address(peer, Some(*id))?;
                let member = next.known_mut(*id)?;
                (member.peer, member.client) = (peer.clone(), client.clone());
            }
            Change::Raise { level } if *level <= self.level => {
                return Err(ChangeError::Same { what: format!("the group is at feature level {}", self.level) });
            }
            Change::Raise { level } => next.level = *level,
            Change::Confirm => {}
        }
        next.record_removals(self);
        if self.level < ASKED_LEVEL {
            // Until then only the number of the epoch says whether anybody asked for a change.
            next.asked = if self.epoch.0 > u64::from(self.level) { self.epoch } else { Epoch(0) };
        }
        if !matches!(change, Change::Raise { .. }) {
            next.asked = next.epoch;
        }
        if next.level < ASKED_LEVEL {
            (next.asked, next.chosen) = (Epoch(0), false);
        }
        next.check(change, strategy)
    }

    /// This configuration, which follows `before`, if its members began it by themselves and no operator asked for it.
    #[must_use]
    pub fn unasked(mut self, before: &Self) -> Self {
        if before.level >= ASKED_LEVEL {
            self.asked = before.asked;
        }
        self.chosen = false;
        self
    }

    /// Checks what holds for every configuration, whatever changed.
    fn check(mut self, change: &Change, strategy: impl Fn(&str) -> Option<Strategy>) -> Result<Configuration, ChangeError> {
        let missing = || ChangeError::NoStrategy { strategy: self.strategy.clone() };
        let strategy = strategy(&self.strategy).ok_or_else(missing)?;
        let traits = strategy.traits;
        self.fits(&strategy)?;
        if matches!(change, Change::Lead { .. }) && !traits.has_leader {
            return Err(ChangeError::NoLeader { strategy: traits.title.into() });
        }
        // The first leader must vote.
        let voters = self.voters();
        self.first = self.first.filter(|&first| traits.has_leader && voters.contains(first));
        Ok(self)
    }

    /// Whether the voters can decide by `strategy` at all, and if not, why.
    pub fn fits(&self, strategy: &Strategy) -> Result<(), ChangeError> {
        let (traits, voters) = (strategy.traits, self.voters());
        if voters.is_empty() {
            return Err(ChangeError::LastVoter { name: self.members.first().map_or_else(String::new, |member| member.name.clone()) });
        }
        if let Some(member) = self.members.iter().find(|member| !is_weight(member.weight)) {
            return Err(ChangeError::BadWeight { weight: member.weight });
        }
        if self.will_be_weighted() && !traits.has_leader {
            return Err(ChangeError::Weights { strategy: traits.title.into() });
        }
        self.sizes_fit(strategy)?;
        // A promised vote must still fit when it is granted, and nobody asks again then.
        self.with_promises_kept().sizes_fit(strategy)
    }

    /// Whether the chosen quorum sizes, if there are any, suit the voters.
    fn sizes_fit(&self, strategy: &Strategy) -> Result<(), ChangeError> {
        let Some((prepare, accept, fast)) = self.counts else { return Ok(()) };
        let (quorums, voters) = (self.quorums(strategy), self.voters().len());
        let too_large = [Phase::Prepare, Phase::Accept].into_iter().any(|phase| quorums.size(phase) > voters);
        // `System::validate` reports the same as C020.
        let others: &[Phase] = if strategy.prepares_meet { &[Phase::Prepare, Phase::Accept] } else { &[Phase::Accept] };
        let apart = others.iter().find_map(|&phase| quorums.disjoint(Phase::Prepare, phase));
        let own = (strategy.quorums)(self.voters()).rule;
        let why = match (apart, own) {
            _ if self.will_be_weighted() => "they count every vote as one, and the members' weights differ".into(),
            (Some((a, b)), _) => format!("{a:?} and {b:?} would never meet"),
            _ if too_large => "a quorum would be larger than all voters together".into(),
            (_, QuorumRule::Counts { prepare: p, accept: a, fast: f }) if [p, a, f].map(|size| size as u64) != [prepare, accept, fast] => {
                format!("{} is proved for {p}, {a} and {f} alone", strategy.traits.title)
            }
            _ => return Ok(()),
        };
        Err(ChangeError::Sizes { voters: voters as u64, why })
    }

    /// This configuration once every promised member votes.
    fn with_promises_kept(&self) -> Self {
        let mut kept = self.clone();
        for id in self.everyone().iter() {
            let promised = kept.member(id).is_some_and(|member| matches!(member.role, Role::Promised { .. }));
            if promised {
                // The member's real incarnation is known only when it is promoted; any value serves here.
                let _ = kept.promote(id, 1);
            }
        }
        kept
    }

    /// Why this configuration, as the next one, could not decide if only the members in `close` can be reached and have caught up.
    pub fn blocked(&self, strategy: &Strategy, close: ReplicaSet) -> Option<ChangeError> {
        let (quorums, close) = (self.quorums(strategy), close.intersection(self.voters()));
        let enough = quorums.is_quorum(Phase::Prepare, close) && quorums.is_quorum(Phase::Accept, close);
        let names = |set: ReplicaSet| {
            let names: Vec<&str> = self.members.iter().filter(|m| set.contains(m.id)).map(|m| m.name.as_str()).collect();
            if names.is_empty() { "none".into() } else { names.join(", ") }
        };
        (!enough).then(|| ChangeError::NoQuorum { voters: names(quorums.voters), close: names(close) })
    }

    fn known(&self, id: ReplicaId) -> Result<&Member, ChangeError> {
        self.member(id).ok_or_else(|| ChangeError::NoMember { who: id.to_string() })
    }

    fn known_mut(&mut self, id: ReplicaId) -> Result<&mut Member, ChangeError> {
        self.members.iter_mut().find(|member| member.id == id).ok_or_else(|| ChangeError::NoMember { who: id.to_string() })
    }

    /// The numbers that no member has, the longest unused first.
    fn free_numbers(&self) -> impl DoubleEndedIterator<Item = ReplicaId> {
        let (taken, last) = (self.everyone(), self.last_id);
        let numbers = (1..=REPLICAS_MAX as u64).map(move |step| ReplicaId((last.wrapping_add(step) % REPLICAS_MAX as u64) as u8));
        numbers.filter(move |id| !taken.contains(*id))
    }

    /// A number for a node that is no member. New members get this number last.
    pub fn number_of_a_stranger(&self) -> ReplicaId {
        self.free_numbers().next_back().unwrap_or(ReplicaId(REPLICAS_MAX as u8 - 1))
    }

    /// Adds a member under the number that has been unused for longest.
    fn admit(&mut self, newcomer: &Newcomer, role: Role) -> Result<(), ChangeError> {
        let Newcomer { name, peer, client, region } = newcomer.clone();
        check_text("the name", &name)?;
        check_text("the peer address", &peer)?;
        if client.len().max(region.len()) > TEXT_BYTES_MAX {
            return Err(ChangeError::BadText { what: "the client address or the region".into() });
        }
        if self.named(&name).is_some() {
            return Err(ChangeError::NameTaken { name });
        }
        self.check_address(&peer, None)?;
        let id = self.free_numbers().next().ok_or(ChangeError::Full)?;
        self.last_id = u64::from(id.0);
        let uid = self.new_uid(&name);
        self.members.push(Member { id, name, role, weight: 1, incarnation: 0, peer, client, region, uid });
        self.members.sort_by_key(|member| member.id);
        Ok(())
    }

    fn promote(&mut self, id: ReplicaId, incarnation: u64) -> Result<(), ChangeError> {
        let member = self.known_mut(id)?;
        let replaces = match member.role {
            Role::Voter => return Err(ChangeError::Same { what: format!("{} votes", member.name) }),
            Role::Observer => None,
            Role::Promised { replaces } => replaces,
        };
        if incarnation == 0 {
            return Err(ChangeError::NotSeen { name: member.name.clone() });
        }
        (member.role, member.incarnation) = (Role::Voter, incarnation);
        if let Some(old) = replaces {
            self.members.retain(|member| member.id != old);
            self.forget_replaced(old);
        }
        Ok(())
    }

    /// The member `id` has left: whoever was to replace it now joins without replacing anyone.
    fn forget_replaced(&mut self, id: ReplicaId) {
        for member in &mut self.members {
            if member.role == (Role::Promised { replaces: Some(id) }) {
                member.role = Role::Promised { replaces: None };
            }
        }
    }

    fn check_address(&self, peer: &str, but: Option<ReplicaId>) -> Result<(), ChangeError> {
        let taken = self.members.iter().find(|member| Some(member.id) != but && member.peer == peer);
        match taken {
            Some(member) => Err(ChangeError::AddressTaken { address: peer.into(), name: member.name.clone() }),
            None => Ok(()),
        }
    }
}

impl std::fmt::Display for Change {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Add { newcomer, votes: true } => write!(f, "add {}", newcomer.name),
            Self::Add { newcomer, votes: false } => write!(f, "add the observer {}", newcomer.name),
            Self::Remove { id } => write!(f, "remove {id}"),
            Self::Promote { id, .. } => write!(f, "promote {id}"),
            Self::Rebuild { id } => write!(f, "rebuild {id}"),
            Self::Replace { id, newcomer } => write!(f, "replace {id} by {}", newcomer.name),
            Self::Weigh { id, weight } => write!(f, "weigh {id} with {weight}"),
            Self::Lead { id } => write!(f, "let {id} lead"),
            Self::Switch { strategy } => write!(f, "switch to {strategy}"),
            Self::Move { id, peer, .. } => write!(f, "move {id} to {peer}"),
            Self::Raise { level } => write!(f, "raise the feature level to {level}"),
            Self::Confirm => f.write_str("confirm the configuration"),
        }
    }
}

fn check_text(what: &str, text: &str) -> Result<(), ChangeError> {
    if text.is_empty() || text.len() > TEXT_BYTES_MAX { Err(ChangeError::BadText { what: what.into() }) } else { Ok(()) }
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
