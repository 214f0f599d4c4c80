//! Consensus protocols, one module each, and the registry that lists them.
//!
//! Internal: only the items re-exported by the public crates, such as `concur`, are stable.
//!
//! To add a protocol, implement [`concur_base::Protocol`] in a new module and add one line to the `registry!` list below. Everything else
//! (configuration keys, the command line, the simulator, the benchmarks, the tables in the docs) iterates over [`registry`] or calls
//! [`find`]. The same line generates the constants of [`DecisionMaking`] and the family enums, such as [`Leadership`].
//! Brackets add the protocol's variant with direct votes, with its constant and its title.
//!
//! This crate performs no I/O: a replica drives the protocols.
//!
//! File names follow the phases: `restart.rs` rebuilds a voter from its records, and `recovery.rs`, where it exists, finishes an instance
//! that another replica began.

mod registry;
mod saturation;
mod timeouts;

pub mod epaxos;
pub mod fastpaxos;
pub mod mencius;
pub mod multipaxos;
pub mod paxos;
pub mod raft;
pub mod slots;
pub mod zab;

pub use registry::DecisionMaking;

registry::registry! {
    /// Protocols in which one leader at a time proposes.
    Leadership {
        /// Raft (Ongaro and Ousterhout 2014).
        Raft RAFT => raft::Raft [RAFT_DIRECT "Raft with direct votes"],
        /// Multi-Paxos (Lamport 2001), with a stable leader.
        MultiPaxos MULTI_PAXOS => multipaxos::MultiPaxos [MULTI_PAXOS_DIRECT "Multi-Paxos with direct votes"],
        /// ZAB, ZooKeeper's atomic broadcast (Junqueira, Reed and Serafini 2011).
        Zab ZAB => zab::Zab [ZAB_DIRECT "ZAB with direct votes"],
    }
    /// Protocols in which any replica prepares and proposes for a slot.
    Classic {
        /// Classic Paxos (Lamport 1998), without a leader.
        Paxos PAXOS => paxos::Paxos,
    }
    /// Protocols in which the right to propose rotates.
    Ballots {
        /// Mencius (Mao, Junqueira and Marzullo 2008).
        Mencius MENCIUS => mencius::Mencius,
    }
    /// Protocols without a leader, which take a longer path when commands collide.
    Optimistic {
        /// Fast Paxos (Lamport 2006).
        FastPaxos FAST_PAXOS => fastpaxos::FastPaxos,
        /// EPaxos, in its corrected form.
        EPaxos EPAXOS => epaxos::EPaxos,
    }
}
