//! Tests of format 2: blocks, migration from format 1, and reads before the file is verified.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use concur_base::{Corrupt, Rng};

use super::*;

type Model = BTreeMap<Bytes, Bytes>;

pub(super) fn open_packed(path: &Path) -> RedbEngine {
    let mut engine = RedbEngine::open(path, CACHE_BYTES).expect("the engine opens");
    engine.pack().expect("packing succeeds");
    engine
}

fn key(number: u64) -> Bytes {
    if number == 0 { Bytes::new() } else { format!("{number:06}").repeat(if number.is_multiple_of(499) { 900 } else { 1 }).into() }
}

/// Appends `count` keys, and overwrites or removes some existing ones, singly and in runs.
fn apply_random_changes(engine: &mut RedbEngine, model: &mut Model, rng: &mut Rng, first_key: u64, count: u64) {
    let mut batch = WriteBatch::new();
    for number in first_key..first_key + count {
        let bytes_max = if rng.chance(5_000) { 80_000 } else { 600 };
        let value = Bytes::from(rng.next_u64().to_le_bytes().repeat(rng.below(bytes_max / 8) as usize));
        batch.push((key(number), Some(value.clone())));
        let other_key = number - rng.below(number + 1);
        match rng.below(400) {
            0 => batch.extend((other_key..other_key + 150).map(|number| (key(number), None))),
            1..8 => batch.push((key(other_key), None)),
            8..12 => batch.push((key(other_key), Some(value))),
            _ => {}
        }
    }
    for (key, value) in &batch {
        match value {
            Some(value) => model.insert(key.clone(), value.clone()),
            None => model.remove(key),
        };
    }
    engine.apply(&[GroupWrite { group: GROUP_A, batch, mark: bytes("m") }], true).expect("the write is applied");
}

/// Returns the stored state's error, if any, and panics if it returns data that differs from the model.
fn compare_with_model(stored_state: &dyn StoredState, model: &Model, from: &Bytes) -> Result<(), Corrupt> {
    let (mut keys, mut value_matches) = (Vec::new(), Vec::new());
    stored_state.scan_keys(from, &mut |key| {
        keys.push(key.to_vec());
        true
    })?;
    assert!(keys.iter().eq(model.range(from.clone()..).map(|(key, _)| key)));
    assert_eq!(stored_state.get(from)?.as_ref(), model.get(from));
    let scan_result = stored_state.scan(from, &mut |key, value| {
        value_matches.push(model.get(key).is_some_and(|expected| expected == value));
        true
    });
    assert!(value_matches.iter().all(|is_correct| *is_correct) && (scan_result.is_err() || value_matches.len() == keys.len()));
    scan_result
}

#[test]
fn map_matches_model_before_during_and_after_packing() {
    let scratch = tempfile::tempdir().unwrap();
    let (mut path, mut model, mut rng) = (scratch.path().join("state.redb"), Model::new(), Rng::new(1));
    let mut engine = RedbEngine::open(&path, CACHE_BYTES).expect("the engine opens");
    apply_random_changes(&mut engine, &mut model, &mut rng, 0, 12_000);
    let mut packed_by_round = Vec::new();
    for round in 0..24 {
        apply_random_changes(&mut engine, &mut model, &mut rng, 12_000 + round * 200, 200);
        if round % 3 == 2 {
            let crashed_path = scratch.path().join(format!("{round}.redb"));
            fs::copy(std::mem::replace(&mut path, crashed_path), &path).expect("the file is copied");
            engine = RedbEngine::open_lazily(&path, CACHE_BYTES, 0).expect("the engine opens");
        }
        compare_with_model(&engine.stored_state(GROUP_A, 0).expect("the read succeeds"), &model, &key(rng.below(17_000)))
            .expect("the read succeeds");
        engine.verify().expect("the file is intact");
        match round {
            8 => engine.allow_split_bodies().expect("the format is raised"),
            20 => engine.rewrite(u64::MAX).expect("the file is rewritten"),
            _ if round % 2 == 1 => engine.pack().expect("packing succeeds"),
            _ => {}
        }
        let view = engine.reader().view(GROUP_A).expect("the view opens").expect("the state exists");
        assert!(view.entries().expect("the read succeeds").eq(model.clone().into_iter().map(Ok)), "round {round}");
        packed_by_round.push(engine.reader().is_packed());
    }
    assert!(packed_by_round.is_sorted() && !packed_by_round[6] && packed_by_round[18], "{packed_by_round:?}");
}

