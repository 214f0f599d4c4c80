//! The advisor on synthetic measurements.

use concur::System;
use concur_base::MemberState;
use concur_lab::EditError;
use concur_lab::advice::{
    AdvisedFile, Autopilot, ChangeKind, ClusterMeasurements, Decision, NamespaceAdvice, Scope, Step, Verdict, advise,
};
use concur_measure::{MemberView, NamespaceMeasurements, NamespaceRules, NodeMeasurements, RoundTrip, Traffic, WorkloadCounters};
use std::time::Duration;

/// The regions lie on a line. A round trip in ms is the difference between two positions.
const POSITIONS: [(&str, u64); 6] = [("tokyo", 0), ("virginia", 150), ("ohio", 160), ("montreal", 210), ("ireland", 230), ("paris", 250)];
const WINDOW_MS: u64 = 60_000;

type Edit = fn(&mut ClusterMeasurements);

/// One node in each of `regions`. The first `voter_count` run the idle, pinned namespace `orders` with Raft.
fn cluster(regions: &[&str], voter_count: usize, leader: &str) -> ClusterMeasurements {
    let name = |index: usize| format!("n{index}");
    let position = |index: usize| POSITIONS.iter().find(|(region, _)| *region == regions[index]).unwrap().1;
    let member = |index: usize| MemberView { name: name(index), id: index as u8, role: MemberState::Voter, weight: 1, is_connected: true };
    let view = NamespaceMeasurements {
        name: "orders".into(),
        role: MemberState::Voter,
        leader: leader.into(),
        strategy: "raft".into(),
        members: (0..voter_count).map(member).collect(),
        window_ms: WINDOW_MS,
        ..NamespaceMeasurements::default()
    };
    let node = |index: usize| {
        let round_trip = |other: usize| {
            let time_us = (position(index).abs_diff(position(other)) * 1_000).max(500);
            (name(other), RoundTrip { min_us: time_us, median_us: time_us })
        };
        NodeMeasurements {
            name: name(index),
            region: regions[index].into(),
            window_ms: WINDOW_MS,
            heartbeat_ms: 100,
            round_trips: (0..regions.len()).filter(|other| *other != index).map(round_trip).collect(),
            namespaces: (index < voter_count).then(|| view.clone()).into_iter().collect(),
            ..NodeMeasurements::default()
        }
    };
    ClusterMeasurements {
        nodes: (0..regions.len()).map(node).collect(),
        has_directory: true,
        active_nodes: (0..regions.len()).map(name).collect(),
        rules: [("orders".into(), NamespaceRules::default())].into(),
        ..ClusterMeasurements::default()
    }
}

/// Adds writes by clients in a node's own region.
fn add_writes(measurements: &mut ClusterMeasurements, node_index: usize, count: u64, latency_ms: u64) {
    let node = &mut measurements.nodes[node_index];
    let row = node.namespaces[0].traffic.row(node.region.as_bytes());
    (0..count).for_each(|_| row.writes.record(Duration::from_millis(latency_ms)));
    node.requests += count;
}

/// A cluster with 600 writes at `n0`.
fn busy_cluster(regions: &[&str], voter_count: usize, leader: &str, latency_ms: u64) -> ClusterMeasurements {
    let mut measurements = cluster(regions, voter_count, leader);
    add_writes(&mut measurements, 0, 600, latency_ms);
    measurements
}

/// Voters in Virginia, Ireland and Tokyo, and a spare node. The clients and the leader are in Virginia, so a write takes 80 ms.
fn cluster_with_spare(region: &str) -> ClusterMeasurements {
    busy_cluster(&["virginia", "ireland", "tokyo", region], 3, "n0", 80)
}

fn traffic(measurements: &mut ClusterMeasurements) -> &mut Traffic {
    &mut measurements.nodes[0].namespaces[0].traffic
}

fn rules(measurements: &mut ClusterMeasurements) -> &mut NamespaceRules {
    measurements.rules.get_mut("orders").unwrap()
}

fn advice_for(measurements: &ClusterMeasurements) -> NamespaceAdvice {
    advise(measurements, Scope::default()).namespaces.remove(0)
}

/// The kind of the recommended change, and its gain in ms.
fn recommended(advice: &NamespaceAdvice) -> Option<(ChangeKind, f64)> {
    advice.recommendation().map(|alternative| (alternative.kind, alternative.gain_ms.round()))
}

