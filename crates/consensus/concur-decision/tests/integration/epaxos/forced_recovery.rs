//! Which commands a sole survivor applies in a forced recovery, and in which order.

use super::world::{World, instance, setup};
use crate::common::{Setup, batch_id, batch_with};
use concur_base::{Effect, Footprint, Input, Instance, Protocol, ReconfigEntry, ReplicaId, Rng, Span, Value};
use concur_decision::epaxos::{Deps, Message, Payload, Record};
use std::collections::{BTreeMap, BTreeSet};

/// The instances that the survivor applies only because it is forced to, in their order.
fn force(world: &mut World, survivor: usize) -> Vec<(Instance, Value)> {
    let node = &mut world.nodes[survivor];
    node.protocol.clone().unwrap().force_decisions(&mut node.cx);

    let (mut sequencer, mut forced) = (node.sequencer.clone(), Vec::new());
    for effect in node.cx.take_effects() {
        if let Effect::Decide { run, value, order: Deps(deps) } = effect {
            sequencer.add_decision(run, value, Default::default(), Some(deps));
            forced.push(run.first);
        }
    }
    sequencer.order_forced_decisions(&forced);
    std::iter::from_fn(|| sequencer.pop()).map(|next| (next.instance, next.value)).collect()
}

/// A batch that writes each character of `keys`.
fn write_keys(keys: &str, origin: usize, number: u64) -> Value {
    let writes = keys.bytes().map(|key| Span::Key(vec![key].into())).collect();
    batch_with(Footprint::Spans { reads: Default::default(), writes }, origin, number)
}

/// Voter 2 receives pre-accepts, as `(lane, number, keys, dependencies)`. Returns the lanes and numbers that it then applies.
fn forced_order<const VOTERS: usize>(pre_accepts: &[(u8, u64, &str, [u64; VOTERS])]) -> Vec<(u8, u64)> {
    let mut world = World::new(setup(VOTERS));
    for &(lane, number, keys, deps) in pre_accepts {
        let value = write_keys(keys, lane.into(), number);
        let message = Message::PreAccept { instance: instance(lane, number), value, deps: Deps(deps.into()) };
        world.receive(ReplicaId(lane), ReplicaId(2), &message);
    }
    force(&mut world, 2).iter().map(|(instance, _)| (instance.lane.0, instance.number)).collect()
}

#[test]
fn command_follows_a_rival_that_may_have_won_on_the_fast_path() {
    assert_eq!(forced_order(&[(1, 0, "a", [0, 0, 0]), (0, 0, "a", [0, 0, 0])]), [(1, 0), (0, 0)]);
}

#[test]
fn delayed_command_still_precedes_one_that_depends_on_it() {
    assert_eq!(forced_order(&[(0, 0, "a", [0, 1, 0]), (1, 0, "a", [0, 0, 0])]), [(1, 0), (0, 0)]);
}

#[test]
fn delayed_command_closes_no_cycle_through_a_third() {
    let pre_accepts = [(1, 1, "a", [0, 1, 0]), (0, 0, "a", [0, 0, 0]), (1, 0, "a", [0, 0, 0])];
    assert_eq!(forced_order(&pre_accepts), [(1, 0), (1, 1), (0, 0)]);
}

#[test]
fn unknown_instance_blocks_only_its_dependents() {
    assert_eq!(forced_order(&[(1, 1, "a", [0, 1, 0]), (0, 0, "a", [0, 0, 0])]), [(0, 0)]);
}

#[test]
fn rival_with_an_unknown_dependency_blocks_nothing() {
    assert_eq!(forced_order(&[(1, 0, "a", [0, 0, 0, 1, 0]), (0, 0, "a", [0; 5])]), [(0, 0)]);
}

#[test]
fn commands_that_others_decided_keep_their_order_of_arrival() {
    let pre_accepts = [(3, 0, "a", [0; 5]), (3, 1, "a", [0, 0, 0, 1, 0]), (1, 0, "ab", [0; 5]), (0, 0, "b", [0; 5])];
    assert_eq!(forced_order(&pre_accepts), [(3, 0), (3, 1), (1, 0), (0, 0)]);
}

#[test]
fn accepted_reconfiguration_keeps_its_component_and_ends_no_epoch() {
    let (mut world, first, second) = (World::new(setup(3)), write_keys("a", 0, 0), write_keys("a", 1, 0));
    let reconfig = Value::Seal(ReconfigEntry { id: batch_id(2, 0), body: Default::default() });
    for (lane, value, deps) in [(0, first, [0, 1, 1]), (1, second, [0, 0, 1]), (2, reconfig, [1, 0, 0])] {
        let (ballot, payload) = (Default::default(), Payload::Command(value));
        world.nodes[1].disk.durable.push(Record::Accepted { instance: instance(lane, 0), ballot, payload, deps: Deps(deps.into()) });
    }
    world.restart(1).unwrap();

    let order = Vec::from_iter(force(&mut world, 1).iter().map(|(instance, value)| (instance.lane.0, value.is_reconfig())));
    assert_eq!(order, [(0, false), (1, false), (2, false)]);
}

