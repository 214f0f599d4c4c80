//! The voters of the namespace that is on every node.

use crate::model::{ExecuteChecked, Model, names, with_disk};
use concur_base::StateMachine;
use concur_directory::{Command, Directory, DirectoryError, DirectoryRequest, NamespaceState, NamespaceUpdate, QuorumChoice};
use concur_peers::Change;

/// A node list in these regions. Its first three nodes vote.
fn node_list(regions: &[&str]) -> Model {
    let mut model = Model::with_nodes(regions);
    let nodes = Vec::from_iter(model.directory.nodes.keys().cloned());
    let id = model
        .create("default", |new| {
            new.strategy = "multipaxos".into();
            new.members = nodes[..3].to_vec();
            new.observers = nodes[3..].to_vec();
        })
        .unwrap();
    model.reconfigure(id);
    let primary = &mut model.directory.namespaces.get_mut(&id).unwrap().configuration;
    primary.directory_founders = primary.members[..3].to_vec();
    for name in nodes {
        model.directory.execute_checked(Command::SetListed { name, is_listed: true }).unwrap();
    }
    model
}

fn prefer(model: &mut Model, voters: &[&str]) -> Result<(), DirectoryError> {
    model.send(DirectoryRequest::set_voters("default", names(voters)))
}

fn commit(model: &mut Model, change: Change) {
    let (id, primary) = model.directory.primary_namespace().unwrap();
    model.report(id, primary.configuration.next(&with_disk(change), concur_decision::find).unwrap());
}

/// Changes the voters until they are stable, and returns the changes.
fn settle(model: &mut Model) -> Vec<Change> {
    let reachable = model.directory.nodes.keys().filter(|name| !model.availability.unreachable.contains(*name)).cloned().collect();
    let mut changes = Vec::new();
    while let Some(change) =
        model.directory.next_primary_change(&model.namespace("default").configuration, &reachable, &model.availability.absent)
    {
        changes.push(change.clone());
        assert!(changes.len() < 20, "the voters keep changing: {changes:?}");
        commit(model, change);
    }
    changes
}

fn voters(model: &Model) -> Vec<String> {
    Vec::from_iter(model.namespace("default").voters())
}

fn set_absent(model: &mut Model, nodes: &[&str]) {
    model.availability.unreachable = names(nodes).into_iter().collect();
    model.availability.absent = model.availability.unreachable.clone();
}

#[test]
fn namespace_moves_to_its_preferred_voters_and_back_to_the_clusters_choice() {
    let mut model = node_list(&["a", "b", "c", "a", "b", "c"]);
    prefer(&mut model, &["n3", "b", "n5"]).unwrap();
    let moving = model.view().namespaces.remove(0);
    assert_eq!(moving.state, NamespaceState::Moving);
    assert_eq!(moving.waiting.unwrap(), "it has yet to give n3 the vote of n0, once n3 has caught up");

    assert_eq!(settle(&mut model).len(), 2);
    assert_eq!(voters(&model), ["n1", "n3", "n5"], "a region keeps its present voter");
    let ready = model.view().namespaces.remove(0);
    assert_eq!(ready.state, NamespaceState::Ready);
    assert_eq!(ready.placement_id, moving.placement_id);
    assert_eq!(ready.preferred_voters, ["n3", "b", "n5"]);

    let mut loaded = Directory::default();
    loaded.load(&mut model.directory.image()).unwrap();
    assert_eq!(loaded.intent_id(), model.directory.intent_id());
    assert!(model.directory.image().is_sorted_by_key(|(key, _)| key));

    prefer(&mut model, &[]).unwrap();
    let intent_id = model.directory.intent_id();
    assert_ne!(intent_id, loaded.intent_id());
    settle(&mut model);
    assert_eq!(voters(&model).len(), 5);
    assert_eq!(model.directory.intent_id(), intent_id);
}

#[test]
fn substitute_from_the_same_region_votes_until_the_preferred_node_returns() {
    let mut model = node_list(&["a", "b", "c", "d", "a"]);
    prefer(&mut model, &["n0", "n1", "n2"]).unwrap();
    model.availability.unreachable.insert("n0".into());
    assert_eq!(settle(&mut model), [], "a restart moves no vote");

    set_absent(&mut model, &["n0"]);
    settle(&mut model);
    assert_eq!(voters(&model), ["n1", "n2", "n4"]);
    assert_eq!(model.view().namespaces[0].state, NamespaceState::Ready);

    set_absent(&mut model, &["n0", "n4"]);
    settle(&mut model);
    assert_eq!(voters(&model), ["n1", "n2", "n3"]);

    set_absent(&mut model, &[]);
    assert!(model.directory.awaits_vote_of("n0", &model.namespace("default").configuration, &model.availability));
    assert!(!model.directory.awaits_vote_of("n0", &model.directory_members(), &model.availability));
    settle(&mut model);
    assert_eq!(voters(&model), ["n0", "n1", "n2"]);
}

