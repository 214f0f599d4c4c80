//! Runs an engine on its own thread.
//!
//! Commands come through a queue that is bounded in number and in bytes. If it is full, a command is handed back and its owner keeps it.
//! Writes that wait together become one transaction. A transaction is durable after so many bytes or
//! transactions, or on request. There is no timer: whoever wants one sends [`EngineCommand::Sync`].
//!
//! While the engine is stalled, commands are carried out and nothing is reported durable.
//! Any other error is reported once. From then on every command is refused, and what waited is dropped.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use concur_core::{EncodedEntries, GroupId};

use super::{Bulk, Engine, EngineError, EngineRead, Write};

/// What a command counts in bytes besides its keys and values.
const COMMAND_BYTES: usize = 64;

/// If more than this waits, the engine no longer pauses between its writes: an epoch change or a joining member waits until it has caught
/// up.
const BACKLOG_BYTES: usize = 1 << 20;

/// Limits and intervals of an [`EngineThread`].
#[derive(Clone, Copy, Debug)]
pub struct EngineOptions {
    /// How many commands may wait.
    pub queue_max: usize,
    /// How many bytes of keys, values and marks may wait. A single larger command is taken if nothing else waits.
    pub queue_bytes_max: usize,
    /// How many waiting bytes one transaction takes.
    pub transaction_bytes_max: usize,
    /// After how many bytes a transaction is durable.
    pub sync_bytes: usize,
    /// After how many transactions one is durable.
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

/// A command for the thread. Commands are carried out in the order in which they were submitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EngineCommand {
    /// Apply changes to a group's state.
    Write(Write),
    /// Make a group's state equal to this one.
    Replace(Write),
    /// Change the stored index of a group's state.
    Index(GroupId, Bulk),
    /// See [`Engine::pack`].
    Pack,
    /// Make everything before durable.
    Sync,
    /// Begin to collect a new state for a group.
    BeginInstall(GroupId),
    /// Add entries to it.
    Install(GroupId, Bulk),
    /// The same as a peer sent them.
    InstallEncoded(GroupId, EncodedEntries),
    /// Drop it.
    GiveUpInstall(GroupId),
    /// Replace the group's state by it, at this mark.
    FinishInstall(GroupId, Bytes),
    /// Report [`EngineEvent::Told`] when everything before is done.
    Tell(u64),
    /// Return unused space to the file system, and report whether that was done. Readers wait meanwhile.
    Compact(u64),
    /// The same by a new file, for which no reader waits, if that fits into so many free bytes.
    Defragment(u64, u64),
    /// End a stall by a new file, if that fits into so many free bytes.
    Rewrite(u64),
}

/// What the thread reports. The callback runs on the engine's thread, so pass the event on and return.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EngineEvent {
    /// Readers of the engine see a group's state up to this mark.
    Written(GroupId, Bytes),
    /// A group's state is durable up to this mark.
    Durable(GroupId, Bytes),
    /// The answer to the command with this number; for a compaction, whether it was done.
    Told(u64, bool),
    /// A transaction is durable. This is how long the slowest of its syncs took.
    Synced(Duration),
    /// The disk has refused a write: see [`Engine::stalled`].
    Stalled(EngineError),
    /// The answer to [`EngineCommand::Rewrite`].
    Rewritten(Result<(), EngineError>),
    /// The engine failed. This is the last event.
    Failed(EngineError),
}

/// Why a command was not taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The queue is full; the command is handed back.
    Busy(EngineCommand),
    /// The engine failed.
    Failed(EngineError),
}

