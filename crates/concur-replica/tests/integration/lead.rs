//! Preferred leaders: who leads at first, after a loss, and when an operator wants another.

use crate::pump::{ELECTION, Pump, Setup};
use concur_core::ReplicaId;
use concur_peers::{ASKED_LEVEL, Change, Outcome};
use std::time::Duration;

/// The default calm.
const CALM: Duration = Duration::from_millis(2_000);

/// A group of every protocol with a leader, whose seeds elect different ones. The most preferred name is of no member.
fn groups(replicas: usize) -> impl Iterator<Item = Pump> {
    let strategies = concur_decision::registry().iter().filter(|strategy| strategy.traits.has_leader);
    let lead = || ["elsewhere", "n2", "n3"].map(String::from).to_vec();
    strategies.flat_map(move |&strategy| (1..=4).map(move |seed| Pump::new(Setup { lead: lead(), seed, ..Setup::new(strategy, replicas) })))
}

/// Whoever leads, as every running replica sees it.
fn leader(pump: &Pump) -> Option<usize> {
    let mut seen = pump.nodes.iter().filter_map(|node| node.replica.as_ref()).map(|replica| replica.inspect().leader);
    let first = seen.next()??;
    seen.all(|leader| leader == Some(first)).then_some(usize::from(first.0))
}

fn led_by(pump: &mut Pump, index: usize) {
    pump.until("the lead", |pump| leader(pump) == Some(index));
}

fn lead(pump: &mut Pump, index: usize) {
    let outcome = pump.change(index, Change::Lead { id: ReplicaId(index as u8) });
    assert!(matches!(outcome, Outcome::Done(_)), "{outcome:?}");
    led_by(pump, index);
}

/// Crashes a replica and returns how long it takes after its restart until it leads again.
fn comes_back(pump: &mut Pump, index: usize) -> Duration {
    pump.crash(index);
    pump.until("another leader", |pump| leader(pump).is_some_and(|leader| leader != index));
    pump.start(index);
    let since = pump.now;
    led_by(pump, index);
    pump.now.since(since)
}

#[test]
fn lead_goes_to_the_preferred_voter_soon_after_the_first_start() {
    for mut pump in groups(3) {
        pump.run(ELECTION * 6);
        assert_eq!(leader(&pump), Some(1), "{}", pump.setup.strategy.traits.name);
        // It stays there, and the file's addresses still count.
        let epoch = pump.replica(1).status().configuration.epoch;
        pump.run(CALM * 3);
        assert_eq!((leader(&pump), pump.replica(1).status().configuration.epoch), (Some(1), epoch));
        assert_eq!(pump.replica(1).status().configuration.asked.0, 0);
    }
}

#[test]
fn lead_returns_after_a_calm_that_doubles_with_each_short_tenure() {
    for mut pump in groups(3) {
        led_by(&mut pump, 1);
        pump.run(CALM * 11);
        for calms in [1, 2, 4] {
            let took = comes_back(&mut pump, 1);
            assert!(took >= CALM * calms && took < CALM * calms + ELECTION * 5, "{took:?} for {calms}");
        }
    }
}

#[test]
fn lead_stays_with_whom_an_operator_chose_until_it_is_lost() {
    for mut pump in groups(3) {
        led_by(&mut pump, 1);
        lead(&mut pump, 0);
        pump.run(CALM * 3);
        assert_eq!(leader(&pump), Some(0));
        assert_eq!(
            pump.replica(0).status().lead_waits.as_deref(),
            Some("n2 is preferred and waits for an operator, who chose the present leader")
        );
        // Another change does not end what the operator wanted.
        let moved = Change::Move { id: ReplicaId(2), peer: "elsewhere:1".into(), client: String::new() };
        assert!(matches!(pump.change(2, moved), Outcome::Done(_)));
        pump.run(CALM * 3);
        assert_eq!(leader(&pump), Some(0));
        pump.crash(0);
        pump.until("another leader", |pump| leader(pump).is_some_and(|leader| leader != 0));
        pump.start(0);
        led_by(&mut pump, 1);
    }
}

#[test]
fn lead_is_not_handed_over_while_a_voter_is_away() {
    for mut pump in groups(5) {
        led_by(&mut pump, 1);
        pump.crash(1);
        pump.crash(4);
        pump.until("another leader", |pump| leader(pump).is_some_and(|leader| leader != 1));
        pump.start(1);
        pump.run(CALM * 5);
        let now = leader(&pump).expect("a quorum is there");
        assert_ne!(now, 1);
        let waits = pump.replica(now).status().lead_waits;
        assert_eq!(waits.as_deref(), Some("n2 is preferred and waits for n5, which is away or has not caught up"));
        pump.start(4);
        led_by(&mut pump, 1);
    }
}

#[test]
fn lead_passes_ever_more_rarely_between_members_whose_lists_differ() {
    for mut pump in groups(3) {
        led_by(&mut pump, 1);
        // From now on the second prefers the first, which prefers the second.
        pump.crash(1);
        pump.setup.lead = vec!["n1".into()];
        pump.start(1);
        let epoch = |pump: &Pump| pump.replica(2).status().configuration.epoch.0;
        let before = epoch(&pump);
        pump.run(CALM * 100);
        let passed = epoch(&pump) - before;
        assert!((5..=14).contains(&passed), "the lead passed {passed} times");
    }
}

#[test]
fn lead_is_handed_over_only_from_the_feature_level_on() {
    for mut pump in groups(3) {
        let setup = Setup { level: ASKED_LEVEL - 1, ..pump.setup.clone() };
        pump = Pump::new(setup);
        pump.until("a leader", |pump| leader(pump).is_some());
        let first = leader(&pump);
        pump.run(CALM * 3);
        assert_eq!(leader(&pump), first);
    }
}
