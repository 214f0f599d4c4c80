//! Group time never runs ahead of real time by more than the allowance of a deadline, and keeps up with it.

use crate::pump::{Pump, Setup};
use concur_core::ELAPSED_MS_AHEAD;
use std::time::Duration;

#[test]
fn group_time_is_not_counted_twice_after_a_snapshot() {
    for strategy in concur_decision::registry() {
        let name = strategy.traits.name;
        let absence_max = Some(Duration::from_secs(1));
        let mut pump = Pump::new(Setup { keeps_time: true, retained_bytes_max: 256, absence_max, ..Setup::new(*strategy, 3) });
        let token = pump.command(1, None, &[1, 1]);
        pump.ok(token);
        let (began, told) = (pump.now, pump.replica(1).machine().elapsed_ms);
        for _ in 0..8 {
            // The others go on and truncate what this member lacks. In a group without a leader, this member proposes the first tick.
            pump.isolate(0);
            for _ in 0..60 {
                let token = pump.command(1, None, &[1, 1]);
                pump.ok(token);
                pump.run(Duration::from_millis(20));
            }
            pump.notes.remove("state installed");
            pump.mend();
            pump.until(&format!("{name}: it gets their state"), |pump| pump.notes.contains("state installed"));
            pump.run(Duration::from_millis(20));
        }
        pump.run(Duration::from_secs(1));
        let passed_ms = pump.now.since(began).as_millis() as u64;
        let told_ms = pump.replica(1).machine().elapsed_ms - told;
        assert!(told_ms <= passed_ms + ELAPSED_MS_AHEAD, "{name}: {told_ms} ms were told of {passed_ms}");
        assert!(told_ms >= passed_ms / 2, "{name}: {told_ms} ms were told of {passed_ms}");
    }
}

#[test]
fn deadline_of_whole_seconds_is_reached_within_the_allowance() {
    for strategy in concur_decision::registry() {
        let mut pump = Pump::new(Setup { keeps_time: true, ..Setup::new(*strategy, 3) });
        pump.run(Duration::from_secs(2));
        for (ttl_s, phase_ms) in [1, 2, 3].into_iter().flat_map(|ttl_s| (0..350).step_by(50).map(move |phase_ms| (ttl_s, phase_ms))) {
            pump.run(Duration::from_millis(phase_ms));
            let (began, deadline_ms) = (pump.now, pump.replica(1).machine().elapsed_ms + ttl_s * 1000 + ELAPSED_MS_AHEAD);
            pump.until("the deadline is reached", |pump| pump.replica(1).machine().elapsed_ms >= deadline_ms);
            let late = pump.now.since(began).checked_sub(Duration::from_secs(ttl_s)).expect("a deadline is never early");
            // The pump looks every 10 ms, and a decision takes a few.
            assert!(late.as_millis() as u64 <= ELAPSED_MS_AHEAD + 20, "{}: {ttl_s} s were {late:?} late", strategy.traits.name);
        }
    }
}

/// A group with the default timeouts of a node, whose members are a round trip apart.
fn distant(strategy: concur_core::Strategy, round_trip_ms: u64) -> Pump {
    let one_way = Duration::from_millis(round_trip_ms / 2);
    let mut pump =
        Pump::new(Setup { keeps_time: true, allowance_ms: Some(ELAPSED_MS_AHEAD), timeout_factor: 5, one_way, ..Setup::new(strategy, 3) });
    pump.keeps_order = true;
    pump.run(Duration::from_secs(15));
    pump
}

/// How late a deadline that is set now is reached at replica 1. Panics if it is early.
fn lateness(pump: &mut Pump, ttl_s: u64, meanwhile: impl FnOnce(&mut Pump)) -> Duration {
    let machine = pump.replica(1).machine();
    let (began, deadline_ms) = (pump.now, machine.elapsed_ms + ttl_s * 1000 + machine.allowance_ms.unwrap());
    meanwhile(pump);
    pump.until("the deadline is reached", |pump| pump.replica(1).machine().elapsed_ms >= deadline_ms);
    pump.now.since(began).checked_sub(Duration::from_secs(ttl_s)).expect("a deadline is never early")
}

#[test]
fn deadline_is_reached_on_time_between_regions() {
    for (strategy, round_trip_ms) in concur_decision::registry().iter().flat_map(|strategy| [(strategy, 200), (strategy, 400)]) {
        let mut pump = distant(*strategy, round_trip_ms);
        for phase_ms in [0, 110, 230] {
            pump.run(Duration::from_millis(phase_ms));
            let late = lateness(&mut pump, 15, |_| {});
            assert!(
                late <= Duration::from_millis(500 + 5 * round_trip_ms),
                "{} at {round_trip_ms} ms: {late:?} late",
                strategy.traits.name
            );
        }
    }
}

#[test]
fn time_goes_on_while_a_member_hangs() {
    for (strategy, hung) in concur_decision::registry().iter().flat_map(|strategy| [(strategy, 0), (strategy, 2)]) {
        let mut pump = distant(*strategy, 2);
        let late = lateness(&mut pump, 10, |pump| pump.isolate(hung));
        assert!(late <= Duration::from_secs(4), "{} without {hung}: {late:?} late", strategy.traits.name);
        if !strategy.traits.has_leader {
            assert!(pump.replica(1).unresponsive().contains(concur_core::ReplicaId(hung as u8)), "{}", strategy.traits.name);
            assert!(pump.replica(1).is_timekeeper() || pump.replica(2 - hung).is_timekeeper(), "{}", strategy.traits.name);
        }
    }
}
