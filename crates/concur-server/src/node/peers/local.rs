//! Members of one program, joined without sockets.

use super::known::{FromPeer, INBOX_MAX, Listed, Me, Met, Peer, Standing, lock, old_copy};
use super::{Links, Peers};
use bytes::Bytes;
use concur_core::Health;
use concur_peers::{DiskSeen, FEATURE_LEVEL};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc;

/// Members of one program, joined without sockets. While this value lives, it checks each member's disk against the one seen before.
#[derive(Debug, Clone, Default)]
pub struct Local {
    rooms: Arc<Mutex<Rooms>>,
}

#[derive(Debug, Default)]
struct Rooms {
    inboxes: BTreeMap<u64, mpsc::Sender<FromPeer>>,
    seen: BTreeMap<u64, DiskSeen>,
}

impl Local {
    /// Joins a member, or says why its disk is refused.
    fn enter(&self, me: &Me, inbox: mpsc::Sender<FromPeer>) -> Result<(), String> {
        let Rooms { inboxes, seen } = &mut *lock(&self.rooms);
        let known = seen.entry(me.node).or_default();
        known.admits(&me.start).map_err(|why| old_copy(&me.name, why))?;
        known.meet(&me.start);
        for (&other, to) in inboxes.iter() {
            // All members run in one program, so they know the same feature level.
            let met = || Met { level: FEATURE_LEVEL, cluster_id: 0 };
            let _ = to.try_send(FromPeer::Met(me.node, met()));
            let _ = to.try_send(FromPeer::Health(me.node, Health::Up));
            let _ = inbox.try_send(FromPeer::Met(other, met()));
            let _ = inbox.try_send(FromPeer::Health(other, Health::Up));
        }
        inboxes.insert(me.node, inbox);
        Ok(())
    }

    fn leave(&self, me: u64) {
        let Rooms { inboxes, .. } = &mut *lock(&self.rooms);
        inboxes.remove(&me);
        for to in inboxes.values() {
            let _ = to.try_send(FromPeer::Health(me, Health::Down));
        }
    }

    fn hear(&self, me: u64, log_durable: u64) {
        if let Some(seen) = lock(&self.rooms).seen.get_mut(&me) {
            seen.hear(log_durable);
        }
    }

    fn send(&self, me: u64, to: u64, frames: Vec<Bytes>) {
        let Rooms { inboxes, .. } = &*lock(&self.rooms);
        if let Some(inbox) = inboxes.get(&to) {
            // A link may lose what its receiver has no room for.
            let _ = inbox.try_send(FromPeer::Frames(me, frames));
        }
    }
}

/// One member's links to the others.
#[derive(Debug)]
struct Inside {
    me: u64,
    local: Local,
    /// The queued frames for each peer.
    frames: BTreeMap<u64, Vec<Bytes>>,
    entered: bool,
}

impl Peers {
    /// Joins the members of this program.
    pub(crate) fn local(me: Me, local: Local) -> Self {
        let (sender, inbox) = mpsc::channel(INBOX_MAX * 16);
        let mut standing = Standing::default();
        let entered = local.enter(&me, sender);
        let links = Inside { me: me.node, local, frames: BTreeMap::new(), entered: entered.is_ok() };
        if let Err(why) = entered {
            tracing::error!("the disk of this node is refused: {why}");
            standing.old_copy = Some(why);
        }
        Self::new(me, Box::new(links), inbox, Arc::new(Mutex::new(standing)))
    }
}

impl Links for Inside {
    fn keep(&mut self, peers: BTreeMap<u64, Peer>, _: Vec<Listed>) -> Vec<u64> {
        self.frames.retain(|node, _| peers.contains_key(node));
        for node in peers.into_keys() {
            self.frames.entry(node).or_default();
        }
        Vec::new()
    }

    fn send(&mut self, to: u64, _: bool, bytes: Bytes) {
        if let Some(frames) = self.frames.get_mut(&to) {
            frames.push(bytes);
        }
    }

    fn flush(&mut self) -> bool {
        for (&to, frames) in self.frames.iter_mut().filter(|(_, frames)| !frames.is_empty()) {
            self.local.send(self.me, to, std::mem::take(frames));
        }
        false
    }

    fn tell(&mut self, log_durable: u64) {
        self.local.hear(self.me, log_durable);
    }

    fn ask(&self, _: String) {}

    fn close(&mut self) {
        if std::mem::take(&mut self.entered) {
            self.local.leave(self.me);
        }
        self.frames.clear();
    }
}
