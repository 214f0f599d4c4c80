//! What a replica does with refusals, with silence, and with decisions from before a restart.

use crate::pump::{ELECTION, HEARTBEAT, Pump, Setup};
use crate::tally::sum_of;
use crate::toy::{Act, Toy, record, script};
use bytes::Bytes;
use concur_core::{
    Batch, BatchId, BootCount, Footprint, Frontier, Health, Mark, ReadId, Refusal, ReplicaId, SessionId, Strategy, Value, Wire,
};
use concur_network::{Body, Envelope, StateChunk};
use concur_replica::{Collected, Consistency, Event, InSession, Output, Refused, Request, Token};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const TOY: Strategy = Strategy::of::<Toy>();

fn toy() -> Pump {
    script(|script| *script = Default::default());
    Pump::new(Setup::new(TOY, 1))
}

fn add(pump: &mut Pump, timeout: Duration) -> Token {
    pump.ask(0, Request::Command { session: None, body: Bytes::from_static(&[1, 1]), timeout })
}

#[test]
fn refused_or_lost_batches_are_retried_under_one_id() {
    let mut pump = toy();
    let acts = [Act::Refuse(Refusal::Lost), Act::Refuse(Refusal::Redirect(None)), Act::Swallow, Act::Refuse(Refusal::Busy)];
    script(|script| script.submits.extend(acts));
    let token = add(&mut pump, Duration::from_secs(30));
    assert_eq!(sum_of(&pump.ok(token).body), 1);
    let submitted = script(|script| std::mem::take(&mut script.submitted));
    assert_eq!(submitted.len(), 5);
    assert_eq!(submitted.iter().collect::<BTreeSet<_>>().len(), 1);
}

#[test]
fn busy_protocol_is_asked_less_and_less_often() {
    let mut pump = toy();
    script(|script| script.submits.extend([Act::Refuse(Refusal::Busy); 1000]));
    let token = add(&mut pump, Duration::from_secs(60));
    pump.run(HEARTBEAT * 80);
    let asked = script(|script| script.submitted.len());
    assert!((8..=16).contains(&asked), "{asked} times in 80 heartbeats");
    assert!(!pump.answers.contains_key(&token));
    script(|script| script.submits.clear());
    pump.ok(token);
}

#[test]
fn protocol_without_a_leader_is_asked_after_new_inputs() {
    let mut pump = toy();
    script(|script| script.submits.extend([Act::Refuse(Refusal::Redirect(None)); 1000]));
    add(&mut pump, Duration::from_secs(60));
    pump.run(HEARTBEAT * 10);
    let asked = script(|script| std::mem::take(&mut script.submitted).len());
    assert_eq!(asked, 11, "once a heartbeat where it takes nothing");
    for _ in 0..80 {
        pump.offer(0, Event::Peer(ReplicaId(0), Health::Up));
        pump.run(HEARTBEAT / 8);
    }
    let asked = script(|script| script.submitted.len());
    assert!((38..=41).contains(&asked), "{asked} times in 10 heartbeats, four a heartbeat where it takes something all the time");
}

#[test]
fn batches_follow_a_few_leader_hints_then_wait() {
    let mut pump = toy();
    pump.kept = Some(Vec::new());
    let hints = [Some(ReplicaId(9)), Some(ReplicaId(0)), None];
    script(|script| script.submits.extend(hints.map(|hint| Act::Refuse(Refusal::Redirect(hint)))));
    let token = add(&mut pump, Duration::from_secs(30));
    pump.ok(token);
    assert!(pump.kept.take().unwrap().is_empty(), "only voters are asked to propose");
}

#[test]
fn overload_is_refused_and_accepted_commands_are_kept() {
    script(|script| *script = Default::default());
    let mut pump = Pump::new(Setup { pending_commands_max: 10, batch_commands_max: 4, ..Setup::new(TOY, 1) });
    script(|script| script.submits.push_back(Act::Swallow));
    let tokens: Vec<Token> = (0..30).map(|_| add(&mut pump, Duration::from_secs(30))).collect();
    let busy = |pump: &Pump| pump.answers.values().filter(|answer| **answer == Err(Refused::Busy)).count();
    // One is undecided, ten wait.
    assert_eq!((pump.answers.len(), busy(&pump)), (19, 19));
    pump.run(ELECTION * 2);
    assert_eq!((pump.answers.len(), busy(&pump)), (30, 19));
    assert_eq!(tokens.iter().filter(|token| pump.answers[token].is_ok()).count(), 11);
    assert_eq!(pump.count(0, 1), 11);
    let big = Bytes::from(vec![0; 2 << 20]);
    let token = pump.ask(0, Request::Command { session: None, body: big, timeout: Duration::from_secs(1) });
    assert_eq!(pump.answer(token), Err(Refused::TooLarge));
}