/// The handle of the thread. Dropping it carries out the waiting commands, makes them durable, and waits for that.
pub struct EngineThread {
    queue: Option<SyncSender<EngineCommand>>,
    queued_bytes: Arc<AtomicUsize>,
    queue_bytes_max: usize,
    awaited: Arc<AtomicBool>,
    failed: Arc<OnceLock<EngineError>>,
    reader: Arc<dyn EngineRead>,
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
        let (reader, awaited) = (engine.reader(), Arc::<AtomicBool>::default());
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
            awaited: awaited.clone(),
        };
        let thread = thread::Builder::new().name("engine".into()).spawn(move || worker.run())?;
        let queue_bytes_max = options.queue_bytes_max;
        Ok(EngineThread { queue: Some(queue), queued_bytes, queue_bytes_max, awaited, failed, reader, thread: Some(thread) })
    }

    /// Queues a command. Never blocks.
    pub fn submit(&self, command: EngineCommand) -> Result<(), Refused> {
        if let Some(error) = self.failed.get() {
            return Err(Refused::Failed(error.clone()));
        }
        let Some(queue) = &self.queue else {
            return Err(Refused::Busy(command));
        };
        let bytes = command_bytes(&command);
        let waiting = self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        if waiting > 0 && waiting + bytes > self.queue_bytes_max {
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return Err(Refused::Busy(command));
        }
        queue.try_send(command).map_err(|error| {
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            match error {
                TrySendError::Full(command) => Refused::Busy(command),
                TrySendError::Disconnected(_) => Refused::Failed(self.failed.get().cloned().unwrap_or_else(gone)),
            }
        })
    }

    /// Has the engine write without pauses, up to and including an [`EngineCommand::Sync`] behind which nothing waits.
    pub fn hurry(&self) {
        self.awaited.store(true, Ordering::Relaxed);
        self.reader.hurry();
    }

    /// How many bytes wait in the queue.
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes.load(Ordering::Relaxed)
    }

    /// The reading side of the engine, for any thread.
    pub fn reader(&self) -> Arc<dyn EngineRead> {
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
    /// The marks that are written and not durable.
    unsynced: BTreeMap<GroupId, Bytes>,
    unsynced_bytes: usize,
    unsynced_transactions: usize,
    /// Whether a stall was reported.
    stalled: bool,
    /// Whether somebody waits for the next sync.
    awaited: Arc<AtomicBool>,
}

impl<E: Engine, R: FnMut(EngineEvent)> Worker<E, R> {
    fn run(mut self) {
        let ended = self.call(E::verify).and_then(|()| self.serve()).and_then(|()| self.sync());
        if let Err(error) = ended {
            // Set before the report, so that whoever hears of the failure finds commands refused.
            drop(self.failed.set(error.clone()));
            (self.report)(EngineEvent::Failed(error));
        }
    }

    /// Carries out commands until the handle is dropped.
    fn serve(&mut self) -> Result<(), EngineError> {
        let mut next = self.commands.recv().ok();
        while let Some(command) = next {
            let waiting = self.queued_bytes.fetch_sub(command_bytes(&command), Ordering::Relaxed);
            // An earlier sync must not use up the hurry.
            let is_last_sync = command == EngineCommand::Sync && waiting == COMMAND_BYTES;
            let is_awaited = self.awaited.fetch_and(!is_last_sync, Ordering::Relaxed);
            self.engine.hurry(is_awaited || waiting > BACKLOG_BYTES);
            next = self.carry_out(command)?.or_else(|| self.commands.recv().ok());
        }
        Ok(())
    }

