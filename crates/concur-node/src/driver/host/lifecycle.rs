//! Starts and stops groups while the node runs.
//!
//! A replica trusts that the records and the state from which it starts are durable. So a start first syncs the engine, and is rejected
//! while the disk cannot be written. A stop leaves the group's records in the log, and keeps an equivalent checkpoint in memory, from
//! which the group can start again with all its promises.

use super::state::{Host, HostedGroup, ShutdownPhase, StartingGroup, StoppingGroup};
use crate::config::GroupOptions;
use crate::control::{ControlRequest, GroupError, StartReply, StopReply};
use crate::driver::group::GroupNotice;
use crate::driver::notices::Notice;
use crate::driver::reports::{EngineRequest, GroupRegistration};
use crate::error::NodeError;
use bytes::Bytes;
use concur_core::{GroupId, Health};
use concur_store::engine::EngineCommand;
use std::task::{Context, Poll};
use std::time::Instant;

impl Host {
    /// Handles the queued requests to start and stop groups. Returns whether there were any.
    pub(super) fn poll_control(&mut self, cx: &mut Context<'_>) -> bool {
        let mut has_requests = false;
        while let Poll::Ready(Some(request)) = self.resources.control.poll_recv(cx) {
            has_requests = true;
            match request {
                // Dropping the reply reports that the node is stopping.
                _ if self.phase != ShutdownPhase::Running => {}
                ControlRequest::Start(options, reply) => self.handle_start(*options, reply),
                ControlRequest::Stop(name, reply) => self.handle_stop(name, reply),
            }
        }
        has_requests
    }

    fn handle_start(&mut self, options: GroupOptions, reply: StartReply) {
        let id = options.id;
        let running = self.groups.iter().map(|(id, group)| (id, &group.name));
        let mut present = running.chain(self.starting.iter().map(|(id, group)| (id, &group.options.name)));
        if present.any(|(other, name)| *other == id || *name == options.name) {
            return drop(reply.send(Err(GroupError::AlreadyRunning(options.name))));
        }
        self.starting.insert(id, StartingGroup { options, reply, thread: None });
        self.with_engine(|write_behind| write_behind.enqueue(EngineCommand::Sync));
        self.submit_engine_request(id, EngineRequest::StartGroup);
    }

    /// Passes a starting group to a driver. The engine has synced since the group last ran.
    pub(super) fn launch_group(&mut self, id: GroupId) {
        if let Err(error) = self.try_launch_group(id) {
            self.fail_start(id, error);
        }
    }

    fn try_launch_group(&mut self, id: GroupId) -> Result<(), GroupError> {
        let Some(starting) = self.starting.get(&id) else { return Ok(()) };
        let has_unsynced_records = self.unsynced.iter().any(|(group, _)| *group == id);
        if self.engine_error.is_some() || self.disk_space.is_full() || has_unsynced_records {
            return Err(GroupError::StorageUnavailable);
        }
        let launch = self.resources.launcher.launch(&starting.options, self.stopped.get(&id).cloned().unwrap_or_default())?;
        let thread = self.choose_thread()?;
        self.resources.write_behind.lock().add_group(id, &launch.stored);
        self.starting.entry(id).and_modify(|starting| starting.thread = Some(thread));
        self.notify_thread(thread, Notice::Start(Box::new(launch), self.missed_notices()));
        Ok(())
    }

    /// Returns the thread with the fewest groups, or a new one if all have groups and the limit allows.
    fn choose_thread(&mut self) -> Result<usize, NodeError> {
        let mut group_counts = vec![0; self.resources.threads.len() + 1];
        let threads = self.groups.values().map(|group| group.thread).chain(self.starting.values().filter_map(|group| group.thread));
        threads.for_each(|thread| group_counts[thread] += 1);
        let least_loaded = (0..group_counts.len()).min_by_key(|&thread| group_counts[thread]).unwrap_or(0);
        if group_counts[least_loaded] == 0 || group_counts.len() >= self.resources.threads_max {
            return Ok(least_loaded);
        }
        let thread = (self.resources.spawn_thread)(group_counts.len())?;
        thread.notify(Notice::Connected(self.connected.clone()));
        thread.begin();
        self.resources.threads.push(thread);
        Ok(group_counts.len())
    }

