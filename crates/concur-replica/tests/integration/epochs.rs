//! The members and the strategy of a group change while commands are applied.

use crate::pump::{ELECTION, Pump, Setup};
use crate::tally::sum_of;
use concur_core::{Epoch, Frontier, ReplicaId, Rng};
use concur_peers::{Change, ChangeError, Configuration, Newcomer, Outcome, Role};
use concur_replica::{Consistency, Request};
use std::sync::Arc;
use std::time::Duration;

fn setups(replicas: usize) -> impl Iterator<Item = Setup> {
    concur_decision::registry().iter().map(move |&strategy| Setup::new(strategy, replicas))
}

fn ready(setup: Setup) -> Pump {
    let mut pump = Pump::new(setup);
    let token = pump.command(0, None, &[255, 0]);
    pump.ok(token);
    pump
}

fn done(outcome: Outcome) -> Configuration {
    match outcome {
        Outcome::Done(configuration) => configuration,
        Outcome::Refused(error) => panic!("refused: {error}"),
    }
}

fn configuration(pump: &Pump, index: usize) -> Arc<Configuration> {
    pump.replica(index).status().configuration
}

fn newcomer(name: &str) -> Newcomer {
    Newcomer { name: name.into(), peer: format!("{name}:1"), ..Newcomer::default() }
}

/// A change that keeps every member.
fn elsewhere(id: u8) -> Change {
    Change::Move { id: ReplicaId(id), peer: format!("n{id}:77"), client: String::new() }
}

/// Adds an observer.
fn observer(pump: &mut Pump, name: &str, votes: bool) -> usize {
    let next = done(pump.change(0, Change::Add { newcomer: newcomer(name), votes }));
    let index = pump.join(Arc::new(next));
    pump.until("the newcomer holds the state", |pump| pump.replica(index).status().role != "joining");
    index
}

#[test]
fn strategy_switches_under_load_from_each_to_each() {
    for setup in setups(3) {
        let first = setup.strategy.traits.name;
        let mut pump = ready(setup);
        for (at, other) in concur_decision::registry().iter().map(|strategy| strategy.traits.name).filter(|&name| name != first).enumerate()
        {
            for (asked, name) in [(at % 3, other), ((at + 1) % 3, first)] {
                let tokens: Vec<_> = (0..30).map(|n| pump.command(n % 3, None, &[1, 1])).collect();
                let next = done(pump.change(asked, Change::Switch { strategy: name.into() }));
                assert_eq!(next.strategy, name);
                for token in tokens {
                    pump.ok(token);
                }
            }
        }
        pump.converge();
        assert_eq!(pump.count(0, 1), 60 * (concur_decision::registry().len() as u64 - 1));
        assert_eq!(configuration(&pump, 2).epoch, Epoch(2 * (concur_decision::registry().len() as u64 - 1)));
    }
}

#[test]
fn observer_follows_serves_reads_and_forwards_writes() {
    for setup in setups(3) {
        let mut pump = ready(setup);
        let index = observer(&mut pump, "n4", false);
        assert_eq!(pump.replica(index).status().role, "observer");
        let token = pump.command(index, None, &[7, 3]);
        assert_eq!(sum_of(&pump.ok(token).body), 3);
        let token = pump.command(1, None, &[7, 4]);
        pump.ok(token);
        let token = pump.strong(index, 7);
        assert_eq!(sum_of(&pump.ok(token).body), 7);
        pump.crash(index);
        pump.start(index);
        let token = pump.strong(index, 7);
        assert_eq!(sum_of(&pump.ok(token).body), 7);
        pump.converge();
    }
}

#[test]
fn learner_tells_at_once_that_it_has_caught_up() {
    let mut pump = ready(setups(3).next().unwrap());
    let index = observer(&mut pump, "n4", false);
    pump.isolate(index);
    for _ in 0..300 {
        let token = pump.command(0, None, &[7, 1]);
        pump.ok(token);
    }
    pump.mend();
    pump.until("it has caught up", |pump| pump.count(index, 7) == 300);
    pump.run(ELECTION / 100);
    assert_eq!(pump.replica(0).status().peers.last().unwrap().1.lag, Some(0));
}

