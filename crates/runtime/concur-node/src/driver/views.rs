//! A *view* is an immutable, point-in-time image of a group's stored state. This module reads the views that are being sent to peers as
//! snapshots, each on its own thread, so that no request waits for them.
//!
//! A thread reads a few chunks ahead, so a replica usually receives a chunk in the iteration in which it requests it. The thread exits when
//! the view is complete, the peer no longer needs it, or the node stops. The node joins the thread, because another process may own the
//! file afterwards.

use concur_base::{EntriesEncoder, GroupId};
use concur_replica::ViewChunk;
use concur_store::engine::{EngineError, EngineReader};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread::{self, JoinHandle};
use tokio::sync::mpsc;

/// The number of chunks that a thread reads ahead.
const READ_AHEAD_CHUNKS_MAX: usize = 4;
/// The space that a chunk reserves for the length prefixes of its last entry and for its envelope.
const HEADERS_BYTES: usize = 128;

/// A chunk of a view; `chunk` is `None` if the view is unavailable.
pub(crate) struct ViewEvent {
    pub(crate) group: GroupId,
    pub(crate) view: u64,
    pub(crate) chunk: Option<ViewChunk>,
}

/// The thread that reads a view, and the chunks that it has read.
struct ViewReader {
    chunks: mpsc::Receiver<ViewChunk>,
    /// Whether the replica is waiting for a chunk.
    is_awaited: bool,
    thread: Option<JoinHandle<Result<(), EngineError>>>,
}

impl Drop for ViewReader {
    fn drop(&mut self) {
        self.chunks.close();
        drop(self.thread.take().map(JoinHandle::join));
    }
}

/// All views that are being read.
#[derive(Default)]
pub(crate) struct Views {
    readers: BTreeMap<(GroupId, u64), ViewReader>,
    /// Unavailable views whose replica has not been notified yet.
    unavailable: Vec<(GroupId, u64)>,
}

impl Views {
    /// Opens a view of the engine's state, and starts reading its first chunk.
    pub(crate) fn open_view(&mut self, group: GroupId, view: u64, engine: Arc<dyn EngineReader>, bytes_max: usize) {
        let (sender, chunks) = mpsc::channel(READ_AHEAD_CHUNKS_MAX);
        let run = move || {
            read_view(engine.as_ref(), group, bytes_max, &sender).inspect_err(|error| {
                tracing::warn!("stopped sending a snapshot to a member, because the state cannot be read: {error}");
            })
        };
        match thread::Builder::new().name("engine-view".into()).spawn(run) {
            Ok(thread) => drop(self.readers.insert((group, view), ViewReader { chunks, is_awaited: true, thread: Some(thread) })),
            Err(error) => {
                tracing::warn!(%error, "cannot start a thread that reads a snapshot for a member");
                self.unavailable(group, view);
            }
        }
    }

    /// Returns the next chunk if it is ready. Otherwise [`poll`](Self::poll) returns it later.
    pub(crate) fn next_chunk(&mut self, group: GroupId, view: u64) -> Option<ViewChunk> {
        let Some(reader) = self.readers.get_mut(&(group, view)) else {
            self.unavailable(group, view);
            return None;
        };
        let chunk = reader.chunks.try_recv().ok();
        reader.is_awaited = chunk.is_none();
        chunk
    }

    /// Reports that a view cannot be read.
    pub(crate) fn unavailable(&mut self, group: GroupId, view: u64) {
        self.unavailable.push((group, view));
    }

    /// Polls for a chunk that a replica is waiting for. Fails if the state is corrupt.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<ViewEvent, EngineError>> {
        for (&(group, view), reader) in self.readers.iter_mut().filter(|(_, reader)| reader.is_awaited) {
            if let Poll::Ready(chunk) = reader.chunks.poll_recv(cx) {
                reader.is_awaited = false;
                let error = reader.thread.take_if(|_| chunk.is_none()).and_then(|finished_thread| finished_thread.join().ok()?.err());
                return Poll::Ready(error.filter(EngineError::is_damage).map_or(Ok(ViewEvent { group, view, chunk }), Err));
            }
        }
        self.unavailable.pop().map_or(Poll::Pending, |(group, view)| Poll::Ready(Ok(ViewEvent { group, view, chunk: None })))
    }

    /// Closes the views of a group that has stopped, because view ids start again when the group restarts.
    pub(crate) fn close_group(&mut self, id: GroupId) {
        self.retain(|group, _| group != id);
        self.unavailable.retain(|&(group, _)| group != id);
    }

    /// Closes the views that are not needed.
    pub(crate) fn retain(&mut self, is_needed: impl Fn(GroupId, u64) -> bool) {
        self.readers.retain(|&(group, view), _| is_needed(group, view));
    }
}

/// Reads a view chunk by chunk.
fn read_view(engine: &dyn EngineReader, group: GroupId, bytes_max: usize, chunks: &mpsc::Sender<ViewChunk>) -> Result<(), EngineError> {
    let missing_state_error = || EngineError { operation: "read", full: false, message: "the group has no state".into() };
    let view = engine.view(group)?.ok_or_else(missing_state_error)?;
    let (mut chunk, mut is_receiver_open) = (EntriesEncoder::with_capacity(bytes_max), true);
    view.scan(&mut |key, value| {
        if chunk.size_bytes() > 0 && chunk.size_bytes() + key.len() + value.len() + HEADERS_BYTES > bytes_max {
            let entries = std::mem::replace(&mut chunk, EntriesEncoder::with_capacity(bytes_max)).finish();
            is_receiver_open = chunks.blocking_send(ViewChunk { entries, is_last: false }).is_ok();
        }
        chunk.push(key, value);
        is_receiver_open
    })?;
    drop(chunks.blocking_send(ViewChunk { entries: chunk.finish(), is_last: true }));
    Ok(())
}
