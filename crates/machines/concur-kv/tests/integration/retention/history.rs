//! Tests of the setting `history` in virtual time, with wrong clocks, restarts, changes of the leader and short space.

use concur_base::{ApplyContext, ReplyNeeds, StateMachine};
use concur_kv::{Command, Config, HistoryRetention, HistorySample, Kv, Put, Reply, SetHistory};
use std::ops::RangeInclusive;

const MINUTE_MS: u64 = 60_000;
const YEAR_MS: u64 = 365 * 24 * 60 * MINUTE_MS;
const START_MS: u64 = 50 * YEAR_MS;
const PERIOD_MINUTES: u64 = 300;

/// A store with two members, which gets one write per minute.
struct Cluster {
    kv: Kv,
    /// Each member's schedule, and the minute of its last start.
    members: [(HistoryRetention, u64); 2],
    leader: usize,
    minute: u64,
    /// What the wall clocks showed, or would have shown, at minute 0.
    clock_origin_ms: u64,
    is_follower_short_of_memory: bool,
}

impl Cluster {
    fn new(quota_bytes: u64, period_minutes: u64) -> Self {
        let kv = Kv::new(Config { quota_bytes, ..Config::default() });
        let members = [0, 0].map(|minute| (HistoryRetention::new(&kv), minute));
        let mut cluster = Self { kv, members, leader: 0, minute: 0, clock_origin_ms: START_MS, is_follower_short_of_memory: false };
        cluster.set_period(Some(period_minutes));
        cluster
    }

    /// A cluster whose history has filled its period.
    fn in_steady_state() -> Self {
        let mut cluster = Self::new(1 << 30, PERIOD_MINUTES);
        cluster.run(2 * PERIOD_MINUTES, 0..=PERIOD_MINUTES + 10);
        cluster
    }

    fn wall_ms(&self) -> u64 {
        self.clock_origin_ms + self.minute * MINUTE_MS
    }

    fn set_period(&mut self, minutes: Option<u64>) {
        let command = SetHistory { period_ms: minutes.map(|minutes| minutes * MINUTE_MS) };
        let context = ApplyContext { time_ms: self.wall_ms() };
        let _ = self.kv.begin_apply(&command.encode(), &context, ReplyNeeds::new(true, None));
    }

    fn restart(&mut self) {
        self.members = [0, 1].map(|_| (HistoryRetention::new(&self.kv), self.minute));
    }

    /// The true age of the history, which equals its number of revisions.
    fn retained_minutes(&self) -> u64 {
        self.kv.revision().0.abs_diff(self.kv.history_start().0.max(1))
    }

    /// Runs for some minutes, after each of which the history's true age must be in this range.
    #[track_caller]
    fn run(&mut self, minutes: u64, expected: RangeInclusive<u64>) {
        for _ in 0..minutes {
            self.minute += 1;
            let wall_ms = self.wall_ms();
            let reply = self.kv.execute(&Command::Put(Put { key: "key".into(), value: vec![0; 1000].into(), ..Put::default() }), wall_ms);
            assert!(!matches!(reply, Reply::Refused(_)), "{reply:?} at minute {}", self.minute);

            for (index, (retention, started_minute)) in self.members.iter_mut().enumerate() {
                let is_leader = index == self.leader;
                let monotonic_ms = (self.minute - *started_minute) * MINUTE_MS;
                let sample =
                    HistorySample { monotonic_ms, wall_ms, is_leader, is_node_short: self.is_follower_short_of_memory && !is_leader };
                if let Some(revision) = retention.due_compaction(&self.kv, sample) {
                    assert!(is_leader || sample.is_node_short, "a follower has compacted");
                    self.kv.execute(&Command::Compact { revision }, wall_ms);
                }
            }

            let retained = self.retained_minutes();
            assert!(expected.contains(&retained), "the history has {retained} minutes at minute {}, not {expected:?}", self.minute);
        }
    }

    fn has_yielded(&self) -> bool {
        self.members.iter().any(|(retention, _)| retention.has_yielded())
    }
}

