//! The stored index: a rolling copy of the [index](crate::index), from which a large store starts without reading its values.
//!
//! The store walks its versions in order of key and place, round after round, and writes them in *parts*. Each part goes on where the one
//! before it ended, and names the revision at which it was taken. A part is deleted when the next round has passed it:
//!
//! ```text
//!              first key                                  last key
//!   round 8    [ 0 ][ 1 ][ 2 ]
//!   round 7                [ 2 ][ 3 ][ 4 ][ 5 ][ 6 ][ 7, last ]
//!                            └ the oldest part: its revision is the base
//! ```
//!
//! A version never changes, and never comes back once it is removed. So a version of the image that is not newer than the *base* existed
//! while all these parts were taken, and one of them has it. A start takes those versions from the parts, leaves out the ones that are no
//! longer among the image's keys, and merges them with the *tail*: the records above the base, read from the image.
//!
//! The image alone is the state. Parts that do not account for exactly its records are refused and deleted, and the whole image is read.
//!
//! A store that is ordered per key has no stored index: its image's keys do not tell which records have changed.

mod part;
mod places;
mod read;
mod tail;
mod write;

pub(crate) use read::read;
pub(crate) use write::IndexWriter;
