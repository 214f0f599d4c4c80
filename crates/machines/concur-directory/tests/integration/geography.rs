//! Placement by real regions and zones, by `lead` and by distance.

mod either_region;
mod primary_votes;
mod random_clusters;

use crate::model::{ExecuteChecked, Model, names};
use concur_base::{GroupId, StateMachine};
use concur_directory::{
    Command, Directory, DirectoryError, DirectoryRequest, GroupReport, KeyspaceChange, NamespaceUpdate, NewRoute, Placement, PlannedMove,
    Survival, plan, plan_step,
};
use concur_peers::{Configuration, Member, Role};
use std::collections::BTreeSet;

const ZONES_AND_TWO_REGIONS: [&str; 5] = ["eu-west-1a", "eu-west-1b", "eu-west-1c", "eu-central-1a", "eu-west-3a"];

fn create(model: &mut Model, name: &str, replicas: u32, survive: Survival, lead: &[&str]) -> Result<GroupId, DirectoryError> {
    model.create(name, |new| {
        new.placement = Placement::Planned { replicas, survive };
        new.settings.lead = Some(names(lead)).filter(|lead| !lead.is_empty());
    })
}

fn update(model: &mut Model, name: &str, customise: impl FnOnce(&mut NamespaceUpdate)) -> Result<(), DirectoryError> {
    let mut update = NamespaceUpdate::default();
    customise(&mut update);
    model.send(DirectoryRequest::update_namespace(name, update))
}

/// Creates a planned namespace on these nodes, as a release without geography may have done.
fn create_before_upgrade(model: &mut Model, name: &str, voters: &[String], survive: Survival, lead: &[&str]) -> GroupId {
    model.feature_level = Some(7);
    let id = model.create(name, |new| new.members = voters.to_vec()).unwrap();
    let mut spec = model.namespace(name).spec.clone();
    spec.placement = Placement::Planned { replicas: voters.len() as u32, survive };
    spec.settings.lead = Some(names(lead));
    model.directory.execute_checked(Command::Update { id, spec, target: None }).unwrap();
    model.feature_level = None;
    id
}

/// Carries out the planner's moves, and returns them.
fn settle(model: &mut Model) -> Vec<PlannedMove> {
    let mut moves = Vec::new();
    while let Some(planned_move) = model.place() {
        model.reconfigure(planned_move.id);
        model.erase_copies(planned_move.id);
        moves.push(planned_move);
        assert!(moves.len() < 2000, "the planner does not terminate: {:#?}", &moves[1990..]);
    }
    moves
}

/// The sorted labels of these nodes.
fn labels_of<'a>(model: &'a Model, nodes: &BTreeSet<String>) -> Vec<&'a str> {
    let mut labels: Vec<&str> = nodes.iter().map(|name| model.directory.nodes[name].region.as_str()).collect();
    labels.sort_unstable();
    labels
}

fn labels<'a>(model: &'a Model, name: &str) -> Vec<&'a str> {
    labels_of(model, &model.namespace(name).voters())
}

fn set_absent(model: &mut Model, nodes: &[&str]) {
    model.availability.unreachable = names(nodes).into_iter().collect();
    model.availability.absent = model.availability.unreachable.clone();
}

fn voter_labels<'a>(model: &'a Model, configuration: &Configuration) -> Vec<&'a str> {
    labels_of(model, &configuration.members.iter().filter(|member| member.role.votes()).map(|member| member.name.clone()).collect())
}

