//! Tests of both engines. Guarantees that they share are tested on both.

mod packed;
mod rewrite;

use std::sync::mpsc::{self, Receiver};

use concur_base::StoredState;

use super::*;

const GROUP_A: GroupId = GroupId(1);
const GROUP_B: GroupId = GroupId(2);
const CACHE_BYTES: usize = 1 << 20;

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn group_write(group: GroupId, entries: &[(&str, Option<&str>)], mark: &str) -> GroupWrite {
    GroupWrite { group, batch: make_batch(entries), mark: bytes(mark) }
}

fn make_batch(entries: &[(&str, Option<&str>)]) -> WriteBatch {
    entries.iter().map(|(key, value)| (bytes(key), value.map(bytes))).collect()
}

/// Formats a group's whole state.
fn format_state(reader: &dyn EngineReader, group: GroupId) -> String {
    let Some(view) = reader.view(group).expect("the view opens") else {
        return "nothing".into();
    };
    let mut text = format!("{}:", String::from_utf8_lossy(&view.mark));
    for entry in view.entries().expect("the read succeeds") {
        let (key, value) = entry.expect("the read succeeds");
        text += &format!(" {}={}", String::from_utf8_lossy(&key), String::from_utf8_lossy(&value));
    }
    text
}

fn with_each_engine(check: impl Fn(&mut dyn Engine)) {
    let scratch = tempfile::tempdir().unwrap();
    check(&mut MemoryEngine::default());
    check(&mut RedbEngine::open(&scratch.path().join("state.redb"), CACHE_BYTES).expect("the engine opens"));
    check(&mut packed::open_packed(&scratch.path().join("packed.redb")));
}

#[test]
fn engine_isolates_groups_and_their_marks() {
    with_each_engine(|engine| {
        let reader = engine.reader();
        assert_eq!(format_state(&*reader, GROUP_A), "nothing");
        let first = [group_write(GROUP_A, &[("a", Some("1")), ("b", Some("2"))], "m1"), group_write(GROUP_B, &[("a", Some("9"))], "m7")];
        engine.apply(&first, false).expect("the write is applied");
        engine
            .apply(&[group_write(GROUP_A, &[("a", None), ("c", Some("3")), ("c", Some("4"))], "m2")], true)
            .expect("the write is applied");
        assert_eq!(format_state(&*reader, GROUP_A), "m2: b=2 c=4");
        assert_eq!(format_state(&*reader, GROUP_B), "m7: a=9");
        assert_eq!(reader.get(GROUP_A, b"c").expect("the key can be read"), Some(bytes("4")));
        assert_eq!(reader.get(GROUP_A, b"a").expect("the key can be read"), None);
        assert_eq!(reader.mark(GROUP_B).expect("the read succeeds"), Some(bytes("m7")));
        assert_eq!(reader.groups().expect("the read succeeds"), [GROUP_A, GROUP_B]);
    });
}

#[test]
fn replace_leaves_exactly_the_given_entries() {
    with_each_engine(|engine| {
        let before = [
            group_write(GROUP_A, &[("a", Some("1")), ("b", Some("2")), ("c", Some("3"))], "m1"),
            group_write(GROUP_B, &[("a", Some("9"))], "m7"),
        ];
        engine.apply(&before, true).expect("the write is applied");
        engine
            .replace(&group_write(GROUP_A, &[("a", Some("1")), ("c", Some("4")), ("d", Some("5")), ("d", None)], "m2"))
            .expect("the state is replaced");
        assert_eq!(format_state(&*engine.reader(), GROUP_A), "m2: a=1 c=4");
        assert_eq!(format_state(&*engine.reader(), GROUP_B), "m7: a=9");
    });
}

