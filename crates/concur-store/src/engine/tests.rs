//! Tests of both engines. Guarantees that they share are tested on both.

mod packed;

use std::sync::mpsc::{self, Receiver};

use concur_core::StoredState;

use super::*;

const G: GroupId = GroupId(1);
const H: GroupId = GroupId(2);
const CACHE_BYTES: usize = 1 << 20;

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn write(group: GroupId, entries: &[(&str, Option<&str>)], mark: &str) -> GroupWrite {
    GroupWrite { group, batch: make_batch(entries), mark: bytes(mark) }
}

fn make_batch(entries: &[(&str, Option<&str>)]) -> WriteBatch {
    entries.iter().map(|(key, value)| (bytes(key), value.map(bytes))).collect()
}

/// Formats a group's whole state.
fn format_state(reader: &dyn EngineReader, group: GroupId) -> String {
    let Some(view) = reader.view(group).expect("views") else {
        return "nothing".into();
    };
    let mut text = format!("{}:", String::from_utf8_lossy(&view.mark));
    for entry in view.entries().expect("reads") {
        let (key, value) = entry.expect("reads");
        text += &format!(" {}={}", String::from_utf8_lossy(&key), String::from_utf8_lossy(&value));
    }
    text
}

fn with_each_engine(check: impl Fn(&mut dyn Engine)) {
    let scratch = tempfile::tempdir().unwrap();
    check(&mut MemoryEngine::default());
    check(&mut RedbEngine::open(&scratch.path().join("state.redb"), CACHE_BYTES).expect("opens"));
    check(&mut packed::open(&scratch.path().join("packed.redb")));
}

#[test]
fn engine_isolates_groups_and_their_marks() {
    with_each_engine(|engine| {
        let reader = engine.reader();
        assert_eq!(format_state(&*reader, G), "nothing");
        let first = [write(G, &[("a", Some("1")), ("b", Some("2"))], "m1"), write(H, &[("a", Some("9"))], "m7")];
        engine.apply(&first, false).expect("applies");
        engine.apply(&[write(G, &[("a", None), ("c", Some("3")), ("c", Some("4"))], "m2")], true).expect("applies");
        assert_eq!(format_state(&*reader, G), "m2: b=2 c=4");
        assert_eq!(format_state(&*reader, H), "m7: a=9");
        assert_eq!(reader.get(G, b"c").expect("gets"), Some(bytes("4")));
        assert_eq!(reader.get(G, b"a").expect("gets"), None);
        assert_eq!(reader.mark(H).expect("reads"), Some(bytes("m7")));
        assert_eq!(reader.groups().expect("reads"), [G, H]);
    });
}

#[test]
fn replace_leaves_exactly_the_given_entries() {
    with_each_engine(|engine| {
        let before = [write(G, &[("a", Some("1")), ("b", Some("2")), ("c", Some("3"))], "m1"), write(H, &[("a", Some("9"))], "m7")];
        engine.apply(&before, true).expect("applies");
        engine.replace(&write(G, &[("a", Some("1")), ("c", Some("4")), ("d", Some("5")), ("d", None)], "m2")).expect("replaces");
        assert_eq!(format_state(&*engine.reader(), G), "m2: a=1 c=4");
        assert_eq!(format_state(&*engine.reader(), H), "m7: a=9");
    });
}

#[test]
fn view_does_not_change_with_later_writes() {
    with_each_engine(|engine| {
        engine.apply(&[write(G, &[("a", Some("1"))], "m1")], false).expect("applies");
        let view = engine.reader().view(G).expect("views").expect("the state exists");
        engine.apply(&[write(G, &[("a", Some("2")), ("b", Some("3"))], "m2")], true).expect("applies");
        assert_eq!(view.mark, bytes("m1"));
        for _ in 0..2 {
            let entries: Vec<_> = view.entries().expect("reads").collect::<Result<_, _>>().expect("reads");
            assert_eq!(entries, [(bytes("a"), bytes("1"))]);
        }
    });
}

