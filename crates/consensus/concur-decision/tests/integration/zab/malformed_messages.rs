//! Messages that no correct voter sends.

use super::world::{Setup, World, entries, records, world_led_by_first, zxid};
use concur_base::{BootCount, Context, Input, Protocol, ReadId, ReplicaId, Rng, Wire};
use concur_decision::zab::{HistoryRank, Message, Timer, ZabEpoch};

#[test]
fn messages_from_non_voters_are_ignored() {
    let mut world = world_led_by_first(Setup::with_voters(3));
    world.inject(9, 0, Message::StaleEpoch { epoch: ZabEpoch(9) });
    world.inject(9, 0, Message::NewEpoch { epoch: ZabEpoch(9), is_handover: true });
    assert_eq!((world.leader(), world.accepted_epoch(0), world.in_flight.len()), (Some(0), 1, 0));
}

#[test]
fn invalid_entries_and_epochs_are_dropped() {
    let mut world = World::from_records(Setup::with_voters(3), vec![records(3, 1, &[1, 1]); 3]);
    for (prev, epochs) in
        [(zxid(1, u64::MAX), &[3][..]), (zxid(1, 2), &[3, 2]), (zxid(1, 2), &[4]), (zxid(1, 2), &[0]), (zxid(1, 1), &[2, 3])]
    {
        world.inject(0, 1, Message::Diff { epoch: ZabEpoch(3), prev, entries: entries(epochs) });
        world.inject(0, 1, Message::Proposal { epoch: ZabEpoch(3), prev, commit_length: u64::MAX, entries: entries(epochs) });
    }
    world.inject(0, 1, Message::StaleEpoch { epoch: ZabEpoch(u64::MAX) });
    world.inject(0, 1, Message::NewLeader { epoch: ZabEpoch(3), prev: zxid(1, 1) });
    assert_eq!((world.history(1), world.accepted_epoch(1), world.current_epoch(1), world.decided_end()), (vec![1, 1], 3, 1, 0));
}

/// A well-formed message with small or extreme numbers.
fn arbitrary_message(rng: &mut Rng) -> Message {
    let mut number = || if rng.chance(30_000) { [1 << 48, u64::MAX][rng.below(2) as usize] } else { rng.below(5) };
    let (epoch, other_epoch, length, other_length) = (ZabEpoch(number()), ZabEpoch(number()), number(), number());
    let (prev, last_zxid) = (zxid(number(), number()), zxid(number(), number()));
    let (rank, id) = (HistoryRank { current_epoch: other_epoch, last_zxid }, ReadId { boot: BootCount(1), number: length });
    let epochs: Vec<u64> = (0..rng.below(3)).map(|_| rng.below(5)).collect();
    let mut messages = vec![
        Message::Notification { round: epoch, rank },
        Message::FollowerInfo { round: epoch, accepted_epoch: other_epoch },
        Message::NewEpoch { epoch, is_handover: rng.chance(500_000) },
        Message::AckEpoch { epoch, rank },
        Message::StaleEpoch { epoch },
        Message::Handover { epoch },
        Message::Trunc { epoch, last_zxid, limit: prev },
        Message::Diff { epoch, prev, entries: entries(&epochs) },
        Message::Snap { epoch, base: prev },
        Message::SyncAck { epoch, last_zxid },
        Message::NewLeader { epoch, prev },
        Message::Proposal { epoch, prev, commit_length: length, entries: entries(&epochs) },
        Message::Ack { epoch, last_zxid },
        Message::Nack { epoch, prev_length: length, length: other_length },
        Message::Commit { epoch, committed: prev },
        Message::Heartbeat { epoch, round: length, committed: prev },
        Message::HeartbeatResponse { epoch, round: length },
        Message::ReadIndexRequest { id },
        Message::ReadIndexResponse { id, committed: prev },
        Message::ReadIndexRejected { id },
    ];
    messages.swap_remove(rng.below(messages.len() as u64) as usize)
}

/// Steps a copy of a replica outside the world, whose safety checks do not hold if voters lie.
#[test]
fn arbitrary_messages_round_trip_and_cause_no_panic() {
    for seed in 0..1_000 {
        let mut rng = Rng::new(seed);
        let setup = Setup { message_bytes_max: 1, ..Setup::with_voters(3) };
        let mut world = World::from_records(setup, vec![records(2, 2, &[1, 2, 2]), records(2, 1, &[1, 1]), records(2, 2, &[1])]);
        world.campaign(0);
        for _ in 0..rng.below(40) {
            if !world.in_flight.is_empty() {
                world.deliver(0);
            }
        }
        let i = rng.below(3) as usize;
        let (mut zab, mut cx) = (world.protocol(i).clone(), Context::new(world.now, Rng::new(seed), world.nodes[i].cx.config.clone()));
        for _ in 0..50 {
            let message = arbitrary_message(&mut rng);
            assert_eq!(Message::from_bytes(&message.to_bytes()).as_ref(), Ok(&message));
            zab.step(Input::Receive { from: ReplicaId(rng.below(3) as u8), message }, &mut cx);
            zab.step(Input::Expired(Timer::Heartbeat), &mut cx);
        }
        let recovered = World::recover(&world.setup, i, zab.checkpoint(), world.nodes[i].saved_mark.clone());
        assert!(recovered.is_ok(), "seed {seed}: {recovered:?}");
    }
}
