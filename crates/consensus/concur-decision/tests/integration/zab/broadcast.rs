//! Broadcast: commits, flow control, quorum rules and reads.

use super::world::{Setup, World, batch_id, replica_id, world_led_by_first, zxid};
use concur_base::{Protocol, QuorumRule, QuorumSystem, Refusal, ReplicaSet};
use concur_decision::zab::{Message, ZabEpoch};

#[test]
fn single_voter_commits_only_durable_entries() {
    let mut world = World::new(Setup::with_voters(1));
    world.run_for_ms(1_000);
    world.nodes[0].has_instant_sync = false;
    world.submit(0, 1);
    world.deliver_all();
    assert_eq!(world.decided_end(), 0);
    world.sync(0);
    world.deliver_all();
    let read = world.read(0, 1);
    assert_eq!(world.nodes[0].granted_reads, [(read, 1)]);
}

#[test]
fn proposals_are_sent_while_the_leader_syncs() {
    let mut world = world_led_by_first(Setup::with_voters(3));
    world.nodes[0].has_instant_sync = false;
    world.submit(0, 1);
    world.deliver_all();
    assert!(world.nodes.iter().all(|node| node.applied_count() == 1));
}

#[test]
fn pipeline_to_a_silent_follower_is_bounded() {
    let mut world = world_led_by_first(Setup::with_voters(3));
    (0..200).for_each(|number| world.submit(0, number));
    world.deliver_all_except(|_, to, _| to == replica_id(2));
    assert_eq!(world.decided_end(), 200);
    assert_eq!(world.in_flight.iter().filter(|(_, _, message)| matches!(message, Message::Proposal { .. })).count(), 64);
    assert_eq!(world.protocol(0).up_to_date(), ReplicaSet::first(2));
    world.deliver_all();
    assert_eq!((world.nodes[2].applied_count(), world.protocol(0).up_to_date()), (200, ReplicaSet::first(3)));
}

#[test]
fn lost_proposal_is_retransmitted() {
    let mut world = world_led_by_first(Setup::with_voters(3));
    world.submit(0, 1);
    world.in_flight.clear();
    world.submit(0, 2);
    world.deliver_all();
    assert_eq!(world.decided_end(), 2, "the next proposal reveals the gap");
    world.submit(0, 3);
    world.in_flight.clear();
    world.run_for_ms(400);
    assert_eq!(world.decided_end(), 3, "the last proposal times out");
}

#[test]
fn uncommitted_batches_are_deduplicated_and_bounded() {
    let mut world = world_led_by_first(Setup { window_max: 1, ..Setup::with_voters(3) });
    world.isolate(&[0]);
    (0..65).flat_map(|number| [number; 2]).for_each(|number| world.submit(0, number));
    assert_eq!(world.history(0).len(), 64);
    assert_eq!(world.nodes[0].rejections, [(batch_id(0, 64), Refusal::Busy); 2]);
    world.run_for_ms(4_000);
    world.cut_links.clear();
    world.run_for_ms(1_000);
    assert_eq!(world.nodes[0].rejections.iter().filter(|&&(_, reason)| reason == Refusal::Lost).count(), 64);
}

#[test]
fn quorum_rule_decides_who_commits_and_who_elects() {
    let setup = |rule| Setup { quorums: QuorumSystem { voters: ReplicaSet::first(4), rule }, ..Setup::with_voters(4) };
    let weighted = QuorumRule::Weighted { weights: vec![1, 1, 1, 3] };
    let flexible = QuorumRule::Counts { prepare: 3, accept: 2, fast: 4 };
    for (rule, connected, can_commit, can_elect) in [
        (&weighted, &[0, 3][..], true, true),
        (&weighted, &[0, 1, 2], false, false),
        (&flexible, &[0, 1], true, false),
        (&flexible, &[0, 1, 2], true, true),
    ] {
        let mut world = world_led_by_first(setup(rule.clone()));
        world.isolate(connected);
        world.submit(0, 1);
        world.deliver_all();
        assert_eq!(world.decided_end() == 1, can_commit, "{rule:?} with {connected:?}");
        world.reboot(0);
        world.campaign(0);
        world.deliver_all();
        assert_eq!(world.leader().is_some(), can_elect, "{rule:?} with {connected:?}");
    }
}

#[test]
fn responses_of_an_earlier_epoch_are_not_counted() {
    let mut world = world_led_by_first(Setup::with_voters(3));
    world.submit(0, 1);
    world.in_flight.clear();
    world.reboot(0);
    world.campaign(0);
    world.deliver_all_but(|message| matches!(message, Message::Diff { .. } | Message::NewLeader { .. }));
    world.inject(1, 0, Message::Ack { epoch: ZabEpoch(1), last_zxid: zxid(1, 1) });
    assert_eq!(world.decided_end(), 0);
    world.deliver_all();
    world.read(0, 1);
    world.inject(1, 0, Message::HeartbeatResponse { epoch: ZabEpoch(1), round: 1 });
    assert_eq!((world.decided_end(), world.nodes[0].granted_reads.len()), (1, 0));
}

#[test]
fn deposed_leader_serves_no_read() {
    let mut world = world_led_by_first(Setup::with_voters(3));
    world.isolate(&[0]);
    world.campaign(1);
    world.deliver_all();
    world.submit(1, 1);
    world.deliver_all();
    world.cut_links.clear();
    let (stale_read, forwarded_read) = (world.read(0, 1), world.read(2, 1));
    world.deliver_all();
    assert_eq!(world.nodes[0].rejected_reads, [(stale_read, Refusal::Lost)]);
    assert_eq!(world.nodes[2].granted_reads, [(forwarded_read, 1)]);
}
