//! `EngineThread` runs an engine on its own thread.
//!
//! Commands arrive through a queue that is bounded in count and in bytes. If the queue is full, the command is returned to the caller.
//! Consecutive queued writes are coalesced into one transaction. A transaction is made durable after a number of bytes or transactions, or
//! on request. There is no timer: the owner sends [`EngineCommand::Sync`] if it wants periodic syncs.
//!
//! While the engine is stalled, commands are executed but nothing is reported as durable. Any other error is reported once. From then on
//! every command is rejected, and queued commands are dropped.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use concur_core::{EncodedEntries, GroupId};

use super::{Engine, EngineError, EngineReader, GroupWrite, WriteBatch};

/// The bytes charged for a command in addition to its keys and values.
const COMMAND_OVERHEAD_BYTES: usize = 64;

/// Above this backlog the engine stops pausing between writes, because an epoch change or a joining member waits for it to catch up.
const BACKLOG_BYTES: usize = 1 << 20;

/// Limits and intervals of an [`EngineThread`].
#[derive(Clone, Copy, Debug)]
pub struct EngineOptions {
    /// The maximum number of queued commands.
    pub queue_max: usize,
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
            queue_max: 1024,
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
    /// Like `Compact`, but writes a new file without blocking readers, if it fits. The fields are the id and the free bytes.
    Defragment(u64, u64),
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
    /// The engine failed. This is the last event.
    Failed(EngineError),
}

/// The reason a command was not queued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubmitError {
    /// The queue is full; the command is returned.
    Busy(EngineCommand),
    /// The engine failed.
    Failed(EngineError),
}

/// The handle of the engine thread. Dropping it executes the queued commands, syncs, and joins the thread.
pub struct EngineThread {
    queue: Option<SyncSender<EngineCommand>>,
    queued_bytes: Arc<AtomicUsize>,
    queue_bytes_max: usize,
    sync_awaited: Arc<AtomicBool>,
    failed: Arc<OnceLock<EngineError>>,
    reader: Arc<dyn EngineReader>,
    thread: Option<JoinHandle<()>>,
}

impl EngineThread {
    /// Starts the thread.
    pub fn spawn(
        engine: impl Engine + 'static,
        options: EngineOptions,
        report: impl FnMut(EngineEvent) + Send + 'static,
    ) -> io::Result<EngineThread> {
        let (queue, commands) = sync_channel(options.queue_max.max(1));
        let (queued_bytes, failed) = (Arc::new(AtomicUsize::new(0)), Arc::new(OnceLock::new()));
        let (reader, sync_awaited) = (engine.reader(), Arc::<AtomicBool>::default());
        let worker = Worker {
            engine,
            options,
            report,
            commands,
            queued_bytes: queued_bytes.clone(),
            failed: failed.clone(),
            unsynced: BTreeMap::new(),
            unsynced_bytes: 0,
            unsynced_transactions: 0,
            stalled: false,
            sync_awaited: sync_awaited.clone(),
        };
        let thread = thread::Builder::new().name("engine".into()).spawn(move || worker.run())?;
        let queue_bytes_max = options.queue_bytes_max;
        Ok(EngineThread { queue: Some(queue), queued_bytes, queue_bytes_max, sync_awaited, failed, reader, thread: Some(thread) })
    }

    /// Queues a command. Never blocks.
    pub fn submit(&self, command: EngineCommand) -> Result<(), SubmitError> {
        if let Some(error) = self.failed.get() {
            return Err(SubmitError::Failed(error.clone()));
        }
        let Some(queue) = &self.queue else {
            return Err(SubmitError::Busy(command));
        };
        let bytes = command_bytes(&command);
        let waiting = self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        if waiting > 0 && waiting + bytes > self.queue_bytes_max {
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return Err(SubmitError::Busy(command));
        }
        queue.try_send(command).map_err(|error| {
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            match error {
                TrySendError::Full(command) => SubmitError::Busy(command),
                TrySendError::Disconnected(_) => SubmitError::Failed(self.failed.get().cloned().unwrap_or_else(thread_exited_error)),
            }
        })
    }

