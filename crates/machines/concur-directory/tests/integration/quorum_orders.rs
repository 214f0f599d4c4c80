//! Orders of quorums, which keep one operator from changing a namespace's voters while another changes its quorums.

use crate::model::{Model, names};
use concur_base::{ApplyContext, GroupId, StateMachine};
use concur_directory::{Command, Directory, DirectoryError, DirectoryRequest, NamespaceUpdate, QuorumChoice, RequestInternals};
use concur_peers::Change;

/// Four voters survive one failure under these quorums, and three survive none.
const THREE_TO_WRITE: QuorumChoice = QuorumChoice::Sizes { prepare: 2, accept: 3, fast: 4 };

/// `orders` is on four nodes, and `carts` on one.
fn start() -> (Model, GroupId) {
    let mut model = Model::with_nodes(&["a"; 4]);
    model.create("carts", |new| new.members = names(&["n1"])).unwrap();
    let id = model
        .create("orders", |new| {
            new.members = names(&["n0", "n1", "n2", "n3"]);
            new.strategy = "multipaxos".into();
        })
        .unwrap();
    (model, id)
}

fn order(model: &Model, quorums: QuorumChoice) -> DirectoryRequest {
    let view = model.view();
    DirectoryRequest::order_quorums("orders", view.namespace("orders").unwrap().epoch, quorums).if_unchanged(&view)
}

fn shrink(model: &Model, name: &str) -> DirectoryRequest {
    let mut update = NamespaceUpdate::default();
    update.members = Some(names(&["n0", "n1", "n2"]));
    DirectoryRequest::update_namespace(name, update).if_unchanged(&model.view())
}

fn report_change(model: &mut Model, id: GroupId, change: &Change) {
    model.report(id, model.namespace("orders").configuration.next(change, concur_decision::find).unwrap());
}

#[test]
fn voters_wait_until_ordered_quorums_are_reported() {
    let (mut model, id) = start();
    model.send(order(&model, THREE_TO_WRITE)).unwrap();
    assert_eq!(model.proposals(id, 0), [THREE_TO_WRITE.change()]);

    for request in [shrink(&model, "orders"), order(&model, QuorumChoice::ByRegion)] {
        let error = model.send(request).unwrap_err();
        assert!(matches!(error, DirectoryError::NotReady(_)), "{error}");
    }
    assert_eq!(model.send(shrink(&model, "carts")), Ok(()));

    let planned_for_majorities = shrink(&model, "orders");
    report_change(&mut model, id, &THREE_TO_WRITE.change());
    assert_eq!(model.proposals(id, 0), []);
    assert_eq!(model.send(planned_for_majorities), Err(DirectoryError::Conflict));
    assert_eq!(model.send(shrink(&model, "orders")), Ok(()));
}

#[test]
fn only_the_first_of_two_prepared_steps_applies() {
    let (model, _) = start();
    let [quorums, voters] = [order(&model, THREE_TO_WRITE), shrink(&model, "orders")].map(|request| {
        let (request, _) = request.into_parts(0);
        model.prepare(request.clone()).unwrap().unwrap().encode(Some(model.directory.precondition_of(&request)))
    });

    for log in [[&quorums, &voters], [&voters, &quorums]] {
        let mut directory = model.directory.clone();
        let replies = log.map(|command| Command::decode_reply(&directory.apply(command, &ApplyContext { time_ms: 0 })));
        assert_eq!(replies, [Ok(()), Err(DirectoryError::Conflict)]);
        assert_eq!(directory.check_invariants(), Ok(()));
    }
}

#[test]
fn overdue_order_lapses_with_its_epoch() {
    let (mut model, id) = start();
    let request = order(&model, THREE_TO_WRITE);
    model.send(request.clone()).unwrap();
    assert_eq!(model.view().namespace("orders").unwrap().ordered_quorums, Some(THREE_TO_WRITE));
    assert_eq!(model.proposals(id, 9), [THREE_TO_WRITE.change()]);
    assert_eq!(model.proposals(id, 10), [Change::Confirm]);

    report_change(&mut model, id, &Change::Confirm);
    assert_eq!(model.proposals(id, 0), []);
    assert_eq!(model.send(request), Err(DirectoryError::Conflict), "a delayed copy names the ended epoch");
    assert_eq!(model.send(shrink(&model, "orders")), Ok(()));
}

#[test]
fn pending_order_survives_a_restart() {
    let (mut model, _) = start();
    model.send(order(&model, THREE_TO_WRITE)).unwrap();

    let mut loaded = Directory::default();
    loaded.load(&mut model.directory.image()).unwrap();
    assert_eq!(loaded.intent_id(), model.directory.intent_id());
    assert!(model.directory.image().map(|(key, _)| key).is_sorted());
}

#[test]
fn order_needs_valid_quorums_and_its_feature_level() {
    let (mut model, id) = start();
    let error = model.send(order(&model, QuorumChoice::Sizes { prepare: 2, accept: 2, fast: 4 })).unwrap_err();
    assert!(matches!(error, DirectoryError::Impossible(_)), "{error}");
    assert_eq!(model.send(order(&model, QuorumChoice::Majority)), Ok(()));
    assert_eq!(model.proposals(id, 0), []);

    model.feature_level = Some(6);
    let error = model.send(DirectoryRequest::order_quorums("orders", 0, THREE_TO_WRITE)).unwrap_err();
    assert!(error.to_string().contains("feature level 7"), "{error}");
}
