//! Tests of configuration changes: their results and their rejections.

use concur_core::{Epoch, Phase, ReplicaId, ReplicaSet, Wire};
use concur_peers::{Change, ChangeError, Configuration, Member, Newcomer, Role};

fn three_voters() -> Configuration {
    let member = |n: u8| Member {
        id: ReplicaId(n),
        name: format!("n{}", n + 1),
        weight: 1,
        peer: format!("h{n}:2380"),
        incarnation: 100 + u64::from(n),
        ..Member::default()
    };
    Configuration::genesis("raft", (0..3).map(member).collect())
}

fn newcomer(name: &str) -> Newcomer {
    Newcomer { name: name.into(), peer: format!("{name}:2380"), ..Newcomer::default() }
}

fn apply_change(configuration: &Configuration, change: Change) -> Result<Configuration, ChangeError> {
    configuration.next(&change, concur_decision::find)
}

fn set(ids: &[u8]) -> ReplicaSet {
    ids.iter().map(|&id| ReplicaId(id)).collect()
}

#[test]
fn new_member_observes_until_it_is_promoted() {
    let added = apply_change(&three_voters(), Change::Add { newcomer: newcomer("n4"), votes: true }).unwrap();
    assert_eq!((added.epoch, added.voters(), added.member_ids()), (Epoch(1), set(&[0, 1, 2]), set(&[0, 1, 2, 3])));
    assert!(!added.may_vote(ReplicaId(3), 7));
    let promoted = apply_change(&added, Change::Promote { id: ReplicaId(3), incarnation: 7 }).unwrap();
    assert_eq!(promoted.voters(), set(&[0, 1, 2, 3]));
    assert!(promoted.may_vote(ReplicaId(3), 7));
    assert!(!promoted.may_vote(ReplicaId(3), 8), "another disk lacks the member's promises");
    assert_eq!(Configuration::from_bytes(&promoted.to_bytes()), Ok(promoted));
}

#[test]
fn replacement_swaps_two_members_in_one_change() {
    let added = apply_change(&three_voters(), Change::Replace { id: ReplicaId(0), newcomer: newcomer("n4") }).unwrap();
    assert_eq!(added.voters(), set(&[0, 1, 2]), "the old member stays until the promotion");
    let replaced = apply_change(&added, Change::Promote { id: ReplicaId(3), incarnation: 7 }).unwrap();
    assert_eq!((replaced.voters(), replaced.member_ids()), (set(&[1, 2, 3]), set(&[1, 2, 3])));
    // If the member to be replaced is removed first, the new member is still promoted.
    let left = apply_change(&added, Change::Remove { id: ReplicaId(0) }).unwrap();
    assert_eq!(left.member(ReplicaId(3)).unwrap().role, Role::Promised { replaces: None });
}

#[test]
fn first_leader_is_dropped_by_the_next_change() {
    let with_leader = apply_change(&three_voters(), Change::Lead { id: ReplicaId(2) }).unwrap();
    assert_eq!(with_leader.first, Some(ReplicaId(2)));
    let moved = apply_change(&with_leader, Change::Move { id: ReplicaId(0), peer: "elsewhere:1".into(), client: String::new() }).unwrap();
    assert_eq!(moved.first, None);
}

#[test]
fn non_member_id_is_assigned_last() {
    let mut configuration = three_voters();
    let non_member = configuration.non_member_id();
    for n in 0..40 {
        configuration = apply_change(&configuration, Change::Add { newcomer: newcomer(&format!("a{n}")), votes: false }).unwrap();
        assert!(configuration.member(non_member).is_none());
    }
}

#[test]
fn replica_ids_are_reused_as_late_as_possible() {
    let mut current = three_voters();
    let mut assigned = Vec::new();
    for n in 0..70 {
        current = apply_change(&current, Change::Add { newcomer: newcomer(&format!("x{n}")), votes: false }).unwrap();
        let id = current.member_by_name(&format!("x{n}")).unwrap().id;
        assigned.push(id.0);
        current = apply_change(&current, Change::Remove { id }).unwrap();
    }
    assert_eq!(assigned[..61], (3..64).collect::<Vec<u8>>()[..]);
    assert_eq!(assigned[61..], (3..12).collect::<Vec<u8>>()[..], "the founding members' ids are in use");
}