#[test]
fn view_does_not_change_with_later_writes() {
    with_each_engine(|engine| {
        engine.apply(&[group_write(GROUP_A, &[("a", Some("1"))], "m1")], false).expect("the write is applied");
        let view = engine.reader().view(GROUP_A).expect("the view opens").expect("the state exists");
        engine.apply(&[group_write(GROUP_A, &[("a", Some("2")), ("b", Some("3"))], "m2")], true).expect("the write is applied");
        assert_eq!(view.mark, bytes("m1"));
        for _ in 0..2 {
            let entries: Vec<_> = view.entries().expect("the read succeeds").collect::<Result<_, _>>().expect("the read succeeds");
            assert_eq!(entries, [(bytes("a"), bytes("1"))]);
        }
    });
}

#[test]
fn install_replaces_the_state_atomically() {
    with_each_engine(|engine| {
        let reader = engine.reader();
        engine.apply(&[group_write(GROUP_A, &[("old", Some("1"))], "m1")], true).expect("the write is applied");
        engine.begin_install(GROUP_A).expect("the install starts");
        engine.install(GROUP_A, &make_batch(&[("given up", Some("1"))])).expect("the entries are staged");
        engine.begin_install(GROUP_A).expect("a second install replaces the first");
        engine.install(GROUP_A, &make_batch(&[("x", Some("1"))])).expect("the entries are staged");
        engine.install(GROUP_A, &make_batch(&[("y", Some("2"))])).expect("the entries are staged");
        assert_eq!(format_state(&*reader, GROUP_A), "m1: old=1");
        engine.begin_install(GROUP_B).expect("another group can start an install");
        engine.install(GROUP_B, &make_batch(&[("dropped", Some("1"))])).expect("the entries are staged");
        engine.abort_install(GROUP_B).expect("the install is aborted");
        engine.abort_install(GROUP_B).expect("aborting twice is harmless");
        assert!(reader.view(GROUP_B).expect("the read succeeds").is_none());
        engine.finish_install(GROUP_A, &bytes("m9")).expect("the install finishes");
        assert_eq!(format_state(&*reader, GROUP_A), "m9: x=1 y=2");
        engine.apply(&[group_write(GROUP_A, &[("z", Some("3"))], "m10")], true).expect("the write is applied");
        assert_eq!(format_state(&*reader, GROUP_A), "m10: x=1 y=2 z=3");
    });
}

#[test]
fn restart_keeps_durable_writes_and_drops_unfinished_installs() {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("state.redb");
    let mut engine = RedbEngine::open(&path, CACHE_BYTES).expect("the engine opens");
    engine.apply(&[group_write(GROUP_A, &[("a", Some("1"))], "m1")], true).expect("the write is applied");
    engine.begin_install(GROUP_A).expect("the install starts");
    engine.install(GROUP_A, &make_batch(&[("half", Some("1"))])).expect("the entries are staged");
    engine.apply(&[], true).expect("the sync succeeds");
    // A copy of the open file is what a crash would leave.
    let crashed_path = scratch.path().join("crashed.redb");
    std::fs::copy(&path, &crashed_path).expect("the file is copied");
    let mut engine = RedbEngine::open(&crashed_path, CACHE_BYTES).expect("the file opens after a crash");
    assert_eq!(format_state(&*engine.reader(), GROUP_A), "m1: a=1");
    engine.begin_install(GROUP_A).expect("the install starts");
    engine.finish_install(GROUP_A, &bytes("m5")).expect("the install finishes");
    drop(engine);
    let engine = RedbEngine::open(&crashed_path, CACHE_BYTES).expect("the engine opens");
    assert_eq!(format_state(&*engine.reader(), GROUP_A), "m5:");
}

