//! `EngineThread` runs an engine on its own thread.
//!
//! Commands arrive through a queue that is bounded in count and in bytes. If the queue is full, the command is returned to the caller.
//! Consecutive queued writes are coalesced into one transaction. A transaction is made durable after a number of bytes or transactions, or
//! on request. There is no timer: the owner sends [`EngineCommand::Sync`] if it wants periodic syncs.
//!
//! A defragmentation or a scrub copies the state in steps, one after each command. Without commands, each step is followed by a pause as
//! long as the step took.
//!
//! While the engine is stalled, commands are executed but nothing is reported as durable. Any other error is reported once. From then on
//! every command is rejected, and queued commands are dropped.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::Bytes;
use concur_base::{EncodedEntries, GroupId};

use super::{Engine, EngineError, EngineReader, GroupWrite, RewriteOptions, RewriteProgress, WriteBatch};

/// The bytes charged for a command in addition to its keys and values.
const COMMAND_OVERHEAD_BYTES: usize = 64;

/// Above this backlog the engine stops pausing between writes, because an epoch change or a joining member waits for it to catch up.
const URGENT_BACKLOG_BYTES: usize = 1 << 20;

/// The shortest pause between two steps of a rewrite.
const REWRITE_PAUSE_MIN: Duration = Duration::from_micros(500);
const REWRITE_PAUSE_MAX: Duration = Duration::from_millis(20);

/// Limits and intervals of an [`EngineThread`].
#[derive(Clone, Copy, Debug)]
pub struct EngineOptions {
    /// The maximum number of queued commands.
    pub queue_commands_max: usize,
    /// The maximum queued bytes of keys, values and marks. A single larger command is accepted if the queue is empty.
    pub queue_bytes_max: usize,
    /// The size at which a transaction stops coalescing queued writes.
    pub transaction_bytes_max: usize,
    /// Sync after this many bytes.
    pub sync_bytes: usize,
    /// Sync after this many transactions.
    pub sync_transactions: usize,
}

impl Default for EngineOptions {
    fn default() -> Self {
        EngineOptions {
            queue_commands_max: 1024,
            queue_bytes_max: 32 << 20,
            transaction_bytes_max: 1 << 20,
            sync_bytes: 16 << 20,
            sync_transactions: 256,
        }
    }
}

/// A command for the engine thread. Commands are executed in submission order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EngineCommand {
    /// Apply changes to a group's state.
    Write(GroupWrite),
    /// Replace a group's state with these entries.
    Replace(GroupWrite),
    /// Change the stored index of a group's state.
    WriteIndex(GroupId, WriteBatch),
    /// See [`Engine::pack`].
    Pack,
    /// See [`Engine::allow_split_bodies`].
    AllowSplitBodies,
    /// Make all earlier commands durable.
    Sync,
    /// Start staging a new state for a group.
    BeginInstall(GroupId),
    /// Add entries to the staged state.
    Install(GroupId, WriteBatch),
    /// Add entries in their wire encoding to the staged state.
    InstallEncoded(GroupId, EncodedEntries),
    /// Discard the staged state.
    AbortInstall(GroupId),
    /// Replace the group's state with the staged one, at this mark.
    FinishInstall(GroupId, Bytes),
    /// Report [`EngineEvent::Completed`] with this id once all earlier commands are done.
    Barrier(u64),
    /// Return unused space to the file system, and report whether that succeeded. Blocks readers meanwhile.
    Compact(u64),
    /// Like `Compact`, but writes a new file without blocking readers or later commands, if it fits. The fields are the id and the free
    /// disk space in bytes.
    Defragment(u64, u64),
    /// Check for unused space, and defragment if it pays. Send it every few seconds; see [`Engine::begin_rewrite_if_sparse`].
    Reclaim,
    /// Write a new file without removed data, and report [`EngineEvent::Scrubbed`]. Later commands do not wait for it.
    Scrub {
        /// The free disk space.
        free_bytes: u64,
        /// The part of it that the new file must leave free.
        headroom_bytes: u64,
    },
    /// Make an unfinished scrub fail.
    AbortScrub,
    /// End a stall by writing a new file, if it fits into this many free bytes.
    Rewrite(u64),
}

