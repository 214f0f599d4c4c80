//! The program under test: `concur`, or with `TEST_REGISTRY` a user's program with a protocol and a machine. One binary saves a slow link.

#[path = "../../../crates/concur-cli/src/main.rs"]
mod shipped;
mod tally;

use concur::Registry;
use concur_example_viewstamped::Viewstamped;

fn main() -> std::process::ExitCode {
    match std::env::var_os("TEST_REGISTRY") {
        Some(_) => concur_cli::main_with(Registry::new().protocol::<Viewstamped>().machine::<tally::Tally>("tally")),
        None => shipped::main(),
    }
}
