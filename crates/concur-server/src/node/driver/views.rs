//! Views of the engine's state on their way to peers, each read on a thread of its own: no request waits for it.
//!
//! A thread reads one part ahead and waits until that part is wanted. It ends when the view ends, the peer no longer needs it, or the node
//! stops. The node joins the thread, since another node may open the file next.

use concur_core::GroupId;
use concur_replica::ViewPart;
use concur_store::engine::{EngineError, EngineRead};
use std::collections::BTreeMap;
use std::sync::{Arc, mpsc as blocking};
use std::task::{Context, Poll};
use std::thread::{self, JoinHandle};
use tokio::sync::mpsc;

/// A part of a view; nothing if it is gone.
pub(crate) struct Read {
    pub(crate) group: GroupId,
    pub(crate) view: u64,
    pub(crate) part: Option<ViewPart>,
}

/// The thread that reads a view.
struct Reader {
    /// Told when the next part is wanted.
    wants: Option<blocking::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.wants = None;
        drop(self.thread.take().map(JoinHandle::join));
    }
}

/// All views that are read.
pub(crate) struct Views {
    readers: BTreeMap<(GroupId, u64), Reader>,
    sender: mpsc::UnboundedSender<Read>,
    reads: mpsc::UnboundedReceiver<Read>,
}

impl Default for Views {
    fn default() -> Self {
        let (sender, reads) = mpsc::unbounded_channel();
        Self { readers: BTreeMap::new(), sender, reads }
    }
}

impl Views {
    /// Opens a view of what the engine holds, and reads its first part.
    pub(crate) fn open(&mut self, group: GroupId, view: u64, engine: Arc<dyn EngineRead>, bytes_max: usize) {
        let (wants, wanted) = blocking::channel();
        let sender = self.sender.clone();
        let run = move || {
            let tell = |part| sender.send(Read { group, view, part }).is_ok();
            if let Err(error) = read(engine.as_ref(), group, bytes_max, &wanted, |part| tell(Some(part))) {
                tracing::warn!("stopped sending a snapshot to a member, because the state cannot be read: {error}");
                tell(None);
            }
        };
        match thread::Builder::new().name("engine-view".into()).spawn(run) {
            Ok(thread) => {
                self.readers.insert((group, view), Reader { wants: Some(wants), thread: Some(thread) });
                self.next(group, view);
            }
            Err(error) => {
                tracing::warn!(%error, "cannot start a thread that reads a snapshot for a member");
                self.gone(group, view);
            }
        }
    }

    /// Reads the next part.
    pub(crate) fn next(&mut self, group: GroupId, view: u64) {
        let wanted = self.readers.get(&(group, view)).and_then(|reader| reader.wants.as_ref());
        if wanted.is_none_or(|wants| wants.send(()).is_err()) {
            self.gone(group, view);
        }
    }

    /// Says that a view cannot be read.
    pub(crate) fn gone(&self, group: GroupId, view: u64) {
        let _ = self.sender.send(Read { group, view, part: None });
    }

    /// What was read.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Read>> {
        self.reads.poll_recv(cx)
    }

    /// Drops the views that are no longer needed.
    pub(crate) fn keep(&mut self, needs: impl Fn(GroupId, u64) -> bool) {
        self.readers.retain(|&(group, view), _| needs(group, view));
    }
}

/// Reads a view part by part, each as it is wanted.
fn read(
    engine: &dyn EngineRead,
    group: GroupId,
    bytes_max: usize,
    wanted: &blocking::Receiver<()>,
    tell: impl Fn(ViewPart) -> bool,
) -> Result<(), EngineError> {
    let gone = || EngineError { operation: "read", full: false, message: "the group has no state".into() };
    let view = engine.view(group)?.ok_or_else(gone)?;
    let mut entries = view.entries()?.peekable();
    loop {
        let part = ViewPart::read(&mut entries, bytes_max)?;
        let last = part.last;
        if wanted.recv().is_err() || !tell(part) || last {
            return Ok(());
        }
    }
}
