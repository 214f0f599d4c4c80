//! Every kind of failure scenario is simulated.

use concur::Scenario;
use concur_lab::{Fault, Search};

const REGIONS: &str = "[clients]\nvirginia = 2\noregon = 1\nireland = 1\n[candidates]\nreplicas = [3]\n[workload]\nclients = 8\n";

/// The mean latency of the recommended system when healthy, and under the first fault that is no loss.
fn latencies(fears: &str, says: &str) -> (f64, f64) {
    let scenario = Scenario::from_toml(&format!("{REGIONS}{fears}")).expect("it is sound");
    let found = Search::new(&scenario).expect("it can be looked into").seeds(1).run().expect("somebody wins");
    let best = found.best();
    let [(Fault::Lost(_), _), (harm, trials)] = &best.after[..] else { panic!("a region may be lost all the same: {:?}", best.after) };
    assert_eq!(harm.says(&found.setting().places), says);
    assert_eq!(trials.len(), best.now.len());
    assert!(trials.iter().all(|trial| trial.latencies_ms.len() > 20), "clients are answered all the same");
    assert!(found.report("A report").is_ok());
    (best.mean_ms(), trials.iter().map(|trial| trial.mean_ms).sum::<f64>() / trials.len() as f64)
}

#[test]
fn slow_machine_hurts_little_between_regions() {
    let (now_ms, after_ms) = latencies("[[failure]]\nslow = \"virginia\"\n", "virginia's nodes are slow");
    assert!(after_ms > now_ms && after_ms < now_ms * 1.2, "{after_ms} after {now_ms}");
}

#[test]
fn slow_disk_is_noticed() {
    let (now_ms, after_ms) = latencies("[[failure]]\nslow_disk = \"virginia\"\n", "virginia's disks are slow");
    assert!(after_ms > now_ms && after_ms < now_ms * 1.2, "{after_ms} after {now_ms}");
}

#[test]
fn regions_that_do_not_reach_each_other_are_survived() {
    let (now_ms, after_ms) = latencies("[[failure]]\ncut = [\"virginia\", \"ireland\"]\n", "virginia–ireland is cut");
    assert!(after_ms > now_ms, "{after_ms} after {now_ms}");
}

#[test]
fn worst_of_several_fears_counts() {
    let fears = "[[failure]]\nslow = \"oregon\"\n[[failure]]\nlose = [\"oregon\"]\n";
    let scenario = Scenario::from_toml(&format!("{REGIONS}{fears}")).expect("it is sound");
    let found = Search::new(&scenario).expect("it can be looked into").seeds(1).run().expect("somebody wins");
    let best = found.best();
    assert_eq!(best.after.len(), 2);
    assert!(matches!(best.after[0].0, Fault::Lost(_)));
    assert!(best.after.iter().all(|(_, trials)| trials[0].mean_ms <= best.after_ms()));
}
