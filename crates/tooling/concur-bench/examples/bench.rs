//! The load generator as a standalone binary, without the rest of `concur`.

use clap::Parser;

/// Generate load on a cluster and measure its performance.
#[derive(Parser)]
struct Cli {
    #[command(flatten)]
    bench: concur_bench::LoadArgs,
}

fn main() {
    std::process::exit(concur_bench::run(&Cli::parse().bench));
}
