//! Each test damages a valid directory in several ways, and expects the check to name the invariant.

use crate::test_directory::{APP, ERASURE, OLD, SUCCESSOR, full_directory};
use crate::{
    Command, Directory, ErasureRecord, ErasureReport, Holder, Lifecycle, Namespace, PurgeRecord, RegionRule, RestoreGap, Route,
    UndoneErasures, UnscrubbedCopy,
};
use concur_base::{Epoch, GroupId};

const UNKNOWN: GroupId = GroupId(99);

#[track_caller]
fn assert_noticed<T>(invariant: &str, damage: impl FnOnce(&mut Directory) -> T) {
    let mut directory = full_directory();
    assert_eq!(directory.check_invariants(), Ok(()));

    damage(&mut directory);
    let message = directory.check_invariants().expect_err(invariant);
    assert!(message.contains(invariant), "expected `{invariant}`, and got: {message}");
}

fn group(directory: &mut Directory, id: GroupId) -> &mut Namespace {
    directory.namespaces.get_mut(&id).unwrap()
}

#[test]
fn message_names_the_subject_and_the_invariant() {
    let mut directory = full_directory();
    directory.removed_ids.insert(APP);
    let message = "GroupId(1) breaks the directory's invariant that a listed group is either live or removed";
    assert_eq!(directory.check_invariants(), Err(message.to_owned()));
}

#[test]
fn misused_ids_and_names_are_noticed() {
    assert_noticed("either live or removed", |directory| group(directory, OLD).lifecycle = Lifecycle::Ready);
    assert_noticed("a name belongs to one group", |directory| group(directory, OLD).name = "app".into());
    assert_noticed("a replaced group", |directory| directory.successions.replaced_ids.insert(OLD));
    assert_noticed("an unreleased group", |directory| directory.successions.unreleased_ids.insert(OLD));
    assert_noticed("an unused id", |directory| directory.removed_ids.insert(SUCCESSOR));
    assert_noticed("predecessor is live", |directory| group(directory, APP).name = "other".into());
    assert_noticed("one pending successor", |directory| {
        let pending = &mut directory.successions.pending;
        pending.insert(UNKNOWN, pending[&SUCCESSOR].clone())
    });
}

#[test]
fn records_that_outlive_their_groups_are_noticed() {
    assert_noticed("a previous placement", |directory| group(directory, APP).target = None);
    assert_noticed("following geography", |directory| directory.geographic_ids.insert(UNKNOWN));
    assert_noticed("an order of quorums", |directory| group(directory, APP).configuration.epoch.0 += 1);
    assert_noticed("a tie-break belongs", |directory| directory.tie_breaks.insert(OLD, directory.tie_breaks[&APP].clone()));
    assert_noticed("granted to two voters", |directory| directory.tie_breaks.get_mut(&APP).unwrap().pair.pop());
    assert_noticed("dropped voters belong", |directory| directory.successions.pending.clear());
    assert_noticed("a dropped voter is a node", |directory| directory.dropped_voters.insert(APP, ["n9".to_owned()].into()));
    assert_noticed("a scope order has the key", |directory| directory.scope_orders.get_mut(&APP).unwrap().confirmed_by = Some(OLD));
    assert_noticed("a scope order precedes", |directory| directory.scope_orders.get_mut(&APP).unwrap().version = u64::MAX);
}

#[test]
fn wrong_holders_are_noticed() {
    let set_holder =
        |id, name: &'static str, holder| move |directory: &mut Directory| group(directory, id).holders.insert(name.into(), holder);
    assert_noticed("a holder is a node", set_holder(APP, "n9", Holder::Member));
    assert_noticed("a copy of a removed group", set_holder(OLD, "n0", Holder::Member));
    assert_noticed("a copy of a removed group", set_holder(OLD, "n0", Holder::Diverged));
    assert_noticed("erase order is for a reported epoch", set_holder(APP, "n0", Holder::Leaver(Epoch(9))));
    assert_noticed("a member of a live group", set_holder(APP, "n0", Holder::Diverged));
    assert_noticed("a member of a live group", |directory| group(directory, APP).holders.remove("n0"));
    assert_noticed("a node of a target", |directory| group(directory, APP).holders.remove("n2"));
    assert_noticed("a removed group has no target", |directory| group(directory, OLD).target = Some(Default::default()));
}