    /// Applies a write together with those that wait behind it. Returns the command after them, if it took one from the queue.
    fn write(&mut self, first: Write) -> Result<Option<EngineCommand>, EngineError> {
        let mut bytes = write_bytes(&first);
        let mut writes = vec![first];
        let mut next = None;
        while bytes < self.options.transaction_bytes_max {
            match self.commands.try_recv() {
                Ok(EngineCommand::Write(write)) => {
                    let more = write_bytes(&write);
                    self.queued_bytes.fetch_sub(more, Ordering::Relaxed);
                    bytes += more;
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
            self.synced();
        }
        Ok(next)
    }

    /// Returns the command after this one, if it took one from the queue.
    fn carry_out(&mut self, command: EngineCommand) -> Result<Option<EngineCommand>, EngineError> {
        match command {
            EngineCommand::Write(write) => return self.write(write),
            EngineCommand::Install(group, bulk) => self.call(|engine| engine.install(group, &bulk))?,
            EngineCommand::InstallEncoded(group, entries) => self.call(|engine| engine.install_encoded(group, &entries))?,
            EngineCommand::Replace(write) => {
                self.call(|engine| engine.replace(&write))?;
                (self.report)(EngineEvent::Written(write.group, write.mark.clone()));
                self.unsynced.insert(write.group, write.mark);
            }
            EngineCommand::Index(group, bulk) => {
                self.call(|engine| engine.write_index(group, &bulk))?;
                self.unsynced_transactions += 1;
            }
            // It would move the whole state into memory.
            EngineCommand::Pack if self.stalled => {}
            EngineCommand::Pack => {
                self.call(E::pack)?;
                self.unsynced_transactions += 1;
            }
            EngineCommand::Sync => self.sync()?,
            EngineCommand::Tell(number) => (self.report)(EngineEvent::Told(number, true)),
            EngineCommand::Compact(number) => {
                self.sync()?;
                // It would move the whole state into memory.
                let done = !self.stalled && self.call(E::compact)?;
                (self.report)(EngineEvent::Told(number, done));
            }
            EngineCommand::Defragment(number, free_bytes) => {
                if self.stalled || self.engine.is_viewed() || self.rewrite(free_bytes)?.is_err() {
                    return self.carry_out(EngineCommand::Compact(number));
                }
                self.synced();
                (self.report)(EngineEvent::Told(number, true));
            }
            EngineCommand::Rewrite(free_bytes) => {
                let rewritten = self.rewrite(free_bytes)?;
                if rewritten.is_ok() {
                    self.stalled = false;
                    self.synced();
                }
                (self.report)(EngineEvent::Rewritten(rewritten));
            }
            EngineCommand::BeginInstall(group) => self.call(|engine| engine.begin_install(group))?,
            EngineCommand::GiveUpInstall(group) => self.call(|engine| engine.give_up_install(group))?,
            EngineCommand::FinishInstall(group, mark) => {
                self.call(|engine| engine.finish_install(group, &mark))?;
                (self.report)(EngineEvent::Written(group, mark.clone()));
                self.unsynced.insert(group, mark);
                self.synced();
            }
        }
        Ok(None)
    }

    /// The engine outlives every failure to write a new file, but for damage of the old one.
    fn rewrite(&mut self, free_bytes: u64) -> Result<Result<(), EngineError>, EngineError> {
        match self.engine.rewrite(free_bytes) {
            Err(error) if error.is_damage() => Err(error),
            rewritten => Ok(rewritten),
        }
    }

    /// Calls the engine, and goes on if it is only stalled.
    fn call<T: Default>(&mut self, call: impl FnOnce(&mut E) -> Result<T, EngineError>) -> Result<T, EngineError> {
        match call(&mut self.engine) {
            Err(error) if self.engine.stalled().as_ref() == Some(&error) => {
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
        self.synced();
        Ok(())
    }

    /// Reports that everything applied is durable, unless the engine is stalled.
    fn synced(&mut self) {
        self.unsynced_bytes = 0;
        self.unsynced_transactions = 0;
        if self.stalled {
            return;
        }
        if let Some(took) = self.engine.slowest_sync() {
            (self.report)(EngineEvent::Synced(took));
        }
        for (group, mark) in std::mem::take(&mut self.unsynced) {
            (self.report)(EngineEvent::Durable(group, mark));
        }
    }
}

fn command_bytes(command: &EngineCommand) -> usize {
    match command {
        EngineCommand::Write(write) | EngineCommand::Replace(write) => write_bytes(write),
        EngineCommand::Install(_, bulk) | EngineCommand::Index(_, bulk) => bulk_bytes(bulk),
        EngineCommand::InstallEncoded(_, entries) => COMMAND_BYTES + entries.size_bytes(),
        EngineCommand::FinishInstall(_, mark) => COMMAND_BYTES + mark.len(),
        EngineCommand::Sync
        | EngineCommand::Pack
        | EngineCommand::BeginInstall(_)
        | EngineCommand::GiveUpInstall(_)
        | EngineCommand::Tell(_)
        | EngineCommand::Defragment(..)
        | EngineCommand::Rewrite(_)
        | EngineCommand::Compact(_) => COMMAND_BYTES,
    }
}

fn write_bytes(write: &Write) -> usize {
    write.mark.len() + bulk_bytes(&write.bulk)
}

pub(super) fn bulk_bytes(bulk: &Bulk) -> usize {
    let entries = bulk.iter().map(|(key, value)| COMMAND_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len));
    COMMAND_BYTES + entries.sum::<usize>()
}

fn gone() -> EngineError {
    EngineError { operation: "run", full: false, message: "its thread ended".into() }
}
