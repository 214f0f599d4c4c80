//! Tests of configuration changes: their results and their rejections.

use concur_base::{Epoch, Phase, QuorumRule, QuorumSystem, ReplicaId, ReplicaSet, Strategy, Wire};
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
    Configuration::initial("raft", (0..3).map(member).collect())
}

fn newcomer(name: &str) -> Newcomer {
    Newcomer { name: name.into(), peer: format!("{name}:2380"), ..Newcomer::default() }
}

fn apply_change(configuration: &Configuration, change: Change) -> Result<Configuration, ChangeError> {
    configuration.next(&change, concur_decision::find)
}

fn replica_set(ids: &[u8]) -> ReplicaSet {
    ids.iter().map(|&id| ReplicaId(id)).collect()
}

#[test]
fn new_member_observes_until_it_is_promoted() {
    let after_add = apply_change(&three_voters(), Change::Add { newcomer: newcomer("n4"), votes: true }).unwrap();
    assert_eq!(
        (after_add.epoch, after_add.voters(), after_add.replica_ids()),
        (Epoch(1), replica_set(&[0, 1, 2]), replica_set(&[0, 1, 2, 3]))
    );
    assert!(!after_add.may_vote(ReplicaId(3), 7));
    let after_promotion = apply_change(&after_add, Change::Promote { id: ReplicaId(3), incarnation: 7 }).unwrap();
    assert_eq!(after_promotion.voters(), replica_set(&[0, 1, 2, 3]));
    assert!(after_promotion.may_vote(ReplicaId(3), 7));
    assert!(!after_promotion.may_vote(ReplicaId(3), 8), "another disk lacks the member's promises");
    assert_eq!(Configuration::from_bytes(&after_promotion.to_bytes()), Ok(after_promotion));
}

#[test]
fn replacement_swaps_two_members_in_one_change() {
    let after_add = apply_change(&three_voters(), Change::Replace { id: ReplicaId(0), newcomer: newcomer("n4") }).unwrap();
    assert_eq!(after_add.voters(), replica_set(&[0, 1, 2]), "the old member stays until the promotion");
    let after_replacement = apply_change(&after_add, Change::Promote { id: ReplicaId(3), incarnation: 7 }).unwrap();
    assert_eq!((after_replacement.voters(), after_replacement.replica_ids()), (replica_set(&[1, 2, 3]), replica_set(&[1, 2, 3])));
    // If the member to be replaced is removed first, the new member is still promoted.
    let after_removal = apply_change(&after_add, Change::Remove { id: ReplicaId(0) }).unwrap();
    assert_eq!(after_removal.member(ReplicaId(3)).unwrap().role, Role::Promised { replaces: None });
}

#[test]
fn swap_moves_a_vote_without_changing_the_number_of_voters() {
    let fixed =
        Configuration { level: concur_peers::APPLY_LEVEL, strategy: "multipaxos".into(), counts: Some((2, 2, 3)), ..three_voters() };
    let start = apply_change(&fixed, Change::Add { newcomer: newcomer("n4"), votes: false }).unwrap();
    let swap =
        |id, incarnation, leaver, keeps_leaver| Change::Swap { id: ReplicaId(id), incarnation, leaver: ReplicaId(leaver), keeps_leaver };
    let promotion = apply_change(&start, Change::Promote { id: ReplicaId(3), incarnation: 7 });
    assert!(matches!(promotion, Err(ChangeError::Sizes { .. })), "two of four voters do not intersect: {promotion:?}");

    let kept = apply_change(&start, swap(3, 7, 0, true)).unwrap();
    assert_eq!(kept.voters(), replica_set(&[1, 2, 3]));
    assert_eq!(kept.member(ReplicaId(0)).unwrap().role, Role::Observer);
    assert!(kept.may_vote(ReplicaId(3), 7) && !kept.may_vote(ReplicaId(3), 8));
    let removed = apply_change(&start, swap(3, 7, 0, false)).unwrap();
    assert_eq!(removed.replica_ids(), replica_set(&[1, 2, 3]));

    assert!(matches!(apply_change(&start, swap(1, 7, 0, true)), Err(ChangeError::Same { .. })));
    assert!(matches!(apply_change(&start, swap(3, 7, 3, true)), Err(ChangeError::NoVoter { .. })));
    assert!(matches!(apply_change(&start, swap(3, 7, 9, true)), Err(ChangeError::NoMember { .. })));
    assert!(matches!(apply_change(&start, swap(3, 0, 0, true)), Err(ChangeError::NotSeen { .. })));
    let error = apply_change(&Configuration { level: 6, ..start }, swap(3, 7, 0, true)).unwrap_err();
    assert!(error.to_string().contains("feature level 7"), "{error}");
    assert_eq!(Change::from_bytes(&swap(3, 7, 0, true).to_bytes()), Ok(swap(3, 7, 0, true)));
}

