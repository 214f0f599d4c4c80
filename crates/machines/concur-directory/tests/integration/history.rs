//! The setting `history`: its encoding, the namespaces that cannot have it, and the default of new stores.

use crate::model::{ExecuteChecked, Model};
use concur_base::Wire;
use concur_directory::{
    DirectoryRequest, HISTORY_MS_MAX, KeyspaceChange, NamespaceSettings, NamespaceUpdate, NewNamespace, NewRoute, RequestInternals,
};

const DAY_MS: u64 = 86_400_000;

fn model() -> Model {
    let mut model = Model::with_nodes(&["virginia", "ireland", "tokyo"]);
    model.create("default", |_| {}).unwrap();
    model
}

fn set_history(name: &str, period_ms: u64) -> DirectoryRequest {
    let mut update = NamespaceUpdate::default();
    update.settings.history_ms = Some(period_ms);
    DirectoryRequest::update_namespace(name, update)
}

fn order_per_key(namespace: &mut NewNamespace) {
    namespace.strategy = "epaxos".into();
    namespace.is_per_key = true;
}

/// Sends a request as a node does whose file has this default.
fn send_from_node(model: &mut Model, request: DirectoryRequest, configured_ms: Option<u64>) {
    let seed = 1000 + model.directory.namespaces.len() as u64;
    let mut command = model.prepare(request.into_parts(seed).0).unwrap().unwrap();
    model.directory.inherit_history(&mut command, configured_ms, &model.environment());
    model.directory.execute_checked(command).unwrap();
}

fn inherited_ms(model: &mut Model, configured_ms: Option<u64>, customise: fn(&mut NewNamespace)) -> Option<u64> {
    let name = format!("new-{}", model.directory.namespaces.len());
    let mut namespace = NewNamespace::new(&name);
    customise(&mut namespace);
    send_from_node(model, DirectoryRequest::create_namespace(namespace), configured_ms);
    model.namespace(&name).spec.settings.history_ms
}

#[test]
fn period_is_encoded_beside_the_other_optional_settings() {
    let mut settings = NamespaceSettings::default();
    for history_ms in [None, Some(0), Some(HISTORY_MS_MAX)] {
        for (open, local_reads_ms) in [(None, None), (Some(true), None), (None, Some(300)), (Some(false), Some(0))] {
            settings.history_ms = history_ms;
            settings.open = open;
            settings.local_reads_ms = local_reads_ms;
            assert_eq!(NamespaceSettings::from_bytes(&settings.to_bytes()), Ok(settings.clone()));
        }
    }
}

#[test]
fn only_a_totally_ordered_store_at_level_9_has_a_period() {
    let mut model = model();
    model.create("tree", |namespace| namespace.kind = "tree".into()).unwrap();
    model.create("carts", order_per_key).unwrap();
    let cases = [
        ("tree", DAY_MS, "only a store"),
        ("carts", DAY_MS, "ordered per key"),
        ("default", 999, "from 1s"),
        ("default", u64::MAX, "to 36500d"),
    ];
    for (name, period_ms, fragment) in cases {
        let message = model.send(set_history(name, period_ms)).unwrap_err().to_string();
        assert!(message.contains(fragment), "{message}");
    }

    model.feature_level = Some(8);
    assert!(model.send(set_history("default", DAY_MS)).unwrap_err().to_string().contains("needs feature level 9"));
    model.send(set_history("default", 0)).unwrap();
    assert_eq!(model.namespace("default").spec.settings.history_ms, None, "an earlier release could not decode it");
    assert_eq!(inherited_ms(&mut model, Some(DAY_MS), |_| {}), None);
}

#[test]
fn new_stores_and_shards_copy_the_default() {
    let mut model = model();
    assert_eq!(inherited_ms(&mut model, None, |_| {}), None);
    assert_eq!(inherited_ms(&mut model, Some(DAY_MS), |_| {}), Some(DAY_MS));

    model.send(set_history("default", 7 * DAY_MS)).unwrap();
    assert_eq!(inherited_ms(&mut model, Some(DAY_MS), |_| {}), Some(7 * DAY_MS), "the directory overrides the node's file");
    assert_eq!(inherited_ms(&mut model, None, |namespace| namespace.settings.history_ms = Some(0)), Some(0));
    assert_eq!(inherited_ms(&mut model, None, |namespace| namespace.kind = "tree".into()), None);
    assert_eq!(inherited_ms(&mut model, None, order_per_key), None);

    model.send(DirectoryRequest::change_keyspace("players", KeyspaceChange::Create)).unwrap();
    send_from_node(&mut model, DirectoryRequest::change_keyspace("players", KeyspaceChange::AddRoute(NewRoute::new("eu/", 2))), None);
    for shard in &model.view().keyspace("players").unwrap().routes[0].shards {
        assert_eq!(model.namespace(shard).spec.settings.history_ms, Some(7 * DAY_MS));
    }

    model.send(set_history("default", 0)).unwrap();
    assert_eq!(inherited_ms(&mut model, Some(DAY_MS), |_| {}), None, "a node's old file does not bring a removed default back");
}
