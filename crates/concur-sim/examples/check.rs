//! `concur check` without the rest of the CLI, so that it builds quickly. Use it for seeded defects and while developing a protocol.

use concur_sim::{Options, check};
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    check(Options::new(concur_decision::registry()[0]), std::env::args().skip(1))
}
