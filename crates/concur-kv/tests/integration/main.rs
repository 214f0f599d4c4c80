//! Integration tests of the key-value state machine.

mod auth;
mod image;
mod large_answers;
mod model;
mod per_key;
mod retention;
mod stored;
mod stored_index;
mod support;
mod traps;
