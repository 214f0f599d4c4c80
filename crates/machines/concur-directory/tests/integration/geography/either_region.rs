//! The placement of namespaces that survive either of two regions.

use super::{create, labels, labels_of, set_absent, settle, update};
use crate::model::{ExecuteChecked, Model, names};
use concur_base::GroupId;
use concur_directory::{
    DirectoryRequest, KeyspaceChange, NewNode, NewRoute, Placement, QuorumChoice, RegionRule, RestoreRequest, Survival, plan,
};
use concur_peers::Change;

const EITHER_REGION: Placement = Placement::Planned { replicas: 4, survive: Survival::EitherRegion };
const JAPAN_AND_SEOUL: [&str; 5] = ["tokyo", "tokyo", "osaka", "osaka", "seoul"];

fn refusal<T: std::fmt::Debug>(result: Result<T, concur_directory::DirectoryError>) -> String {
    result.unwrap_err().to_string()
}

#[test]
fn pairs_are_in_the_lead_region_and_its_nearest_and_in_different_zones() {
    let nodes = ["virginia", "virginia", "tokyo", "tokyo", "eu-west-3a", "eu-west-3a", "eu-west-3b", "frankfurt", "frankfurt"];
    let mut model = Model::with_nodes(&nodes);
    create(&mut model, "orders", 4, Survival::EitherRegion, &["paris"]).unwrap();
    assert_eq!(labels(&model, "orders"), ["eu-west-3a", "eu-west-3b", "frankfurt", "frankfurt"]);
    assert_eq!(settle(&mut model), []);
}

#[test]
fn voter_is_replaced_only_within_its_region() {
    let mut model = Model::with_nodes(&[&JAPAN_AND_SEOUL[..], &["seoul", "tokyo", "tokyo", "tokyo", "tokyo"]].concat());
    let id = create(&mut model, "orders", 4, Survival::EitherRegion, &["tokyo"]).unwrap();
    assert_eq!(labels(&model, "orders"), ["osaka", "osaka", "tokyo", "tokyo"]);

    // Osaka is lost, and the tie-break has demoted one of its voters.
    let configuration = &model.namespace("orders").configuration;
    let demotion = Change::Rebuild { id: configuration.member_by_name("n2").unwrap().id };
    model.report(id, configuration.next(&demotion, concur_decision::find).unwrap());
    set_absent(&mut model, &["n2", "n3"]);
    update(&mut model, "orders", |it| it.settings.lead = Some(names(&["seoul"]))).unwrap();
    assert_eq!(settle(&mut model), []);
    assert!(plan(&model.directory, &model.availability).blocked[0].1.contains("each of its two regions"));

    model.add_node("osaka");
    assert_eq!(model.place().unwrap().to.as_deref(), Some("n10"));
}

#[test]
fn move_to_another_region_survives_a_region_at_every_step() {
    let mut model = Model::with_nodes(&[&JAPAN_AND_SEOUL[..], &["seoul"]].concat());
    create(&mut model, "orders", 4, Survival::EitherRegion, &["tokyo"]).unwrap();
    update(&mut model, "orders", |it| it.regions = Some(RegionRule::Regions(names(&["seoul", "tokyo"])))).unwrap();

    let moves = settle(&mut model);
    let path: Vec<Vec<&str>> = moves.iter().map(|planned_move| labels_of(&model, &planned_move.target)).collect();
    let expected = [
        &["osaka", "osaka", "seoul", "tokyo", "tokyo"][..],
        &["osaka", "seoul", "seoul", "tokyo", "tokyo"],
        &["seoul", "seoul", "tokyo", "tokyo"],
    ];
    assert_eq!(path, expected);
}

#[test]
fn namespace_changes_to_either_region_and_back_with_at_least_three_voters() {
    let mut model = Model::with_nodes(&JAPAN_AND_SEOUL);
    create(&mut model, "orders", 3, Survival::Region, &[]).unwrap();
    for (survive, expected) in
        [(Survival::EitherRegion, &["osaka", "osaka", "tokyo", "tokyo"][..]), (Survival::Region, &["osaka", "seoul", "tokyo"])]
    {
        let placement = model.namespace("orders").spec.placement.updated(None, Some(survive), 0);
        update(&mut model, "orders", |it| it.placement = Some(placement)).unwrap();
        assert!(settle(&mut model).iter().all(|planned_move| planned_move.target.len() >= 3));
        assert_eq!(labels(&model, "orders"), expected);
        assert_eq!(model.view().namespaces[0].withdrawal, None);
    }
}