#[test]
fn own_proposal_follows_a_command_that_the_lost_voters_may_have_acknowledged() {
    let mut world = World::new(setup(3));
    world.submit(2, 0);
    world.submit(0, 1);
    world.deliver_all_except(|from, _, message| from == ReplicaId(2) || matches!(message, Message::Commit { .. }));
    assert_eq!(world.nodes[0].applied_count(), 1);

    let order = Vec::from_iter(force(&mut world, 2).into_iter().map(|(instance, _)| instance));
    assert_eq!(order, [instance(0, 0), instance(2, 0)]);
}

/// The applied commands for whose decision, and those of all instances below their bounds, the survivor has voted.
fn witnessed_commands(world: &World, votes: &BTreeMap<Instance, Deps>) -> BTreeSet<Instance> {
    let is_witnessed = |instance: &Instance| world.predecessors.contains_key(instance) && votes[instance] == world.decisions[instance].1;
    let mut commands: BTreeSet<Instance> = votes.keys().copied().filter(is_witnessed).collect();
    let below_bounds = |command: &Instance| (0..).zip(&votes[command].0).flat_map(|(lane, &end)| (0..end).map(move |n| instance(lane, n)));
    while let Some(&command) = commands.iter().find(|command| below_bounds(command).any(|other| !commands.contains(&other))) {
        commands.remove(&command);
    }
    commands
}

/// Delivers a random message. The survivor misses most commits, and `votes` records the dependencies that it supports.
fn deliver_random_message(world: &mut World, rng: &mut Rng, survivor: ReplicaId, votes: &mut BTreeMap<Instance, Deps>) {
    let (from, to, message) = world.in_flight.remove(rng.below(world.in_flight.len() as u64) as usize);
    if to == survivor && matches!(message, Message::Commit { .. }) && rng.below(4) > 0 {
        return;
    }
    let sent_before = world.in_flight.len();
    world.receive(from, to, &message);

    for (_, _, response) in world.in_flight[sent_before..].iter().filter(|_| to == survivor) {
        match (&message, response) {
            (Message::PreAccept { instance, deps, .. }, Message::PreAcceptOk { deps: None, .. })
            | (Message::Accept { instance, deps, .. }, Message::AcceptOk { .. })
            | (_, Message::Commit { instance, deps, .. }) => drop(votes.insert(*instance, deps.clone())),
            _ => {}
        }
    }
}

#[test]
fn acknowledged_commands_that_the_survivor_voted_for_keep_their_results() {
    let mut checked_count = 0;
    for seed in 0..400 {
        let (voter_count, mut rng) = (3 + 2 * (seed % 2), Rng::new(seed));
        let mut world = World::new(Setup { seed, ..setup(voter_count as usize) });
        let (survivor, mut votes) = (rng.below(voter_count) as usize, BTreeMap::new());

        for step in 0..40 * voter_count {
            if world.in_flight.is_empty() || rng.below(3 * voter_count) == 0 {
                let (origin, keys) = (rng.below(voter_count) as usize, ["a", "b", "c", "ab", "bc"][rng.below(5) as usize]);
                world.step(origin, Input::Submit(write_keys(keys, origin, step)));
            }
            deliver_random_message(&mut world, &mut rng, ReplicaId(survivor as u8), &mut votes);
            if step % 5 != 0 {
                continue;
            }

            // A command has the same result if it follows the same conflicting commands.
            let order = force(&mut world, survivor);
            for command in witnessed_commands(&world, &votes).into_iter().filter(|&it| !world.nodes[survivor].sequencer.contains(it)) {
                let position = order.iter().position(|(instance, _)| *instance == command);
                let position = position.unwrap_or_else(|| panic!("seed {seed}, step {step}: {command} is lost"));
                for (index, (other, _)) in order.iter().enumerate().filter(|(_, (_, value))| value.interferes(&order[position].1)) {
                    let was_earlier = world.predecessors[&command].contains(*other);
                    assert_eq!(index <= position, was_earlier, "seed {seed}, step {step}: {command} and {other} have changed places");
                    checked_count += usize::from(index != position);
                }
            }
        }
    }
    assert!(checked_count > 1000, "only {checked_count} conflicts were checked");
}