    /// The node-wide state, as the notices that a group would have received had it started with the node.
    fn missed_notices(&self) -> Vec<GroupNotice> {
        let attributes = self.attributes.iter().map(|(&node, attributes)| GroupNotice::Attributes(node, Box::new(attributes.clone())));
        let peer_info = self.peer_info.iter().map(|(&node, peer_info)| GroupNotice::PeerInfo(node, Box::new(peer_info.clone())));
        let health = self.connected.iter().map(|&node| GroupNotice::Health(node, Health::Up));
        let storage = GroupNotice::StorageStatus(Box::new(self.published_status.clone()));
        attributes.chain(peer_info).chain(health).chain([storage]).chain(self.has_stale_disk.then_some(GroupNotice::StaleDisk)).collect()
    }

    pub(super) fn handle_started(&mut self, id: GroupId, result: Result<GroupRegistration, NodeError>) {
        let registration = match result {
            Ok(registration) => registration,
            Err(error) => return self.fail_start(id, error.into()),
        };
        let Some(StartingGroup { reply, thread: Some(thread), .. }) = self.starting.remove(&id) else { return };
        tracing::info!(namespace = registration.entry.name, "started the group");
        self.stopped.remove(&id);
        self.groups.insert(id, HostedGroup::new(thread, &registration));
        self.membership.listings.push(registration.listing);
        self.update_peers();
        self.resources.table.insert(registration.entry.clone());
        let _ = reply.send(Ok(registration.entry));
    }

    pub(super) fn fail_start(&mut self, id: GroupId, error: GroupError) {
        if let Some(starting) = self.starting.remove(&id) {
            let _ = starting.reply.send(Err(error));
        }
    }

    /// Cancels the starts that no driver knows of. The others complete before their driver receives the shutdown notice.
    pub(super) fn cancel_pending_starts(&mut self) {
        self.starting.retain(|_, starting| starting.thread.is_some());
    }

    fn handle_stop(&mut self, name: String, reply: StopReply) {
        let id = match self.resources.table.get(&name).map(|entry| entry.id) {
            None => return drop(reply.send(Err(GroupError::NotRunning(name)))),
            Some(id) if id == self.resources.primary_group => return drop(reply.send(Err(GroupError::Primary(name)))),
            Some(id) => id,
        };
        self.resources.table.remove(&name);
        self.stopping.insert(id, StoppingGroup { reply, deadline: Some(Instant::now() + self.resources.stop_time_max / 2) });
        self.notify(id, GroupNotice::Leave);
    }

    /// Removes the stopping groups that have finished their work or run out of time.
    pub(super) fn remove_drained_groups(&mut self, now: Instant) {
        let mut drained = Vec::new();
        for (&id, stopping) in &mut self.stopping {
            let group = &self.groups[&id];
            if stopping.deadline.take_if(|deadline| group.condition.is_drained || now >= *deadline).is_some() {
                drained.push((group.thread, id));
            }
        }
        drained.into_iter().for_each(|(thread, id)| self.notify_thread(thread, Notice::Remove(id)));
    }

    pub(super) fn handle_stopped(&mut self, id: GroupId, records: Vec<Bytes>) {
        let Some((group, stopping)) = self.groups.remove(&id).zip(self.stopping.remove(&id)) else { return };
        tracing::info!(namespace = group.name, "stopped the group");
        self.stopped.insert(id, records);
        self.awaited_checkpoint.take_if(|awaited| *awaited == id);
        self.membership.listings.retain(|listing| listing.id != id);
        self.update_peers();
        let _ = stopping.reply.send(Ok(()));
    }
}