#[test]
fn first_leader_is_dropped_by_the_next_change() {
    let with_leader = apply_change(&three_voters(), Change::Lead { id: ReplicaId(2) }).unwrap();
    assert_eq!(with_leader.first, Some(ReplicaId(2)));
    let after_address_change =
        apply_change(&with_leader, Change::Move { id: ReplicaId(0), peer: "elsewhere:1".into(), client: String::new() }).unwrap();
    assert_eq!(after_address_change.first, None);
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
    let mut assigned_ids = Vec::new();
    for n in 0..70 {
        current = apply_change(&current, Change::Add { newcomer: newcomer(&format!("x{n}")), votes: false }).unwrap();
        let id = current.member_by_name(&format!("x{n}")).unwrap().id;
        assigned_ids.push(id.0);
        current = apply_change(&current, Change::Remove { id }).unwrap();
    }
    assert_eq!(assigned_ids[..61], (3..64).collect::<Vec<u8>>()[..]);
    assert_eq!(assigned_ids[61..], (3..12).collect::<Vec<u8>>()[..], "the initial members' ids are in use");
}

#[test]
fn rebuilt_voter_votes_only_with_its_named_incarnation() {
    let after_rebuild = apply_change(&three_voters(), Change::Rebuild { id: ReplicaId(1) }).unwrap();
    assert_eq!((after_rebuild.voters(), after_rebuild.member(ReplicaId(1)).unwrap().incarnation), (replica_set(&[0, 2]), 0));
    assert_eq!(
        apply_change(&after_rebuild, Change::Promote { id: ReplicaId(1), incarnation: 0 }),
        Err(ChangeError::NotSeen { name: "n2".into() })
    );
    let after_promotion = apply_change(&after_rebuild, Change::Promote { id: ReplicaId(1), incarnation: 9 }).unwrap();
    assert!(after_promotion.may_vote(ReplicaId(1), 9));
    assert!(!after_promotion.may_vote(ReplicaId(1), 101));
}

#[test]
fn changes_unsupported_by_the_strategy_are_rejected() {
    let epaxos = apply_change(&three_voters(), Change::Switch { strategy: "epaxos".into() }).unwrap();
    assert_eq!(epaxos.first, None);
    let leader_transfer = Change::Lead { id: ReplicaId(1) };
    assert!(matches!(apply_change(&epaxos, leader_transfer.clone()), Err(ChangeError::NoLeader { .. })));
    assert_eq!(apply_change(&three_voters(), leader_transfer).unwrap().first, Some(ReplicaId(1)));
    let with_weights = apply_change(&three_voters(), Change::Weigh { id: ReplicaId(0), weight: 3 }).unwrap();
    let quorums = with_weights.quorums(&concur_decision::find("raft").unwrap());
    assert!(quorums.is_quorum(Phase::Accept, replica_set(&[0])), "a weight of three out of five is a quorum");
    assert!(!quorums.is_quorum(Phase::Accept, replica_set(&[1, 2])));
    assert!(matches!(apply_change(&with_weights, Change::Switch { strategy: "epaxos".into() }), Err(ChangeError::Weights { .. })));
}

#[test]
fn custom_quorum_sizes_are_checked_against_the_next_voters() {
    let with_custom_sizes = Configuration { counts: Some((2, 2, 3)), ..three_voters() };
    let rejected_voter_count = |change: Change| match apply_change(&with_custom_sizes, change) {
        Err(ChangeError::Sizes { voters, .. }) => voters,
        other => panic!("{other:?}"),
    };
    // A member whose promotion could never be valid is not added as a future voter.
    assert_eq!(rejected_voter_count(Change::Add { newcomer: newcomer("n4"), votes: true }), 4);
    let with_observer = apply_change(&with_custom_sizes, Change::Add { newcomer: newcomer("n4"), votes: false }).unwrap();
    let after_promotion = apply_change(&with_observer, Change::Promote { id: ReplicaId(3), incarnation: 7 });
    assert!(matches!(after_promotion, Err(ChangeError::Sizes { voters: 4, .. })), "{after_promotion:?}");
    // A replacement keeps the number of voters.
    let after_replacement = apply_change(&with_custom_sizes, Change::Replace { id: ReplicaId(1), newcomer: newcomer("n4") }).unwrap();
    assert_eq!(apply_change(&after_replacement, Change::Promote { id: ReplicaId(3), incarnation: 7 }).unwrap().voters().len(), 3);
    // A weight is also rejected, because fixed sizes would ignore it.
    assert_eq!(rejected_voter_count(Change::Weigh { id: ReplicaId(0), weight: 2 }), 3);
}

