//! A node's engine, which stores the replica's changes after a delay and serves views of them.

use crate::tree::node::Node;
use crate::tree::world::{Event, ProcessEvent, World};
use concur_core::Change;
use concur_replica::{Event as ReplicaEvent, Output, ViewChunk, ViewRequest};

impl World {
    /// Queues a step's changes, and reads the views that it requests.
    pub(super) fn perform_engine_output(&mut self, node: usize, out: &mut Output) {
        let engine = &mut self.process_mut(node).engine;
        out.snapshot_chunks.drain(..).for_each(|chunk| engine.snapshot_chunks.add(chunk));
        let snapshot = out.installed_snapshot.take().map(|snapshot| engine.snapshot_chunks.into_write_batch(snapshot));
        let is_urgent = snapshot.iter().chain(&out.write_batch).any(|batch| batch.is_urgent);
        engine.unstored_batches.extend(snapshot.into_iter().chain(out.write_batch.take()));
        if is_urgent || (out.has_state_changed && engine.store_at.is_none()) {
            let at = self.now + if is_urgent { self.random_millis(1, 20) } else { self.random_millis(200, 1000) };
            let engine = &mut self.process_mut(node).engine;
            engine.store_at = Some(engine.store_at.map_or(at, |planned_at| planned_at.min(at)));
            self.queue.push(at, Event::Process(node, ProcessEvent::Store));
        }
        out.view_requests.drain(..).for_each(|request| self.read_view(node, request));
    }

    pub(super) fn handle_store(&mut self, node: usize) {
        let now = self.now;
        if self.process_mut(node).engine.store_at.is_some_and(|at| at <= now) {
            self.store_changes(node);
        }
    }

    /// Makes all of a replica's applied state durable.
    pub(super) fn store_changes(&mut self, node: usize) {
        let Node { disk: Some(disk), process: Some(process), .. } = &mut self.nodes[node] else { return };
        process.engine.store_at = None;
        for batch in std::mem::take(&mut process.engine.unstored_batches).into_iter().chain(process.replica.take_unflushed()) {
            if batch.is_full_state {
                disk.state.clear();
            }
            for Change { key, value } in batch.changes {
                match value {
                    Some(value) => disk.state.insert(key, value),
                    None => disk.state.remove(&key),
                };
            }
            process.replica.offer(ReplicaEvent::StateStored(batch.mark.frontier));
        }
        self.request_step(node, self.now);
    }

    fn read_view(&mut self, node: usize, request: ViewRequest) {
        let (ViewRequest::Open(view) | ViewRequest::Next(view)) = request;
        if request == ViewRequest::Open(view) {
            self.store_changes(node);
        }
        let Node { disk: Some(disk), process: Some(process), .. } = &mut self.nodes[node] else { return };
        if request == ViewRequest::Open(view) {
            process.engine.views.retain(|&view, _| process.replica.needs_view(view));
            process.engine.views.insert(view, disk.state.clone().into_iter().collect());
        }
        let chunk = process.engine.views.get_mut(&view).map(|remaining| {
            let mut entries = remaining.iter().cloned().map(Ok::<_, std::convert::Infallible>).peekable();
            let Ok(chunk) = ViewChunk::read(&mut entries, process.replica.settings().snapshot_chunk_bytes);
            remaining.drain(..chunk.entries.len());
            chunk
        });
        self.offer(node, ReplicaEvent::ViewChunkRead(view, chunk));
    }
}