fn finding_kinds(advice: &NamespaceAdvice) -> Vec<&'static str> {
    advice.findings.iter().map(|finding| finding.kind).collect()
}

#[test]
fn nearby_spare_replaces_a_distant_voter() {
    let mut measurements = cluster_with_spare("ohio");
    let advice = advice_for(&measurements);
    assert_eq!(recommended(&advice), Some((ChangeKind::Placement, 70.0)));
    assert_eq!(
        advice.alternatives[0].commands,
        ["concur namespace set orders --members n0,n2,n3", "concur namespace set orders --lead n0"]
    );
    assert_eq!(advice.alternatives[0].manual_reason, None);
    rules(&mut measurements).is_planned = true;
    assert!(advice_for(&measurements).alternatives[0].manual_reason.as_ref().unwrap().contains("planner"));
}

#[test]
fn placement_uses_only_active_healthy_nodes_in_the_allowed_regions() {
    let restrictions: [Edit; 4] = [
        |measurements| rules(measurements).allowed_regions = Some(["virginia", "ireland", "tokyo"].map(String::from).into()),
        |measurements| measurements.rules.clear(),
        |measurements| measurements.active_nodes.truncate(3),
        |measurements| measurements.nodes[3].errors.push("the disk is full".into()),
    ];
    for restrict in restrictions {
        let mut measurements = cluster_with_spare("ohio");
        restrict(&mut measurements);
        let advice = advice_for(&measurements);
        assert_eq!(advice.verdict, Verdict::NothingToGain);
        assert!(advice.alternatives.iter().all(|alternative| alternative.setup.voters == ["n0", "n1", "n2"]));
    }
}

#[test]
fn draining_node_never_becomes_the_leader() {
    let mut measurements = busy_cluster(&["virginia", "ireland", "tokyo", "montreal"], 3, "n2", 300);
    assert_eq!(advice_for(&measurements).alternatives[0].setup.leader.as_deref(), Some("n0"));
    measurements.draining_nodes.push(measurements.active_nodes.remove(0));
    let alternatives = advice_for(&measurements).alternatives;
    assert!(!alternatives.is_empty() && alternatives.iter().all(|alternative| alternative.setup.leader.as_deref() != Some("n0")));
}

#[test]
fn placement_never_puts_a_majority_into_one_region() {
    let advice = advice_for(&cluster_with_spare("virginia"));
    assert_eq!(advice.verdict, Verdict::NothingToGain);
    assert!(advice.alternatives.iter().all(|alternative| alternative.kind != ChangeKind::Placement));
}

#[test]
fn smaller_write_quorum_is_advised_only_if_it_survives_as_many_failures() {
    let advice = advice_for(&busy_cluster(&["virginia", "ohio", "ireland", "tokyo"], 4, "n0", 80));
    assert_eq!(recommended(&advice), Some((ChangeKind::Quorums, 70.0)));
    assert_eq!(advice.alternatives[0].commands[0], "concur quorums set --prepare 3 --accept 2 --fast 4 --namespace orders");
    // With five voters, elections would need four.
    let advice = advice_for(&busy_cluster(&["virginia", "ohio", "ireland", "tokyo", "paris"], 5, "n0", 80));
    assert_eq!(advice.verdict, Verdict::NothingToGain);
    assert!(advice.alternatives.iter().all(|alternative| alternative.kind != ChangeKind::Quorums));
}

#[test]
fn four_voters_that_survive_a_region_keep_their_nodes_and_quorums() {
    let mut measurements = busy_cluster(&["virginia", "virginia", "ireland", "ireland", "ohio"], 4, "n0", 80);
    assert!(advice_for(&measurements).recommendation().is_some());

    rules(&mut measurements).survives_region = true;
    let advice = advice_for(&measurements);
    assert_eq!(advice.verdict, Verdict::NothingToGain);
    assert!(advice.alternatives.iter().all(|alternative| !matches!(alternative.kind, ChangeKind::Quorums | ChangeKind::Placement)));
}

#[test]
fn direct_votes_are_advised_for_writers_around_a_central_leader() {
    let mut measurements = busy_cluster(&["virginia", "ireland", "tokyo"], 3, "n0", 80);
    add_writes(&mut measurements, 1, 600, 160);
    add_writes(&mut measurements, 2, 600, 230);
    let advice = advice_for(&measurements);
    let command = advice.recommendation().map(|alternative| alternative.commands[0].as_str());
    assert_eq!(command, Some("concur strategy switch raft-direct --namespace orders"), "{advice:#?}");

    measurements.lacks_direct_votes = true;
    assert_eq!(advice_for(&measurements).verdict, Verdict::NothingToGain);
}

