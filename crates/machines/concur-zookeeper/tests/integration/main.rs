//! Tests that drive a server and a tree directly.

mod auth;
mod connections;
mod fuzz;
mod harness;
mod hazards;
mod import;
mod limits;
mod watches;
