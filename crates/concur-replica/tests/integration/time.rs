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
