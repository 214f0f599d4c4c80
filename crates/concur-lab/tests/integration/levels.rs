//! The picture of the read levels has the scenario's numbers.

use concur::Scenario;
use concur_lab::Search;

#[test]
fn levels_follow_the_distances() {
    let text = "[clients]\nvirginia = 5\noregon = 1\nireland = 1\n[candidates]\nreplicas = [3]\nstrategies = [\"raft\"]\n";
    let scenario = Scenario::from_toml(text).expect("it is sound");
    let found = Search::new(&scenario).expect("it can be looked into").seeds(1).run().expect("somebody wins");
    let (setting, candidate) = (found.setting(), &found.best().ranked.candidate);
    let leader = candidate.replicas[candidate.leader.expect("raft has one")];
    let levels = found.levels().expect("it runs");
    assert_eq!(levels.regions.len(), 3);
    for (reads, &(place, _)) in levels.regions.iter().zip(&setting.clients) {
        let idle_ms = setting.read_ms(candidate, place, &[]);
        assert!((idle_ms * 0.9..idle_ms * 2.5).contains(&reads.strong_ms), "{reads:?} against {idle_ms}");
        assert!(reads.local_ms < 5.0, "{reads:?}");
        let way_ms = setting.places.round_trips[leader][place].as_secs_f64() * 500.0;
        assert!((reads.stale_ms - way_ms).abs() < 3.0, "{reads:?} against {way_ms}");
    }
}
