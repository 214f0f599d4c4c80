//! Plans between two descriptions, and rollouts that meet other operators' changes. The simulator runs whole rollouts under faults.

use concur_directory::apply::{
    ChangePlan, ClusterSpec, Consent, DesiredGroup, DesiredKeyspace, DesiredNamespace, DesiredRoute, Instruction, Observation, PlanError,
    Rollout, Subject, Voters, plan_changes,
};
use concur_directory::{NewNode, QuorumChoice, RegionRule, Survival};

const FLEXIBLE: QuorumChoice = QuorumChoice::Sizes { prepare: 4, accept: 2, fast: 4 };

/// Two nodes in each of four regions, with `default` and `orders`. The regions `a`, `b` and `c` are in the EU.
fn cluster() -> ClusterSpec {
    let mut spec = ClusterSpec { default_quota_bytes: 2 << 30, ..ClusterSpec::default() };
    for region in ["a", "b", "c", "d"] {
        spec.regions.insert(region.into(), [if region == "d" { "us" } else { "eu" }.to_owned()].into());
        for number in 1..=2 {
            let mut node = NewNode::new(format!("{region}{number}"), format!("{region}{number}.test:2380"));
            node.region = region.into();
            spec.nodes.push(node);
        }
    }
    spec.namespaces.push(namespace("default", Voters::Preferred(names(&["a", "b", "c"]))));
    spec.namespaces.push(namespace("orders", pinned(&["a1", "b1", "c1"])));
    spec
}

fn namespace(name: &str, voters: Voters) -> DesiredNamespace {
    DesiredNamespace { name: name.into(), kind: String::new(), is_per_key: false, txn_scope: None, group: group(voters) }
}

fn group(voters: Voters) -> DesiredGroup {
    DesiredGroup {
        quorums: Some(QuorumChoice::Majority),
        voters: Some(voters),
        regions: Some(RegionRule::Anywhere),
        ..DesiredGroup::new("raft")
    }
}

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn pinned(members: &[&str]) -> Voters {
    Voters::Pinned(names(members).into_iter().collect())
}

fn with_orders(mut spec: ClusterSpec, edit: impl FnOnce(&mut DesiredGroup)) -> ClusterSpec {
    edit(&mut spec.namespaces[1].group);
    spec
}

fn observe(spec: &ClusterSpec) -> Observation {
    spec.settled_view(concur_decision::find).unwrap().into()
}

fn plan(present: &ClusterSpec, goal: &ClusterSpec) -> Result<ChangePlan, PlanError> {
    plan_changes(goal, &observe(present), concur_decision::find)
}

fn steps(plan: &ChangePlan) -> Vec<String> {
    plan.steps().map(ToString::to_string).collect()
}

fn consents(plan: &ChangePlan) -> Vec<String> {
    plan.consents().iter().map(ToString::to_string).collect()
}

fn invalid_key(result: Result<ChangePlan, PlanError>) -> Option<&'static str> {
    match result {
        Err(PlanError::Invalid { key, .. }) => key,
        other => panic!("the plan is not invalid: {other:?}"),
    }
}

fn rollout(present: &ClusterSpec, goal: &ClusterSpec, granted: &[&str]) -> Result<Rollout, PlanError> {
    let granted: Vec<Consent> = granted.iter().map(|consent| consent.parse().unwrap()).collect();
    Rollout::new(goal.clone(), plan(present, goal).unwrap(), &granted, concur_decision::find)
}

#[test]
fn cluster_matches_its_description_and_its_export() {
    let mut spec = with_orders(cluster(), |orders| orders.observers = Some(["d1".to_owned()].into()));
    spec.namespaces[1].txn_scope = Some("shop".into());
    let shards = DesiredGroup { quorums: None, ..group(Voters::Planned { replicas: 3, survive: Survival::Region }) };
    let route = DesiredRoute { prefix: "eu/".into(), shard_count: 3, group: shards };
    spec.keyspaces.push(DesiredKeyspace { name: "users".into(), routes: vec![route] });

    assert_eq!(plan(&spec, &spec), Ok(ChangePlan::default()));
    assert_eq!(plan(&spec, &ClusterSpec::of(&observe(&spec).view, 2 << 30)), Ok(ChangePlan::default()));
}

