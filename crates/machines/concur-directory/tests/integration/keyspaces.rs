//! Keyspaces: their routes' life cycle, and the placement of shards and leaders.

use crate::model::{ExecuteChecked, Model};
use concur_base::{GroupId, StateMachine};
use concur_directory::{
    Command, Directory, DirectoryError, DirectoryRequest, Goal, GroupReport, KeyspaceChange, KeyspaceStep, NamespaceUpdate, NewRoute,
    Placement, Progress, QuorumChoice, RegionRule, RouteOrigin,
};

fn change(model: &mut Model, change: KeyspaceChange) -> Result<(), DirectoryError> {
    model.send(DirectoryRequest::change_keyspace("players", change))
}

/// Adds a route, and returns its shards once they are ready.
fn add_route(model: &mut Model, route: NewRoute) -> Vec<String> {
    change(model, KeyspaceChange::Create).unwrap();
    change(model, KeyspaceChange::AddRoute(route.clone())).unwrap();
    let shards = model.view().keyspaces[0].route(&route.prefix).unwrap().shards.clone();
    shards.iter().for_each(|shard| confirm(model, shard));
    shards
}

fn confirm(model: &mut Model, shard: &str) {
    let id = id_of(model, shard);
    model.report(id, model.namespace(shard).configuration.clone());
    let version = model.directory.scope_order(id).unwrap().version;
    model.directory.execute_checked(Command::ReportTxnScope { id, version, is_applied: true }).unwrap();
}

fn id_of(model: &Model, shard: &str) -> GroupId {
    model.directory.namespace(shard).unwrap().0
}

#[test]
fn route_is_not_moved_while_the_quorums_of_a_shard_change() {
    let mut model = Model::with_nodes(&["a", "b", "c"]);
    let shards = add_route(&mut model, NewRoute::new("eu/", 2));
    model.send(DirectoryRequest::order_quorums(&shards[1], 0, QuorumChoice::ByRegion)).unwrap();

    let mut update = NamespaceUpdate::default();
    update.placement = Some(Placement::Pinned);
    let request = DirectoryRequest::change_keyspace("players", KeyspaceChange::Update { prefix: None, update });
    let error = model.send(request.if_unchanged(&model.view())).unwrap_err();
    assert_eq!(error, DirectoryError::NotReady(format!("{} is changing its quorums (by region); retry in a moment", shards[1]).into()));
}

#[test]
fn each_node_gets_its_share_of_each_routes_shards_and_leaders() {
    for (regions, node_count, shard_count) in [(["a"; 3], 9, 18), (["a", "b", "c"], 9, 18), (["a"; 3], 7, 5), (["a"; 3], 20, 32)] {
        let mut model = Model::with_nodes(&regions);
        (0..5).for_each(|index| _ = model.create(&format!("other{index}"), |_| {}).unwrap());
        let routes = ["eu/", "us/"].map(|prefix| add_route(&mut model, NewRoute::new(prefix, shard_count)));
        (3..node_count).for_each(|index| model.add_node(regions[index % 3]));
        let mut move_count = 0;
        while let moves @ [_, ..] = &Vec::from_iter(std::iter::from_fn(|| model.place()))[..] {
            for planned_move in moves {
                model.reconfigure(planned_move.id);
                model.erase_copies(planned_move.id);
            }
            move_count += moves.len();
            assert!(move_count <= 3 * model.directory.namespaces.len(), "more moves than replicas on {node_count} nodes");
        }
        let leaders = model.directory.shard_leaders();
        for shards in routes {
            let assert_even = |has: &dyn Fn(&String, &String) -> bool| {
                let counts =
                    Vec::from_iter(model.directory.nodes.keys().map(|node| shards.iter().filter(|shard| has(node, shard)).count()));
                assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1, "{counts:?}");
            };
            assert_even(&|node, shard| model.namespace(shard).voters().contains(node));
            assert_even(&|node, shard| leaders[&id_of(&model, shard)] == *node);
        }
    }
}

#[test]
fn only_the_same_route_can_be_added_again() {
    let mut model = Model::with_nodes(&["a"; 3]);
    add_route(&mut model, NewRoute::new("eu/", 2));
    let before = model.directory.clone();
    change(&mut model, KeyspaceChange::AddRoute(NewRoute::new("eu/", 2))).unwrap();
    for (prefix, count) in [("eu/", 3), ("eu", 2), ("eu/a", 2), ("", 2), ("us/", 0), ("us/", 257), ("{us}", 2)] {
        assert!(change(&mut model, KeyspaceChange::AddRoute(NewRoute::new(prefix, count))).is_err(), "{prefix} {count}");
    }
    model.feature_level = Some(4);
    assert!(change(&mut model, KeyspaceChange::AddRoute(NewRoute::new("us/", 2))).is_err());
    assert_eq!(model.directory, before);
}