#[test]
fn region_survival_spreads_over_real_regions_and_is_unmet_where_only_zones_exist() {
    let mut model = Model::with_nodes(&ZONES_AND_TWO_REGIONS);
    for name in ["a", "b", "c", "d", "e", "f"] {
        create(&mut model, name, 3, Survival::Region, &[]).unwrap();
    }
    assert_eq!(settle(&mut model), [], "balancing must not concentrate voters in Ireland");
    let view = model.view();
    for namespace in &view.namespaces {
        assert_eq!(model.directory.failure_domains().region_count(labels(&model, &namespace.name)), 3);
    }

    let mut model = Model::with_nodes(&ZONES_AND_TWO_REGIONS[..3]);
    let id = create(&mut model, "orders", 3, Survival::Region, &[]).unwrap();
    let view = model.view();
    assert_eq!(view.namespaces[0].blocked, None);
    let needs = &model.directory.unmet_needs(&model.availability)[&id];
    assert_eq!(needs.survival, Some(Survival::Region));
    assert!(!needs.is_repairable);

    model.add_node("eu-central-1a");
    model.add_node("eu-west-3a");
    assert_eq!(settle(&mut model).len(), 2);
    assert!(model.directory.unmet_needs(&model.availability).is_empty());
}

#[test]
fn zone_survival_stays_in_one_region_and_returns_there() {
    let mut model = Model::with_nodes(&["ap-southeast-2a", "us-east-1a", "eu-west-1a", "eu-west-1b", "eu-west-1c"]);
    for name in ["a", "b", "c", "d"] {
        create(&mut model, name, 3, Survival::Zone, &[]).unwrap();
        assert_eq!(labels(&model, name), ["eu-west-1a", "eu-west-1b", "eu-west-1c"]);
    }
    assert_eq!(settle(&mut model), []);

    set_absent(&mut model, &["n4"]);
    settle(&mut model);
    assert_eq!(labels(&model, "a"), ["eu-west-1a", "eu-west-1b", "us-east-1a"], "a repair takes the nearest zone");
    set_absent(&mut model, &[]);
    settle(&mut model);
    for name in ["a", "b", "c", "d"] {
        assert_eq!(labels(&model, name), ["eu-west-1a", "eu-west-1b", "eu-west-1c"]);
    }

    let mut model = Model::with_nodes(&["eu-west-1a", "eu-west-1a", "eu-west-1b"]);
    assert!(create(&mut model, "a", 3, Survival::Zone, &[]).unwrap_err().to_string().contains("in three zones"));
}

#[test]
fn first_voters_are_near_the_preferred_leader_as_far_as_the_tolerance_allows() {
    let nodes = ["sydney", "tokyo", "virginia", "frankfurt", "frankfurt", "paris", "paris", "sao-paulo"];
    let mut model = Model::with_nodes(&nodes);
    create(&mut model, "three", 3, Survival::Region, &["paris"]).unwrap();
    assert_eq!(labels(&model, "three"), ["frankfurt", "paris", "virginia"]);
    create(&mut model, "five", 5, Survival::Region, &["paris"]).unwrap();
    assert_eq!(labels(&model, "five"), ["frankfurt", "frankfurt", "paris", "paris", "virginia"]);
    create(&mut model, "on-node", 1, Survival::Node, &["n6"]).unwrap();
    assert_eq!(model.namespace("on-node").voters(), ["n6".to_owned()].into());
    assert_eq!(settle(&mut model), []);

    // A second voter beside the leader would make no quorum faster here, so the widest spread wins.
    let mut model = Model::with_nodes(&["r1", "r1", "r2", "r3", "r4", "r5"]);
    create(&mut model, "five", 5, Survival::Region, &["r1"]).unwrap();
    assert_eq!(labels(&model, "five"), ["r1", "r2", "r3", "r4", "r5"]);
    assert_eq!(settle(&mut model), []);
}

#[test]
fn lead_may_name_the_region_of_a_zone() {
    let mut model = Model::with_nodes(&ZONES_AND_TWO_REGIONS);
    create(&mut model, "orders", 1, Survival::Node, &["paris"]).unwrap();
    assert_eq!(model.directory.resolve_leaders(&names(&["paris"]), &model.namespace("orders").configuration), ["paris", "n4"]);
    assert!(create(&mut model, "typo", 1, Survival::Node, &["tokyo"]).is_err());

    model.feature_level = Some(7);
    assert!(create(&mut model, "early", 1, Survival::Node, &["paris"]).is_err(), "an earlier release would not resolve it");
}