#[test]
fn regions_and_creations_come_first_and_the_primary_namespace_last() {
    let mut goal = with_orders(cluster(), |orders| orders.strategy = "epaxos".into());
    goal.namespaces[0].group.strategy = "zab".into();
    goal.namespaces.push(namespace("carts", Voters::Planned { replicas: 3, survive: Survival::Node }));
    goal.regions.insert("e".into(), [].into());

    let plan = plan(&cluster(), &goal).unwrap();
    assert_eq!(steps(&plan), ["declare the region e", "create the namespace carts", "switch orders to epaxos", "switch default to zab"]);
    assert!(plan.consents().is_empty());
}

#[test]
fn omitted_namespace_is_unmanaged() {
    let mut goal = cluster();
    goal.namespaces.pop();

    let plan = plan(&cluster(), &goal).unwrap();
    assert!(plan.changes.is_empty());
    assert_eq!(plan.unmanaged, [Subject::Namespace("orders".into())]);
}

#[test]
fn only_a_wider_rule_needs_consent() {
    let in_eu = with_orders(cluster(), |orders| orders.regions = Some(RegionRule::Jurisdiction("EU".into())));
    let with_d = with_orders(cluster(), |orders| orders.regions = Some(RegionRule::Regions(names(&["d", "c", "b", "a"]))));

    assert!(consents(&plan(&cluster(), &in_eu).unwrap()).is_empty());
    assert_eq!(consents(&plan(&in_eu, &with_d).unwrap()), ["residency:orders=d"]);
    assert_eq!(consents(&plan(&in_eu, &cluster()).unwrap()), ["residency:orders=any"]);
}

#[test]
fn jurisdictions_widen_no_rule_silently() {
    let in_eu = with_orders(cluster(), |orders| orders.regions = Some(RegionRule::Jurisdiction("eu".into())));
    let mut goal = in_eu.clone();
    goal.namespaces.pop();

    goal.regions.insert("e".into(), ["eu".to_owned()].into());
    assert_eq!(consents(&plan(&in_eu, &goal).unwrap()), ["residency:orders=e"]);

    goal.regions.insert("d".into(), ["eu".to_owned()].into());
    assert!(matches!(plan(&in_eu, &goal), Err(PlanError::Invalid { subject: Some(Subject::Region(_)), .. })));
}

#[test]
fn tie_break_that_one_plan_gives_and_takes_needs_consent_at_the_start() {
    let with_either_region = with_orders(cluster(), |orders| {
        orders.voters = Some(Voters::Planned { replicas: 4, survive: Survival::EitherRegion });
        orders.regions = Some(RegionRule::Regions(names(&["a", "b"])));
    });
    // This namespace survives no region at first, so its own move needs no consent.
    let present = with_orders(cluster(), |orders| orders.voters = Some(pinned(&["a1", "a2", "b1"])));
    assert!(consents(&plan(&present, &with_either_region).unwrap()).is_empty());

    let mut goal = with_either_region.clone();
    goal.namespaces[0].group.voters = Some(Voters::Preferred(names(&["a", "a", "c"])));
    let later_consents = consents(&plan(&with_either_region, &goal).unwrap());
    assert!(later_consents.contains(&"tolerance:orders".to_owned()), "{later_consents:?}");
    assert_eq!(consents(&plan(&present, &goal).unwrap()), later_consents);
}

#[test]
fn growth_needs_consent_only_if_every_path_loses_tolerance() {
    let four_regions = with_orders(cluster(), |orders| orders.voters = Some(pinned(&["a1", "a2", "b1", "c1", "d1"])));
    assert!(consents(&plan(&cluster(), &four_regions).unwrap()).is_empty());

    // Any four voters in three regions have two in one region, and do not survive its loss.
    let three_regions = with_orders(cluster(), |orders| orders.voters = Some(pinned(&["a1", "a2", "b1", "b2", "c1"])));
    let plan = plan(&cluster(), &three_regions).unwrap();
    assert_eq!(consents(&plan), ["tolerance:orders"]);
    assert_eq!(plan.changes[0].lowest_tolerance.unwrap().regions, 0);
    assert_eq!(plan.changes[0].after.as_ref().unwrap().tolerance.regions, 1);
}

