use super::mock_site::{MockSite, World};
use crate::rollout::executor::Executor;
use crate::rollout::faults::{Fault, find_faults};
use crate::rollout::{Risk, RolloutOptions, RolloutPlan, Step, Supervisor};
use crate::{Error, ErrorKind};
use concur_directory::health::{Cause, Finding};
use futures_util::FutureExt;

#[derive(Default)]
struct Reviewer {
    gives_consent: bool,
    declines: bool,
    plan_count: usize,
}

impl Supervisor for Reviewer {
    type Error = Error;

    fn show_plan(&mut self, _: &RolloutPlan) -> Result<(), Error> {
        self.plan_count += 1;
        Ok(())
    }

    fn ask_consent(&mut self, _: &Risk) -> bool {
        self.gives_consent
    }

    fn confirm_plan(&mut self, _: &RolloutPlan) -> Result<(), Error> {
        if self.declines { Err(Error::failed("declined")) } else { Ok(()) }
    }

    fn record_step(&mut self, _: &Step) {}
}

fn run_with(site: &MockSite, reviewer: &mut Reviewer, allow: &[&str]) -> Result<RolloutPlan, Error> {
    let allow = allow.iter().map(|text| text.parse().unwrap()).collect();
    let options = RolloutOptions { new_cluster: true, allow, ..RolloutOptions::default() };
    Executor::new(site, reviewer, &options).run().now_or_never().unwrap()
}

fn run(site: &MockSite, allow: &[&str]) -> Result<RolloutPlan, Error> {
    run_with(site, &mut Reviewer::default(), allow)
}

fn events(site: &MockSite) -> String {
    site.0.borrow().events.join(", ")
}

fn with_namespace(mut world: World) -> World {
    world.tables = "[[namespace]]\nname = \"orders\"".into();
    world
}

#[test]
fn rollout_that_fails_after_any_change_finishes_when_repeated() {
    type Scenario = fn() -> World;
    let scenarios: [(Scenario, &str); 3] = [
        (|| with_namespace(World::empty("db1 db2 db3")), "found db1, found db2, found db3, apply"),
        (
            || with_namespace(World::running("db1 db2 db3 db4").edit("db1 db2 db3 db5", "members")),
            "start db5, restart db4, stop db4, remove db4, restart db1, restart db2, restart db3, apply",
        ),
        (
            || {
                let mut world = World::running("db1 db2 db3").edit("db1 db2 db3", "timeouts");
                world.machine("db2").was_running = false;
                world.machine("db3").was_running = false;
                world
            },
            "install db1, start db2, start db3, restart db1",
        ),
    ];

    for (scenario, expected) in scenarios {
        for failing_event in 0..expected.split(", ").count() {
            let site = MockSite(World { failing_event: Some(failing_event), ..scenario() }.into());
            let error = run(&site, &["retire:db4"]).unwrap_err();
            assert!(error.to_string().starts_with("the rollout has stopped at"), "{error}");

            let remaining = run(&site, &["retire:db4"]).unwrap();
            assert!(!remaining.has_differences(), "{remaining}");
            assert_eq!(events(&site), expected, "after a failure of event {failing_event}");
        }
    }
}

#[test]
fn node_that_is_not_ready_stops_every_repetition() {
    let mut world = World::running("db1 db2 db3").edit("db1 db2 db3", "timeouts");
    world.stuck_nodes.insert("db1".into());
    let site = MockSite(world.into());

    for _ in 0..2 {
        run(&site, &[]).unwrap_err();
        assert_eq!(events(&site), "restart db1");
    }
}

#[test]
fn matching_cluster_gets_no_question_and_no_change() {
    let site = MockSite(World::running("db1 db2 db3").into());
    let mut reviewer = Reviewer { declines: true, ..Reviewer::default() };

    assert!(!run_with(&site, &mut reviewer, &[]).unwrap().has_differences());
    assert_eq!(reviewer.plan_count, 0);
    assert_eq!(events(&site), "");
}

#[test]
fn nothing_changes_without_consent_and_confirmation() {
    let site = MockSite(World::running("db1 db2 db3 db4").edit("db1 db2 db3 db5", "members").into());

    let error = run(&site, &["retire:db3"]).unwrap_err();
    assert!(error.to_string().ends_with("(--allow retire:db4)"), "{error}");
    run_with(&site, &mut Reviewer { declines: true, ..Reviewer::default() }, &["retire:db4"]).unwrap_err();
    assert_eq!(events(&site), "");

    run_with(&site, &mut Reviewer { gives_consent: true, ..Reviewer::default() }, &[]).unwrap();
    assert!(events(&site).contains("remove db4"));
}

#[test]
fn restart_that_costs_a_quorum_needs_that_namespaces_consent() {
    let mut world = World::running("db1 db2 db3").edit("db1 db2 db3", "timeouts");
    world.outages.insert("db2".into(), "cache".into());
    let site = MockSite(world.into());

    let error = run(&site, &["outage:default"]).unwrap_err();
    assert!(error.to_string().ends_with("restarting db2 now needs consent: cache would stop (--allow outage:cache)"), "{error}");
    assert_eq!(events(&site), "restart db1");

    run(&site, &["outage:cache"]).unwrap();
    assert_eq!(events(&site), "restart db1, restart db2, restart db3");
}