#[test]
fn cheaper_change_is_preferred_and_the_faster_one_is_named() {
    let advice = advice_for(&busy_cluster(&["virginia", "ireland", "tokyo", "montreal"], 3, "n2", 300));
    assert_eq!(recommended(&advice), Some((ChangeKind::Leader, 220.0)));
    assert!(
        advice.notes.contains(&"\"move to n0, n2, n3, led by n0\" would save 20 ms more, but is more disruptive".into()),
        "{advice:#?}"
    );
}

#[test]
fn unexplained_latency_is_no_gain_of_another_strategy() {
    let predictions_ms = |overhead_ms: u64| {
        let mut measurements = cluster(&["virginia", "ireland", "tokyo"], 3, "n2");
        // One client is always waiting, whatever the latency.
        add_writes(&mut measurements, 0, WINDOW_MS / (300 + overhead_ms), 300 + overhead_ms);
        traffic(&mut measurements).counters.sampled_writes = 100;
        let mut advice = advice_for(&measurements);
        assert_eq!(recommended(&advice), Some((ChangeKind::Leader, 220.0)));
        advice.alternatives.sort_by(|a, b| a.description.cmp(&b.description));
        advice.alternatives.iter().map(|alternative| alternative.predicted_ms - overhead_ms as f64).collect::<Vec<_>>()
    };
    let (idle_ms, busy_ms) = (predictions_ms(0), predictions_ms(60));
    assert_eq!((idle_ms.len(), busy_ms.len()), (6, 6), "two other leaders and four leaderless strategies");
    assert!(idle_ms.iter().zip(&busy_ms).all(|(idle, busy)| (idle - busy).abs() < 1.0), "{idle_ms:?} and {busy_ms:?}");
}

#[test]
fn leaving_a_leaderless_strategy_keeps_a_share_of_the_unexplained_latency() {
    // Classic Paxos takes two round trips of 80 ms, and Raft one.
    for (measured_ms, expected_ms) in [(140, 80.0), (190, 95.0)] {
        let mut measurements = cluster(&["virginia", "ireland", "tokyo"], 3, "n0");
        measurements.nodes.iter_mut().for_each(|node| node.namespaces[0].strategy = "paxos".into());
        add_writes(&mut measurements, 0, WINDOW_MS / measured_ms, measured_ms);
        let advice = advice_for(&measurements);
        let alternative = advice.recommendation().expect(&advice.summary);
        assert_eq!(alternative.description, "switch to raft, led by n0");
        assert!((alternative.predicted_ms - expected_ms).abs() < 5.0, "{}", advice.summary);
    }
}

#[test]
fn advice_is_declined_if_the_model_misses_by_over_a_fifth() {
    // The model gives 300 ms.
    for (measured_ms, verdict) in [(245, Verdict::Declined), (255, Verdict::Change), (370, Verdict::Change), (380, Verdict::Declined)] {
        let advice = advice_for(&busy_cluster(&["virginia", "ireland", "tokyo"], 3, "n2", measured_ms));
        assert_eq!((advice.verdict, advice.alternatives.is_empty()), (verdict, verdict == Verdict::Declined), "{}", advice.summary);
    }
}

#[test]
fn advice_is_declined_unless_the_namespace_is_healthy_and_at_rest() {
    let disturbances: [(Edit, &str); 5] = [
        (|measurements| rules(measurements).has_local_reads = true, "local reads"),
        (|measurements| drop(measurements.nodes.remove(1)), "n1 is absent"),
        (|measurements| measurements.nodes[1].namespaces[0].epoch += 1, "epoch is changing"),
        (|measurements| rules(measurements).is_moving = true, "members are changing"),
        (|measurements| measurements.nodes.iter_mut().for_each(|node| node.round_trips.clear()), "not been measured"),
    ];
    for (disturb, reason) in disturbances {
        let mut measurements = cluster_with_spare("ohio");
        disturb(&mut measurements);
        let advice = advice_for(&measurements);
        assert!(advice.verdict == Verdict::Declined && advice.summary.contains(reason), "{}", advice.summary);
    }
}

