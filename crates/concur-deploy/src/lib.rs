//! The files of a protected cluster: its certificates, a bundle for each node, and a client profile.

pub mod certificates;
mod error;
mod files;
#[cfg(test)]
mod test_support;

pub use error::{Error, ErrorKind};