#[test]
fn erasures_that_cannot_end_are_noticed() {
    let order_scrub = |name: &'static str, version| {
        move |directory: &mut Directory| directory.erasures.get_mut(&ERASURE).unwrap().awaited.insert(name.into(), version)
    };
    assert_noticed("waits only for nodes", order_scrub("n9", 0));
    assert_noticed("an order to scrub precedes", order_scrub("n0", u64::MAX));
    assert_noticed("an erasure belongs", |directory| directory.erasures.get_mut(&ERASURE).unwrap().group = UNKNOWN);
    assert_noticed("an undone erasure", |directory| directory.successions.undone_erasures.insert(ERASURE + 1));
    assert_noticed("one gap of erasures", |directory| {
        directory.restore_gaps.open = vec![RestoreGap::of_erasures("app", UndoneErasures::default()); 2];
    });
}

#[test]
fn stray_progress_of_erasures_is_noticed() {
    let report_erasure = |directory: &mut Directory, purge| {
        let queued = vec![ErasureRecord { number: 1, ..ErasureRecord::default() }];
        let report = ErasureReport { queued, purge, ..ErasureReport::default() };
        directory.execute(Command::ReportErasures { id: APP, report }).unwrap();
    };
    assert_noticed("the progress of erasures", |directory| directory.erasure_progress.insert(UNKNOWN, Default::default()));
    assert_noticed("unpurged erasures", |directory| {
        report_erasure(directory, None);
        directory.erasure_progress.insert(OLD, directory.erasure_progress[&APP].clone())
    });
    assert_noticed("the order of a purge", |directory| {
        report_erasure(directory, Some(PurgeRecord { number: 1, last_queued: 1, ..PurgeRecord::default() }));
        directory.erasures.clear();
    });
}

#[test]
fn wrong_records_of_nodes_are_noticed() {
    let add_copy = |id, version| {
        let copy = UnscrubbedCopy { namespace: "app".into(), version };
        move |directory: &mut Directory| directory.nodes.get_mut("n0").unwrap().unscrubbed_copies.insert(id, copy)
    };
    assert_noticed("an unscrubbed copy", add_copy(UNKNOWN, 0));
    assert_noticed("the deletion of a copy", add_copy(APP, u64::MAX));
    assert_noticed("a node's region", |directory| directory.regions.remove("eu"));
    assert_noticed("a stated zone", |directory| directory.regions.remove("rack"));
    assert_noticed("a retiring node", |directory| directory.listings.insert("n2".into(), crate::state::Listing::Retiring));
    assert_noticed("belongs to a node", |directory| directory.node_fences.insert("n9".into(), Default::default()));
}

#[test]
fn ambiguous_routes_are_noticed() {
    let set_routes = |routes: [(u32, &'static str); 2]| {
        let routes = routes.map(|(id, prefix)| Route { id, prefix: prefix.into(), shard_count: 1, has_stores: true, is_removing: false });
        move |directory: &mut Directory| directory.keyspaces.insert("players".into(), routes.into())
    };
    assert_noticed("in key order", set_routes([(1, "us/"), (2, "eu/")]));
    assert_noticed("do not overlap", set_routes([(1, "eu/"), (2, "eu/fr/")]));
    assert_noticed("different ids", set_routes([(1, "eu/"), (1, "us/")]));
}

#[test]
fn wrong_record_of_a_recovery_is_noticed() {
    assert_noticed("an inherited group", |directory| directory.recovery.inherited_ids.insert(UNKNOWN));
    assert_noticed("an ordered rule", |directory| directory.recovery.ordered_rules.insert(UNKNOWN));
    assert_noticed("an inherited rule", |directory| group(directory, APP).spec.regions = RegionRule::Regions(vec!["eu".into()]));
    assert_noticed("only a recovered directory", |directory| {
        directory.recovery.history = Epoch(0);
        directory.recovery.is_paused = true;
    });
}

#[test]
fn contradictory_access_rules_are_noticed() {
    assert_noticed("only a protected cluster", |directory| directory.operators.primary.is_enabled = false);
    assert_noticed("a closed cluster", |directory| directory.strict_access_grace_s = Some(0));
}