#[test]
fn balancing_keeps_the_leader_and_the_speed_but_uses_near_nodes() {
    for lead in [&["paris"][..], &[]] {
        let mut model = Model::with_nodes(&["frankfurt", "paris", "ireland"]);
        for index in 0..8 {
            create(&mut model, &format!("ns{index}"), 3, Survival::Node, lead).unwrap();
        }
        model.add_node("virginia");
        model.add_node("sao-paulo");
        assert_eq!(settle(&mut model), []);

        model.add_node("paris");
        assert!(!settle(&mut model).is_empty());
        for index in 0..8 {
            assert_eq!(labels(&model, &format!("ns{index}")), ["frankfurt", "ireland", "paris"]);
        }
    }
}

#[test]
fn repair_takes_the_nearest_node_and_the_namespace_returns() {
    let mut model = Model::with_nodes(&["sydney", "virginia", "frankfurt", "paris", "ireland"]);
    let id = create(&mut model, "orders", 3, Survival::Region, &["paris"]).unwrap();
    set_absent(&mut model, &["n3"]);
    settle(&mut model);
    assert_eq!(labels(&model, "orders"), ["frankfurt", "ireland", "virginia"]);
    assert_eq!(model.directory.unmet_needs(&model.availability)[&id].lead.as_deref(), Some("paris"));

    set_absent(&mut model, &[]);
    assert_eq!(settle(&mut model).len(), 1);
    assert_eq!(labels(&model, "orders"), ["frankfurt", "ireland", "paris"]);
}

#[test]
fn drain_does_not_give_up_a_real_region_but_a_repair_does() {
    let mut model = Model::with_nodes(&ZONES_AND_TWO_REGIONS);
    create(&mut model, "orders", 3, Survival::Region, &[]).unwrap();
    model.send(DirectoryRequest::drain_node("n4")).unwrap();
    assert_eq!(settle(&mut model), []);
    let blocked = plan(&model.directory, &model.availability).blocked;
    assert!(matches!(&blocked[..], [(_, reason)] if reason.contains("--survive zone")), "{blocked:?}");

    set_absent(&mut model, &["n4"]);
    assert_eq!(settle(&mut model).len(), 1);
}

#[test]
fn node_labelled_with_a_whole_region_counts_in_each_of_its_zones() {
    let mut model = Model::with_nodes(&["eu-west-1", "eu-west-1a", "eu-west-1b"]);
    assert!(create(&mut model, "orders", 3, Survival::Zone, &[]).unwrap_err().to_string().contains("in three zones"));
    create_before_upgrade(&mut model, "older", &names(&["n0", "n1", "n2"]), Survival::Node, &[]);

    model.add_node("eu-west-1c");
    create(&mut model, "orders", 3, Survival::Zone, &[]).unwrap();
    assert_eq!(labels(&model, "orders"), ZONES_AND_TWO_REGIONS[..3]);

    update(&mut model, "older", |it| it.placement = Some(Placement::Planned { replicas: 3, survive: Survival::Zone })).unwrap();
    settle(&mut model);
    assert_eq!(labels(&model, "older"), ZONES_AND_TWO_REGIONS[..3]);
    assert!(model.directory.unmet_needs(&model.availability).is_empty());
}

#[test]
fn surviving_a_region_outranks_surviving_a_second_zone() {
    let mut model = Model::with_nodes(&[&ZONES_AND_TWO_REGIONS[..], &["eu-central-1a"]].concat());
    create_before_upgrade(&mut model, "orders", &names(&["n0", "n1", "n2", "n3", "n4"]), Survival::Region, &[]);
    update(&mut model, "orders", |it| it.placement = Some(Placement::Planned { replicas: 5, survive: Survival::Region })).unwrap();
    assert_eq!(settle(&mut model).len(), 1);
    assert!(model.directory.unmet_needs(&model.availability).is_empty());
}

