//! Watchers of the whole keyspace, which resume from the text of their cursors at a random replica of each shard.

use super::ledger::require;
use super::shard::{FOLLOWER, LEADER};
use super::world::{Watcher, World};
use concur_base::GroupId;
use concur_kv::keyspace::growth::GrowthPhase;
use concur_kv::keyspace::{KeyspaceMap, ShardRange, WatchCursor};
use concur_kv::{Record, Revision};
use concur_simulator::{Pending, Violation};

/// Whether a watch continues at its shard.
enum WatchState {
    Running,
    /// The shard's children continue it.
    Ended,
}

impl World<'_> {
    pub(super) fn advance_watchers(&mut self) -> Result<(), Violation> {
        let map = Self::keyspace_map(&self.directory());
        let mut watchers = std::mem::take(&mut self.watchers);
        for watcher in &mut watchers {
            self.advance_watcher(watcher, &map)?;
        }
        self.watchers = watchers;
        Ok(())
    }

    pub(super) fn check_watches_complete(&self) -> Result<(), Pending> {
        for watcher in &self.watchers {
            for key in self.ledger.keys() {
                if let Some(revision) = self.ledger.next_change(key, watcher.revisions.get(key).copied().unwrap_or_default()) {
                    return Err(format!("the watch at {} lacks the change of {key:?} at {}", watcher.cursor, revision.0));
                }
            }
        }
        Ok(())
    }

    fn advance_watcher(&mut self, watcher: &mut Watcher, map: &KeyspaceMap) -> Result<(), Violation> {
        let mut cursor: WatchCursor = watcher.cursor.parse().expect("a cursor's text parses");
        // A recovered directory may have forgotten a switch that the watcher has followed.
        if cursor.shards().any(|name| !map.has_replaced(name) && map.shards().all(|listed| listed != name)) {
            return Ok(());
        }

        for share in map.split_for_cursor(&[0], &[0], &cursor) {
            let state = match self.group_named(&share.shard) {
                Some(id) => self.watch_shard(watcher, &mut cursor, id)?,
                None => {
                    watcher.has_missed_end = true;
                    WatchState::Ended
                }
            };
            if matches!(state, WatchState::Ended) {
                inherit_position(&mut cursor, map, &share);
            }
        }
        watcher.cursor = cursor.to_string();
        Ok(())
    }

    fn watch_shard(&mut self, watcher: &mut Watcher, cursor: &mut WatchCursor, id: GroupId) -> Result<WatchState, Violation> {
        let member = if self.rng.chance(500_000) { LEADER } else { FOLLOWER };
        let shard = &self.shards[&id];
        let kv = &shard.replicas[member].kv;
        let name = &shard.place.name;
        let phase = kv.growth_phase();
        if !self.is_reachable(id) || phase.is_closed() || shard.is_blank_child(member) {
            return Ok(WatchState::Running);
        }

        let start = cursor.start_revision(name).ok_or_else(|| Violation::new("watch", format!("the cursor has lost {name}")))?;
        let end = Revision(kv.revision().0 - if self.is_healed { 0 } else { watcher.lag });
        let is_inherited = cursor.history(name).is_none() && shard.place.parent.is_some();
        let has_history = cursor.history(name).is_none_or(|history| history == shard.id.history);
        let Some(changes) = kv.changes_between(start, end).ok().filter(|_| has_history) else {
            return self.restart_watch(watcher, cursor, id, member);
        };

        for (_, records) in changes {
            for (record, index) in records.iter().zip(0..) {
                if cursor.accept(name, record.revision(), index) {
                    self.check_event(watcher, record)?;
                }
            }
        }
        cursor.advance(name, end);
        cursor.set_history(name, shard.id.history);

        let has_ended = matches!(phase, GrowthPhase::Sealed { .. }) && end == kv.revision();
        self.cover(is_inherited, "watch continued in a child");
        Ok(if has_ended { WatchState::Ended } else { WatchState::Running })
    }

    fn check_event(&self, watcher: &mut Watcher, record: &Record) -> Result<(), Violation> {
        let key = record.key_value().key;
        let known = watcher.revisions.insert(key.clone(), record.revision()).unwrap_or_default();
        let expected = self.ledger.next_change(&key, known);
        require(expected == Some(record.revision()), "watch", || {
            format!("after {}, the watch of {key:?} delivers {} instead of {expected:?}", known.0, record.revision().0)
        })
    }

    /// Lists a shard's keys again after its watch has failed. If the shard is sealed, the watch fails again in its children.
    fn restart_watch(
        &mut self,
        watcher: &mut Watcher,
        cursor: &mut WatchCursor,
        id: GroupId,
        member: usize,
    ) -> Result<WatchState, Violation> {
        let may_fail = self.variant.has_compactions || self.operator.has_had_disaster || watcher.has_missed_end;
        self.cover(watcher.has_missed_end, "lagging cursor compacted");
        let shard = &self.shards[&id];
        let kv = &shard.replicas[member].kv;
        require(may_fail, "watch", || format!("a running watch fails as compacted in {}, at {cursor}", shard.place.name))?;
        if kv.growth_phase().is_sealed() {
            return Ok(WatchState::Ended);
        }

        for key in self.ledger.keys().filter(|key| shard.place.has_key(key)) {
            watcher.revisions.insert(key.clone(), kv.revision());
        }
        cursor.advance(&shard.place.name, kv.revision());
        cursor.set_history(&shard.place.name, shard.id.history);
        Ok(WatchState::Running)
    }
}

/// Does nothing until the routes show the children.
fn inherit_position(cursor: &mut WatchCursor, map: &KeyspaceMap, parent: &ShardRange) {
    let children = map.children(parent);
    if !children.is_empty() {
        cursor.inherit(&parent.shard, children.iter().map(|child| child.shard.as_str()));
    }
}
