//! A busy leader proposes the batches of all members together.

use crate::pump::{ELECTION, Pump, Setup};
use concur_replica::Token;
use std::time::Duration;

const GAP: Duration = Duration::from_micros(200);

/// A group whose leader knows how quick an idle decision is, and that leader.
fn led(strategy: &str, bundle_commands_min: Option<usize>) -> (Pump, usize) {
    let setup = Setup::new(concur_decision::find(strategy).unwrap(), 3);
    let mut pump = Pump::new(Setup { bundle_commands_min, batch_commands_max: 1000, ..setup });
    pump.keeps_order = true;
    pump.run(4 * ELECTION);
    let leader = usize::from(pump.replica(0).status().protocol.leader.expect("one leads").0);
    for member in 0..3 {
        let token = pump.command(member, None, &[9, 1]);
        pump.ok(token);
    }
    (pump, leader)
}

/// Every member gets a command after each gap, and its disk syncs after every tenth. Returns how often the leader proposed.
fn load(pump: &mut Pump, leader: usize, gaps: usize, tokens: &mut Vec<Token>) -> usize {
    let mut proposals = 0;
    for gap in 0..gaps {
        let logged = pump.nodes[leader].records.len();
        for member in 0..3 {
            pump.nodes[member].holds_sync = gap % 10 != 0;
            pump.settle(member);
            tokens.push(pump.command(member, None, &[member as u8, 1]));
        }
        pump.run(GAP);
        proposals += usize::from(pump.nodes[leader].records.len() > logged);
    }
    for member in 0..3 {
        pump.nodes[member].holds_sync = false;
        pump.settle(member);
    }
    proposals
}

#[test]
fn same_commands_take_less_than_half_the_proposals() {
    for strategy in ["raft", "multipaxos"] {
        let [apart, together] = [None, Some(16)].map(|commands_min| {
            let ((mut pump, leader), mut tokens) = (led(strategy, commands_min), Vec::new());
            let proposals = load(&mut pump, leader, 1000, &mut tokens);
            tokens.into_iter().for_each(|token| drop(pump.ok(token)));
            pump.converge();
            assert_eq!([0, 1, 2].map(|key| pump.count(leader, key)), [1000; 3]);
            proposals
        });
        assert!(2 * together < apart, "{strategy}: {together} proposals against {apart}");
    }
}

#[test]
fn others_go_on_soon_when_an_awaited_member_is_cut_off() {
    let mut waited_in_vain = 0;
    for gaps in 300..330 {
        let ((mut pump, leader), mut tokens) = (led("raft", Some(16)), Vec::new());
        load(&mut pump, leader, gaps, &mut tokens);
        let lost = (leader + 1) % 3;
        pump.isolate(lost);
        pump.notes.clear();
        // One wait, and two batches of each member.
        pump.run(Duration::from_millis(10 + 2 * 6));
        let answered = |(at, token): (usize, &Token)| at % 3 == lost || pump.answers.get(token).is_some_and(Result::is_ok);
        assert!(tokens.iter().enumerate().all(answered), "after {gaps} gaps");
        waited_in_vain += usize::from(pump.notes.contains("bundle waited in vain"));
    }
    assert!(waited_in_vain >= 15, "the member was awaited in only {waited_in_vain} runs");
}