/// An event from the engine thread. The callback runs on that thread, so it should forward the event and return.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EngineEvent {
    /// Readers of the engine see a group's state up to this mark.
    Written(GroupId, Bytes),
    /// A group's state is durable up to this mark.
    Durable(GroupId, Bytes),
    /// The command with this id has completed. For a compaction, the flag is whether it was performed.
    Completed(u64, bool),
    /// A transaction is durable; the duration is that of its slowest sync.
    Synced(Duration),
    /// A disk write failed; see [`Engine::stall_error`].
    Stalled(EngineError),
    /// The result of [`EngineCommand::Rewrite`].
    Rewritten(Result<(), EngineError>),
    /// The result of [`EngineCommand::Scrub`]: the size of the keys and values that were copied.
    Scrubbed(Result<u64, EngineError>),
    /// The result of a defragmentation that [`EngineCommand::Reclaim`] found due, as for a scrub.
    Reclaimed(Result<u64, EngineError>),
    /// The engine failed. This is the last event.
    Failed(EngineError),
}

/// The reason a command was not queued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubmitError {
    /// The queue is full; the command is returned.
    QueueFull(EngineCommand),
    /// The engine failed.
    Failed(EngineError),
}

/// The handle of the engine thread. Dropping it executes the queued commands, syncs, and joins the thread.
pub struct EngineThread {
    queue: Option<SyncSender<EngineCommand>>,
    queued_bytes: Arc<AtomicUsize>,
    queue_bytes_max: usize,
    is_sync_awaited: Arc<AtomicBool>,
    failure: Arc<OnceLock<EngineError>>,
    reader: Arc<dyn EngineReader>,
    thread: Option<JoinHandle<()>>,
}

impl EngineThread {
    /// Starts the thread.
    pub fn spawn(
        engine: impl Engine + 'static,
        options: EngineOptions,
        on_event: impl FnMut(EngineEvent) + Send + 'static,
    ) -> io::Result<EngineThread> {
        let (queue, commands) = sync_channel(options.queue_commands_max.max(1));
        let (queued_bytes, failure) = (Arc::new(AtomicUsize::new(0)), Arc::new(OnceLock::new()));
        let (reader, is_sync_awaited) = (engine.reader(), Arc::<AtomicBool>::default());
        let worker = Worker {
            engine,
            options,
            on_event,
            commands,
            queued_bytes: queued_bytes.clone(),
            failure: failure.clone(),
            unsynced_marks: BTreeMap::new(),
            unsynced_bytes: 0,
            unsynced_transaction_count: 0,
            is_stalled: false,
            rewrites: VecDeque::new(),
            is_sync_awaited: is_sync_awaited.clone(),
        };
        let thread = thread::Builder::new().name("engine".into()).spawn(move || worker.run())?;
        let queue_bytes_max = options.queue_bytes_max;
        Ok(EngineThread { queue: Some(queue), queued_bytes, queue_bytes_max, is_sync_awaited, failure, reader, thread: Some(thread) })
    }

    /// Queues a command. Never blocks.
    pub fn submit(&self, command: EngineCommand) -> Result<(), SubmitError> {
        if let Some(error) = self.failure.get() {
            return Err(SubmitError::Failed(error.clone()));
        }
        let Some(queue) = &self.queue else {
            return Err(SubmitError::QueueFull(command));
        };
        let bytes = command_bytes(&command);
        let backlog_bytes = self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        if backlog_bytes > 0 && backlog_bytes + bytes > self.queue_bytes_max {
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return Err(SubmitError::QueueFull(command));
        }
        queue.try_send(command).map_err(|error| {
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            match error {
                TrySendError::Full(command) => SubmitError::QueueFull(command),
                TrySendError::Disconnected(_) => SubmitError::Failed(self.failure.get().cloned().unwrap_or_else(thread_exited_error)),
            }
        })
    }

    /// Makes the engine write without pauses, until it has executed an [`EngineCommand::Sync`] with nothing queued behind it.
    pub fn expedite_sync(&self) {
        self.is_sync_awaited.store(true, Ordering::Relaxed);
        self.reader.set_urgent();
    }

    /// The number of queued bytes.
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes.load(Ordering::Relaxed)
    }

    /// A reader for the engine, usable from any thread.
    pub fn reader(&self) -> Arc<dyn EngineReader> {
        self.reader.clone()
    }
}

impl Drop for EngineThread {
    fn drop(&mut self) {
        self.queue = None;
        if let Some(thread) = self.thread.take() {
            // The thread has already reported its panic.
            drop(thread.join());
        }
    }
}

impl std::fmt::Debug for EngineThread {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EngineThread")
            .field("queued_bytes", &self.queued_bytes())
            .field("failed", &self.failure.get())
            .finish_non_exhaustive()
    }
}

/// A request for an incremental rewrite.
struct RewriteRequest {
    options: RewriteOptions,
    /// The command's id, if it is a requested defragmentation.
    defragment_id: Option<u64>,
    has_begun: bool,
}