#[test]
fn quorums_are_reset_only_if_they_block_a_step() {
    let flexible = with_orders(cluster(), |orders| {
        orders.strategy = "multipaxos".into();
        orders.voters = Some(pinned(&["a1", "a2", "b1", "c1", "d1"]));
        orders.quorums = Some(FLEXIBLE);
    });

    let moved = with_orders(flexible.clone(), |orders| orders.voters = Some(pinned(&["a1", "a2", "b1", "c1", "d2"])));
    assert_eq!(steps(&plan(&flexible, &moved).unwrap()), ["place orders on a1, a2, b1, c1, d2, in any region"]);

    let other_fast_size =
        with_orders(flexible.clone(), |orders| orders.quorums = Some(QuorumChoice::Sizes { prepare: 4, accept: 2, fast: 5 }));
    assert_eq!(plan(&flexible, &other_fast_size).unwrap().steps().count(), 1);

    let shrunk = with_orders(cluster(), |orders| orders.strategy = "multipaxos".into());
    let expected = ["set the quorums of orders: majority", "place orders on a1, b1, c1, in any region"];
    assert_eq!(steps(&plan(&flexible, &shrunk).unwrap()), expected);
}

#[test]
fn changes_for_clients_need_consent() {
    let present = with_orders(cluster(), |orders| {
        orders.settings.etcd_port = Some(2400);
        orders.settings.reads = Some("bounded:5s".into());
    });
    let needs_consent = |edit: fn(&mut DesiredGroup)| {
        let mut observation = observe(&present);
        observation.used_bytes.insert("orders".into(), 5000);
        let plan = plan_changes(&with_orders(present.clone(), edit), &observation, concur_decision::find).unwrap();
        assert_eq!(plan.steps().count(), 1);
        consents(&plan) == ["clients:orders"]
    };

    assert!(needs_consent(|orders| orders.settings.etcd_port = Some(2401)));
    assert!(needs_consent(|orders| orders.settings.reads = Some("bounded:6s".into())));
    assert!(needs_consent(|orders| orders.settings.quota_bytes = Some(4999)));
    assert!(!needs_consent(|orders| orders.settings.reads = Some("strong".into())));
    assert!(!needs_consent(|orders| orders.settings.quota_bytes = Some(5000)));
}

#[test]
fn immutable_and_impossible_choices_name_their_keys() {
    let key_after = |edit: fn(&mut ClusterSpec)| {
        let mut goal = cluster();
        edit(&mut goal);
        invalid_key(plan(&cluster(), &goal))
    };

    assert_eq!(key_after(|goal| goal.namespaces[1].kind = "tree".into()), Some("kind"));
    assert_eq!(key_after(|goal| goal.namespaces[1].is_per_key = true), Some("order"));
    assert_eq!(key_after(|goal| goal.namespaces[1].group.quorums = Some(FLEXIBLE)), Some("quorums"));
    assert_eq!(key_after(|goal| goal.namespaces[1].group.voters = Some(pinned(&["a1", "z1"]))), Some("members"));
    assert_eq!(key_after(|goal| goal.nodes[0].region = "d".into()), Some("region"));
    assert_eq!(key_after(|goal| goal.nodes.iter_mut().for_each(|node| node.peer.insert(0, 'x'))), Some("peer"));
}

