//! Tests of incremental rewrites and scrubs.

use std::fs;
use std::path::Path;

use concur_base::Rng;

use super::packed::open_packed;
use super::*;

const SCRUB: RewriteOptions = RewriteOptions { free_bytes: u64::MAX, headroom_bytes: 0, is_scrub: true };
const GROUPS: [GroupId; 3] = [GROUP_A, GROUP_B, GroupId(3)];

fn contains(path: &Path, text: &str) -> bool {
    String::from_utf8_lossy(&fs::read(path).unwrap()).contains(text)
}

fn filler(count: u64) -> WriteBatch {
    (0..count).map(|number| (format!("{number:05}").into(), Some(vec![b'f'; 1000].into()))).collect()
}

fn all_states(reader: &dyn EngineReader) -> [String; 3] {
    GROUPS.map(|group| format_state(reader, group))
}

/// Applies the same random write, or step of an install, to each engine.
fn change_randomly(engines: [&mut dyn Engine; 2], is_installing: &mut [bool; 3], rng: &mut Rng) {
    let (index, choice, mark) = (rng.below(3) as usize, rng.below(8), Bytes::from(rng.next_u64().to_string()));
    let batch: WriteBatch = (0..20).map(|_| (format!("{:05}", rng.below(700)).into(), rng.chance(600_000).then(|| mark.clone()))).collect();
    let (group, was_installing) = (GROUPS[index], is_installing[index]);
    for engine in engines {
        let result = match choice {
            0 => engine.begin_install(group),
            1 if was_installing => engine.finish_install(group, &mark),
            2 if was_installing => engine.abort_install(group),
            3 | 4 if was_installing => engine.install(group, &batch),
            5 if index == 0 => engine.pack(),
            _ => engine.apply(&[GroupWrite { group, batch: batch.clone(), mark: mark.clone() }], false),
        };
        result.unwrap();
    }
    is_installing[index] = choice == 0 || (was_installing && choice > 2);
}

#[test]
fn rewrite_keeps_concurrent_writes_and_installs_and_survives_a_crash_at_each_step() {
    for seed in 0..6 {
        let scratch = tempfile::tempdir().unwrap();
        let (path, crashed_path) = (scratch.path().join("state.redb"), scratch.path().join("crashed.redb"));
        let mut engine = if seed % 2 == 0 { open_packed(&path) } else { RedbEngine::open(&path, CACHE_BYTES).unwrap() };
        let (mut model, mut rng, mut is_installing) = (MemoryEngine::default(), Rng::new(seed), [false; 3]);
        let writes = GROUPS.map(|group| GroupWrite { group, batch: filler(600), mark: bytes("m") });
        engine.apply(&writes, true).and_then(|()| model.apply(&writes, true)).unwrap();
        engine.begin_rewrite(RewriteOptions { is_scrub: seed < 3, ..SCRUB }).unwrap();
        while engine.continue_rewrite().unwrap() == RewriteProgress::Pending {
            (0..3).for_each(|_| change_randomly([&mut engine, &mut model], &mut is_installing, &mut rng));
            if seed == 0 {
                engine.apply(&[], true).unwrap();
                fs::copy(&path, &crashed_path).unwrap();
                fs::copy(path.with_extension("new"), crashed_path.with_extension("new")).unwrap();
                assert!(all_states(&*RedbEngine::open(&crashed_path, CACHE_BYTES).unwrap().reader()) == all_states(&*model.reader()));
                assert!(!crashed_path.with_extension("new").exists(), "a start removes the unfinished copy");
            }
        }
        fs::copy(&path, &crashed_path).unwrap();
        let restarted_engine = RedbEngine::open(&crashed_path, CACHE_BYTES).unwrap();
        assert!(all_states(&*restarted_engine.reader()) == all_states(&*model.reader()), "seed {seed}");
        for (group, _) in GROUPS.into_iter().zip(is_installing).filter(|(_, is_installing)| *is_installing) {
            engine.finish_install(group, &bytes("m")).and_then(|()| model.finish_install(group, &bytes("m"))).unwrap();
        }
        assert!(all_states(&*engine.reader()) == all_states(&*model.reader()), "seed {seed}");
    }
}

#[test]
fn rewrite_overtakes_appends_of_any_size() {
    let scratch = tempfile::tempdir().unwrap();
    let mut engine = open_packed(&scratch.path().join("state.redb"));
    engine.apply(&[GroupWrite { group: GROUP_A, batch: filler(1000), mark: bytes("m") }], false).unwrap();
    engine.begin_rewrite(SCRUB).unwrap();
    let is_done = (0..10).any(|round| {
        let batch = filler(400).into_iter().map(|(key, value)| ([format!("x{round}").as_bytes(), &key].concat().into(), value)).collect();
        engine.apply(&[GroupWrite { group: GROUP_A, batch, mark: bytes("m") }], false).unwrap();
        engine.continue_rewrite().unwrap() != RewriteProgress::Pending
    });
    assert!(is_done);
}

