//! `WriteClaims` lets the functions of one client take turns without the store's log.
//!
//! A function claims the keys that it writes, from its first commit until it ends. A later function
//! that has read such a key would conflict, so it sends no commit, and waits for its turn instead.
//! Claims only avoid wasted commands: the commit's conditions alone make a function serializable.

use bytes::Bytes;
use concur_kv::{Op, Txn};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// After this time, a function waits in the store's queue instead.
const LOCAL_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long a conflict with another client sends functions to the store's queue, which orders the
/// functions of all clients.
const RIVAL_MEMORY: Duration = Duration::from_secs(5);

/// The claims on one store's keys.
#[derive(Debug, Clone, Default)]
pub(crate) struct WriteClaims(Arc<Mutex<ClaimTable>>);

#[derive(Debug, Default)]
struct ClaimTable {
    /// Each key's last claim, whose channel closes when it is dropped.
    latest: BTreeMap<Bytes, watch::Receiver<()>>,
    rival_seen_at: Option<Instant>,
}

pub(super) struct WriteClaim {
    claims: WriteClaims,
    keys: Vec<Bytes>,
    channel: watch::Sender<()>,
    /// The earlier claims on the keys that the part has read.
    earlier: Vec<watch::Receiver<()>>,
}

impl WriteClaims {
    pub(super) fn claim(&self, part: &Txn) -> WriteClaim {
        let keys = Vec::from_iter(part.success.iter().filter_map(written_key));
        let (channel, receiver) = watch::channel(());

        let mut table = self.lock();
        let earlier = part.compare.iter().filter_map(|read| table.latest.get(&read.key).cloned()).collect();
        table.latest.extend(keys.iter().map(|key| (key.clone(), receiver.clone())));
        WriteClaim { claims: self.clone(), keys, channel, earlier }
    }

    fn lock(&self) -> MutexGuard<'_, ClaimTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WriteClaim {
    pub(super) fn has_earlier(&self) -> bool {
        !self.earlier.is_empty()
    }

    /// Returns false if the function should wait in the store's queue instead.
    pub(super) async fn await_earlier(&mut self, deadline: Instant) -> bool {
        if self.claims.lock().rival_seen_at.is_some_and(|seen_at| seen_at.elapsed() < RIVAL_MEMORY) {
            return false;
        }

        let wait = LOCAL_WAIT_MAX.min(deadline.saturating_duration_since(Instant::now()) / 2);
        let releases = async {
            for claim in &mut self.earlier {
                let _closed = claim.changed().await;
            }
        };
        tokio::time::timeout(wait, releases).await.is_ok()
    }

    /// Records that the function has conflicted although it had its turn in this client.
    pub(super) fn note_rival(&self) {
        self.claims.lock().rival_seen_at = Some(Instant::now());
    }
}

impl Drop for WriteClaim {
    fn drop(&mut self) {
        let own = self.channel.subscribe();
        let mut table = self.claims.lock();
        for key in &self.keys {
            if table.latest.get(key).is_some_and(|latest| latest.same_channel(&own)) {
                table.latest.remove(key);
            }
        }
    }
}

fn written_key(op: &Op) -> Option<Bytes> {
    match op {
        Op::Put(put) => Some(put.key.clone()),
        Op::DeleteRange(delete) => Some(delete.key.clone()),
        Op::Range(_) | Op::Txn(_) => None,
    }
}