#[test]
fn new_member_is_promoted_and_all_others_may_leave() {
    for setup in setups(1) {
        let mut pump = ready(setup);
        for name in ["n2", "n3"] {
            let index = observer(&mut pump, name, true);
            pump.until("it votes", |pump| pump.replica(index).status().role == "voter");
        }
        let token = pump.command(2, None, &[5, 1]);
        pump.ok(token);
        let next = done(pump.change(1, Change::Remove { id: ReplicaId(0) }));
        assert_eq!(next.voters(), [ReplicaId(1), ReplicaId(2)].into_iter().collect());
        let token = pump.command(1, None, &[5, 1]);
        pump.ok(token);
        pump.until("it is removed", |pump| pump.replica(0).status().role == "removed");
        let token = pump.strong(2, 5);
        assert_eq!(sum_of(&pump.ok(token).body), 2);
        done(pump.change(1, Change::Remove { id: ReplicaId(2) }));
        let token = pump.command(1, None, &[5, 1]);
        assert_eq!(sum_of(&pump.ok(token).body), 3);
        assert_eq!(pump.change(1, Change::Remove { id: ReplicaId(1) }), Outcome::Refused(ChangeError::LastVoter { name: "n2".into() }));
    }
}

#[test]
fn learner_gets_its_vote_under_constant_load() {
    for setup in setups(3) {
        let name = setup.strategy.traits.name;
        let mut pump = ready(Setup { close_instances_max: 0, ..setup });
        // In an idle group every member hears how far the others are.
        pump.run(Duration::from_secs(1));
        let next = done(pump.change(0, Change::Add { newcomer: newcomer("n4"), votes: true }));
        let index = pump.join(Arc::new(next));
        let mut tokens = Vec::new();
        while pump.replica(index).status().role != "voter" {
            assert!(tokens.len() < 3000, "{name}: it has no vote after {:?}", Duration::from_millis(5) * 3000);
            tokens.push(pump.command(tokens.len() % 3, None, &[1, 1]));
            pump.run(Duration::from_millis(5));
        }
        tokens.into_iter().for_each(|token| drop(pump.ok(token)));
    }
}

#[test]
fn removed_member_forwards_commands() {
    for setup in setups(3) {
        let mut pump = ready(setup);
        done(pump.change(1, Change::Remove { id: ReplicaId(0) }));
        pump.until("it is removed", |pump| pump.replica(0).status().role == "removed");
        let token = pump.command(0, None, &[5, 1]);
        pump.ok(token);
    }
}

/// If it were promoted for what its lost disk held, it could never vote. It is promoted with its new disk once that holds the state.
#[test]
fn observer_with_a_new_disk_is_promoted_only_with_state() {
    for setup in setups(3) {
        let mut pump = ready(setup);
        let index = observer(&mut pump, "n4", false);
        let id = ReplicaId(index as u8);
        pump.until("all know that it is close", |pump| (0..3).all(|n| pump.replica(n).status().peers.iter().any(|peer| peer.0 == id)));
        let now = configuration(&pump, 0);
        pump.cut.extend((0..3).map(|from| (from, index)));
        pump.lose_disk(index, now);
        pump.run(ELECTION);
        let promote = Change::Promote { id, incarnation: 0 };
        for asked in 0..3 {
            let refused = pump.change(asked, promote.clone());
            assert!(matches!(refused, Outcome::Refused(ChangeError::Behind { .. })), "{refused:?}");
        }
        pump.cut.clear();
        pump.until("it holds the state again", |pump| pump.replica(index).status().role == "observer");
        pump.run(ELECTION);
        let next = done(pump.change(0, promote));
        assert!(next.may_vote(id, pump.replica(index).settings().incarnation));
        pump.until("it votes", |pump| pump.replica(index).status().role == "voter");
        pump.converge();
    }
}