/// `orders` is in Tokyo and Osaka. Seoul is the third site, and the further nodes join afterwards.
fn japan_with(further_labels: &[&str]) -> Model {
    let mut model = Model::with_nodes(&JAPAN_AND_SEOUL);
    create(&mut model, "orders", 4, Survival::EitherRegion, &[]).unwrap();
    further_labels.iter().for_each(|label| model.add_node(label));
    model
}

/// Osaka falls silent, and the tie-break demotes one of its voters.
fn lose_osaka(model: &mut Model, demoted: &str) {
    let (id, namespace) = model.directory.namespace("orders").unwrap();
    let demotion = Change::Rebuild { id: namespace.configuration.member_by_name(demoted).unwrap().id };
    model.report(id, namespace.configuration.next(&demotion, concur_decision::find).unwrap());
    model.availability.unreachable.extend(names(&["n2", "n3"]));
}

#[test]
fn removed_region_is_replaced_by_another_but_never_by_the_third_site() {
    for (further_labels, expected) in [
        (&["north", "north"][..], ["north", "north", "tokyo", "tokyo"]),
        (&["north", "north", "osaka", "osaka"], ["osaka", "osaka", "tokyo", "tokyo"]),
        (&["seoul"], ["osaka", "osaka", "tokyo", "tokyo"]),
    ] {
        for demoted in ["n2", "n3"] {
            let mut model = japan_with(further_labels);
            lose_osaka(&mut model, demoted);
            assert_eq!(settle(&mut model), []);

            // `recover` waits for each removal before it orders the next.
            for node in ["n2", "n3"] {
                model.send(DirectoryRequest::remove_node(node, true)).unwrap();
                let moves = settle(&mut model);
                assert_eq!(model.namespace("orders").voters().contains(node), further_labels == ["seoul"]);
                if further_labels == ["north", "north"] {
                    assert!(moves.iter().all(|it| !it.target.contains(demoted)), "a move would wait for {demoted}: {moves:#?}");
                }
            }
            assert_eq!(labels(&model, "orders"), expected);
        }
    }
}

#[test]
fn move_that_waits_for_a_demoted_voter_continues_once_its_region_is_removed() {
    let mut model = japan_with(&["north", "north", "tokyo"]);
    lose_osaka(&mut model, "n3");
    model.send(DirectoryRequest::drain_node("n0")).unwrap();
    assert!(model.place().unwrap().target.contains("n3"));

    model.send(DirectoryRequest::remove_node("n2", true)).unwrap();
    assert_eq!(model.place().unwrap().from.as_deref(), Some("n3"));
    let id = model.directory.namespace("orders").unwrap().0;
    model.reconfigure(id);
    settle(&mut model);
    assert_eq!(labels(&model, "orders"), ["north", "north", "tokyo", "tokyo"]);
}

#[test]
fn listing_forecasts_the_departure_of_a_failed_fifth_voter_once() {
    let mut model = japan_with(&["north", "north"]);
    for node in ["n2", "n3"] {
        model.send(DirectoryRequest::drain_node(node)).unwrap();
    }
    let fifth_voter = model.place().unwrap().to.unwrap();
    set_absent(&mut model, &["n5", "n6"]);

    let moves = plan(&model.directory, &model.availability).moves;
    assert_eq!(Vec::from_iter(moves.iter().map(|it| it.from.clone())), [Some(fifth_voter)]);
}

#[test]
fn region_is_given_up_only_once_both_of_its_voters_drain() {
    let mut model = japan_with(&["north", "north"]);
    model.send(DirectoryRequest::drain_node("n2")).unwrap();
    assert_eq!(settle(&mut model), []);

    model.send(DirectoryRequest::drain_node("n3")).unwrap();
    let voter_counts = Vec::from_iter(settle(&mut model).iter().map(|planned_move| planned_move.target.len()));
    assert_eq!(voter_counts, [5, 5, 4]);
    assert_eq!(labels(&model, "orders"), ["north", "north", "tokyo", "tokyo"]);
}

#[test]
fn only_third_site_is_neither_removed_nor_retired() {
    let mut model = japan_with(&[]);
    assert!(refusal(model.send(DirectoryRequest::remove_node("n4", true))).contains("only third site of `orders`"));
    let (_, obstacle) = model.directory.retirement_obstacle("n4", &model.directory_members()).unwrap();
    assert!(obstacle.contains("third site"), "{obstacle}");

    // A node that has never started breaks no tie.
    let mut node = NewNode::new("n5", "n5:2380");
    node.region = "seoul".into();
    model.send(DirectoryRequest::add_node(node)).unwrap();
    assert!(refusal(model.send(DirectoryRequest::remove_node("n4", true))).contains("only third site of `orders`"));

    model.add_node("office");
    model.send(DirectoryRequest::remove_node("n4", true)).unwrap();
}

