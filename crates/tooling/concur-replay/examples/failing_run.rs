//! Writes the replay of a failing run: a protocol that ignores its log when it restarts.
//!
//! `cargo run -p concur-replay --example failing_run -- failing.html`

use concur_core::Strategy;
use concur_replay::Replay;
use concur_sim::{Fault, Options, Schedule, Verdict};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let file = std::env::args().nth(1).ok_or("usage: failing_run FILE")?;
    let loses_log_on_restart = Strategy {
        recover: |mut boot, start, effects| {
            boot.records.clear();
            (concur_decision::registry()[0].recover)(boot, start, effects)
        },
        ..concur_decision::registry()[0]
    };
    let options = Options { faults: vec![Fault::Kill, Fault::Split, Fault::Loss], ..Options::new(loses_log_on_restart) };
    let is_failing = |schedule: &Schedule| matches!(concur_sim::run(schedule).verdict, Verdict::Violated(_));
    let schedule = (0..100).map(|seed| Schedule::generate(&options, seed)).find(is_failing).ok_or("no seed fails")?;
    let replay = Replay::record(&schedule);
    std::fs::write(&file, replay.html)?;
    println!("seed {} fails at step {}; wrote {file}", schedule.seed, replay.opening_step);
    Ok(())
}