/// A member's promises stand in its log. If its state is gone or was restored from a backup, it must not start to vote as if it had
/// promised nothing.
#[test]
fn member_whose_engine_was_lost_or_restored_does_not_start() {
    for setup in setups(3) {
        let mut pump = ready(setup);
        let index = observer(&mut pump, "n4", false);
        let before = pump.nodes[index].image.clone();
        let id = ReplicaId(index as u8);
        let incarnation = pump.replica(index).settings().incarnation;
        done(pump.change(0, Change::Promote { id, incarnation }));
        pump.until("it votes", |pump| pump.replica(index).status().role == "voter");
        let token = pump.command(index, None, &[7, 1]);
        pump.ok(token);
        pump.converge();
        pump.crash(index);
        assert!(!pump.nodes[index].records.is_empty());
        let whole = std::mem::take(&mut pump.nodes[index].image);
        let error = pump.try_start(index).expect_err("its state is gone");
        assert!(error.to_string().contains("the applied state is gone"), "{error}");
        pump.nodes[index].image = before;
        let error = pump.try_start(index).expect_err("its state is an old one");
        assert!(error.to_string().contains("a later epoch than the applied state"), "{error}");
        pump.nodes[index].image = whole;
        pump.start(index);
        pump.converge();
    }
}

#[test]
fn voter_that_missed_the_epoch_change_catches_up() {
    for setup in setups(3) {
        for feed in [true, false] {
            let mut pump = ready(setup.clone());
            pump.converge();
            pump.isolate(2);
            let writes = if feed { 3 } else { 40_000 };
            for n in 0..writes {
                let token = pump.command(0, None, &[(n % 7) as u8, 1]);
                if n % 500 == 0 {
                    pump.ok(token);
                }
            }
            let asked = pump.command(0, None, &[9, 1]);
            pump.ok(asked);
            done(pump.change(0, elsewhere(2)));
            pump.converge();
            assert_eq!(configuration(&pump, 2).epoch, Epoch(1));
        }
    }
}

#[test]
fn lost_disk_does_not_vote_until_its_member_is_rebuilt() {
    for setup in setups(3) {
        let mut pump = ready(setup);
        // The reconfiguration entry names the incarnations that were seen.
        done(pump.change(0, elsewhere(1)));
        pump.converge();
        let current = configuration(&pump, 0);
        assert!(current.members.iter().all(|member| member.incarnation != 0), "{current:?}");
        pump.lose_disk(2, current);
        pump.until("it holds the state", |pump| pump.count(2, 255) == 1);
        assert_ne!(pump.replica(2).status().role, "voter");
        done(pump.change(0, Change::Rebuild { id: ReplicaId(2) }));
        pump.until("it votes", |pump| pump.replica(2).status().role == "voter");
        let token = pump.command(2, None, &[5, 1]);
        pump.ok(token);
        pump.converge();
    }
}

#[test]
fn observer_follows_new_members_after_all_old_ones_left() {
    for setup in setups(1) {
        let mut pump = ready(setup);
        let away = observer(&mut pump, "n2", false);
        pump.isolate(away);
        for name in ["n3", "n4"] {
            let index = observer(&mut pump, name, true);
            pump.until("it votes", |pump| pump.replica(index).status().role == "voter");
        }
        pump.until("the one newcomer has heard that the other holds its state", |pump| {
            let status = pump.replica(2).status();
            status.peers.iter().any(|(id, peer)| *id == ReplicaId(3) && peer.stored.epoch == status.executed.epoch)
        });
        let next = done(pump.change(2, Change::Remove { id: ReplicaId(0) }));
        pump.until("it is removed", |pump| pump.replica(0).status().role == "removed");
        let token = pump.command(2, None, &[5, 1]);
        pump.ok(token);
        pump.mend();
        pump.crash(0);
        pump.until("it follows", |pump| configuration(pump, away).epoch == next.epoch && pump.count(away, 5) == 1);
    }
}

