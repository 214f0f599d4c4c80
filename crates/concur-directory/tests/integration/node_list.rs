//! Admission and retirement in a cluster that was started with a list of nodes.

use crate::model::Model;
use concur_core::StateMachine;
use concur_directory::{AdminRequest, Command, Directory, NodeState};
use concur_peers::Newcomer;

fn listed_cluster(size: usize) -> Model {
    let mut model = Model::with_nodes(&vec!["eu"; size]);
    let id = model.create("default", |_| {}).unwrap();
    let primary = &mut model.directory.namespaces.get_mut(&id).unwrap().configuration;
    primary.directory_founders = primary.members.clone();
    (0..size).for_each(|index| assert!(set_listed(&mut model, &format!("n{index}"), true)));
    model
}

fn set_listed(model: &mut Model, name: &str, is_listed: bool) -> bool {
    model.directory.execute(Command::SetListed { name: name.into(), is_listed }).is_ok()
}

#[test]
fn three_nodes_stay_and_a_relisted_node_is_not_removed() {
    let mut model = listed_cluster(4);
    assert!(set_listed(&mut model, "n3", false) && !set_listed(&mut model, "n2", false));
    let mut loaded = Directory::default();
    loaded.load(&mut model.directory.image()).unwrap();
    assert!(loaded.is_retiring("n3") && !loaded.is_retiring("n2"));
    assert!(set_listed(&mut model, "n3", true));
    assert!(model.directory.execute(Command::RemoveRetired { name: "n3".into() }).is_err());
    assert_eq!(model.directory.nodes["n3"].state, NodeState::Active);
}

#[test]
fn list_never_ends_the_drain_of_an_operator() {
    for retires_first in [false, true] {
        let mut model = listed_cluster(4);
        assert!(set_listed(&mut model, "n3", !retires_first));
        model.directory.execute(model.prepare(AdminRequest::DrainNode("n3".into())).unwrap().unwrap()).unwrap();
        assert!(set_listed(&mut model, "n3", false) && set_listed(&mut model, "n3", true));
        assert_eq!(model.directory.nodes["n3"].state, NodeState::Draining);
    }
}

#[test]
fn disk_is_replaced_only_if_it_is_gone_and_the_node_is_unchanged() {
    let mut model = listed_cluster(3);
    let admit = |model: &Model, name: &str, peer: &str, region: &str| {
        let newcomer = Newcomer { name: name.into(), peer: peer.into(), region: region.into(), client: String::new() };
        model.directory.prepare_admission(&newcomer, &model.directory_members(), &model.environment()).map_err(|error| error.to_string())
    };
    assert!(admit(&model, "n2", "n2:2380", "eu").unwrap_err().contains("is running"));
    model.availability.unreachable.insert("n2".into());
    assert!(admit(&model, "n2", "n2:2380", "us").unwrap_err().contains("had the region eu"));
    assert!(admit(&model, "n2", "n9:2380", "eu").unwrap_err().contains("had the address n2:2380"));
    assert!(admit(&model, "n9", "n2:2380", "eu").unwrap_err().contains("already used by n2"));
    assert!(matches!(admit(&model, "n9", "n9:2380", "us").unwrap().command, Some(Command::AddNode(_))));
    // The disk has voted, but never registered.
    model.directory.nodes.get_mut("n2").unwrap().incarnation = 0;
    let admission = admit(&model, "n2", "n2:2380", "eu").unwrap();
    assert_eq!((admission.command, admission.last_incarnation), (Some(Command::DeclareDiskLost { name: "n2".into(), incarnation: 1 }), 1));
}
