//! Recovery from records and marks.

use super::world::{Setup, World, entries, mark, records, replica_id, zxid};
use concur_base::{Input, Instance, Protocol, QuorumRule, QuorumSystem, ReplicaSet};
use concur_decision::zab::{Record, ZabEpoch};

#[test]
fn recovery_rejects_inconsistent_records() {
    let recover = |record: Record| {
        let stored = records(3, 2, &[1, 2]).into_iter().chain([record]).collect();
        World::recover(&Setup::with_voters(3), 0, stored, mark(0, ZabEpoch(0)))
    };
    assert!(recover(Record::Append { first_position: 2, entries: entries(&[3]) }).is_ok());
    for record in [
        Record::AcceptedEpoch { epoch: ZabEpoch(2), promised_to: None },
        Record::AcceptedEpoch { epoch: ZabEpoch(3), promised_to: Some(replica_id(1)) },
        Record::CurrentEpoch { epoch: ZabEpoch(1) },
        Record::CurrentEpoch { epoch: ZabEpoch(4) },
        Record::Append { first_position: 1, entries: entries(&[3]) },
        Record::Append { first_position: 3, entries: entries(&[3]) },
        Record::Append { first_position: 2, entries: entries(&[1]) },
        Record::Append { first_position: 2, entries: entries(&[4]) },
        Record::Truncate { length: 3 },
        Record::Base { zxid: zxid(4, 9) },
    ] {
        assert!(recover(record.clone()).is_err(), "{record:?}");
    }
}

#[test]
fn state_ahead_of_the_history_replaces_it_but_not_the_current_epoch() {
    let zab = World::recover(&Setup::with_voters(3), 0, records(1, 1, &[1, 1, 1]), mark(2, ZabEpoch(4))).expect("the mark may be ahead");
    let expected = [
        Record::AcceptedEpoch { epoch: ZabEpoch(4), promised_to: None },
        Record::Base { zxid: zxid(4, 2) },
        Record::CurrentEpoch { epoch: ZabEpoch(1) },
    ];
    assert_eq!(zab.checkpoint(), expected);
}

#[test]
fn state_behind_the_base_is_replaced_by_a_snapshot() {
    for leader in [0, 2] {
        let stored: Vec<Record> = records(1, 1, &[]).into_iter().chain([Record::Base { zxid: zxid(1, 5) }]).collect();
        let mut world = World::from_records(Setup::with_voters(3), vec![stored; 3]);
        for i in [0, 1] {
            world.nodes[i].saved_mark = mark(5, ZabEpoch(1));
            world.reboot(i);
        }
        world.campaign(leader);
        world.deliver_all();
        world.step(2, Input::Wanted(Instance::slot(0)));
        world.install_snapshot(2);
        assert_eq!((world.leader(), world.nodes[2].applied_count()), (Some(leader), 5));
    }
}

#[test]
fn recovery_rejects_quorums_that_could_have_two_leaders() {
    let can_start = |prepare, accept| {
        let quorums = QuorumSystem { voters: ReplicaSet::first(4), rule: QuorumRule::Counts { prepare, accept, fast: 4 } };
        World::recover(&Setup { quorums, ..Setup::with_voters(4) }, 0, Vec::new(), mark(0, ZabEpoch(0))).is_ok()
    };
    assert!(can_start(3, 2));
    assert!(!can_start(2, 3), "two discovery quorums need not intersect");
    assert!(!can_start(3, 1), "a discovery quorum and a broadcast quorum need not intersect");
}