#[test]
fn lead_does_not_narrow_the_default_spread_over_regions() {
    let mut model = Model::with_nodes(&[&["sydney"], &ZONES_AND_TWO_REGIONS[..]].concat());
    create(&mut model, "orders", 3, Survival::Node, &["eu-west-1a"]).unwrap();
    assert_eq!(labels(&model, "orders"), ["eu-central-1a", "eu-west-1a", "eu-west-3a"]);
    assert_eq!(settle(&mut model), []);

    let mut model = Model::with_nodes(&["sydney", "paris", "paris", "frankfurt", "frankfurt", "ireland", "virginia", "ohio"]);
    create(&mut model, "orders", 5, Survival::Node, &["paris"]).unwrap();
    assert_eq!(labels(&model, "orders"), ["frankfurt", "ireland", "ohio", "paris", "virginia"]);
    assert_eq!(settle(&mut model), []);
}

#[test]
fn earlier_client_cannot_erase_a_survival_that_it_cannot_see() {
    use concur_directory::proto::{check_blind_survive, has_blind_survive, update_to_proto};

    let mut model = Model::with_nodes(&ZONES_AND_TWO_REGIONS);
    create(&mut model, "newer", 3, Survival::Zone, &[]).unwrap();
    create(&mut model, "released", 3, Survival::Region, &[]).unwrap();
    let view = model.view();
    assert!(check_blind_survive(view.namespace("newer").unwrap()).unwrap_err().to_string().contains("upgrade the client"));
    assert_eq!(check_blind_survive(view.namespace("released").unwrap()), Ok(()));

    for (survive, is_released) in [(Survival::Node, true), (Survival::Region, true), (Survival::Zone, false)] {
        let mut update = NamespaceUpdate::default();
        update.placement = Some(Placement::Planned { replicas: 3, survive });
        let mut message = update_to_proto(&update).unwrap();
        assert!(!has_blind_survive(&message));
        message.replace_newer_survive = false;
        assert_eq!(has_blind_survive(&message), is_released);
    }
}

#[test]
fn residency_outranks_lead() {
    let mut model = Model::with_nodes(&["frankfurt", "paris", "ireland", "virginia"]);
    let id = create(&mut model, "orders", 3, Survival::Node, &[]).unwrap();
    let europe = concur_directory::RegionRule::Regions(names(&["frankfurt", "ireland", "paris"]));
    update(&mut model, "orders", |it| (it.regions, it.settings.lead) = (Some(europe), Some(names(&["virginia"])))).unwrap();
    assert_eq!(settle(&mut model), []);
    assert!(!model.directory.unmet_needs(&model.availability)[&id].is_repairable);
}

#[test]
fn namespace_of_an_earlier_release_moves_only_once_its_placement_is_stated_again() {
    let mut model = Model::with_nodes(&ZONES_AND_TWO_REGIONS);
    let id = create_before_upgrade(&mut model, "orders", &names(&["n0", "n1", "n2"]), Survival::Region, &["eu-west-3a"]);
    update(&mut model, "orders", |it| it.settings.share = Some(2)).unwrap();
    assert_eq!(settle(&mut model), []);
    let needs = model.directory.unmet_needs(&model.availability)[&id].clone();
    assert_eq!(needs.survival, Some(Survival::Region));
    assert_eq!(needs.lead.as_deref(), Some("eu-west-3a"));
    assert!(needs.awaits_order);

    let restate = |it: &mut NamespaceUpdate| it.placement = Some(Placement::Planned { replicas: 3, survive: Survival::Region });
    model.feature_level = Some(7);
    update(&mut model, "orders", restate).unwrap();
    assert_eq!(settle(&mut model), [], "an earlier release could not apply the order");

    model.feature_level = None;
    update(&mut model, "orders", restate).unwrap();
    let mut reloaded = Directory::default();
    reloaded.load(&mut model.directory.image()).unwrap();
    assert!(reloaded.follows_geography(id));
    assert_eq!(settle(&mut model).len(), 2);
    assert!(model.directory.unmet_needs(&model.availability).is_empty());
}

