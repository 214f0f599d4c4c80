//! Compares the verdict with the best score that simulating every candidate under every failure finds.

use concur::Scenario;
use concur_base::Rng;
use concur_lab::{Candidate, Conditions, Fault, Search, SearchSpace, objective_value, rank_candidates, run_trial, score};

const MODEL_ERROR: f64 = 0.1;
const NOTICEABLE_MS: f64 = 5.0;

fn is_noticeable(score: f64, other_score: f64) -> bool {
    score < (other_score * (1.0 - MODEL_ERROR)).min(other_score - NOTICEABLE_MS)
}

fn generate_scenario(seed: u64) -> String {
    let mut rng = Rng::new(seed);
    let mut pool = vec!["virginia", "ohio", "montreal", "oregon", "ireland", "frankfurt", "paris", "tokyo", "singapore", "sao-paulo"];
    let [a, b, c, d] = [(); 4].map(|()| pool.swap_remove(rng.below(pool.len() as u64) as usize));
    let mut pick = |choices: &[&str]| choices[rng.below(choices.len() as u64) as usize].to_owned();

    let clients = [a, b, c].map(|region| format!("{region} = {}", pick(&["1", "2", "6"]))).join(", ");
    let workload = pick(&["reads = 0", "api = 'etcd'", "reads = 0.5", "conflicts = 0.3", "reads = 0.5, level = 'eventual'"]);
    let rival = pick(&["raft-direct", "epaxos", "epaxos", "mencius", "fastpaxos", "paxos"]);
    let objective = pick(&["mean", "mean", "median", "p99", "worst-region"]);
    let failure = pick(&["", &format!("{{ lose = '{b}' }}"), &format!("{{ cut = ['{a}', '{b}'] }}"), &format!("{{ slow_disk = '{a}' }}")]);
    let replicas = pick(&["3", "3", "[3, 4]"]);
    format!(
        "clients = {{ {clients} }}\nworkload = {{ clients = 6, {workload} }}\nfailure = [{failure}]\ngoals = {{ regions_lost = 1 }}\n\
         [candidates]\nregions = {:?}\nreplicas = {replicas}\nstrategies = ['raft', '{rival}']\nobjective = '{objective}'",
        [a, b, c, d]
    )
}

/// A candidate's combined score. Further failures can only raise it, so they are skipped once it exceeds `bound`.
fn simulate_score(space: &SearchSpace<'_>, candidate: &Candidate, bound: f64) -> f64 {
    let objective = space.scenario.candidates.objective;
    let value = |conditions: &Conditions| objective_value(objective, &[run_trial(space, candidate, conditions, 1).unwrap()]);
    let (healthy, mut worst) = (value(&Conditions::of(space)), 0.0_f64);
    for fault in space.other_faults.iter().cloned().chain(space.regions.iter().map(|&region| Fault::Lost(vec![region]))) {
        if score(healthy, worst) <= bound {
            worst = worst.max(value(&Conditions::of(space).under(&fault, candidate)));
        }
    }
    score(healthy, worst)
}

#[test]
#[ignore = "cargo xtask full lab"]
fn search_misses_no_noticeably_better_candidate() {
    let is_miss = |seed: &u64| {
        let scenario = Scenario::from_toml(&generate_scenario(*seed)).unwrap();
        let comparison = Search::new(&scenario).unwrap().keep_volume().seeds(1).threads(1).crossovers(false).run().unwrap();
        let space = comparison.space();
        let leading = comparison.standings.iter().min_by(|a, b| a.score().total_cmp(&b.score())).unwrap();
        let [recommended, found] =
            [comparison.best(), leading].map(|result| simulate_score(space, &result.ranked.candidate, f64::INFINITY));

        // These spaces are far smaller than the ranking's shortlist.
        let (candidates, _) = rank_candidates(space);
        let best_among = |is_included: &dyn Fn(&Candidate) -> bool, bound: f64| {
            let included = candidates.iter().filter(|ranked| is_included(&ranked.candidate));
            included.fold(bound, |best, ranked| best.min(simulate_score(space, &ranked.candidate, best)))
        };
        let best = best_among(&|_| true, found);
        let best_plain = best_among(&|candidate| candidate.name() == "raft" && candidate.replicas.len() == 3, recommended);
        println!("seed {seed}: {recommended:.1} recommended, {found:.1} found, and {best:.1} is the best of {}", candidates.len());
        is_noticeable(best, found.min(recommended)) || is_noticeable(best_plain, recommended)
    };
    let misses: Vec<String> = (0..30).filter(is_miss).map(generate_scenario).collect();
    assert!(misses.is_empty(), "{}", misses.join("\n\n"));
}