#[test]
fn rewrite_replaces_the_file_atomically() {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("state.redb");
    let mut engine = RedbEngine::open(&path, CACHE_BYTES).expect("the engine opens");
    engine.apply(&[group_write(GROUP_A, &[("a", Some("1"))], "m1")], true).expect("the write is applied");
    let view = engine.reader().view(GROUP_A).expect("the view opens").expect("the state exists");
    engine.apply(&[group_write(GROUP_A, &[("b", Some("2"))], "m2")], false).expect("the write is applied");
    // A directory that cannot be removed blocks the temporary name.
    let temporary_path = path.with_extension("new");
    std::fs::create_dir_all(temporary_path.join("full")).expect("the path can be created");
    engine.rewrite(u64::MAX).expect_err("the temporary file cannot be created");
    assert_eq!(state_after_crash(&path), "m1: a=1");
    std::fs::remove_dir_all(&temporary_path).expect("the removal succeeds");
    engine.begin_install(GROUP_A).expect("the install starts");
    engine.install(GROUP_A, &make_batch(&[("x", Some("1"))])).expect("the entries are staged");
    engine.rewrite(u64::MAX).expect("the file is rewritten");
    assert_eq!(state_after_crash(&path), "m2: a=1 b=2");
    assert_eq!(view.entries().expect("the read succeeds").collect::<Vec<_>>(), [Ok((bytes("a"), bytes("1")))]);
    engine.finish_install(GROUP_A, &bytes("m3")).expect("the install finishes");
    assert_eq!(state_after_crash(&path), "m3: x=1");
}

/// The state that a restart would find if the process were killed now.
fn state_after_crash(path: &std::path::Path) -> String {
    let copy = path.with_file_name("crashed.redb");
    std::fs::copy(path, &copy).expect("the file is copied");
    format_state(&*RedbEngine::open(&copy, CACHE_BYTES).expect("the engine opens").reader(), GROUP_A)
}

#[test]
fn stalled_engine_serves_reads_and_reports_nothing_durable() {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("state.redb");
    let mut engine = RedbEngine::open(&path, CACHE_BYTES).expect("the engine opens");
    engine.apply(&[group_write(GROUP_A, &[("a", Some("1"))], "m1")], true).expect("the write is applied");
    let stored_state = engine.stored_state(GROUP_A, 0).expect("the read succeeds");
    engine.inject_disk_full();
    let (sender, events) = mpsc::channel();
    let thread =
        EngineThread::spawn(engine, EngineOptions::default(), move |event| drop(sender.send(event))).expect("the engine thread starts");
    let run_commands = |commands: Vec<EngineCommand>| -> Vec<_> {
        commands.into_iter().chain([EngineCommand::Barrier(0)]).for_each(|command| thread.submit(command).expect("the queue has capacity"));
        let earlier_events = events.iter().take_while(|event| !matches!(event, EngineEvent::Completed(..)));
        earlier_events.filter(|event| !matches!(event, EngineEvent::Written(..) | EngineEvent::Synced(_))).collect()
    };
    let reported_events = run_commands(vec![
        EngineCommand::Write(group_write(GROUP_A, &[("b", Some("2"))], "m2")),
        EngineCommand::Sync,
        EngineCommand::Rewrite(0),
    ]);
    assert!(
        matches!(&reported_events[..], [EngineEvent::Stalled(a), EngineEvent::Rewritten(Err(b))] if a.full && b.full),
        "{reported_events:?}"
    );
    assert_eq!((stored_state.get(b"b"), state_after_crash(&path)), (Ok(Some(bytes("2"))), "m1: a=1".into()));
    assert_eq!(
        run_commands(vec![EngineCommand::Rewrite(u64::MAX)]),
        [EngineEvent::Durable(GROUP_A, bytes("m2")), EngineEvent::Rewritten(Ok(()))]
    );
    assert_eq!((stored_state.get(b"a"), state_after_crash(&path)), (Ok(Some(bytes("1"))), "m2: a=1 b=2".into()));
}

#[test]
fn stored_state_handle_shows_one_generation() {
    let scratch = tempfile::tempdir().unwrap();
    let mut engine = RedbEngine::open(&scratch.path().join("state.redb"), CACHE_BYTES).expect("the engine opens");
    let first = engine.stored_state(GROUP_A, 0).expect("the read succeeds");
    let handles = [first.clone(), first.next_generation(), first.next_generation().next_generation()];
    let read_all = || handles.each_ref().map(|stored_state| stored_state.get(b"k").expect("the read succeeds").unwrap_or_default());
    engine.apply(&[group_write(GROUP_A, &[("k", Some("0"))], "m1")], false).expect("the write is applied");
    for (value, expected) in [("1", ["0", "1", ""]), ("2", ["0", "", "2"])] {
        engine.abort_install(GROUP_A).expect("the install is aborted");
        engine.begin_install(GROUP_A).expect("the install starts");
        engine.install(GROUP_A, &make_batch(&[("k", Some(value))])).expect("the entries are staged");
        assert_eq!(read_all(), expected);
    }
    engine.finish_install(GROUP_A, &bytes("m2")).expect("the install finishes");
    engine.apply(&[group_write(GROUP_A, &[("k", Some("3"))], "m3")], false).expect("the write is applied");
    assert_eq!(read_all(), ["", "", "3"]);
}