#[test]
fn unreachable_voter_blocks_everything_but_its_replacement() {
    let mut observation = observe(&cluster());
    observation.view.nodes.iter_mut().find(|node| node.name == "c1").unwrap().is_reachable = false;
    let obstacle = |edit: fn(&mut DesiredGroup)| {
        let plan = plan_changes(&with_orders(cluster(), edit), &observation, concur_decision::find).unwrap();
        plan.changes[0].obstacle.clone()
    };

    assert!(obstacle(|orders| orders.strategy = "epaxos".into()).unwrap().contains("c1"));
    assert_eq!(obstacle(|orders| orders.voters = Some(pinned(&["a1", "b1", "c2"]))), None);
    assert_eq!(obstacle(|orders| orders.settings.share = Some(2)), None);
}

#[test]
fn growth_that_an_unreachable_voter_holds_up_does_not_make_the_file_invalid() {
    let five_voters = with_orders(cluster(), |orders| orders.voters = Some(Voters::Planned { replicas: 5, survive: Survival::Node }));
    let mut observation = observe(&five_voters);
    observation.view.nodes.iter_mut().find(|node| node.name == "a1").unwrap().is_reachable = false;
    let orders = observation.view.namespaces.iter_mut().find(|namespace| namespace.name == "orders").unwrap();
    orders.voters = names(&["a1"]);
    orders.target = names(&["a1", "b1"]);

    let goal = with_orders(five_voters, |orders| orders.quorums = Some(FLEXIBLE));
    let plan = plan_changes(&goal, &observation, concur_decision::find).unwrap();
    assert!(plan.changes[0].obstacle.as_ref().unwrap().contains("a1"));
}

#[test]
fn data_that_a_restore_lacks_is_not_created_empty() {
    let mut goal = cluster();
    goal.namespaces.push(namespace("carts", pinned(&["a1"])));
    let route = DesiredRoute { prefix: "eu/".into(), shard_count: 1, group: DesiredGroup::new("raft") };
    goal.keyspaces.push(DesiredKeyspace { name: "users".into(), routes: vec![route] });

    for (missing, remedy) in [("carts", "restore carts --accept-gaps"), ("users.0000002a.000", "restore --keyspace users --accept-gaps")] {
        let mut observation = observe(&cluster());
        observation.view.unrestored.push(missing.into());
        let plan = plan_changes(&goal, &observation, concur_decision::find).unwrap();

        let refusal = Rollout::new(goal.clone(), plan, &[], concur_decision::find).unwrap_err();
        assert!(refusal.to_string().contains(remedy), "{refusal}");
    }
}

#[test]
fn new_namespace_cannot_take_a_port_that_is_freed_later() {
    let present = with_orders(cluster(), |orders| orders.settings.etcd_port = Some(2400));
    let mut goal = with_orders(cluster(), |orders| orders.settings.etcd_port = Some(0));
    goal.namespaces.push(namespace("carts", pinned(&["a1"])));
    goal.namespaces[2].group.settings.etcd_port = Some(2400);

    let error = plan(&present, &goal).unwrap_err();
    assert!(error.to_string().contains("2400 is already used"), "{error}");
}

#[test]
fn change_that_needs_a_new_node_waits_for_its_start() {
    let edits: [fn(&mut ClusterSpec); 4] = [
        |goal| goal.namespaces[0].group.voters = Some(Voters::Preferred(names(&["a", "b", "e1"]))),
        |goal| goal.namespaces[1].group.voters = Some(pinned(&["a1", "b1", "e1"])),
        |goal| goal.namespaces[1].group.settings.lead = Some(names(&["e1"])),
        |goal| goal.namespaces.push(namespace("carts", pinned(&["e1"]))),
    ];
    for edit in edits {
        let mut goal = cluster();
        let mut node = NewNode::new("e1", "e1.test:2380");
        node.region = "d".into();
        goal.nodes.push(node);
        edit(&mut goal);

        let plan = plan(&cluster(), &goal).unwrap();
        assert!(plan.changes[0].obstacle.as_ref().is_some_and(|obstacle| obstacle.contains("e1")), "{plan:?}");
    }
}

#[test]
fn rollout_needs_each_consent_by_name() {
    let goal = with_orders(cluster(), |orders| orders.voters = Some(pinned(&["a1"])));

    assert!(matches!(rollout(&cluster(), &goal, &["tolerance:default", "clients:orders"]), Err(PlanError::MissingConsent(_))));
    assert!(rollout(&cluster(), &goal, &["tolerance:orders"]).is_ok());
}