#[test]
fn expired_commands_run_only_if_they_were_proposed() {
    let mut pump = toy();
    script(|script| script.submits.push_back(Act::Swallow));
    let proposed = add(&mut pump, ELECTION / 4);
    let waiting = add(&mut pump, ELECTION / 4);
    let late = add(&mut pump, Duration::ZERO);
    pump.run(ELECTION / 2);
    assert_eq!(pump.answers.get(&proposed), Some(&Err(Refused::Unknown)));
    assert_eq!(pump.answers.get(&waiting), Some(&Err(Refused::Expired)));
    assert_eq!(pump.answers.get(&late), Some(&Err(Refused::Expired)));
    pump.run(ELECTION * 2);
    assert_eq!(pump.count(0, 1), 1, "the first ran in the end, the others did not");
}

#[test]
fn barriers_are_requested_again_under_new_ids() {
    let mut pump = toy();
    let mut names: Vec<ReadId> = Vec::new();
    for _ in 0..2 {
        script(|script| script.reads.extend([Act::Refuse(Refusal::Lost), Act::Swallow, Act::Refuse(Refusal::Busy)]));
        let write = add(&mut pump, Duration::from_secs(9));
        let sum = sum_of(&pump.ok(write).body);
        let token = pump.strong(0, 1);
        assert_eq!(sum_of(&pump.ok(token).body), sum);
        names.extend(script(|script| std::mem::take(&mut script.asked)));
        pump.crash(0);
        pump.start(0);
    }
    assert_eq!(names.len(), 8);
    assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), 8);
}

#[test]
fn strong_reads_without_a_barrier_expire() {
    let mut pump = toy();
    let (footprint, query) = (Footprint::Everything, Some(Bytes::from_static(&[1])));
    let peek = Request::Read { consistency: Consistency::Eventual, footprint: footprint.clone(), query: query.clone(), timeout: ELECTION };
    let first = pump.ask(0, peek.clone());
    pump.ok(first);
    script(|script| script.reads.extend([Act::Swallow; 100]));
    let strong = pump.ask(0, Request::Read { consistency: Consistency::Strong, footprint, query, timeout: ELECTION });
    let eventual = pump.ask(0, peek);
    assert!(pump.answers[&eventual].is_ok());
    pump.run(ELECTION * 2);
    assert_eq!(pump.answers.get(&strong), Some(&Err(Refused::Expired)));
}

#[test]
fn start_applies_the_decisions_in_the_records() {
    let mut pump = toy();
    pump.nodes[0].holds_engine = true;
    for _ in 0..5 {
        let token = add(&mut pump, Duration::from_secs(9));
        pump.ok(token);
    }
    let (before, node) = (pump.replica(0).digest(), &mut pump.nodes[0]);
    node.engine.clear();
    pump.crash(0);
    pump.start(0);
    assert_eq!(pump.count(0, 1), 5);
    assert_eq!(pump.replica(0).digest(), before);
}