#[test]
fn namespace_over_its_quota_gets_that_reason_instead_of_advice() {
    let mut measurements = cluster_with_spare("ohio");
    measurements.nodes[1].namespaces[0].alarms.push("NOSPACE".into());
    let advice = advice_for(&measurements);
    assert!(advice.verdict == Verdict::Declined && advice.summary.contains("exceeded its quota"), "{}", advice.summary);
}

#[test]
fn autopilot_moves_a_leader_after_two_consecutive_windows_unless_an_operator_chose_it() {
    let (mut measurements, now) = (busy_cluster(&["virginia", "ireland", "tokyo"], 3, "n2", 300), Duration::ZERO);
    let mut autopilot = Autopilot::new(Duration::ZERO);
    assert_eq!(autopilot.observe(now, &measurements).0.namespaces[0].notes, [""; 0]);
    autopilot.skip_window();
    assert!(autopilot.observe(now, &measurements).1.is_empty());
    assert_eq!(autopilot.observe(now, &measurements).1["orders"], Decision::Move { to: "n0".into() });
    measurements.nodes.iter_mut().for_each(|node| node.namespaces[0].is_leader_chosen = true);
    for _ in 0..2 {
        let (advice, decisions) = autopilot.observe(now, &measurements);
        assert!(decisions.is_empty() && advice.namespaces[0].notes[0].contains("an operator chose the leader"));
    }
}

#[test]
fn commands_never_read_names_as_flags() {
    assert_eq!(Step::PreferLeaders(vec!["-n".into()]).command("-a"), "concur namespace set --lead=-n -- -a");
    assert_eq!(Step::MoveLeader("n1".into()).command("-a"), "concur member move-leader n1 --namespace=-a");
}

#[test]
fn saturated_member_gets_advice_on_capacity_instead() {
    // Each case has the busiest thread, the refused requests, the requests of other namespaces, and the command.
    let (shard, grow) = (Some("concur namespace create NAME"), Some("concur node add NAME PEER-URL"));
    for (busy_percent, refused, other_requests, command) in
        [(84, 9, 0, None), (85, 0, 0, shard), (85, 0, 600, grow), (10, 12, 600, grow), (10, 11, 600, None)]
    {
        let mut measurements = cluster_with_spare("ohio");
        let node = &mut measurements.nodes[0];
        (node.thread_busy_percent, node.refused, node.requests) = (vec![5, busy_percent], refused, node.requests + other_requests);
        let advice = advise(&measurements, Scope::default());
        assert_eq!(advice.capacity.first().and_then(|finding| finding.command.as_deref()), command, "{busy_percent}%, {refused} refused");
        assert_eq!(advice.namespaces[0].verdict, if command.is_some() { Verdict::Saturated } else { Verdict::Change });
    }
}

#[test]
fn saturated_spare_is_given_no_namespace() {
    let mut measurements = cluster_with_spare("ohio");
    measurements.nodes[3].thread_busy_percent = vec![95];
    assert_eq!(advice_for(&measurements).verdict, Verdict::NothingToGain);
}

#[test]
fn unsuitable_uses_are_named_from_their_thresholds_on() {
    let none = WorkloadCounters::default;
    // Of 600 writes.
    let cases = [
        (WorkloadCounters { sampled_writes: 16, contended_writes: 4, ..none() }, Some("hot-key")),
        (WorkloadCounters { sampled_writes: 16, contended_writes: 3, ..none() }, None),
        (WorkloadCounters { deletions: 150, head_reads: 150, ..none() }, Some("queue")),
        (WorkloadCounters { deletions: 149, head_reads: 150, ..none() }, None),
        (WorkloadCounters { deletions: 300, ..none() }, None),
        (WorkloadCounters { large_values: 6, ..none() }, Some("large-values")),
        (WorkloadCounters { large_values: 5, ..none() }, None),
        (WorkloadCounters { sampled_reads: 40, repeated_reads: 20, ..none() }, Some("polling")),
        (WorkloadCounters { sampled_reads: 40, repeated_reads: 19, ..none() }, None),
        (WorkloadCounters { sampled_reads: 3, repeated_reads: 3, ..none() }, None),
    ];
    for (counters, kind) in cases {
        let mut measurements = cluster_with_spare("paris");
        traffic(&mut measurements).counters = counters.clone();
        assert_eq!(finding_kinds(&advice_for(&measurements)), kind.as_slice(), "{counters:?}");
    }
}

