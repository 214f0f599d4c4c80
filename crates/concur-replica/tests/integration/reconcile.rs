//! States that differ since the first release become equal from feature level 1 on.

use crate::pump::{Pump, Setup};
use concur_core::ReplicaId;
use concur_replica::{Event, kept_key};
use std::time::Duration;

#[test]
fn reconcile_makes_states_equal_and_loses_no_command() {
    for strategy in concur_decision::registry() {
        let name = strategy.traits.name;
        let mut pump = Pump::new(Setup { level: 0, reports_everything: true, ..Setup::new(*strategy, 3) });
        for _ in 0..4 {
            let token = pump.command(0, None, &[1, 1]);
            pump.ok(token);
        }
        pump.converge();
        // One member restores what was removed at the others.
        pump.crash(1);
        let removed = pump.nodes[1].image[&kept_key(&[1])].clone();
        pump.nodes[1].image.insert(kept_key(&[9]), removed);
        pump.start(1);
        assert_eq!((pump.count(0, 9), pump.count(1, 9)), (0, 4), "{name}");
        for (at, about) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            pump.offer(at, Event::Level(ReplicaId(about), 1));
        }
        // Clients go on writing.
        let mut tokens = Vec::new();
        while pump.replica(0).status().configuration.level == 0 || !pump.notes.contains("states reconciled") {
            assert!(tokens.len() < 1000, "{name}: the states do not become one; met {:?}", pump.notes);
            tokens.push(pump.command(tokens.len() % 3, None, &[1, 1]));
            pump.run(Duration::from_millis(10));
        }
        let commands = 4 + tokens.len() as u64;
        tokens.into_iter().for_each(|token| drop(pump.ok(token)));
        pump.converge();
        assert!((0..3).all(|index| pump.count(index, 9) == pump.count(0, 9)), "{name}");
        assert!((0..3).all(|index| pump.count(index, 1) == commands), "{name}");
        // The states stay equal when all members restart.
        (0..3).for_each(|index| pump.crash(index));
        pump.converge();
        pump.run(Duration::from_secs(5));
        assert!(pump.agree(), "{name}");
    }
}
