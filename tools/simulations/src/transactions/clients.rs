//! Clients run one operation at a time, in rounds of requests.

use super::network::cross_request;
use super::world::{Event, Operation, Phase, REQUEST_TIMEOUT, Sender, Stage, World};
use crate::transactions::coordination::CoordinationExt;
use crate::transactions::keyspace::KeyspaceExt;
use crate::transactions::network::NetworkExt;
use crate::transactions::workload::WorkloadExt;
use bytes::Bytes;
use concur_base::{Footprint, SessionId, Wire};
use concur_kv::cross_txn::{CrossCommand, CrossReply, CutStep};
use concur_kv::{Account, Answer, KvError, Query, RangeQuery, Reply};
use concur_replica::{Consistency, Request, SessionPosition};
use concur_simulator::{Fault, Violation};
use easy_ext::ext;
use std::time::Duration;

/// All clients share one session in each store.
pub(super) const SESSION: SessionId = SessionId(1);

/// What a client does next.
pub(super) enum Action {
    Send(Vec<(usize, Request)>),
    Sleep(Duration),
    Finish { has_succeeded: bool },
}

#[ext(ClientsExt)]
pub(super) impl World<'_> {
    /// Continues a client whose round is complete or has timed out.
    fn wake_client(&mut self, client: usize) -> Result<(), Violation> {
        let state = &mut self.run.clients[client];
        state.round += 1;
        let (round, replies, mut operation) = (state.round, std::mem::take(&mut state.replies), state.operation.take());
        if operation.is_none() {
            (state.started_at, state.outage) = (self.now, None);
            operation = self.next_operation(client);
            self.run.clients[client].replay_delay = self.strikes(0, Fault::Duplicate, 150_000).then(|| self.random_millis(100, 600));
        } else if !matches!(operation, Some(Operation::Writes { .. })) && self.strikes(0, Fault::CrashLoop, 50_000) {
            self.note(0, |_| format!("c{client} crashes"));
            operation = None;
        }
        let action = operation.as_mut().map(|operation| self.advance_operation(client, operation, replies)).transpose()?;
        let delay = match action {
            None => self.random_millis(20, 100),
            Some(Action::Sleep(delay)) => delay,
            Some(Action::Send(requests)) => {
                self.send_round(client, requests);
                if self.cancels(operation.as_mut()) { self.random_millis(0, 20) } else { REQUEST_TIMEOUT }
            }
            Some(Action::Finish { has_succeeded }) => {
                operation = None;
                self.run.completed_count += 1;
                self.run.clients[client].success_count += usize::from(has_succeeded);
                // The others must take their locks again before the next wide operation.
                if client == 0 && self.is_healed { self.random_millis(200, 300) } else { self.random_millis(0, 20) }
            }
        };
        self.run.clients[client].operation = operation;
        self.schedule_after(delay, Event::WakeClient { client, round });
        Ok(())
    }

    /// Sometimes cancels a coordinator, which also interrupts its round.
    fn cancels(&mut self, operation: Option<&mut Operation>) -> bool {
        if let Some(Operation::Transaction(txn)) = operation
            && let Stage::Committing(coordinator) = &mut txn.stage
            && self.strikes(0, Fault::CrashLoop, 50_000)
        {
            coordinator.cancel();
            self.coverage.insert("transaction cancelled");
            return true;
        }
        false
    }

    fn send_round(&mut self, client: usize, requests: Vec<(usize, Request)>) {
        let state = &mut self.run.clients[client];
        (state.replies, state.awaited_count) = (vec![None; requests.len()], requests.len());
        let round = state.round;
        for (slot, (group, request)) in requests.into_iter().enumerate() {
            let command = if let Request::Command { body, .. } = &request { CrossCommand::decode(body) } else { None };
            let is_commit = matches!(command, Some((.., CrossCommand::Commit { .. } | CrossCommand::CommitGuarded { .. })));
            let is_later_lock = slot > 0 && matches!(command, Some((.., CrossCommand::Lock { .. })));
            if is_commit && self.strikes(0, Fault::Loss, 50_000) {
                self.run.clients[client].outage = Some((group, self.now + self.random_millis(1, 800)));
            }
            if self.run.clients[client].outage.is_some_and(|(unreachable, until)| unreachable == group && self.now < until) {
                self.coverage.extend(is_commit.then_some("commit not sent"));
                self.accept_reply(client, slot, is_commit.then(|| CrossReply::NotApplied.to_bytes()));
                continue;
            }

            if let Some(delay) = self.run.clients[client].replay_delay {
                self.schedule_after(delay, Event::Request { group, request: Box::new(request.clone()), sender: Sender::Nobody });
            }
            let pins_view = matches!(request, Request::Read { footprint: Footprint::Everything, .. });
            let sender = Sender::Client { client, round, slot, pins_view };
            let delay = match self.run.phase {
                Phase::Contention if is_commit && client > 0 => Some(self.random_millis(200, 400)),
                Phase::HotKeys if client == 0 => Some(self.random_millis(40, 60)),
                // The snapshot's first lock may end meanwhile.
                _ => (is_later_lock && self.strikes(0, Fault::Stale, 500_000)).then(|| self.random_millis(100, 700)),
            };
            if let Some(delay) = delay {
                self.schedule_after(delay, Event::Request { group, request: Box::new(request), sender });
            } else if pins_view && group == 0 && self.run.has_fixed_home && self.strikes(0, Fault::Stale, 800_000) {
                // The reservations may expire, so that a transaction commits between the views.
                self.schedule_after(REQUEST_TIMEOUT * 7 / 8, Event::Request { group, request: Box::new(request), sender });
            } else if is_commit && self.strikes(0, Fault::Duplicate, 50_000) {
                // A member with a full disk refuses the command, while a copy is on its way to another.
                self.run.clients[client].replies[slot] = Some(CrossReply::Refused(KvError::NoSpace.into()).to_bytes());
                self.schedule_after(Duration::ZERO, Event::WakeClient { client, round });
                self.send(group, request, Sender::Nobody);
            } else {
                self.send(group, request, sender);
            }
        }
    }

    fn advance_operation(&mut self, client: usize, operation: &mut Operation, replies: Vec<Option<Bytes>>) -> Result<Action, Violation> {
        let elapsed = self.now.since(self.run.clients[client].started_at);
        let cross_replies = || replies.iter().map(|reply| reply.as_ref().map(CrossReply::decode)).collect();
        let request = |group: usize, command: &CrossCommand| (group, cross_request(group, &Account::Nobody, command, 0));
        Ok(match operation {
            Operation::Transaction(txn) => self.advance_coordination(txn, &replies, elapsed)?,
            Operation::Cut { cut, views } => match cut.advance(cross_replies(), elapsed) {
                CutStep::Send(commands) => Action::Send(commands.iter().map(|(group, command)| request(*group, command)).collect()),
                CutStep::Sleep(delay) => Action::Sleep(delay),
                CutStep::Pin => {
                    Action::Send((0..views.len()).map(|group| (group, strong_read(Footprint::Everything, Bytes::new()))).collect())
                }
                CutStep::Done(result) => {
                    self.note(0, |_| format!("c{client} ends a cut with {result:?}"));
                    result.iter().try_for_each(|()| self.run.ledger.check_cut(views))?;
                    Action::Finish { has_succeeded: result.is_ok() }
                }
            },
            Operation::Read { group, txn, since } => match replies.first() {
                None => Action::Send(vec![(*group, strong_read(txn.footprint(), Query::Txn(txn.clone()).to_bytes()))]),
                Some(None) => Action::Finish { has_succeeded: false },
                Some(Some(reply)) => {
                    let Ok(Reply::Read(Answer::Txn(reply))) = Reply::from_bytes(reply) else { panic!("a valid read got {reply:?}") };
                    self.run.ledger.check_read(*group, *since, txn, &reply)?;
                    Action::Finish { has_succeeded: true }
                }
            },
            Operation::Scan(scan) => match self.advance_scan(scan, replies)? {
                queries if queries.is_empty() => Action::Finish { has_succeeded: true },
                queries => Action::Send(queries.into_iter().map(|(group, query)| (group, range_read(query))).collect()),
            },
            Operation::Writes { group, commands } => match (replies.first(), commands.front()) {
                (_, None) => Action::Finish { has_succeeded: true },
                (None, Some((number, command))) => {
                    let session = Some(SessionPosition { session: SESSION, number: *number, received_below: 0 });
                    Action::Send(vec![(*group, Request::Command { session, body: command.clone(), timeout: REQUEST_TIMEOUT })])
                }
                (Some(reply), _) => {
                    commands.drain(..usize::from(reply.is_some()));
                    Action::Sleep(self.random_millis(0, 100))
                }
            },
        })
    }
}

pub(super) fn range_read(query: RangeQuery) -> Request {
    strong_read(query.footprint(), Query::Range(query).to_bytes())
}

fn strong_read(footprint: Footprint, query: Bytes) -> Request {
    Request::Read { consistency: Consistency::Strong, footprint, query: Some(query), timeout: REQUEST_TIMEOUT }
}