#[test]
fn discard_unfinished_removes_only_files_without_magic_number() {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("state.redb");
    assert!(!RedbEngine::discard_unfinished(&path).expect("a missing file is not an error"));
    std::fs::write(&path, vec![0; 1 << 16]).expect("the write succeeds");
    assert!(RedbEngine::open(&path, CACHE_BYTES).is_err(), "open cannot tell an unfinished file from a damaged one");
    assert!(RedbEngine::discard_unfinished(&path).expect("the removal succeeds"));
    drop(RedbEngine::open(&path, CACHE_BYTES).expect("the engine opens"));
    assert!(!RedbEngine::discard_unfinished(&path).expect("the read succeeds"));
}

fn spawn_thread(options: EngineOptions) -> (EngineThread, Receiver<EngineEvent>) {
    let (sender, events) = mpsc::channel();
    let report = move |event| drop(sender.send(event));
    (EngineThread::spawn(MemoryEngine::default(), options, report).expect("the engine thread starts"), events)
}

#[test]
fn thread_reports_written_and_durable_marks() {
    let (thread, events) = spawn_thread(EngineOptions::default());
    for i in 0..10 {
        let command = EngineCommand::Write(group_write(GROUP_A, &[("k", Some("v"))], &i.to_string()));
        thread.submit(command).expect("the queue has capacity");
    }
    thread.submit(EngineCommand::Sync).expect("the queue has capacity");
    let mut last_mark = None;
    for event in &events {
        match event {
            EngineEvent::Written(GROUP_A, mark) => last_mark = Some(mark),
            EngineEvent::Durable(GROUP_A, mark) => {
                assert_eq!(mark, bytes("9"));
                break;
            }
            other => panic!("unexpected {other:?}"),
        }
    }
    assert_eq!(last_mark, Some(bytes("9")));
    assert_eq!(thread.queued_bytes(), 0);
    thread.submit(EngineCommand::Write(group_write(GROUP_B, &[], "last"))).expect("the queue has capacity");
    drop(thread);
    assert!(events.iter().any(|event| event == EngineEvent::Durable(GROUP_B, bytes("last"))), "dropping the thread syncs the engine");
}

#[test]
fn thread_syncs_after_enough_bytes_or_transactions() {
    for options in
        [EngineOptions { sync_transactions: 1, ..EngineOptions::default() }, EngineOptions { sync_bytes: 100, ..EngineOptions::default() }]
    {
        let (thread, events) = spawn_thread(options);
        thread.submit(EngineCommand::Write(group_write(GROUP_A, &[("k", Some("v"))], "m"))).expect("the queue has capacity");
        assert_eq!(events.recv(), Ok(EngineEvent::Written(GROUP_A, bytes("m"))));
        assert_eq!(events.recv(), Ok(EngineEvent::Durable(GROUP_A, bytes("m"))));
    }
}

/// An engine that waits for a permit before each transaction, and can be made to fail.
struct GatedEngine {
    permits: Receiver<bool>,
    inner: MemoryEngine,
}

