//! Background snapshot loading: a store loads a snapshot on its own thread, while the node's thread receives further chunks and the
//! engine's thread stores them.
//!
//! If the loader falls behind, the node blocks for no longer than it would have taken to load the chunk itself. A malformed chunk is
//! reported a few chunks later, or at the end.

use bytes::Bytes;
use concur_base::{Corrupt, EncodedEntries, Loader, StoredState};
use concur_kv::Kv;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

/// The maximum number of chunks queued for the thread.
const QUEUED_CHUNKS_MAX: usize = 8;

type LoadResult = Result<Box<dyn Loader<Kv> + Send>, Corrupt>;

enum LoaderCall {
    AddEntries(EncodedEntries),
    SetBackingStore(Arc<dyn StoredState>),
}

/// The thread and its queue; `None` once it has been joined.
struct BackgroundLoader(Option<(SyncSender<LoaderCall>, JoinHandle<LoadResult>)>);

/// Runs the store's loader on a new thread, or on the caller's if no thread can be spawned.
pub(super) fn background_loader(kv: &Kv) -> Box<dyn Loader<Kv>> {
    let ((sender, calls), loader) = (sync_channel(QUEUED_CHUNKS_MAX), kv.sendable_loader());
    match thread::Builder::new().name("loader".into()).spawn(move || run_loader(loader, calls)) {
        Ok(thread) => Box::new(BackgroundLoader(Some((sender, thread)))),
        Err(_) => kv.sendable_loader(),
    }
}

fn run_loader(mut loader: Box<dyn Loader<Kv> + Send>, calls: Receiver<LoaderCall>) -> LoadResult {
    for call in calls {
        match call {
            LoaderCall::AddEntries(entries) => loader.add_encoded(entries)?,
            LoaderCall::SetBackingStore(stored_state) => loader.stored_in(stored_state),
        }
    }
    Ok(loader)
}

impl BackgroundLoader {
    /// Queues a call for the thread. Returns false if the thread has failed.
    fn send(&self, call: LoaderCall) -> bool {
        self.0.as_ref().is_some_and(|(calls, _)| calls.send(call).is_ok())
    }

    fn join(&mut self) -> Option<thread::Result<LoadResult>> {
        let (calls, thread) = self.0.take()?;
        drop(calls);
        Some(thread.join())
    }

    fn join_loader(&mut self) -> LoadResult {
        self.join().ok_or_else(|| Corrupt::new("snapshot: an earlier chunk was malformed"))?.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

impl Loader<Kv> for BackgroundLoader {
    fn add(&mut self, entries: Vec<(Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.add_encoded(entries.into_iter().collect())
    }

    fn add_encoded(&mut self, entries: EncodedEntries) -> Result<(), Corrupt> {
        if self.send(LoaderCall::AddEntries(entries)) { Ok(()) } else { self.join_loader().map(drop) }
    }

    fn stored_in(&mut self, stored_state: Arc<dyn StoredState>) {
        self.send(LoaderCall::SetBackingStore(stored_state));
    }

    fn finish(mut self: Box<Self>, machine: &mut Kv) -> Result<(), Corrupt> {
        self.join_loader()?.finish(machine)
    }
}

impl Drop for BackgroundLoader {
    /// Joins the thread: it reads the engine's file, which another process may own once the node has stopped.
    fn drop(&mut self) {
        self.join();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_kv::{Command, Config, Put};

    fn store_with_keys(key_count: usize) -> Kv {
        let mut kv = Kv::new(Config::default());
        for key in 0..key_count {
            kv.execute(&Command::Put(Put { key: key.to_string().into(), ..Put::default() }), 0);
        }
        kv
    }

    fn load_snapshot(kv: &mut Kv, entries: &[(Bytes, Bytes)]) -> Result<(), Corrupt> {
        let mut loader = background_loader(kv);
        entries.chunks(2).try_for_each(|chunk| loader.add(chunk.to_vec()))?;
        loader.finish(kv)
    }

    #[test]
    fn all_chunks_are_loaded_before_state_is_replaced() {
        let (source, mut kv) = (store_with_keys(20 * QUEUED_CHUNKS_MAX), store_with_keys(1));
        load_snapshot(&mut kv, &source.state_entries().collect::<Vec<_>>()).unwrap();
        assert!(kv.state_entries().eq(source.state_entries()));
    }

    #[test]
    fn malformed_chunk_at_any_position_leaves_state_unchanged() {
        let (entries, mut kv) = (store_with_keys(6 * QUEUED_CHUNKS_MAX).state_entries().collect::<Vec<_>>(), store_with_keys(1));
        for position in 0..=entries.len() {
            let mut entries = entries.clone();
            entries.insert(position, ("z".into(), "z".into()));
            assert_eq!(load_snapshot(&mut kv, &entries), Err(Corrupt::new("stored state: unknown key prefix")), "at {position}");
            assert_eq!(kv.digest(), store_with_keys(1).digest());
        }
    }
}