#[test]
fn large_values_fill_their_pages_only_from_format_3() {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("state.redb");
    let used_bytes = || ::redb::Database::open(&path).unwrap().begin_write().unwrap().stats().unwrap().allocated_pages() as usize * 4096;
    let write = |batch| open_packed(&path).apply(&[GroupWrite { group: GROUP_A, batch, mark: bytes("m") }], true).unwrap();
    let value = |length: u64| (key(length), (0..length).map(|index| (index % 251) as u8).collect());
    let model: Model = [8_177, 16_352, 16_353, 33_000, 65_504, 65_505, 66_000, 100_000, 270_000, 1_100_000].map(value).into();
    let total_bytes: usize = model.values().map(Bytes::len).sum();

    write(model.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect());
    assert!(used_bytes() > total_bytes * 3 / 2);

    open_packed(&path).allow_split_bodies().unwrap();
    open_packed(&path).rewrite(u64::MAX).unwrap();
    assert!(used_bytes() < total_bytes * 9 / 8, "{}", used_bytes());
    // The removal of an absent key rewrites the next block's head.
    write(vec![(key(65_999), None)]);
    compare_with_model(&open_packed(&path).stored_state(GROUP_A, 0).unwrap(), &model, &key(0)).unwrap();

    write(model.into_keys().map(|key| (key, None)).collect());
    write(Vec::new());
    assert!(used_bytes() < total_bytes / 16, "{}", used_bytes());
}

#[test]
fn snapshot_chunks_match_model_in_any_order() {
    for seed in 0..6 {
        let scratch = tempfile::tempdir().unwrap();
        let (path, mut model, mut rng) = (scratch.path().join("state.redb"), Model::new(), Rng::new(seed));
        let (mut engine, mut first_key) = (RedbEngine::open(&path, CACHE_BYTES).expect("the engine opens"), 1);
        let pack_mode = seed % 3;
        if pack_mode == 0 {
            engine.pack().expect("packing succeeds");
        }
        engine.begin_install(GROUP_A).expect("the install starts");
        for round in 0..40 {
            let (count, bytes_max) = (rng.below(4) * rng.below(50), [2, 600, 5_000][round % 3]);
            let value = |rng: &mut Rng| Bytes::from(vec![rng.next_u64() as u8; rng.below(bytes_max) as usize]);
            let mut chunk: Vec<_> = (first_key..first_key + count).map(|number| (key(number), value(&mut rng))).collect();
            match rng.below(10) {
                0 => chunk.reverse(),
                1 => chunk.insert(0, (key(first_key - 1), bytes("again"))),
                2 => chunk.push((key(first_key + count - 1), bytes("twice"))),
                _ => {}
            }
            first_key += count;
            model.extend(chunk.clone());
            engine.install_encoded(GROUP_A, &chunk.into_iter().collect()).expect("the entries are staged");
            match round {
                10..14 if pack_mode == 1 => engine.pack().expect("packing succeeds"),
                20 => {
                    engine.install(GROUP_A, &vec![(model.pop_last().expect("there are entries").0, None)]).expect("the entries are staged")
                }
                30 => engine.rewrite(u64::MAX).expect("the file is rewritten"),
                _ => {}
            }
        }
        engine.finish_install(GROUP_A, &bytes("m")).expect("the install finishes");
        drop(engine);
        let engine = RedbEngine::open_lazily(&path, CACHE_BYTES, 0).expect("the engine opens");
        assert_eq!(engine.reader().is_verified(), pack_mode == 2, "the head checksums are consistent");
        compare_with_model(&engine.stored_state(GROUP_A, 0).expect("the read succeeds"), &model, &key(0)).expect("the read succeeds");
    }
}

#[test]
fn index_belongs_to_one_generation_and_is_hidden_from_views() {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("state.redb");
    let read_index_entry = |engine: &RedbEngine| {
        engine.stored_state(GROUP_A, 0).expect("the read succeeds").index().expect("the index exists").get(b"i").expect("the read succeeds")
    };
    let mut engine = open_packed(&path);
    engine.apply(&[group_write(GROUP_A, &[("a", Some("1"))], "m1")], false).expect("the write is applied");
    engine.write_index(GROUP_A, &make_batch(&[("i", Some("2"))])).expect("the write succeeds");
    engine.rewrite(u64::MAX).expect("the file is rewritten");
    drop(engine);
    let mut engine = open_packed(&path);
    assert_eq!((read_index_entry(&engine), format_state(&*engine.reader(), GROUP_A)), (Some(bytes("2")), "m1: a=1".into()));
    engine.begin_install(GROUP_A).expect("the install starts");
    engine.finish_install(GROUP_A, &bytes("m2")).expect("the install finishes");
    assert_eq!(read_index_entry(&engine), None);
}

#[test]
fn file_is_not_written_before_it_is_verified() {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("state.redb");
    open_packed(&path).apply(&[group_write(GROUP_A, &[("a", Some("1"))], "m1")], true).expect("the write is applied");
    for value in ["2", "3"] {
        let before = fs::read(&path).expect("the read succeeds");
        let mut engine = RedbEngine::open_lazily(&path, CACHE_BYTES, 0).expect("the engine opens");
        let (stored_state, next_write) =
            (engine.stored_state(GROUP_A, 0).expect("the read succeeds"), group_write(GROUP_A, &[("a", Some(value))], "m2"));
        engine.apply(std::slice::from_ref(&next_write), true).expect_err("the file is not verified yet");
        assert!(fs::read(&path).expect("the read succeeds") == before);
        let (sender, events) = mpsc::channel();
        let thread =
            EngineThread::spawn(engine, EngineOptions::default(), move |event| drop(sender.send(event))).expect("the engine thread starts");
        thread.submit(EngineCommand::Write(next_write)).expect("the queue has capacity");
        assert_eq!(events.recv(), Ok(EngineEvent::Written(GROUP_A, bytes("m2"))));
        assert_eq!(stored_state.get(b"a"), Ok(Some(bytes(value))));
    }
}

