//! `Workload` writes to a namespace and watches it, through the founders' addresses only.

use concur_client::{Options, Store, Watch};
use concur_testkit::{TIMEOUT, text};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::Duration;

/// The pause between two writes, which leaves processor time for the nodes.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
const PREFIX: &str = "load/";
const PREFIX_END: &str = "load0";

pub(super) struct Workload {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Workload {
    /// Starts writing. With `watches`, a watch must report every write exactly once, and in order.
    pub(super) fn start(endpoints: Vec<String>, namespace: &str, watches: bool) -> Self {
        Self::with_options(Options::new(endpoints), namespace, watches)
    }

    pub(super) fn with_options(options: Options, namespace: &str, watches: bool) -> Self {
        let options = Options { namespace: namespace.into(), timeout: TIMEOUT, retries_max: 10_000, ..options };
        let stop = Arc::new(AtomicBool::new(false));
        let (runtime, stop_flag) = (tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap(), stop.clone());
        let thread = std::thread::Builder::new().name(namespace.into()).spawn(move || runtime.block_on(run(options, &stop_flag, watches)));
        Self { stop, thread: thread.unwrap() }
    }

    /// Stops writing, and asserts that every write succeeded and is there.
    pub(super) fn finish(self) {
        self.stop.store(true, Relaxed);
        self.thread.join().unwrap();
    }
}

async fn run(options: Options, stop: &AtomicBool, watches: bool) {
    let (store, mut written, mut watcher) = (Store::open(options).unwrap(), BTreeSet::new(), None);
    if watches {
        watcher = Some(store.watch(Watch::range(PREFIX, PREFIX_END)).await.unwrap());
    }
    while written.is_empty() || !stop.load(Relaxed) {
        let key = format!("{PREFIX}{:06}", written.len());
        store.put(key.clone(), "value").await.unwrap();
        if let Some(watcher) = &mut watcher {
            let changes = tokio::time::timeout(TIMEOUT, watcher.next_batch()).await.expect("the watch reports the write").unwrap().unwrap();
            assert_eq!(changes.iter().map(|change| text(&change.key)).collect::<Vec<_>>(), [key.as_str()]);
        }
        written.insert(key);
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
    let stored = store.range(PREFIX, PREFIX_END).await.unwrap().kvs;
    assert_eq!(stored.iter().map(|kv| text(&kv.key)).collect::<BTreeSet<_>>(), written);
}
