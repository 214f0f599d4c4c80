//! State-space search for quorum reads and direct votes together, under each protocol with a leader. r0 leads first, and r1 is the origin of
//! every write that the leader has not made itself.

use super::checks::SearchChecks;
use concur_base::{Protocol, QuorumRule, ReplicaId, ReplicaSet, Shortcuts, Urgent, Value};
use concur_simulator::search::{SearchCase, write_submission};

const DIRECT_DECISION: (u8, &str) = (1, "decided by direct votes");
const READER_DECISION: (u8, &str) = (2, "decided by direct votes");
const QUORUM_READ: (u8, &str) = (2, "read served by a quorum's votes");
const INDEX_READ: (u8, &str) = (0, "read served by index");
const SUCCESSION: (u8, &str) = (2, "elected");

fn forwarded_write(leader: u8, number: u64) -> (ReplicaId, Value) {
    (ReplicaId(leader), write_submission(1, number).1)
}

fn only(id: u8) -> ReplicaSet {
    ReplicaSet::one(ReplicaId(id))
}

fn sizes(prepare: usize, accept: usize) -> Option<QuorumRule> {
    Some(QuorumRule::Counts { prepare, accept, fast: 3 })
}

fn one_write<P: Protocol>() -> SearchCase<P> {
    SearchCase {
        shortcuts: Shortcuts::DirectVotes,
        submissions: vec![forwarded_write(0, 0)],
        first_leader: Some(ReplicaId(0)),
        is_established: true,
        uses_clock: true,
        is_irrelevant: Urgent::is_notice,
        ..SearchCase::default()
    }
}

/// The leader hears no vote, so only the origin can decide.
fn deaf_leader<P: Protocol>() -> SearchCase<P> {
    SearchCase { deaf_replicas: only(0), ..one_write() }
}

/// r2 may succeed the leader, which it cannot reach, and propose another write.
fn two_leaders<P: Protocol>() -> SearchCase<P> {
    SearchCase {
        submissions: vec![forwarded_write(0, 0), forwarded_write(2, 1)],
        timer_firings_max: vec![0, 0, 1],
        suspicion: Some((ReplicaId(1), ReplicaId(0))),
        cut_links: vec![(0, 2)],
        ..deaf_leader()
    }
}

fn search_reads<P: Protocol>() {
    SearchCase::<P> { readers: only(0), cut_links: vec![(0, 2)], ..one_write() }
        .check_reaching("the leader reads", &[DIRECT_DECISION, INDEX_READ]);

    // Without heartbeats, far fewer schedules differ only in the read index.
    let is_irrelevant = |message: &P::Message| message.is_notice() || message.urgent();
    let follower_reads = || SearchCase::<P> { readers: only(2), is_irrelevant, ..one_write() };
    follower_reads().check_reaching("a follower reads", &[DIRECT_DECISION, QUORUM_READ]);
    for (prepare, accept) in [(3, 1), (2, 3)] {
        SearchCase { quorum_rule: sizes(prepare, accept), shortcuts: Shortcuts::QuorumReads, ..follower_reads() }
            .check_reaching(&format!("a follower reads from {prepare} voters, and {accept} accept"), &[QUORUM_READ]);
    }
}

fn search_votes<P: Protocol>() {
    SearchCase::<P> { crashes_max: 1, ..deaf_leader() }.check_reaching("a crash", &[DIRECT_DECISION]);

    let submissions = vec![forwarded_write(0, 0), forwarded_write(0, 1)];
    SearchCase::<P> { submissions, quorum_rule: sizes(2, 3), ..deaf_leader() }.check_reaching("all voters accept", &[DIRECT_DECISION]);

    SearchCase::<P> { crashes_max: 1, crashable_replicas: only(2), ..two_leaders() }
        .check_reaching("two leaders", &[DIRECT_DECISION, SUCCESSION]);
}

/// The write is the leader's own, and the leader hears nothing, so only a reader can decide it.
fn leaders_write<P: Protocol>() -> SearchCase<P> {
    let is_irrelevant = |message: &P::Message| message.is_notice() || message.urgent();
    SearchCase { submissions: vec![write_submission(0, 0)], readers: only(2), is_irrelevant, ..deaf_leader() }
}

fn search_readers_votes<P: Protocol>() {
    leaders_write::<P>().check_reaching("a reader decides", &[READER_DECISION, QUORUM_READ]);
    SearchCase::<P> { readers: only(1).union(only(2)), ..leaders_write() }
        .check_reaching("either follower reads", &[DIRECT_DECISION, READER_DECISION, QUORUM_READ]);
    SearchCase::<P> { crashes_max: 1, ..leaders_write() }.check_reaching("a reader, and a crash", &[READER_DECISION, QUORUM_READ]);

    // r1 reads while r2 may succeed the leader.
    let submissions = vec![write_submission(0, 0), write_submission(2, 1)];
    SearchCase::<P> { submissions, readers: only(1), ..two_leaders() }
        .check_reaching("a reader, and two leaders", &[DIRECT_DECISION, SUCCESSION]);
}

fn search_reads_anywhere<P: Protocol>() {
    let readers = ReplicaSet::first(3);
    SearchCase::<P> { readers, ..one_write() }.check_reaching("any voter reads", &[DIRECT_DECISION, QUORUM_READ, INDEX_READ]);
    SearchCase::<P> { readers, ..two_leaders() }
        .check_reaching("two leaders, any voter reads", &[DIRECT_DECISION, QUORUM_READ, SUCCESSION]);
}

macro_rules! searches {
    ($($module:ident::$protocol:ident),+) => {$(
        mod $module {
            use concur_decision::$module::$protocol;

            #[test]
            fn read_covers_every_earlier_decision() {
                super::search_reads::<$protocol>();
            }

            #[test]
            fn origin_decides_only_chosen_values() {
                super::search_votes::<$protocol>();
            }

            #[test]
            fn reader_decides_only_chosen_values() {
                super::search_readers_votes::<$protocol>();
            }

            #[test]
            #[ignore = "cargo xtask full search"]
            fn exhaustive_reads_at_every_voter() {
                super::search_reads_anywhere::<$protocol>();
            }
        }
    )+};
}

searches!(raft::Raft, multipaxos::MultiPaxos, zab::Zab);
