//! Membership: the configuration of a group, and the changes that lead from one to the next.
//!
//! Internal: only what the public crates, such as `concur`, re-export from here is stable.
//!
//! A group's history is a chain of epochs. Each has a [`Configuration`]: the members with their roles and weights, the strategy, and the
//! first leader. A reconfiguration entry ends the epoch (`Seal` in the code): it is decided like any value, and its body is the next
//! configuration. One mechanism serves every protocol, and no protocol knows of it.
//!
//! ```text
//!   epoch 4: n1 n2 n3, raft              epoch 5: n1 n2 n4, raft           epoch 6: n1 n2 n4, epaxos
//!   ─ batch ─ batch ─ batch ─ seal ┐     ┌ batch ─ batch ─ batch ─ seal ┐  ┌ batch ─ …
//!                                  └─────┘                              └──┘
//!      a member that applies the entry (seal) has applied everything before it, and applies nothing after it in that epoch
//! ```
//!
//! [`Configuration::next`] builds the configuration that a [`Change`] asks for, or says why there is none. [`Configuration::blocked`] says
//! whether that configuration could decide with the members that can be reached and have caught up. Both are pure functions.
//!
//! [`DiskSeen`] tells whether a member returns with the disk on which it voted, or with an old copy of it.
//!
//! Other crates decide the reconfiguration entry, move a replica from one epoch to the next and send snapshots to new members
//! (`concur-replica`). The addresses of members are carried here and never used.

mod change;
mod configuration;
mod disk;

pub use change::{Change, ChangeError, Newcomer, Outcome};
pub use configuration::{ASKED_LEVEL, Configuration, FEATURE_LEVEL, IDENTITY_LEVEL, Member, PACKED_LEVEL, Role};
pub use disk::{DiskSeen, DiskStart, OldCopy};