/// Corrupts each page in turn with a flipped bit, a zeroed sector or a lost write.
#[test]
fn unverified_file_never_returns_corrupt_data() {
    let scratch = tempfile::tempdir().unwrap();
    let (path, corrupted_path) = (scratch.path().join("state.redb"), scratch.path().join("corrupted.redb"));
    let (mut engine, mut model, mut rng, mut earlier_contents) = (open_packed(&path), Model::new(), Rng::new(2), Vec::new());
    apply_random_changes(&mut engine, &mut model, &mut rng, 0, 300);
    // Pages are reused for similar content, so a page whose write was lost still looks valid.
    for round in 0..12 {
        earlier_contents = fs::read(&path).expect("the read succeeds");
        model.insert(key(1), key(round + 1));
        engine
            .apply(&[GroupWrite { group: GROUP_A, batch: vec![(key(1), Some(key(round + 1)))], mark: bytes("m") }], true)
            .expect("the write is applied");
    }
    let intact_contents = fs::read(&path).expect("the read succeeds");
    let mut corruptions: Vec<(usize, Vec<u8>)> = Vec::new();
    for (page, offset) in intact_contents.chunks(4096).zip((0..).step_by(4096)).skip(1) {
        let Some(last) = page.iter().rposition(|byte| *byte != 0) else { continue };
        let byte = rng.below(last as u64 + 1) as usize;
        corruptions.extend([(offset + byte, vec![page[byte] ^ 1 << rng.below(8)]), (offset + byte / 512 * 512, vec![0; 512])]);
        corruptions
            .extend(earlier_contents.get(offset..offset + 4096).filter(|before| *before != page).map(|before| (offset, before.to_vec())));
    }
    let (mut rejected_count, mut late_detection_count) = (0, 0);
    for (offset, damage) in corruptions {
        fs::write(&corrupted_path, [&intact_contents[..offset], &damage, &intact_contents[offset + damage.len()..]].concat())
            .expect("the write succeeds");
        drop(fs::remove_file(corrupted_path.with_extension("unverified")));
        let Ok(mut engine) = RedbEngine::open_lazily(&corrupted_path, CACHE_BYTES, 0) else {
            rejected_count += 1;
            continue;
        };
        if compare_with_model(&engine.stored_state(GROUP_A, 0).expect("the read succeeds"), &model, &key(0)).is_err() {
            assert!(engine.verify().is_err_and(|error| error.is_damage()), "corruption at offset {offset} is reported as damage");
            drop(engine);
            assert!(
                RedbEngine::open_lazily(&corrupted_path, CACHE_BYTES, 0).is_err(),
                "corruption at offset {offset} prevents the next start"
            );
            late_detection_count += 1;
        }
    }
    assert!(rejected_count > 0 && late_detection_count > 0, "{rejected_count} rejected on open, {late_detection_count} detected later");
}

#[test]
fn corruption_found_by_defragmentation_fails_engine_and_restart() {
    use std::os::unix::fs::FileExt;
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("state.redb");
    open_packed(&path).apply(&[group_write(GROUP_A, &[("a", Some(&"v".repeat(20_000)))], "m1")], true).expect("the write is applied");
    let engine = RedbEngine::open(&path, 0).expect("the engine opens");
    let offset =
        fs::read(&path).expect("the read succeeds").windows(8).position(|bytes| bytes == b"vvvvvvvv").expect("the value is in the file");
    fs::File::options().write(true).open(&path).and_then(|file| file.write_all_at(b"w", offset as u64)).expect("the write succeeds");
    let (sender, events) = mpsc::channel();
    let thread =
        EngineThread::spawn(engine, EngineOptions::default(), move |event| drop(sender.send(event))).expect("the engine thread starts");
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
        let mut engine = open_packed(&path);
        let mut written_bytes = |step: usize, value: Option<Bytes>| {
            let keys = (0..count).step_by(step).map(|revision| Bytes::from_owner(((revision as u128) << 64).to_be_bytes()));
            engine
                .apply(&[GroupWrite { group: GROUP_A, batch: keys.map(|key| (key, value.clone())).collect(), mark: bytes("m") }], true)
                .expect("the write is applied");
            4096 * fs::read(&path).expect("the read succeeds").chunks(4096).filter(|page| *page != [0; 4096]).count()
        };
        let before = written_bytes(1, Some(vec![1; value_bytes].into()));
        assert!(written_bytes(20, None) - before < 100_000 + 40 * count, "{value_bytes}");
        assert_eq!(engine.compact(), Ok(true));
        let bytes = fs::metadata(&path).expect("the file exists").len();
        assert!(bytes < 2_900_000, "{value_bytes}: {bytes}");
    }
}
