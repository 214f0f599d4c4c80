//! The limits of a part at each feature level.

use super::*;

fn puts(count: usize, value_bytes: usize) -> Txn {
    txn_of((0..count).map(|number| Op::Put(put(&format!("{number:04}"), &"v".repeat(value_bytes)))).collect())
}

#[test]
fn large_part_is_limited_by_its_bytes_and_ranges() {
    let ranges = |count| txn_of(vec![Op::Range(range("a", "b")); count]);
    let with_condition = |part| Txn { compare: vec![compare("k", Relation::Equal, Target::Version(0))], ..part };
    let table = [
        (puts(4096, 380), true),
        (puts(4096, 381), false),
        (puts(4097, 0), false),
        (with_condition(puts(4096, 0)), false),
        (puts(128, 13_000), true),
        (puts(129, 13_000), false),
        (ranges(256), true),
        (ranges(257), false),
    ];
    for (row, (part, fits)) in table.into_iter().enumerate() {
        match ScopedStore::new(PARTICIPANT).prepare(1, part) {
            CrossReply::Prepared { .. } => assert!(fits, "row {row} is prepared"),
            reply => assert!(!fits && reply == refused(CrossError::PartTooLarge), "row {row}: {reply:?}"),
        }
    }
}

#[test]
fn logged_command_of_an_earlier_level_keeps_its_limit() {
    let prepare = |count| Prepare { id: ID, age: AGE, part: puts(count, 0) };
    let encode = |command: &CrossCommand, level| command.encode_at_level(&Account::Node, PARTICIPANT, level);
    assert!(!prepare(128).needs_large_part_level() && prepare(129).needs_large_part_level());
    assert_eq!(encode(&prepare(128), LARGE_PART_LEVEL), encode(&prepare(128), SNAPSHOT_LEVEL));

    let large = encode(&prepare(129), LARGE_PART_LEVEL);
    for released_header in [&[1, 17][..], &[1, 17, 0xff]] {
        let logged = Bytes::from([released_header, &large[3..]].concat());
        let ApplyStep::Done { client_reply, .. } = ScopedStore::new(PARTICIPANT).apply(&logged) else { panic!("the command waits") };
        assert_eq!(CrossReply::decode(&client_reply), refused(KvError::TooManyOps));
    }
}

#[test]
fn command_of_an_earlier_level_has_no_ttls() {
    let mut guard = Guard::default();
    guard.ttls.insert(0, 60);
    let command = PrepareGuarded { id: ID, age: AGE, part: write("k"), guard };
    let encoded = command.encode(&Account::Node, PARTICIPANT);

    assert!(command.needs_large_part_level());
    assert_eq!(CrossCommand::decode(&encoded), Some((Account::Node, PARTICIPANT, command)));
    assert_eq!(CrossCommand::decode(&[&[1, 17, 0xff], &encoded[3..]].concat().into()), None);
}
