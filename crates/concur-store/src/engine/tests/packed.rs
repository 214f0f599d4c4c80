//! Tests of format 2: blocks, migration from format 1, and reads before the file is verified.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use concur_core::{Corrupt, Rng};

use super::*;

type Model = BTreeMap<Bytes, Bytes>;

pub(super) fn open(path: &Path) -> RedbEngine {
    let mut engine = RedbEngine::open(path, CACHE_BYTES).expect("opens");
    engine.pack().expect("packs");
    engine
}

fn key(number: u64) -> Bytes {
    if number == 0 { Bytes::new() } else { format!("{number:06}").repeat(if number.is_multiple_of(499) { 900 } else { 1 }).into() }
}

/// Appends `count` keys, and overwrites or removes some existing ones, singly and in runs.
fn apply_random_changes(engine: &mut RedbEngine, model: &mut Model, rng: &mut Rng, first: u64, count: u64) {
    let mut batch = WriteBatch::new();
    for number in first..first + count {
        let bytes_max = if rng.chance(5_000) { 80_000 } else { 600 };
        let value = Bytes::from(rng.next_u64().to_le_bytes().repeat(rng.below(bytes_max / 8) as usize));
        batch.push((key(number), Some(value.clone())));
        let other = number - rng.below(number + 1);
        match rng.below(400) {
            0 => batch.extend((other..other + 150).map(|number| (key(number), None))),
            1..8 => batch.push((key(other), None)),
            8..12 => batch.push((key(other), Some(value))),
            _ => {}
        }
    }
    for (key, value) in &batch {
        match value {
            Some(value) => model.insert(key.clone(), value.clone()),
            None => model.remove(key),
        };
    }
    engine.apply(&[GroupWrite { group: G, batch, mark: bytes("m") }], true).expect("applies");
}

/// Returns the stored state's error, if any, and panics if it returns data that differs from the model.
fn compare_with_model(stored: &dyn StoredState, model: &Model, from: &Bytes) -> Result<(), Corrupt> {
    let (mut keys, mut entries) = (Vec::new(), Vec::new());
    stored.scan_keys(from, &mut |key| {
        keys.push(key.to_vec());
        true
    })?;
    assert!(keys.iter().eq(model.range(from.clone()..).map(|(key, _)| key)));
    assert_eq!(stored.get(from)?.as_ref(), model.get(from));
    let scanned = stored.scan(from, &mut |key, value| {
        entries.push(model.get(key).is_some_and(|expected| expected == value));
        true
    });
    assert!(entries.iter().all(|is_correct| *is_correct) && (scanned.is_err() || entries.len() == keys.len()));
    scanned
}

#[test]
fn map_matches_model_before_during_and_after_packing() {
    let scratch = tempfile::tempdir().unwrap();
    let (mut path, mut model, mut rng) = (scratch.path().join("state.redb"), Model::new(), Rng::new(1));
    let mut engine = RedbEngine::open(&path, CACHE_BYTES).expect("opens");
    apply_random_changes(&mut engine, &mut model, &mut rng, 0, 12_000);
    let mut packed = Vec::new();
    for round in 0..24 {
        apply_random_changes(&mut engine, &mut model, &mut rng, 12_000 + round * 200, 200);
        if round % 3 == 2 {
            let crashed = scratch.path().join(format!("{round}.redb"));
            fs::copy(std::mem::replace(&mut path, crashed), &path).expect("copies");
            engine = RedbEngine::open_lazily(&path, CACHE_BYTES, 0).expect("opens");
        }
        compare_with_model(&engine.stored_state(G, 0).expect("reads"), &model, &key(rng.below(17_000))).expect("reads");
        engine.verify().expect("verifies");
        match round {
            20 => engine.rewrite(u64::MAX).expect("rewrites"),
            _ if round % 2 == 1 => engine.pack().expect("packs"),
            _ => {}
        }
        let view = engine.reader().view(G).expect("views").expect("the state exists");
        assert!(view.entries().expect("reads").eq(model.clone().into_iter().map(Ok)), "round {round}");
        packed.push(engine.reader().is_packed());
    }
    assert!(packed.is_sorted() && !packed[6] && packed[18], "{packed:?}");
}

