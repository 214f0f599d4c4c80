//! Integration tests of the simulator, and of every registered protocol in it.

/// Makes two tests of a slow function of strategies: `sample` runs the first strategy, and `matrix` runs the others in the long checks.
macro_rules! sample_and_matrix {
    ($name:ident, $strategies:expr) => {
        mod $name {
            use super::*;

            #[test]
            fn sample() {
                $name($strategies.take(1));
            }

            #[test]
            #[ignore = "cargo xtask full matrix"]
            fn matrix() {
                $name($strategies.skip(1));
            }
        }
    };
}

mod apply;
mod conformance;
mod counters;
mod disasters;
mod groups;
mod growth;
mod latency;
mod load;
mod local_reads;
mod locks;
mod machine_check;
mod machine_evolution;
mod namespaces;
mod overload;
mod published_results;
mod round_trips;
mod scenarios;
mod seed_search;
mod simulator;
mod slow_links;
mod stored_index;
mod suite_reports;
mod thrifty;
mod transactions;
mod tree;
mod two_regions;
mod typed_machines;
mod variations;
mod wide_area;

use concur_simulator::{MachineCheck, ShrinkBudget};

/// Tests assert on shrunk runs, which a budget in time would make depend on the machine's load.
const SHRINK_BUDGET: ShrinkBudget = ShrinkBudget::Runs(2000);

/// The default parameters, with a budget in runs.
fn default_machine_check() -> MachineCheck {
    MachineCheck { shrink_budget: SHRINK_BUDGET, ..MachineCheck::default() }
}