#[test]
fn rollout_stops_if_another_operator_has_narrowed_the_rule() {
    let within = |regions: &[&str]| {
        with_orders(cluster(), |orders| {
            orders.voters = Some(pinned(&["a1"]));
            orders.regions = Some(RegionRule::Regions(names(regions)));
        })
    };
    let mut rollout = rollout(&within(&["a", "b"]), &within(&["a", "b", "c"]), &["residency:orders=c"]).unwrap();

    assert!(matches!(rollout.next(&observe(&within(&["a", "b"]))), Ok(Instruction::Send { .. })));
    assert!(matches!(rollout.next(&observe(&within(&["a"]))), Err(PlanError::Conflict(_))));
}

#[test]
fn rollout_does_not_repeat_a_step_that_another_operator_has_undone() {
    let switched = with_orders(cluster(), |orders| orders.strategy = "epaxos".into());
    let goal = with_orders(switched.clone(), |orders| orders.settings.share = Some(2));
    let mut rollout = rollout(&cluster(), &goal, &[]).unwrap();

    assert!(matches!(rollout.next(&observe(&cluster())), Ok(Instruction::Switch { .. })));
    assert!(matches!(rollout.next(&observe(&switched)), Ok(Instruction::Send { .. })));
    assert!(matches!(rollout.next(&observe(&cluster())), Err(PlanError::Conflict(_))));
    assert!(matches!(rollout.next(&observe(&goal)), Ok(Instruction::Done(_))));
}

#[test]
fn pending_order_of_quorums_holds_its_own_apply_and_refuses_a_new_one() {
    let goal = with_orders(cluster(), |orders| orders.quorums = Some(QuorumChoice::ByRegion));
    let mut pending = observe(&cluster());
    let orders = pending.view.namespaces.iter_mut().find(|namespace| namespace.name == "orders").unwrap();
    orders.ordered_quorums = Some(QuorumChoice::ByRegion);

    let mut rollout = rollout(&cluster(), &goal, &[]).unwrap();
    let Ok(Instruction::Wait { reason, .. }) = rollout.next(&pending) else { panic!("it does not wait") };
    assert_eq!(reason, "orders is changing its quorums (by region)");
    assert!(matches!(rollout.next(&observe(&cluster())), Ok(Instruction::Send { .. })), "a lapsed order is repeated");

    let way_back = plan_changes(&cluster(), &pending, concur_decision::find).unwrap();
    let refusal = Rollout::new(cluster(), way_back, &[], concur_decision::find).unwrap_err();
    assert!(refusal.to_string().contains("orders is changing its quorums"), "{refusal}");
}

#[test]
fn rollout_finishes_a_new_namespace_before_it_creates_the_next() {
    let mut created = cluster();
    created.namespaces.push(namespace("carts", pinned(&["a1"])));
    let mut goal = created.clone();
    goal.namespaces[2].txn_scope = Some("shop".into());
    goal.namespaces.push(namespace("logs", pinned(&["a1"])));

    let mut rollout = rollout(&cluster(), &goal, &[]).unwrap();
    let Ok(Instruction::Send { step, .. }) = rollout.next(&observe(&created)) else { panic!("no request follows") };
    assert_eq!(step.to_string(), "add carts to the transaction scope shop");
}

#[test]
fn observer_that_a_move_promotes_is_no_difference() {
    let mut observation = observe(&with_orders(cluster(), |orders| orders.observers = Some(["d1".to_owned()].into())));
    let orders = observation.view.namespaces.iter_mut().find(|namespace| namespace.name == "orders").unwrap();
    orders.spec.observers = None;
    orders.target = names(&["a1", "b1", "d1"]);
    let goal = with_orders(cluster(), |orders| {
        orders.voters = Some(pinned(&["a1", "b1", "d1"]));
        orders.observers = Some([].into());
    });

    let plan = plan_changes(&goal, &observation, concur_decision::find).unwrap();
    assert_eq!(plan.changes[0].differences, []);
    assert_eq!(steps(&plan), ["wait for the change of orders"]);
}

