//! The effects of a step, in their order: messages, replies, records, state, views, and the next configuration.

use super::behind::Behind;
use super::exchange::Report;
use super::group::{Group, Wanted};
use super::state::Driver;
use crate::node::error::NodeError;
use concur_core::StateMachine;
use concur_replica::{Event, ViewAsk};
use concur_store::engine::EngineError;
use std::time::Instant;

impl<M: StateMachine> Driver<M> {
    /// Does what the replicas asked for in their last step.
    pub(super) async fn perform(&mut self) -> Result<(), NodeError> {
        for Group { local, out, .. } in &mut self.groups {
            let mut unhurried = out.unhurried.drain(..).peekable();
            for (at, send) in out.sends.drain(..).enumerate() {
                let (to, bytes) = (local.numbers.node(send.to), send.bytes);
                self.host.report(match unhurried.next_if_eq(&at) {
                    Some(_) => Report::SendUnhurried { to, bytes },
                    None => Report::Send { to, urgent: send.urgent, bytes },
                });
            }
        }
        let mut sent = self.host.flush_links();
        for group in &mut self.groups {
            sent |= !group.out.replies.is_empty();
            group.answer();
            if !group.out.records.is_empty() {
                group.out.records.drain(..).for_each(|record| self.host.report(Report::Record(group.local.id, record)));
                self.host.report(Report::Through(group.local.id, group.out.through));
            }
        }
        self.host.flush_log(sent).await?;
        self.store();
        self.read_views();
        self.reconfigure();
        Ok(())
    }

    /// Hands the applied changes to the engine.
    fn store(&mut self) {
        let engine_waits = self.engine_waits;
        if engine_waits {
            let changes = self.groups.iter().flat_map(|group| &group.out.bulk).flat_map(|bulk| &bulk.changes);
            let bytes = changes.filter_map(|change| Some(change.key.len() + change.value.as_ref()?.len())).sum();
            self.host.report(Report::Held(bytes));
        }
        for i in 0..self.groups.len() {
            self.with_engine(|behind, groups| store_group(behind, &mut groups[i], engine_waits));
        }
    }

    /// Hands the engine what no step has handed out. Without `now`, even where that takes long.
    pub(super) fn store_owed(&mut self, now: Option<Instant>) {
        self.with_engine(|behind, groups| {
            groups.iter_mut().try_for_each(|group| behind.take_owed(group.local.id, &mut group.local.replica, now))
        });
    }

    /// Adds to what the engine has to write, and tells the host if the engine has failed.
    pub(super) fn with_engine(&mut self, add: impl FnOnce(&mut Behind, &mut [Group<M>]) -> Result<(), EngineError>) {
        // The lock ends with this statement: the host takes it too.
        let added = add(&mut self.behind.lock(), &mut self.groups);
        if let Err(error) = added {
            self.host.report(Report::EngineGone(error));
        }
    }

    /// Starts the reads of engine views that the replicas asked for.
    fn read_views(&mut self) {
        for group in &mut self.groups {
            for ask in group.out.views.drain(..) {
                match ask {
                    ViewAsk::Open(view) => group.local.wanted.push(Wanted::View(view)),
                    ViewAsk::Next(view) => {
                        if let Some(part) = self.views.next(group.local.id, view) {
                            group.local.offer(Event::View(view, Some(part)));
                        }
                    }
                }
            }
        }
    }

    /// Takes in what configurations changed in the last steps.
    fn reconfigure(&mut self) {
        for Group { local, out, .. } in &mut self.groups {
            let Some(configuration) = out.configuration.take() else { continue };
            local.numbers.learn(&configuration);
            if configuration.epoch.0 > 0 {
                let members: Vec<String> = configuration.members.iter().map(|m| format!("{} ({})", m.name, m.role.word())).collect();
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

fn store_group<M: StateMachine>(behind: &mut Behind, group: &mut Group<M>, engine_waits: bool) -> Result<(), EngineError> {
    let (id, replica) = (group.local.id, &mut group.local.replica);
    group.out.fetched.drain(..).try_for_each(|part| behind.collect(id, part, replica))?;
    if let Some(install) = group.out.install.take() {
        behind.install(id, install, replica)?;
    }
    if !replica.is_fetching() {
        behind.collect_no_more(id)?;
    }
    replica.hold_fetch(behind.has_enough() || engine_waits);
    let Some(bulk) = group.out.bulk.take() else { return Ok(()) };
    let urgent = bulk.urgent;
    behind.write(id, bulk)?;
    if urgent { behind.sync() } else { behind.follow_with_index(id, replica) }
}
