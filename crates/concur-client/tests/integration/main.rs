//! Integration tests of the native client, against clusters in this process.

mod auth;
mod cache;
mod cluster;
mod nearest;
mod read_levels;
mod recipes;
mod tree;
