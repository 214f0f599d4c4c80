//! Background snapshot loading: a store loads a snapshot on its own thread, while the node's thread receives further parts and the engine's
//! thread stores them.
//!
//! If the loader falls behind, the node blocks for no longer than it would have taken to load the part itself. A malformed part is reported
//! a few parts later, or at the end.

use bytes::Bytes;
use concur_core::{Corrupt, EncodedEntries, Loader, StoredState};
use concur_kv::Kv;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

/// The maximum number of parts queued for the thread.
const PARTS_MAX: usize = 8;

type LoadResult = Result<Box<dyn Loader<Kv> + Send>, Corrupt>;

enum LoaderCall {
    Add(EncodedEntries),
    StoredIn(Arc<dyn StoredState>),
}

/// The thread and its queue; `None` once it has been joined.
struct BackgroundLoader(Option<(SyncSender<LoaderCall>, JoinHandle<LoadResult>)>);

/// Runs the store's loader on a new thread, or on the caller's if no thread can be spawned.
pub(super) fn background_loader(kv: &Kv) -> Box<dyn Loader<Kv>> {
    let ((sender, calls), loader) = (sync_channel(PARTS_MAX), kv.sendable_loader());
    match thread::Builder::new().name("loader".into()).spawn(move || load(loader, calls)) {
        Ok(thread) => Box::new(BackgroundLoader(Some((sender, thread)))),
        Err(_) => kv.sendable_loader(),
    }
}

fn load(mut loader: Box<dyn Loader<Kv> + Send>, calls: Receiver<LoaderCall>) -> LoadResult {
    for call in calls {
        match call {
            LoaderCall::Add(entries) => loader.add_encoded(entries)?,
            LoaderCall::StoredIn(image) => loader.stored_in(image),
        }
    }
    Ok(loader)
}

impl BackgroundLoader {
    /// Returns false if the thread has failed.
    fn send(&self, call: LoaderCall) -> bool {
        self.0.as_ref().is_some_and(|(calls, _)| calls.send(call).is_ok())
    }

    fn join(&mut self) -> Option<thread::Result<LoadResult>> {
        let (calls, thread) = self.0.take()?;
        drop(calls);
        Some(thread.join())
    }

    fn join_loader(&mut self) -> LoadResult {
        self.join().ok_or_else(|| Corrupt::new("snapshot: an earlier part was malformed"))?.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

impl Loader<Kv> for BackgroundLoader {
    fn add(&mut self, entries: Vec<(Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.add_encoded(entries.into_iter().collect())
    }

    fn add_encoded(&mut self, entries: EncodedEntries) -> Result<(), Corrupt> {
        if self.send(LoaderCall::Add(entries)) { Ok(()) } else { self.join_loader().map(drop) }
    }

    fn stored_in(&mut self, entries: Arc<dyn StoredState>) {
        self.send(LoaderCall::StoredIn(entries));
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

    fn store(keys: usize) -> Kv {
        let mut kv = Kv::new(Config::default());
        for key in 0..keys {
            kv.execute(&Command::Put(Put { key: key.to_string().into(), ..Put::default() }), 0);
        }
        kv
    }

    fn receive(kv: &mut Kv, entries: &[(Bytes, Bytes)]) -> Result<(), Corrupt> {
        let mut loader = background_loader(kv);
        entries.chunks(2).try_for_each(|part| loader.add(part.to_vec()))?;
        loader.finish(kv)
    }

    #[test]
    fn all_parts_are_loaded_before_state_is_replaced() {
        let (source, mut kv) = (store(20 * PARTS_MAX), store(1));
        receive(&mut kv, &source.state_entries().collect::<Vec<_>>()).unwrap();
        assert!(kv.state_entries().eq(source.state_entries()));
    }

    #[test]
    fn malformed_part_at_any_position_leaves_state_unchanged() {
        let (entries, mut kv) = (store(6 * PARTS_MAX).state_entries().collect::<Vec<_>>(), store(1));
        for position in 0..=entries.len() {
            let mut entries = entries.clone();
            entries.insert(position, ("z".into(), "z".into()));
            assert_eq!(receive(&mut kv, &entries), Err(Corrupt::new("stored state: unknown key prefix")), "at {position}");
            assert_eq!(kv.digest(), store(1).digest());
        }
    }
}