#[test]
fn removed_preferred_voter_counts_as_lost() {
    let mut model = node_list(&["a", "b", "c", "a", "b"]);
    prefer(&mut model, &["n0", "n1", "n2"]).unwrap();
    model.send(DirectoryRequest::remove_node("n0", true)).unwrap();
    settle(&mut model);
    model.directory.execute_checked(Command::ForgetNode { name: "n0".into() }).unwrap();
    assert_eq!(settle(&mut model), []);
    assert_eq!(voters(&model), ["n1", "n2", "n3"]);
}

#[test]
fn drained_voter_gives_up_its_vote_without_a_substitute_if_three_others_stay() {
    let mut model = node_list(&["a"; 4]);
    prefer(&mut model, &["a"; 4]).unwrap();
    settle(&mut model);
    for name in ["n0", "n1"] {
        model.send(DirectoryRequest::drain_node(name)).unwrap();
        settle(&mut model);
        assert_eq!(voters(&model), ["n1", "n2", "n3"]);
    }
}

#[test]
fn lost_voter_is_replaced_under_fixed_quorums_at_every_level() {
    for (level, change_count) in [(6, 2), (7, 1)] {
        let mut model = node_list(&["a"; 6]);
        model.directory.namespaces.values_mut().for_each(|primary| primary.configuration.level = level);
        settle(&mut model);
        commit(&mut model, QuorumChoice::Sizes { prepare: 4, accept: 2, fast: 4 }.change());

        set_absent(&mut model, &["n0"]);
        assert_eq!(settle(&mut model).len(), change_count);
        assert_eq!(voters(&model), ["n1", "n2", "n3", "n4", "n5"]);
    }
}

#[test]
fn invalid_voters_are_refused() {
    let mut model = node_list(&["a", "a", "b", "c"]);
    commit(&mut model, QuorumChoice::Sizes { prepare: 2, accept: 2, fast: 3 }.change());
    let cases: [(&[&str], &str); 6] = [
        (&["n0", "n0", "n1"], "listed twice"),
        (&["n0", "n1", "N2"], "did you mean `n2`"),
        (&["n0", "a", "a"], "the region a has too few nodes"),
        (&["a"; 10], "at most 9"),
        (&["a", "a", "b", "c"], "do not intersect"),
        (&["n0"], "quorums would be invalid"),
    ];
    for (voters, expected) in cases {
        let error = prefer(&mut model, voters).unwrap_err().to_string();
        assert!(error.contains(expected), "{voters:?}: {error}");
    }

    model.create("orders", |_| {}).unwrap();
    assert!(matches!(model.send(DirectoryRequest::set_voters("orders", Vec::new())), Err(DirectoryError::Invalid(_))));
    model.feature_level = Some(6);
    assert!(matches!(prefer(&mut model, &["a", "b", "c"]), Err(DirectoryError::NotReady(_))));
}

#[test]
fn other_namespace_is_pinned_and_keeps_its_voter_within_a_region() {
    let mut model = node_list(&["a", "a", "b", "c"]);
    let id = model.create("orders", |new| new.members = names(&["n1"])).unwrap();

    model.send(DirectoryRequest::set_voters("orders", names(&["a", "b", "n3"]))).unwrap();
    model.reconfigure(id);
    assert_eq!(Vec::from_iter(model.namespace("orders").voters()), ["n1", "n2", "n3"]);
}

#[test]
fn empty_list_of_observers_leaves_the_namespace_on_every_node() {
    let mut model = node_list(&["a"; 4]);
    let mut update = NamespaceUpdate::default();
    update.observers = Some(Vec::new());
    model.send(DirectoryRequest::update_namespace("default", update.clone())).unwrap();
    model.reconfigure(model.directory.primary_namespace().unwrap().0);
    assert_eq!(model.view().namespaces[0].learners, ["n3"]);

    update.observers = Some(names(&["n3"]));
    assert!(model.send(DirectoryRequest::update_namespace("default", update)).unwrap_err().to_string().contains("--voters"));
}