#[test]
fn restore_never_chooses_the_third_site() {
    let mut model = japan_with(&["osaka"]);
    let (id, namespace) = model.directory.namespace("orders").unwrap();
    let configuration = namespace.configuration.clone();
    let request = RestoreRequest { id: GroupId(99), name: "orders".into(), replaces: Some(id), configuration, ..RestoreRequest::default() };

    set_absent(&mut model, &["n0", "n1", "n2", "n3"]);
    assert_eq!(Vec::from_iter(model.directory.restore_nodes(&request, &model.environment()).unwrap()), ["n5"]);
    set_absent(&mut model, &["n0", "n1", "n2", "n3", "n5"]);
    assert!(refusal(model.directory.restore_nodes(&request, &model.environment())).contains("no node that may hold"));
}

#[test]
fn recovered_namespace_stays_with_its_surviving_pair() {
    let mut model = japan_with(&["tokyo", "seoul"]);
    set_absent(&mut model, &["n2", "n3"]);
    let name = "orders".into();
    let request = concur_directory::AdminRequest::RecoverNamespace {
        id: GroupId(99),
        name,
        source: None,
        ignores_quorum: true,
        accepts_open: false,
        wall_ms: 0,
    };
    let command = model.prepare(request).unwrap().unwrap();
    model.directory.execute_checked(command).unwrap();
    assert_eq!(model.view().successions[0].voters, ["n0", "n1"]);
}

#[test]
fn refusals_name_what_either_region_needs() {
    let mut model = Model::with_nodes(&JAPAN_AND_SEOUL[..4]);
    let message = refusal(create(&mut model, "orders", 3, Survival::Region, &[]));
    assert!(message.contains("--survive either-region") && message.contains("third site"), "{message}");
    assert!(refusal(create(&mut model, "orders", 4, Survival::EitherRegion, &[])).contains("third site"));

    model.add_node("seoul");
    assert!(refusal(create(&mut model, "orders", 5, Survival::EitherRegion, &[])).contains("exactly 4 replicas"));
    assert!(refusal(model.create("orders", |new| (new.placement, new.strategy) = (EITHER_REGION, "epaxos".into()))).contains("a leader"));
    let only_tokyo = RegionRule::Regions(names(&["seoul", "tokyo"]));
    assert!(refusal(model.create("orders", |new| (new.placement, new.regions) = (EITHER_REGION, only_tokyo))).contains("two nodes"));

    let changes = [(QuorumChoice::ByRegion.change(), "plain majorities"), (Change::Switch { strategy: "epaxos".into() }, "a leader")];
    for (index, (change, expected)) in changes.into_iter().enumerate() {
        let name = format!("ns{index}");
        let id = create(&mut model, &name, 3, Survival::Region, &[]).unwrap();
        model.report(id, model.namespace(&name).configuration.next(&change, concur_decision::find).unwrap());
        assert!(refusal(update(&mut model, &name, |it| it.placement = Some(EITHER_REGION))).contains(expected));
    }

    let id = create(&mut model, "default", 3, Survival::Region, &[]).unwrap();
    model.directory.namespaces.get_mut(&id).unwrap().configuration.members[0].weight = 2;
    assert!(refusal(update(&mut model, "default", |it| it.placement = Some(EITHER_REGION))).contains("equal votes"));
    let configuration = &mut model.directory.namespaces.get_mut(&id).unwrap().configuration;
    configuration.directory_founders = configuration.members.clone();
    assert!(refusal(update(&mut model, "default", |it| it.placement = Some(EITHER_REGION))).contains("primary namespace"));
}

#[test]
fn new_values_need_feature_level_8() {
    let mut model = Model::with_nodes(&JAPAN_AND_SEOUL);
    model.feature_level = Some(7);
    create(&mut model, "orders", 3, Survival::Node, &[]).unwrap();
    model.send(DirectoryRequest::change_keyspace("players", KeyspaceChange::Create)).unwrap();
    for placement in [EITHER_REGION, Placement::Planned { replicas: 3, survive: Survival::Zone }] {
        let mut route = NewRoute::new("", 2);
        route.placement = placement.clone();
        let messages = [
            refusal(model.create("new", |new| new.placement = placement.clone())),
            refusal(update(&mut model, "orders", |it| it.placement = Some(placement))),
            refusal(model.send(DirectoryRequest::change_keyspace("players", KeyspaceChange::AddRoute(route)))),
        ];
        assert!(messages.iter().all(|message| message.contains("feature level 8")), "{messages:?}");
    }
}