#[test]
fn malformed_consent_is_refused() {
    for text in ["", "orders", "tolerance:", "residency:orders", "residency:=a", "clients:orders=a", "all:orders"] {
        assert!(text.parse::<Consent>().is_err(), "{text}");
    }
}

#[test]
fn plan_includes_the_voters_that_the_cluster_adds_under_new_quorums() {
    let mut goal = cluster();
    goal.nodes.retain(|node| node.region != "d");
    goal.namespaces[0].group.voters = Some(Voters::Preferred(Vec::new()));
    let mut present = goal.clone();
    present.namespaces[0].group.voters = Some(Voters::Preferred(names(&["a", "b", "c"])));
    present.namespaces[0].group.quorums = Some(QuorumChoice::Sizes { prepare: 2, accept: 2, fast: 3 });

    // Under majorities the cluster wants five voters, and four in three regions do not survive the loss of every region.
    let plan = plan(&present, &goal).unwrap();
    assert_eq!(plan.changes[0].after.as_ref().unwrap().voters.len(), 5);
    assert_eq!(consents(&plan), ["tolerance:default"]);
}

#[test]
fn plan_foresees_that_balancing_weakens_quorums_by_region() {
    let mut present = with_orders(cluster(), |group| {
        group.voters = Some(Voters::Planned { replicas: 3, survive: Survival::Node });
        group.regions = Some(RegionRule::Regions(names(&["d"])));
    });
    let mut node = NewNode::new("d3", "d3.test:2380");
    node.region = "d".into();
    present.nodes.push(node);
    let goal = with_orders(present.clone(), |group| {
        group.regions = Some(RegionRule::Anywhere);
        group.quorums = Some(QuorumChoice::ByRegion);
    });

    // A single voter in a second region is needed for every quorum.
    assert_eq!(consents(&plan(&present, &goal).unwrap()), ["residency:orders=any", "tolerance:orders"]);
}

#[test]
fn quorums_by_region_end_before_a_wider_rule_lets_the_voters_spread() {
    let mut present = with_orders(cluster(), |group| {
        group.voters = Some(Voters::Planned { replicas: 3, survive: Survival::Node });
        group.regions = Some(RegionRule::Regions(names(&["d"])));
        group.quorums = Some(QuorumChoice::ByRegion);
    });
    let mut node = NewNode::new("d3", "d3.test:2380");
    node.region = "d".into();
    present.nodes.push(node);
    let goal = with_orders(present.clone(), |group| {
        group.regions = Some(RegionRule::Regions(names(&["a", "d"])));
        group.quorums = Some(QuorumChoice::Majority);
    });

    let plan = plan(&present, &goal).unwrap();
    assert_eq!(steps(&plan), ["set the quorums of orders: majority", "place orders with 3 replicas, within a, d"]);
    assert_eq!(consents(&plan), ["residency:orders=a"]);
}

#[test]
fn one_listing_serves_the_creations_up_to_a_change_with_further_steps() {
    let mut goal = with_orders(cluster(), |orders| orders.strategy = "epaxos".into());
    for name in ["first", "second", "third", "fourth"] {
        goal.namespaces.push(namespace(name, pinned(&["a1", "b1", "c1"])));
    }
    let sent_together = |goal: &ClusterSpec| {
        let (first, creations) = rollout(&cluster(), goal, &[]).unwrap().next_with_creations(&observe(&cluster())).unwrap();
        let name_of = |instruction| match instruction {
            Instruction::Send { step, .. } => step.subject.name().to_owned(),
            other => panic!("this is no request: {other:?}"),
        };
        Vec::from_iter([first].into_iter().chain(creations).map(name_of))
    };
    assert_eq!(sent_together(&goal), ["first", "second", "third", "fourth"]);

    goal.namespaces[3].txn_scope = Some("shop".into());
    assert_eq!(sent_together(&goal), ["first", "second"]);
}
