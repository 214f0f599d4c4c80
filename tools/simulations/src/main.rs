//! The program behind `cargo xtask check`. The sweeps and the seeded defects run it too.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    concur_simulations::check(std::env::args().skip(1))
}
