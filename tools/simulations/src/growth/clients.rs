//! Clients run one operation at a time, in rounds of requests. Each keeps its routes until a request fails.

use super::keys::{self, GROWING_ROUTE, KeyKind, REGIONS, Value};
use super::world::{Event, Operation, REQUEST_TIMEOUT, Request, Sender, Transaction, World};
use bytes::Bytes;
use concur_base::{GroupId, Wire};
use concur_kv::cross_txn::{Age, Coordinator, CrossCommand, CrossError, CrossReply, Cut, CutStep, Guard, Step, TxnId, TxnOutcome};
use concur_kv::{
    Account, Alarm, AlarmKind, Answer, Command, Compare, DeleteRange, KeyValue, KvError, LeaseId, Put, RangeQuery, Reply, Txn,
};
use concur_simulator::{Fault, Violation};
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) const ROLES: [Role; 8] =
    [Role::Teller, Role::Teller, Role::Teller, Role::Writer, Role::Writer, Role::Holder, Role::Holder, Role::Auditor];
const OPERATION_TIMEOUT: Duration = Duration::from_secs(1);
const PLAIN_KEY_COUNT: u64 = 12;
const LOCK_COUNT: u64 = 4;

/// What a client does.
#[derive(Clone, Copy)]
pub(super) enum Role {
    /// It transfers money between two accounts.
    Teller,
    /// It writes, deletes and compacts.
    Writer,
    /// It takes a lock, and renews its lease.
    Holder,
    /// It reads all accounts, by a cut or a snapshot.
    Auditor,
}

/// What a client does next.
enum Action {
    Send(Vec<(GroupId, Request)>),
    Sleep(Duration),
    Succeed,
    Fail,
}

type Replies = Vec<Option<Bytes>>;