impl Engine for GatedEngine {
    fn apply(&mut self, writes: &[GroupWrite], is_durable: bool) -> Result<(), EngineError> {
        match self.permits.recv() {
            Ok(true) => self.inner.apply(writes, is_durable),
            _ => Err(EngineError { operation: "write", full: true, message: "injected failure".into() }),
        }
    }
    fn replace(&mut self, write: &GroupWrite) -> Result<(), EngineError> {
        self.inner.replace(write)
    }
    fn begin_install(&mut self, group: GroupId) -> Result<(), EngineError> {
        self.inner.begin_install(group)
    }
    fn install(&mut self, group: GroupId, batch: &WriteBatch) -> Result<(), EngineError> {
        self.inner.install(group, batch)
    }
    fn abort_install(&mut self, group: GroupId) -> Result<(), EngineError> {
        self.inner.abort_install(group)
    }
    fn finish_install(&mut self, group: GroupId, mark: &Bytes) -> Result<(), EngineError> {
        self.inner.finish_install(group, mark)
    }
    fn compact(&mut self) -> Result<bool, EngineError> {
        self.inner.compact()
    }
    fn reader(&self) -> Arc<dyn EngineReader> {
        self.inner.reader()
    }
}

#[test]
fn compaction_frees_space_unless_a_view_is_held() {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("state.redb");
    let mut engine = RedbEngine::open(&path, CACHE_BYTES).expect("the engine opens");
    let large = "v".repeat(100_000);
    let keys: Vec<String> = (0..200).map(|i| format!("{i:04}")).collect();
    let large: Vec<_> = keys.iter().map(|key| (key.as_str(), Some(large.as_str()))).collect();
    let deletes: Vec<_> = keys.iter().map(|key| (key.as_str(), None)).collect();
    engine.apply(&[group_write(GROUP_A, &large, "m1")], true).expect("the write is applied");
    engine
        .apply(&[group_write(GROUP_A, &deletes, "m2"), group_write(GROUP_A, &[("left", Some("1"))], "m3")], true)
        .expect("the write is applied");
    let file_bytes = || std::fs::metadata(&path).expect("the file exists").len();
    let file_bytes_before = file_bytes();
    let view = engine.reader().view(GROUP_A).expect("the view opens").expect("the state exists");
    assert_eq!(engine.compact(), Ok(false));
    drop(view);
    assert_eq!(engine.compact(), Ok(true));
    assert!(file_bytes() < file_bytes_before / 4, "{} of {file_bytes_before} bytes are left", file_bytes());
    assert_eq!(format_state(&*engine.reader(), GROUP_A), "m3: left=1");
}

#[test]
fn thread_reports_events_in_order() {
    let (thread, events) = spawn_thread(EngineOptions::default());
    thread.submit(EngineCommand::Write(group_write(GROUP_A, &[("k", Some("v"))], "m"))).expect("the queue has capacity");
    thread.submit(EngineCommand::Barrier(7)).expect("the queue has capacity");
    thread.submit(EngineCommand::Compact(8)).expect("the queue has capacity");
    let reported_events = [
        EngineEvent::Written(GROUP_A, bytes("m")),
        EngineEvent::Completed(7, true),
        EngineEvent::Durable(GROUP_A, bytes("m")),
        EngineEvent::Completed(8, true),
    ];
    assert_eq!(events.iter().take(4).collect::<Vec<_>>(), reported_events);
}

#[test]
fn thread_returns_commands_when_full_or_failed() {
    let (permit_sender, permits) = mpsc::channel();
    let (sender, events) = mpsc::channel();
    let engine = GatedEngine { permits, inner: MemoryEngine::default() };
    let options = EngineOptions { queue_commands_max: 2, ..EngineOptions::default() };
    let thread = EngineThread::spawn(engine, options, move |event| drop(sender.send(event))).expect("the engine thread starts");
    let command = EngineCommand::Write(group_write(GROUP_A, &[("k", Some("v"))], "m"));
    let mut submit_error = None;
    for _ in 0..2_000_000 {
        if let Err(error) = thread.submit(command.clone()) {
            submit_error = Some(error);
            break;
        }
    }
    assert_eq!(submit_error, Some(SubmitError::QueueFull(command.clone())));
    permit_sender.send(false).expect("the engine is waiting");
    let failure = EngineError { operation: "write", full: true, message: "injected failure".into() };
    assert_eq!(events.recv(), Ok(EngineEvent::Failed(failure.clone())));
    assert_eq!(thread.submit(command), Err(SubmitError::Failed(failure)));
    assert!(events.recv().is_err(), "nothing is reported after a failure");
}

