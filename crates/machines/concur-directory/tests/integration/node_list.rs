//! Admission and retirement in a cluster that was started with a list of nodes.

use crate::model::{ExecuteChecked, Model};
use concur_base::StateMachine;
use concur_directory::{
    AdminRequest, Boot, Command, Directory, DirectoryRequest, Goal, NodeState, Placement, Progress, RegionRule, Survival,
};
use concur_peers::{Configuration, FEATURE_LEVEL, Newcomer};

fn listed_cluster(size: usize) -> Model {
    let mut model = Model::with_nodes(&vec!["eu"; size]);
    let id = model.create("default", |_| {}).unwrap();
    let primary = &mut model.directory.namespaces.get_mut(&id).unwrap().configuration;
    primary.directory_founders = primary.members.clone();
    (0..size).for_each(|index| assert!(set_listed(&mut model, &format!("n{index}"), true)));
    model
}

fn set_listed(model: &mut Model, name: &str, is_listed: bool) -> bool {
    model.directory.execute_checked(Command::SetListed { name: name.into(), is_listed }).is_ok()
}

#[test]
fn node_list_is_settled_only_once_its_directory_knows_the_list() {
    let mut view = listed_cluster(3).view();
    view.is_node_list = true;
    assert_eq!(Goal::Settled.progress(&view), Progress::Done);

    let founding = Progress::Waiting("the cluster is founding its directory".into());
    view.namespaces[0].is_on_every_node = false;
    assert_eq!(Goal::Settled.progress(&view), founding);

    // A tenant sees only its own namespace, and would wait for ever.
    view.namespaces[0].is_primary = false;
    assert_eq!(Goal::Settled.progress(&view), Progress::Done);

    view.has_directory = false;
    assert_eq!(Goal::Settled.progress(&view), founding);
}

#[test]
fn cluster_is_settled_only_once_its_founders_have_raised_the_feature_level() {
    let mut view = listed_cluster(3).view();
    view.namespaces[0].feature_level = 0;
    // An earlier release lists no levels at all.
    view.feature_level = 0;
    assert_eq!(Goal::Settled.progress(&view), Progress::Done);

    view.feature_level = FEATURE_LEVEL;
    assert!(matches!(Goal::Settled.progress(&view), Progress::Waiting(reason) if reason.contains("feature level")));

    // The level cannot rise without this node, and a node that is down never holds up the wait.
    view.nodes[0].is_reachable = false;
    assert_eq!(Goal::Settled.progress(&view), Progress::Done);
}

#[test]
fn three_nodes_stay_and_a_relisted_node_is_not_removed() {
    let mut model = listed_cluster(4);
    assert!(set_listed(&mut model, "n3", false) && !set_listed(&mut model, "n2", false));
    let mut loaded = Directory::default();
    loaded.load(&mut model.directory.image()).unwrap();
    assert!(loaded.is_retiring("n3") && !loaded.is_retiring("n2"));
    assert!(set_listed(&mut model, "n3", true));
    assert!(model.directory.execute_checked(Command::RemoveRetired { name: "n3".into() }).is_err());
    assert_eq!(model.directory.nodes["n3"].state, NodeState::Active);
}

#[test]
fn departing_voter_strands_the_primary_namespace_only_if_too_few_nodes_stay() {
    for (size, stranded_count) in [(4, 0), (3, 1)] {
        for state in [NodeState::Draining, NodeState::Leaving] {
            let mut model = listed_cluster(size);
            let primary = model.directory.namespaces.values_mut().next().unwrap();
            primary.spec.placement = Placement::Pinned;
            let voter = primary.configuration.members[0].name.clone();

            model.directory.nodes.get_mut(&voter).unwrap().state = state;
            assert_eq!(model.view().stranded_namespaces(&voter).len(), stranded_count, "{state:?} among {size} nodes");
        }
    }
}