#[test]
fn custom_quorums_must_intersect_as_each_protocol_requires() {
    let are_sizes_valid = |strategy: &str, counts| {
        let strategy = concur_decision::find(strategy).unwrap();
        Configuration { counts: Some(counts), ..three_voters() }.check_strategy(&strategy).is_ok()
    };
    for strategy in ["raft", "zab"] {
        assert!(are_sizes_valid(strategy, (3, 1, 3)), "{strategy}");
        assert!(!are_sizes_valid(strategy, (1, 3, 3)), "{strategy}: two leaders could be elected at once");
    }
    for strategy in ["paxos", "multipaxos", "mencius", "fastpaxos"] {
        assert!(are_sizes_valid(strategy, (3, 1, 3)), "{strategy}");
        assert!(are_sizes_valid(strategy, (1, 3, 3)), "{strategy}: each proposer has its own ballots");
    }
    assert!(are_sizes_valid("epaxos", (2, 2, 2)));
    assert!(!are_sizes_valid("epaxos", (3, 2, 3)), "EPaxos supports only its default sizes");
}

#[test]
fn weights_and_regions_do_not_replace_a_protocols_own_quorums() {
    let quorums = |voters: ReplicaSet| {
        let count = voters.len();
        QuorumSystem { voters, rule: QuorumRule::Counts { prepare: count, accept: count, fast: count } }
    };
    let with_own_quorums = |name: &str| concur_decision::find(name).map(|strategy| Strategy { quorums, ..strategy });
    let mut configuration = Configuration { level: concur_peers::FEATURE_LEVEL, ..three_voters() };
    for member in &mut configuration.members {
        member.region = member.name.clone();
    }

    for change in [Change::Weigh { id: ReplicaId(0), weight: 2 }, Change::Quorums { counts: None, by_region: true }] {
        let error = configuration.next(&change, with_own_quorums).unwrap_err();
        assert!(error.to_string().contains("has its own quorums"), "{error}");

        let changed_by_earlier_release = apply_change(&configuration, change).unwrap();
        assert!(changed_by_earlier_release.next(&Change::Remove { id: ReplicaId(2) }, with_own_quorums).is_ok());
    }
}

