//! Plans and rollouts that change a route's `shards`, and the findings about a growth.

use crate::growth::{advance, cluster, report, report_all, set_count, start_children, switched};
use crate::model::Model;
use concur_directory::apply::{
    ChangePlan, ClusterSpec, Consent, Instruction, Observation, PlanError, Rollout, plan_changes, request_risks,
};
use concur_directory::health::assess_health;
use concur_directory::{NewNode, ParentPhase};
use concur_proto::concur::admin::v1::StatusResponse;

const QUOTA_BYTES: u64 = 2 << 30;

/// The cluster's own description, with this number of shards.
fn file(model: &Model, shard_count: u32) -> ClusterSpec {
    let mut spec = ClusterSpec::of(&model.view(), QUOTA_BYTES);
    spec.keyspaces[0].routes[0].shard_count = shard_count;
    spec
}

fn observe(model: &Model) -> Observation {
    let mut view = model.view();
    view.feature_level = concur_peers::FEATURE_LEVEL;
    view.into()
}

fn plan(model: &Model, spec: &ClusterSpec) -> Result<ChangePlan, PlanError> {
    plan_changes(spec, &observe(model), concur_decision::find)
}

fn steps(plan: &ChangePlan) -> Vec<String> {
    plan.steps().map(ToString::to_string).collect()
}

fn consent() -> Consent {
    Consent::Clients("players".into())
}

fn rollout(model: &Model, shard_count: u32, granted: &[Consent]) -> Result<Rollout, PlanError> {
    let spec = file(model, shard_count);
    Rollout::new(spec.clone(), plan(model, &spec)?, granted, concur_decision::find)
}

/// Performs the rollout's next instruction, and describes it.
fn perform(rollout: &mut Rollout, model: &mut Model) -> Result<String, PlanError> {
    Ok(match rollout.next(&observe(model))? {
        Instruction::Send { step, request } => {
            model.send(request).unwrap();
            step.to_string()
        }
        Instruction::Wait { reason, .. } => reason,
        Instruction::Done(_) => "done".into(),
        other => panic!("{other:?}"),
    })
}

fn growth_findings(model: &Model) -> Vec<(String, String)> {
    let mut status = StatusResponse::default();
    assess_health(&mut status, Some(&model.view()));
    let findings = status.findings.into_iter().filter(|finding| finding.cause.starts_with("shards_") || finding.cause == "growth_stalled");
    findings.map(|finding| (finding.cause, finding.message)).collect()
}

#[test]
fn rollout_needs_consent_and_ends_once_every_child_has_opened() {
    let mut model = cluster(2);
    assert!(matches!(rollout(&model, 4, &[]), Err(PlanError::MissingConsent(_))));
    let mut first = rollout(&model, 4, &[consent()]).unwrap();
    assert_eq!(perform(&mut first, &mut model).unwrap(), "grow the route \"eu/\" of players to 4 shards");
    assert_eq!(perform(&mut first, &mut model).unwrap(), "growing from 2 to 4 shards: 0% copied");

    // Another run only watches, and an export does not cancel the growth.
    let mut second = rollout(&model, 4, &[]).unwrap();
    assert_eq!(ClusterSpec::of(&model.view(), QUOTA_BYTES), file(&model, 4));

    start_children(&mut model);
    report_all(&mut model, ParentPhase::CaughtUp);
    advance(&mut model, false);
    report(&mut model, 0, ParentPhase::Opened, None).unwrap();
    report(&mut model, 1, ParentPhase::Sealed, Some("a transaction waits")).unwrap();
    let reason = perform(&mut second, &mut model).unwrap();
    assert!(reason.starts_with("growing from 2 to 4 shards: 2 open; ") && reason.ends_with(".001: a transaction waits"), "{reason}");

    report(&mut model, 1, ParentPhase::Opened, None).unwrap();
    assert_eq!(perform(&mut first, &mut model).unwrap(), "done");
    assert_eq!(perform(&mut second, &mut model).unwrap(), "done");
}

#[test]
fn single_request_needs_the_same_consent_but_a_cancellation_needs_none() {
    let mut model = cluster(2);
    let mut consents_of = |shard_count| {
        let before = observe(&model);
        set_count(&mut model, shard_count).unwrap();
        Vec::from_iter(request_risks(&before, &model.view(), concur_decision::find).into_iter().map(|risk| risk.consent))
    };
    assert_eq!(consents_of(4), [consent()]);
    assert_eq!(consents_of(2), []);
}