    /// Makes the engine write without pauses, until it has executed an [`EngineCommand::Sync`] with nothing queued behind it.
    pub fn expedite_sync(&self) {
        self.sync_awaited.store(true, Ordering::Relaxed);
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
            .field("failed", &self.failed.get())
            .finish_non_exhaustive()
    }
}

struct Worker<E, R> {
    engine: E,
    options: EngineOptions,
    report: R,
    commands: Receiver<EngineCommand>,
    queued_bytes: Arc<AtomicUsize>,
    failed: Arc<OnceLock<EngineError>>,
    /// The marks that are written but not yet durable.
    unsynced: BTreeMap<GroupId, Bytes>,
    unsynced_bytes: usize,
    unsynced_transactions: usize,
    /// Whether a stall was reported.
    stalled: bool,
    /// Whether a caller is waiting for the next sync.
    sync_awaited: Arc<AtomicBool>,
}

impl<E: Engine, R: FnMut(EngineEvent)> Worker<E, R> {
    fn run(mut self) {
        let result = self.call(E::verify).and_then(|()| self.serve()).and_then(|()| self.sync());
        if let Err(error) = result {
            // Set before the report, so that commands are already rejected when the failure event arrives.
            drop(self.failed.set(error.clone()));
            (self.report)(EngineEvent::Failed(error));
        }
    }

    /// Executes commands until the handle is dropped.
    fn serve(&mut self) -> Result<(), EngineError> {
        let mut next = self.commands.recv().ok();
        while let Some(command) = next {
            let waiting = self.queued_bytes.fetch_sub(command_bytes(&command), Ordering::Relaxed);
            // Only the last queued sync may end urgent mode.
            let is_last_sync = command == EngineCommand::Sync && waiting == COMMAND_OVERHEAD_BYTES;
            let is_awaited = self.sync_awaited.fetch_and(!is_last_sync, Ordering::Relaxed);
            self.engine.set_urgent(is_awaited || waiting > BACKLOG_BYTES);
            next = self.execute(command)?.or_else(|| self.commands.recv().ok());
        }
        Ok(())
    }

    /// Applies a write together with the writes queued behind it. Returns the next command, if it dequeued one.
    fn write(&mut self, first: GroupWrite) -> Result<Option<EngineCommand>, EngineError> {
        let mut bytes = write_bytes(&first);
        let mut writes = vec![first];
        let mut next = None;
        while bytes < self.options.transaction_bytes_max {
            match self.commands.try_recv() {
                Ok(EngineCommand::Write(write)) => {
                    let extra_bytes = write_bytes(&write);
                    self.queued_bytes.fetch_sub(extra_bytes, Ordering::Relaxed);
                    bytes += extra_bytes;
                    writes.push(write);
                }
                Ok(other) => {
                    next = Some(other);
                    break;
                }
                Err(_) => break,
            }
        }
        self.unsynced_bytes += bytes;
        self.unsynced_transactions += 1;
        let durable = self.unsynced_bytes >= self.options.sync_bytes || self.unsynced_transactions >= self.options.sync_transactions;
        self.call(|engine| engine.apply(&writes, durable))?;
        let marks: BTreeMap<GroupId, Bytes> = writes.into_iter().map(|write| (write.group, write.mark)).collect();
        for (group, mark) in marks {
            (self.report)(EngineEvent::Written(group, mark.clone()));
            self.unsynced.insert(group, mark);
        }
        if durable {
            self.report_durable();
        }
        Ok(next)
    }

