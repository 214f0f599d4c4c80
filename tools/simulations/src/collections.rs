//! Runs of a typed machine with timers, events and an outbox.
//!
//! The replicas, the collections and their requests are the product's code. `clients` stands in for the asynchronous loops of subscribers
//! and deliverers. The `application` keeps a journal in a plain map, against which `ledger` checks the three collections.

mod application;
mod clients;
mod driver;
mod ledger;
mod run;

pub(crate) use run::SUITE;
