//! A store takes in a snapshot on a thread of its own, while the node's thread receives the next parts and the engine's stores them.
//!
//! If that thread falls behind, the node waits for it, as long as it would have worked itself. A malformed part is reported some parts later,
//! or at the end.

use bytes::Bytes;
use concur_core::{Corrupt, EncodedEntries, Loader, StoredImage};
use concur_kv::Kv;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

/// How many parts may wait for the thread.
const PARTS_MAX: usize = 8;

type Loaded = Result<Box<dyn Loader<Kv> + Send>, Corrupt>;

enum Call {
    Add(EncodedEntries),
    StoredIn(Arc<dyn StoredImage>),
}

/// The thread and its queue, until it has ended.
struct OnThread(Option<(SyncSender<Call>, JoinHandle<Loaded>)>);

/// The store's loader on a new thread, or on the caller's if there is none to be had.
pub(super) fn on_thread(kv: &Kv) -> Box<dyn Loader<Kv>> {
    let ((sender, calls), loader) = (sync_channel(PARTS_MAX), kv.sendable_loader());
    match thread::Builder::new().name("loader".into()).spawn(move || load(loader, calls)) {
        Ok(thread) => Box::new(OnThread(Some((sender, thread)))),
        Err(_) => kv.sendable_loader(),
    }
}

fn load(mut loader: Box<dyn Loader<Kv> + Send>, calls: Receiver<Call>) -> Loaded {
    for call in calls {
        match call {
            Call::Add(entries) => loader.add_encoded(entries)?,
            Call::StoredIn(image) => loader.stored_in(image),
        }
    }
    Ok(loader)
}

impl OnThread {
    /// Returns false if the thread has failed.
    fn send(&self, call: Call) -> bool {
        self.0.as_ref().is_some_and(|(calls, _)| calls.send(call).is_ok())
    }

    fn join(&mut self) -> Option<thread::Result<Loaded>> {
        let (calls, thread) = self.0.take()?;
        drop(calls);
        Some(thread.join())
    }

    fn end(&mut self) -> Loaded {
        self.join().ok_or_else(|| Corrupt::new("image: an earlier part was malformed"))?.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

impl Loader<Kv> for OnThread {
    fn add(&mut self, entries: Vec<(Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.add_encoded(entries.into_iter().collect())
    }

    fn add_encoded(&mut self, entries: EncodedEntries) -> Result<(), Corrupt> {
        if self.send(Call::Add(entries)) { Ok(()) } else { self.end().map(drop) }
    }

    fn stored_in(&mut self, image: Arc<dyn StoredImage>) {
        self.send(Call::StoredIn(image));
    }

    fn finish(mut self: Box<Self>, machine: &mut Kv) -> Result<(), Corrupt> {
        self.end()?.finish(machine)
    }
}

impl Drop for OnThread {
    /// The thread reads the engine's file, which another process may own once the node has ended.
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

    fn receive(kv: &mut Kv, image: &[(Bytes, Bytes)]) -> Result<(), Corrupt> {
        let mut loader = on_thread(kv);
        image.chunks(2).try_for_each(|part| loader.add(part.to_vec()))?;
        loader.finish(kv)
    }

    #[test]
    fn every_part_is_loaded_before_the_state_is_replaced() {
        let (source, mut kv) = (store(20 * PARTS_MAX), store(1));
        receive(&mut kv, &source.image().collect::<Vec<_>>()).unwrap();
        assert!(kv.image().eq(source.image()));
    }

    #[test]
    fn malformed_part_leaves_the_state_wherever_it_is() {
        let (image, mut kv) = (store(6 * PARTS_MAX).image().collect::<Vec<_>>(), store(1));
        for at in 0..=image.len() {
            let mut image = image.clone();
            image.insert(at, ("z".into(), "z".into()));
            assert_eq!(receive(&mut kv, &image), Err(Corrupt::new("image: a key of no kind")), "at {at}");
            assert_eq!(kv.digest(), store(1).digest());
        }
    }
}
