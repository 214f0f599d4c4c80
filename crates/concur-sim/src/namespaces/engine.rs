//! A node's engine, which stores the replicas' changes after a delay and serves views of them.

use crate::namespaces::node::{DIRECTORY_ID, Node};
use crate::namespaces::world::{Event, World};
use concur_core::{Change, GroupId};
use concur_replica::{Event as ReplicaEvent, Output, ViewChunk, ViewRequest};

impl World {
    /// Queues a step's changes, and reads the views that it requests.
    pub(super) fn perform_engine_output(&mut self, node: usize, group: GroupId, out: &mut Output) {
        let local = self.nodes[node].replica_mut(group).expect("the replica is running");
        out.snapshot_chunks.drain(..).for_each(|chunk| local.snapshot_chunks.add(chunk));
        let snapshot = out.installed_snapshot.take().map(|snapshot| local.snapshot_chunks.into_write_batch(snapshot));
        let is_urgent = snapshot.iter().chain(&out.write_batch).any(|batch| batch.is_urgent);
        local.unstored_batches.extend(snapshot.into_iter().chain(out.write_batch.take()));
        if is_urgent || (out.has_state_changed && local.store_at.is_none()) {
            self.schedule_store(node, group, is_urgent);
        }
        for request in out.view_requests.drain(..) {
            self.read_view(node, group, request);
        }
    }

    fn schedule_store(&mut self, node: usize, group: GroupId, is_urgent: bool) {
        let Node { slow_engine_until, stale_directory_until, .. } = self.nodes[node];
        let at = match () {
            () if !is_urgent && group == DIRECTORY_ID && self.now < stale_directory_until => stale_directory_until,
            () if self.now < slow_engine_until => self.now + self.random_millis(100, 1500),
            () if is_urgent => self.now + self.random_millis(1, 20),
            () => self.now + self.random_millis(200, 1000),
        };
        let local = self.nodes[node].replica_mut(group).expect("the replica is running");
        if local.store_at.is_none_or(|planned_at| at < planned_at) {
            local.store_at = Some(at);
            self.queue.push(at, Event::Store { node, group });
        }
    }

    pub(super) fn handle_store(&mut self, node: usize, group: GroupId) {
        if self.nodes[node].replica(group).is_some_and(|local| local.store_at == Some(self.now)) {
            self.store_changes(node, group);
            self.request_step(node, self.now);
        }
    }

    /// Makes all of a replica's applied state durable.
    fn store_changes(&mut self, node: usize, group: GroupId) {
        let Node { disk: Some(disk), process: Some(process), .. } = &mut self.nodes[node] else { return };
        let local = process.replicas.get_mut(&group).expect("the replica is running");
        local.store_at = None;
        for batch in std::mem::take(&mut local.unstored_batches).into_iter().chain(local.replica.take_unflushed()) {
            let state = disk.states.entry(group).or_default();
            if batch.is_full_state {
                state.clear();
            }
            for Change { key, value } in batch.changes {
                match value {
                    Some(value) => state.insert(key, value),
                    None => state.remove(&key),
                };
            }
            let stored_epoch = self.ledger.group_mut(group).stored_epochs.entry(disk.incarnation).or_default();
            *stored_epoch = batch.mark.frontier.epoch.max(*stored_epoch);
            local.offer(ReplicaEvent::StateStored(batch.mark.frontier));
        }
    }

    fn read_view(&mut self, node: usize, group: GroupId, request: ViewRequest) {
        let (ViewRequest::Open(view) | ViewRequest::Next(view)) = request;
        if request == ViewRequest::Open(view) {
            self.store_changes(node, group);
        }
        let Node { disk: Some(disk), process: Some(process), .. } = &mut self.nodes[node] else { return };
        let local = process.replicas.get_mut(&group).expect("the replica is running");
        if request == ViewRequest::Open(view) {
            local.views.retain(|&view, _| local.replica.needs_view(view));
            local.views.insert(view, disk.states.get(&group).cloned().unwrap_or_default().into_iter().collect());
        }
        let chunk = local.views.get_mut(&view).map(|remaining| {
            let mut entries = remaining.iter().cloned().map(Ok::<_, std::convert::Infallible>).peekable();
            let Ok(chunk) = ViewChunk::read(&mut entries, local.replica.settings().snapshot_chunk_bytes);
            remaining.drain(..chunk.entries.len());
            chunk
        });
        local.offer(ReplicaEvent::ViewChunkRead(view, chunk));
    }
}
