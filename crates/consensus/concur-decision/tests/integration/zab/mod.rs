//! Scenarios and random schedules of ZAB.

mod broadcast;
mod discovery;
mod elections;
mod malformed_messages;
mod records;
mod synchronization;
mod world;
