//! Tests of auto-compaction in virtual time, with three replicas, leader changes and clock skew.

mod history;

use concur_kv::{AutoCompaction, Command, Config, Kv, Put, RangeQuery, Retention, Revision};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

struct Node {
    kv: Kv,
    auto_compaction: AutoCompaction,
    next_sample_ms: u64,
    /// How far the node's clock is ahead.
    clock_skew_ms: u64,
}

/// Simulates one write per minute, and checks the stores after each.
fn simulate_writes(retention: Retention, hours: u64, check: impl Fn(&[Node], &[u64], u64)) {
    let node = |clock_skew_ms| Node {
        kv: Kv::new(Config::default()),
        auto_compaction: AutoCompaction::new(retention),
        next_sample_ms: 0,
        clock_skew_ms,
    };
    let mut nodes = [node(0), node(20_000), node(45_000)];
    // When each revision was written.
    let mut written_ms = vec![0, 0];
    for minute in 0..hours * 60 {
        let now_ms = minute * MINUTE_MS;
        let mut commands = vec![Command::Put(Put { key: format!("{}", minute % 7).into(), ..Put::default() })];
        written_ms.push(now_ms);
        let leader = (minute / 50 % 3) as usize;
        for (i, node) in nodes.iter_mut().enumerate() {
            // As in the server: every node samples, and only the leader proposes.
            let local_ms = now_ms + node.clock_skew_ms;
            let Some(interval_ms) = node.auto_compaction.interval_ms().filter(|_| local_ms >= node.next_sample_ms) else { continue };
            node.next_sample_ms = local_ms + interval_ms;
            let target = node.auto_compaction.sample(local_ms, node.kv.revision());
            commands.extend(target.filter(|_| i == leader).map(|revision| Command::Compact { revision }));
        }
        for node in &mut nodes {
            commands.iter().for_each(|command| drop(node.kv.execute(command, now_ms)));
        }
        check(&nodes, &written_ms, now_ms);
    }
    assert!(nodes[0].kv.compacted() > Revision(1), "the history was compacted");
}

/// Whether a revision is readable on all nodes.
fn is_readable(nodes: &[Node], revision: i64) -> bool {
    let full_range = RangeQuery { key: "\0".into(), range_end: "\0".into(), revision: Revision(revision), ..RangeQuery::default() };
    nodes.iter().all(|node| node.kv.range(&full_range).is_ok())
}

#[test]
fn retention_keeps_the_period_across_leaders() {
    for keep_ms in [10 * MINUTE_MS, HOUR_MS, 5 * HOUR_MS] {
        simulate_writes(Retention::Period { keep_ms }, 24, |nodes, written_ms, now_ms| {
            let oldest_required = written_ms.iter().rposition(|&at_ms| at_ms + keep_ms < now_ms).map_or(1, |index| index as i64 + 1);
            assert!(
                is_readable(nodes, oldest_required.min(nodes[0].kv.revision().0)),
                "revision {oldest_required} is not readable at {now_ms} ms"
            );
            // A new leader uses its own samples, so history may be kept for one more interval plus a leader change.
            let age_max_ms = 3 * keep_ms.min(HOUR_MS) + keep_ms + 100 * MINUTE_MS;
            let expired_revision = written_ms.iter().rposition(|&at_ms| at_ms + age_max_ms < now_ms);
            assert!(
                expired_revision.is_none_or(|expired_revision| expired_revision < 2 || !is_readable(nodes, expired_revision as i64)),
                "revision {expired_revision:?} is still readable at {now_ms} ms"
            );
            assert!(nodes.iter().all(|node| node.kv.digest() == nodes[0].kv.digest()));
        });
    }
}

#[test]
fn retention_keeps_the_revisions_across_leaders() {
    let keep = 100;
    simulate_writes(Retention::Revisions { keep }, 12, |nodes, _, now_ms| {
        let revision = nodes[0].kv.revision().0;
        assert!(is_readable(nodes, (revision - keep + 1).max(1)), "a retained revision is not readable at {now_ms} ms");
        assert!(
            nodes[0].kv.compacted().0 >= revision - keep - 60 || revision < keep + 60,
            "compacted to {} of {revision}",
            nodes[0].kv.compacted()
        );
    });
}
