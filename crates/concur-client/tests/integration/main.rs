//! Integration tests of the native client, against clusters in this process.

mod auth;
mod cache;
mod cluster;
mod read_levels;
