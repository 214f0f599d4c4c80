//! An exhaustive search of three hosts that bootstrap by a quorum, with any number of crashes and lost disks.
//!
//! A census may contain anything that a host could have replied since the poller's disk was emptied, a reply from before the host had
//! data, or nothing. That covers delays, partitions and restarts. Handshakes and admissions are modelled; the decision is the real one.
//!
//! Unlike the unanimous bootstrap, these policies can found a second cluster beside a survivor. Each test names what prevents that.

use super::Host::{self, *};
use super::{empty_node, founders, take_census};
use concur_directory::{DiskState, Founders, StartIntent, StartPolicy, StartStep, StartingNode};
use std::collections::{HashMap, HashSet};

const REPLIES: [Host; 7] = [Silent, Vacant, BlankFounder, Starting, AwaitsFounder, KnowsThisDisk, KnowsFormerDisk];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Stage {
    Polling,
    AwaitingAdmission,
    /// It runs as a founder. It is unguarded if it has replaced a disk without the protection that the test assumes.
    Blank {
        is_unguarded: bool,
    },
    /// It has data, and this reply for each host.
    Member([Host; 3]),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct World {
    stages: [Stage; 3],
    has_lost_disk: [bool; 3],
    /// The replies that may be in flight, as bit sets by poller and sender.
    replies: [[u8; 3]; 3],
}

impl World {
    fn with_stage(mut self, host: usize, stage: Stage) -> Self {
        self.stages[host] = stage;
        self
    }

    fn with_empty_disk(mut self, host: usize) -> Self {
        (self.has_lost_disk[host], self.replies[host]) = (true, [0; 3]);
        for stage in &mut self.stages {
            if let Stage::Member(known) = stage
                && known[host] == KnowsThisDisk
            {
                known[host] = KnowsFormerDisk;
            }
        }
        self.with_stage(host, Stage::Polling)
    }

    fn with_new_replies(mut self) -> Self {
        for poller in 0..3 {
            for sender in peers_of(poller) {
                let replies = &mut self.replies[poller][sender];
                // Only an empty host keeps old replies. A blank founder's can at worst send it back to that stage.
                if self.stages[poller] != Stage::Polling {
                    *replies = 0;
                }
                *replies |= bit(Silent) | bit(Vacant) | bit(BlankFounder);
                if let Stage::Member(known) = self.stages[sender] {
                    *replies |= bit(Starting) | bit(known[poller]);
                }
            }
        }
        self
    }

    /// The world after `host` has heard from `peer`, if that has an effect.
    fn after_handshake(self, host: usize, peer: usize, third: usize) -> Option<Self> {
        let mut known = match (self.stages[host], self.stages[peer], self.stages[third]) {
            (Stage::Blank { .. }, Stage::Blank { .. }, Stage::Member(_)) => return None,
            (Stage::Blank { .. }, Stage::Blank { .. }, _) => {
                let mut known = [KnowsThisDisk; 3];
                known[third] = AwaitsFounder;
                return Some(self.with_stage(host, Stage::Member(known)).with_stage(peer, Stage::Member(known)));
            }
            (Stage::Blank { .. }, Stage::Member(known), _) if known[host] == KnowsThisDisk => known,
            (Stage::AwaitingAdmission, Stage::Member(known), Stage::Member(_)) => known,
            (Stage::Member(own), Stage::Member(other), _) => std::array::from_fn(|index| own[index].max(other[index])),
            (Stage::Member(known), Stage::Blank { .. }, _) => known,
            _ => return None,
        };

        for index in [host, peer] {
            known[index] = known[index].max(KnowsThisDisk);
        }
        Some(self.with_stage(host, Stage::Member(known)))
    }

    fn can_found_second_cluster(&self) -> bool {
        let blank_count = self.stages.iter().filter(|stage| matches!(stage, Stage::Blank { .. })).count();
        blank_count == 2 && self.stages.iter().any(|stage| matches!(stage, Stage::Member(_)))
    }
}

/// What keeps a replaced disk from founding a second cluster.
#[derive(Clone, Copy)]
enum Guard {
    /// `--initial-cluster-state existing`, or `--join`.
    Flag,
    /// One of these replies in its census.
    Reply(&'static [Host]),
}

struct Search {
    policy: StartPolicy,
    guard: Guard,
    /// The results of `next_stages`, by its arguments.
    decisions: HashMap<(Stage, bool, [u8; 2]), Vec<Stage>>,
}

impl Search {
    fn run(policy: fn(Founders) -> StartPolicy, guard: Guard) {
        let mut search = Self { policy: policy(founders(3)), guard, decisions: HashMap::new() };
        let first = World { stages: [Stage::Polling; 3], has_lost_disk: [false; 3], replies: [[0; 3]; 3] };
        let (mut pending, mut visited) = (vec![first.with_new_replies()], HashSet::new());
        while let Some(world) = pending.pop() {
            let is_excused = world.stages.contains(&Stage::Blank { is_unguarded: true });
            assert!(!world.can_found_second_cluster() || is_excused, "two clusters: {world:?}");

            let successors = (0..3).flat_map(|host| search.successors(world, host)).map(World::with_new_replies);
            pending.extend(successors.filter(|next| visited.insert(*next)));
        }

        let is_rebuilt = |world: &World| world.has_lost_disk == [true; 3] && world.stages == [Stage::Member([KnowsFormerDisk; 3]); 3];
        assert!(visited.iter().any(is_rebuilt), "the cluster never outlives its founding disks");
        assert_eq!(visited.iter().any(World::can_found_second_cluster), matches!(guard, Guard::Reply(_)));
    }

    fn successors(&mut self, world: World, host: usize) -> Vec<World> {
        // An empty host's crash has the same effect as the loss of its disk.
        let mut worlds = vec![world.with_empty_disk(host)];
        let [left, right] = peers_of(host);
        worlds.extend(world.after_handshake(host, left, right));
        worlds.extend(world.after_handshake(host, right, left));

        let (current, has_lost_disk) = (world.stages[host], world.has_lost_disk[host]);
        let replies = [left, right].map(|sender| world.replies[host][sender]);
        let decide = || next_stages(&self.policy, self.guard, current, has_lost_disk, replies);
        for &mut stage in self.decisions.entry((current, has_lost_disk, replies)).or_insert_with(decide) {
            // A blank founder sets its files aside before it waits.
            let world = if stage == Stage::AwaitingAdmission { world.with_empty_disk(host) } else { world };
            worlds.push(world.with_stage(host, stage));
        }
        worlds
    }
}

/// Decides on every census that these replies can form.
fn next_stages(policy: &StartPolicy, guard: Guard, stage: Stage, has_lost_disk: bool, replies: [u8; 2]) -> Vec<Stage> {
    let disk = match (stage, policy) {
        (Stage::Polling, _) => DiskState::Empty,
        (Stage::Blank { .. }, StartPolicy::Ensemble(_)) => DiskState::Blank,
        _ => return Vec::new(),
    };
    let intent = if has_lost_disk && matches!(guard, Guard::Flag) { StartIntent::Join } else { StartIntent::Found };
    let node = StartingNode { policy: policy.clone(), intent, disk, identity: empty_node("a") };

    let [lefts, rights] = replies.map(|set| REPLIES.into_iter().filter(move |reply| set & bit(*reply) != 0));
    let mut stages = Vec::new();
    for hosts in lefts.flat_map(|left| rights.clone().map(move |right| [Silent, left, right])) {
        let lacks_reply = matches!(guard, Guard::Reply(needed) if !hosts.iter().any(|reply| needed.contains(reply)));
        let next = match node.next_step(&take_census(&hosts)) {
            StartStep::Start if disk == DiskState::Empty => Stage::Blank { is_unguarded: has_lost_disk && lacks_reply },
            StartStep::Start => continue,
            StartStep::Wait(_) if hosts.contains(&Starting) => continue,
            // A founder's first disk needs no admission, however late it starts.
            StartStep::AwaitAdmission | StartStep::RequestJoin if has_lost_disk => Stage::AwaitingAdmission,
            step => panic!("{step:?} among {hosts:?}: {node:?}"),
        };
        if !stages.contains(&next) {
            stages.push(next);
        }
    }
    stages
}

fn peers_of(host: usize) -> [usize; 2] {
    [(host + 1) % 3, (host + 2) % 3]
}

fn bit(reply: Host) -> u8 {
    1 << reply as u8
}

#[test]
fn disks_that_must_join_never_found_a_second_cluster() {
    Search::run(StartPolicy::Quorum, Guard::Flag);
    Search::run(StartPolicy::Ensemble, Guard::Flag);
}

#[test]
fn ensemble_founds_no_second_cluster_while_a_server_with_data_answers() {
    Search::run(StartPolicy::Ensemble, Guard::Reply(&[Starting, AwaitsFounder, KnowsFormerDisk]));
}

#[test]
fn quorum_founds_no_second_cluster_while_a_member_that_knew_the_lost_disks_answers() {
    Search::run(StartPolicy::Quorum, Guard::Reply(&[Starting, KnowsFormerDisk]));
}