#[test]
fn start_succeeds_from_every_prefix_of_log_and_engine() {
    let mut pump = toy();
    pump.nodes[0].holds_engine = true;
    let open = Request::OpenSession { session: SessionId(5), timeout: Duration::from_secs(9) };
    let token = pump.ask(0, open);
    pump.ok(token);
    let place = |number| Some(InSession { session: SessionId(5), number, received_below: 0 });
    // How many records were durable when each write of the engine was ready: the engine must never have what the log lacks.
    let mut bulks = vec![(0, 0)];
    for number in 0..12 {
        let token = pump.command(0, place(number), &[number as u8, 1]);
        pump.ok(token);
        bulks.push((pump.nodes[0].engine.len(), pump.nodes[0].durable));
    }
    let (records, engine) = (pump.nodes[0].records.clone(), pump.nodes[0].engine.clone());
    for &(written, least) in &bulks {
        for kept in least..=records.len() {
            let mut pump = toy();
            pump.crash(0);
            let node = &mut pump.nodes[0];
            node.records = records[..kept].to_vec();
            node.durable = kept;
            node.engine = engine.iter().take(written).cloned().collect();
            while !node.engine.is_empty() {
                node.write_bulk();
            }
            node.boot = 10;
            pump.start(0);
            let commands = kept.saturating_sub(1) as u64;
            assert_eq!(pump.replica(0).machine().commands(), commands, "{written} bulks, {kept} records");
            for number in 0..commands {
                let token = pump.command(0, place(number), &[number as u8, 1]);
                assert_eq!(sum_of(&pump.ok(token).body), 1);
            }
            assert_eq!(pump.replica(0).machine().commands(), commands);
        }
    }
}

#[test]
fn batch_decided_twice_runs_once() {
    script(|script| *script = Default::default());
    let id = BatchId { origin: ReplicaId(4), boot: BootCount(1), number: 8 };
    // One command without a session, encoded as a tag, no session, and two bytes.
    let commands = Bytes::from_static(&[0, 0, 2, 6, 1]);
    let batch = Value::Batch(Batch { id, logged_ms: 5, footprint: Footprint::Everything, commands });
    let mut pump = Pump::new(Setup::new(TOY, 1));
    pump.crash(0);
    pump.nodes[0].records = vec![record(batch.clone()), record(Value::Noop), record(batch.clone())];
    pump.nodes[0].durable = 3;
    pump.start(0);
    assert_eq!(pump.count(0, 6), 1);
    assert!(pump.notes.contains("duplicate batch skipped"));
    // A late forward of the same batch is not proposed again either.
    let config = pump.config(0);
    let bytes = Envelope { group: config.group, epoch: config.epoch, body: Body::Forward(batch) }.encode();
    pump.offer(0, Event::Message { from: ReplicaId(4), bytes });
    assert!(script(|script| script.submitted.is_empty()));
}

#[test]
fn protocol_hears_the_truncation_point_once_stored() {
    let mut pump = toy();
    pump.nodes[0].holds_engine = true;
    let token = add(&mut pump, Duration::from_secs(9));
    pump.ok(token);
    pump.run(HEARTBEAT * 4);
    assert!(script(|script| script.floors.is_empty()));
    pump.nodes[0].holds_engine = false;
    pump.settle(0);
    let epoch = pump.config(0).epoch;
    assert_eq!(script(|script| script.floors.clone()), [Frontier::slots(epoch, 1)]);
    // After a restart the protocol hears at once how far the engine is.
    pump.crash(0);
    script(|script| script.floors.clear());
    pump.start(0);
    assert_eq!(script(|script| script.floors.clone()), [Frontier::slots(epoch, 1)]);
    assert_eq!(Frontier::from_bytes(&Frontier::slots(epoch, 1).to_bytes()), Ok(Frontier::slots(epoch, 1)));
}

/// The state after `length` instances, as a peer would send it.
fn state_of(pump: &Pump, length: u64, transfer: u64, last: bool) -> Bytes {
    chunk_of(pump, (transfer, 0, last), entries_of(pump, length))
}

fn entries_of(pump: &Pump, length: u64) -> Vec<(Bytes, Bytes)> {
    let config = pump.config(0);
    let mark = Mark { frontier: Frontier::slots(config.epoch, length), orders: vec![Some(Bytes::new())] };
    let sum = (u128::from(length) << 64) | u128::from(length);
    let sum = (Bytes::from_static(b"\x01\x01"), Bytes::copy_from_slice(&sum.to_le_bytes()));
    let configuration = pump.replica(0).status().configuration.to_bytes();
    vec![(Bytes::from_static(b"\0c"), configuration), (Bytes::from_static(b"\0m"), mark.to_bytes()), sum]
}

/// A chunk of a peer's state: of which transfer, which, and whether it is the last.
fn chunk_of(pump: &Pump, (transfer, chunk, last): (u64, u64, bool), entries: Vec<(Bytes, Bytes)>) -> Bytes {
    let (config, body) = (pump.config(0), Body::State(StateChunk { transfer, chunk, last, entries }));
    Envelope { group: config.group, epoch: config.epoch, body }.encode()
}

