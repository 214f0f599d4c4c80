//! Tests that the pages of a list have exact counts, and do not recount the remaining keys.

use crate::support::*;
use concur_base::{Rng, StateMachine, Wire};
use concur_kv::*;

const KEY_COUNT: u64 = 4000;

fn key(number: u64) -> String {
    format!("k{number:05}")
}

fn fill(mut store: TestStore) -> TestStore {
    for number in 0..KEY_COUNT {
        store.set(&key(number), "v");
    }
    store
}

fn random_write(rng: &mut Rng, kv: &Kv, list: &RangeQuery) -> Command {
    let number = rng.below(KEY_COUNT + 500);
    // Half of the writes are at a bound of the list.
    let written_key = [&list.key, &list.range_end].get(rng.below(4) as usize).map_or(bytes(&key(number)), |&bound| bound.clone());
    match rng.below(200) {
        0 => Command::Compact { revision: Revision(kv.revision().0 - rng.below(100) as i64) },
        1 => Command::Erase { key: written_key, range_end: bytes("") },
        2 => Command::Forget,
        3..20 => Command::DeleteRange(delete(&key(number), &key(number + 20))),
        20..90 => Command::DeleteRange(DeleteRange { key: written_key, ..delete("", "") }),
        _ => Command::Put(Put { key: written_key, ..put("", "w") }),
    }
}

fn random_list(rng: &mut Rng, kv: &Kv) -> RangeQuery {
    let start = if rng.chance(500_000) { "\0".into() } else { key(rng.below(KEY_COUNT)) };
    let end = ["\0", "l", "k03000"][rng.below(3) as usize];
    let revision = if rng.chance(500_000) { kv.revision() } else { Revision::CURRENT };
    RangeQuery { revision, limit: 1 + rng.below(300) as i64, keys_only: true, ..range(&start, end) }
}

#[test]
fn counts_of_interleaved_lists_match_a_full_scan_under_writes() {
    for seed in 0..6 {
        let (mut store, mut rng) = (fill(if seed % 3 == 2 { TestStore::per_key() } else { TestStore::new() }), Rng::new(seed));
        let mut lists: Vec<_> = (0..4).map(|_| random_list(&mut rng, &store.0)).collect();
        for step in 0..300 {
            let list = &mut lists[rng.below(4) as usize];
            let page = store.0.range(list);
            let expected_count = store.0.range(&RangeQuery { limit: 0, ..list.clone() }).map(|answer| answer.kvs.len() as u64);
            assert_eq!(page.clone().map(|page| page.count), expected_count, "seed {seed}, step {step}");
            for _ in 0..rng.below(4) {
                store.run(random_write(&mut rng, &store.0, list));
            }
            match page {
                Ok(_) if rng.chance(100_000) => {}
                Ok(page) if page.more => list.key = [&page.kvs[page.kvs.len() - 1].key[..], &[0]].concat().into(),
                _ => *list = random_list(&mut rng, &store.0),
            }
        }
    }
}

#[test]
fn further_pages_continue_the_first_count() {
    for is_at_first_revision in [false, true] {
        let mut store = fill(TestStore::new());
        let revision = if is_at_first_revision { store.0.revision() } else { Revision::CURRENT };
        let [first_work, further_work @ ..] = [0, 10, 20, 30].map(|start| {
            store.set(&key(KEY_COUNT + start), "v");
            store.0.take_work_estimate();
            store.0.query(&Query::Range(RangeQuery { revision, limit: 10, ..range(&key(start), "l") }).to_bytes());
            store.0.take_work_estimate()
        });
        assert!(further_work.iter().all(|&work| work < first_work / 100), "{first_work:?}, then {further_work:?}");
    }
}

#[test]
fn size_scan_resumes_within_the_versions_of_a_key() {
    let mut store = fill(TestStore::new());
    for _ in 0..5000 {
        store.set(&key(7), "again");
    }

    let (mut rest, mut slice_count, mut live_count, mut total_bytes) = (Some(usage::SizeScan::new(b"k")), 0, 0, 0);
    while let Some(scan) = rest {
        slice_count += 1;
        rest = scan.advance(&store.0, |_, size_bytes, is_live| {
            live_count += u64::from(is_live);
            total_bytes += size_bytes;
        });
    }
    assert_eq!((slice_count, live_count, total_bytes), (3, KEY_COUNT, store.0.used_bytes()));
}