struct Worker<E, R> {
    engine: E,
    options: EngineOptions,
    on_event: R,
    commands: Receiver<EngineCommand>,
    queued_bytes: Arc<AtomicUsize>,
    failure: Arc<OnceLock<EngineError>>,
    /// The marks that are written but not yet durable.
    unsynced_marks: BTreeMap<GroupId, Bytes>,
    unsynced_bytes: usize,
    unsynced_transaction_count: usize,
    /// Whether a stall was reported.
    is_stalled: bool,
    /// The first rewrite is in progress, and the others wait for it.
    rewrites: VecDeque<RewriteRequest>,
    /// Whether a caller is waiting for the next sync.
    is_sync_awaited: Arc<AtomicBool>,
}

impl<E: Engine, R: FnMut(EngineEvent)> Worker<E, R> {
    fn run(mut self) {
        let result = self.call_engine(E::verify).and_then(|()| self.execute_commands()).and_then(|()| self.sync());
        if let Err(error) = result {
            // Set before the report, so that commands are already rejected when the failure event arrives.
            drop(self.failure.set(error.clone()));
            (self.on_event)(EngineEvent::Failed(error));
        }
    }

    /// Executes commands until the handle is dropped.
    fn execute_commands(&mut self) -> Result<(), EngineError> {
        let mut next_command = self.commands.recv().ok();
        while let Some(command) = next_command {
            let backlog_bytes = self.queued_bytes.fetch_sub(command_bytes(&command), Ordering::Relaxed);
            // Only the last queued sync may end urgent mode.
            let is_last_sync = command == EngineCommand::Sync && backlog_bytes == COMMAND_OVERHEAD_BYTES;
            let is_awaited = self.is_sync_awaited.fetch_and(!is_last_sync, Ordering::Relaxed);
            self.engine.set_urgent(is_awaited || backlog_bytes > URGENT_BACKLOG_BYTES);
            let dequeued_command = self.execute(command)?;
            next_command = self.await_command(dequeued_command)?;
        }
        self.engine.abort_rewrite();
        Ok(())
    }

    /// Advances the rewrites until there is a command, and at least once. Returns `None` if the handle was dropped.
    fn await_command(&mut self, dequeued_command: Option<EngineCommand>) -> Result<Option<EngineCommand>, EngineError> {
        while !self.rewrites.is_empty() {
            let started_at = Instant::now();
            self.advance_rewrite()?;
            if dequeued_command.is_some() {
                break;
            }
            match self.commands.recv_timeout(started_at.elapsed().clamp(REWRITE_PAUSE_MIN, REWRITE_PAUSE_MAX)) {
                Err(RecvTimeoutError::Timeout) => {}
                result => return Ok(result.ok()),
            }
        }
        Ok(dequeued_command.or_else(|| self.commands.recv().ok()))
    }

    /// Does one step of the first rewrite.
    fn advance_rewrite(&mut self) -> Result<(), EngineError> {
        let Some(request) = self.rewrites.front_mut() else { return Ok(()) };
        let result = match self.engine.stall_error() {
            // The owner ends a stall with a rewrite of its own, which needs the space.
            Some(error) => Err(error),
            None if std::mem::replace(&mut request.has_begun, true) => self.engine.continue_rewrite(),
            None => self.engine.begin_rewrite(request.options).map(|()| RewriteProgress::Pending),
        };
        match result {
            Ok(RewriteProgress::Pending) => Ok(()),
            Ok(RewriteProgress::Done { copied_bytes }) => self.end_rewrite(0, Ok(copied_bytes)),
            Err(error) if error.is_damage() => Err(error),
            Err(error) => self.end_rewrite(0, Err(error)),
        }
    }

    /// Removes a rewrite from the queue, and reports its result.
    fn end_rewrite(&mut self, index: usize, result: Result<u64, EngineError>) -> Result<(), EngineError> {
        let Some(request) = self.rewrites.remove(index) else { return Ok(()) };
        match result {
            Ok(_) => self.report_durable(),
            Err(_) if request.has_begun => self.engine.abort_rewrite(),
            Err(_) => {}
        }
        match (request.defragment_id, result) {
            (Some(id), Ok(_)) => (self.on_event)(EngineEvent::Completed(id, true)),
            (Some(id), Err(_)) => drop(self.execute(EngineCommand::Compact(id))?),
            (None, result) if request.options.is_scrub => (self.on_event)(EngineEvent::Scrubbed(result)),
            (None, result) => (self.on_event)(EngineEvent::Reclaimed(result)),
        }
        Ok(())
    }

