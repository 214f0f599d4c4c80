//! How fresh a read is at each level. A member that is cut off answers reads that may be stale, and no others.

use crate::pump::{ELECTION, Pump, Setup};
use crate::tally::sum_of;
use bytes::Bytes;
use concur_core::{Footprint, Instance, LaneId, Ordering};
use concur_replica::{Consistency, Refused, Request, Token};
use std::time::Duration;

const LONG: Duration = Duration::from_secs(30);

fn groups() -> impl Iterator<Item = (&'static str, Pump)> {
    let group = |&strategy: &concur_core::Strategy| (strategy.traits.name, Pump::new(Setup::new(strategy, 3)));
    concur_decision::registry().iter().map(group)
}

fn read(pump: &mut Pump, consistency: Consistency, timeout: Duration) -> Token {
    pump.ask(2, Request::Read { consistency, footprint: Footprint::Everything, query: Some(Bytes::from_static(&[1])), timeout })
}

fn write(pump: &mut Pump) {
    let token = pump.command(0, None, &[1, 1]);
    pump.ok(token);
}

#[test]
fn bounded_reads_need_no_quorum_while_the_barrier_is_recent() {
    for (name, mut pump) in groups() {
        pump.wall_back = LONG * 4;
        write(&mut pump);
        let first = read(&mut pump, Consistency::Bounded(LONG * 2), LONG);
        assert_eq!(sum_of(&pump.ok(first).body), 1, "{name}");
        pump.isolate(2);
        write(&mut pump);
        let old = read(&mut pump, Consistency::Bounded(LONG * 2), ELECTION);
        let shown = pump.answers.get(&old).map(|answer| answer.as_ref().map(|reply| sum_of(&reply.body)));
        assert_eq!(shown, Some(Ok(1)), "{name}: it is answered at once");
        let none = read(&mut pump, Consistency::Bounded(Duration::ZERO), ELECTION);
        // The machine was suspended, which only its wall clock shows.
        pump.wall_back = Duration::ZERO;
        let too_old = read(&mut pump, Consistency::Bounded(LONG * 2), ELECTION);
        pump.run(ELECTION * 2);
        for token in [none, too_old] {
            assert_eq!(pump.answers.get(&token), Some(&Err(Refused::Expired)), "{name}");
        }
        pump.mend();
        let next = read(&mut pump, Consistency::Bounded(LONG * 2), LONG);
        assert_eq!(sum_of(&pump.ok(next).body), 2, "{name}");
    }
}

#[test]
fn a_bound_counts_from_when_the_barrier_was_asked_for() {
    for (name, mut pump) in groups() {
        write(&mut pump);
        pump.converge();
        let (asked, bound) = (pump.now, ELECTION * 4);
        let first = read(&mut pump, Consistency::Bounded(bound), LONG);
        pump.ok(first);
        pump.isolate(2);
        // Every message takes half a millisecond at least, so the barrier's answer is not too old yet.
        pump.run((asked + bound).since(pump.now) + Duration::from_micros(500));
        let second = read(&mut pump, Consistency::Bounded(bound), ELECTION);
        assert!(!pump.answers.contains_key(&second), "{name}");
    }
}

#[test]
fn read_index_for_one_key_serves_no_bounded_read() {
    for strategy in concur_decision::registry().iter().filter(|strategy| strategy.traits.order == Ordering::Partial) {
        let (mut pump, bound) = (Pump::new(Setup::new(*strategy, 3)), ELECTION * 4);
        write(&mut pump);
        pump.converge();
        // The read index from the start, which covers all keys, gets too old.
        pump.run(bound * 2);
        let one_key = pump.strong(2, 7);
        pump.ok(one_key);
        pump.isolate(2);
        let bounded = read(&mut pump, Consistency::Bounded(bound), ELECTION);
        pump.run(ELECTION * 2);
        assert_eq!(pump.answers.get(&bounded), Some(&Err(Refused::Expired)), "{}", strategy.traits.name);
    }
}

