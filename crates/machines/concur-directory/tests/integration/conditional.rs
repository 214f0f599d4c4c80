//! Requests that fail if another operator has changed the cluster.

use crate::model::{Model, names};
use concur_base::{ApplyContext, StateMachine, Wire};
use concur_directory::{AdminRequest, Command, DirectoryError, DirectoryRequest, NamespaceUpdate, QuorumChoice, RequestInternals};
use concur_peers::Change;

fn pin(name: &str, members: &[&str]) -> DirectoryRequest {
    let mut update = NamespaceUpdate::default();
    update.members = Some(names(members));
    DirectoryRequest::update_namespace(name, update)
}

#[test]
fn intent_id_changes_with_orders_and_not_with_moves() {
    let mut model = Model::with_nodes(&["a"; 4]);
    let planned = model.create("planned", |_| {}).unwrap();
    let pinned = model.create("pinned", |new| new.members = names(&["n1"])).unwrap();
    model.send(DirectoryRequest::drain_node("n0")).unwrap();

    let before_move = model.view().intent_id;
    assert!(model.place().is_some());
    model.reconfigure(planned);
    model.erase_copies(planned);
    assert_eq!(model.view().intent_id, before_move);

    model.send(pin("pinned", &["n2"])).unwrap();
    let after_order = model.view().intent_id;
    assert_ne!(after_order, before_move);
    model.reconfigure(pinned);
    assert_eq!(model.view().intent_id, after_order);

    let quorums = QuorumChoice::Sizes { prepare: 3, accept: 1, fast: 3 };
    for change in [Change::Switch { strategy: "multipaxos".into() }, quorums.change()] {
        let before_change = model.view().intent_id;
        model.report(planned, model.namespace("planned").configuration.next(&change, concur_decision::find).unwrap());
        assert_ne!(model.view().intent_id, before_change, "{change}");
    }
    assert_eq!(model.view().namespace("planned").unwrap().quorums, quorums);
}

#[test]
fn conditional_request_fails_after_another_order_even_once_it_is_prepared() {
    let mut model = Model::with_nodes(&["a"; 3]);
    model.create("orders", |new| new.members = names(&["n0"])).unwrap();
    let (request, _) = pin("orders", &["n1"]).if_unchanged(&model.view()).into_parts(0);
    let command = model.prepare(request.clone()).unwrap().unwrap();
    let logged = command.encode(Some(model.directory.precondition_of(&request)));
    let apply = |model: &Model| Command::decode_reply(&model.directory.clone().apply(&logged, &ApplyContext { time_ms: 0 }));
    assert_eq!(apply(&model), Ok(()));

    let fingerprint = model.directory.fingerprint();
    model.send(pin("orders", &["n2"])).unwrap();
    assert_eq!(model.directory.fingerprint(), fingerprint, "only the intent id covers this order");
    assert_eq!(model.prepare(request), Err(DirectoryError::Conflict));
    assert_eq!(apply(&model), Err(DirectoryError::Conflict));
}

#[test]
fn condition_needs_an_update_its_feature_level_and_the_administration_service() {
    let mut model = Model::with_nodes(&["a"; 3]);
    let view = model.view();
    let drain = model.send(DirectoryRequest::drain_node("n0").if_unchanged(&view));
    assert!(matches!(drain, Err(DirectoryError::Invalid(_))), "{drain:?}");

    let request = DirectoryRequest::add_region("b", Vec::new()).if_unchanged(&view);
    assert!(AdminRequest::from_bytes(&request.clone().into_parts(0).0.to_bytes()).is_err());
    model.feature_level = Some(6);
    assert!(model.send(request.clone()).unwrap_err().to_string().contains("feature level 7"));
    model.feature_level = None;
    assert_eq!(model.send(request), Ok(()));
}
