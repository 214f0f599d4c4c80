//! The operators, one for each group: they request the changes that the schedule plans (its *wishes*), and look after the [`members`].
//!
//! An operator knows the latest configuration that any replica has reached, and asks the member that the wish names. It retries requests
//! that are refused for now or never answered. It requests no change that would leave too few undamaged members, and stops a machine for
//! good only when a quorum holds the epoch without it.
//!
//! It also checks the answers: an acknowledged change leads to the configuration that the answer named, and a refused change never takes
//! effect.

mod members;

use crate::checkers::ledger::Violation;
use crate::plan::{Asked, Kind, VOTERS_MAX, Wish};
use crate::world::World;
use crate::world::events::Thing;
use crate::world::local::Asker;
use crate::world::operator::Doubt;
use crate::world::roster::name_of;
use concur_core::{ReplicaId, Wire};
use concur_peers::{Change, ChangeError, Configuration, Newcomer, Outcome};
use concur_replica::{Refused, Reply, Request};
use std::time::Duration;

/// How often one wish is asked for.
const TRIES_MAX: u32 = 16;
/// How many members there may be.
const MEMBERS_MAX: usize = 9;

impl World<'_> {
    /// Whether the operator waits for nothing.
    pub(crate) fn is_settled(&self, group: usize) -> bool {
        self.groups[group].operator.slots.iter().all(|slot| !slot.busy)
    }

    /// Whether a change may be under way that nobody knows of.
    pub(crate) fn is_in_doubt(&self, group: usize) -> bool {
        let newest = self.groups[group].roster.newest().epoch;
        let mut running = self.nodes.iter().filter_map(|node| node.running(group));
        self.groups[group].operator.doubts.values().any(|doubt| doubt.taken.is_none_or(|epoch| epoch >= newest))
            || running.any(|running| running.replica.status().change.is_some())
    }

    /// The time of a wish has come.
    pub(crate) fn wish(&mut self, group: usize, slot: usize) -> Result<(), Violation> {
        let wish = self.groups[group].drawn.wishes[slot];
        if self.healed || self.groups[group].operator.slots[slot].busy || self.groups[group].operator.slots[slot].over {
            self.groups[group].operator.slots[slot].over |= self.healed;
            return Ok(());
        }
        if wish.waits && slot > 0 && !self.groups[group].operator.slots[slot - 1].over {
            self.after(self.schedule.tuning.election / 4, Thing::Wish { group, slot });
            return Ok(());
        }
        if self.is_granted(group, slot) {
            self.groups[group].operator.slots[slot].over = true;
            return Ok(());
        }
        match self.change_for(group, slot, &wish) {
            Some((change, about)) if self.is_careful(group, &change) => {
                let node = self.whom(group, slot, &wish, about);
                self.ask(group, slot, node, change);
            }
            _ => self.try_again(group, slot),
        }
        Ok(())
    }

    /// Whether the machine that a wish adds is a member.
    fn is_granted(&self, group: usize, slot: usize) -> bool {
        let newcomer = self.groups[group].operator.slots[slot].newcomer;
        newcomer.is_some_and(|machine| self.groups[group].roster.newest().named(&name_of(machine)).is_some())
    }

    /// Whether the change would leave enough undamaged members.
    fn is_careful(&self, group: usize, change: &Change) -> bool {
        let next = self.groups[group].roster.newest().next(change, |name| Some(self.groups[group].roster.strategy(name)));
        next.is_ok_and(|next| self.is_sound(group, &next, |_| true)) || !self.nodes.iter().any(|node| node.is_hurt_in(group))
    }

    /// The change that a wish means in the current configuration.
    fn change_for(&mut self, group: usize, slot: usize, wish: &Wish) -> Option<(Change, Option<ReplicaId>)> {
        let newest = self.groups[group].roster.newest().clone();
        let voters: Vec<ReplicaId> = newest.voters().iter().collect();
        let others: Vec<ReplicaId> = newest.everyone().minus(newest.voters()).iter().collect();
        let place = wish.pick as usize;
        let pick = |some: &[ReplicaId]| some.get(place % some.len().max(1)).copied();
        let leader = self.leader(group).filter(|&id| newest.voters().contains(id)).or(pick(&voters));
        let may_leave = voters.len() > 2 || (voters.len() == 2 && wish.pick.is_multiple_of(4));
        let leads = self.groups[group].roster.strategy(&newest.strategy).traits.has_leader;
        let about = match wish.kind {
            Kind::AddVoter if voters.len() + others.len() >= VOTERS_MAX => return None,
            Kind::AddVoter | Kind::AddObserver => return self.add(group, slot, wish.kind == Kind::AddVoter),
            Kind::Remove => pick(&voters).filter(|_| may_leave)?,
            Kind::RemoveLeader => leader.filter(|_| may_leave)?,
            Kind::RemoveObserver | Kind::Promote => pick(&others)?,
            Kind::Replace => pick(&voters)?,
            Kind::Rebuild => pick(&voters).filter(|_| voters.len() > 2)?,
            Kind::Weigh => newest.members.iter().find(|member| member.weight != 1).map(|member| member.id).or(pick(&voters))?,
            Kind::Lead => pick(&voters).filter(|_| leads)?,
            Kind::Move => pick(&newest.everyone().iter().collect::<Vec<_>>())?,
            Kind::Switch => return self.switch(group, &newest, place).map(|change| (change, None)),
        };
        let member = newest.member(about)?;
        let change = match wish.kind {
            Kind::Replace => Change::Replace { id: about, newcomer: self.newcomer(group, slot)? },
            Kind::Promote => {
                let machine = self.groups[group].roster.machine(about)?;
                Change::Promote { id: about, incarnation: self.nodes[machine].life.incarnation }
            }
            Kind::Rebuild => Change::Rebuild { id: about },
            Kind::Weigh if member.weight != 1 => Change::Weigh { id: about, weight: 1 },
            Kind::Weigh => Change::Weigh { id: about, weight: 2 + u64::from(wish.pick % 2) },
            Kind::Lead => Change::Lead { id: about },
            Kind::Move => Change::Move { id: about, peer: self.address(group, slot, &member.name), client: String::new() },
            _ => Change::Remove { id: about },
        };
        Some((change, Some(about)))
    }

    fn add(&mut self, group: usize, slot: usize, votes: bool) -> Option<(Change, Option<ReplicaId>)> {
        Some((Change::Add { newcomer: self.newcomer(group, slot)?, votes }, None))
    }

    /// Another strategy, if the one that the group began with can be named: it is to come back.
    fn switch(&self, group: usize, newest: &Configuration, place: usize) -> Option<Change> {
        let own = (self.schedule.strategies)(self.groups[group].drawn.strategy.traits.name)?.traits.name;
        let foreign = concur_decision::find(own).is_none().then_some(own);
        let names = concur_decision::registry().iter().map(|strategy| strategy.traits.name).chain(foreign);
        let others: Vec<&str> = names.filter(|name| *name != newest.strategy).collect();
        let strategy = others.get(place % others.len().max(1))?;
        Some(Change::Switch { strategy: (*strategy).into() })
    }

    /// A spare machine that no other wish adds, as a new member.
    fn newcomer(&mut self, group: usize, slot: usize) -> Option<Newcomer> {
        let stands_by = |machine: usize| self.nodes[machine].locals[group].id.is_none();
        let slots = self.groups[group].operator.slots.iter().enumerate();
        let wanted: Vec<usize> =
            slots.filter(|(other, it)| *other != slot && (!it.over || it.kept)).filter_map(|(_, it)| it.newcomer).collect();
        if self.groups[group].roster.newest().members.len() >= MEMBERS_MAX {
            return None;
        }
        let mine = self.groups[group].operator.slots[slot].newcomer.filter(|&machine| stands_by(machine));
        let free = (0..self.nodes.len()).find(|machine| stands_by(*machine) && !wanted.contains(machine));
        let machine = mine.or(free)?;
        self.groups[group].operator.slots[slot].newcomer = Some(machine);
        let name = name_of(machine);
        Some(Newcomer { peer: self.address(group, slot, &name), name, ..Newcomer::default() })
    }

    /// An address that no other change would bring in.
    fn address(&self, group: usize, slot: usize, name: &str) -> String {
        format!("{name}:{slot}.{}", self.groups[group].operator.slots[slot].attempt + 1)
    }

    /// The leader of the latest epoch.
    pub(crate) fn leader(&self, group: usize) -> Option<ReplicaId> {
        let running = self.nodes.iter().filter_map(|node| Some((node.locals[group].id?, node.running(group)?)));
        let newest = self.groups[group].roster.newest().epoch;
        let here = running.filter(|(_, running)| running.replica.settings().config.epoch == newest);
        let leads = here.map(|(id, running)| (id, running.replica.inspect())).filter(|(_, inspected)| inspected.role == "leader");
        leads.max_by_key(|(_, inspected)| inspected.ballot).map(|(id, _)| id)
    }

    /// The machine that is asked.
    fn whom(&mut self, group: usize, slot: usize, wish: &Wish, about: Option<ReplicaId>) -> usize {
        let members: Vec<ReplicaId> = self.groups[group].roster.newest().everyone().iter().collect();
        let member = |place: u32| members[place as usize % members.len()];
        let id = match wish.asked {
            Asked::Anybody(place) => return place as usize % self.nodes.len(),
            Asked::Itself => about.unwrap_or(member(wish.pick)),
            Asked::Leader => self.leader(group).unwrap_or(member(wish.pick)),
            Asked::Member(place) => member(place),
        };
        // After a few tries the operator asks another member.
        let id = if self.groups[group].operator.slots[slot].tries < 3 { id } else { member(self.rng.below(64) as u32) };
        self.groups[group].roster.machine(id).unwrap_or(0)
    }

    fn ask(&mut self, group: usize, slot: usize, node: usize, change: Change) {
        let election = self.schedule.tuning.election.as_nanos() as u64;
        let timeout = Duration::from_nanos(self.rng.between(election, 4 * election));
        let address = match &change {
            Change::Add { newcomer, .. } | Change::Replace { newcomer, .. } => Some(newcomer.peer.clone()),
            Change::Move { peer, .. } => Some(peer.clone()),
            _ => None,
        };
        let it = &mut self.groups[group].operator.slots[slot];
        it.attempt += 1;
        (it.busy, it.tries) = (true, it.tries + 1);
        let attempt = it.attempt;
        self.groups[group].operator.doubts.insert((slot, attempt), Doubt { address, taken: None });
        self.note_world(node, || format!("is asked to {change}"));
        let request = Request::Change { change, timeout };
        let sent = crate::world::client::Sent { group, by: Asker::Operator(slot), attempt, request, writes: true, query: None };
        let delay = self.schedule.network.client;
        self.after(delay, Thing::Request { node, sent: Box::new(sent) });
        self.after(delay * 2 + timeout + self.schedule.tuning.heartbeat * 2, Thing::Lapse { group, slot, attempt });
    }

    /// A request did not come to any replica.
    pub(crate) fn never_came(&mut self, group: usize, by: Asker, attempt: u32) {
        if let Asker::Operator(slot) = by {
            self.groups[group].operator.doubts.remove(&(slot, attempt));
        }
    }

    /// A request reached a replica.
    pub(crate) fn came(&mut self, group: usize, by: Asker, attempt: u32) {
        let newest = self.groups[group].roster.newest().epoch;
        if let Asker::Operator(slot) = by
            && let Some(doubt) = self.groups[group].operator.doubts.get_mut(&(slot, attempt))
        {
            doubt.taken = Some(newest);
        }
    }

    /// A replica answers whether a change was done.
    pub(crate) fn change_answered(
        &mut self,
        group: usize,
        index: usize,
        by: Asker,
        attempt: u32,
        result: &Result<Reply, Refused>,
    ) -> Result<(), Violation> {
        let Asker::Operator(slot) = by else { return Ok(()) };
        let done = match result {
            Err(Refused::Unknown) => return Ok(()),
            Err(Refused::NoSession | Refused::NeedsQuery | Refused::TooLarge) => {
                return Err(Violation::new("refused", format!("{result:?} to a change asked of r{index}")));
            }
            Err(_) => None,
            Ok(reply) => match Outcome::from_bytes(&reply.body) {
                Ok(Outcome::Done(configuration)) => Some(configuration),
                Ok(Outcome::Refused(_)) => None,
                Err(error) => return Err(Violation::new("reply", format!("r{index} answers a change with {error}"))),
            },
        };
        let address = self.groups[group].operator.doubts.remove(&(slot, attempt)).and_then(|doubt| doubt.address);
        match (done, address) {
            (None, Some(address)) => self.groups[group].roster.refuse(&address),
            (None, None) => Ok(()),
            (Some(done), address) => {
                let known = self.groups[group].roster.of(done.epoch).is_some_and(|known| **known == done);
                let holds = address.is_none_or(|address| done.members.iter().any(|member| member.peer == address));
                let lie = || Violation::new("acknowledged", format!("r{index} says of a change that it led to {done:?}"));
                if known && holds { Ok(()) } else { Err(lie()) }
            }
        }
    }

    /// The answer reaches the operator.
    pub(crate) fn operator_answered(
        &mut self,
        group: usize,
        slot: usize,
        attempt: u32,
        result: Result<Reply, Refused>,
    ) -> Result<(), Violation> {
        if self.groups[group].operator.slots[slot].attempt != attempt || !self.groups[group].operator.slots[slot].busy {
            return Ok(());
        }
        self.groups[group].operator.slots[slot].busy = false;
        if self.is_care(group, slot) {
            return Ok(());
        }
        match result.ok().and_then(|reply| Outcome::from_bytes(&reply.body).ok()) {
            Some(Outcome::Done(_)) => self.granted(group, slot),
            Some(Outcome::Refused(error)) if is_final(&error) => self.groups[group].operator.slots[slot].over = true,
            _ => self.try_again(group, slot),
        }
        Ok(())
    }

    fn granted(&mut self, group: usize, slot: usize) {
        self.groups[group].operator.slots[slot].over = true;
        match self.groups[group].drawn.wishes[slot].kind {
            Kind::RemoveLeader => self.met.insert("leader removed"),
            Kind::Lead => self.met.insert("another made to lead"),
            _ => true,
        };
    }

    /// The operator waits no longer for an answer.
    pub(crate) fn lapsed(&mut self, group: usize, slot: usize, attempt: u32) -> Result<(), Violation> {
        if self.groups[group].operator.slots[slot].attempt == attempt && self.groups[group].operator.slots[slot].busy {
            self.groups[group].operator.slots[slot].busy = false;
            if !self.is_care(group, slot) {
                self.try_again(group, slot);
            }
        }
        Ok(())
    }

    /// Whether a slot belongs to a machine and not to a wish.
    fn is_care(&self, group: usize, slot: usize) -> bool {
        slot >= self.groups[group].drawn.wishes.len()
    }

    fn try_again(&mut self, group: usize, slot: usize) {
        let doubtful = self.groups[group].operator.doubts.keys().any(|&(of, _)| of == slot);
        let it = &mut self.groups[group].operator.slots[slot];
        it.tries += 1;
        if it.tries > TRIES_MAX {
            // The machine that the wish adds may still become a member.
            (it.over, it.kept) = (true, doubtful);
            return;
        }
        let election = self.schedule.tuning.election.as_nanos() as u64;
        let later = Duration::from_nanos(self.rng.between(election / 8, election));
        self.after(later, Thing::Wish { group, slot });
    }
}

/// Whether asking again is of no use.
fn is_final(error: &ChangeError) -> bool {
    use ChangeError::{Behind, NoQuorum, NotIn, NotSeen, Superseded, UnderWay};
    !matches!(error, Behind { .. } | NoQuorum { .. } | NotIn | NotSeen { .. } | Superseded { .. } | UnderWay { .. })
}
