//! The effects of a step, in the order in which they are performed: messages, replies, records, state, views and the next configuration.

use super::group::{EngineRequest, Group};
use super::host_messages::Report;
use super::state::Driver;
use super::write_behind::WriteBehindQueue;
use crate::node::error::NodeError;
use concur_core::StateMachine;
use concur_replica::{Event, ViewRequest};
use concur_store::engine::EngineError;
use std::time::Instant;

impl<M: StateMachine> Driver<M> {
    /// Performs the effects of the replicas' last step.
    pub(super) async fn perform_effects(&mut self) -> Result<(), NodeError> {
        for Group { local, out, .. } in &mut self.groups {
            let mut deferred = out.deferrable_sends.drain(..).peekable();
            for (at, send) in out.sends.drain(..).enumerate() {
                let (to, bytes) = (local.member_ids.node(send.to), send.bytes);
                self.host.report(match deferred.next_if_eq(&at) {
                    Some(_) => Report::SendDeferred { to, bytes },
                    None => Report::Send { to, urgent: send.urgent, bytes },
                });
            }
        }
        let mut has_outgoing = self.host.flush_links();
        for group in &mut self.groups {
            has_outgoing |= !group.out.replies.is_empty();
            group.send_replies();
            if !group.out.records.is_empty() {
                group.out.records.drain(..).for_each(|record| self.host.report(Report::Record(group.local.id, record)));
                self.host.report(Report::LastTicket(group.local.id, group.out.last_ticket));
            }
        }
        self.host.flush_log(has_outgoing).await?;
        self.store_changes();
        self.read_views();
        self.reconfigure();
        Ok(())
    }

    /// Passes the applied changes to the engine.
    fn store_changes(&mut self) {
        let is_engine_stalled = self.is_engine_stalled;
        if is_engine_stalled {
            let changes = self.groups.iter().flat_map(|group| &group.out.write_batch).flat_map(|batch| &batch.changes);
            let bytes = changes.filter_map(|change| Some(change.key.len() + change.value.as_ref()?.len())).sum();
            self.host.report(Report::UnstoredBytes(bytes));
        }
        for i in 0..self.groups.len() {
            self.with_engine(|write_behind, groups| store_group(write_behind, &mut groups[i], is_engine_stalled));
        }
    }

    /// Passes the changes that steps have not returned to the engine. If `now` is `None`, this includes expensive full-state reads.
    pub(super) fn store_pending_changes(&mut self, now: Option<Instant>) {
        self.with_engine(|write_behind, groups| {
            groups.iter_mut().try_for_each(|group| write_behind.write_pending_changes(group.local.id, &mut group.local.replica, now))
        });
    }

    /// Runs `enqueue` on the write-behind queue, and reports any engine failure to the host.
    pub(super) fn with_engine(&mut self, enqueue: impl FnOnce(&mut WriteBehindQueue, &mut [Group<M>]) -> Result<(), EngineError>) {
        // Release the lock at the end of this statement, because the host takes it too.
        let result = enqueue(&mut self.write_behind.lock(), &mut self.groups);
        if let Err(error) = result {
            self.host.report(Report::EngineFailed(error));
        }
    }

    /// Starts the view reads that the replicas requested.
    fn read_views(&mut self) {
        for group in &mut self.groups {
            for request in group.out.view_requests.drain(..) {
                match request {
                    ViewRequest::Open(view) => group.local.engine_requests.push(EngineRequest::View(view)),
                    ViewRequest::Next(view) => {
                        if let Some(part) = self.views.next(group.local.id, view) {
                            group.local.offer(Event::View(view, Some(part)));
                        }
                    }
                }
            }
        }
    }

    /// Applies the configuration changes of the last steps.
    fn reconfigure(&mut self) {
        for Group { local, out, .. } in &mut self.groups {
            let Some(configuration) = out.configuration.take() else { continue };
            local.member_ids.learn(&configuration);
            if configuration.epoch.0 > 0 {
                let members: Vec<String> = configuration.members.iter().map(|m| format!("{} ({})", m.name, m.role.name())).collect();
                tracing::info!(
                    namespace = local.name,
                    epoch = configuration.epoch.0,
                    strategy = configuration.strategy,
                    members = members.join(", "),
                    "the membership or the strategy changed"
                );
            }
            self.host.report(Report::Configuration(local.id, configuration));
        }
    }
}

fn store_group<M: StateMachine>(
    write_behind: &mut WriteBehindQueue,
    group: &mut Group<M>,
    is_engine_stalled: bool,
) -> Result<(), EngineError> {
    let (id, replica) = (group.local.id, &mut group.local.replica);
    group.out.snapshot_parts.drain(..).try_for_each(|part| write_behind.install_part(id, part, replica))?;
    if let Some(install) = group.out.install.take() {
        write_behind.finish_install(id, install, replica)?;
    }
    if !replica.is_fetching() {
        write_behind.abort_install(id)?;
    }
    replica.set_fetch_paused(write_behind.is_backlogged() || is_engine_stalled);
    let Some(batch) = group.out.write_batch.take() else { return Ok(()) };
    let urgent = batch.urgent;
    write_behind.write(id, batch)?;
    if urgent { write_behind.sync() } else { write_behind.advance_index(id, replica) }
}