#[test]
fn weaker_read_level_is_named_if_strong_reads_cause_a_fifth_of_the_waiting() {
    for (strong_count, weak_count, kind) in [(160, 0, Some("read-level")), (140, 0, None), (0, 5_000, None)] {
        let mut measurements = cluster_with_spare("paris");
        let row = traffic(&mut measurements).row(b"virginia");
        (0..strong_count).for_each(|_| row.reads.record(Duration::from_millis(80)));
        (0..weak_count).for_each(|_| row.reads.record(Duration::from_millis(1)));
        (row.reads_by_level, row.strong_read_total_us) = (vec![strong_count, weak_count], strong_count * 80_000);
        let advice = advice_for(&measurements);
        assert_eq!((finding_kinds(&advice), advice.verdict), (Vec::from_iter(kind), Verdict::NothingToGain));
        assert!(advice.findings.iter().all(|finding| finding.text.starts_with("strong reads wait 80 ms")));
    }
}

#[test]
fn each_of_a_thousand_namespaces_gets_advice_and_the_busiest_get_the_full_search() {
    let mut measurements = cluster(&["virginia", "ireland", "tokyo", "ohio"], 3, "n2");
    for node in &mut measurements.nodes[..3] {
        let view = node.namespaces.remove(0);
        node.namespaces.extend((0..1_000).map(|index| NamespaceMeasurements { name: format!("s{index}"), ..view.clone() }));
    }
    measurements.rules = (0..1_000).map(|index| (format!("s{index}"), NamespaceRules::default())).collect();
    // The first hundred are idle, and the last is the busiest.
    for (index, view) in measurements.nodes[0].namespaces.iter_mut().enumerate().skip(100) {
        (0..index).for_each(|_| view.traffic.row(b"virginia").writes.record(Duration::from_millis(300)));
    }
    let advice = advise(&measurements, Scope::default());
    let expected = [vec![Some((ChangeKind::Placement, 290.0)); 8], vec![Some((ChangeKind::Leader, 220.0)); 892], vec![None; 100]];
    assert_eq!(advice.namespaces.iter().map(recommended).collect::<Vec<_>>(), expected.concat());
    assert_eq!(advice.namespaces[0].namespace, "s999");
}

#[test]
fn clients_that_use_distant_members_are_sent_to_the_nearest() {
    let mut measurements = busy_cluster(&["virginia", "ireland", "tokyo"], 3, "n0", 80);
    for (node, latency_ms) in [(1, 160), (2, 230)] {
        let row = measurements.nodes[node].namespaces[0].traffic.row(b"virginia");
        (0..600).for_each(|_| row.writes.record(Duration::from_millis(latency_ms)));
    }
    let advice = advice_for(&measurements);
    assert_eq!((recommended(&advice), finding_kinds(&advice)), (Some((ChangeKind::Endpoints, 153.0)), vec!["distant-endpoints"]));
    assert!(advice.summary.starts_with("connect the clients in virginia to n0") && advice.alternatives[0].manual_reason.is_some());
    assert_eq!(advise(&measurements, Scope::LEADERS).namespaces[0].verdict, Verdict::NothingToGain);
}

#[test]
fn distant_weak_reads_get_an_observer_within_the_allowed_regions() {
    let mut measurements = cluster(&["virginia", "ohio", "montreal", "tokyo"], 3, "n0");
    let row = traffic(&mut measurements).row(b"tokyo");
    (0..500).for_each(|_| row.reads.record(Duration::from_millis(1)));
    row.reads_by_level = vec![0, 500];
    let finding = advice_for(&measurements).findings.remove(0);
    assert!(finding.text.contains("150 ms in tokyo"), "{finding:?}");
    assert_eq!(finding.command.unwrap(), "concur namespace set orders --observers n3");
    rules(&mut measurements).allowed_regions = Some(["virginia", "ohio", "montreal"].map(String::from).into());
    assert_eq!(advice_for(&measurements).findings, []);
}

#[test]
fn leader_that_an_operator_chose_is_moved_by_a_transfer() {
    let mut measurements = busy_cluster(&["virginia", "ireland", "tokyo", "ohio"], 3, "n1", 160);
    measurements.nodes[1].namespaces[0].is_leader_chosen = true;
    let alternatives = advice_for(&measurements).alternatives;
    assert!(alternatives.iter().any(|alternative| alternative.kind == ChangeKind::Placement));
    assert!(alternatives.iter().all(|alternative| matches!(alternative.steps.last(), Some(Step::MoveLeader(_)))), "{alternatives:#?}");
}

