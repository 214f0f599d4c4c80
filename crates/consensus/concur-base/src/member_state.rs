//! `MemberState` is a replica's part in its group, as status replies and measurements report it.

use crate::{Malformed, Reader, Wire};

/// A replica's state as a member of its group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberState {
    /// It has no state yet, awaits its promotion, or has a disk that may not vote.
    #[default]
    Joining,
    /// It votes.
    Voter,
    /// It follows another member and does not vote.
    Observer,
    /// It has left one epoch and has not started the next.
    ChangingEpoch,
    /// It is not in the configuration.
    Removed,
    /// Its release does not support the group's feature level.
    Outdated,
}

impl MemberState {
    /// The state with this [name](Self::as_str), such as the `role` in a status reply. `None` if this release does not know it.
    pub fn from_name(name: &str) -> Option<Self> {
        let states = [Self::Joining, Self::Voter, Self::Observer, Self::ChangingEpoch, Self::Removed, Self::Outdated];
        states.into_iter().find(|state| state.as_str() == name)
    }

    /// The state's name in status output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Voter => "voter",
            Self::Observer => "observer",
            Self::ChangingEpoch => "sealed",
            Self::Removed => "removed",
            Self::Outdated => "outdated",
        }
    }
}

impl std::fmt::Display for MemberState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Wire for MemberState {
    fn put(&self, out: &mut Vec<u8>) {
        self.to_string().put(out);
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        Self::from_name(&<String as Wire>::get(r)?).ok_or(Malformed { what: "member state" })
    }
}
