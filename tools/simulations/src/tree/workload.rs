//! Chooses what a connected client does next. The paths are few, so that requests conflict and watches fire.

use crate::script::TURN_DURATION;
use crate::single_group::SingleGroupExt;
use crate::tree::client::ClientExt;
use crate::tree::request::{ReadKind, Request, Watch, WatchKind, private_acl};
use crate::tree::world::WorldExt;
use crate::tree::world::{Phase, World};
use bytes::Bytes;
use concur_simulator::START_TIME;
use concur_tree::{Acl, NodeKind, Write};
use easy_ext::ext;
use std::time::Duration;

/// An ephemeral node that only its owner deletes.
pub(super) const LOCK_PATH: &str = "/lock";
const DATA_PATHS: [&str; 4] = ["/app", "/app/a", "/app/b", "/app/a/x"];
/// A container of sequential nodes.
const QUEUE_PATH: &str = "/queue";
const READ_PATHS: [&str; 6] = [DATA_PATHS[0], DATA_PATHS[1], DATA_PATHS[2], DATA_PATHS[3], QUEUE_PATH, LOCK_PATH];
const PIPELINE_REQUESTS_MAX: u64 = 8;

#[ext(WorkloadExt)]
pub(super) impl World<'_> {
    /// Sends a client's next requests, and returns the time until its next turn.
    fn act(&mut self, index: usize) -> Duration {
        let client = &self.run.clients[index];
        let is_idle = client.pending_requests.is_empty();
        match self.run.phase {
            Phase::Active if client.pending_requests.len() < PIPELINE_REQUESTS_MAX as usize => return self.act_freely(index),
            Phase::Recovery if is_idle && !client.has_recovered => {
                let write = self.random_write();
                self.send_request(index, Request::Write(write));
            }
            // This client never needs to ping, so its local reads must keep the session alive.
            Phase::Idle { .. } if is_idle && index == 0 => {
                let read = self.random_read();
                self.send_request(index, read);
            }
            _ => {}
        }
        self.random_millis(100, 400)
    }

    fn act_freely(&mut self, index: usize) -> Duration {
        if self.run.clients[index].pending_requests.contains(&Request::Close) {
            return self.run.session_timeout;
        }
        if !self.run.turns.take(index, self.now.since(START_TIME), &mut self.rng) {
            return TURN_DURATION;
        }
        match self.rng.below(100) {
            0..2 => {
                self.run.clients[index].holds_lock = false;
                self.send_request(index, Request::Close);
            }
            2..4 => {
                self.note_client(index, "crashes");
                self.disconnect(index);
                self.run.clients[index].forget_session(false);
            }
            4..7 => return self.random_millis(500, 3000),
            7..20 => self.use_lock(index),
            20..28 => self.toggle_persistent_watch(index),
            choice => {
                for _ in 0..if choice < 65 { self.rng.between(2, PIPELINE_REQUESTS_MAX) } else { 1 } {
                    let request = self.random_request();
                    self.send_request(index, request);
                }
                // Curator moves like this when its list of servers changes.
                if choice < 33 {
                    self.note_client(index, "leaves its member");
                    self.disconnect(index);
                    return Duration::ZERO;
                }
            }
        }
        self.random_millis(0, 500)
    }

    fn use_lock(&mut self, index: usize) {
        if std::mem::take(&mut self.run.clients[index].holds_lock) {
            return self.send_request(index, Request::Write(Write::Delete { path: LOCK_PATH.into(), version: -1 }));
        }
        let create = self.create(LOCK_PATH, NodeKind::Ephemeral, false);
        self.send_request(index, Request::Write(create));
        self.send_request(index, Request::Read { kind: ReadKind::Exists, path: LOCK_PATH, sets_watch: true });
    }

    fn toggle_persistent_watch(&mut self, index: usize) {
        let kind = self.pick(&[WatchKind::Persistent, WatchKind::Recursive]);
        let watch = Watch { kind, path: self.pick(&[DATA_PATHS[0], DATA_PATHS[1], QUEUE_PATH]) };
        let client = &self.run.clients[index];
        let is_set = client.watches.0.contains(&watch) && !client.pending_requests.contains(&Request::RemoveWatch(watch));
        self.send_request(index, if is_set { Request::RemoveWatch(watch) } else { Request::AddWatch(watch) });
    }

    fn random_request(&mut self) -> Request {
        match self.rng.below(100) {
            0..42 => Request::Write(self.random_write()),
            42..52 => Request::Multi((0..self.rng.between(1, 3)).map(|_| self.random_multi_write()).collect()),
            52..58 => Request::Sync,
            _ => self.random_read(),
        }
    }

    fn random_read(&mut self) -> Request {
        let kind = self.pick(&[ReadKind::Exists, ReadKind::Data, ReadKind::Children]);
        Request::Read { kind, path: self.pick(&READ_PATHS), sets_watch: self.rng.chance(600_000) }
    }

    /// A multi may check a version, but cannot set an ACL.
    fn random_multi_write(&mut self) -> Write {
        match self.random_write() {
            Write::SetAcl { path, version, .. } => Write::Check { path, version },
            write => write,
        }
    }

    fn random_write(&mut self) -> Write {
        let (path, version) = (self.pick(&DATA_PATHS), self.pick(&[-1, -1, -1, 0, 1]));
        match self.rng.below(100) {
            0..30 => {
                let is_ephemeral = path != DATA_PATHS[0] && self.rng.chance(300_000);
                self.create(path, if is_ephemeral { NodeKind::Ephemeral } else { NodeKind::Persistent }, false)
            }
            30..36 => self.create(QUEUE_PATH, NodeKind::Container, false),
            36..46 => self.create(&format!("{QUEUE_PATH}/item-"), NodeKind::Ephemeral, true),
            46..60 => Write::Delete { path: path.into(), version },
            60..68 => Write::SetAcl { path: path.into(), acl: self.random_acl(), version },
            _ => Write::SetData { path: path.into(), data: self.random_data(), version },
        }
    }

    fn create(&mut self, path: &str, kind: NodeKind, is_sequential: bool) -> Write {
        Write::Create { path: path.into(), data: self.random_data(), acl: self.random_acl(), kind, is_sequential, is_hidden: false }
    }

    fn random_data(&mut self) -> Option<Bytes> {
        // Only a write of several sectors can tear.
        let width = if self.rng.chance(50_000) { concur_store::log::SECTOR_BYTES } else { 0 };
        self.rng.chance(900_000).then(|| format!("{:.<width$}", self.next_id()).into())
    }

    fn random_acl(&mut self) -> Vec<Acl> {
        if self.rng.chance(200_000) { private_acl() } else { Acl::open() }
    }
}