#[test]
fn period_is_kept_across_restarts_and_changes_of_the_leader() {
    let mut cluster = Cluster::in_steady_state();
    for round in 0..20 {
        cluster.run(47, PERIOD_MINUTES..=PERIOD_MINUTES + 30);
        cluster.leader = 1 - cluster.leader;
        if round % 3 == 0 {
            cluster.restart();
        }
    }
    assert!(!cluster.has_yielded());
}

#[test]
fn clock_that_is_a_year_ahead_discards_little() {
    for restarts in [false, true] {
        let mut cluster = Cluster::in_steady_state();
        cluster.clock_origin_ms += YEAR_MS;
        // Each hour costs a quarter of an hour more, and each start a revision.
        for _ in 0..4 {
            if restarts {
                cluster.restart();
            }
            cluster.run(30, PERIOD_MINUTES - 35..=PERIOD_MINUTES + 20);
        }

        // The times in the future delay the compaction only until the revisions behind them expire.
        cluster.clock_origin_ms = START_MS;
        cluster.run(2 * PERIOD_MINUTES, PERIOD_MINUTES - 35..=PERIOD_MINUTES + 140);
        cluster.run(60, PERIOD_MINUTES..=PERIOD_MINUTES + 20);
    }
}

#[test]
fn clock_that_is_decades_behind_does_not_end_compaction() {
    let mut cluster = Cluster::in_steady_state();
    cluster.clock_origin_ms = 0;
    cluster.run(60, PERIOD_MINUTES..=PERIOD_MINUTES + 70);
    // This leader's horizon begins decades ago, and would never catch up by itself.
    cluster.restart();
    cluster.run(20, PERIOD_MINUTES..=PERIOD_MINUTES + 90);

    cluster.clock_origin_ms = START_MS;
    cluster.run(10 * PERIOD_MINUTES, PERIOD_MINUTES..=2 * PERIOD_MINUTES + 100);
}

#[test]
fn shortened_period_applies_after_one_round_and_a_removed_one_never() {
    let mut cluster = Cluster::in_steady_state();
    cluster.set_period(Some(100));
    cluster.run(10, PERIOD_MINUTES..=PERIOD_MINUTES + 20);
    cluster.run(60, 100..=110);

    cluster.set_period(None);
    let start = cluster.kv.history_start();
    cluster.run(3 * PERIOD_MINUTES, 100..=u64::MAX);
    assert_eq!(cluster.kv.history_start(), start);
}

#[test]
fn outdated_setting_that_is_corrected_within_a_round_discards_nothing() {
    let mut cluster = Cluster::in_steady_state();
    cluster.set_period(Some(100));
    cluster.run(5, PERIOD_MINUTES..=PERIOD_MINUTES + 20);
    cluster.set_period(Some(PERIOD_MINUTES));
    cluster.run(120, PERIOD_MINUTES..=PERIOD_MINUTES + 30);
}

#[test]
fn history_beyond_the_hour_takes_a_quarter_of_the_quota() {
    // A quarter holds about 230 versions.
    let mut cluster = Cluster::new(1_000_000, 26 * 60);
    cluster.run(280, 0..=280);
    assert_eq!(cluster.retained_minutes(), 280);
    assert!(!cluster.has_yielded());

    cluster.run(600, 240..=315);
    assert!(cluster.has_yielded());
}

#[test]
fn nearly_full_store_keeps_one_hour() {
    let mut cluster = Cluster::new(80_000, 26 * 60);
    cluster.run(60, 0..=60);
    cluster.run(300, 60..=62);
    assert!(cluster.has_yielded());
}

#[test]
fn history_yields_to_a_followers_memory_and_grows_back() {
    let mut cluster = Cluster::in_steady_state();
    cluster.is_follower_short_of_memory = true;
    cluster.run(60, 60..=PERIOD_MINUTES + 10);
    assert!(cluster.retained_minutes() <= 70 && cluster.has_yielded());

    cluster.is_follower_short_of_memory = false;
    cluster.run(PERIOD_MINUTES, 60..=PERIOD_MINUTES + 10);
    cluster.run(30, PERIOD_MINUTES..=PERIOD_MINUTES + 10);
    assert!(!cluster.has_yielded());
}
