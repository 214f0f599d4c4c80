//! Exhaustive search over protocols: every schedule of a small cluster, within limits.
//!
//! Each protocol brings its own cases: which messages only spread what is known, who proposes, and what may fail.

mod epaxos;
mod explorer;
mod fastpaxos;
mod mencius;
mod multipaxos;
mod paxos;
mod raft;