    /// Applies a write together with the writes queued behind it. Returns the next command, if it dequeued one.
    fn coalesce_writes(&mut self, first_write: GroupWrite) -> Result<Option<EngineCommand>, EngineError> {
        let mut bytes = write_bytes(&first_write);
        let mut writes = vec![first_write];
        let mut next_command = None;
        while bytes < self.options.transaction_bytes_max {
            match self.commands.try_recv() {
                Ok(EngineCommand::Write(write)) => {
                    let extra_bytes = write_bytes(&write);
                    self.queued_bytes.fetch_sub(extra_bytes, Ordering::Relaxed);
                    bytes += extra_bytes;
                    writes.push(write);
                }
                Ok(other_command) => {
                    next_command = Some(other_command);
                    break;
                }
                Err(_) => break,
            }
        }
        self.unsynced_bytes += bytes;
        self.unsynced_transaction_count += 1;
        let is_durable =
            self.unsynced_bytes >= self.options.sync_bytes || self.unsynced_transaction_count >= self.options.sync_transactions;
        self.call_engine(|engine| engine.apply(&writes, is_durable))?;
        let marks: BTreeMap<GroupId, Bytes> = writes.into_iter().map(|write| (write.group, write.mark)).collect();
        for (group, mark) in marks {
            (self.on_event)(EngineEvent::Written(group, mark.clone()));
            self.unsynced_marks.insert(group, mark);
        }
        if is_durable {
            self.report_durable();
        }
        Ok(next_command)
    }

    /// Executes a command. Returns the next command, if it dequeued one.
    fn execute(&mut self, command: EngineCommand) -> Result<Option<EngineCommand>, EngineError> {
        match command {
            EngineCommand::Write(write) => return self.coalesce_writes(write),
            EngineCommand::Install(group, batch) => self.call_engine(|engine| engine.install(group, &batch))?,
            EngineCommand::InstallEncoded(group, entries) => self.call_engine(|engine| engine.install_encoded(group, &entries))?,
            EngineCommand::Replace(write) => {
                self.call_engine(|engine| engine.replace(&write))?;
                (self.on_event)(EngineEvent::Written(write.group, write.mark.clone()));
                self.unsynced_marks.insert(write.group, write.mark);
            }
            EngineCommand::WriteIndex(group, batch) => {
                self.call_engine(|engine| engine.write_index(group, &batch))?;
                self.unsynced_transaction_count += 1;
            }
            // Packing while stalled would move the whole state into memory.
            EngineCommand::Pack if self.is_stalled => {}
            EngineCommand::Pack => {
                self.call_engine(E::pack)?;
                self.unsynced_transaction_count += 1;
            }
            EngineCommand::AllowSplitBodies => self.call_engine(E::allow_split_bodies)?,
            EngineCommand::Sync => self.sync()?,
            EngineCommand::Barrier(id) => (self.on_event)(EngineEvent::Completed(id, true)),
            EngineCommand::Compact(id) => {
                self.sync()?;
                // Compacting while stalled would move the whole state into memory.
                let is_compacted = !self.is_stalled && self.call_engine(E::compact)?;
                (self.on_event)(EngineEvent::Completed(id, is_compacted));
            }
            EngineCommand::Defragment(id, _) if self.is_stalled || self.engine.has_open_views() => {
                return self.execute(EngineCommand::Compact(id));
            }
            EngineCommand::Defragment(id, free_bytes) => {
                let options = RewriteOptions { free_bytes, headroom_bytes: 0, is_scrub: false };
                self.rewrites.push_back(RewriteRequest { options, defragment_id: Some(id), has_begun: false });
            }
            EngineCommand::Scrub { free_bytes, headroom_bytes } => {
                let options = RewriteOptions { free_bytes, headroom_bytes, is_scrub: true };
                self.rewrites.push_back(RewriteRequest { options, defragment_id: None, has_begun: false });
            }
            EngineCommand::Reclaim => self.reclaim()?,
            EngineCommand::AbortScrub => {
                if let Some(index) = self.rewrites.iter().position(|request| request.options.is_scrub) {
                    let message = "the scrub was aborted".into();
                    self.end_rewrite(index, Err(EngineError { operation: "write a new file", full: false, message }))?;
                }
            }
            EngineCommand::Rewrite(free_bytes) => {
                let rewrite_result = self.rewrite(free_bytes)?;
                if rewrite_result.is_ok() {
                    self.is_stalled = false;
                    self.report_durable();
                }
                (self.on_event)(EngineEvent::Rewritten(rewrite_result));
            }
            EngineCommand::BeginInstall(group) => self.call_engine(|engine| engine.begin_install(group))?,
            EngineCommand::AbortInstall(group) => self.call_engine(|engine| engine.abort_install(group))?,
            EngineCommand::FinishInstall(group, mark) => {
                self.call_engine(|engine| engine.finish_install(group, &mark))?;
                (self.on_event)(EngineEvent::Written(group, mark.clone()));
                self.unsynced_marks.insert(group, mark);
                self.report_durable();
            }
        }
        Ok(None)
    }