#[test]
fn chunks_of_two_views_are_not_put_together() {
    let mut pump = toy();
    script(|script| script.submits.push_back(Act::Fetch(ReplicaId(1), 5)));
    add(&mut pump, Duration::from_secs(30));
    pump.run(ELECTION / 2);
    let (mut first, mut other) = (entries_of(&pump, 5), entries_of(&pump, 7));
    let (rest, other) = (first.split_off(2), other.split_off(2));
    let chunks = [((9, 0, false), first), ((8, 1, true), other), ((9, 1, true), rest)];
    for (chunk, entries) in chunks {
        assert_eq!(pump.count(0, 1), 0, "nothing is installed before its last chunk came");
        let bytes = chunk_of(&pump, chunk, entries);
        pump.offer(0, Event::Message { from: ReplicaId(1), bytes });
    }
    assert_eq!(pump.count(0, 1), 5);
}

fn asks_for_state(pump: &mut Pump, from: ReplicaId) -> usize {
    let group = pump.config(0).group;
    let sent = pump.kept.replace(Vec::new()).unwrap();
    let asks =
        |bytes: &Bytes| matches!(Envelope::decode(bytes), Ok(Envelope { group: g, body: Body::StateWanted { .. }, .. }) if g == group);
    sent.iter().filter(|(_, outgoing)| outgoing.to == from && asks(&outgoing.bytes)).count()
}

#[test]
fn protocol_hears_of_a_snapshot_once_stored() {
    let mut pump = toy();
    pump.kept = Some(Vec::new());
    pump.nodes[0].holds_engine = true;
    let acts = [Act::Decide(7), Act::Decide(5), Act::Fetch(ReplicaId(1), 5)];
    script(|script| script.submits.extend(acts));
    let unknown = add(&mut pump, Duration::from_secs(30));
    pump.run(ELECTION * 7 / 2);
    assert_eq!(script(|script| script.wanted.clone()), [0]);
    assert_eq!(asks_for_state(&mut pump, ReplicaId(1)), 1);
    // A state from any member but the one that was asked is ignored.
    let bytes = state_of(&pump, 5, 9, true);
    pump.offer(0, Event::Message { from: ReplicaId(2), bytes: bytes.clone() });
    assert_eq!(pump.count(0, 1), 0);
    pump.offer(0, Event::Message { from: ReplicaId(1), bytes });
    // Slot 5 was decided and is applied next. Slot 6 is missing before slot 7.
    assert_eq!((pump.count(0, 1), pump.replica(0).status().executed), (5, Frontier::slots(pump.config(0).epoch, 6)));
    assert_eq!(script(|script| script.wanted.clone()), [0, 6]);
    assert!(script(|script| script.installed.is_empty()));
    assert!(pump.replica(0).status().fetching);
    pump.nodes[0].holds_engine = false;
    pump.settle(0);
    assert_eq!(script(|script| script.installed.clone()), [Frontier::slots(pump.config(0).epoch, 5)]);
    assert!(!pump.answers.contains_key(&unknown));
}

#[test]
fn crash_during_an_install_leaves_one_state_or_the_other() {
    for written in 0..2 {
        let mut pump = toy();
        pump.kept = Some(Vec::new());
        for _ in 0..3 {
            let token = add(&mut pump, Duration::from_secs(9));
            pump.ok(token);
        }
        pump.nodes[0].holds_engine = true;
        let token = add(&mut pump, Duration::from_secs(9));
        pump.ok(token);
        script(|script| script.submits.push_back(Act::Fetch(ReplicaId(1), 4)));
        script(|script| script.submits.push_back(Act::Fetch(ReplicaId(1), 6)));
        add(&mut pump, Duration::from_secs(30));
        pump.run(ELECTION * 2);
        let bytes = state_of(&pump, 6, 9, true);
        pump.offer(0, Event::Message { from: ReplicaId(1), bytes });
        assert_eq!(pump.count(0, 1), 6);
        // The write for the fourth command, then the state that replaces it, then what was applied since, which is nothing.
        let node = &mut pump.nodes[0];
        assert_eq!(node.engine.iter().map(|(whole, _)| *whole).collect::<Vec<_>>(), [false, true, false]);
        (0..3 * written).for_each(|_| drop(node.write_bulk()));
        node.engine.clear();
        // A real protocol would have records of the peer's instances. The toy has none, so it gets as many as the mark covers.
        let filler = record(Value::Noop);
        node.records.resize(if written == 0 { 4 } else { 6 }, filler);
        node.durable = node.records.len();
        pump.crash(0);
        pump.start(0);
        assert_eq!(pump.count(0, 1), if written == 0 { 4 } else { 6 });
    }
}