impl World<'_> {
    /// Continues a client whose round is complete or has timed out.
    pub(super) fn wake_client(&mut self, client: usize) -> Result<(), Violation> {
        let state = &mut self.clients[client];
        state.round += 1;
        let round = state.round;
        let replies = std::mem::take(&mut state.replies);
        let mut operation = state.operation.take();

        let elapsed = self.elapsed();
        let action = match &mut operation {
            Some(_) if self.strikes(Fault::CrashLoop, 30_000) => Action::Fail,
            Some(operation) => self.advance_operation(client, operation, replies)?,
            None if self.is_healed => return Ok(()),
            None if self.turns.take(client, elapsed, &mut self.rng) => {
                self.clients[client].started_at = self.now;
                operation = self.begin_operation(client);
                if operation.is_some() { Action::Sleep(Duration::ZERO) } else { Action::Fail }
            }
            None => Action::Sleep(REQUEST_TIMEOUT),
        };

        let delay = match action {
            Action::Send(requests) => {
                self.send_round(client, requests);
                REQUEST_TIMEOUT
            }
            Action::Sleep(delay) => delay,
            Action::Succeed => {
                operation = None;
                self.completed_count += 1;
                self.random_millis(0, 40)
            }
            Action::Fail => {
                operation = None;
                // Some clients keep their routes for several attempts, and some get those of a lagging node.
                if self.rng.chance(500_000) {
                    let directory = self.local_directory();
                    self.clients[client].map = Self::keyspace_map(&directory);
                }
                self.random_millis(5, 40)
            }
        };
        self.clients[client].operation = operation;
        self.schedule_after(delay, Event::WakeClient { client, round });
        Ok(())
    }

    pub(super) fn accept_reply(&mut self, client: usize, round: u64, slot: usize, reply: Bytes) {
        let state = &mut self.clients[client];
        if state.round != round || state.replies[slot].is_some() {
            return;
        }

        state.replies[slot] = Some(reply);
        state.awaited_count -= 1;
        if state.awaited_count == 0 {
            self.schedule_after(Duration::from_millis(1), Event::WakeClient { client, round });
        }
    }

    fn send_round(&mut self, client: usize, requests: Vec<(GroupId, Request)>) {
        let state = &mut self.clients[client];
        state.replies = vec![None; requests.len()];
        state.awaited_count = requests.len();

        let round = state.round;
        for (slot, (group, request)) in requests.into_iter().enumerate() {
            self.send(group, request, Sender::Client { client, round, slot });
        }
    }

    /// The group of a key's shard, according to a client's routes; `None` if that shard is gone.
    fn route(&self, client: usize, key: &[u8]) -> Option<GroupId> {
        self.group_named(self.clients[client].map.shard_of(key)?)
    }

    fn begin_operation(&mut self, client: usize) -> Option<Operation> {
        match ROLES[client] {
            Role::Teller => {
                let mut accounts = keys::accounts();
                let chosen = [(); 2].map(|()| accounts.swap_remove(self.rng.below(accounts.len() as u64) as usize));
                Some(Operation::ReadAccounts(chosen))
            }
            Role::Writer if self.rng.chance(100_000) => self.begin_expiring_put(client),
            Role::Writer => self.begin_write(client),
            Role::Holder => self.begin_lock(client),
            Role::Auditor if self.rng.chance(500_000) => self.begin_snapshot(client),
            Role::Auditor => {
                let groups: Vec<GroupId> = self.clients[client].map.shards().map(|name| self.group_named(name)).collect::<Option<_>>()?;
                Some(Operation::Cut { cut: Cut::new(groups.len(), self.next_id().into(), REQUEST_TIMEOUT), groups })
            }
        }
    }

    fn begin_write(&mut self, client: usize) -> Option<Operation> {
        let key = KeyKind::Plain.key(GROWING_ROUTE, self.rng.below(PLAIN_KEY_COUNT));
        let group = self.route(client, &key)?;
        let mark = self.next_id();
        let command = match self.rng.below(100) {
            0 if self.variant.has_full_shards => Command::AlarmArm { alarm: Alarm { member: 0, kind: AlarmKind::NoSpace } },
            1..25 if self.variant.has_compactions => Command::Compact { revision: self.shards[&group].kv().revision() },
            25..28 => DeleteRange::prefix(KeyKind::Plain.prefix(GROWING_ROUTE)).into(),
            28..55 => DeleteRange::key(key).into(),
            _ => Put::new(key, Value::opening(mark).encode(GROWING_ROUTE)).into(),
        };
        Some(Operation::Write { group, command, mark })
    }

    fn begin_expiring_put(&mut self, client: usize) -> Option<Operation> {
        let key = KeyKind::Expiring.key(GROWING_ROUTE, self.rng.below(PLAIN_KEY_COUNT));
        let mark = self.next_id();
        let mut guard = Guard::default();
        guard.ttls.insert(0, self.rng.between(1, 3) as i64);

        let part = Txn::default().then([Put::new(&key, Value::opening(mark).encode(GROWING_ROUTE))]);
        Some(self.begin_transaction(vec![(self.route(client, &key)?, part)], vec![guard], Some(mark)))
    }

    fn begin_lock(&mut self, client: usize) -> Option<Operation> {
        let key = KeyKind::Lock.key(GROWING_ROUTE, self.rng.below(LOCK_COUNT));
        let mark = self.next_id();
        let lease = LeaseId(mark as i64);
        let put = Put { lease, ..Put::new(&key, Value::opening(mark).encode(GROWING_ROUTE)) };

        let mut commands = vec![Command::LeaseGrant { id: lease, ttl_s: 1 }, Command::Txn(Txn::when([Compare::absent(&key)]).then([put]))];
        commands.extend((0..self.rng.below(10)).map(|_| Command::LeaseRenew { ids: vec![lease] }));
        if self.rng.chance(700_000) {
            commands.push(Command::LeaseRevoke { id: lease });
        }
        commands.reverse();
        Some(Operation::HoldLock { group: self.route(client, &key)?, commands })
    }

    fn begin_snapshot(&mut self, client: usize) -> Option<Operation> {
        let mut parts = Vec::new();
        for route in 0..REGIONS.len() {
            let accounts = RangeQuery::prefix(KeyKind::Account.prefix(route));
            for share in self.clients[client].map.split(&accounts.key, &accounts.range_end) {
                parts.push((self.group_named(&share.shard)?, Txn::default().then([accounts.clone()])));
            }
        }
        Some(self.begin_transaction(parts, Vec::new(), None))
    }

    fn begin_transfer(&mut self, client: usize, accounts: Vec<KeyValue>) -> Option<Operation> {
        let mark = self.next_id();
        let amount = self.rng.between(1, 9) as i64;
        let mut parts = BTreeMap::<GroupId, Txn>::new();
        for (account, change) in accounts.iter().zip([-amount, amount]) {
            let value = Value { mark, balance: Value::decode(&account.value).balance + change };
            let part = parts.entry(self.route(client, &account.key)?).or_default();
            part.compare.push(Compare::unchanged(account));
            part.success.push(Put::new(&account.key, value.encode(keys::route_of(&account.key))).into());
        }

        let mut parts = Vec::from_iter(parts);
        if self.rng.chance(500_000) {
            parts.reverse();
        }
        Some(self.begin_transaction(parts, Vec::new(), Some(mark)))
    }

    /// The first part is the home's.
    fn begin_transaction(&mut self, parts: Vec<(GroupId, Txn)>, guards: Vec<Guard>, mark: Option<u64>) -> Operation {
        let (groups, parts): (Vec<GroupId>, Vec<Txn>) = parts.into_iter().unzip();
        // Each attempt takes the next nonce.
        let age = Age { started_ms: self.wall_ms(), nonce: u128::from(self.next_id()) << 32 };
        let home = &self.shards[&groups[0]];
        let id = TxnId { ticket: home.kv().cross_status().ticket, home: home.id, nonce: age.nonce };

        let coordinator = Coordinator::new(parts, 0, id, age.started_ms, OPERATION_TIMEOUT).expect("the parts are valid");
        Operation::Transaction(Box::new(Transaction { coordinator: coordinator.with_guards(age, guards), groups, mark, commit: None }))
    }

    fn advance_operation(&mut self, client: usize, operation: &mut Operation, replies: Replies) -> Result<Action, Violation> {
        let elapsed = self.now.since(self.clients[client].started_at);
        match operation {
            Operation::Write { group, command, mark } => match replies.into_iter().flatten().next() {
                Some(reply) => self.finish_write(command, *mark, &reply),
                None if elapsed > OPERATION_TIMEOUT => Ok(Action::Fail),
                None => Ok(Action::Send(vec![(*group, Request::Command(command.to_bytes(), Some(*mark)))])),
            },
            Operation::ReadAccounts(keys) if replies.is_empty() => {
                let read = |key: &Bytes| Some((self.route(client, key)?, Request::Read(RangeQuery::key(key))));
                Ok(keys.iter().map(read).collect::<Option<_>>().map_or(Action::Fail, Action::Send))
            }
            Operation::ReadAccounts(_) => {
                let accounts = replies.iter().map(|reply| first_entry(reply.as_ref()?)).collect::<Option<_>>();
                let Some(transfer) = accounts.and_then(|accounts| self.begin_transfer(client, accounts)) else { return Ok(Action::Fail) };
                *operation = transfer;
                Ok(Action::Sleep(Duration::ZERO))
            }
            Operation::Transaction(txn) => self.advance_transaction(txn, replies, elapsed),
            Operation::Cut { cut, groups } => self.advance_cut(client, cut.advance(cross_replies(&replies), elapsed), groups),
            Operation::HoldLock { group, commands } => Ok(self.advance_lock(*group, commands, replies)),
        }
    }

    fn finish_write(&mut self, command: &Command, mark: u64, reply: &Bytes) -> Result<Action, Violation> {
        let is_applied = !matches!(Reply::from_bytes(reply), Ok(Reply::Refused(_)));
        if matches!(command, Command::Put(_)) {
            self.ledger.check_outcome(mark, is_applied)?;
        }
        Ok(if is_applied { Action::Succeed } else { Action::Fail })
    }

    fn advance_lock(&mut self, group: GroupId, commands: &mut Vec<Command>, replies: Replies) -> Action {
        if replies.is_empty() {
            let Some(command) = commands.pop() else { return Action::Succeed };
            return Action::Send(vec![(group, Request::Command(command.to_bytes(), Some(self.next_id())))]);
        }

        match replies[0].as_ref().map(Reply::from_bytes) {
            Some(Ok(Reply::Refused(_))) => Action::Fail,
            Some(Ok(Reply::Txn(reply))) if !reply.succeeded => Action::Fail,
            Some(Ok(Reply::LeasesRenewed { .. })) => Action::Sleep(REQUEST_TIMEOUT),
            _ => Action::Sleep(Duration::ZERO),
        }
    }

    /// A store refuses `AwaitTurn`, which only a node answers. The coordinator takes that for its turn.
    fn advance_transaction(&mut self, txn: &mut Transaction, replies: Replies, elapsed: Duration) -> Result<Action, Violation> {
        let mut replies = cross_replies(&replies);
        let is_refused_with = |error| replies.contains(&Some(CrossReply::Refused(CrossError::Store(error))));
        let is_split = is_refused_with(KvError::ShardSplit);
        if is_split || is_refused_with(KvError::ShardClosed) {
            txn.coordinator.cancel();
        }

        match txn.commit.take() {
            // The cause promises that no copy of the command was applied.
            Some(_) if is_split => replies = vec![Some(CrossReply::NotApplied)],
            Some(commit) if replies == [None] && elapsed < OPERATION_TIMEOUT => return Ok(self.send_commands(txn, vec![(0, commit)])),
            _ => {}
        }

        match txn.coordinator.advance(replies, elapsed) {
            Step::Send(commands) => Ok(self.send_commands(txn, commands)),
            Step::Sleep(delay) => Ok(Action::Sleep(delay)),
            Step::Done(outcome) => self.finish_transaction(txn.mark, outcome),
        }
    }

    fn send_commands(&self, txn: &mut Transaction, commands: Vec<(usize, CrossCommand)>) -> Action {
        txn.commit =
            commands.iter().map(|(_, command)| command).find(|command| matches!(command, CrossCommand::CommitGuarded { .. })).cloned();
        self.cross_requests(&txn.groups, commands)
    }

    fn cross_requests(&self, groups: &[GroupId], commands: Vec<(usize, CrossCommand)>) -> Action {
        let request = |(part, command): (usize, CrossCommand)| {
            (groups[part], Request::Command(self.encode(groups[part], &Account::Nobody, &command), None))
        };
        Action::Send(commands.into_iter().map(request).collect())
    }

    fn finish_transaction(&mut self, mark: Option<u64>, outcome: TxnOutcome) -> Result<Action, Violation> {
        match (mark, &outcome) {
            (_, TxnOutcome::Unknown { .. }) => {}
            (Some(mark), outcome) => self.ledger.check_outcome(mark, matches!(outcome, TxnOutcome::Committed { .. }))?,
            (None, TxnOutcome::Committed { parts, .. }) => {
                let answers = parts.iter().flat_map(|part| part.reads.iter().flatten());
                self.ledger.check_accounts("a snapshot", answers.flat_map(|answer| &answer.kvs))?;
                self.cover(self.is_growing(), "snapshot during a growth");
            }
            (None, _) => {}
        }
        Ok(if matches!(outcome, TxnOutcome::Committed { .. }) { Action::Succeed } else { Action::Fail })
    }

    fn advance_cut(&mut self, client: usize, step: CutStep, groups: &[GroupId]) -> Result<Action, Violation> {
        Ok(match step {
            CutStep::Send(commands) => self.cross_requests(groups, commands),
            CutStep::Sleep(delay) => Action::Sleep(delay),
            CutStep::Pin => {
                self.clients[client].views.clear();
                Action::Send(groups.iter().map(|&group| (group, Request::Pin)).collect())
            }
            CutStep::Done(Ok(())) => {
                self.ledger.check_accounts("a cut", self.clients[client].views.values().flatten())?;
                self.cover(self.is_growing(), "cut during a growth");
                Action::Succeed
            }
            CutStep::Done(Err(_)) => Action::Fail,
        })
    }
}

fn cross_replies(replies: &[Option<Bytes>]) -> Vec<Option<CrossReply>> {
    replies.iter().map(|reply| reply.as_ref().map(CrossReply::decode)).collect()
}

fn first_entry(reply: &Bytes) -> Option<KeyValue> {
    let Ok(Reply::Read(Answer::Range(answer))) = Reply::from_bytes(reply) else { return None };
    answer.kvs.into_iter().next()
}