#[test]
fn install_replaces_the_state_atomically() {
    with_each_engine(|engine| {
        let reader = engine.reader();
        engine.apply(&[write(G, &[("old", Some("1"))], "m1")], true).expect("applies");
        engine.begin_install(G).expect("begins");
        engine.install(G, &make_batch(&[("given up", Some("1"))])).expect("installs");
        engine.begin_install(G).expect("begins again");
        engine.install(G, &make_batch(&[("x", Some("1"))])).expect("installs");
        engine.install(G, &make_batch(&[("y", Some("2"))])).expect("installs");
        assert_eq!(format_state(&*reader, G), "m1: old=1");
        engine.begin_install(H).expect("begins for another group");
        engine.install(H, &make_batch(&[("dropped", Some("1"))])).expect("installs");
        engine.abort_install(H).expect("aborts");
        engine.abort_install(H).expect("aborting twice is harmless");
        assert!(reader.view(H).expect("reads").is_none());
        engine.finish_install(G, &bytes("m9")).expect("finishes");
        assert_eq!(format_state(&*reader, G), "m9: x=1 y=2");
        engine.apply(&[write(G, &[("z", Some("3"))], "m10")], true).expect("applies");
        assert_eq!(format_state(&*reader, G), "m10: x=1 y=2 z=3");
    });
}

#[test]
fn restart_keeps_durable_writes_and_drops_unfinished_installs() {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("state.redb");
    let mut engine = RedbEngine::open(&path, CACHE_BYTES).expect("opens");
    engine.apply(&[write(G, &[("a", Some("1"))], "m1")], true).expect("applies");
    engine.begin_install(G).expect("begins");
    engine.install(G, &make_batch(&[("half", Some("1"))])).expect("installs");
    engine.apply(&[], true).expect("syncs");
    // A copy of the open file is what a crash would leave.
    let crashed = scratch.path().join("crashed.redb");
    std::fs::copy(&path, &crashed).expect("copies");
    let mut engine = RedbEngine::open(&crashed, CACHE_BYTES).expect("opens after a crash");
    assert_eq!(format_state(&*engine.reader(), G), "m1: a=1");
    engine.begin_install(G).expect("begins");
    engine.finish_install(G, &bytes("m5")).expect("finishes");
    drop(engine);
    let engine = RedbEngine::open(&crashed, CACHE_BYTES).expect("opens");
    assert_eq!(format_state(&*engine.reader(), G), "m5:");
}

#[test]
fn rewrite_replaces_the_file_atomically() {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("state.redb");
    let mut engine = RedbEngine::open(&path, CACHE_BYTES).expect("opens");
    engine.apply(&[write(G, &[("a", Some("1"))], "m1")], true).expect("applies");
    let view = engine.reader().view(G).expect("views").expect("the state exists");
    engine.apply(&[write(G, &[("b", Some("2"))], "m2")], false).expect("applies");
    // A directory that cannot be removed blocks the temporary name.
    let temporary = path.with_extension("new");
    std::fs::create_dir_all(temporary.join("full")).expect("creates");
    engine.rewrite(u64::MAX).expect_err("it cannot create the file");
    assert_eq!(state_after_crash(&path), "m1: a=1");
    std::fs::remove_dir_all(&temporary).expect("removes");
    engine.begin_install(G).expect("begins");
    engine.install(G, &make_batch(&[("x", Some("1"))])).expect("installs");
    engine.rewrite(u64::MAX).expect("rewrites");
    assert_eq!(state_after_crash(&path), "m2: a=1 b=2");
    assert_eq!(view.entries().expect("reads").collect::<Vec<_>>(), [Ok((bytes("a"), bytes("1")))]);
    engine.finish_install(G, &bytes("m3")).expect("finishes");
    assert_eq!(state_after_crash(&path), "m3: x=1");
}

/// The state that a restart would find if the process were killed now.
fn state_after_crash(path: &std::path::Path) -> String {
    let copy = path.with_file_name("crashed.redb");
    std::fs::copy(path, &copy).expect("copies");
    format_state(&*RedbEngine::open(&copy, CACHE_BYTES).expect("opens").reader(), G)
}