#[test]
fn consent_names_the_need_for_tags_only_if_the_route_has_one_shard() {
    for (old_count, needs_tags) in [(1, true), (2, false)] {
        let model = cluster(old_count);
        let reason = plan(&model, &file(&model, 4)).unwrap().changes.remove(0).risks.remove(0).reason;
        assert!(reason.contains("cannot be undone"), "{reason}");
        assert_eq!(reason.contains("{tag}"), needs_tags, "{reason}");
    }
}

#[test]
fn old_number_cancels_and_stops_the_rollout_that_watches() {
    let mut model = cluster(2);
    set_count(&mut model, 4).unwrap();
    let mut watcher = rollout(&model, 4, &[consent()]).unwrap();

    let mut cancellation = rollout(&model, 2, &[]).unwrap();
    assert_eq!(perform(&mut cancellation, &mut model).unwrap(), "cancel the growth of the route \"eu/\" of players");
    assert_eq!(perform(&mut cancellation, &mut model).unwrap(), "cancelling the growth from 2 to 4 shards");
    report_all(&mut model, ParentPhase::Dropped);
    advance(&mut model, false);
    assert_eq!(perform(&mut cancellation, &mut model).unwrap(), "done");

    let message = perform(&mut watcher, &mut model).unwrap_err().to_string();
    assert!(message.ends_with("was cancelled, because an operator has asked for the old number of shards"), "{message}");
}

#[test]
fn unreachable_numbers_are_errors_of_the_key_and_a_second_growth_waits() {
    let mut model = switched();
    for (shard_count, fragment) in [(2, "cannot be cancelled any more"), (3, "cannot be merged"), (6, "such as 8")] {
        let result = plan(&model, &file(&model, shard_count));
        let Err(PlanError::Invalid { key: Some("shards"), message, .. }) = result else { panic!("{result:?}") };
        assert!(message.contains(fragment), "{message}");
    }

    report_all(&mut model, ParentPhase::Opened);
    let obstacle = plan(&model, &file(&model, 8)).unwrap().changes.remove(0).obstacle.unwrap();
    assert!(obstacle.contains("keeps its earlier shards"), "{obstacle}");
}

#[test]
fn growth_waits_for_the_files_new_nodes() {
    let mut model = cluster(2);
    let mut spec = file(&model, 8);
    let mut node = NewNode::new("n3", "n3:2380");
    node.region = "a".into();
    spec.nodes.push(node);
    let change = plan(&model, &spec).unwrap().changes.remove(0);
    assert!(change.obstacle.unwrap().contains("have not joined yet (n3)"));
    assert_eq!(change.new_shard_counts["n3"], 4);

    model.add_node("a");
    assert_eq!(plan(&model, &spec).unwrap().changes[0].obstacle, None);
}

#[test]
fn children_inherit_a_higher_quota_but_only_they_get_a_lower_one() {
    let model = cluster(2);
    let steps_with_quota = |quota_bytes| {
        let mut spec = file(&model, 4);
        spec.keyspaces[0].routes[0].group.settings.quota_bytes = Some(quota_bytes);
        steps(&plan(&model, &spec).unwrap()).iter().map(|step| step.starts_with("grow")).collect::<Vec<_>>()
    };
    assert_eq!(steps_with_quota(2 * QUOTA_BYTES), [false, true]);
    assert_eq!(steps_with_quota(QUOTA_BYTES / 2), [true, false]);
}

#[test]
fn only_a_stuck_growth_is_a_finding() {
    let mut model = cluster(2);
    set_count(&mut model, 4).unwrap();
    assert_eq!(growth_findings(&model), []);
    start_children(&mut model);

    report(&mut model, 1, ParentPhase::Copying, Some("its child is slow")).unwrap();
    let [(cause, message)] = &growth_findings(&model)[..] else { panic!("{:?}", growth_findings(&model)) };
    assert_eq!(cause, "growth_stalled");
    assert!(message.ends_with(".001: its child is slow"), "{message}");

    report_all(&mut model, ParentPhase::CaughtUp);
    advance(&mut model, false);
    report_all(&mut model, ParentPhase::Sealed);
    assert_eq!(growth_findings(&model), []);

    report(&mut model, 0, ParentPhase::Sealed, Some("a transaction waits")).unwrap();
    assert_eq!(growth_findings(&model)[0].0, "shards_closed");
    report_all(&mut model, ParentPhase::Opened);
    assert_eq!(growth_findings(&model), []);
}
