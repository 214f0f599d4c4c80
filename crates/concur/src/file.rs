//! The configuration file: its keys, and the conversion of a system to and from TOML.

pub(crate) mod schema;
pub(crate) mod serialize;
pub(crate) mod toml_reader;
pub(crate) mod toml_writer;
