//! Every kind of failure scenario is simulated.

use concur::Scenario;
use concur_lab::{Fault, Search};

const REGIONS: &str = "[clients]\nvirginia = 2\noregon = 1\nireland = 1\n[candidates]\nregions = ['virginia', 'oregon', 'ireland']\nreplicas = [3]\n[workload]\nclients = 8\n";

/// The mean latency of the recommended system when healthy, and under the first fault other than a loss.
fn latencies(failures: &str, description: &str) -> (f64, f64) {
    let scenario = Scenario::from_toml(&format!("{REGIONS}{failures}")).expect("the scenario is valid");
    let comparison =
        Search::new(&scenario).expect("the search can start").seeds(1).crossovers(false).run().expect("the search has a result");
    let best = comparison.best();
    let [(Fault::Lost(_), _), (fault, trials), ..] = &best.after[..] else { panic!("a region loss is simulated too: {:?}", best.after) };
    assert_eq!(fault.describe(&comparison.space().places), description);
    assert_eq!(trials.len(), best.now.len());
    assert!(trials.iter().all(|trial| trial.latencies_ms.len() > 20), "clients are still served");
    assert!(comparison.fault_timeline().is_ok());
    (best.mean_ms(), trials.iter().map(|trial| trial.mean_ms).sum::<f64>() / trials.len() as f64)
}

#[test]
fn slow_machine_adds_little_latency_between_regions() {
    let (healthy_ms, under_fault_ms) = latencies("[[failure]]\nslow = \"virginia\"\n", "virginia's nodes are slow");
    assert!(under_fault_ms > healthy_ms && under_fault_ms < healthy_ms * 1.2, "{under_fault_ms} after {healthy_ms}");
}

#[test]
fn slow_disk_adds_latency() {
    let (healthy_ms, under_fault_ms) = latencies("[[failure]]\nslow_disk = \"virginia\"\n", "virginia's disks are slow");
    assert!(under_fault_ms > healthy_ms && under_fault_ms < healthy_ms * 1.2, "{under_fault_ms} after {healthy_ms}");
}

#[test]
fn partition_between_regions_is_survived() {
    let (healthy_ms, under_fault_ms) = latencies("[[failure]]\ncut = [\"virginia\", \"ireland\"]\n", "virginia–ireland is cut");
    assert!(under_fault_ms > healthy_ms, "{under_fault_ms} after {healthy_ms}");
}

#[test]
fn worst_of_several_failures_counts() {
    let failures = "[[failure]]\nslow = \"oregon\"\n[[failure]]\nlose = [\"oregon\"]\n";
    let scenario = Scenario::from_toml(&format!("{REGIONS}{failures}")).expect("the scenario is valid");
    let comparison =
        Search::new(&scenario).expect("the search can start").seeds(1).crossovers(false).run().expect("the search has a result");
    let best = comparison.best();
    assert_eq!(best.after.len(), 4, "the verdict promises to survive the loss of each region");
    assert!(matches!(best.after[0].0, Fault::Lost(_)));
    assert!(best.after.iter().all(|(_, trials)| trials[0].mean_ms <= best.mean_under_fault_ms()));
}

#[test]
fn same_clients_count_before_and_after_a_loss() {
    let text = "clients = { virginia = 1, sydney = 1 }\nworkload = { clients = 2 }\n\
                candidates = { strategies = 'raft', replicas = 3, regions = ['virginia', 'ohio', 'montreal'] }";
    let scenario = Scenario::from_toml(text).unwrap();
    let comparison = Search::new(&scenario).unwrap().seeds(1).crossovers(false).run().unwrap();
    let best = comparison.best();

    assert_eq!(best.after.len(), 3, "the loss of a region without members is no failure");
    for (fault, trials) in &best.after {
        assert!(matches!(fault, Fault::Lost(lost) if best.ranked.candidate.replicas.contains(&lost[0])), "{fault:?}");
        assert!(trials[0].by_region_ms.iter().all(|ms| ms.is_finite()), "{fault:?}: {:?}", trials[0].by_region_ms);
    }
    assert!(best.mean_under_fault_ms() > best.mean_ms());
}

#[test]
fn promised_double_losses_are_scored() {
    let clients = "clients = { virginia = 1, ohio = 1, montreal = 1, ireland = 1, tokyo = 1 }";
    let scenario =
        Scenario::from_toml(&format!("{clients}\ngoals = {{ regions_lost = 2 }}\ncandidates = {{ strategies = 'raft' }}")).unwrap();
    let space = concur_lab::SearchSpace::new(&scenario).unwrap();
    let best = concur_lab::rank_candidates(&space).0.remove(0);
    let [Fault::Lost(lost)] = &space.faults_of(&best.candidate)[..] else { panic!("one loss comes first") };
    assert_eq!((lost.len(), space.mean_ms(&best.candidate, lost)), (2, best.after_ms));
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn each_failure_has_crossovers_and_a_report_matrix() {
    for failure in ["slow = \"virginia\"", "slow_disk = \"virginia\"", "cut = [\"virginia\", \"ireland\"]", "lose = [\"oregon\"]"] {
        let scenario = Scenario::from_toml(&format!("{REGIONS}[[failure]]\n{failure}")).expect(failure);
        Search::new(&scenario).expect(failure).seeds(1).run().expect(failure).report("A report").expect(failure);
    }
}
