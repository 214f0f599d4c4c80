//! `LogWriter` passes a node's log lines to background threads, so that an output that blocks or fails costs lines and nothing else.
//!
//! Each output has two bounded queues: one for access records, and one for all other lines.

use concur_node::log_loss::{ACCESS_RECORD, count_dropped_line};
use std::backtrace::{Backtrace, BacktraceStatus};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder};
use tracing_subscriber::fmt::MakeWriter;

/// A full queue drops new lines.
const QUEUED_LINES_MAX: usize = 4096;
/// How long the process waits for the queued lines, and then for its last message.
const WAIT_MAX: Duration = Duration::from_secs(1);

static HAS_STARTED: AtomicBool = AtomicBool::new(false);
static REOPEN_COUNT: AtomicUsize = AtomicUsize::new(0);
/// The lines in all queues.
static PENDING_LINES: AtomicUsize = AtomicUsize::new(0);

/// An open output, with its path unless it is a standard stream.
#[derive(Clone)]
pub(crate) struct LogFile {
    file: Arc<File>,
    path: Option<PathBuf>,
}

pub(crate) struct LogWriter {
    access_records: Queues,
    other_lines: Queues,
}

impl LogWriter {
    pub(crate) fn start(outputs: Vec<LogFile>) -> Self {
        HAS_STARTED.store(true, SeqCst);
        // With the default hook, a panicking node would hang instead of exiting.
        std::panic::set_hook(Box::new(|panic| {
            let (thread, backtrace) = (std::thread::current(), Backtrace::capture());
            let frames = if backtrace.status() == BacktraceStatus::Captured { backtrace.to_string() } else { String::new() };
            write_stderr(format!("thread '{}' {panic}\n{frames}", thread.name().unwrap_or("<unnamed>")));
        }));

        Self { access_records: Queues::start(&outputs, true), other_lines: Queues::start(&outputs, false) }
    }
}

/// A standard stream as an output. Unlike the stream itself, it has no lock that a blocked write would keep.
pub(crate) fn stream_output(stream: impl AsFd) -> io::Result<LogFile> {
    Ok(LogFile { file: Arc::new(stream.as_fd().try_clone_to_owned()?.into()), path: None })
}

pub(crate) fn file_output(path: &Path) -> io::Result<LogFile> {
    Ok(LogFile { file: Arc::new(File::options().create(true).append(true).open(path)?), path: Some(path.into()) })
}

/// Makes each output open its path again before its next line, because the file may have been rotated.
pub(crate) fn reopen_files() {
    REOPEN_COUNT.fetch_add(1, SeqCst);
}

/// Waits for the queued lines, but not for long.
pub(crate) fn flush() {
    wait_briefly(|| PENDING_LINES.load(SeqCst) == 0);
}

/// Writes to standard error, ignoring errors. In a node, the text follows the queued lines, and the wait is bounded.
pub(crate) fn write_stderr(text: String) {
    let write = move || drop(io::stderr().write_all(text.as_bytes()));
    if !HAS_STARTED.load(SeqCst) {
        return write();
    }

    flush();
    match std::thread::Builder::new().spawn(write.clone()) {
        Ok(thread) => wait_briefly(|| thread.is_finished()),
        Err(_) => write(),
    }
}

fn wait_briefly(is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + WAIT_MAX;
    while !is_done() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(1));
    }
}

impl<'a> MakeWriter<'a> for LogWriter {
    type Writer = &'a Queues;

    fn make_writer(&'a self) -> &'a Queues {
        &self.other_lines
    }

    fn make_writer_for(&'a self, event: &tracing::Metadata<'_>) -> &'a Queues {
        if event.name() == ACCESS_RECORD { &self.access_records } else { &self.other_lines }
    }
}

/// Every output's queue for one class of lines.
pub(crate) struct Queues {
    queues: Mutex<Vec<NonBlocking>>,
    has_access_records: bool,
}

impl Queues {
    fn start(files: &[LogFile], has_access_records: bool) -> Self {
        let start_queue = |file: &LogFile| {
            let builder = NonBlockingBuilder::default().buffered_lines_limit(QUEUED_LINES_MAX).thread_name("log-output");
            let (queue, guard) = builder.finish(Output { target: file.clone(), reopen_count: 0, has_access_records });
            // The guard's own flush prints to standard output if the queue is full, which may block or panic.
            std::mem::forget(guard);
            queue
        };
        Self { queues: Mutex::new(files.iter().map(start_queue).collect()), has_access_records }
    }
}

impl Write for &Queues {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        for queue in self.queues.lock().unwrap_or_else(PoisonError::into_inner).iter_mut() {
            let dropped_before = queue.error_counter().dropped_lines();
            PENDING_LINES.fetch_add(1, SeqCst);
            if queue.write_all(line).is_err() || queue.error_counter().dropped_lines() > dropped_before {
                count_dropped_line(self.has_access_records);
                PENDING_LINES.fetch_sub(1, SeqCst);
            }
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The end of a queue.
struct Output {
    target: LogFile,
    reopen_count: usize,
    has_access_records: bool,
}

impl Write for Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // If the path cannot be opened, the old file is better than none.
        let reopen_count = REOPEN_COUNT.load(SeqCst);
        if std::mem::replace(&mut self.reopen_count, reopen_count) != reopen_count
            && let Some(Ok(reopened)) = self.target.path.as_deref().map(file_output)
        {
            self.target = reopened;
        }

        if self.target.file.write_all(line).is_err() {
            count_dropped_line(self.has_access_records);
        }
        PENDING_LINES.fetch_sub(1, SeqCst);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
