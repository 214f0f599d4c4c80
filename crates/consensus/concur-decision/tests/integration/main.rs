//! Integration tests of the protocols, stepped by hand, under random schedules and by exhaustive search.

mod common;
mod distant_elections;
mod epaxos;
mod fastpaxos;
mod mencius;
mod multipaxos;
mod paxos;
mod raft;
mod random_schedules;
mod shortcuts;
mod state_space_search;
mod zab;