#[test]
fn only_a_cluster_that_was_just_founded_lowers_its_tolerance_without_consent() {
    let with_one_voter = |world| MockSite(World { tables: "voters = [\"db1\"]".into(), ..world }.into());

    let mut reviewer = Reviewer::default();
    let site = with_one_voter(World::empty("db1 db2 db3"));
    run_with(&site, &mut reviewer, &[]).unwrap();
    assert_eq!(reviewer.plan_count, 2);
    assert!(site.0.borrow().notes.iter().any(|note| note.starts_with("--allow tolerance:default is not needed")));

    let error = run(&with_one_voter(World::running("db1 db2 db3")), &[]).unwrap_err();
    assert!(error.to_string().contains("--allow tolerance:default"), "{error}");
}

#[test]
fn each_endpoint_stays_in_the_profile_until_its_node_restarts() {
    let mut world = World::running("db1 db2 db3").edit("db1 db2 db3", "ports");
    for (name, report) in &mut world.machines {
        report.former_endpoint = Some(format!("https://{name}.internal:2379"));
    }
    let site = MockSite(world.into());

    run(&site, &[]).unwrap();
    assert_eq!(events(&site), "move db1, restart db1, move db2, restart db2, move db3, restart db3");
}

#[test]
fn cluster_that_stays_down_after_the_loss_of_disks_names_the_recovery() {
    let mut world = World::running("db1 db2 db3");
    for name in ["db1", "db2"] {
        *world.machine(name) = crate::InstallReport { was_member: true, ..Default::default() };
        world.dead_machines.insert(name.into());
    }

    let error = run(&MockSite(world.into()), &[]).unwrap_err().to_string();
    assert!(error.contains("The data of db1, db2 is gone") && error.contains("`concur recover`"), "{error}");
}

/// The fault that a finding about the node db1 and the namespace `orders` is, if any.
fn fault(cause: Cause) -> Option<Fault> {
    let finding = Finding::new(cause, "it is broken").at_node("db1").in_namespace("orders");
    find_faults(&[finding.into()], |node| node == "db1").pop()
}

fn breaking_restart(node: &str, cause: Cause) -> MockSite {
    let mut world = World::running("db1 db2 db3").edit("db1 db2 db3", "timeouts");
    world.consequences.extend(fault(cause).map(|fault| (format!("restart {node}"), fault)));
    MockSite(world.into())
}

#[test]
fn rollout_stops_at_the_first_node_that_makes_the_cluster_worse() {
    for cause in [Cause::QuotaExceeded, Cause::NoQuorum, Cause::Corrupt, Cause::NodeCutOff, Cause::DiskFull, Cause::WritesStalled] {
        let site = breaking_restart("db2", cause);
        let error = run(&site, &[]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unhealthy);
        assert!(error.to_string().contains("worse after \"restart db2\"") && error.to_string().ends_with("it is broken"), "{error}");
        assert_eq!(events(&site), "restart db1, restart db2");
    }

    for cause in [Cause::QuotaLow, Cause::RegionLost, Cause::MoveWaiting] {
        run(&breaking_restart("db2", cause), &[]).unwrap();
    }
}

#[test]
fn repetition_does_not_spread_a_harmful_edit_but_may_undo_it() {
    let site = breaking_restart("db1", Cause::QuotaExceeded);
    run(&site, &[]).unwrap_err();
    let error = run(&site, &[]).unwrap_err();
    assert!(error.to_string().ends_with("(--allow outage:orders)"), "{error}");
    assert_eq!(events(&site), "restart db1");

    for (name, report) in &mut site.0.borrow_mut().machines {
        report.needs_restart = name == "db1";
        report.changed = name == "db1";
    }
    run(&site, &[]).unwrap_err();
    assert_eq!(events(&site), "restart db1, restart db1");
}

#[test]
fn earlier_and_intended_faults_stop_no_step_but_only_a_serving_cluster_is_a_success() {
    let with_earlier_fault = |cause| {
        let world = World::running("db1 db2 db3").edit("db1 db2 db3", "timeouts");
        MockSite(World { faults: Vec::from_iter(fault(cause)), ..world }.into())
    };
    run(&with_earlier_fault(Cause::DiskSlow), &[]).unwrap();

    for (site, allow) in
        [(with_earlier_fault(Cause::Corrupt), &[][..]), (breaking_restart("db1", Cause::QuotaExceeded), &["clients:orders"])]
    {
        // The second run has no step.
        for _ in 0..2 {
            let error = run(&site, allow).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Unhealthy);
            assert!(error.to_string().contains("does not serve"), "{error}");
            assert_eq!(events(&site), "restart db1, restart db2, restart db3");
        }
    }
}
