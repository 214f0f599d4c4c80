//! A region that returns gets its second vote back only when that does not stop the region that serves.

use crate::test_cluster::{ELECTION_TIMEOUT, HEARTBEAT_INTERVAL, Setup};
use crate::tie_break::{EAST, Regions, WEST, ids, raft, setups, silence, write};
use concur_base::{Health, ReplicaId};
use concur_peers::{Change, ChangeError, Outcome};
use concur_replica::Event;
use std::time::Duration;

/// Much longer than a catch-up, so that a failback's length shows how many periods it has waited.
const HOLD_DOWN: Duration = Duration::from_secs(2);

fn start(setup: Setup) -> Regions {
    Regions::new(Setup { hold_down: Some(HOLD_DOWN), ..setup })
}

fn lose_west(regions: &mut Regions) {
    silence(&mut regions.cluster, WEST);
    regions.await_demotion(EAST);
}

/// Returns the number of whole hold-down periods until four voters are back.
fn return_west(regions: &mut Regions) -> u32 {
    let returned_at = regions.cluster.now;
    regions.cluster.heal_links();
    regions.await_protection();
    regions.cluster.now.since(returned_at).div_duration_f64(HOLD_DOWN) as u32
}

fn relapse(regions: &mut Regions) {
    lose_west(regions);
    return_west(regions);
    lose_west(regions);
}

fn learner(regions: &Regions) -> Option<ReplicaId> {
    ids(WEST).minus(regions.cluster.replica(EAST[0]).settings().configuration.voters()).iter().next()
}

fn write_for(regions: &mut Regions, duration: Duration) {
    let end = regions.cluster.now + duration;
    while regions.cluster.now < end {
        write(&mut regions.cluster, EAST[0]);
    }
}

#[test]
fn hold_down_begins_with_a_relapse_and_doubles() {
    let mut regions = start(raft());
    let periods = [(); 4].map(|()| {
        lose_west(&mut regions);
        return_west(&mut regions)
    });
    assert_eq!(periods, [0, 1, 2, 4]);
}

#[test]
fn stable_period_ends_the_hold_down() {
    let mut regions = start(raft());
    relapse(&mut regions);
    assert_eq!(return_west(&mut regions), 1);

    regions.cluster.run_for(HOLD_DOWN * 10);
    lose_west(&mut regions);
    assert_eq!(return_west(&mut regions), 0);
}

#[test]
fn flapping_link_no_longer_stops_the_serving_region() {
    for mut regions in setups().map(start) {
        relapse(&mut regions);
        let epoch = regions.cluster.replica(EAST[0]).settings().configuration.epoch;

        // A cut this short can fit between two reports of the learner.
        for _ in 0..4 {
            regions.cluster.heal_links();
            write_for(&mut regions, HOLD_DOWN / 2);
            silence(&mut regions.cluster, WEST);
            write_for(&mut regions, ELECTION_TIMEOUT + HEARTBEAT_INTERVAL * 3);
        }
        assert_eq!(regions.cluster.replica(EAST[0]).settings().configuration.epoch, epoch);
        assert_eq!(return_west(&mut regions), 1);
    }
}

#[test]
fn restarted_voter_of_the_unsteady_region_promotes_nobody() {
    let mut regions = start(raft());
    relapse(&mut regions);
    for index in WEST {
        regions.cluster.crash(index);
        regions.cluster.start(index);
    }
    assert_eq!(return_west(&mut regions), 1);
}

#[test]
fn learner_is_promoted_while_its_neighbour_stays_down() {
    let mut regions = start(raft());
    relapse(&mut regions);
    let learner_index = usize::from(learner(&regions).unwrap().0);
    regions.cluster.crash(WEST.into_iter().find(|&index| index != learner_index).unwrap());

    regions.cluster.heal_links();
    regions.run_until("the learner votes", |regions| learner(regions).is_none());
    write(&mut regions.cluster, EAST[0]);
}

#[test]
fn operator_promotes_without_a_hold_down() {
    let mut regions = start(raft());
    relapse(&mut regions);
    regions.cluster.heal_links();
    regions.cluster.run_for(HOLD_DOWN / 2);

    let promotion = Change::Promote { id: learner(&regions).unwrap(), incarnation: 0 };
    assert!(matches!(regions.cluster.request_change(EAST[0], promotion), Outcome::Done(_)));
}

#[test]
fn planned_restarts_are_no_relapse() {
    let mut regions = start(raft());
    for _ in 0..3 {
        WEST.into_iter().for_each(|index| regions.cluster.offer(index, Event::Shutdown));
        regions.cluster.run_for(HEARTBEAT_INTERVAL);
        WEST.into_iter().for_each(|index| regions.cluster.crash(index));
        regions.await_demotion(EAST);

        for index in WEST {
            regions.cluster.start(index);
            EAST.into_iter().for_each(|survivor| regions.cluster.offer(survivor, Event::PeerHealth(ReplicaId(index as u8), Health::Up)));
        }
        assert_eq!(return_west(&mut regions), 0);
    }

    // An earlier announcement does not excuse a later failure.
    lose_west(&mut regions);
    assert_eq!(return_west(&mut regions), 0);
    lose_west(&mut regions);
    assert_eq!(return_west(&mut regions), 1);
}

#[test]
fn learner_that_is_behind_by_few_decisions_but_much_time_is_not_promoted() {
    let mut regions = start(raft());
    lose_west(&mut regions);
    write_for(&mut regions, ELECTION_TIMEOUT * 2);
    regions.cluster.positions.extend(WEST.map(|index| (index, ELECTION_TIMEOUT)));
    regions.cluster.heal_links();

    write_for(&mut regions, ELECTION_TIMEOUT * 12);
    let id = learner(&regions).expect("the learner has been promoted");
    let outcome = regions.cluster.request_change(EAST[0], Change::Promote { id, incarnation: 0 });
    assert!(matches!(outcome, Outcome::Refused(ChangeError::Behind { lag: 1..1024, .. })), "{outcome:?}");

    regions.cluster.positions.clear();
    write_for(&mut regions, ELECTION_TIMEOUT * 6);
    assert_eq!(learner(&regions), None);
}

#[test]
fn short_stalls_add_up_to_a_tie() {
    let mut cluster = start(raft()).cluster;
    assert!(matches!(cluster.request_change(0, Change::Lead { id: ReplicaId(2) }), Outcome::Done(_)));
    let ties = [(); 3].map(|()| {
        cluster.heal_links();
        write(&mut cluster, EAST[0]);
        cluster.run_for(ELECTION_TIMEOUT);
        silence(&mut cluster, WEST);
        cluster.run_for(ELECTION_TIMEOUT * 2);
        EAST.into_iter().find_map(|index| cluster.replica(index).tie())
    });

    assert_eq!(ties[0], None);
    assert!(ties[2].is_some_and(|tie| tie.election_count < 3 && tie.earlier_election_count >= 3), "{ties:?}");

    // A neighbour that falls silent with the other region completes no pair, although it was heard a moment ago.
    cluster.heal_links();
    write(&mut cluster, EAST[0]);
    cluster.run_for(ELECTION_TIMEOUT);
    cluster.isolate(EAST[0]);
    cluster.run_for(ELECTION_TIMEOUT * 2);
    let tie = cluster.replica(EAST[0]).tie();
    assert!(tie.is_none_or(|tie| tie.able_voters.len() == 1), "{tie:?}");
}
