//! Tests that the pages of a list and the confirmations of a cache are exact, and do not visit their whole range.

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

fn descending(list: RangeQuery) -> RangeQuery {
    RangeQuery { sort_order: SortOrder::Descend, ..list }
}

/// The query with which a cache confirms that it has every change up to `revision`.
fn confirmation(start: &str, end: &str, revision: Revision) -> RangeQuery {
    let newest_key = RangeQuery { limit: 1, keys_only: true, sort_target: SortTarget::Mod, ..descending(range(start, end)) };
    RangeQuery { min_mod_revision: revision.next(), ..newest_key }
}

fn work_of(store: &mut TestStore, query: RangeQuery) -> std::time::Duration {
    store.0.take_work_estimate();
    store.0.query(&Query::Range(query).to_bytes());
    store.0.take_work_estimate()
}

#[test]
fn descending_pages_match_a_full_scan_under_writes() {
    for seed in 0..3 {
        let mut store = fill(if seed == 2 { TestStore::per_key() } else { TestStore::new() });
        let mut rng = Rng::new(seed);
        let mut list = descending(random_list(&mut rng, &store.0));
        for step in 0..200 {
            let page = store.0.range(&list);
            let expected = store.0.range(&RangeQuery { limit: 0, sort_order: SortOrder::None, ..list.clone() }).map(|all| {
                let kvs: Vec<_> = all.kvs.iter().rev().take(list.limit as usize).cloned().collect();
                RangeAnswer { more: kvs.len() < all.kvs.len(), kvs, ..all }
            });
            assert_eq!(page, expected, "seed {seed}, step {step}");

            for _ in 0..rng.below(4) {
                store.run(random_write(&mut rng, &store.0, &list));
            }
            match page {
                Ok(page) if page.more => list.range_end = page.kvs[page.kvs.len() - 1].key.clone(),
                _ => list = descending(random_list(&mut rng, &store.0)),
            }
        }
    }
}

#[test]
fn further_descending_pages_continue_the_first_count() {
    let mut store = fill(TestStore::new());
    let page_before = |end: u64| descending(RangeQuery { limit: 10, ..range("k", &key(end)) });

    let first_work = work_of(&mut store, page_before(KEY_COUNT));
    for passed_count in [10, 20, 30] {
        let work = work_of(&mut store, page_before(KEY_COUNT - passed_count));
        assert!(work < first_work / 100, "{first_work:?}, then {work:?}");
    }
}

#[test]
fn confirmation_matches_a_full_scan_under_writes() {
    let mut store = fill(TestStore::new());
    let mut rng = Rng::new(1);
    let cached = range(&key(500), &key(3500));
    for step in 0..300 {
        let cached_revision = Revision(store.0.revision().0 - rng.below(6) as i64);
        for _ in 0..rng.below(3) {
            store.run(random_write(&mut rng, &store.0, &cached));
        }

        let all = store.0.range(&RangeQuery { keys_only: true, ..cached.clone() }).unwrap();
        let newest_revision = all.kvs.iter().map(|found| found.mod_revision).max().filter(|&newest| newest > cached_revision);
        let answer = store.0.range(&confirmation(&key(500), &key(3500), cached_revision)).unwrap();
        assert_eq!(answer.count, all.count, "step {step}");
        assert_eq!(answer.kvs.first().map(|found| found.mod_revision), newest_revision, "step {step}");
    }
}

#[test]
fn confirmation_in_a_transaction_sees_its_earlier_write() {
    let mut store = fill(TestStore::new());
    let read = Op::Range(confirmation("k", "l", store.0.revision()));
    let reply = store.run(Command::Txn(Txn { success: vec![Op::Put(put(&key(7), "new")), read], ..Txn::default() }));

    let Reply::Txn(TxnReply { replies, .. }) = reply else { panic!("{reply:?}") };
    let OpReply::Range(answer) = &replies[1] else { panic!("{replies:?}") };
    assert_eq!(answer.kvs[0].key, key(7));
}

#[test]
fn further_confirmations_visit_only_the_changes_since_the_last() {
    let mut store = fill(TestStore::new());
    let revision = store.0.revision();
    let first_work = work_of(&mut store, confirmation("k", "l", revision));
    for changed_key in ["elsewhere", "k00007", "k99999"] {
        let cached_revision = store.0.revision();
        store.set(changed_key, "v");
        let work = work_of(&mut store, confirmation("k", "l", cached_revision));
        assert!(work < first_work / 1000, "{first_work:?}, then {work:?}");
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
