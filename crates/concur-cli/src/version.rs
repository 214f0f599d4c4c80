//! The identity of this build.

/// The commit that was built, as `build.rs` found it.
pub(crate) const COMMIT: &str = env!("CONCUR_COMMIT");
/// The version that `--version` prints. The commit is SemVer build metadata, so that the version stays one word for the scripts that parse
/// it.
pub(crate) const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), "+", env!("CONCUR_COMMIT"));