    /// Executes a command. Returns the next command, if it dequeued one.
    fn execute(&mut self, command: EngineCommand) -> Result<Option<EngineCommand>, EngineError> {
        match command {
            EngineCommand::Write(write) => return self.write(write),
            EngineCommand::Install(group, batch) => self.call(|engine| engine.install(group, &batch))?,
            EngineCommand::InstallEncoded(group, entries) => self.call(|engine| engine.install_encoded(group, &entries))?,
            EngineCommand::Replace(write) => {
                self.call(|engine| engine.replace(&write))?;
                (self.report)(EngineEvent::Written(write.group, write.mark.clone()));
                self.unsynced.insert(write.group, write.mark);
            }
            EngineCommand::WriteIndex(group, batch) => {
                self.call(|engine| engine.write_index(group, &batch))?;
                self.unsynced_transactions += 1;
            }
            // Packing while stalled would move the whole state into memory.
            EngineCommand::Pack if self.stalled => {}
            EngineCommand::Pack => {
                self.call(E::pack)?;
                self.unsynced_transactions += 1;
            }
            EngineCommand::Sync => self.sync()?,
            EngineCommand::Barrier(id) => (self.report)(EngineEvent::Completed(id, true)),
            EngineCommand::Compact(id) => {
                self.sync()?;
                // Compacting while stalled would move the whole state into memory.
                let done = !self.stalled && self.call(E::compact)?;
                (self.report)(EngineEvent::Completed(id, done));
            }
            EngineCommand::Defragment(id, free_bytes) => {
                if self.stalled || self.engine.has_open_views() || self.rewrite(free_bytes)?.is_err() {
                    return self.execute(EngineCommand::Compact(id));
                }
                self.report_durable();
                (self.report)(EngineEvent::Completed(id, true));
            }
            EngineCommand::Rewrite(free_bytes) => {
                let rewritten = self.rewrite(free_bytes)?;
                if rewritten.is_ok() {
                    self.stalled = false;
                    self.report_durable();
                }
                (self.report)(EngineEvent::Rewritten(rewritten));
            }
            EngineCommand::BeginInstall(group) => self.call(|engine| engine.begin_install(group))?,
            EngineCommand::AbortInstall(group) => self.call(|engine| engine.abort_install(group))?,
            EngineCommand::FinishInstall(group, mark) => {
                self.call(|engine| engine.finish_install(group, &mark))?;
                (self.report)(EngineEvent::Written(group, mark.clone()));
                self.unsynced.insert(group, mark);
                self.report_durable();
            }
        }
        Ok(None)
    }

    /// A failed rewrite is fatal only if the old file is corrupt.
    fn rewrite(&mut self, free_bytes: u64) -> Result<Result<(), EngineError>, EngineError> {
        match self.engine.rewrite(free_bytes) {
            Err(error) if error.is_damage() => Err(error),
            rewritten => Ok(rewritten),
        }
    }

    /// Calls the engine. A stall is reported once and is not treated as an error.
    fn call<T: Default>(&mut self, call: impl FnOnce(&mut E) -> Result<T, EngineError>) -> Result<T, EngineError> {
        match call(&mut self.engine) {
            Err(error) if self.engine.stall_error().as_ref() == Some(&error) => {
                if !std::mem::replace(&mut self.stalled, true) {
                    (self.report)(EngineEvent::Stalled(error));
                }
                Ok(T::default())
            }
            result => result,
        }
    }

    fn sync(&mut self) -> Result<(), EngineError> {
        if !self.unsynced.is_empty() || self.unsynced_transactions > 0 {
            self.call(|engine| engine.apply(&[], true))?;
        }
        self.report_durable();
        Ok(())
    }

    /// Reports all applied marks as durable, unless the engine is stalled.
    fn report_durable(&mut self) {
        self.unsynced_bytes = 0;
        self.unsynced_transactions = 0;
        if self.stalled {
            return;
        }
        if let Some(elapsed) = self.engine.take_slowest_sync() {
            (self.report)(EngineEvent::Synced(elapsed));
        }
        for (group, mark) in std::mem::take(&mut self.unsynced) {
            (self.report)(EngineEvent::Durable(group, mark));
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
        | EngineCommand::BeginInstall(_)
        | EngineCommand::AbortInstall(_)
        | EngineCommand::Barrier(_)
        | EngineCommand::Defragment(..)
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
