//! Checks that the scheduler follows the rules of replication.

use concur::typed::{Typed, encode_command};
use scheduler::{Command, Scheduler};

#[test]
#[ignore = "simulates every strategy"]
fn scheduler_can_be_replicated() {
    let result = concur_sim::check_state_machine(
        Typed::<Scheduler>::for_tests,
        |rng| match rng.below(4) {
            0 => Command::Submit { task: "resize".into() },
            1 => Command::Claim { timeout_s: rng.below(60) },
            2 => Command::Finish { id: rng.below(3), claim: format!("0.{}", rng.below(5)) },
            _ => Command::Remove { id: rng.below(5) },
        },
        encode_command::<Scheduler>,
    );
    result.unwrap();
}