#[test]
fn slow_snapshot_is_begun_once_despite_repeated_requests() {
    for setup in setups(1) {
        let mut pump = ready(setup);
        let next = done(pump.change(0, Change::Add { newcomer: newcomer("n2"), votes: true }));
        pump.nodes[0].holds_views = true;
        let index = pump.join(Arc::new(next));
        pump.run(Duration::from_secs(5));
        assert_eq!((pump.nodes[0].left.len(), pump.replica(index).holds_state()), (1, false));
        let token = pump.command(0, None, &[5, 1]);
        pump.ok(token);
        pump.nodes[0].holds_views = false;
        pump.settle(0);
        pump.until("it votes", |pump| pump.replica(index).status().role == "voter" && pump.count(index, 5) == 1);
        assert_eq!(pump.nodes[0].left.len(), 1);
    }
}

#[test]
fn snapshot_that_holds_back_too_much_is_begun_again() {
    for setup in setups(1) {
        let mut pump = ready(Setup { transfer_held_bytes_max: 400, ..setup });
        let next = done(pump.change(0, Change::Add { newcomer: newcomer("n2"), votes: true }));
        pump.nodes[0].holds_views = true;
        let index = pump.join(Arc::new(next));
        pump.until("a view is opened", |pump| !pump.nodes[0].left.is_empty());
        let first = *pump.nodes[0].left.keys().next().expect("one is open");
        assert!(pump.replica(0).needs_view(first));
        for _ in 0..40 {
            let token = pump.command(0, None, &[5, 1]);
            pump.ok(token);
        }
        pump.until("it is given up", |pump| !pump.replica(0).needs_view(first));
        pump.nodes[0].holds_views = false;
        pump.settle(0);
        pump.until("it votes", |pump| pump.replica(index).status().role == "voter" && pump.count(index, 5) == 40);
    }
}

#[test]
fn replacement_swaps_two_members_in_one_epoch_change() {
    for setup in setups(3) {
        let mut pump = ready(setup);
        let next = done(pump.change(1, Change::Replace { id: ReplicaId(0), newcomer: newcomer("n4") }));
        assert_eq!(next.member(ReplicaId(3)).unwrap().role, Role::Promised { replaces: Some(ReplicaId(0)) });
        let index = pump.join(Arc::new(next));
        pump.until("it votes", |pump| pump.replica(index).status().role == "voter");
        let voters = configuration(&pump, 3).voters();
        assert_eq!(voters, [1, 2, 3].map(ReplicaId).into_iter().collect());
        let token = pump.command(3, None, &[5, 1]);
        pump.ok(token);
    }
}

#[test]
fn concurrent_changes_have_one_winner() {
    for setup in setups(3) {
        let mut pump = ready(setup);
        let ask = |at: usize| pump.ask(at, Request::Change { change: elsewhere(at as u8), timeout: Duration::from_secs(30) });
        let tokens = [0, 1, 1].map(ask);
        let outcomes: Vec<Outcome> = tokens.iter().map(|&token| concur_core::Wire::from_bytes(&pump.ok(token).body).unwrap()).collect();
        let won = outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Done(_))).count();
        assert!(won >= 1, "{outcomes:?}");
        let why = |outcome: &Outcome| match outcome {
            Outcome::Done(_) => true,
            Outcome::Refused(error) => matches!(error, ChangeError::UnderWay { .. } | ChangeError::Superseded { .. }),
        };
        assert!(outcomes.iter().all(why), "{outcomes:?}");
        pump.converge();
        assert_eq!(configuration(&pump, 2).epoch, Epoch(won as u64));
    }
}

#[test]
fn changes_without_a_quorum_are_refused() {
    for setup in setups(3) {
        let mut pump = ready(setup);
        pump.converge();
        let before = configuration(&pump, 0);
        pump.crash(1);
        pump.crash(2);
        pump.run(ELECTION * 60);
        let outcome = pump.change(0, elsewhere(2));
        assert!(matches!(outcome, Outcome::Refused(ChangeError::NoQuorum { .. })), "{outcome:?}");
        pump.converge();
        assert_eq!(configuration(&pump, 1), before);
        let request = Request::Read {
            consistency: Consistency::Eventual,
            footprint: concur_core::Footprint::Everything,
            query: None,
            timeout: ELECTION,
        };
        let token = pump.ask(1, request);
        pump.ok(token);
    }
}