#[test]
fn rejections_have_actionable_messages() {
    let current = three_voters();
    let single_voter =
        apply_change(&apply_change(&current, Change::Remove { id: ReplicaId(0) }).unwrap(), Change::Remove { id: ReplicaId(1) }).unwrap();
    let duplicate_address = Newcomer { peer: "h1:2380".into(), ..newcomer("n9") };
    let rejections: Vec<(Change, &Configuration, &str)> = vec![
        (Change::Remove { id: ReplicaId(9) }, &current, "there is no member r9; `concur members` lists the members"),
        (Change::Remove { id: ReplicaId(2) }, &single_voter, "n3 is the only voter"),
        (Change::Rebuild { id: ReplicaId(2) }, &single_voter, "n3 is the only voter"),
        (Change::Add { newcomer: newcomer("n2"), votes: true }, &current, "a member named n2 already exists"),
        (Change::Add { newcomer: duplicate_address, votes: true }, &current, "the peer address h1:2380 is already used by n2"),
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
    assert_eq!(three_voters().quorum_error(&raft, replica_set(&[0, 2, 9])), None);
    let error = three_voters().quorum_error(&raft, replica_set(&[2, 9])).unwrap();
    assert_eq!(error, ChangeError::NoQuorum { voters: "n1, n2, n3".into(), close: "n3".into() });
}

#[test]
fn corrupt_configuration_fails_to_decode() {
    let bytes = three_voters().to_bytes();
    assert!((0..bytes.len()).all(|n| Configuration::from_bytes(&bytes.slice(..n)).is_err()));
    let mut invalid_configuration = three_voters();
    invalid_configuration.members[1].id = ReplicaId(0);
    assert!(Configuration::from_bytes(&invalid_configuration.to_bytes()).is_err());
    invalid_configuration = three_voters();
    invalid_configuration.members[0].name = "x".repeat(2000);
    assert!(Configuration::from_bytes(&invalid_configuration.to_bytes()).is_err());
}

/// The configuration of [`three_voters`] in epoch 3, as stored by a release that supports only feature level 1.
const STORED_AT_LEVEL_1: &str = "0304726166740300026e310001640768303a32333830000001026e320001650768313a32333830000002026e33000166\
     0768323a3233383000000001028780808080808080400201000000";

#[test]
fn level_1_configuration_round_trips_unchanged() {
    let byte = |i: usize| u8::from_str_radix(&STORED_AT_LEVEL_1[i..i + 2], 16).unwrap();
    let stored_bytes: Vec<u8> = (0..STORED_AT_LEVEL_1.len()).step_by(2).map(byte).collect();
    let decoded_configuration = Configuration::from_bytes(&stored_bytes.clone().into()).unwrap();
    let expected = Configuration { epoch: Epoch(3), first: Some(ReplicaId(2)), term_base: 7, level: 1, ..three_voters() };
    assert_eq!(decoded_configuration, expected);
    assert_eq!(decoded_configuration.to_bytes(), stored_bytes);
    // Later configurations stay readable by level 1 releases until the level is raised.
    let with_leader = apply_change(&decoded_configuration, Change::Lead { id: ReplicaId(1) }).unwrap();
    assert_eq!((with_leader.asked, with_leader.chosen, with_leader.to_bytes().len()), (Epoch(0), false, stored_bytes.len()));
    // Raising the level preserves the fact that an operator requested changes.
    let at_level_2 = apply_change(&with_leader, Change::Raise { level: 2 }).unwrap();
    assert_eq!((at_level_2.asked, at_level_2.chosen), (with_leader.epoch, false));
    assert!(!at_level_2.is_initial(&three_voters()));
    assert_eq!(Configuration::from_bytes(&at_level_2.to_bytes()), Ok(at_level_2));
}

#[test]
fn kind_survives_encoding_and_changes() {
    let tree = Configuration { kind: "tree".into(), allowed_regions: Some(vec![String::new()]), ..three_voters() };
    assert_eq!(Configuration::from_bytes(&tree.to_bytes()).as_ref(), Ok(&tree));
    assert_eq!(apply_change(&tree, Change::Lead { id: ReplicaId(1) }).unwrap().kind, "tree");
    // Clients of earlier releases can still decode it.
    assert_eq!(tree.for_clients().to_bytes(), three_voters().for_clients().to_bytes());
}

/// Nine voters in the regions `a`, `b` and `c`.
fn three_regions() -> Configuration {
    let mut configuration = Configuration::of_voters(Epoch(0), "raft", ReplicaSet::first(9));
    for member in &mut configuration.members {
        member.region = ["a", "b", "c"][usize::from(member.id.0 / 3)].into();
    }
    apply_change(&configuration, Change::Quorums { counts: None, by_region: true }).unwrap()
}

#[test]
fn quorums_by_region_survive_encoding_and_changes() {
    let configuration = three_regions();
    assert_eq!(Configuration::from_bytes(&configuration.to_bytes()).as_ref(), Ok(&configuration));
    let switched = apply_change(&configuration, Change::Switch { strategy: "multipaxos".into() }).unwrap();
    let quorums = switched.quorums(&concur_decision::find("multipaxos").unwrap());
    assert!(
        quorums.is_quorum(Phase::Accept, replica_set(&[0, 1, 3, 4])) && !quorums.is_quorum(Phase::Accept, replica_set(&[0, 1, 2, 3, 6]))
    );
    let replaced = apply_change(&configuration, Change::Replace { id: ReplicaId(4), newcomer: newcomer("n10") }).unwrap();
    assert_eq!(replaced.member_by_name("n10").unwrap().region, "b");
    // A member's own file must not redefine the quorums.
    let without_regions = Configuration::of_voters(Epoch(0), "raft", ReplicaSet::first(9));
    assert_eq!(configuration.clone().with_addresses_of(&without_regions), configuration);
}

#[test]
fn quorums_by_region_reject_changes_that_they_cannot_count() {
    for (change, reason) in [
        (Change::Add { newcomer: newcomer("n10"), votes: true }, "n10 has no region"),
        (Change::Weigh { id: ReplicaId(0), weight: 2 }, "weights differ"),
        (Change::Switch { strategy: "epaxos".into() }, "need a strategy with a leader"),
    ] {
        let error = apply_change(&three_regions(), change).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn prepare_quorums_must_intersect_only_where_ballots_have_no_owner() {
    let accepts = |strategy: &str, counts| {
        let configuration = Configuration::of_voters(Epoch(0), strategy, ReplicaSet::first(6));
        apply_change(&configuration, Change::Quorums { counts: Some(counts), by_region: false }).is_ok()
    };
    assert!(["multipaxos", "paxos", "mencius", "fastpaxos"].iter().all(|strategy| accepts(strategy, (3, 4, 5))));
    assert!(!accepts("raft", (3, 4, 5)) && !accepts("epaxos", (3, 4, 5)));
    assert!(!accepts("multipaxos", (3, 3, 5)), "the phases must intersect");
    assert!(!accepts("fastpaxos", (2, 5, 5)), "a prepare quorum must meet any two fast quorums");
}

#[test]
fn new_strategies_and_quorums_wait_for_the_feature_level() {
    let mixed = Configuration { level: 3, ..three_voters() };
    let any_name = |_: &str| concur_decision::find("raft");
    for change in [Change::Switch { strategy: "newer".into() }, Change::Quorums { counts: Some((3, 1, 3)), by_region: false }] {
        assert!(mixed.next(&change, any_name).unwrap_err().to_string().contains("upgrade every member"), "{change}");
        assert!(three_voters().next(&change, any_name).is_ok(), "{change}");
    }
    assert!(apply_change(&mixed, Change::Switch { strategy: "epaxos".into() }).is_ok());
}

#[test]
fn direct_votes_need_their_feature_level_and_a_leader_and_keep_the_quorum_sizes() {
    let switch = |from: &Configuration, name: &str| apply_change(from, Change::Switch { strategy: name.into() });
    let plain = Configuration { counts: Some((3, 1, 3)), ..three_voters() };

    let direct = switch(&plain, "raft-direct").unwrap();
    assert_eq!(switch(&direct, "raft").unwrap().counts, plain.counts);
    assert_eq!(switch(&direct, "zab-direct").unwrap().counts, None);

    assert!(matches!(switch(&plain, "epaxos-direct"), Err(ChangeError::NoStrategy { .. })));
    assert!(switch(&Configuration { level: 5, ..plain }, "raft-direct").unwrap_err().to_string().contains("feature level 6"));
}

#[test]
fn change_adds_no_member_outside_the_allowed_regions() {
    let restricted = apply_change(&three_voters(), Change::AllowRegions { regions: Some(vec!["fra".into(), "par".into()]) }).unwrap();
    let in_region = |region: &str| Newcomer { region: region.into(), ..newcomer("n4") };
    let additions = |region| {
        [
            Change::Add { newcomer: in_region(region), votes: true },
            Change::Add { newcomer: in_region(region), votes: false },
            Change::Replace { id: ReplicaId(0), newcomer: in_region(region) },
        ]
    };
    for (region, location) in [("nyc", "n4, which is in the region nyc"), ("", "n4, which has no region")] {
        for change in additions(region) {
            let message = apply_change(&restricted, change).unwrap_err().to_string();
            assert!([location, "jurisdiction", "fra, par"].iter().all(|part| message.contains(part)), "{message}");
        }
    }
    // All three voters are outside the rule.
    for change in additions("par").into_iter().chain([Change::Remove { id: ReplicaId(0) }, Change::Rebuild { id: ReplicaId(0) }]) {
        apply_change(&restricted, change).unwrap();
    }
}

#[test]
fn recorded_or_lifted_rule_overrides_the_file() {
    let (file_rule, recorded_rule) = (["fra".to_owned()], ["nyc".to_owned()]);
    let after =
        |regions| Configuration::from_bytes(&apply_change(&three_voters(), Change::AllowRegions { regions }).unwrap().to_bytes()).unwrap();
    assert_eq!(three_voters().effective_regions(Some(&file_rule)), Some(&file_rule[..]));
    assert_eq!(after(None).effective_regions(Some(&file_rule)), None);
    let restricted = after(Some(recorded_rule.to_vec()));
    assert_eq!(restricted.effective_regions(Some(&file_rule)), Some(&recorded_rule[..]));

    let mut relabelled = three_voters();
    relabelled.members[0].region = "nyc".into();
    assert_eq!(restricted.clone().with_addresses_of(&relabelled), restricted);
    assert!(restricted.into_automatic(&three_voters()).is_initial(&three_voters()));
}
