//! Quorum reads and direct votes, stepped by hand. r0 leads first.

use crate::common::{Setup, TestProtocol, World, batch, replica_id};
use concur_base::{Input, QuorumRule, Shortcuts};
use concur_decision::multipaxos::MultiPaxos;
use concur_decision::raft::{self, Raft};
use concur_decision::zab::{self, Zab};
use std::time::Duration;

const QUORUM_READ: &str = "read served by a quorum's votes";

fn setup(voter_count: usize, shortcuts: Shortcuts) -> Setup {
    Setup { first_leader: Some(replica_id(0)), shortcuts, ..Setup::with_voters(voter_count) }
}

fn established_world<P: TestProtocol>(setup: Setup) -> World<P> {
    let mut world = World::new(setup);
    world.deliver_all();
    world
}

#[test]
fn follower_asks_a_quorum_only_while_its_leader_is_distant() {
    let mut world = established_world::<Raft>(setup(3, Shortcuts::QuorumReads));
    let mut numbers = 0..;
    let mut count_quorum_reads = |latency_ms: u64| {
        let previous_count = world.note_count(QUORUM_READ);
        for number in numbers.by_ref().take(20) {
            world.read(1, number);
            world.now = world.now + Duration::from_millis(latency_ms);
            world.deliver_all();
        }
        world.note_count(QUORUM_READ) - previous_count
    };

    assert_eq!(count_quorum_reads(50), 20);
    assert_eq!(count_quorum_reads(1), 1, "one quick response shows that the leader is near");
    assert_eq!(count_quorum_reads(50), 12, "the first slow responses are taken for load");
}

#[test]
fn read_index_serves_a_read_whose_bound_is_never_decided() {
    let mut world = established_world::<Raft>(setup(3, Shortcuts::QuorumReads));
    world.isolate(&[0]);
    (1..=3).for_each(|number| world.submit(0, number));
    world.campaign(1);
    world.deliver_all();

    // The deposed leader responds first.
    world.cut_links.retain(|&(from, to)| from != replica_id(2) && to != replica_id(2));
    let id = world.read(2, 0);
    world.deliver_all_except(|_, to, _| to == replica_id(1));
    assert_eq!(world.nodes[2].granted_reads, []);

    world.deliver_all();
    assert_eq!((&world.nodes[2].granted_reads[..], world.note_count(QUORUM_READ)), (&[(id, 2)][..], 0));
}

#[test]
fn leader_reads_from_a_prepare_quorum_that_is_smaller_than_its_accept_quorum() {
    let mut setup = setup(5, Shortcuts::QuorumReads);
    setup.quorums.rule = QuorumRule::Counts { prepare: 2, accept: 4, fast: 5 };
    let mut world = established_world::<MultiPaxos>(setup);

    let id = world.read(0, 0);
    world.deliver_all_except(|_, to, _| to > replica_id(1));
    assert_eq!(world.nodes[0].granted_reads, [(id, 0)]);

    world.deliver_all();
    assert_eq!(world.nodes[0].granted_reads.len(), 1, "the read index does not grant it again");
}

#[test]
fn reader_gets_the_votes_for_other_members_writes() {
    fn check<P: TestProtocol>() {
        let mut world = established_world::<P>(setup(5, Shortcuts::DirectVotes));
        // The leader hears nothing, so it sends no commit notice and no read index.
        let deliver_to_followers = |world: &mut World<P>| world.deliver_all_except(|_, to, _| to == replica_id(0));
        world.submit(0, 1);
        deliver_to_followers(&mut world);
        let applied_count = world.nodes[2].applied_count();

        let id = world.read(2, 0);
        deliver_to_followers(&mut world);
        assert_eq!(world.nodes[2].granted_reads, [(id, applied_count + 1)], "the write preceded the read");

        world.submit(0, 2);
        deliver_to_followers(&mut world);
        assert_eq!([1, 2].map(|voter| world.nodes[voter].applied_count() - applied_count), [0, 2], "only the reader gets votes");

        world.now = world.now + Duration::from_secs(10);
        world.submit(0, 3);
        deliver_to_followers(&mut world);
        assert_eq!(world.nodes[2].applied_count(), applied_count + 2, "the votes stop when the reads have");
    }
    check::<Raft>();
    check::<MultiPaxos>();
    check::<Zab>();
}

