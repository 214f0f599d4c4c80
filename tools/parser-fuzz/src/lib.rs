//! Shared code of the fuzz targets, which are in `src/bin`.
//!
//! A target has two functions. `run` passes one input to a parser, panics if a property does not hold, and returns whether the parser
//! accepted the input. `seeds` generates valid inputs. [`target!`] checks that every seed is accepted, so a change of a format cannot leave
//! a target stuck at its first checksum unnoticed.

mod allocator;
pub mod input;
pub mod round_trip;
pub mod store;

use std::path::PathBuf;

/// Defines a fuzz target by its functions `run` and `seeds`.
#[macro_export]
macro_rules! target {
    ($run:ident, $seeds:ident) => {
        libfuzzer_sys::fuzz_target!(init: $crate::write_seeds($run, $seeds), |input: &[u8]| {
            $run(input);
        });
    };
}

/// Writes the seeds into the directory that `CONCUR_FUZZ_CORPUS` names, if it is set. libFuzzer reads its corpus afterwards.
pub fn write_seeds(run: fn(&[u8]) -> bool, seeds: fn() -> Vec<Vec<u8>>) {
    let Some(corpus) = std::env::var_os("CONCUR_FUZZ_CORPUS").map(PathBuf::from) else { return };
    for (number, seed) in seeds().iter().enumerate() {
        let path = corpus.join(format!("seed-{number}"));
        std::fs::write(&path, seed).unwrap_or_else(|error| panic!("cannot write {}: {error}", path.display()));
        assert!(run(seed), "the parser rejects {}: update the target to the current format", path.display());
    }
}
