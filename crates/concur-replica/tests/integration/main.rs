//! Tests of a replica, whatever protocol it runs.
//!
//! - [`any`]: with every protocol of the registry, three replicas and every kind of fault.
//! - [`epochs`]: members and strategies change, from every protocol to every other.
//! - [`haste`]: which messages may wait for the next.
//! - [`lead`]: preferred leaders.
//! - [`levels`]: how fresh a read is at each level.
//! - [`reconcile`]: members whose states differ get the state of one.
//! - [`restarts`]: what a member answers from its own state after a restart.
//! - [`bundles`]: a busy leader proposes the batches of all members together.
//! - [`scripted`]: one replica, with a protocol that follows a script.
//! - [`hostile`]: malformed bytes are dropped without effect.

mod any;
mod bundles;
mod epochs;
mod haste;
mod hostile;
mod lead;
mod levels;
mod long_commands;
mod pump;
mod reconcile;
mod restarts;
mod scripted;
mod tally;
mod terms;
mod time;
mod toy;
mod votes;