#[test]
fn rebuilt_voter_votes_only_with_its_named_incarnation() {
    let rebuilt = apply_change(&three_voters(), Change::Rebuild { id: ReplicaId(1) }).unwrap();
    assert_eq!((rebuilt.voters(), rebuilt.member(ReplicaId(1)).unwrap().incarnation), (set(&[0, 2]), 0));
    assert_eq!(
        apply_change(&rebuilt, Change::Promote { id: ReplicaId(1), incarnation: 0 }),
        Err(ChangeError::NotSeen { name: "n2".into() })
    );
    let promoted = apply_change(&rebuilt, Change::Promote { id: ReplicaId(1), incarnation: 9 }).unwrap();
    assert!(promoted.may_vote(ReplicaId(1), 9));
    assert!(!promoted.may_vote(ReplicaId(1), 101));
}

#[test]
fn changes_unsupported_by_the_strategy_are_rejected() {
    let epaxos = apply_change(&three_voters(), Change::Switch { strategy: "epaxos".into() }).unwrap();
    assert_eq!(epaxos.first, None);
    let lead = Change::Lead { id: ReplicaId(1) };
    assert!(matches!(apply_change(&epaxos, lead.clone()), Err(ChangeError::NoLeader { .. })));
    assert_eq!(apply_change(&three_voters(), lead).unwrap().first, Some(ReplicaId(1)));
    let weighted = apply_change(&three_voters(), Change::Weigh { id: ReplicaId(0), weight: 3 }).unwrap();
    let quorums = weighted.quorums(&concur_decision::find("raft").unwrap());
    assert!(quorums.is_quorum(Phase::Accept, set(&[0])), "three of five");
    assert!(!quorums.is_quorum(Phase::Accept, set(&[1, 2])));
    assert!(matches!(apply_change(&weighted, Change::Switch { strategy: "epaxos".into() }), Err(ChangeError::Weights { .. })));
}

#[test]
fn custom_quorum_sizes_are_checked_against_the_next_voters() {
    let chosen = Configuration { counts: Some((2, 2, 3)), ..three_voters() };
    let sizes = |change: Change| match apply_change(&chosen, change) {
        Err(ChangeError::Sizes { voters, .. }) => voters,
        other => panic!("{other:?}"),
    };
    // A member whose promotion could never be valid is not added as a future voter.
    assert_eq!(sizes(Change::Add { newcomer: newcomer("n4"), votes: true }), 4);
    let observed = apply_change(&chosen, Change::Add { newcomer: newcomer("n4"), votes: false }).unwrap();
    let promoted = apply_change(&observed, Change::Promote { id: ReplicaId(3), incarnation: 7 });
    assert!(matches!(promoted, Err(ChangeError::Sizes { voters: 4, .. })), "{promoted:?}");
    // A replacement keeps the number of voters.
    let replaced = apply_change(&chosen, Change::Replace { id: ReplicaId(1), newcomer: newcomer("n4") }).unwrap();
    assert_eq!(apply_change(&replaced, Change::Promote { id: ReplicaId(3), incarnation: 7 }).unwrap().voters().len(), 3);
    // A weight is also rejected, because fixed sizes would ignore it.
    assert_eq!(sizes(Change::Weigh { id: ReplicaId(0), weight: 2 }), 3);
}

#[test]
fn custom_quorums_must_intersect_as_each_protocol_requires() {
    let sizes = |strategy: &str, counts| {
        let strategy = concur_decision::find(strategy).unwrap();
        Configuration { counts: Some(counts), ..three_voters() }.check_strategy(&strategy).is_ok()
    };
    for strategy in ["raft", "multipaxos", "mencius", "fastpaxos"] {
        assert!(sizes(strategy, (3, 1, 3)), "{strategy}");
        assert!(!sizes(strategy, (1, 3, 3)), "{strategy}: two leaders could be elected at once");
    }
    assert!(sizes("paxos", (1, 3, 3)), "each proposer has its own ballots");
    assert!(sizes("epaxos", (2, 2, 2)));
    assert!(!sizes("epaxos", (3, 2, 3)), "EPaxos supports only its default sizes");
}

