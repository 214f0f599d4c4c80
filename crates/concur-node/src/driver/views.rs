//! Views of the engine's state that are being sent to peers as snapshots. Each is read on its own thread, so that no request waits for it.
//!
//! A thread reads a few parts ahead, so a replica usually receives a part in the iteration in which it requests it. The thread exits when
//! the view is complete, the peer no longer needs it, or the node stops. The node joins the thread, because another process may own the
//! file afterwards.

use concur_core::{EntriesEncoder, GroupId};
use concur_replica::ViewPart;
use concur_store::engine::{EngineError, EngineReader};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread::{self, JoinHandle};
use tokio::sync::mpsc;

/// The number of parts that a thread reads ahead.
const READ_AHEAD_PARTS_MAX: usize = 4;
/// The space that a part reserves for the length prefixes of its last entry and for its envelope.
const HEADERS_BYTES: usize = 128;

/// A part of a view; `part` is `None` if the view is unavailable.
pub(crate) struct ViewEvent {
    pub(crate) group: GroupId,
    pub(crate) view: u64,
    pub(crate) part: Option<ViewPart>,
}

/// The thread that reads a view, and the parts that it has read.
struct ViewReader {
    parts: mpsc::Receiver<ViewPart>,
    /// Whether the replica is waiting for a part.
    is_awaited: bool,
    thread: Option<JoinHandle<Result<(), EngineError>>>,
}

impl Drop for ViewReader {
    fn drop(&mut self) {
        self.parts.close();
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
    /// Opens a view of the engine's state, and starts reading its first part.
    pub(crate) fn open(&mut self, group: GroupId, view: u64, engine: Arc<dyn EngineReader>, bytes_max: usize) {
        let (sender, parts) = mpsc::channel(READ_AHEAD_PARTS_MAX);
        let run = move || {
            read_view(engine.as_ref(), group, bytes_max, &sender).inspect_err(|error| {
                tracing::warn!("stopped sending a snapshot to a member, because the state cannot be read: {error}");
            })
        };
        match thread::Builder::new().name("engine-view".into()).spawn(run) {
            Ok(thread) => drop(self.readers.insert((group, view), ViewReader { parts, is_awaited: true, thread: Some(thread) })),
            Err(error) => {
                tracing::warn!(%error, "cannot start a thread that reads a snapshot for a member");
                self.unavailable(group, view);
            }
        }
    }

    /// Returns the next part if it is ready. Otherwise [`poll`](Self::poll) returns it later.
    pub(crate) fn next(&mut self, group: GroupId, view: u64) -> Option<ViewPart> {
        let Some(reader) = self.readers.get_mut(&(group, view)) else {
            self.unavailable(group, view);
            return None;
        };
        let part = reader.parts.try_recv().ok();
        reader.is_awaited = part.is_none();
        part
    }

    /// Reports that a view cannot be read.
    pub(crate) fn unavailable(&mut self, group: GroupId, view: u64) {
        self.unavailable.push((group, view));
    }

    /// Polls for a part that a replica is waiting for. Fails if the state is corrupt.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<ViewEvent, EngineError>> {
        for (&(group, view), reader) in self.readers.iter_mut().filter(|(_, reader)| reader.is_awaited) {
            if let Poll::Ready(part) = reader.parts.poll_recv(cx) {
                reader.is_awaited = false;
                let failed = reader.thread.take_if(|_| part.is_none()).and_then(|ended| ended.join().ok()?.err());
                return Poll::Ready(failed.filter(EngineError::is_damage).map_or(Ok(ViewEvent { group, view, part }), Err));
            }
        }
        self.unavailable.pop().map_or(Poll::Pending, |(group, view)| Poll::Ready(Ok(ViewEvent { group, view, part: None })))
    }

    /// Closes the views of a group that has stopped. Its next run numbers its views anew.
    pub(crate) fn close_group(&mut self, id: GroupId) {
        self.retain(|group, _| group != id);
        self.unavailable.retain(|&(group, _)| group != id);
    }

    /// Closes the views that are not needed.
    pub(crate) fn retain(&mut self, is_needed: impl Fn(GroupId, u64) -> bool) {
        self.readers.retain(|&(group, view), _| is_needed(group, view));
    }
}

/// Reads a view part by part.
fn read_view(engine: &dyn EngineReader, group: GroupId, bytes_max: usize, parts: &mpsc::Sender<ViewPart>) -> Result<(), EngineError> {
    let missing_state = || EngineError { operation: "read", full: false, message: "the group has no state".into() };
    let view = engine.view(group)?.ok_or_else(missing_state)?;
    let (mut part, mut is_receiver_open) = (EntriesEncoder::with_capacity(bytes_max), true);
    view.scan(&mut |key, value| {
        if part.size_bytes() > 0 && part.size_bytes() + key.len() + value.len() + HEADERS_BYTES > bytes_max {
            let entries = std::mem::replace(&mut part, EntriesEncoder::with_capacity(bytes_max)).finish();
            is_receiver_open = parts.blocking_send(ViewPart { entries, last: false }).is_ok();
        }
        part.push(key, value);
        is_receiver_open
    })?;
    drop(parts.blocking_send(ViewPart { entries: part.finish(), last: true }));
    Ok(())
}