#[test]
fn reads_after_a_position_wait_until_it_is_applied() {
    for (name, mut pump) in groups() {
        write(&mut pump);
        pump.converge();
        pump.isolate(2);
        write(&mut pump);
        let position = pump.replica(0).mark().frontier;
        let (late, lost) = (Consistency::After(position.clone()), Consistency::After(position));
        let (late, lost) = (read(&mut pump, late, LONG * 2), read(&mut pump, lost, ELECTION));
        pump.run(ELECTION * 2);
        assert!(!pump.answers.contains_key(&late), "{name}");
        assert_eq!(pump.answers.get(&lost), Some(&Err(Refused::Expired)), "{name}");
        pump.mend();
        assert_eq!(sum_of(&pump.ok(late).body), 2, "{name}");
    }
}

#[test]
fn a_command_is_applied_nowhere_before_what_its_client_had_seen() {
    for strategy in concur_decision::registry().iter().filter(|strategy| strategy.traits.order == Ordering::Partial) {
        let mut pump = Pump::new(Setup::new(*strategy, 3));
        // The last replica hears of the first command only if it asks for it.
        pump.cut.insert((0, 2));
        let first = pump.command(0, None, &[7, 1]);
        pump.ok(first);
        pump.until("the second replica applies it", |pump| pump.count(1, 7) == 1);
        let after = pump.replica(1).mark().frontier;
        let body = Bytes::from_static(&[8, 1]);
        let second = pump.ask(1, Request::CommandAfter { after, session: None, body, timeout: LONG });
        pump.ok(second);
        pump.until("the last replica applies both", |pump| {
            assert!(pump.count(2, 7) >= pump.count(2, 8), "it shows the second without the first");
            pump.count(2, 8) == 1
        });
    }
}

#[test]
fn a_position_that_does_not_exist_holds_up_nobody_else() {
    for (name, mut pump) in groups() {
        write(&mut pump);
        let mut after = pump.replica(0).mark().frontier;
        after.insert(Instance { lane: LaneId(0), number: 1 << 40 });
        let body = Bytes::from_static(&[1, 1]);
        let is_total = pump.replica(0).settings().order == Ordering::Total;
        let lost = pump.ask(0, Request::CommandAfter { after: after.clone(), session: None, body, timeout: ELECTION });
        let read = read(&mut pump, Consistency::After(after), ELECTION);
        write(&mut pump);
        pump.run(ELECTION * 2);
        assert_eq!(pump.answers.get(&read), Some(&Err(Refused::Expired)), "{name}");
        // In a total order everything that was seen is decided before, whatever a client says.
        assert_eq!(pump.answers.get(&lost).map(Result::is_ok), Some(is_total), "{name}");
        write(&mut pump);
    }
}

/// How many messages came from others before a read was answered.
fn waited_for(pump: &mut Pump, consistency: Consistency) -> usize {
    pump.kept = Some(Vec::new());
    let token = read(pump, consistency, LONG);
    pump.ok(token);
    let sent = pump.kept.take().unwrap_or_default();
    sent.iter().filter(|(_, outgoing)| usize::from(outgoing.to.0) == 2).count()
}

#[test]
fn only_what_a_level_promises_is_waited_for() {
    for (name, mut pump) in groups() {
        write(&mut pump);
        pump.converge();
        assert!(waited_for(&mut pump, Consistency::Strong) > 0, "{name}");
        // Since it started it has not looked for a quorum yet: what it answered before may have been newer.
        waited_for(&mut pump, Consistency::Eventual);
        let seen = pump.replica(2).mark().frontier;
        for near in [Consistency::Bounded(LONG), Consistency::After(seen), Consistency::Eventual] {
            assert_eq!(waited_for(&mut pump, near.clone()), 0, "{name}: {near:?}");
        }
    }
}
