//! Tests of the tree through its public interface.

mod access;
mod expiry;
mod harness;
mod limits;
mod properties;
mod stored_state;
mod writes;