#[test]
fn route_of_an_earlier_release_follows_a_new_lead() {
    let mut model = Model::with_nodes(&["frankfurt", "ireland", "london"]);
    model.feature_level = Some(7);
    for change in [KeyspaceChange::Create, KeyspaceChange::AddRoute(NewRoute::new("", 1))] {
        model.send(DirectoryRequest::change_keyspace("players", change)).unwrap();
    }
    let (&id, shard) = model.directory.namespaces.first_key_value().unwrap();
    let name = shard.name.clone();
    model.report(id, shard.configuration.clone());
    model.add_node("paris");

    model.feature_level = None;
    let mut update = NamespaceUpdate::default();
    update.settings.lead = Some(names(&["paris"]));
    model.send(DirectoryRequest::change_keyspace("players", KeyspaceChange::Update { prefix: None, update })).unwrap();
    settle(&mut model);
    assert!(labels(&model, &name).contains(&"paris"));
}

#[test]
fn primary_namespace_gets_a_voter_at_its_lead_only_if_it_was_founded_with_geography() {
    for level in [7, 8] {
        let mut model = Model::with_nodes(&["frankfurt", "ireland", "london", "milan", "stockholm", "paris"]);
        let member = |(id, name): (u8, &String)| {
            let role = if id < 5 { Role::Voter } else { Role::Observer };
            Member { id: concur_base::ReplicaId(id), name: name.clone(), role, weight: 1, incarnation: 1, ..Member::default() }
        };
        let members: Vec<Member> = (0..).zip(model.directory.nodes.keys()).map(member).collect();
        let configuration = Configuration { level, directory_founders: members.clone(), ..Configuration::initial("raft", members) };
        let group = GroupReport { id: GroupId(0), name: "default".into(), is_per_key: false, configuration: configuration.clone() };
        let mut settings = concur_directory::NamespaceSettings::default();
        settings.lead = Some(names(&["paris"]));
        model.directory.execute_checked(Command::Adopt { group, settings }).unwrap();

        let voters = voter_labels(&model, &model.settle_votes(configuration));
        assert_eq!(voters.contains(&"paris"), level == 8, "{voters:?}");
    }
}

#[test]
fn directory_spreads_over_real_regions_once_a_namespace_relies_on_it() {
    let tokyo = ["ap-northeast-1a", "ap-northeast-1c", "ap-northeast-1d"];
    let mut model = Model::with_nodes(&[&tokyo[..], &["ap-northeast-3a", "ap-northeast-3b", "seoul"]].concat());
    let mut members = model.directory_members();
    for member in &mut members.members {
        member.role = if member.name == "n5" { Role::Observer } else { Role::Voter };
    }
    create(&mut model, "cache", 3, Survival::Node, &[]).unwrap();
    assert_eq!(model.settle_votes(members.clone()), members, "an upgrade moves no vote");

    create(&mut model, "orders", 4, Survival::EitherRegion, &[]).unwrap();
    let voters = voter_labels(&model, &model.settle_votes(members));
    assert_eq!(voters[2..], ["ap-northeast-3a", "ap-northeast-3b", "seoul"]);
}

#[test]
fn four_thousand_namespaces_are_stable_where_they_were_placed() {
    let regions = ["frankfurt", "paris", "ireland", "virginia", "oregon", "ohio"];
    let mut model = Model::with_nodes(&regions.repeat(10));
    // Each request rebuilds the planner, so the namespaces are copies of a few.
    for index in 0..60 {
        create(&mut model, &format!("ns{index}"), 3, Survival::Region, &[regions[index % 6]]).unwrap();
    }
    settle(&mut model);
    let originals = Vec::from_iter(model.directory.namespaces.values().cloned());
    for (id, original) in (1000..).zip(originals.iter().cycle().take(3960)) {
        let mut copy = original.clone();
        copy.name = format!("ns{id}");
        model.directory.namespaces.insert(GroupId(id), copy);
    }

    assert_eq!(plan_step(&model.directory, &model.availability), None);
    assert!(model.directory.unmet_needs(&model.availability).is_empty());
}