#[test]
fn snapshot_parts_match_model_in_any_order() {
    for seed in 0..6 {
        let scratch = tempfile::tempdir().unwrap();
        let (path, mut model, mut rng) = (scratch.path().join("state.redb"), Model::new(), Rng::new(seed));
        let (mut engine, mut first) = (RedbEngine::open(&path, CACHE_BYTES).expect("opens"), 1);
        let pack_mode = seed % 3;
        if pack_mode == 0 {
            engine.pack().expect("packs");
        }
        engine.begin_install(G).expect("begins");
        for round in 0..40 {
            let (count, bytes_max) = (rng.below(4) * rng.below(50), [2, 600, 5_000][round % 3]);
            let value = |rng: &mut Rng| Bytes::from(vec![rng.next_u64() as u8; rng.below(bytes_max) as usize]);
            let mut part: Vec<_> = (first..first + count).map(|number| (key(number), value(&mut rng))).collect();
            match rng.below(10) {
                0 => part.reverse(),
                1 => part.insert(0, (key(first - 1), bytes("again"))),
                2 => part.push((key(first + count - 1), bytes("twice"))),
                _ => {}
            }
            first += count;
            model.extend(part.clone());
            engine.install_encoded(G, &part.into_iter().collect()).expect("installs");
            match round {
                10..14 if pack_mode == 1 => engine.pack().expect("packs"),
                20 => engine.install(G, &vec![(model.pop_last().expect("there are entries").0, None)]).expect("installs"),
                30 => engine.rewrite(u64::MAX).expect("rewrites"),
                _ => {}
            }
        }
        engine.finish_install(G, &bytes("m")).expect("finishes");
        drop(engine);
        let engine = RedbEngine::open_lazily(&path, CACHE_BYTES, 0).expect("opens");
        assert_eq!(engine.reader().is_verified(), pack_mode == 2, "the head checksums are consistent");
        compare_with_model(&engine.stored_state(G, 0).expect("reads"), &model, &key(0)).expect("reads");
    }
}

#[test]
fn index_belongs_to_one_generation_and_is_hidden_from_views() {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("state.redb");
    let indexed =
        |engine: &RedbEngine| engine.stored_state(G, 0).expect("reads").index().expect("the index exists").get(b"i").expect("reads");
    let mut engine = open(&path);
    engine.apply(&[write(G, &[("a", Some("1"))], "m1")], false).expect("applies");
    engine.write_index(G, &make_batch(&[("i", Some("2"))])).expect("writes");
    engine.rewrite(u64::MAX).expect("rewrites");
    drop(engine);
    let mut engine = open(&path);
    assert_eq!((indexed(&engine), format_state(&*engine.reader(), G)), (Some(bytes("2")), "m1: a=1".into()));
    engine.begin_install(G).expect("begins");
    engine.finish_install(G, &bytes("m2")).expect("finishes");
    assert_eq!(indexed(&engine), None);
}

#[test]
fn file_is_not_written_before_it_is_verified() {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("state.redb");
    open(&path).apply(&[write(G, &[("a", Some("1"))], "m1")], true).expect("applies");
    for value in ["2", "3"] {
        let before = fs::read(&path).expect("reads");
        let mut engine = RedbEngine::open_lazily(&path, CACHE_BYTES, 0).expect("opens");
        let (stored, next) = (engine.stored_state(G, 0).expect("reads"), write(G, &[("a", Some(value))], "m2"));
        engine.apply(std::slice::from_ref(&next), true).expect_err("it is not verified");
        assert!(fs::read(&path).expect("reads") == before);
        let (sender, events) = mpsc::channel();
        let thread = EngineThread::spawn(engine, EngineOptions::default(), move |event| drop(sender.send(event))).expect("starts");
        thread.submit(EngineCommand::Write(next)).expect("the queue has capacity");
        assert_eq!(events.recv(), Ok(EngineEvent::Written(G, bytes("m2"))));
        assert_eq!(stored.get(b"a"), Ok(Some(bytes(value))));
    }
}

