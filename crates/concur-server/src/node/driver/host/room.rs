//! Room on the disk: what a node does when there is none, and when there is some again.
//!
//! The disk is full for the log when no spare segment can be made, and for the engine when a write of it was refused. Either way the node
//! refuses what takes space, releases its reserve, and looks for room until both can go on.
//!
//! An engine whose write was refused is stalled: it leaves its file as it is, and keeps later changes in memory. The log keeps everything
//! above what the file holds durably. When there is room, the engine copies its state into a new file, which replaces the old one once it
//! is whole. A start in the meantime finds the old file and the log. The reserve is often enough for that, so a small state is durable
//! again at once, and the start of an epoch with it.

use super::state::{Host, PAUSE};
use crate::handle::DefragmentError;
use crate::node::driver::exchange::{Fullness, Notice};
use crate::node::error::NodeError;
use concur_store::engine::{EngineCommand, EngineError};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// How often the node checks a full disk for room.
const LOOK: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// If so much more is free than at its last attempt, the engine tries a new file without a pause.
const FREED_BYTES: u64 = 4 << 20;
/// The free space that an engine needs to take more writes after it ran out of room.
const ENGINE_BYTES_MIN: u64 = 24 << 20;
/// How many bytes of changes a node holds in memory for a stalled engine. Then it stops.
const STALLED_BYTES_MAX: usize = 512 << 20;

impl Host {
    /// Counts changes that cannot go to the disk. A node refuses its own clients meanwhile, but applies what other members propose.
    pub(super) fn hold_in_memory(&mut self, bytes: usize) {
        // A driver may report before it hears that the engine writes again.
        if self.engine_failed.is_some() {
            self.room.stalled_bytes += bytes;
        }
    }

    /// Fails if too many such changes are held, or if the engine's file is damaged.
    pub(super) fn check_engine(&self) -> Result<(), EngineError> {
        self.room.damage.clone().map_or(Ok(()), Err)?;
        let Some(why) = self.engine_failed.as_ref().filter(|_| self.room.stalled_bytes > STALLED_BYTES_MAX) else { return Ok(()) };
        let message = format!("{why}, and the limit is {} MiB. Check the disk, then start this node again", STALLED_BYTES_MAX >> 20);
        Err(EngineError { operation: "hold more changes in memory", full: self.room.engine_full, message })
    }

    /// The engine takes no more commands. The node refuses writes until an operator restarts it; after damage it stops.
    pub(super) fn engine_gone(&mut self, error: &EngineError) {
        if error.is_damage() {
            self.room.damage = Some(error.clone());
        }
        if error.is_damage() || self.parts.behind.lock().has_failed() {
            return;
        }
        for (group, wanted) in std::mem::take(&mut self.upkeep).waiting.into_values() {
            self.give_up(group, wanted);
        }
        self.parts.behind.lock().leave_engine();
        self.engine_stalled(&EngineError { full: false, ..error.clone() });
    }

    /// Nothing becomes durable in the engine. The node refuses what takes space until the engine has a new file, or, if the disk was not
    /// full, until an operator restarts it.
    pub(super) fn engine_stalled(&mut self, error: &EngineError) {
        if error.full {
            tracing::error!("{error}; changes stay in memory and in the log, and the state is written again once the disk has space");
            self.engine_failed = Some("the state engine waits for room on the disk".into());
            (self.room.anew_at, self.room.is_stalled) = (Some(Instant::now()), true);
            self.set_full(self.room.log_full, true);
        } else {
            tracing::error!("{error}; writes are refused and reads are served. Check the disk, then restart this node");
            (self.engine_failed, self.room.anew_at, self.room.is_stalled) = (Some(error.to_string()), None, false);
        }
        self.show_fullness();
    }

    /// Whether the log has no room for another spare segment.
    pub(super) fn log_is_full(&mut self, full: bool) {
        self.set_full(full, self.room.engine_full);
    }

