//! Integration tests of the key-value state machine.

mod auth;
mod image;
mod model;
mod per_key;
mod retention;
mod stored;
mod stored_index;
mod support;
mod traps;