#[test]
fn scrub_removes_deleted_entries_dropped_states_and_indexes_while_a_view_is_open() {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("state.redb");
    let (mut engine, large_value) = (open_packed(&path), "LARGE-VALUE".repeat(5000));
    let entries = [("00100-SECRET-KEY", Some("SMALL-VALUE")), ("large", Some(&*large_value)), ("replaced", Some("OLD-VERSION"))];
    let mut write = group_write(GROUP_A, &entries, "m1");
    write.batch.extend(filler(200));
    engine.apply(&[write, group_write(GROUP_B, &[("b", Some("DROPPED-STATE"))], "m1")], true).unwrap();
    engine.write_index(GROUP_A, &make_batch(&[("part", Some("INDEXED-KEY"))])).unwrap();
    engine.apply(&[], true).unwrap();
    let view = engine.reader().view(GROUP_B).unwrap().unwrap();
    engine.apply(&[group_write(GROUP_A, &[("00100-SECRET-KEY", None), ("large", None), ("replaced", Some("new"))], "m2")], false).unwrap();
    engine.begin_install(GROUP_B).and_then(|()| engine.finish_install(GROUP_B, &Bytes::new())).unwrap();
    let marks = ["SECRET-KEY", "SMALL-VALUE", "LARGE-VALUE", "OLD-VERSION", "DROPPED-STATE", "INDEXED-KEY"];
    assert_eq!(marks.map(|mark| contains(&path, mark)), [true; 6]);
    let states = all_states(&*engine.reader());

    engine.begin_rewrite(SCRUB).unwrap();
    while engine.continue_rewrite().unwrap() == RewriteProgress::Pending {}
    assert_eq!(marks.map(|mark| contains(&path, mark)), [false; 6]);
    assert!(all_states(&*engine.reader()) == states);
    assert_eq!(view.entries().unwrap().collect::<Vec<_>>(), [Ok((bytes("b"), bytes("DROPPED-STATE")))]);
}

#[test]
fn scrub_without_space_states_the_sizes_and_leaves_the_engine_healthy() {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("state.redb");
    let (sender, events) = mpsc::channel();
    let thread = EngineThread::spawn(open_packed(&path), EngineOptions::default(), move |event| drop(sender.send(event))).unwrap();
    let scrub = |free_bytes| {
        thread.submit(EngineCommand::Write(group_write(GROUP_A, &[("a", Some("1"))], "m1"))).unwrap();
        thread.submit(EngineCommand::Scrub { free_bytes, headroom_bytes: 50_000_000 }).unwrap();
        events.iter().find_map(|event| if let EngineEvent::Scrubbed(result) = event { Some(result) } else { None }).unwrap()
    };
    let error = scrub(51_000_000).unwrap_err();
    assert!(error.full && error.message.contains("it needs 52") && error.message.contains("only 51000000 are free"), "{error}");
    assert!(!path.with_extension("new").exists());
    assert_eq!(scrub(u64::MAX), Ok(2));
    assert_eq!(state_after_crash(&path), "m1: a=1");
}

#[test]
fn file_is_rewritten_once_when_half_of_it_stays_unused() {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("state.redb");
    let mut engine = open_packed(&path);
    let write = |engine: &mut RedbEngine, numbers: std::ops::Range<u32>, value: Option<Bytes>| {
        let batch = numbers.map(|number| (format!("{number:05}").into(), value.clone())).collect();
        engine.apply(&[GroupWrite { group: GROUP_A, batch, mark: bytes("m") }], true).unwrap();
    };
    let steps_until_rewrite = |engine: &mut RedbEngine| (0..30).position(|_| engine.begin_rewrite_if_sparse().unwrap());

    write(&mut engine, 0..2500, Some(vec![1; 16_000].into()));
    assert_eq!(steps_until_rewrite(&mut engine), None);

    let view = engine.reader().view(GROUP_A).unwrap();
    write(&mut engine, 0..2490, None);
    assert_eq!(steps_until_rewrite(&mut engine), None, "the view would keep the old file");

    drop(view);
    let states = all_states(&*engine.reader());
    assert_eq!(steps_until_rewrite(&mut engine), Some(10));
    while engine.continue_rewrite().unwrap() == RewriteProgress::Pending {}
    assert!(fs::metadata(&path).unwrap().len() < 4 << 20 && all_states(&*engine.reader()) == states);
    assert_eq!(steps_until_rewrite(&mut engine), None);
}