    fn set_full(&mut self, log_full: bool, engine_full: bool) {
        let before = self.room.is_full();
        (self.room.log_full, self.room.engine_full) = (log_full, engine_full);
        if self.room.is_full() == before {
            return;
        }
        if before {
            tracing::info!("the disk has free space again: all writes are accepted");
        } else {
            tracing::error!(
                directory = %self.parts.dir.root().display(),
                "the disk is full: writes that need space are refused, reads and deletions are served. Free space on this file system"
            );
            self.room.reserve_used = true;
            if let Err(error) = self.parts.dir.release_reserve() {
                tracing::error!("{error}");
            }
        }
        self.show_fullness();
    }

    /// Tells the drivers whether anything is refused, and why.
    pub(super) fn show_fullness(&mut self) {
        let is_full = self.room.is_full();
        let refuses = is_full || self.engine_failed.is_some() || self.parts.behind.lock().is_overfull();
        self.parts.behind.lock().spares = refuses || self.room.reserve_used || self.upkeep.is_compacting();
        let full = is_full.then(|| "the disk is full".to_owned());
        let errors = full.iter().chain(&self.engine_failed).chain(&self.refused).cloned().collect();
        let fullness = Fullness { refuses, engine_waits: self.engine_failed.is_some(), errors };
        if fullness != self.shown {
            self.shown = fullness.clone();
            self.notify_all(Notice::Fullness(fullness));
        }
    }

    /// Checks whether a full disk has room again for the log, the engine and the reserve.
    pub(super) fn look_for_room(&mut self, now: Instant) -> Result<(), NodeError> {
        if now < self.room.look_at || !(self.room.is_full() || self.room.reserve_used) {
            return Ok(());
        }
        self.room.look_at = now + LOOK;
        let free = self.parts.dir.free_bytes().unwrap_or(0);
        if self.room.anew_at.is_some_and(|at| now >= at || free > self.room.tried_bytes + FREED_BYTES) {
            (self.room.anew_at, self.room.tried_bytes) = (None, free);
            self.with_engine(|behind| behind.then(EngineCommand::Rewrite(free)));
        }
        let segment_bytes = self.parts.log.segment_bytes();
        if self.room.log_full && free >= segment_bytes {
            self.parts.log.refill()?;
            if self.parts.log.pending_bytes() > 0 {
                self.persist()?;
            }
        }
        let engine_full = self.room.engine_full && (self.engine_failed.is_some() || free < ENGINE_BYTES_MIN);
        self.set_full(self.parts.log.is_full(), engine_full);
        let reserve_bytes = self.parts.reserve_bytes.min(8 * segment_bytes);
        if !self.room.is_full() && free > reserve_bytes + 2 * segment_bytes {
            self.room.reserve_used = !self.parts.dir.keep_reserve(reserve_bytes)?;
        }
        Ok(())
    }

    /// Defragments a stalled engine: it tries a new file without a pause, unless it is trying already.
    pub(super) fn rewrite_now(&mut self, reply: oneshot::Sender<Result<(), DefragmentError>>) {
        self.room.anew_at = self.room.anew_at.map(|_| Instant::now());
        self.upkeep.awaiting_rewrite.push(reply);
    }

    /// The engine has tried to write a new file.
    pub(super) fn engine_rewritten(&mut self, result: Result<(), EngineError>) {
        let answer = result.clone().map_err(|error| if error.full { DefragmentError::NoSpace } else { DefragmentError::Stopped });
        for reply in self.upkeep.awaiting_rewrite.drain(..) {
            let _ = reply.send(answer);
        }
        match result {
            _ if self.parts.behind.lock().has_failed() => {}
            Ok(()) => {
                tracing::info!("the state engine was written again and is complete");
                (self.engine_failed, self.room.pause, self.room.stalled_bytes) = (None, PAUSE, 0);
                self.room.is_stalled = false;
                self.show_fullness();
            }
            Err(error) if error.full => {
                tracing::warn!(
                    "the disk has too little space to write the state engine again: {error}. Free space on this file system, or delete \
                     and compact keys and then restart this node"
                );
                self.room.anew_at = Some(Instant::now() + self.room.pause);
                self.room.pause = (2 * self.room.pause).min(PAUSE_MAX);
            }
            Err(error) => self.engine_stalled(&error),
        }
    }
}
