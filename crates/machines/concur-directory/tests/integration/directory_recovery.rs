//! Recovery of the directory from a copy that may be old.

use crate::model::{ExecuteChecked, Model, names};
use concur_base::{Epoch, StateMachine};
use concur_directory::{
    Author, Command, Directory, DirectoryReport, DirectoryRequest, GroupReport, Holder, RegionRule, plan_directory_recovery,
};
use concur_peers::{Configuration, Newcomer};

fn report(name: &str, directory: &Directory, configuration: &Configuration) -> DirectoryReport {
    DirectoryReport {
        node: Newcomer { name: name.into(), ..Newcomer::default() },
        incarnation: 1,
        configuration: Some(configuration.clone()),
        copy: Some(directory.position()),
        has_quorum: false,
        is_sound: true,
        ancestors: directory.confirmed_ancestors(),
    }
}

/// Replaces the model's directory with a successor at n0.
fn recover(model: &mut Model) -> Configuration {
    let reports = [report("n0", &model.directory, &model.directory_members())];
    let (successor, configuration) = model.directory.successor(&reports[0], &reports, &Author::default()).unwrap();
    model.directory.load(&mut successor.image()).unwrap();
    assert!(model.directory == successor && successor.image().is_sorted());
    assert_eq!(successor.check_invariants(), Ok(()));
    configuration
}

#[test]
fn newest_sound_copy_is_recovered_unless_a_majority_runs() {
    let model = Model::with_nodes(&["a"; 5]);
    let mut reports = ["n0", "n1", "n2"].map(|name| report(name, &model.directory, &model.directory_members()));
    let plan = plan_directory_recovery(&reports).unwrap();
    assert!(!plan.is_quorum_lost && plan.followers.is_empty());
    (reports[1].copy, reports[2].copy, reports[2].is_sound) = (Some((Epoch(0), 100)), Some((Epoch(0), 101)), false);
    let plan = plan_directory_recovery(&reports).unwrap();
    assert!(plan.is_quorum_lost);
    assert_eq!((&*plan.source, plan.followers, plan.unreachable), ("n1", names(&["n0", "n2"]), names(&["n3", "n4"])));
}

#[test]
fn returning_node_needs_an_order_if_its_copy_has_more() {
    let mut model = Model::with_nodes(&["a"; 3]);
    let returning = report("n1", &model.directory, &model.directory_members());
    let ahead = DirectoryReport { copy: Some((Epoch(0), model.directory.version + 100)), has_quorum: true, ..returning.clone() };
    let configuration = recover(&mut model);
    assert!(!returning.may_follow_unasked(&report("n0", &model.directory, &configuration)), "it is paused");
    model.directory.execute_checked(Command::ResumeAfterRecovery).unwrap();
    let source = report("n0", &model.directory, &configuration);
    assert!(returning.may_follow_unasked(&source) && !ahead.may_follow_unasked(&source));
    assert!(ahead.may_follow(&source) && !source.may_follow(&ahead));
    let plan = plan_directory_recovery(&[source, ahead]).unwrap();
    assert_eq!((plan.is_quorum_lost, &*plan.source, plan.followers), (false, "n0", names(&["n1"])));
}

#[test]
fn successor_moves_nothing_until_it_is_resumed_and_followed() {
    let mut model = Model::with_nodes(&["a"; 4]);
    model.create("app", |_| ()).unwrap();
    model.send(DirectoryRequest::drain_node("n0")).unwrap();
    model.place().unwrap();
    recover(&mut model);
    assert_eq!(model.namespace("app").target, None);
    let paused = model.directory.clone();
    model.register("n3", 1);
    assert_eq!(model.place(), None);
    model.directory = paused;
    model.directory.execute_checked(Command::ResumeAfterRecovery).unwrap();
    assert_eq!(model.place(), None, "n3 may still run the old directory");
    model.register("n3", 1);
    assert!(model.place().is_some());
}

#[test]
fn successor_takes_a_missed_rule_from_the_namespace_but_keeps_its_own_orders() {
    let mut model = Model::with_nodes(&["a", "a", "a", "b"]);
    let id = model.create("app", |_| ()).unwrap();
    recover(&mut model);
    let first = model.namespace("app").configuration.clone();
    let restricted = |epoch| Configuration { epoch: Epoch(epoch), allowed_regions: Some(names(&["a"])), ..first.clone() };
    model.report(id, restricted(5));
    let mut spec = model.namespace("app").spec.clone();
    assert_eq!(spec.regions, RegionRule::Regions(names(&["a"])));
    spec.regions = RegionRule::Anywhere;
    model.directory.execute_checked(Command::Update { id, spec, target: None }).unwrap();
    model.report(id, restricted(6));
    assert_eq!(model.namespace("app").spec.regions, RegionRule::Anywhere);
}

#[test]
fn successor_keeps_no_record_of_the_successions_that_it_drops() {
    let mut model = Model::with_nodes(&["a"; 3]);
    model.create("app", |new| new.members = names(&["n0", "n1"])).unwrap();
    model.send(DirectoryRequest::recover_namespace("app", None).ignore_quorum()).unwrap();
    let has_dropped_voters = |model: &Model| model.directory.image().any(|(key, _)| key == "dropped-voters/1");
    assert!(has_dropped_voters(&model));

    recover(&mut model);
    assert!(model.directory.successions.pending.is_empty());
    assert!(!has_dropped_voters(&model));
}

#[test]
fn separate_recoveries_differ_and_the_later_one_wins() {
    let model = Model::with_nodes(&["a"; 3]);
    let history = |name, time_ms| {
        let reports = [report(name, &model.directory, &model.directory_members())];
        model.directory.successor(&reports[0], &reports, &Author { time_ms, ..Author::default() }).unwrap().1.history
    };
    assert_ne!(history("n0", 600_000), history("n2", 600_000));
    assert!(history("n0", 660_000) > history("n2", 600_000));
}

#[test]
fn successor_adopts_the_latest_missed_recovery_and_keeps_the_other_copies() {
    let mut model = Model::with_nodes(&["a"; 3]);
    let first = model.create("app", |_| ()).unwrap();
    recover(&mut model);
    let [earlier, later] = [0x1111_1111_1111_1111, 0x2222_2222_2222_2222].map(|random| first.successor(random));
    for (id, history) in [(later, Epoch(20)), (earlier, Epoch(10))] {
        let configuration = Configuration { epoch: history, history, ..model.namespace("app").configuration.clone() };
        model.directory.execute_checked(Command::Report(GroupReport { id, name: "app".into(), is_per_key: false, configuration })).unwrap();
        assert_eq!(model.directory.namespace("app").unwrap().0, later);
    }
    for id in [first, earlier] {
        assert_eq!(Vec::from_iter(model.directory.namespaces[&id].holders.values().copied()), [Holder::Diverged; 3]);
    }
}

#[test]
fn missed_successor_descends_from_the_listed_group_and_its_predecessors() {
    let mut model = Model::with_nodes(&["a"; 3]);
    let first = model.create("app", |new| new.members = vec!["n0".into(), "n1".into()]).unwrap();
    let second = crate::succession::replace(&mut model);
    recover(&mut model);

    let id = first.successor(0x11_1111);
    let history = Epoch(model.namespace("app").configuration.history.0 + 10);
    let configuration = Configuration { epoch: history, history, ..model.namespace("app").configuration.clone() };
    model.directory.execute_checked(Command::Report(GroupReport { id, name: "app".into(), is_per_key: false, configuration })).unwrap();
    assert_eq!(model.directory.namespace("app").unwrap().0, id);
    assert_eq!(model.directory.predecessors(id), [second, first]);
}
