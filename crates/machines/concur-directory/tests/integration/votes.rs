//! The voters of the directory's own group, and regions that nodes report after they became members.

use crate::model::{ExecuteChecked, Model, names};
use concur_directory::{Command, Placement, Survival};
use concur_peers::{Change, Newcomer};

fn report_region(model: &mut Model, name: &str, region: &str) {
    let node = Newcomer { name: name.into(), region: region.into(), ..Newcomer::default() };
    model.directory.execute_checked(Command::Register { node, incarnation: 1, groups: Vec::new(), regions: Default::default() }).unwrap();
}

#[test]
fn directory_survives_a_region_whenever_its_nodes_report_three() {
    for (size, layout) in (3..=6).flat_map(|size| (0..3_usize.pow(size)).map(move |layout| (size, layout))) {
        let regions = Vec::from_iter((0..size).map(|node| ["a", "b", "c"][layout / 3_usize.pow(node) % 3]));
        let mut model = Model::with_nodes(&vec!["unknown"; regions.len()]);
        let mut members = model.directory_members();
        for (node, region) in regions.iter().enumerate() {
            report_region(&mut model, &format!("n{node}"), region);
            members = model.settle_votes(members);
        }
        let voters = || members.members.iter().filter(|member| member.role.votes());
        let votes = ["a", "b", "c"].map(|region| voters().filter(|voter| model.directory.nodes[&voter.name].region == region).count());
        let survives = votes.iter().all(|count| 2 * count < voters().count());
        assert_eq!(survives, ["a", "b", "c"].iter().all(|region| regions.contains(region)), "{regions:?}: {votes:?}");
        assert!([3, 5].contains(&voters().count()), "{regions:?}: {votes:?}");
        model.availability.unreachable = ["n0".into()].into();
        assert_eq!(model.settle_votes(members.clone()), members, "a restart moves no vote");
    }
}

#[test]
fn placement_and_preferred_leaders_follow_a_reported_region() {
    let mut model = Model::with_nodes(&["a", "b", "c", "c"]);
    model.create("orders", |new| new.placement = Placement::Planned { replicas: 3, survive: Survival::Region }).unwrap();
    report_region(&mut model, "n2", "a");
    assert_eq!(model.place().unwrap().to.as_deref(), Some("n3"));
    let leaders = model.directory.resolve_leaders(&names(&["a", "n1"]), &model.namespace("orders").configuration);
    assert_eq!(leaders, ["a", "n2", "n1"]);
}

#[test]
fn learner_gets_only_the_namespaces_that_need_it() {
    let mut model = Model::with_nodes(&["a"; 2]);
    let id = model.create("default", |new| new.members = names(&["n0", "n1"])).unwrap();
    let add = Change::Add {
        newcomer: Newcomer { name: "n2".into(), peer: "n2:2380".into(), region: "a".into(), ..Newcomer::default() },
        votes: false,
    };
    model.report(id, model.namespace("default").configuration.next(&add, concur_decision::find).unwrap());
    model.register("n2", 1);
    assert!(model.view().nodes[2].is_learner && !model.view().nodes[2].is_directory_voter);
    let pair = Placement::Planned { replicas: 2, survive: Survival::Node };
    model.create("pair", |new| new.placement = pair).unwrap();
    assert_eq!(model.view().nodes[2].namespaces, ["default"]);
    assert!(model.create("orders", |_| {}).is_ok() && model.view().nodes[2].is_directory_voter);
}