#[test]
fn thread_queue_is_bounded_in_bytes() {
    let (_permit_sender, permits) = mpsc::channel();
    let engine = GatedEngine { permits, inner: MemoryEngine::default() };
    let options = EngineOptions { queue_bytes_max: 1000, ..EngineOptions::default() };
    let thread = EngineThread::spawn(engine, options, drop).expect("the engine thread starts");
    let large = "v".repeat(5000);
    let command = || EngineCommand::Write(group_write(GROUP_A, &[("k", Some(&large))], "m"));
    let accepted_count = (0..1000).filter(|_| thread.submit(command()).is_ok()).count();
    assert!((1..=4).contains(&accepted_count), "the queue accepted {accepted_count} commands");
    drop(_permit_sender);
}

/// A flipped bit, a zeroed sector or a truncation is either detected on open or has no effect.
#[test]
fn corruption_is_rejected_on_open_or_harmless() {
    let scratch = tempfile::tempdir().unwrap();
    let (closed_path, crashed_path, corrupted_path) =
        (scratch.path().join("state.redb"), scratch.path().join("crashed.redb"), scratch.path().join("corrupted.redb"));
    let expected = write_test_files(&closed_path, &crashed_path);
    let mut rng = concur_base::Rng::new(7);
    for file in [closed_path, crashed_path] {
        let intact_bytes = std::fs::read(&file).expect("the read succeeds");
        let used_offsets: Vec<usize> = (0..intact_bytes.len()).filter(|&offset| intact_bytes[offset] != 0 || offset < 4_096).collect();
        for corruption in ["bit flip", "zeroed sector", "truncation"] {
            let (mut rejected_count, mut harmless_count) = (0, 0);
            for _ in 0..60 {
                let offset = used_offsets[rng.below(used_offsets.len() as u64) as usize];
                let mut bytes = intact_bytes.clone();
                match corruption {
                    "bit flip" => bytes[offset] ^= 1 << rng.below(8),
                    "zeroed sector" => bytes[offset / 512 * 512..][..512].fill(0),
                    _ => bytes.truncate(offset),
                }
                std::fs::write(&corrupted_path, bytes).expect("the write succeeds");
                let Ok(engine) = RedbEngine::open(&corrupted_path, CACHE_BYTES) else {
                    rejected_count += 1;
                    continue;
                };
                let reader = engine.reader();
                assert_eq!(
                    [format_state(&*reader, GROUP_A), format_state(&*reader, GROUP_B)],
                    expected,
                    "{corruption} at {offset} of {}",
                    file.display()
                );
                harmless_count += 1;
            }
            assert!(rejected_count > 0, "{corruption}, {}: no corruption was detected ({harmless_count} were harmless)", file.display());
        }
    }
}

/// Writes two files, one closed cleanly and one as a crash leaves it, and returns their common contents.
fn write_test_files(closed_path: &std::path::Path, crashed_path: &std::path::Path) -> [String; 2] {
    let mut engine = RedbEngine::open(closed_path, CACHE_BYTES).expect("the engine opens");
    let long_value = "v".repeat(6_000);
    for round in 0..40 {
        let entries: Vec<(String, String)> = (0..50).map(|i| (format!("key {}", round * 50 + i), format!("value {round} {i}"))).collect();
        let mut entries: Vec<_> = entries.iter().map(|(key, value)| (key.as_str(), Some(value.as_str()))).collect();
        entries.push(("long", Some(&long_value)));
        engine.apply(&[group_write(GROUP_A, &entries, &format!("m{round}"))], round % 4 == 3).expect("the write is applied");
    }
    engine.apply(&[group_write(GROUP_B, &[("a", Some("1"))], "m1")], true).expect("the write is applied");
    std::fs::copy(closed_path, crashed_path).expect("the file is copied");
    [format_state(&*engine.reader(), GROUP_A), format_state(&*engine.reader(), GROUP_B)]
}
