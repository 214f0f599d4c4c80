//! A group with four voters continues with the pair to which its arbiter has granted the epoch.

use crate::test_cluster::{ELECTION_TIMEOUT, HEARTBEAT_INTERVAL, Setup, TestCluster};
use concur_base::{Epoch, Phase, ReplicaId, ReplicaSet, Strategy};
use concur_peers::{Change, ChangeError, Outcome};
use concur_replica::{Event, MemberState, Tie};
use std::collections::BTreeMap;

const ARBITER: Epoch = Epoch(5);
pub(crate) const WEST: [usize; 2] = [0, 1];
pub(crate) const EAST: [usize; 2] = [2, 3];

/// A cluster, with an arbiter that grants each epoch to the first complete pair that reports a tie.
pub(crate) struct Regions {
    pub(crate) cluster: TestCluster,
    grants: BTreeMap<Epoch, ReplicaSet>,
}

impl Regions {
    pub(crate) fn new(setup: Setup) -> Self {
        println!("{}", setup.strategy.traits.name);
        let mut cluster = TestCluster::new(setup);
        report_responsive(&mut cluster, ReplicaSet::first(4));
        (0..4).for_each(|index| cluster.offer(index, Event::Wake));
        write(&mut cluster, 0);
        cluster.run_for(ELECTION_TIMEOUT * 2);
        assert!(matches!(cluster.request_change(0, Change::Arbiter { history: Some(ARBITER) }), Outcome::Done(_)));

        let mut regions = Self { cluster, grants: BTreeMap::new() };
        regions.await_protection();
        regions
    }

    /// Advances time with the arbiter at work.
    pub(crate) fn run_until(&mut self, description: &str, condition: impl Fn(&Self) -> bool) {
        for _ in 0..1000 {
            if condition(self) {
                return;
            }
            for region in [WEST, EAST] {
                let pair = ids(region);
                let ties = region.into_iter().filter_map(|index| self.cluster.nodes[index].replica.as_ref()?.tie());
                for tie in ties.filter(|tie| pair.is_subset(tie.able_voters)) {
                    self.grants.entry(tie.epoch).or_insert(pair);
                }
            }
            if let Some((&epoch, &pair)) = self.grants.last_key_value() {
                (0..4).for_each(|index| self.cluster.offer(index, Event::TieBreak { epoch, arbiter: ARBITER, pair }));
            }
            self.cluster.run_for(HEARTBEAT_INTERVAL);
        }
        panic!("timed out waiting until {description}; trace notes: {:?}", self.cluster.trace_notes);
    }

    pub(crate) fn await_protection(&mut self) {
        self.run_until("four voters hold an epoch without a grant", |regions| {
            let epoch = epoch_of(&regions.cluster, 0);
            let votes = |index| regions.cluster.replica(index).role() == MemberState::Voter && epoch_of(&regions.cluster, index) == epoch;
            (0..4).all(votes) && !regions.grants.contains_key(&epoch)
        });
    }

    pub(crate) fn await_demotion(&mut self, survivors: [usize; 2]) {
        self.run_until("the survivors are two of three voters", |regions| {
            survivors.into_iter().all(|index| {
                let replica = regions.cluster.replica(index);
                let voters = replica.settings().configuration.voters();
                replica.role() == MemberState::Voter && voters.len() == 3 && ids(survivors).is_subset(voters)
            })
        });
    }
}

pub(crate) fn setups() -> impl Iterator<Item = Setup> {
    let has_leader = |strategy: &&Strategy| strategy.traits.has_leader;
    concur_decision::registry().iter().filter(has_leader).map(|strategy| Setup::new(*strategy, 4))
}

pub(crate) fn raft() -> Setup {
    Setup::new(concur_decision::find("raft").unwrap(), 4)
}

pub(crate) fn ids(region: [usize; 2]) -> ReplicaSet {
    region.into_iter().map(|index| ReplicaId(index as u8)).collect()
}

fn epoch_of(cluster: &TestCluster, index: usize) -> Epoch {
    cluster.replica(index).settings().configuration.epoch
}

pub(crate) fn write(cluster: &mut TestCluster, index: usize) {
    let request_id = cluster.submit_command(index, None, &[1, 1]);
    cluster.await_ok(request_id);
}

/// Silences a region without a broken connection, as a pause does.
pub(crate) fn silence(cluster: &mut TestCluster, region: [usize; 2]) {
    region.into_iter().for_each(|index| cluster.isolate(index));
}

fn report_responsive(cluster: &mut TestCluster, members: ReplicaSet) {
    for id in members.iter() {
        cluster.offer(id.0.into(), Event::ResponsiveMembers(members.without(id)));
    }
}

fn is_quorum(cluster: &TestCluster, index: usize, voters: [usize; 2]) -> bool {
    cluster.replica(index).settings().config.quorums.is_quorum(Phase::Accept, ids(voters))
}

