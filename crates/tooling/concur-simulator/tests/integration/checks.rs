//! The assertions that the tests make on a search. The limits are chosen so that a search terminates, and a truncated search is reported.
//! Random walks cover larger cases. Cases whose disks drop one kind of record confirm that the search detects bugs.

use concur_base::{Protocol, ReplicaId};
use concur_simulator::search::{SearchCase, SearchReport, random_walks, search};

pub(crate) trait SearchChecks {
    /// Visits as many states as the budget allows. Returns true if the search was complete.
    fn check(self, name: &str) -> bool;
    /// Visits at most `states_max` states. Returns true if the search was complete.
    fn check_up_to(self, name: &str, states_max: usize) -> bool;
    /// Visits every state, and checks their number against `crates/tooling/concur-simulator/tests/README.md`.
    fn check_exhaustively(self, protocol: &str, name: &str);
    /// Visits every state, and checks that these replicas have made these transitions.
    fn check_reaching(self, name: &str, transitions: &[(u8, &'static str)]);
    /// Runs `walk_count` random schedules.
    fn run_random_walks(self, name: &str, walk_count: usize);
}

impl<P: Protocol> SearchChecks for SearchCase<P> {
    fn check(self, name: &str) -> bool {
        self.check_up_to(name, state_budget())
    }

    fn check_up_to(self, name: &str, states_max: usize) -> bool {
        search_and_print(self, name, states_max).is_complete
    }

    fn check_exhaustively(self, protocol: &str, name: &str) {
        let state_count = search_and_print(self, &format!("{protocol}: {name}"), usize::MAX).state_count;
        let row = format!("| {protocol} | {name} | {state_count} |");
        let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/README.md")).unwrap();
        let is_documented = page.lines().any(|line| line == row);
        assert!(is_documented, "crates/tooling/concur-simulator/tests/README.md should contain: {row}");
    }

    fn check_reaching(self, name: &str, transitions: &[(u8, &'static str)]) {
        let report = search_and_print(self, &format!("{}: {name}", P::TRAITS.name), usize::MAX);
        for &(replica, transition) in transitions {
            assert!(report.transitions.contains(&(ReplicaId(replica), transition)), "no schedule reaches {transition:?} at r{replica}");
        }
    }

    fn run_random_walks(self, name: &str, walk_count: usize) {
        let report = random_walks(self, walk_count).unwrap();
        let mean_length = report.state_count / walk_count;
        println!("{name}: {walk_count} walks of {mean_length} steps on average, {} commands seen decided", report.decided_command_count);
    }
}

fn search_and_print<P: Protocol>(case: SearchCase<P>, name: &str, states_max: usize) -> SearchReport {
    let report = search(case, states_max).unwrap();
    let completeness = if report.is_complete { "complete" } else { "truncated" };
    println!("{name}: {} states, {completeness}, {} commands seen decided", report.state_count, report.decided_command_count);
    assert!(report.decided_command_count > 0);
    report
}

/// The maximum number of states that a search visits; the number of walks is proportional. The budget is lower with debug assertions, to
/// keep the tests fast. An overnight run with `EXPLORE_STATES_MAX=20000000` covers nearly everything.
pub(crate) fn state_budget() -> usize {
    let override_max = std::env::var("EXPLORE_STATES_MAX").ok().and_then(|max| max.parse().ok());
    override_max.unwrap_or(if concur_base::helpers::ARE_INVARIANTS_CHECKED { 8_000 } else { 200_000 })
}
