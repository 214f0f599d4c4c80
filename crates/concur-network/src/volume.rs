//! The fan-out policy for messages that need a quorum: broadcast or thrifty.

use concur_core::{Phase, QuorumSystem, ReplicaId, ReplicaSet};

/// The fan-out policy: which voters receive a message that needs a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Volume {
    /// Every voter; the fastest responses form the quorum.
    #[default]
    Broadcast,
    /// A single quorum at first: the sender and the next voters by number. A retry goes to every voter. This sends fewer messages, but
    /// costs a retransmission timeout when a voter of that quorum is down.
    Thrifty,
}

impl Volume {
    /// The receivers of attempt `attempt`, counted from 0. They include the sender if it is a voter.
    pub fn targets(self, quorums: &QuorumSystem, phase: Phase, attempt: u32, me: ReplicaId) -> ReplicaSet {
        if self == Self::Broadcast || attempt > 0 {
            return quorums.voters;
        }
        let after = quorums.voters.iter().filter(|&id| id >= me);
        let before = quorums.voters.iter().filter(|&id| id < me);
        let mut set = ReplicaSet::EMPTY;
        for id in after.chain(before) {
            if quorums.is_quorum(phase, set) {
                break;
            }
            set.insert(id);
        }
        set
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thrifty_sends_to_one_quorum_then_to_all_voters() {
        let quorums = QuorumSystem::majority(ReplicaSet::first(5));
        let first = Volume::Thrifty.targets(&quorums, Phase::Accept, 0, ReplicaId(4));
        assert_eq!(first, [ReplicaId(4), ReplicaId(0), ReplicaId(1)].into_iter().collect());
        assert_eq!(Volume::Thrifty.targets(&quorums, Phase::Accept, 1, ReplicaId(4)), quorums.voters);
        assert_eq!(Volume::Broadcast.targets(&quorums, Phase::Accept, 0, ReplicaId(4)), quorums.voters);
    }
}