#[test]
fn retirement_does_not_begin_while_an_order_needs_more_voters_than_remain() {
    let mut model = listed_cluster(5);
    let refusing_namespace = |model: &Model, node: &str| model.directory.retirement_refusal(node).map(|(id, _)| id);
    assert_eq!(refusing_namespace(&model, "n4"), None);

    let primary_id = model.directory.namespace("default").unwrap().0;
    let voter = model.namespace("default").voters().pop_first().unwrap();
    model.send(DirectoryRequest::set_voters("default", model.directory.nodes.keys().cloned().collect())).unwrap();
    assert_eq!(refusing_namespace(&model, &voter), Some(Some(primary_id)));
    model.send(DirectoryRequest::set_voters("default", Vec::new())).unwrap();

    let id = model.create("orders", |orders| orders.placement = Placement::Planned { replicas: 5, survive: Survival::Node }).unwrap();
    assert_eq!(refusing_namespace(&model, "n4"), Some(Some(id)));
    model.add_node("eu");
    assert_eq!(refusing_namespace(&model, "n4"), None);
}

#[test]
fn list_never_ends_the_drain_of_an_operator() {
    for retires_first in [false, true] {
        let mut model = listed_cluster(4);
        assert!(set_listed(&mut model, "n3", !retires_first));
        model.directory.execute_checked(model.prepare(AdminRequest::DrainNode("n3".into())).unwrap().unwrap()).unwrap();
        assert!(set_listed(&mut model, "n3", false) && set_listed(&mut model, "n3", true));
        assert_eq!(model.directory.nodes["n3"].state, NodeState::Draining);
    }
}

#[test]
fn disk_is_replaced_only_if_it_is_gone_and_the_rules_allow_its_place() {
    let mut model = listed_cluster(3);
    let admit = |model: &Model, name: &str, peer: &str, region: &str| {
        let newcomer = Newcomer { name: name.into(), peer: peer.into(), region: region.into(), client: String::new() };
        let members = Configuration { level: FEATURE_LEVEL, ..model.directory_members() };
        model.directory.prepare_admission(&newcomer, &members, &model.environment()).map_err(|error| error.to_string())
    };
    let restricted = model.create("restricted", |_| {}).unwrap();
    assert!(admit(&model, "n2", "n2:2380", "eu").unwrap_err().contains("is running"));
    model.availability.unreachable.insert("n2".into());
    assert!(matches!(admit(&model, "N2", "N2:2380", "us").unwrap().command, Some(Command::DeclareDiskLost { name, .. }) if name == "n2"));
    model.directory.namespaces.get_mut(&restricted).unwrap().spec.regions = RegionRule::Jurisdiction("eu".into());
    assert!(admit(&model, "n2", "n2:2380", "us").unwrap_err().contains("had the region eu"));
    assert!(matches!(admit(&model, "n2", "n9:2380", "eu").unwrap().command, Some(Command::MoveNode { .. })));
    assert!(admit(&model, "n2", "N1:2380", "eu").unwrap_err().contains("already used by n1"));
    assert!(admit(&model, "n9", "n2:2380", "eu").unwrap_err().contains("already used by n2"));
    assert!(matches!(admit(&model, "n9", "n9:2380", "us").unwrap().command, Some(Command::AddNode(_))));
    // The disk has voted, but never registered.
    model.directory.nodes.get_mut("n2").unwrap().incarnation = 0;
    let admission = admit(&model, "n2", "n2:2380", "eu").unwrap();
    assert_eq!((admission.command, admission.last_incarnation), (Some(Command::DeclareDiskLost { name: "n2".into(), incarnation: 1 }), 1));
}

#[test]
fn move_durably_fences_earlier_boots_and_needs_its_feature_level() {
    let mut directory = listed_cluster(3).directory;
    let boot = |count| Boot { incarnation: 1, count };
    let prepare =
        |peer, count, level| directory.prepare_move("n2", peer, boot(count), &Configuration { level, ..Configuration::default() });
    assert!(prepare("new:2380", 5, 5).is_err());
    let [delayed, current] = [("old:2380", 4), ("new:2380", 5)].map(|(peer, count)| prepare(peer, count, 6).unwrap().unwrap());
    directory.execute_checked(current).unwrap();

    let mut loaded = Directory::default();
    loaded.load(&mut directory.image()).unwrap();
    assert!(loaded.execute_checked(delayed).is_err());
    assert_eq!([4, 5].map(|count| loaded.is_fenced("n2", boot(count))), [true, false]);
}