#[test]
fn stalled_engine_serves_reads_and_reports_nothing_durable() {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("state.redb");
    let mut engine = RedbEngine::open(&path, CACHE_BYTES).expect("opens");
    engine.apply(&[write(G, &[("a", Some("1"))], "m1")], true).expect("applies");
    let stored = engine.stored_state(G, 0).expect("reads");
    engine.inject_disk_full();
    let (sender, events) = mpsc::channel();
    let thread = EngineThread::spawn(engine, EngineOptions::default(), move |event| drop(sender.send(event))).expect("starts");
    let run = |commands: Vec<EngineCommand>| -> Vec<_> {
        commands.into_iter().chain([EngineCommand::Barrier(0)]).for_each(|command| thread.submit(command).expect("the queue has capacity"));
        let before = events.iter().take_while(|event| !matches!(event, EngineEvent::Completed(..)));
        before.filter(|event| !matches!(event, EngineEvent::Written(..) | EngineEvent::Synced(_))).collect()
    };
    let reported = run(vec![EngineCommand::Write(write(G, &[("b", Some("2"))], "m2")), EngineCommand::Sync, EngineCommand::Rewrite(0)]);
    assert!(matches!(&reported[..], [EngineEvent::Stalled(a), EngineEvent::Rewritten(Err(b))] if a.full && b.full), "{reported:?}");
    assert_eq!((stored.get(b"b"), state_after_crash(&path)), (Ok(Some(bytes("2"))), "m1: a=1".into()));
    assert_eq!(run(vec![EngineCommand::Rewrite(u64::MAX)]), [EngineEvent::Durable(G, bytes("m2")), EngineEvent::Rewritten(Ok(()))]);
    assert_eq!((stored.get(b"a"), state_after_crash(&path)), (Ok(Some(bytes("1"))), "m2: a=1 b=2".into()));
}

#[test]
fn stored_state_handle_shows_one_generation() {
    let scratch = tempfile::tempdir().unwrap();
    let mut engine = RedbEngine::open(&scratch.path().join("state.redb"), CACHE_BYTES).expect("opens");
    let first = engine.stored_state(G, 0).expect("reads");
    let handles = [first.clone(), first.next_generation(), first.next_generation().next_generation()];
    let read_all = || handles.each_ref().map(|stored| stored.get(b"k").expect("reads").unwrap_or_default());
    engine.apply(&[write(G, &[("k", Some("0"))], "m1")], false).expect("applies");
    for (value, expected) in [("1", ["0", "1", ""]), ("2", ["0", "", "2"])] {
        engine.abort_install(G).expect("aborts");
        engine.begin_install(G).expect("begins");
        engine.install(G, &make_batch(&[("k", Some(value))])).expect("installs");
        assert_eq!(read_all(), expected);
    }
    engine.finish_install(G, &bytes("m2")).expect("finishes");
    engine.apply(&[write(G, &[("k", Some("3"))], "m3")], false).expect("applies");
    assert_eq!(read_all(), ["", "", "3"]);
}

#[test]
fn discard_unfinished_removes_only_files_without_magic_number() {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("state.redb");
    assert!(!RedbEngine::discard_unfinished(&path).expect("a missing file is not an error"));
    std::fs::write(&path, vec![0; 1 << 16]).expect("writes");
    assert!(RedbEngine::open(&path, CACHE_BYTES).is_err(), "open cannot tell an unfinished file from a damaged one");
    assert!(RedbEngine::discard_unfinished(&path).expect("removes"));
    drop(RedbEngine::open(&path, CACHE_BYTES).expect("opens"));
    assert!(!RedbEngine::discard_unfinished(&path).expect("reads"));
}

fn spawn_thread(options: EngineOptions) -> (EngineThread, Receiver<EngineEvent>) {
    let (sender, events) = mpsc::channel();
    let report = move |event| drop(sender.send(event));
    (EngineThread::spawn(MemoryEngine::default(), options, report).expect("starts"), events)
}

