//! *Records* are the small checksummed files of a data directory. No other module reads or writes one directly.
//!
//! [`files`] lists every record as a [`RecordFile`](record_file::RecordFile), which has a name, a [codec] and a response to damage. The
//! modules that use a record decide what it contains, and when it is written.
//!
//! To add a record, give it an entry in [`files`], a sample in `tests.rs`, and a line in `concur-store/FORMATS.md`. If it
//! must not outlive the node's retirement, also name it in `NODE_FILES`.

mod codec;
pub(crate) mod contents;
pub(crate) mod files;
mod record_file;
#[cfg(test)]
#[cfg(feature = "serve")]
mod tests;