#[test]
fn paused_region_loses_a_voter_and_returns() {
    // A short hold-down keeps ten losses quick.
    for mut regions in setups().map(|setup| Regions::new(Setup { hold_down: Some(HEARTBEAT_INTERVAL), ..setup })) {
        let mut write_count = 1;
        for (lost, survivors) in [(WEST, EAST), (EAST, WEST)].into_iter().cycle().take(10) {
            let grant_count = regions.grants.len();
            write(&mut regions.cluster, lost[0]);
            silence(&mut regions.cluster, lost);
            regions.await_demotion(survivors);
            write(&mut regions.cluster, survivors[1]);
            write_count += 2;
            assert_eq!(regions.cluster.applied_count(survivors[1], 1), write_count);
            assert_eq!(regions.grants.len(), grant_count + 1, "one grant must suffice");

            regions.cluster.heal_links();
            regions.await_protection();
        }
        regions.cluster.converge();
    }
}

#[test]
fn survivors_restart_without_the_arbiter() {
    for mut regions in setups().map(Regions::new) {
        WEST.into_iter().for_each(|index| regions.cluster.crash(index));
        regions.await_demotion(EAST);
        for index in EAST {
            regions.cluster.crash(index);
            regions.cluster.start(index);
        }
        write(&mut regions.cluster, 2);
        assert_eq!(regions.cluster.applied_count(2, 1), 2);
    }
}

#[test]
fn preferred_leader_returns_after_its_region() {
    let mut regions = Regions::new(Setup { preferred_leaders: vec!["n2".into()], ..raft() });
    silence(&mut regions.cluster, WEST);
    regions.await_demotion(EAST);
    assert!(regions.cluster.replica(2).settings().configuration.voters().contains(ReplicaId(1)), "the preferred voter keeps its vote");

    regions.cluster.heal_links();
    regions.await_protection();
    regions.cluster.run_until("n2 leads", |cluster| cluster.replica(1).inspect().is_leader());
}

#[test]
fn losing_side_serves_no_strong_read() {
    for mut regions in setups().map(Regions::new) {
        assert!(matches!(regions.cluster.request_change(0, Change::Lead { id: ReplicaId(0) }), Outcome::Done(_)));
        regions.await_protection();
        regions.cluster.cut_links.extend(WEST.into_iter().flat_map(|west| EAST.map(|east| [(west, east), (east, west)])).flatten());
        regions.grants.insert(epoch_of(&regions.cluster, 0), ids(EAST));
        regions.run_until("the old leader knows of the grant", |regions| regions.cluster.replica(0).granted_pair().is_some());

        let read = regions.cluster.submit_strong_read(0, 1);
        regions.await_demotion(EAST);
        write(&mut regions.cluster, 2);
        assert!(!regions.cluster.replies.get(&read).is_some_and(Result::is_ok));
    }
}

#[test]
fn grant_counts_only_in_its_epoch_and_for_its_pair() {
    let mut cluster = Regions::new(raft()).cluster;
    let (epoch, pair) = (epoch_of(&cluster, 0), ids(WEST));
    let invalid_grants = [
        (Epoch(epoch.0 - 1), ARBITER, pair),
        (Epoch(epoch.0 + 1), ARBITER, pair),
        (epoch, Epoch(0), pair),
        (epoch, ARBITER, ReplicaSet::one(ReplicaId(0))),
        (epoch, ARBITER, ids([0, 7])),
    ];
    for (epoch, arbiter, pair) in invalid_grants {
        cluster.offer(0, Event::TieBreak { epoch, arbiter, pair });
        assert_eq!(cluster.replica(0).granted_pair(), None);
    }

    cluster.offer(0, Event::TieBreak { epoch, arbiter: ARBITER, pair });
    assert!(is_quorum(&cluster, 0, WEST));
    for other_pair in [EAST, [0, 2], [1, 3]] {
        assert!(!is_quorum(&cluster, 0, other_pair));
    }

    // All voters are present, so the epoch ends without a demotion.
    (1..4).for_each(|index| cluster.offer(index, Event::TieBreak { epoch, arbiter: ARBITER, pair }));
    cluster.run_until("the epoch has ended", |cluster| epoch_of(cluster, 0) > epoch);
    assert_eq!(cluster.replica(0).settings().configuration.voters().len(), 4);
    cluster.offer(0, Event::TieBreak { epoch, arbiter: ARBITER, pair });
    assert!(!is_quorum(&cluster, 0, WEST));
}

#[test]
fn three_voters_take_no_grant() {
    let mut cluster = Regions::new(raft()).cluster;
    cluster.run_for(ELECTION_TIMEOUT * 2);
    assert!(matches!(cluster.request_change(0, Change::Demote { id: ReplicaId(3) }), Outcome::Done(_)));
    cluster.offer(0, Event::TieBreak { epoch: epoch_of(&cluster, 0), arbiter: ARBITER, pair: ids(WEST) });
    assert_eq!(cluster.replica(0).granted_pair(), None);

    cluster.isolate(0);
    cluster.run_for(ELECTION_TIMEOUT * 8);
    assert_eq!(cluster.replica(0).tie(), None);
}