#[test]
fn absent_voter_is_demoted_and_promoted_when_back() {
    for setup in setups(3).filter(|setup| !setup.strategy.traits.has_leader) {
        let mut pump = ready(Setup { absence_max: Some(ELECTION * 20), retained_bytes_max: 1 << 10, ..setup.clone() });
        pump.converge();
        pump.crash(2);
        // The remaining members have not heard it since they started.
        for index in [0, 1] {
            pump.crash(index);
            pump.start(index);
        }
        for n in 0..600 {
            let token = pump.command(n % 2, None, &[(n % 9) as u8, 1]);
            pump.ok(token);
            pump.run(Duration::from_millis(10));
        }
        let away = configuration(&pump, 0);
        assert_eq!(away.voters(), [0, 1].map(ReplicaId).into_iter().collect());
        assert_eq!(away.member(ReplicaId(2)).unwrap().role, Role::Promised { replaces: None });
        let retained = pump.replica(0).status().protocol.retained;
        assert!(retained < 100, "{}: {retained} instances are kept, and no member needs them", setup.strategy.traits.name);
        pump.start(2);
        pump.until("it votes again", |pump| pump.replica(2).status().role == "voter" && configuration(pump, 2).voters().len() == 3);
        pump.converge();
    }
}

#[test]
fn absent_voter_keeps_its_vote_where_the_others_are_no_quorum() {
    for count in [2, 4] {
        for setup in setups(count).filter(|setup| !setup.strategy.traits.has_leader) {
            let mut pump = ready(Setup { absence_max: Some(ELECTION * 20), ..setup.clone() });
            pump.converge();
            let absent = count / 2..count;
            absent.clone().for_each(|index| pump.crash(index));
            pump.run(ELECTION * 40);
            assert!(!pump.notes.contains("absent voter given up"), "{} of {count}", setup.strategy.traits.name);
            absent.for_each(|index| pump.start(index));
            let token = pump.command(0, None, &[1, 1]);
            pump.ok(token);
            pump.converge();
            // Of four, the first that returns makes a quorum, which may demote the other.
            assert!(count == 4 || configuration(&pump, 0).epoch == Epoch(0), "{}", setup.strategy.traits.name);
        }
    }
}

#[test]
fn epoch_change_delays_commands_by_a_few_round_trips() {
    for setup in setups(3) {
        for at in 0..3 {
            let mut pump = ready(setup.clone());
            pump.converge();
            let request = Request::Change { change: elsewhere(1), timeout: Duration::from_secs(30) };
            let change = pump.ask(at, request);
            let mut longest = Duration::ZERO;
            for n in 0..60 {
                let (asked, token) = (pump.now, pump.command(n % 3, None, &[n as u8, 1]));
                while !pump.answers.contains_key(&token) {
                    pump.run(Duration::from_micros(100));
                }
                longest = longest.max(pump.now.since(asked));
            }
            assert!(matches!(pump.answers.get(&change), Some(Ok(_))));
            assert_eq!(configuration(&pump, 0).epoch, Epoch(1));
            println!("{} {at}: {longest:?}", setup.strategy.traits.name);
            // A message takes at most 1.5 ms, and a heartbeat comes every 20 ms.
            assert!(longest < Duration::from_millis(18), "{longest:?}");
        }
    }
}

/// The state of one random run.
struct Random {
    pump: Pump,
    rng: Rng,
    /// The newest configuration that any member entered.
    newest: Arc<Configuration>,
    /// The commands that were sent, by key; each key is written once.
    asked: Vec<(concur_replica::Token, u8)>,
    names: usize,
}

