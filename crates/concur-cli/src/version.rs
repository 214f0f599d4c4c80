//! The identity of this build.

use crate::terminal::exit::{MessageKind, print_message};

/// The commit that was built, as `build.rs` found it.
pub(crate) const COMMIT: &str = env!("BUILD_COMMIT");
/// The version that `--version` prints. The commit is SemVer build metadata, so that the version stays one word for the scripts that parse
/// it.
pub(crate) const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), "+", env!("BUILD_COMMIT"));

/// Names the optimised build, unless this is one. A command calls it before work that is bound by the CPU.
pub(crate) fn note_if_unoptimised() {
    if env!("BUILD_OPT_LEVEL") == "0" {
        print_message(MessageKind::Note, "this command is slow in an unoptimised build; use `cargo run --release -- …` or `cargo install`");
    }
}