#[test]
fn granted_epoch_takes_no_other_change() {
    let mut cluster = Regions::new(raft()).cluster;
    let follower = (0..4).find(|&index| !cluster.replica(index).inspect().is_leader()).unwrap();
    cluster.offer(follower, Event::TieBreak { epoch: epoch_of(&cluster, follower), arbiter: ARBITER, pair: ids(WEST) });
    let outcome = cluster.request_change(follower, Change::Confirm);
    assert!(matches!(outcome, Outcome::Refused(ChangeError::UnderWay { .. })), "{outcome:?}");
}

#[test]
fn arbiter_keeps_the_leader_and_the_majorities() {
    let mut cluster = Regions::new(raft()).cluster;
    cluster.run_for(ELECTION_TIMEOUT * 2);
    let weigh = Change::Weigh { id: ReplicaId(0), weight: 2 };
    let changes =
        [Change::Switch { strategy: "paxos".into() }, Change::Quorums { counts: Some((3, 2, 4)), by_region: false }, weigh.clone()];
    for change in changes {
        let Outcome::Refused(error) = cluster.request_change(0, change) else { panic!("the change was made") };
        assert!(error.to_string().contains("either-region"), "{error}");
    }

    for change in [Change::Switch { strategy: "zab".into() }, Change::Arbiter { history: None }, weigh] {
        assert!(matches!(cluster.request_change(0, change), Outcome::Done(_)));
        cluster.run_for(ELECTION_TIMEOUT * 2);
    }
}

#[test]
fn tie_is_reported_three_elections_after_the_last_contact() {
    for (lost, survivors) in [(WEST, EAST), (EAST, WEST)] {
        let mut cluster = Regions::new(raft()).cluster;
        cluster.run_for(ELECTION_TIMEOUT * 8);
        silence(&mut cluster, lost);
        cluster.run_for(ELECTION_TIMEOUT * 5 / 2);
        assert!(survivors.iter().all(|&index| cluster.replica(index).tie().is_none()));

        cluster.run_for(ELECTION_TIMEOUT);
        let tie = survivors.into_iter().find_map(|index| cluster.replica(index).tie());
        let (epoch, pair) = (epoch_of(&cluster, survivors[0]), ids(survivors));
        assert_eq!(tie, Some(Tie { epoch, election_count: 3, earlier_election_count: 0, heard_voters: pair, able_voters: pair }));
    }
}

#[test]
fn replaced_disk_leaves_its_pair_incomplete() {
    let mut cluster = Regions::new(raft()).cluster;
    silence(&mut cluster, WEST);
    cluster.replace_disk(3, cluster.replica(2).settings().configuration.clone());
    cluster.run_for(ELECTION_TIMEOUT * 12);
    assert_eq!(cluster.replica(2).tie().unwrap().able_voters, ReplicaSet::one(ReplicaId(2)));
    assert_eq!(cluster.replica(3).tie(), None);
}

#[test]
fn replaced_disks_of_a_region_complete_no_quorum() {
    for mut cluster in setups().map(|setup| Regions::new(setup).cluster) {
        // Of the remaining disks, only that of member 2 has this write.
        cluster.isolate(3);
        write(&mut cluster, 0);
        let configuration = cluster.replica(2).settings().configuration.clone();
        cluster.heal_links();
        cluster.isolate(2);
        WEST.into_iter().for_each(|index| cluster.replace_disk(index, configuration.clone()));

        // The second start finds the state that member 3 has sent.
        for _ in 0..2 {
            let applied_count = cluster.applied_count(3, 1);
            cluster.submit_command(3, None, &[1, 1]);
            cluster.run_for(ELECTION_TIMEOUT * 12);
            assert_eq!(cluster.applied_count(3, 1), applied_count);
            for index in WEST {
                assert_ne!(cluster.replica(index).role(), MemberState::Voter);
                cluster.crash(index);
                cluster.start(index);
            }
        }
    }
}

#[test]
fn region_with_hung_disks_leaves_the_grant_to_the_other() {
    for mut regions in setups().map(Regions::new) {
        WEST.into_iter().for_each(|index| regions.cluster.nodes[index].is_sync_paused = true);
        let request_id = regions.cluster.submit_command(2, None, &[1, 1]);
        regions.await_demotion(EAST);
        regions.cluster.await_ok(request_id);
        assert_eq!(Vec::from_iter(regions.grants.into_values()), [ids(EAST)]);
    }
}

#[test]
fn sleeping_group_fails_over_before_its_turn_to_wake() {
    for (lost, survivors) in [(WEST, EAST), (EAST, WEST)] {
        let mut regions = Regions::new(Setup { sleep_after: Some(ELECTION_TIMEOUT), ..raft() });
        regions.run_until("all sleep", |regions| (0..4).all(|index| regions.cluster.replica(index).is_asleep()));
        regions.cluster.run_for(ELECTION_TIMEOUT * 20);
        assert!((0..4).all(|index| regions.cluster.replica(index).tie().is_none()));

        silence(&mut regions.cluster, lost);
        report_responsive(&mut regions.cluster, ids(survivors));
        regions.await_demotion(survivors);
        write(&mut regions.cluster, survivors[0]);
    }
}