/// The state-space search cannot show this, because its records are durable at the end of each step.
#[test]
fn reader_waits_until_both_votes_are_durable() {
    fn check<P: TestProtocol>(slow_voter: usize) {
        let mut world = established_world::<P>(setup(3, Shortcuts::DirectVotes));
        let applied_count = world.nodes[2].applied_count();
        world.isolate(&[1]);
        world.nodes[slow_voter].has_instant_sync = false;
        world.submit(0, 1);
        world.deliver_all();

        let id = world.read(2, 0);
        world.deliver_all();
        assert_eq!(world.nodes[2].applied_count(), applied_count, "r{slow_voter} has not synced");

        world.sync(slow_voter);
        world.deliver_all_except(|_, to, _| to == replica_id(0));
        assert_eq!(world.nodes[2].granted_reads, [(id, applied_count + 1)]);
    }
    for slow_voter in [0, 2] {
        check::<Raft>(slow_voter);
        check::<MultiPaxos>(slow_voter);
        check::<Zab>(slow_voter);
    }
}

#[test]
fn raft_origin_does_not_decide_a_deposed_leaders_entry() {
    let mut world = established_world::<Raft>(setup(5, Shortcuts::DirectVotes));
    world.isolate(&[0, 1]);
    world.step(0, Input::Submit(batch(1, 1)));
    world.deliver_all();
    world.campaign(2);
    world.deliver_all();

    // r1 gets the new term and its votes, but not its entries.
    world.cut_links.clear();
    world.step(2, Input::Expired(raft::Timer::Heartbeat));
    world.step(2, Input::Submit(batch(1, 2)));
    world.deliver_all_except(|_, to, message| to == replica_id(1) && matches!(message, raft::Message::Append { .. }));
    assert_eq!((world.term(1), world.decided_end(), world.nodes[1].applied_count()), (2, 3, 1));
}

#[test]
fn zab_voter_does_not_vote_before_it_adopts_the_epoch() {
    let mut world = established_world::<Zab>(setup(3, Shortcuts::DirectVotes));
    let is_late = |to, message: &zab::Message| to == replica_id(1) && matches!(message, zab::Message::NewLeader { .. });
    world.campaign(2);
    world.deliver_all_except(|_, to, message| is_late(to, message));

    world.isolate(&[0]);
    world.step(2, Input::Submit(batch(1, 1)));
    world.deliver_all_except(|_, to, message| is_late(to, message));
    assert_eq!((world.history(1), world.decided_end()), (vec![2], 0));

    world.deliver_all_except(|_, to, _| to == replica_id(2));
    assert_eq!(world.nodes[1].applied_count(), 1);
}

/// Only r0 and r1 hold the committed entry, and neither remembers its commit. The world checks their bounds after every step.
#[test]
fn zab_trunc_keeps_the_read_bound_above_a_committed_slot() {
    let mut world = established_world::<Zab>(setup(3, Shortcuts::QuorumReads));
    for (number, isolated) in [(1, 2), (2, 0)] {
        world.isolate(&[isolated]);
        world.submit(0, number);
        world.deliver_all();
    }
    (0..2).for_each(|voter| world.reboot(voter));

    world.cut_links.retain(|&(_, to)| to == replica_id(0));
    world.campaign(1);
    world.deliver_all_but(|message| matches!(message, zab::Message::AckEpoch { .. }));
    world.cut_links.clear();
    world.deliver_all_except(|_, to, _| to == replica_id(2));
    assert_eq!((world.note_count("suffix truncated"), world.decided_end(), world.history(0)), (1, 1, vec![1]));
}