#[test]
fn skewed_keys_explain_a_slow_leaderless_namespace_only_if_writes_conflict() {
    let advice_with = |conflicting_writes| {
        let mut measurements = cluster(&["virginia", "ireland", "tokyo"], 3, "n0");
        for (node, latency_ms) in [(0, 170), (1, 190), (2, 240)] {
            add_writes(&mut measurements, node, 6 * WINDOW_MS / latency_ms, latency_ms);
            let view = &mut measurements.nodes[node].namespaces[0];
            (view.strategy, view.is_per_key) = ("epaxos".into(), true);
        }
        traffic(&mut measurements).counters = WorkloadCounters { sampled_writes: 19, conflicting_writes, ..WorkloadCounters::default() };
        advice_for(&measurements)
    };
    let advice = advice_with(2);
    assert!(advice.verdict != Verdict::Declined && advice.notes.iter().any(|note| note.contains("skewed keys")), "{advice:#?}");
    assert_eq!(advice_with(0).verdict, Verdict::Declined);
}

#[test]
fn shard_is_hot_only_in_comparison_with_its_own_route() {
    let hot_shards = |routes: &[&[u64]]| {
        let mut measurements = cluster(&["virginia"], 1, "n0");
        let views = &mut measurements.nodes[0].namespaces;
        for (route, counts) in routes.iter().enumerate() {
            for (index, count) in counts.iter().enumerate() {
                let mut view = NamespaceMeasurements { name: format!("k.{route:08x}.{index:03}"), ..views[0].clone() };
                (0..*count).for_each(|_| view.traffic.row(b"").writes.record(Duration::from_millis(1)));
                views.push(view);
            }
        }
        let findings = advise(&measurements, Scope::LEADERS).capacity.into_iter().filter(|finding| finding.kind == "hot-shard");
        Vec::from_iter(findings.map(|finding| finding.text.split(' ').next().unwrap().to_owned()))
    };
    assert_eq!(hot_shards(&[&[5000, 5000], &[100, 900, 100, 100]]), ["k.00000001.001"]);
    assert_eq!(hot_shards(&[&[5000], &[50, 0, 0], &[400, 200, 200]]), [""; 0]);
}

/// Gives the measured namespace another name.
fn rename_namespace(measurements: &mut ClusterMeasurements, name: &str) {
    for view in measurements.nodes.iter_mut().flat_map(|node| &mut node.namespaces) {
        view.name = name.into();
    }
    let rules = measurements.rules.remove("orders").unwrap();
    measurements.rules.insert(name.into(), rules);
}

/// The cluster of [`cluster_with_spare`] as a node list, whose measured namespace is `default`.
fn node_list_with_spare() -> ClusterMeasurements {
    let mut measurements = cluster_with_spare("ohio");
    rules(&mut measurements).is_on_every_node = true;
    let observer = MemberView { name: "n3".into(), id: 3, role: MemberState::Observer, weight: 1, is_connected: true };
    for view in measurements.nodes.iter_mut().flat_map(|node| &mut node.namespaces) {
        view.members.push(observer.clone());
    }
    rename_namespace(&mut measurements, "default");
    measurements
}

#[test]
fn observer_of_a_node_list_replaces_a_distant_voter_of_default() {
    let advice = advice_for(&node_list_with_spare());
    assert_eq!(recommended(&advice), Some((ChangeKind::Placement, 70.0)));
    assert_eq!(
        advice.alternatives[0].commands,
        ["concur namespace set default --voters n0,n2,n3", "concur namespace set default --lead n0"]
    );
}

/// A file with the nodes of [`cluster_with_spare`] between two texts.
fn node_list_file(system_keys: &str, tables: &str) -> String {
    let mut text = format!("# Production\n[system]\nnode_list = true\n{system_keys}");
    for (index, region) in ["virginia", "ireland", "tokyo", "ohio"].into_iter().enumerate() {
        text += &format!("[[members]]\nname = 'n{index}'\nregion = '{region}'\npeer = '127.0.0.1:{index}2380'\n");
    }
    text.replace(":02380", ":2380") + tables
}

