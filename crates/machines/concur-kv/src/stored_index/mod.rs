//! The stored index: an incremental checkpoint of the [index](crate::index), from which a large store starts without reading its values.
//!
//! The store scans its versions in order of key and version id, in repeated *rounds*, and writes them in *parts*. Each part continues where
//! the previous one ended, and records the revision at which it was written. A part is deleted once the next round has covered its keys:
//!
//! ```text
//!              first key                                  last key
//!   round 8    [ 0 ][ 1 ][ 2 ]
//!   round 7                [ 2 ][ 3 ][ 4 ][ 5 ][ 6 ][ 7, last ]
//!                            └ the oldest part: its revision is the base
//! ```
//!
//! A version is immutable and never reappears once it is removed. So a stored version that is not newer than the *base* existed while all
//! these parts were written, and one of them contains it. Startup reads those versions from the parts, drops the ones that are no longer
//! among the state keys, and merges the rest with the *tail*: the records above the base, read from the stored state.
//!
//! Only the stored state is authoritative. If the parts do not match its records exactly, they are rejected and deleted, and the store is
//! loaded by a full scan.
//!
//! A store with per-key ordering has no stored index, because its state keys do not show which records have changed.
//!
//! Only a large store, by default from about a million versions, writes a stored index, at a rate proportional to its writes. The index is
//! not replicated state, so replicas need not agree on it.

mod part;
mod reader;
mod tail;
mod version_set;
mod writer;

pub(crate) use reader::load;
pub(crate) use writer::IndexWriter;