#[test]
fn rejections_have_actionable_messages() {
    let current = three_voters();
    let single_voter =
        apply_change(&apply_change(&current, Change::Remove { id: ReplicaId(0) }).unwrap(), Change::Remove { id: ReplicaId(1) }).unwrap();
    let taken = Newcomer { peer: "h1:2380".into(), ..newcomer("n9") };
    let rejections: Vec<(Change, &Configuration, &str)> = vec![
        (Change::Remove { id: ReplicaId(9) }, &current, "there is no member r9; `concur members` lists the members"),
        (Change::Remove { id: ReplicaId(2) }, &single_voter, "n3 is the only voter"),
        (Change::Rebuild { id: ReplicaId(2) }, &single_voter, "n3 is the only voter"),
        (Change::Add { newcomer: newcomer("n2"), votes: true }, &current, "a member named n2 already exists"),
        (Change::Add { newcomer: taken, votes: true }, &current, "the peer address h1:2380 is already used by n2"),
        (Change::Add { newcomer: newcomer(""), votes: true }, &current, "the name is empty or too long"),
        (Change::Promote { id: ReplicaId(1), incarnation: 5 }, &current, "nothing would change: n2 is already a voter"),
        (Change::Weigh { id: ReplicaId(1), weight: 1 }, &current, "nothing would change: n2 already has weight 1"),
        (Change::Weigh { id: ReplicaId(1), weight: 0 }, &current, "a weight must be between 1 and 4294967295; got 0"),
        (Change::Switch { strategy: "raft".into() }, &current, "nothing would change: the strategy is already raft"),
        (Change::Switch { strategy: "rafft".into() }, &current, "there is no strategy `rafft`; `concur strategies` lists them"),
        (
            Change::Move { id: ReplicaId(0), peer: "h1:2380".into(), client: String::new() },
            &current,
            "the peer address h1:2380 is already used by n2",
        ),
    ];
    for (change, configuration, expected) in rejections {
        let error = apply_change(configuration, change.clone()).expect_err(expected);
        assert!(error.to_string().starts_with(expected), "{change}: {error}");
        assert_eq!(ChangeError::from_bytes(&error.to_bytes()), Ok(error));
    }
}

#[test]
fn quorum_error_lists_the_available_voters() {
    let raft = concur_decision::find("raft").unwrap();
    assert_eq!(three_voters().quorum_error(&raft, set(&[0, 2, 9])), None);
    let blocked = three_voters().quorum_error(&raft, set(&[2, 9])).unwrap();
    assert_eq!(blocked, ChangeError::NoQuorum { voters: "n1, n2, n3".into(), close: "n3".into() });
}

#[test]
fn corrupt_configuration_fails_to_decode() {
    let bytes = three_voters().to_bytes();
    assert!((0..bytes.len()).all(|n| Configuration::from_bytes(&bytes.slice(..n)).is_err()));
    let mut invalid = three_voters();
    invalid.members[1].id = ReplicaId(0);
    assert!(Configuration::from_bytes(&invalid.to_bytes()).is_err());
    invalid = three_voters();
    invalid.members[0].name = "x".repeat(2000);
    assert!(Configuration::from_bytes(&invalid.to_bytes()).is_err());
}

/// The configuration of [`three_voters`] in epoch 3, as stored by a release that supports only feature level 1.
const STORED_AT_LEVEL_1: &str = "0304726166740300026e310001640768303a32333830000001026e320001650768313a32333830000002026e33000166\
     0768323a3233383000000001028780808080808080400201000000";

#[test]
fn level_1_configuration_round_trips_unchanged() {
    let byte = |i: usize| u8::from_str_radix(&STORED_AT_LEVEL_1[i..i + 2], 16).unwrap();
    let stored: Vec<u8> = (0..STORED_AT_LEVEL_1.len()).step_by(2).map(byte).collect();
    let read = Configuration::from_bytes(&stored.clone().into()).unwrap();
    let expected = Configuration { epoch: Epoch(3), first: Some(ReplicaId(2)), term_base: 7, level: 1, ..three_voters() };
    assert_eq!(read, expected);
    assert_eq!(read.to_bytes(), stored);
    // Later configurations stay readable by level 1 releases until the level is raised.
    let with_leader = apply_change(&read, Change::Lead { id: ReplicaId(1) }).unwrap();
    assert_eq!((with_leader.asked, with_leader.chosen, with_leader.to_bytes().len()), (Epoch(0), false, stored.len()));
    // Raising the level preserves the fact that an operator requested changes.
    let raised = apply_change(&with_leader, Change::Raise { level: 2 }).unwrap();
    assert_eq!((raised.asked, raised.chosen), (with_leader.epoch, false));
    assert!(!raised.is_founding(&three_voters()));
    assert_eq!(Configuration::from_bytes(&raised.to_bytes()), Ok(raised));
}