#[test]
fn output_of_several_steps_gives_the_engine_the_last_state() {
    let mut pump = toy();
    let (now, bytes) = (pump.now, state_of(&pump, 6, 9, true));
    script(|script| script.submits.extend([Act::Fetch(ReplicaId(1), 6)]));
    let mut out = Output::default();
    let replica = pump.nodes[0].replica.as_mut().unwrap();
    let request = |token| {
        let request = Request::Command { session: None, body: Bytes::from_static(&[1, 1]), timeout: ELECTION * 9 };
        Event::Request { token: Token(token), request }
    };
    replica.offer(request(1));
    replica.step(now, 1, &mut out);
    assert!(out.bulk.is_none());
    // The batch is finally proposed and applied. Then the state comes, which lacks it.
    for later in [ELECTION * 2, ELECTION * 3] {
        replica.step(now + later, 1, &mut out);
        replica.offer(Event::Durable(out.through));
    }
    assert!(out.bulk.is_some());
    replica.offer(Event::Message { from: ReplicaId(1), bytes });
    replica.step(now + ELECTION * 4, 1, &mut out);
    assert_eq!(replica.machine().commands(), 6);
    let mut collected = Collected::default();
    out.fetched.drain(..).for_each(|part| collected.add(part));
    let (install, bulk) = (collected.install(out.install.take().unwrap()), out.bulk.take().unwrap());
    let written: BTreeMap<Bytes, Option<Bytes>> =
        install.changes.into_iter().chain(bulk.changes).map(|change| (change.key, change.value)).collect();
    let image = written.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
    pump.nodes[0].image = image;
    pump.nodes[0].records = vec![record(Value::Noop); 6];
    pump.nodes[0].durable = 6;
    pump.crash(0);
    pump.start(0);
    assert_eq!(pump.replica(0).machine().commands(), 6);
}

#[test]
fn silent_snapshot_source_is_replaced_and_finally_given_up() {
    let mut pump = toy();
    pump.kept = Some(Vec::new());
    let first = [Act::Fetch(ReplicaId(1), 5), Act::Fetch(ReplicaId(2), 5), Act::Fetch(ReplicaId(2), 5)];
    script(|script| script.submits.extend(first.into_iter().chain([Act::Swallow; 9])));
    add(&mut pump, Duration::from_secs(60));
    pump.run(ELECTION / 2);
    assert_eq!(asks_for_state(&mut pump, ReplicaId(1)), 1);
    pump.run(ELECTION * 5);
    assert!(asks_for_state(&mut pump, ReplicaId(2)) > 0);
    pump.run(ELECTION * 20);
    assert!(!pump.replica(0).status().fetching);
    assert!(pump.notes.contains("state fetch given up"));
}

#[test]
fn stopping_replica_finishes_old_and_refuses_new_requests() {
    let mut pump = toy();
    script(|script| script.submits.push_back(Act::Refuse(Refusal::Lost)));
    let before = add(&mut pump, Duration::from_secs(9));
    pump.offer(0, Event::Leave);
    let after = add(&mut pump, Duration::from_secs(9));
    assert_eq!(pump.answers.get(&after), Some(&Err(Refused::Stopping)));
    pump.ok(before);
}

#[test]
fn every_command_of_a_long_batch_gets_its_own_reply() {
    for commands in [31, 32, 33, 64, 100] {
        script(|script| *script = Default::default());
        let mut pump = Pump::new(Setup { batch_commands_max: 100, ..Setup::new(TOY, 1) });
        // The others gather while the first is undecided.
        script(|script| script.submits.push_back(Act::Swallow));
        let tokens: Vec<Token> = (0..=commands).map(|_| add(&mut pump, Duration::from_secs(30))).collect();
        assert!(tokens.into_iter().map(|token| sum_of(&pump.ok(token).body)).eq(1..=commands + 1));
    }
}
