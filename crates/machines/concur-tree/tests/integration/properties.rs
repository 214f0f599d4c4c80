//! Seeded random commands, against properties that must hold after each.

use crate::harness::*;
use concur_base::Rng;
use std::collections::BTreeMap;

const PATHS: [&str; 14] = [
    "/",
    "/a",
    "/a b",
    "/a/b",
    "/a/b/c",
    "/a/s-",
    "/a/s-0000000001",
    "/b",
    "/b/h~",
    "//a",
    "",
    "/zookeeper/quota/a",
    "/zookeeper/quota/a/zookeeper_limits",
    "/zookeeper/quota/a/zookeeper_stats",
];

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

fn random_write(rng: &mut Rng) -> Write {
    let (path, version) = (pick(rng, &PATHS), pick(rng, &[-1, -1, -1, 0, 1]));
    let acl = [Acl::open(), vec![entry("ip", pick(rng, &["10.0.0.1", "10.0.0.2"]), Permissions::READ); rng.below(2) as usize]].concat();
    let kinds = [NodeKind::Persistent, NodeKind::Persistent, NodeKind::Ephemeral, NodeKind::Container, NodeKind::Ttl { ttl_ms: 300 }];
    match rng.below(8) {
        0..3 => create_with(path, pick(rng, &kinds), acl),
        3 | 4 => Write::Delete { path: path.into(), version },
        5 => set(path, pick(rng, &["", "abc", "xyz", "count=1,bytes=2=;byteHardLimit=7"])),
        6 => Write::SetAcl { path: path.into(), acl, version },
        _ => Write::Check { path: path.into(), version },
    }
}

/// `numbers` has the next number of each connection.
fn random_command(rng: &mut Rng, tree: &Tree, numbers: &mut BTreeMap<(SessionId, Generation), u64>) -> Command {
    let sessions: Vec<_> = tree.sessions().map(|(id, info)| (id, info.generation)).collect();
    if sessions.is_empty() || rng.below(40) == 0 {
        return Command::OpenSession { password_hash: "hash".into(), timeout_ms: 500 };
    }
    let connection = pick(rng, &sessions);
    let operation = match rng.below(100) {
        0 => return Command::RecordHistory(rng.below(20) / 19),
        1 => return Command::PublishEnsemble { epoch: rng.below(9), text: rng.below(3).to_string() },
        2..5 => return resume(connection.0, "hash"),
        5..8 => return Command::RenewSessions(sessions),
        8 => Operation::CloseSession,
        9..15 => Operation::Read(Read::GetChildren { path: pick(rng, &PATHS).into() }),
        15..50 => Operation::Multi((0..rng.below(4)).map(|_| random_write(rng)).collect()),
        _ => Operation::Write(random_write(rng)),
    };
    let number = numbers.entry(connection).or_default();
    *number += 1;
    in_session(connection.0, connection.1.0, *number - 1, operation)
}

fn node_entries(tree: &Tree) -> Vec<(Bytes, Bytes)> {
    tree.image().filter(|(key, _)| key[0] == 2).collect()
}

fn settings() -> Settings {
    Settings { enforces_quotas: true, allows_ttl_nodes: true, container_interval_ms: 700, quota_bytes: 900, ..Settings::default() }
}

#[test]
fn replica_that_restarts_from_its_changes_stays_equal() {
    for seed in 0..20 {
        let (mut rng, mut numbers, mut stored) = (Rng::new(seed), BTreeMap::new(), BTreeMap::new());
        let (mut tree, mut replica) = (tree_with(settings()), tree_with(settings()));
        for step in 0..400 {
            let (command, before) = (random_command(&mut rng, &tree, &mut numbers), node_entries(&tree));
            assert_eq!(Command::from_bytes(&command.to_bytes()).as_ref(), Ok(&command));
            replica.apply_unanswered(&command.to_bytes(), &ApplyContext { time_ms: TIME_MS });
            if error_of(apply(&mut tree, command)).is_some() {
                assert_eq!(node_entries(&tree), before, "seed {seed}, step {step}");
            }
            if rng.below(8) == 0 {
                tree.elapse(200);
                replica.elapse(200);
            }
            if rng.below(5) == 0 {
                for change in replica.changes() {
                    match change.value {
                        Some(value) => stored.insert(change.key, value),
                        None => stored.remove(&change.key),
                    };
                }
                assert!(tree.image().eq(stored.clone()), "seed {seed}, step {step}");
                if rng.below(3) == 0 {
                    replica = load(stored.clone()).unwrap();
                }
            }
            let count = Read::CountDescendants { path: "/".into() };
            assert_eq!(tree.read(&count, &[], None), Outcome::Count(tree.statistics().node_count - 1), "seed {seed}, step {step}");
            let summary = |tree: &Tree| (tree.digest(), tree.statistics(), tree.awaits_time());
            assert_eq!(summary(&tree), summary(&replica), "seed {seed}, step {step}");
        }
    }
}

/// Without subtree quotas, which a multi checks against the state before it.
#[test]
fn multi_fails_where_its_writes_would_fail_one_by_one() {
    let (mut rng, mut tree, mut succeeded) = (Rng::new(1), tree_with(Settings { enforces_quotas: false, ..settings() }), 0);
    for step in 0..3000 {
        let mut write_below_root =
            || std::iter::repeat_with(|| random_write(&mut rng)).find(|it| !format!("{it:?}").contains("/zookeeper"));
        let writes: Vec<_> = (0..1 + step % 3).filter_map(|_| write_below_root()).collect();
        let mut copy = load(tree.image()).unwrap();
        let expected = (0..).zip(&writes).find_map(|(index, next)| Some((index, error_of(write(&mut copy, next.clone()))?)));
        match (multi(&mut tree, writes), expected) {
            (Outcome::Multi(_), None) => {
                assert_eq!(tree.statistics(), copy.statistics(), "step {step}");
                succeeded += 1;
            }
            (Outcome::MultiFailed { index, error }, _) => assert_eq!(Some((index, error)), expected, "step {step}"),
            other => panic!("step {step}: {other:?}"),
        }
    }
    assert!(succeeded > 100, "{succeeded}");
}

#[test]
fn damaged_commands_never_panic_and_malformed_ones_change_nothing() {
    let (mut rng, mut numbers, mut tree) = (Rng::new(2), BTreeMap::new(), tree_with(settings()));
    for _ in 0..3000 {
        let mut bytes = random_command(&mut rng, &tree, &mut numbers).to_bytes().to_vec();
        let position = rng.below(bytes.len() as u64) as usize;
        bytes[position] = pick(&mut rng, &[0, 1, 2, b'/', 0x7f, 0xff]);
        let (bytes, digest) = (Bytes::from(bytes), tree.digest());
        tree.apply(&bytes, &ApplyContext { time_ms: TIME_MS });
        assert!(Command::from_bytes(&bytes).is_ok() || tree.digest() == digest);
        tree.elapse(50);
    }
    assert_eq!(load(tree.image()).unwrap().digest(), tree.digest());
}
