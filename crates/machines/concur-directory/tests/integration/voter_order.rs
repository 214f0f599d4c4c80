//! The order in which a move changes the voters.

use crate::model::{Model, names, with_disk};
use concur_base::GroupId;
use concur_directory::{DirectoryRequest, NamespaceUpdate, Placement, RegionRule, Survival, next_change};
use concur_peers::{Change, Role};
use std::collections::BTreeSet;

/// A cluster with a node for each letter, in the region of that name. The namespace `orders` is pinned to the first `voter_count`.
fn cluster(regions: &str, voter_count: usize) -> (Model, GroupId) {
    let regions = Vec::from_iter(regions.split_terminator("").skip(1));
    let mut model = Model::with_nodes(&regions);
    let id = model.create("orders", |new| new.members = (0..voter_count).map(|index| format!("n{index}")).collect()).unwrap();
    (model, id)
}

fn pin(model: &mut Model, members: Vec<String>) {
    let mut update = NamespaceUpdate::default();
    update.members = Some(members);
    model.send(DirectoryRequest::update_namespace("orders", update)).unwrap();
}

fn regions_survived(model: &Model) -> usize {
    let members = &model.namespace("orders").configuration.members;
    let regions = Vec::from_iter(members.iter().filter(|member| member.role.votes()).map(|member| &member.region));
    let count_in = |region: &&String| regions.iter().filter(|other| *other == region).count();
    let mut sizes = Vec::from_iter(BTreeSet::from_iter(regions.clone()).iter().map(count_in));
    sizes.sort_unstable();
    (1..sizes.len()).take_while(|&lost| 2 * sizes[..sizes.len() - lost].iter().sum::<usize>() > regions.len()).count()
}

/// Carries out the moves, and returns the fewest regions that the voters survive in any epoch.
fn lowest_tolerance(model: &mut Model, id: GroupId) -> usize {
    let reachable = model.directory.nodes.keys().cloned().collect();
    let mut lowest = regions_survived(model);
    for _ in 0..100 {
        let namespace = model.namespace("orders");
        let learner = namespace.configuration.members.iter().find(|member| matches!(member.role, Role::Promised { .. }));
        let promotion = learner.map(|member| Change::Promote { id: member.id, incarnation: 1 });
        if let Some(change) = promotion.or_else(|| next_change(&model.directory, namespace, &reachable)) {
            model.report(id, namespace.configuration.next(&with_disk(change), concur_decision::find).unwrap());
            model.erase_copies(id);
        } else if model.place().is_none() {
            return lowest;
        }
        lowest = lowest.min(regions_survived(model));
    }
    panic!("the voters keep changing");
}

#[test]
fn pinned_move_survives_as_many_regions_as_its_start_and_its_goal() {
    let cases = [("abc", "cab", 1), ("aabbc", "ccbba", 1), ("abc", "aadde", 1), ("aadde", "abc", 1), ("abcde", "edcba", 2)];
    for (start, goal, expected) in cases {
        let (mut model, id) = cluster(&format!("{start}{goal}"), start.len());
        let members = Vec::from_iter((start.len()..start.len() + goal.len()).map(|index| format!("n{index}")));
        pin(&mut model, members.clone());
        assert_eq!(lowest_tolerance(&mut model, id), expected, "from {start} to {goal}");
        assert_eq!(Vec::from_iter(model.namespace("orders").voters()), members);
    }
}

#[test]
fn planned_move_survives_as_many_regions_as_its_start_and_its_goal() {
    let cases =
        [("aabcd", "e", "abe", 3, 1), ("aabbc", "de", "cde", 3, 1), ("abc", "adede", "ade", 5, 1), ("xdddabcef", "abce", "abcef", 9, 2)];
    for (start, spare_nodes, allowed, replicas, expected) in cases {
        let (mut model, id) = cluster(&format!("{start}{spare_nodes}"), start.len());
        let mut update = NamespaceUpdate::default();
        update.placement = Some(Placement::Planned { replicas, survive: Survival::Node });
        update.regions = Some(RegionRule::Regions(allowed.chars().map(String::from).collect()));
        model.send(DirectoryRequest::update_namespace("orders", update)).unwrap();
        assert_eq!(lowest_tolerance(&mut model, id), expected, "from {start} to {allowed}");
        let members = &model.namespace("orders").configuration.members;
        assert_eq!(members.len(), replicas as usize);
        assert!(members.iter().all(|member| allowed.contains(&member.region)), "{members:?}");
    }
}

#[test]
fn unreachable_leaver_goes_first() {
    let (mut model, _) = cluster("abcab", 3);
    pin(&mut model, names(&["n2", "n3", "n4"]));
    let reachable = names(&["n0", "n2", "n3", "n4"]).into_iter().collect();
    let change = next_change(&model.directory, model.namespace("orders"), &reachable);
    assert!(matches!(&change, Some(Change::Replace { id, newcomer }) if id.0 == 1 && newcomer.name == "n4"), "{change:?}");
}

#[test]
fn restarting_leaver_is_awaited_only_if_its_departure_would_crowd_a_region() {
    // Of the leavers n3 and n4, only n4 shares a region with a voter that stays.
    let (mut model, id) = cluster("abcda", 5);
    pin(&mut model, names(&["n0", "n1", "n2"]));
    let configuration = model.namespace("orders").configuration.clone();
    let removal = |name: &str| Change::Remove { id: configuration.member_by_name(name).unwrap().id };
    assert_eq!(model.proposals(id, 0), [removal("n4")]);

    model.availability.unreachable = ["n3".to_owned()].into();
    assert_eq!(model.proposals(id, 1), []);
    assert_eq!(model.proposals(id, 60), [removal("n3")], "a node that stays down must not block the move");

    model.availability.unreachable = ["n4".to_owned()].into();
    assert_eq!(model.proposals(id, 1), [removal("n4")]);
}

#[test]
fn growth_waits_for_a_stalled_newcomer_only_if_the_next_would_crowd_a_region() {
    for (regions, waits) in [("abcda", true), ("abcde", false)] {
        let (mut model, id) = cluster(regions, 3);
        pin(&mut model, names(&["n0", "n1", "n2", "n3", "n4"]));
        let mut reachable = BTreeSet::from_iter(model.directory.nodes.keys().cloned());
        let first = next_change(&model.directory, model.namespace("orders"), &reachable).unwrap();
        assert!(matches!(&first, Change::Add { newcomer, .. } if newcomer.name == "n3"), "{first:?}");
        model.report(id, model.namespace("orders").configuration.next(&first, concur_decision::find).unwrap());

        reachable.remove("n3");
        let second = next_change(&model.directory, model.namespace("orders"), &reachable);
        assert_eq!(second.is_none(), waits, "{regions}: {second:?}");
    }
}

#[test]
fn observer_takes_over_a_vote_in_one_epoch() {
    let (mut model, id) = cluster("abca", 3);
    let mut update = NamespaceUpdate::default();
    update.observers = Some(names(&["n3"]));
    model.send(DirectoryRequest::update_namespace("orders", update)).unwrap();
    model.reconfigure(id);

    let epoch = model.namespace("orders").configuration.epoch;
    pin(&mut model, names(&["n1", "n2", "n3"]));
    assert_eq!(lowest_tolerance(&mut model, id), 1);
    assert_eq!(model.namespace("orders").configuration.epoch.0, epoch.0 + 1);
    assert_eq!(Vec::from_iter(model.namespace("orders").holders.keys()), ["n1", "n2", "n3"]);
}
