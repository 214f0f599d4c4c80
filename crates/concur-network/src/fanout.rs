//! The fan-out policy for messages that need a quorum: broadcast or thrifty.

use concur_core::{Phase, QuorumSystem, ReplicaId, ReplicaSet};

/// The fan-out policy: which voters receive a message that needs a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Fanout {
    /// Every voter; the fastest responses form the quorum.
    #[default]
    Broadcast,
    /// A single quorum at first: the sender and the next voters by number. A retry goes to every voter. This sends fewer messages, but
    /// costs a retransmission timeout when a voter of that quorum is down.
    Thrifty,
}

impl Fanout {
    /// The receivers of attempt `attempt`, counted from 0. They include the sender if it is a voter.
    pub fn targets(self, quorums: &QuorumSystem, phase: Phase, attempt: u32, me: ReplicaId) -> ReplicaSet {
        if self == Self::Broadcast || attempt > 0 {
            return quorums.voters;
        }
        let later_voters = quorums.voters.iter().filter(|&id| id >= me);
        let earlier_voters = quorums.voters.iter().filter(|&id| id < me);
        let mut receivers = ReplicaSet::EMPTY;
        for id in later_voters.chain(earlier_voters) {
            if quorums.is_quorum(phase, receivers) {
                break;
            }
            receivers.insert(id);
        }
        receivers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thrifty_sends_to_one_quorum_then_to_all_voters() {
        let quorums = QuorumSystem::majority(ReplicaSet::first(5));
        let first_receivers = Fanout::Thrifty.targets(&quorums, Phase::Accept, 0, ReplicaId(4));
        assert_eq!(first_receivers, [ReplicaId(4), ReplicaId(0), ReplicaId(1)].into_iter().collect());
        assert_eq!(Fanout::Thrifty.targets(&quorums, Phase::Accept, 1, ReplicaId(4)), quorums.voters);
        assert_eq!(Fanout::Broadcast.targets(&quorums, Phase::Accept, 0, ReplicaId(4)), quorums.voters);
    }
}