/// Corrupts each page in turn with a flipped bit, a zeroed sector or a lost write.
#[test]
fn unverified_file_never_returns_corrupt_data() {
    let scratch = tempfile::tempdir().unwrap();
    let (path, corrupted) = (scratch.path().join("state.redb"), scratch.path().join("hurt.redb"));
    let (mut engine, mut model, mut rng, mut earlier) = (open(&path), Model::new(), Rng::new(2), Vec::new());
    apply_random_changes(&mut engine, &mut model, &mut rng, 0, 300);
    // Pages are reused for similar content, so a page whose write was lost still looks valid.
    for round in 0..12 {
        earlier = fs::read(&path).expect("reads");
        model.insert(key(1), key(round + 1));
        engine.apply(&[GroupWrite { group: G, batch: vec![(key(1), Some(key(round + 1)))], mark: bytes("m") }], true).expect("applies");
    }
    let intact = fs::read(&path).expect("reads");
    let mut corruptions: Vec<(usize, Vec<u8>)> = Vec::new();
    for (page, at) in intact.chunks(4096).zip((0..).step_by(4096)).skip(1) {
        let Some(last) = page.iter().rposition(|byte| *byte != 0) else { continue };
        let byte = rng.below(last as u64 + 1) as usize;
        corruptions.extend([(at + byte, vec![page[byte] ^ 1 << rng.below(8)]), (at + byte / 512 * 512, vec![0; 512])]);
        corruptions.extend(earlier.get(at..at + 4096).filter(|before| *before != page).map(|before| (at, before.to_vec())));
    }
    let (mut rejected, mut found_later) = (0, 0);
    for (at, damage) in corruptions {
        fs::write(&corrupted, [&intact[..at], &damage, &intact[at + damage.len()..]].concat()).expect("writes");
        drop(fs::remove_file(corrupted.with_extension("unverified")));
        let Ok(mut engine) = RedbEngine::open_lazily(&corrupted, CACHE_BYTES, 0) else {
            rejected += 1;
            continue;
        };
        if compare_with_model(&engine.stored_state(G, 0).expect("reads"), &model, &key(0)).is_err() {
            assert!(engine.verify().is_err_and(|error| error.is_damage()), "at {at}");
            drop(engine);
            assert!(RedbEngine::open_lazily(&corrupted, CACHE_BYTES, 0).is_err(), "at {at}");
            found_later += 1;
        }
    }
    assert!(rejected > 0 && found_later > 0, "{rejected} rejected on open, {found_later} detected later");
}

#[test]
fn corruption_found_by_defragmentation_fails_engine_and_restart() {
    use std::os::unix::fs::FileExt;
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("state.redb");
    open(&path).apply(&[write(G, &[("a", Some(&"v".repeat(20_000)))], "m1")], true).expect("applies");
    let engine = RedbEngine::open(&path, 0).expect("opens");
    let at = fs::read(&path).expect("reads").windows(8).position(|bytes| bytes == b"vvvvvvvv").expect("the value is in the file");
    fs::File::options().write(true).open(&path).and_then(|file| file.write_all_at(b"w", at as u64)).expect("writes");
    let (sender, events) = mpsc::channel();
    let thread = EngineThread::spawn(engine, EngineOptions::default(), move |event| drop(sender.send(event))).expect("starts");
    thread.submit(EngineCommand::Defragment(1, u64::MAX)).expect("the queue has capacity");
    assert!(matches!(events.recv(), Ok(EngineEvent::Failed(error)) if error.is_damage()));
    drop(thread);
    assert!(RedbEngine::open_lazily(&path, CACHE_BYTES, 0).is_err_and(|error| error.is_damage()));
}

#[test]
fn blocks_fill_pages_and_removal_keeps_the_body() {
    let scratch = tempfile::tempdir().unwrap();
    for value_bytes in [30, 55, 110, 210, 300, 1100] {
        let (path, count) = (scratch.path().join(format!("{value_bytes}.redb")), 2_000_000 / (16 + value_bytes));
        let mut engine = open(&path);
        let mut written_bytes = |step: usize, value: Option<Bytes>| {
            let keys = (0..count).step_by(step).map(|revision| Bytes::from_owner(((revision as u128) << 64).to_be_bytes()));
            engine
                .apply(&[GroupWrite { group: G, batch: keys.map(|key| (key, value.clone())).collect(), mark: bytes("m") }], true)
                .expect("applies");
            4096 * fs::read(&path).expect("reads").chunks(4096).filter(|page| *page != [0; 4096]).count()
        };
        let before = written_bytes(1, Some(vec![1; value_bytes].into()));
        assert!(written_bytes(20, None) - before < 100_000 + 40 * count, "{value_bytes}");
        assert_eq!(engine.compact(), Ok(true));
        let bytes = fs::metadata(&path).expect("the file exists").len();
        assert!(bytes < 2_900_000, "{value_bytes}: {bytes}");
    }
}