impl Random {
    fn new(setup: Setup, seed: u64) -> Self {
        let mut pump = ready(Setup { seed, retained_bytes_max: 2000, ..setup });
        pump.converge();
        let newest = configuration(&pump, 0);
        Self { pump, rng: Rng::new(seed), newest, asked: Vec::new(), names: 10 }
    }

    fn below(&mut self, n: usize) -> usize {
        self.rng.below(n as u64) as usize
    }

    fn look(&mut self) {
        for node in self.pump.nodes.iter().filter_map(|node| node.replica.as_ref()) {
            let configuration = node.status().configuration;
            if configuration.epoch > self.newest.epoch {
                self.newest = configuration;
            }
        }
        let next = self.pump.nodes.len();
        if self.newest.member(ReplicaId(next as u8)).is_some() {
            self.pump.join(self.newest.clone());
        }
    }

    fn change(&mut self) -> Change {
        let members = self.newest.members.len();
        let at = self.below(members);
        let id = self.newest.members[at].id;
        self.names += 1;
        let newcomer = newcomer(&format!("n{}", self.names));
        match self.below(9) {
            0 | 1 if members < 6 => Change::Add { newcomer, votes: self.rng.chance(700_000) },
            2 if members > 3 => Change::Remove { id },
            3 => Change::Promote { id, incarnation: 0 },
            4 => Change::Rebuild { id },
            5 if members < 6 => Change::Replace { id, newcomer },
            6 => Change::Lead { id },
            7 => Change::Move { id, peer: format!("moved{}:1", self.names), client: String::new() },
            _ => {
                let all = concur_decision::registry();
                Change::Switch { strategy: all[self.below(all.len())].traits.name.into() }
            }
        }
    }

    fn act(&mut self) {
        let index = self.below(self.pump.nodes.len());
        match self.below(20) {
            0..=9 if self.asked.len() < 200 => {
                let key = self.asked.len() as u8;
                let token = self.pump.command(index, None, &[key, 1]);
                self.asked.push((token, key));
            }
            10..=12 => {
                let change = self.change();
                self.pump.ask(index, Request::Change { change, timeout: Duration::from_secs(5) });
            }
            13 if self.pump.nodes[index].replica.is_some() => self.pump.crash(index),
            14 | 15 => {
                if self.pump.nodes[index].replica.is_none() {
                    self.pump.start(index);
                }
            }
            16 => self.pump.isolate(index),
            17 => self.pump.cut.clear(),
            18 => self.pump.nodes[index].holds_engine ^= true,
            _ => self.pump.loss = if self.rng.chance(500_000) { 100_000 } else { 0 },
        }
        let most = if self.rng.chance(100_000) { 3_000 } else { 60 };
        let time = self.rng.below(most);
        self.pump.run(Duration::from_millis(time));
        self.look();
    }

    /// Ends all faults. The members of the newest configuration must reach one state, with every acknowledged command.
    fn end(mut self) {
        (self.pump.cut, self.pump.loss) = Default::default();
        for index in 0..self.pump.nodes.len() {
            (self.pump.nodes[index].holds_sync, self.pump.nodes[index].holds_engine) = (false, false);
            if self.pump.nodes[index].replica.is_none() {
                self.pump.start(index);
            }
            self.pump.settle(index);
        }
        let mut agreed = 0;
        for _ in 0..600 {
            self.pump.run(Duration::from_millis(200));
            self.look();
            let members = self.newest.everyone();
            let member = |index: &usize| members.contains(ReplicaId(*index as u8));
            let states = (0..self.pump.nodes.len()).filter(member).map(|index| {
                let replica = self.pump.replica(index);
                (replica.status().executed, replica.digest(), replica.status().role)
            });
            let states: Vec<_> = states.collect();
            // Before anything is applied in an epoch, a frontier may list its lane or not.
            let equal = |a: &Frontier, b: &Frontier| a.covers(b) && b.covers(a);
            let settled = states
                .iter()
                .all(|state| equal(&state.0, &states[0].0) && state.1 == states[0].1 && state.2 != "joining" && state.2 != "sealed");
            agreed = if settled { agreed + 1 } else { 0 };
            if agreed > 20 {
                return self.check(members);
            }
        }
        let status = |node: &crate::pump::Node| node.replica.as_ref().map(|replica| replica.status());
        for node in self.pump.nodes.iter().filter_map(|node| node.replica.as_ref()) {
            println!("{} {} {:?}", node.settings().config.me, node.digest(), node.machine().sums);
        }
        panic!("no agreement: {:#?}", self.pump.nodes.iter().map(status).collect::<Vec<_>>());
    }