#[test]
fn thread_reports_written_and_durable_marks() {
    let (thread, events) = spawn_thread(EngineOptions::default());
    for i in 0..10 {
        let command = EngineCommand::Write(write(G, &[("k", Some("v"))], &i.to_string()));
        thread.submit(command).expect("the queue has capacity");
    }
    thread.submit(EngineCommand::Sync).expect("the queue has capacity");
    let mut last = None;
    for event in &events {
        match event {
            EngineEvent::Written(G, mark) => last = Some(mark),
            EngineEvent::Durable(G, mark) => {
                assert_eq!(mark, bytes("9"));
                break;
            }
            other => panic!("unexpected {other:?}"),
        }
    }
    assert_eq!(last, Some(bytes("9")));
    assert_eq!(thread.queued_bytes(), 0);
    thread.submit(EngineCommand::Write(write(H, &[], "last"))).expect("the queue has capacity");
    drop(thread);
    assert!(events.iter().any(|event| event == EngineEvent::Durable(H, bytes("last"))), "dropping it syncs");
}

#[test]
fn thread_syncs_after_enough_bytes_or_transactions() {
    for options in
        [EngineOptions { sync_transactions: 1, ..EngineOptions::default() }, EngineOptions { sync_bytes: 100, ..EngineOptions::default() }]
    {
        let (thread, events) = spawn_thread(options);
        thread.submit(EngineCommand::Write(write(G, &[("k", Some("v"))], "m"))).expect("the queue has capacity");
        assert_eq!(events.recv(), Ok(EngineEvent::Written(G, bytes("m"))));
        assert_eq!(events.recv(), Ok(EngineEvent::Durable(G, bytes("m"))));
    }
}

/// An engine that waits for a permit before each transaction, and can be made to fail.
struct GatedEngine {
    permits: Receiver<bool>,
    inner: MemoryEngine,
}

