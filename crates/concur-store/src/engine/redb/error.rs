//! redb's errors, in the engine's words.

use std::panic::{AssertUnwindSafe, catch_unwind};

use redb::Error;

use crate::engine::EngineError;
use crate::files::says_no_room;

pub(super) fn error<E: Into<Error>>(operation: &'static str) -> impl Fn(E) -> EngineError {
    move |source| match source.into() {
        Error::Corrupted(what) => EngineError::damaged(&what),
        source => EngineError { operation, full: matches!(&source, Error::Io(error) if says_no_room(error)), message: source.to_string() },
    }
}

/// Damage may make the library panic before any checksum is compared.
pub(super) fn caught<T>(run: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| Err(Error::Corrupted("a page makes no sense".into())))
}
