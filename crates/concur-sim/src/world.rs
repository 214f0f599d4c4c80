//! The state of a run: its time, event queue, machines, links and groups. A machine carries a replica of every group that it is a member
//! of. The other modules act on this state.

pub(crate) mod chase;
pub(crate) mod client;
pub(crate) mod clock;
pub(crate) mod events;
pub(crate) mod group;
pub(crate) mod links;
pub(crate) mod local;
pub(crate) mod node;
pub(crate) mod operator;
pub(crate) mod recorder;
pub(crate) mod roster;
pub(crate) mod steady;
pub(crate) mod stored;
pub(crate) mod struck;
pub(crate) mod trace;
pub(crate) mod watcher;

use crate::checkers::ledger::Violation;
use crate::checkers::witness::Notes;
use crate::coverage::SIZES_CHOSEN;
use crate::outcome::Kept;
use crate::schedule::Schedule;
use crate::world::chase::Chase;
use crate::world::client::Sent;
use crate::world::events::{Queue, Thing};
use crate::world::group::Group;
use crate::world::links::Links;
use crate::world::local::{Asker, Local};
use crate::world::node::Node;
use crate::world::recorder::Recorder;
use crate::world::roster::first_life;
use crate::world::struck::Struck;
use crate::world::trace::Trace;
use concur_core::{BatchId, ReplicaId, ReplicaSet, Rng, Time};
use concur_replica::Output;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) struct World<'a> {
    pub(crate) schedule: &'a Schedule,
    pub(crate) now: Time,
    pub(crate) queue: Queue,
    pub(crate) rng: Rng,
    pub(crate) nodes: Vec<Node>,
    pub(crate) groups: Vec<Group>,
    pub(crate) links: Links,
    /// The nodes struck by each episode that has begun.
    pub(crate) struck: Vec<Option<Struck>>,
    /// How many disks began another incarnation.
    pub(crate) lives: u64,
    pub(crate) met: BTreeSet<&'static str>,
    pub(crate) trace: Option<Trace>,
    pub(crate) recorder: Option<Box<Recorder>>,
    pub(crate) healed: bool,
    /// Messages that wait for restarts arrive until then.
    pub(crate) late_until: Time,
    pub(crate) chase: Chase,
    /// Which machines are cut off by each episode of lost disks that is aimed.
    pub(crate) turns: BTreeMap<usize, ReplicaSet>,
    /// What protocols kept, whenever the world looked, if it is asked for.
    pub(crate) kept: Option<Vec<Kept>>,
    /// When the replica that made a batch knew it decided, in the order of time, if it is asked for.
    pub(crate) commits: Option<Vec<(Time, BatchId)>>,
    /// Events that arrived for a node while it was paused.
    pub(crate) held: Vec<(usize, Thing)>,
    pub(crate) out: Output,
    pub(crate) notes: Notes,
    pub(crate) fingerprint: u64,
    pub(crate) events: u64,
    pub(crate) finished_at: Option<Time>,
    /// Since when all have caught up, while a preferred leader is still to take over.
    pub(crate) calm_since: Option<Time>,
    pub(crate) done: bool,
}

impl<'a> World<'a> {
    pub(crate) fn new(schedule: &'a Schedule, trace: bool) -> Self {
        let machines = schedule.machines();
        let links = Links::new(machines, &schedule.network);
        let groups = schedule.groups().into_iter().enumerate();
        let groups: Vec<Group> = groups.map(|(place, drawn)| Group::new(place, drawn, schedule)).collect();
        let id = |machine: usize| Some(ReplicaId(machine as u8)).filter(|_| machine < schedule.replicas);
        let local = |machine: usize, group: &Group| Local::new(id(machine), group.roster.newest().clone());
        let locals = |machine: usize| groups.iter().map(|group| local(machine, group)).collect();
        let nodes = (0..machines).map(|machine| Node::new(first_life(machine), schedule.first_level(), locals(machine))).collect();
        let met = BTreeSet::from_iter(schedule.sizes.map(|_| SIZES_CHOSEN));
        Self {
            schedule,
            now: Time(1_000_000_000),
            queue: Queue::default(),
            rng: Rng::new(schedule.seed),
            nodes,
            groups,
            links,
            struck: schedule.episodes.iter().map(|_| None).collect(),
            lives: 0,
            met,
            trace: trace.then(Trace::default),
            recorder: None,
            healed: false,
            late_until: Time(0),
            chase: Chase::default(),
            turns: BTreeMap::new(),
            kept: None,
            commits: None,
            held: Vec::new(),
            out: Output::default(),
            notes: Notes::default(),
            fingerprint: schedule.seed,
            events: 0,
            finished_at: None,
            calm_since: None,
            done: false,
        }
    }

    /// Adds the group's name to a violation, if there are several groups.
    pub(crate) fn named(&self, group: usize, violation: Violation) -> Violation {
        if self.groups.len() > 1 { violation.in_group(group) } else { violation }
    }

    /// Schedules an event.
    pub(crate) fn after(&mut self, delay: Duration, thing: Thing) {
        self.at(self.now + delay, thing);
    }

    pub(crate) fn at(&mut self, at: Time, thing: Thing) {
        self.queue.push(at, thing);
    }

    /// A paused node goes on: what came for it comes now.
    pub(crate) fn resume(&mut self, node: usize) {
        self.nodes[node].paused = false;
        if let Some(local) = self.nodes[node].suspended.take() {
            self.nodes[node].clock.restart(self.now, local);
        }
        let (mine, others) = std::mem::take(&mut self.held).into_iter().partition(|(to, _)| *to == node);
        self.held = others;
        let mine: Vec<(usize, Thing)> = mine;
        for (_, thing) in mine {
            self.at(self.now, thing);
        }
    }

    /// Takes what the operator asked of a node that is paused.
    pub(crate) fn take_held_requests(&mut self, node: usize) -> Vec<Sent> {
        let is_mine = |(to, thing): &mut (usize, Thing)| {
            *to == node && matches!(thing, Thing::Request { sent, .. } if matches!(sent.by, Asker::Operator(_)))
        };
        let taken = self.held.extract_if(.., is_mine);
        taken.filter_map(|(_, thing)| if let Thing::Request { sent, .. } = thing { Some(*sent) } else { None }).collect()
    }
}
