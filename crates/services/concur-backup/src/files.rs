//! Writes snapshots, backups, exports and reports, so that overlapping and interrupted runs damage nothing.
//!
//! A [`PendingFile`] or a [`PendingDirectory`] is built in its own [`StagingArea`], and gets its name once it is complete and durable.

mod directory;
mod file;
mod staging;
#[cfg(test)]
mod tests;

pub use directory::PendingDirectory;
pub use file::{Access, PendingFile, write_report};
pub use staging::StagingArea;
