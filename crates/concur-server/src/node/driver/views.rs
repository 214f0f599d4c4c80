//! Views of the engine's state on their way to peers, each read on a thread of its own: no request waits for it.
//!
//! A thread reads some parts ahead, so a replica that asks for one mostly gets it in the same turn. The thread ends with the view, with the
//! peer's interest in it, or with the node. The node waits for that, since another process may own the file afterwards.

use concur_core::{EntriesEncoder, GroupId};
use concur_replica::ViewPart;
use concur_store::engine::{EngineError, EngineRead};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread::{self, JoinHandle};
use tokio::sync::mpsc;

/// How many parts a thread reads before they are wanted.
const PARTS_AHEAD_MAX: usize = 4;
/// What a part leaves free for the lengths of its last entry and for its envelope.
const HEADERS_BYTES: usize = 128;

/// A part of a view; `None` if the view is gone.
pub(crate) struct Read {
    pub(crate) group: GroupId,
    pub(crate) view: u64,
    pub(crate) part: Option<ViewPart>,
}

/// The thread that reads a view, and what it has read.
struct Reader {
    parts: mpsc::Receiver<ViewPart>,
    /// Whether the replica waits for a part.
    wanted: bool,
    thread: Option<JoinHandle<Result<(), EngineError>>>,
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.parts.close();
        drop(self.thread.take().map(JoinHandle::join));
    }
}

/// All views that are being read.
#[derive(Default)]
pub(crate) struct Views {
    readers: BTreeMap<(GroupId, u64), Reader>,
    /// Views whose replica has not heard yet that they are gone.
    gone: Vec<(GroupId, u64)>,
}

impl Views {
    /// Opens a view of what the engine holds, and reads its first part.
    pub(crate) fn open(&mut self, group: GroupId, view: u64, engine: Arc<dyn EngineRead>, bytes_max: usize) {
        let (sender, parts) = mpsc::channel(PARTS_AHEAD_MAX);
        let run = move || {
            read(engine.as_ref(), group, bytes_max, &sender).inspect_err(|error| {
                tracing::warn!("stopped sending a snapshot to a member, because the state cannot be read: {error}");
            })
        };
        match thread::Builder::new().name("engine-view".into()).spawn(run) {
            Ok(thread) => drop(self.readers.insert((group, view), Reader { parts, wanted: true, thread: Some(thread) })),
            Err(error) => {
                tracing::warn!(%error, "cannot start a thread that reads a snapshot for a member");
                self.gone(group, view);
            }
        }
    }

    /// The next part, if it is read. Otherwise it comes from [`poll`](Self::poll).
    pub(crate) fn next(&mut self, group: GroupId, view: u64) -> Option<ViewPart> {
        let Some(reader) = self.readers.get_mut(&(group, view)) else {
            self.gone(group, view);
            return None;
        };
        let part = reader.parts.try_recv().ok();
        reader.wanted = part.is_none();
        part
    }

    /// Reports that a view cannot be read.
    pub(crate) fn gone(&mut self, group: GroupId, view: u64) {
        self.gone.push((group, view));
    }

    /// A part that a replica waits for. Fails if the state is damaged.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Read, EngineError>> {
        for (&(group, view), reader) in self.readers.iter_mut().filter(|(_, reader)| reader.wanted) {
            if let Poll::Ready(part) = reader.parts.poll_recv(cx) {
                reader.wanted = false;
                let failed = reader.thread.take_if(|_| part.is_none()).and_then(|ended| ended.join().ok()?.err());
                return Poll::Ready(failed.filter(EngineError::is_damage).map_or(Ok(Read { group, view, part }), Err));
            }
        }
        self.gone.pop().map_or(Poll::Pending, |(group, view)| Poll::Ready(Ok(Read { group, view, part: None })))
    }

    /// Closes the views that are not needed.
    pub(crate) fn keep(&mut self, needs: impl Fn(GroupId, u64) -> bool) {
        self.readers.retain(|&(group, view), _| needs(group, view));
    }
}

/// Reads a view part by part.
fn read(engine: &dyn EngineRead, group: GroupId, bytes_max: usize, parts: &mpsc::Sender<ViewPart>) -> Result<(), EngineError> {
    let gone = || EngineError { operation: "read", full: false, message: "the group has no state".into() };
    let view = engine.view(group)?.ok_or_else(gone)?;
    let (mut part, mut is_wanted) = (EntriesEncoder::with_capacity(bytes_max), true);
    view.scan(&mut |key, value| {
        if part.size_bytes() > 0 && part.size_bytes() + key.len() + value.len() + HEADERS_BYTES > bytes_max {
            let entries = std::mem::replace(&mut part, EntriesEncoder::with_capacity(bytes_max)).finish();
            is_wanted = parts.blocking_send(ViewPart { entries, last: false }).is_ok();
        }
        part.push(key, value);
        is_wanted
    })?;
    drop(parts.blocking_send(ViewPart { entries: part.finish(), last: true }));
    Ok(())
}
