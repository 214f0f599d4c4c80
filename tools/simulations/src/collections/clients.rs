//! The clients write, deliver and subscribe. Each request goes to a random member, and none waits for the previous one.

use super::application::{Application, Command, EVENT_LIMIT, Entry, KEY_COUNT};
use super::driver::{Event, Purpose, Subscription, World};
use super::ledger::{LEASE_MS, require};
use crate::single_group::SingleGroupExt;
use crate::single_group::{GROUP, REQUEST_TIMEOUT};
use bytes::Bytes;
use concur_base::Footprint;
use concur_replica::{Consistency, Event as ReplicaEvent, Request, RequestId};
use concur_simulator::{START_TIME, Violation};
use concur_typed::{Claim, ClaimedEffect, CollectionQuery, Encoded, EventPage, OutboxCommand, Rejection};
use concur_typed::{decode_reply, encode_command, encode_query};
use easy_ext::ext;

const WRITERS: [usize; 2] = [0, 1];
const DELIVERER: usize = 2;
/// The other clients subscribe.
pub(super) const CLIENT_COUNT: usize = 5;

#[ext(ClientsExt)]
pub(super) impl World<'_> {
    fn wake_client(&mut self, client: usize) {
        let has_turn = self.run.turns.take(client, self.now.since(START_TIME), &mut self.rng);
        let pause = self.random_millis(5, 300);
        self.schedule_after(pause, Event::WakeClient(client));

        match client {
            _ if WRITERS.contains(&client) && has_turn => self.write(),
            _ if WRITERS.contains(&client) || !(has_turn || self.is_healed) => {}
            DELIVERER => self.send_command(Purpose::Claim, OutboxCommand::Claim { count_max: 2, lease_ms: LEASE_MS }.to_command("outbox")),
            _ => self.read_events(client),
        }
    }

    /// Ends a delivery. Under faults its handler may fail, its deliverer may die, and its last command may arrive twice.
    fn finish_delivery(&mut self, claim: Claim) {
        let step = if !self.is_healed && self.rng.chance(200_000) {
            self.run.ledger.released_tokens.insert(claim.token);
            OutboxCommand::Retry(claim)
        } else {
            OutboxCommand::Complete(claim, Some(Encoded(encode_command::<Application>(&Command::FollowUp(claim)))))
        };
        let copies = if self.is_healed { 1 } else { self.pick(&[0, 1, 1, 1, 2]) };
        (0..copies).for_each(|_| self.send_command(Purpose::Write, step.to_command("outbox")));
    }

    fn handle_reply(&mut self, purpose: Purpose, body: &[u8]) -> Result<(), Violation> {
        match purpose {
            Purpose::Write => self.coverage.extend(match decode_reply(body) {
                Some(Ok(())) => None,
                Some(Err(Rejection::OutboxFull { .. })) => Some("outbox full"),
                Some(Err(Rejection::ClaimLost)) => Some("claim lost"),
                // The restored outbox may never have been used.
                Some(Err(Rejection::Malformed)) if self.run.restore_count > 0 => None,
                reply => return Err(Violation::new("reply", format!("a command gets the reply {reply:?}"))),
            }),
            Purpose::Claim => {
                for (claim, _) in claimed_effects(body) {
                    self.coverage.extend((claim.attempt > 1).then_some("effect claimed again"));
                    let is_slow = !self.is_healed && self.rng.chance(250_000);
                    let handler_time = self.random_millis(1, if is_slow { 2500 } else { 100 });
                    self.schedule_after(handler_time, Event::FinishDelivery(claim));
                }
            }
            // Another reply was first.
            Purpose::Read(client, subscription) if self.run.subscriptions.get(&client) != subscription.as_ref() => {}
            Purpose::Read(client, Some(subscription)) => self.handle_page(client, subscription, body)?,
            Purpose::Read(client, None) => {
                let (entry_count, cursor) = decode_reply(body).and_then(Result::ok).expect("the application answers its query");
                self.run.subscriptions.insert(client, Subscription { cursor, entry_count, restore_count: self.run.restore_count });
            }
        }
        Ok(())
    }

    fn handle_page(&mut self, client: usize, subscription: Subscription, body: &[u8]) -> Result<(), Violation> {
        let is_outdated = subscription.restore_count < self.run.restore_count;
        let unseen = self.run.ledger.journal.get(subscription.entry_count..).unwrap_or_default();
        self.run.subscriptions.remove(&client);

        match decode_reply::<EventPage>(body) {
            Some(Ok(mut page)) if !is_outdated => {
                let events: Vec<Option<Entry>> = page.by_ref().map(|event| event.decode()).collect();
                let is_next = unseen.iter().map(|(entry, _)| Some(*entry)).take(events.len()).eq(events.iter().copied());
                require(is_next, "events", format_args!("{subscription:?} has a gap or a repeat in {events:?}"))?;
                let entry_count = subscription.entry_count + events.len();
                self.run.subscriptions.insert(client, Subscription { cursor: page.cursor, entry_count, ..subscription });
            }
            Some(Err(Rejection::HistoryMismatch)) if is_outdated => _ = self.coverage.insert("cursor of another history"),
            Some(Err(Rejection::Compacted)) if unseen.len() > EVENT_LIMIT => _ = self.coverage.insert("cursor compacted"),
            reply => return Err(Violation::new("events", format!("{subscription:?} gets {reply:?}"))),
        }
        Ok(())
    }

    fn write(&mut self) {
        let (key, value) = (self.rng.below(KEY_COUNT), self.next_id());
        // A distant deadline triples the length of a run.
        let longest_delay_ms = if self.schedule.seed.is_multiple_of(4) { 20_000 } else { 1300 };
        let command = match self.rng.below(10) {
            0 => Command::Cancel { key },
            1..4 => Command::Send { value },
            _ => Command::Set { key, value, delay_ms: self.pick(&[0, 200, 200, 450, longest_delay_ms]) },
        };
        self.send_command(Purpose::Write, encode_command::<Application>(&command));
    }

    fn read_events(&mut self, client: usize) {
        let subscription = self.run.subscriptions.get(&client).copied();
        let query = Some(match subscription {
            Some(Subscription { cursor, .. }) => CollectionQuery::Events("events".into(), Some(cursor)).to_query(),
            None => encode_query::<Application>(&()),
        });
        let request = Request::Read { consistency: Consistency::Strong, footprint: Footprint::Everything, query, timeout: REQUEST_TIMEOUT };
        self.send_request(Purpose::Read(client, subscription), request);
    }

    fn send_command(&mut self, purpose: Purpose, body: Bytes) {
        self.send_request(purpose, Request::Command { session: None, body, timeout: REQUEST_TIMEOUT });
    }

    fn send_request(&mut self, purpose: Purpose, request: Request) {
        let Some(node) = self.choose_serving_node() else { return };
        let request_id = RequestId(self.next_id());
        self.run.requests.insert((node, request_id), purpose);
        self.queue_input(GROUP, node, ReplicaEvent::Request { request_id, request });
    }
}

/// The claims in the reply to any command.
pub(super) fn claimed_effects(reply: &[u8]) -> Vec<ClaimedEffect> {
    decode_reply(reply).and_then(Result::ok).unwrap_or_default()
}
