//! The requests to shards. Each may be lost, repeated or late, and the ledger checks every command that it causes.

use super::keys::{self, KeyKind, REGIONS};
use super::ledger::{AppliedCommand, check_opening, require};
use super::shard::{Entry, LEADER};
use super::world::{Event, Message, REQUEST_TIMEOUT, Request, Sender, World};
use bytes::Bytes;
use concur_base::{GroupId, StateMachine, Time, Wire};
use concur_kv::cross_txn::{CrossCommand, CrossReply, InquiryAnswer};
use concur_kv::keyspace::growth::GrowthCommand;
use concur_kv::{Account, Command, KvError, Query, RangeQuery, Record, Reply};
use concur_peers::FEATURE_LEVEL;
use concur_simulator::{Fault, Violation, mix};
use std::time::Duration;

/// The interval at which a request that has met a lock is tried again.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl World<'_> {
    /// Schedules the arrival of a request, unless it is lost, and sometimes that of a late copy.
    pub(super) fn transmit(&mut self, event: Event) {
        if self.strikes(Fault::Duplicate, 150_000) {
            let delay = self.random_millis(0, 600);
            self.schedule_after(delay, event.clone());
        }
        let delay = if self.strikes(Fault::Stale, 100_000) { self.random_millis(50, 700) } else { self.random_millis(1, 15) };
        if !self.strikes(Fault::Loss, 20_000) {
            self.schedule_after(delay, event);
        }
    }

    pub(super) fn send(&mut self, target: GroupId, request: Request, sender: Sender) {
        self.transmit(Event::Message(Box::new(Message { target, request, sender, sent_at: self.now })));
    }

    pub(super) fn send_as_node(&mut self, target: GroupId, command: &CrossCommand, sender: Sender) {
        self.send(target, Request::Command(self.encode(target, &Account::Node, command), None), sender);
    }

    pub(super) fn encode(&self, target: GroupId, account: &Account, command: &CrossCommand) -> Bytes {
        command.encode_at_level(account, self.shards[&target].id, FEATURE_LEVEL)
    }

    pub(super) fn deliver(&mut self, message: Box<Message>) -> Result<(), Violation> {
        let id = message.target;
        if !self.is_reachable(id) {
            self.cover(self.shards[&id].is_running, Fault::Split.name());
            return Ok(());
        }
        if matches!(message.sender, Sender::Client { .. }) && self.shards[&id].is_blank_child(LEADER) {
            return Ok(());
        }

        let reply = match &message.request {
            Request::Command(body, None) => self.execute(id, body, message.sent_at)?,
            Request::Command(body, Some(number)) => self.execute_in_session(id, body, *number, message.sent_at)?,
            Request::Growth(commands) => Some(self.execute_growth_commands(id, commands)?),
            Request::Read(query) => self.read(id, query),
            Request::Pin => Some(self.pin_view(id, message.sender)),
        };
        match reply {
            Some(reply) => self.return_reply(&message, reply),
            None if self.now.since(message.sent_at) < REQUEST_TIMEOUT => self.schedule_after(LOCK_POLL_INTERVAL, Event::Message(message)),
            None => {}
        }
        Ok(())
    }

    /// Commits a command, and checks its effects. The reply is `None` if it has met a lock.
    pub(super) fn execute(&mut self, id: GroupId, body: &Bytes, sent_at: Time) -> Result<Option<Bytes>, Violation> {
        let time_ms = self.wall_ms();
        let rival = self.serving_rival(id);
        let shard = self.shards.get_mut(&id).expect("the group runs");
        let is_foreign = |route: usize| route != shard.place.route && keys::has_data_of(route, body);
        require(!(0..REGIONS.len()).any(is_foreign), "residency", || format!("{} gets data of another region", shard.place.name))?;

        let revision = shard.kv().revision();
        let Some(reply) = shard.append(Entry::Command { body: body.clone(), time_ms }) else { return Ok(None) };
        self.fingerprint = mix(self.fingerprint, &reply);

        // A child has no history until it serves. Its keys are checked when it begins to.
        let has_history = shard.is_serving || shard.kv().growth_phase().is_sealed();
        let changes = shard.kv().changes_between(revision.next(), shard.kv().revision()).into_iter().flatten();
        let records: Vec<Record> = changes.filter(|_| has_history).flat_map(|(_, records)| records.into_owned()).collect();
        if matches!(Command::from_bytes(body), Ok(Command::LeaseExpire { .. })) {
            self.ledger.check_expiry(shard, &records, self.now)?;
        }
        let applied = AppliedCommand { body, reply: &reply, records, sent_at };
        self.ledger.record_command(shard, rival.as_deref(), &applied)?;

        self.record_situations(id, &applied);
        self.check_service(id)?;
        Ok(Some(reply))
    }

    /// Another store that answers reads of some of this one's keys.
    pub(super) fn serving_rival(&self, id: GroupId) -> Option<String> {
        let place = &self.shards[&id].place;
        let mut others = self.shards.values().filter(|other| other.id.group != id && other.is_running && other.is_serving);
        others.find(|other| other.place.overlaps(place)).map(|other| other.place.name.clone())
    }

    pub(super) fn check_sole_owner(&self, id: GroupId) -> Result<(), Violation> {
        let shard = &self.shards[&id];
        let rival = self.serving_rival(id).filter(|_| shard.is_serving);
        require(rival.is_none(), "owner", || format!("{} answers strong reads, and so does {rival:?}", shard.place.name))
    }

    /// Notes whether a store serves, and checks one that has just opened.
    fn check_service(&mut self, id: GroupId) -> Result<(), Violation> {
        let shard = self.shard_mut(id);
        let was_serving = shard.is_serving;
        shard.update_service();
        if was_serving || !shard.is_serving {
            return Ok(());
        }

        let reference = check_opening(&self.shards[&id], &self.shards)?;
        let lease_ids = Vec::from_iter(reference.values().map(|entry| entry.lease).filter(|lease| lease.0 != 0));
        self.cover(lease_ids.iter().any(|lease| lease.is_private()), "child opened with a TTL");
        self.cover(lease_ids.iter().any(|lease| !lease.is_private()), "child opened with a held lock");
        self.cover(self.shards[&id].is_successor(), "recovered child opened");
        self.shard_mut(id).reference = reference;
        self.check_sole_owner(id)
    }

    fn execute_in_session(&mut self, id: GroupId, body: &Bytes, number: u64, sent_at: Time) -> Result<Option<Bytes>, Violation> {
        if let Some(reply) = self.shards[&id].session_replies.get(&number) {
            return Ok(Some(reply.clone()));
        }

        let reply = self.execute(id, body, sent_at)?;
        self.shard_mut(id).session_replies.extend(reply.clone().map(|reply| (number, reply)));
        Ok(reply)
    }

    fn execute_growth_commands(&mut self, id: GroupId, commands: &[GrowthCommand]) -> Result<Bytes, Violation> {
        let before = self.shards[&id].kv().growth_status();
        let mut reply = CrossReply::Growth(before).to_bytes();
        for command in commands {
            let body = self.encode(id, &Account::Node, &CrossCommand::Growth(command.clone()));
            reply = self.execute(id, &body, self.now)?.expect("a growth's command never waits");
            if matches!(CrossReply::decode(&reply), CrossReply::Refused(_)) {
                break;
            }
        }

        let after = self.shards[&id].kv().growth_status();
        let has_imports = matches!(commands.first(), Some(GrowthCommand::Import(_)));
        self.cover(has_imports && after == before && after.phase.is_closed(), "import repeated");
        self.cover(has_imports && before.opened_at.is_some(), "import after the opening");
        if std::mem::discriminant(&after.phase) != std::mem::discriminant(&before.phase) {
            self.strike_at_transition(id)?;
        }
        Ok(reply)
    }

    fn read(&self, id: GroupId, query: &RangeQuery) -> Option<Bytes> {
        let kv = self.shards[&id].kv();
        let is_locked = kv.locks().is_some_and(|locks| locks.is_locked(&query.footprint()));
        (!is_locked).then(|| kv.query(&Query::Range(query.clone()).to_bytes()))
    }

    fn pin_view(&mut self, id: GroupId, sender: Sender) -> Bytes {
        let shard = &self.shards[&id];
        if let Sender::Client { client, round, .. } = sender
            && self.clients[client].round == round
        {
            let accounts = shard.read_keys(RangeQuery::prefix(KeyKind::Account.prefix(shard.place.route)));
            // The view belongs to the first reply, as does the status.
            self.clients[client].views.entry(id).or_insert(accounts.into_values().collect());
        }
        CrossReply::Status(shard.kv().cross_status()).to_bytes()
    }

    fn return_reply(&mut self, message: &Message, reply: Bytes) {
        let is_decision = matches!(CrossReply::decode(&reply), CrossReply::Decided { .. });
        if self.strikes(Fault::Loss, if is_decision { 300_000 } else { 30_000 }) {
            return;
        }

        match message.sender {
            Sender::Nobody => {}
            Sender::Client { client, round, slot } => self.accept_reply(client, round, slot, reply),
            Sender::Resolver { group, inquiry } => self.follow_up(group, inquiry, InquiryAnswer::Reply(CrossReply::decode(&reply))),
            Sender::Driver { call } => self.answer_driver(call, Some(CrossReply::decode(&reply))),
        }
    }

    fn record_situations(&mut self, id: GroupId, applied: &AppliedCommand) {
        let shard = &self.shards[&id];
        let is_sealed = shard.kv().growth_phase().is_sealed();
        let is_child = shard.place.parent.is_some();
        let has_writes = !applied.records.is_empty();
        let refusal = if let Ok(Reply::Refused(error)) = Reply::from_bytes(applied.reply) { Some(error) } else { None };
        let cross_command = CrossCommand::decode(applied.body).map(|(.., command)| command);
        let cross_reply = CrossReply::decode(applied.reply);

        let situation = match (Command::from_bytes(applied.body).ok(), &cross_command) {
            (Some(Command::Put(_)), _) if refusal == Some(KvError::ShardSplit) => Some("write refused by a sealed parent"),
            (Some(Command::Put(_)), _) if refusal == Some(KvError::ShardClosed) => Some("write refused by a closed child"),
            (Some(Command::LeaseRenew { .. }), _) if is_sealed => Some("renewal at a sealed parent"),
            (Some(Command::LeaseExpire { .. }), _) if is_child && has_writes => Some("lease expired in a child"),
            (Some(Command::Compact { .. }), _) if refusal == Some(KvError::ShardGrowing) => Some("compaction held back"),
            (_, Some(CrossCommand::Resolve { .. })) if is_sealed && has_writes => Some("part resolved after the seal"),
            (_, Some(CrossCommand::CommitGuarded { .. })) if is_sealed && matches!(cross_reply, CrossReply::Decided { .. }) => {
                Some("commit repeated after the seal")
            }
            (_, Some(CrossCommand::Growth(GrowthCommand::Seal { .. }))) if shard.kv().alarms().next().is_some() => {
                Some("full shard sealed")
            }
            _ => None,
        };
        self.coverage.extend(situation);

        let machine = shard.machine;
        let name = shard.place.name.clone();
        self.note(machine, || match (cross_command, Command::from_bytes(applied.body)) {
            (Some(command), _) => format!("{name} applies {command:?} → {cross_reply:?}"),
            // Its value may be large.
            (_, Ok(Command::Put(put))) => format!("{name} applies a put of {:?} → {:?}", put.key, Reply::from_bytes(applied.reply)),
            (_, command) => format!("{name} applies {command:?} → {:?}", Reply::from_bytes(applied.reply)),
        });
    }
}
