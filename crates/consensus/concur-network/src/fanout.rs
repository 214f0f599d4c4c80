//! The fan-out policy for messages that need a quorum: broadcast or thrifty.

use concur_base::{CommitPath, Ordering, Phase, QuorumSystem, ReplicaId, ReplicaSet, Strategy};
use std::fmt;

/// The fan-out policy: which voters receive a message that needs a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Fanout {
    /// Every voter; the fastest responses form the quorum.
    #[default]
    Broadcast,
    /// The nearest quorum, by measured round trip. The other voters learn each decision at most a heartbeat interval later, in fewer
    /// messages. If a voter of that quorum stalls, the writes in flight take two or three more round trips.
    Thrifty,
}

impl Fanout {
    /// The receivers of attempt `attempt`, counted from 0, for a driver that measures no round trips: a thrifty first attempt goes to the
    /// sender and the next voters by number. They include the sender if it is a voter. Replicas select the nearest quorum instead.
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

/// The reason why [`Fanout::Thrifty`] sends the same messages as [`Fanout::Broadcast`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoThriftyEffect {
    /// The voters own the slots in turn, so a write waits for all of them.
    WritesNeedEveryVoter,
    /// The only quorum for a write is the set of all voters.
    QuorumIsEveryVoter,
}

impl fmt::Display for NoThriftyEffect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::WritesNeedEveryVoter => "a write waits until every voter has used or skipped its earlier slots",
            Self::QuorumIsEveryVoter => "the quorum for a write consists of all voters",
        })
    }
}

impl std::error::Error for NoThriftyEffect {}

/// Checks that [`Fanout::Thrifty`] saves messages for a strategy with these quorums.
///
/// # Errors
///
/// The reason why it has no effect. Replicas then broadcast.
pub fn check_thrifty(strategy: &Strategy, quorums: &QuorumSystem) -> Result<(), NoThriftyEffect> {
    let phases: &[Phase] = match (strategy.traits.delay, strategy.traits.order) {
        (CommitPath::Turns, _) => return Err(NoThriftyEffect::WritesNeedEveryVoter),
        (CommitPath::Leader, _) => &[Phase::Accept],
        (CommitPath::TwoRounds, _) => &[Phase::Prepare, Phase::Accept],
        // In a total order, concurrent values collide and a coordinator proposes them in classic rounds.
        (CommitPath::Fast, Ordering::Total) => &[Phase::Fast, Phase::Accept],
        (CommitPath::Fast, Ordering::Partial) => &[Phase::Fast],
    };
    let is_dispensable = |id: ReplicaId| phases.iter().any(|&phase| quorums.is_quorum(phase, quorums.voters.without(id)));
    if quorums.voters.iter().any(is_dispensable) { Ok(()) } else { Err(NoThriftyEffect::QuorumIsEveryVoter) }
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
