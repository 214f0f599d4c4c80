//! The order in which a sole survivor commits the commands that it has only pre-accepted.

use super::world::{SingleReplica, instance, setup, write_batch};
use concur_core::Effect;
use concur_decision::epaxos::{Deps, Message};

/// Voter 2 receives pre-accepts of one key, as `(lane, number, dependencies)`. Returns the forced dependencies, in the order of the lanes.
fn forced_deps(pre_accepts: &[(u8, u64, [u64; 3])]) -> Vec<Vec<u64>> {
    let mut survivor = SingleReplica::new(&setup(3), 2, Vec::new());
    for &(lane, number, deps) in pre_accepts {
        let value = write_batch(lane.into(), number);
        survivor.receive(lane.into(), Message::PreAccept { instance: instance(lane, number), value, deps: Deps(deps.into()) });
    }
    let deps_of = |effect| if let Effect::Decide { order: Deps(deps), .. } = effect { Some(deps) } else { None };
    survivor.force_decisions().into_iter().filter_map(deps_of).collect()
}

#[test]
fn command_follows_a_rival_that_may_have_won_on_the_fast_path() {
    assert_eq!(forced_deps(&[(1, 0, [0, 0, 0]), (0, 0, [0, 0, 0])]), [[0, 1, 0], [0, 0, 0]]);
}

#[test]
fn delayed_command_still_precedes_one_that_depends_on_it() {
    assert_eq!(forced_deps(&[(0, 0, [0, 1, 0]), (1, 0, [0, 0, 0])]), [[0, 1, 0], [0, 0, 0]]);
}

#[test]
fn unknown_instance_blocks_only_its_dependents() {
    assert_eq!(forced_deps(&[(1, 1, [0, 1, 0]), (0, 0, [0, 0, 0])]), [[0, 0, 0], [0, 1, 0]]);
}