/// Writes the advice into a file, and checks that a second run changes nothing.
fn write_advice(measurements: &ClusterMeasurements, text: &str, cluster: &str) -> AdvisedFile {
    let advice = advise(measurements, Scope::default());
    let cluster = System::from_toml(cluster).unwrap();
    let file = advice.write_into(text, &cluster).unwrap();
    assert_eq!(advice.write_into(&file.text, &cluster).unwrap().text, file.text);
    file
}

#[test]
fn advice_for_a_namespace_changes_only_its_table() {
    let text = node_list_file("", "[[namespace]]\nname = 'orders'\nreplicas = 3 # Enough\n\n[[namespace]]\nname = 'other'\n");
    let file = write_advice(&cluster_with_spare("ohio"), &text, &text);

    let new_keys = "# Enough\nmembers = [\"n0\", \"n2\", \"n3\"]\nlead = [\"n0\"]";
    assert_eq!(file.text, text.replace("replicas = 3 # Enough", new_keys));
    assert_eq!(file.namespaces, ["orders"]);
}

#[test]
fn advice_that_replaces_survive_says_so() {
    let text = node_list_file("", "[[namespace]]\nname = 'orders'\nsurvive = 'region'\n");
    let file = write_advice(&cluster_with_spare("ohio"), &text, &text);
    assert_eq!(file.notes, ["orders: the advised `members` replace its `survive = \"region\"`"]);
}

#[test]
fn advice_for_default_does_not_reach_the_namespaces_that_inherit_from_it() {
    let text = node_list_file("lead = 'tokyo'\n", "[[namespace]]\nname = 'other'\n");
    let system = System::from_toml(&write_advice(&node_list_with_spare(), &text, &text).text).unwrap();
    assert_eq!(system.voters, ["n0", "n2", "n3"]);
    assert_eq!(system.lead, ["n0", "tokyo"]);
    assert_eq!(system.namespaces[0].lead, ["tokyo"]);

    let mut measurements = busy_cluster(&["virginia", "ireland", "tokyo"], 3, "n0", 80);
    add_writes(&mut measurements, 1, 600, 160);
    add_writes(&mut measurements, 2, 600, 230);
    rename_namespace(&mut measurements, "default");
    let text = node_list_file("", "[[namespace]]\nname = 'other'\n");
    let file = write_advice(&measurements, &text, &text);

    let system = System::from_toml(&file.text).unwrap();
    assert_eq!(system.decision_making.0.traits.name, "raft-direct");
    assert_eq!(system.namespaces[0].decision_making.unwrap().0.traits.name, "raft");
    assert_eq!(system.namespaces[0].lead, ["any"]);
}

#[test]
fn namespace_that_the_file_lacks_gets_a_table_with_all_its_settings() {
    let settings = "[[namespace]]\nname = 'orders'\nmembers = ['n0', 'n1', 'n2']\nshare = 7\nreads = 'causal'\n";
    let cluster = node_list_file("decision_making = 'multipaxos'\n", &format!("{settings}[limits]\nquota_bytes = '3 GiB'\n"));
    let file = write_advice(&busy_cluster(&["virginia", "ireland", "tokyo"], 3, "n2", 300), &node_list_file("", ""), &cluster);

    let expected = node_list_file("", &format!("{settings}decision_making = 'multipaxos'\nquota_bytes = '3 GiB'\nlead = 'n0'\n"));
    assert_eq!(System::from_toml(&file.text), System::from_toml(&expected));
}

#[test]
fn advice_for_a_shard_is_explained_and_not_written() {
    let mut measurements = cluster_with_spare("ohio");
    rename_namespace(&mut measurements, "k.00000001.001");
    let text = node_list_file("", "");
    let file = write_advice(&measurements, &text, &text);

    assert_eq!(file.text, text);
    assert!(file.namespaces.is_empty() && file.notes[0].contains("a whole route"), "{file:?}");
}

#[test]
fn advice_is_not_written_into_another_clusters_file_or_into_one_that_it_would_invalidate() {
    let advice = advise(&cluster_with_spare("ohio"), Scope::default());
    let text = node_list_file("", "[[namespace]]\nname = 'orders'\n");
    let cluster = System::from_toml(&text).unwrap();

    assert_eq!(advice.write_into(&text.replace("name = 'n", "name = 'db"), &cluster), Err(EditError::OtherCluster));
    assert!(matches!(advice.write_into(&text.replace("'n3'", "'n9'"), &cluster), Err(EditError::InvalidResult(_))));
}
