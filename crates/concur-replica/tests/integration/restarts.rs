//! What a member answers from its own state after it was restarted.

use crate::pump::{ELECTION, Pump, Setup};
use crate::tally::sum_of;
use bytes::Bytes;
use concur_core::Footprint;
use concur_replica::{Consistency, Event, Refused, Request, Token};
use std::time::Duration;

/// A group in which member 1 acknowledged five commands, none of which its engine holds.
fn acknowledged(setup: Setup) -> Pump {
    let mut pump = Pump::new(setup);
    pump.nodes[1].holds_engine = true;
    for _ in 0..5 {
        let token = pump.command(1, None, &[1, 1]);
        pump.ok(token);
    }
    pump.nodes[1].engine.clear();
    pump.crash(1);
    pump
}

fn groups() -> impl Iterator<Item = Pump> {
    concur_decision::registry().iter().map(|&strategy| acknowledged(Setup::new(strategy, 3)))
}

fn peek(pump: &mut Pump, timeout: Duration) -> Token {
    let key = Bytes::from_static(&[1]);
    let (footprint, query) = (Footprint::read(key.clone()), Some(key));
    pump.ask(1, Request::Read { consistency: Consistency::Eventual, footprint, query, timeout })
}

#[test]
fn eventual_reads_show_writes_acked_before_a_restart() {
    for mut pump in groups() {
        pump.start(1);
        let token = peek(&mut pump, Duration::from_secs(30));
        assert_eq!(sum_of(&pump.ok(token).body), 5, "{}", pump.setup.strategy.traits.name);
        let next = peek(&mut pump, ELECTION);
        assert!(pump.answers.contains_key(&next), "after the first barrier they are answered at once");
    }
}

#[test]
fn eventual_reads_on_a_restored_empty_disk_wait_for_state() {
    for mut pump in groups() {
        let node = &mut pump.nodes[1];
        (node.records, node.durable) = (Vec::new(), 0);
        node.image.clear();
        pump.start(1);
        let token = peek(&mut pump, ELECTION);
        assert!(pump.replica(1).holds_reads());
        let shown = pump.answers.get(&token).map(|answer| answer.as_ref().map(|reply| sum_of(&reply.body)));
        assert!(matches!(shown, None | Some(Ok(5))), "{}: {shown:?}", pump.setup.strategy.traits.name);
    }
}

#[test]
fn eventual_reads_need_no_quorum_after_three_timeouts() {
    for mut pump in groups() {
        pump.isolate(1);
        pump.start(1);
        let (short, long) = (peek(&mut pump, ELECTION), peek(&mut pump, ELECTION * 9));
        pump.run(ELECTION * 2);
        assert_eq!(pump.answers.get(&short), Some(&Err(Refused::Expired)), "nobody waits for longer than it wants");
        assert!(pump.replica(1).holds_reads() && !pump.answers.contains_key(&long));
        pump.run(ELECTION * 2);
        assert!(pump.answers[&long].is_ok() && !pump.replica(1).holds_reads());
        let next = peek(&mut pump, ELECTION);
        assert!(pump.answers[&next].is_ok());
        pump.mend();
        pump.until("the member applies what it acknowledged", |pump| pump.count(1, 1) == 5);
    }
}

#[test]
fn eventual_reads_are_refused_when_the_member_stops() {
    for mut pump in groups() {
        pump.isolate(1);
        pump.start(1);
        let token = peek(&mut pump, ELECTION);
        pump.offer(1, Event::Leave);
        assert_eq!(pump.answers.get(&token), Some(&Err(Refused::Stopping)));
    }
}
