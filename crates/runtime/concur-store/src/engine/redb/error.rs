//! Conversion of redb's errors and panics into engine errors.

use std::panic::{AssertUnwindSafe, catch_unwind};

use redb::Error;

use crate::engine::EngineError;
use crate::files::is_out_of_space;

pub(super) fn engine_error<E: Into<Error>>(operation: &'static str) -> impl Fn(E) -> EngineError {
    move |source| match source.into() {
        Error::Corrupted(reason) => EngineError::from_corruption(&reason),
        source => {
            EngineError { operation, full: matches!(&source, Error::Io(error) if is_out_of_space(error)), message: source.to_string() }
        }
    }
}

/// Converts a panic into an error: corruption may make redb panic before it compares any checksum.
pub(super) fn catch_corruption<T>(operation: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    catch_unwind(AssertUnwindSafe(operation)).unwrap_or_else(|_| Err(Error::Corrupted("a page is malformed".into())))
}