#[test]
fn shard_changes_its_rule_and_is_removed_only_with_its_route() {
    let mut model = Model::with_nodes(&["a", "a", "a", "b", "b", "b"]);
    let (shards, mut update) = (add_route(&mut model, NewRoute::new("eu/", 2)), NamespaceUpdate::default());
    update.regions = Some(RegionRule::Jurisdiction("a".into()));
    change(&mut model, KeyspaceChange::Update { prefix: None, update: update.clone() }).unwrap();
    assert!(shards.iter().all(|shard| Some(&model.namespace(shard).spec.regions) == update.regions.as_ref()));
    update.regions = Some(RegionRule::Anywhere);
    let shard = &shards[0];
    for request in [
        DirectoryRequest::update_namespace(shard, update),
        DirectoryRequest::cancel_namespace_change(shard),
        DirectoryRequest::set_txn_scope(shard, None),
        DirectoryRequest::remove_namespace(shard, true),
    ] {
        assert!(model.send(request).unwrap_err().to_string().contains("is a shard"));
    }

    change(&mut model, KeyspaceChange::RemoveRoute { prefix: "eu/".into(), force: false }).unwrap();
    let removal =
        Command::Keyspace("players".into(), KeyspaceStep::RemoveDrained { route_id: model.directory.route_of(shard).unwrap().0.id });
    for shard in &shards {
        assert_eq!(model.directory.execute_checked(removal.clone()), Err(DirectoryError::Conflict));
        confirm(&mut model, shard);
    }
    model.directory.execute_checked(removal).unwrap();
    assert_eq!(model.directory.live_namespaces().count(), 0);
    assert!(add_route(&mut model, NewRoute::new("eu/", 2)).iter().all(|new| !shards.contains(new)));
}

#[test]
fn routes_survive_a_snapshot_and_return_with_their_shards() {
    let [mut old, mut new] = [(); 2].map(|()| Model::with_nodes(&["a"; 3]));
    let (shards, mut loaded) = (add_route(&mut old, NewRoute::new("eu/", 2)), Directory::default());
    assert!(old.directory.image().is_sorted());
    loaded.load(&mut old.directory.image()).unwrap();
    assert_eq!(loaded.routes("players"), old.directory.routes("players"));
    for name in shards {
        assert_ne!(Goal::KeyspaceReady("players").progress(&new.view()), Progress::Done);
        let (id, configuration) = (id_of(&old, &name), old.namespace(&name).configuration.clone());
        new.directory.execute_checked(Command::Report(GroupReport { id, name: name.clone(), is_per_key: false, configuration })).unwrap();
        change(&mut new, KeyspaceChange::Create).unwrap();
        if name.ends_with(".000") {
            assert!(matches!(change(&mut new, KeyspaceChange::AddRoute(NewRoute::new("eu/", 2))), Err(DirectoryError::NotReady(_))));
        }
        new.directory.execute_checked(new.directory.shard_adoption(id, &"eu/".into(), 2).unwrap()).unwrap();
        assert_eq!(new.directory.shard_adoption(id, &"eu/".into(), 2), None);
        confirm(&mut new, &name);
    }
    assert_eq!(new.view().keyspaces, old.view().keyspaces);
}

#[test]
fn leaders_of_many_ordinary_namespaces_are_spread_within_a_region() {
    for (regions, namespace_count, share) in [(["eu"; 3], 6, 0), (["eu"; 3], 30, 10), (["eu", "us", "asia"], 30, 0)] {
        let mut model = Model::with_nodes(&regions);
        for index in 0..namespace_count {
            model.create(&format!("tenant{index}"), |_| {}).unwrap();
        }

        let leaders = model.directory.shard_leaders();
        assert!(model.directory.nodes.keys().all(|node| leaders.values().filter(|leader| *leader == node).count() == share), "{leaders:?}");
    }
}

/// The targets of copies and the manifests of backups store this value.
#[test]
fn route_origin_is_stable() {
    for shard in ["players.0000002a.000", "players.0000002a.063"] {
        assert_eq!(RouteOrigin::of_shard(shard, 7).unwrap().first_token(), 0xc06f_3b3d_ef00_0000);
    }
    assert_eq!(RouteOrigin::of_original("players"), None);
}

#[test]
fn copies_inherit_an_origin_and_random_tokens_prove_nothing() {
    let origin = |shard, token| RouteOrigin::of_shard(shard, token).unwrap();
    let first = origin("a.00000001.000", 0);
    assert_eq!(origin("b.00000002.000", first.first_token() + RouteOrigin::COUNTER_MASK), first);
    assert!(first.is_unrelated_to(origin("a.00000002.000", 0)) && !first.is_unrelated_to(first));
    assert!(!first.is_unrelated_to(origin("b.00000002.000", 0x1234_5678_9abc_def0)));
}
