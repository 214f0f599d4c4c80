//! The setting `local_reads`: its encoding, its way into a namespace's configuration, and the namespaces that cannot have it.

use crate::model::Model;
use concur_base::{GroupId, Wire};
use concur_directory::{
    AdminReply, Command, DirectoryError, DirectoryRequest, KeyspaceChange, NamespaceSettings, NamespaceUpdate, NewNamespace, NewRoute,
    RequestInternals, next_change,
};
use concur_peers::Change;

fn model_with_flags() -> (Model, GroupId) {
    let mut model = Model::with_nodes(&["virginia", "ireland", "tokyo"]);
    let id = model.create("flags", |_| {}).unwrap();
    (model, id)
}

fn set_lease(name: &str, lease_ms: u64) -> DirectoryRequest {
    let mut update = NamespaceUpdate::default();
    update.settings.local_reads_ms = Some(lease_ms);
    DirectoryRequest::update_namespace(name, update)
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, DirectoryError>, fragment: &str) {
    let message = result.unwrap_err().to_string();
    assert!(message.contains(fragment), "{message}");
}

#[test]
fn settings_without_a_lease_keep_their_released_encoding() {
    let mut settings = NamespaceSettings::default();
    assert_eq!(settings.to_bytes()[..], [0; 7]);
    settings.quota_bytes = Some(9);
    settings.move_interval_ms = Some(5);
    assert_eq!(settings.to_bytes()[..], [1, 9, 0, 0, 0, 0, 1, 5, 0]);

    for lease_ms in [None, Some(0), Some(300)] {
        for quota_bytes in [None, Some(9)] {
            settings.local_reads_ms = lease_ms;
            settings.quota_bytes = quota_bytes;
            assert_eq!(NamespaceSettings::from_bytes(&settings.to_bytes()), Ok(settings.clone()));
        }
    }
}

#[test]
fn leader_proposes_the_lease_until_the_configuration_has_it() {
    let (mut model, id) = model_with_flags();
    for (setting, lease_ms) in [(300, Some(300)), (100, Some(100)), (0, None)] {
        model.send(set_lease("flags", setting)).unwrap();
        let change = next_change(&model.directory, model.namespace("flags"), &Default::default());
        assert_eq!(change, Some(Change::LocalReads { lease_ms }));

        model.reconfigure(id);
        assert_eq!(model.view().namespace("flags").unwrap().local_reads_ms, lease_ms);
    }
    assert_eq!(model.namespace("flags").spec.settings.local_reads_ms, Some(0), "a recovery must know that leases may have existed");
}

#[test]
fn lease_needs_feature_level_8_and_zero_is_not_stored_before() {
    let (mut model, _) = model_with_flags();
    model.feature_level = Some(7);

    assert_refused(model.send(set_lease("flags", 300)), "needs feature level 8");
    assert_refused(model.create("routes", |namespace| namespace.settings.local_reads_ms = Some(300)), "needs feature level 8");
    model.send(set_lease("flags", 0)).unwrap();
    assert_eq!(model.namespace("flags").spec.settings, NamespaceSettings::default());
}

#[test]
fn unsuitable_namespaces_are_refused() {
    let (mut model, id) = model_with_flags();
    assert_refused(model.send(set_lease("flags", 501)), "the limit is 500 ms");

    let tree = |namespace: &mut NewNamespace| namespace.kind = "tree".into();
    let per_key = |namespace: &mut NewNamespace| (namespace.strategy, namespace.is_per_key) = ("epaxos".into(), true);
    for (name, customise, reason) in [("tree", &tree as &dyn Fn(&mut NewNamespace), "is a tree"), ("carts", &per_key, "per key")] {
        let with_lease = |namespace: &mut NewNamespace| {
            customise(namespace);
            namespace.settings.local_reads_ms = Some(300);
        };
        assert_refused(model.create(name, with_lease), reason);
        model.create(name, customise).unwrap();
        assert_refused(model.send(set_lease(name, 300)), reason);
    }

    let mut environment = model.environment();
    environment.primary_group = id;
    assert_refused(model.directory.prepare(set_lease("flags", 300).into_parts(1).0, &environment), "primary namespace");
}

#[test]
fn routes_and_their_shards_are_refused() {
    let (mut model, _) = model_with_flags();
    let add_route = |route: NewRoute| DirectoryRequest::change_keyspace("players", KeyspaceChange::AddRoute(route));
    model.send(DirectoryRequest::change_keyspace("players", KeyspaceChange::Create)).unwrap();

    let mut route = NewRoute::new("eu/", 1);
    route.settings.local_reads_ms = Some(300);
    assert_refused(model.send(add_route(route)), "a keyspace cannot have `local_reads`");

    model.send(add_route(NewRoute::new("eu/", 1))).unwrap();
    let shard = model.view().keyspace("players").unwrap().routes[0].shards[0].clone();
    assert_refused(model.send(set_lease(&shard, 300)), "shard of a keyspace");
}

#[test]
fn transaction_scope_is_refused_in_either_order() {
    let (mut model, _) = model_with_flags();
    let join_scope = || DirectoryRequest::set_txn_scope("flags", Some("shop".into()));

    model.send(set_lease("flags", 300)).unwrap();
    assert_refused(model.send(join_scope()), "turn local reads off first");

    model.send(set_lease("flags", 0)).unwrap();
    model.send(join_scope()).unwrap();
    assert_refused(model.send(set_lease("flags", 300)), "leave the scope first");
}

#[test]
fn update_that_replans_a_namespace_gets_the_same_checks() {
    let mut model = Model::with_nodes(&["virginia", "ireland", "tokyo"]);
    model.feature_level = Some(7);
    model.create("flags", |_| {}).unwrap();
    model.feature_level = None;
    let prepare = |model: &Model, lease_ms| {
        let mut update = NamespaceUpdate::default();
        update.settings.lead = Some(vec!["tokyo".into()]);
        update.settings.local_reads_ms = Some(lease_ms);
        model.prepare(DirectoryRequest::update_namespace("flags", update).into_parts(1).0)
    };

    assert!(matches!(prepare(&model, 300), Ok(Some(Command::Replan { .. }))));
    assert_refused(prepare(&model, 501), "the limit is 500 ms");
    model.send(DirectoryRequest::set_txn_scope("flags", Some("shop".into()))).unwrap();
    assert_refused(prepare(&model, 300), "leave the scope first");
}

#[test]
fn reply_for_an_earlier_client_has_no_lease() {
    let (mut model, id) = model_with_flags();
    model.send(set_lease("flags", 300)).unwrap();
    model.reconfigure(id);

    let mut reply = AdminReply::new(model.directory.clone(), model.directory_members(), Default::default());
    reply.remove_level_8_values();

    let decoded = AdminReply::from_bytes(&reply.to_bytes()).unwrap();
    let flags = &decoded.directory.namespaces[&id];
    assert_eq!(flags.spec.settings, NamespaceSettings::default());
    assert_eq!(flags.configuration.local_reads_ms, None);
}