impl Engine for GatedEngine {
    fn apply(&mut self, writes: &[GroupWrite], durable: bool) -> Result<(), EngineError> {
        match self.permits.recv() {
            Ok(true) => self.inner.apply(writes, durable),
            _ => Err(EngineError { operation: "write", full: true, message: "no".into() }),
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
    let mut engine = RedbEngine::open(&path, CACHE_BYTES).expect("opens");
    let large = "v".repeat(100_000);
    let keys: Vec<String> = (0..200).map(|i| format!("{i:04}")).collect();
    let large: Vec<_> = keys.iter().map(|key| (key.as_str(), Some(large.as_str()))).collect();
    let deletes: Vec<_> = keys.iter().map(|key| (key.as_str(), None)).collect();
    engine.apply(&[write(G, &large, "m1")], true).expect("applies");
    engine.apply(&[write(G, &deletes, "m2"), write(G, &[("left", Some("1"))], "m3")], true).expect("applies");
    let bytes_now = || std::fs::metadata(&path).expect("the file exists").len();
    let before = bytes_now();
    let view = engine.reader().view(G).expect("views").expect("the state exists");
    assert_eq!(engine.compact(), Ok(false));
    drop(view);
    assert_eq!(engine.compact(), Ok(true));
    assert!(bytes_now() < before / 4, "{} of {before} bytes are left", bytes_now());
    assert_eq!(format_state(&*engine.reader(), G), "m3: left=1");
}

#[test]
fn thread_reports_events_in_order() {
    let (thread, events) = spawn_thread(EngineOptions::default());
    thread.submit(EngineCommand::Write(write(G, &[("k", Some("v"))], "m"))).expect("the queue has capacity");
    thread.submit(EngineCommand::Barrier(7)).expect("the queue has capacity");
    thread.submit(EngineCommand::Compact(8)).expect("the queue has capacity");
    let reported = [
        EngineEvent::Written(G, bytes("m")),
        EngineEvent::Completed(7, true),
        EngineEvent::Durable(G, bytes("m")),
        EngineEvent::Completed(8, true),
    ];
    assert_eq!(events.iter().take(4).collect::<Vec<_>>(), reported);
}

#[test]
fn thread_returns_commands_when_full_or_failed() {
    let (allow, permits) = mpsc::channel();
    let (sender, events) = mpsc::channel();
    let engine = GatedEngine { permits, inner: MemoryEngine::default() };
    let options = EngineOptions { queue_max: 2, ..EngineOptions::default() };
    let thread = EngineThread::spawn(engine, options, move |event| drop(sender.send(event))).expect("starts");
    let command = EngineCommand::Write(write(G, &[("k", Some("v"))], "m"));
    let mut rejected = None;
    for _ in 0..2_000_000 {
        if let Err(error) = thread.submit(command.clone()) {
            rejected = Some(error);
            break;
        }
    }
    assert_eq!(rejected, Some(SubmitError::Busy(command.clone())));
    allow.send(false).expect("the engine is waiting");
    let failure = EngineError { operation: "write", full: true, message: "no".into() };
    assert_eq!(events.recv(), Ok(EngineEvent::Failed(failure.clone())));
    assert_eq!(thread.submit(command), Err(SubmitError::Failed(failure)));
    assert!(events.recv().is_err(), "nothing is reported after a failure");
}

#[test]
fn thread_queue_is_bounded_in_bytes() {
    let (_allow, permits) = mpsc::channel();
    let engine = GatedEngine { permits, inner: MemoryEngine::default() };
    let options = EngineOptions { queue_bytes_max: 1000, ..EngineOptions::default() };
    let thread = EngineThread::spawn(engine, options, drop).expect("starts");
    let large = "v".repeat(5000);
    let command = || EngineCommand::Write(write(G, &[("k", Some(&large))], "m"));
    let accepted = (0..1000).filter(|_| thread.submit(command()).is_ok()).count();
    assert!((1..=4).contains(&accepted), "{accepted} accepted");
    drop(_allow);
}

/// A flipped bit, a zeroed sector or a truncation is either detected on open or has no effect.
#[test]
fn corruption_is_rejected_on_open_or_harmless() {
    let scratch = tempfile::tempdir().unwrap();
    let (closed, crashed, corrupted) =
        (scratch.path().join("state.redb"), scratch.path().join("left.redb"), scratch.path().join("hurt.redb"));
    let expected = write_test_files(&closed, &crashed);
    let mut rng = concur_core::Rng::new(7);
    for file in [closed, crashed] {
        let intact = std::fs::read(&file).expect("reads");
        let used: Vec<usize> = (0..intact.len()).filter(|&at| intact[at] != 0 || at < 4_096).collect();
        for kind in ["flipped", "emptied", "cut"] {
            let (mut rejected, mut harmless) = (0, 0);
            for _ in 0..60 {
                let at = used[rng.below(used.len() as u64) as usize];
                let mut bytes = intact.clone();
                match kind {
                    "flipped" => bytes[at] ^= 1 << rng.below(8),
                    "emptied" => bytes[at / 512 * 512..][..512].fill(0),
                    _ => bytes.truncate(at),
                }
                std::fs::write(&corrupted, bytes).expect("writes");
                let Ok(engine) = RedbEngine::open(&corrupted, CACHE_BYTES) else {
                    rejected += 1;
                    continue;
                };
                let reader = engine.reader();
                assert_eq!([format_state(&*reader, G), format_state(&*reader, H)], expected, "{kind} at {at} of {}", file.display());
                harmless += 1;
            }
            assert!(rejected > 0, "{kind}, {}: {harmless} harmless", file.display());
        }
    }
}

/// Writes two files, one closed cleanly and one as a crash leaves it, and returns their common contents.
fn write_test_files(closed: &std::path::Path, crashed: &std::path::Path) -> [String; 2] {
    let mut engine = RedbEngine::open(closed, CACHE_BYTES).expect("opens");
    let long = "v".repeat(6_000);
    for round in 0..40 {
        let entries: Vec<(String, String)> = (0..50).map(|i| (format!("key {}", round * 50 + i), format!("value {round} {i}"))).collect();
        let mut entries: Vec<_> = entries.iter().map(|(key, value)| (key.as_str(), Some(value.as_str()))).collect();
        entries.push(("long", Some(&long)));
        engine.apply(&[write(G, &entries, &format!("m{round}"))], round % 4 == 3).expect("applies");
    }
    engine.apply(&[write(H, &[("a", Some("1"))], "m1")], true).expect("applies");
    std::fs::copy(closed, crashed).expect("copies");
    [format_state(&*engine.reader(), G), format_state(&*engine.reader(), H)]
}
