//! Protocol-independent tests of the replica.
//!
//! - [`all_protocols`]: every registered protocol, with three replicas and every type of fault.
//! - [`confirmations`]: replies that wait for all members.
//! - [`epochs`]: membership changes, and switches between all strategies.
//! - [`deferred_send`]: which messages may be deferred.
//! - [`thrifty`]: the receivers of a thrifty proposal.
//! - [`nearest_source`]: the member whose feed an observer follows.
//! - [`overload`]: load shedding, and commands that overtake a backlog.
//! - [`preferred_leader`]: leadership transfer to preferred voters.
//! - [`tie_break`]: four voters continue with the pair that an arbiter has chosen.
//! - [`read_levels`]: the freshness of each read level.
//! - [`local_reads`]: the lease of strong reads, and the delay of decisions.
//! - [`divergence`]: members compare digests, and a diverged one is rebuilt.
//! - [`reconciliation`]: members with diverged states adopt one state.
//! - [`log_replay`]: what a forced recovery keeps.
//! - [`restarts`]: serializable reads after a restart.
//! - [`bundles`]: a busy leader proposes the batches of all members together.
//! - [`scripted_replica`]: one replica with a scripted protocol.
//! - [`malformed_input`]: malformed bytes are dropped without effect.

mod ack_before_apply;
mod all_protocols;
mod bundles;
mod confirmations;
mod deferred_send;
mod divergence;
mod epochs;
mod failback;
mod group_time;
mod local_reads;
mod log_replay;
mod long_commands;
mod malformed_input;
mod nearest_source;
mod overlapping_requests;
mod overload;
mod own_timeouts;
mod preferred_leader;
mod read_levels;
mod reconciliation;
mod restarts;
mod scripted_protocol;
mod scripted_replica;
mod session_limits;
mod sleep;
mod sum_machine;
mod terms;
mod test_cluster;
mod thrifty;
mod tie_break;