    fn check(&self, members: concur_core::ReplicaSet) {
        for index in members.iter().map(|id| usize::from(id.0)) {
            for &(token, key) in &self.asked {
                let count = self.pump.count(index, key);
                let acknowledged = matches!(self.pump.answers.get(&token), Some(Ok(_)));
                assert!(count <= 1 && (!acknowledged || count == 1), "key {key} was executed {count} times; acknowledged: {acknowledged}");
            }
        }
    }
}

#[test]
fn random_changes_and_faults_apply_acked_commands_once() {
    let runs = std::env::var("CONCUR_RANDOM_RUNS").ok().and_then(|runs| runs.parse().ok()).unwrap_or(40);
    let first = std::env::var("CONCUR_RANDOM_FIRST").ok().and_then(|first| first.parse().ok()).unwrap_or(0);
    for seed in first..first + runs {
        for setup in setups(3) {
            println!("seed {seed} {}", setup.strategy.traits.name);
            let mut random = Random::new(setup, seed);
            for _ in 0..200 {
                random.act();
            }
            random.end();
        }
    }
}

#[test]
fn newcomer_without_state_has_no_vote_though_it_is_listed() {
    for strategy in concur_decision::registry() {
        let mut pump = ready(Setup::new(*strategy, 3));
        // The group has heard that this disk is close behind, and given it the vote.
        let mut configuration = Configuration::clone(&configuration(&pump, 0));
        configuration.members[2].incarnation = (pump.nodes[2].life + 1) << 8 | 2;
        pump.isolate(2);
        pump.lose_disk(2, configuration.into());
        pump.run(ELECTION * 4);
        assert_ne!(pump.replica(2).role(), "voter", "{}", strategy.traits.name);
        assert!(pump.nodes[2].records.is_empty(), "{}: it promises nothing", strategy.traits.name);
    }
}

#[test]
fn checkpoint_between_epochs_keeps_the_vote_before() {
    for strategy in concur_decision::registry() {
        let mut pump = ready(Setup::new(*strategy, 3));
        let token = pump.command(0, None, &[1, 1]);
        pump.ok(token);
        pump.converge();
        pump.nodes[2].holds_engine = true;
        pump.change(0, elsewhere(0));
        pump.until("the last replica has left its epoch", |pump| pump.replica(2).role() == "sealed");
        assert!(!pump.nodes[2].replica.as_mut().expect("it runs").checkpoint().is_empty(), "{}", strategy.traits.name);
    }
}

#[test]
fn no_epoch_begins_while_a_quorum_verifies_its_engines() {
    for mut pump in setups(3).map(ready) {
        let verifies = |pump: &mut Pump, index: usize, verifies| {
            pump.nodes[index].replica.as_mut().expect("it runs").engine_verifies(verifies);
            pump.run(ELECTION);
        };
        pump.run(ELECTION);
        (1..3).for_each(|index| verifies(&mut pump, index, true));
        assert!(matches!(pump.change(0, elsewhere(0)), Outcome::Refused(ChangeError::NoQuorum { .. })));
        assert!(matches!(pump.change(1, elsewhere(0)), Outcome::Refused(ChangeError::UnderWay { .. })));
        let token = pump.command(1, None, &[1, 1]);
        pump.ok(token);
        verifies(&mut pump, 1, false);
        done(pump.change(0, elsewhere(0)));
    }
}