    fn reclaim(&mut self) -> Result<(), EngineError> {
        if self.is_stalled || !self.rewrites.is_empty() {
            return Ok(());
        }

        match self.engine.begin_rewrite_if_sparse() {
            Ok(true) => {
                self.rewrites.push_back(RewriteRequest { options: RewriteOptions::default(), defragment_id: None, has_begun: true })
            }
            Ok(false) => {}
            Err(error) if error.is_damage() => return Err(error),
            Err(error) => (self.on_event)(EngineEvent::Reclaimed(Err(error))),
        }
        Ok(())
    }

    /// A failed rewrite is fatal only if the old file is corrupt.
    fn rewrite(&mut self, free_bytes: u64) -> Result<Result<(), EngineError>, EngineError> {
        match self.engine.rewrite(free_bytes) {
            Err(error) if error.is_damage() => Err(error),
            rewrite_result => Ok(rewrite_result),
        }
    }

    /// Calls the engine. A stall is reported once and is not treated as an error.
    fn call_engine<T: Default>(&mut self, call: impl FnOnce(&mut E) -> Result<T, EngineError>) -> Result<T, EngineError> {
        match call(&mut self.engine) {
            Err(error) if self.engine.stall_error().as_ref() == Some(&error) => {
                if !std::mem::replace(&mut self.is_stalled, true) {
                    (self.on_event)(EngineEvent::Stalled(error));
                }
                Ok(T::default())
            }
            result => result,
        }
    }

    fn sync(&mut self) -> Result<(), EngineError> {
        if !self.unsynced_marks.is_empty() || self.unsynced_transaction_count > 0 {
            self.call_engine(|engine| engine.apply(&[], true))?;
        }
        self.report_durable();
        Ok(())
    }

    /// Reports all applied marks as durable, unless the engine is stalled.
    fn report_durable(&mut self) {
        self.unsynced_bytes = 0;
        self.unsynced_transaction_count = 0;
        if self.is_stalled {
            return;
        }
        if let Some(elapsed) = self.engine.take_slowest_sync() {
            (self.on_event)(EngineEvent::Synced(elapsed));
        }
        for (group, mark) in std::mem::take(&mut self.unsynced_marks) {
            (self.on_event)(EngineEvent::Durable(group, mark));
        }
    }
}

fn command_bytes(command: &EngineCommand) -> usize {
    match command {
        EngineCommand::Write(write) | EngineCommand::Replace(write) => write_bytes(write),
        EngineCommand::Install(_, batch) | EngineCommand::WriteIndex(_, batch) => batch_bytes(batch),
        EngineCommand::InstallEncoded(_, entries) => COMMAND_OVERHEAD_BYTES + entries.size_bytes(),
        EngineCommand::FinishInstall(_, mark) => COMMAND_OVERHEAD_BYTES + mark.len(),
        EngineCommand::Sync
        | EngineCommand::Pack
        | EngineCommand::AllowSplitBodies
        | EngineCommand::BeginInstall(_)
        | EngineCommand::AbortInstall(_)
        | EngineCommand::Barrier(_)
        | EngineCommand::Defragment(..)
        | EngineCommand::Reclaim
        | EngineCommand::Scrub { .. }
        | EngineCommand::AbortScrub
        | EngineCommand::Rewrite(_)
        | EngineCommand::Compact(_) => COMMAND_OVERHEAD_BYTES,
    }
}

fn write_bytes(write: &GroupWrite) -> usize {
    write.mark.len() + batch_bytes(&write.batch)
}

pub(super) fn batch_bytes(batch: &WriteBatch) -> usize {
    let entries = batch.iter().map(|(key, value)| COMMAND_OVERHEAD_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len));
    COMMAND_OVERHEAD_BYTES + entries.sum::<usize>()
}

fn thread_exited_error() -> EngineError {
    EngineError { operation: "run", full: false, message: "its thread has exited".into() }
}
