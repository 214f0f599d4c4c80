//! Tolerance with zones and regions, and the directory's record of stated zones.

use crate::model::{ExecuteChecked, Model};
use concur_base::{Phase, QuorumRule, QuorumSystem, ReplicaId, ReplicaSet, StateMachine, Wire};
use concur_directory::{Directory, DirectoryRequest, FailureDomains, RegionRule, Survival};
use std::collections::{BTreeMap, BTreeSet};

/// A label, its region, and the zones that a node with it may be in.
const LABELS: [(&str, &str, &[&str]); 7] = [
    ("eu-west-1a", "ireland", &["a"]),
    ("eu-west-1b", "ireland", &["b"]),
    ("ireland", "ireland", &["a", "b"]),
    ("rack-1", "paris", &["1"]),
    ("rack-2", "paris", &["2"]),
    ("basement", "basement", &["basement"]),
    ("", "", &[""]),
];

/// The number of domains that may fail, found by trying every set of them.
fn losses_survived(quorums: &QuorumSystem, domains: &[ReplicaSet]) -> usize {
    let is_fatal = |bits: &u32| {
        let lost = domains.iter().enumerate().filter(|(index, _)| bits >> index & 1 == 1);
        let survivors = lost.fold(quorums.voters, |survivors, (_, domain)| survivors.minus(*domain));
        !quorums.is_quorum(Phase::Prepare, survivors) || !quorums.is_quorum(Phase::Accept, survivors)
    };
    (1..1_u32 << domains.len()).filter(is_fatal).map(u32::count_ones).min().unwrap() as usize - 1
}

#[test]
fn tolerance_matches_every_loss_under_every_quorum_rule() {
    let domains = FailureDomains::new(LABELS.map(|(label, ..)| label), [("rack-1", "paris"), ("rack-2", "eu-west-3")]);

    // Each digit in base 3 is the number of voters with one label.
    for layout in 1..3_usize.pow(7) {
        let count_of = |index: usize| layout / 3_usize.pow(index as u32) % 3;
        let voters: Vec<_> = (0..LABELS.len()).flat_map(|index| vec![LABELS[index]; count_of(index)]).collect();
        let ids = || (0..voters.len() as u8).map(ReplicaId);
        let voter = |id: ReplicaId| voters[usize::from(id.0)];

        let mut regions = BTreeMap::<&str, ReplicaSet>::new();
        let mut zones = BTreeMap::<&str, ReplicaSet>::new();
        for id in ids() {
            let (_, region, possible_zones) = voter(id);
            regions.entry(region).or_default().insert(id);
            for zone in possible_zones {
                zones.entry(zone).or_default().insert(id);
            }
        }

        let rules = [
            QuorumRule::Majority,
            QuorumRule::Counts { prepare: voters.len() * 2 / 3 + 1, accept: voters.len() / 3 + 1, fast: voters.len() },
            QuorumRule::Weighted { weights: ids().map(|id| 1 + (layout as u64 + 3 * u64::from(id.0)) % 5).collect() },
            QuorumRule::by_region(ids().map(|id| (id, voter(id).0))),
        ];
        for rule in rules {
            let quorums = QuorumSystem { voters: ids().collect(), rule };
            let tolerance = domains.tolerance_of_quorums(&quorums, |id| voter(id).0);
            assert_eq!(tolerance.regions, losses_survived(&quorums, &Vec::from_iter(regions.values().copied())), "{voters:?} {quorums:?}");
            assert_eq!(tolerance.zones, losses_survived(&quorums, &Vec::from_iter(zones.values().copied())), "{voters:?} {quorums:?}");
        }
    }
}

#[test]
fn tolerance_names_zones_only_where_they_add_something() {
    let describe =
        |labels: &[&str]| FailureDomains::new(labels.iter().copied(), []).tolerance_of_labels(labels.iter().copied()).to_string();
    assert_eq!(describe(&["eastus-1", "eastus-2", "eastus-3"]), "1 node or 1 zone, but no region");
    assert_eq!(describe(&["eu-west-1a", "eu-west-2a", "eu-west-3a"]), "1 node or 1 region");
    assert_eq!(describe(&["nyc1", "nyc3", "sfo2", "sfo3", "ams3"]), "2 nodes, 2 zones or 1 region");
    assert_eq!(describe(&["frankfurt", "eu-central-1", "paris"]), "1 node, but no region");
    assert_eq!(describe(&["DC1", "dc1", "dc2"]), "1 node, but no region");
    assert_eq!(describe(&[]), "no failure");
}

#[test]
fn tie_break_counts_only_while_its_arbiters_survive_both_regions() {
    let domains = FailureDomains::default();
    let voters = ["ap-northeast-1a", "ap-northeast-1c", "osaka", "ap-northeast-3"];
    let spread = vec!["tokyo", "osaka", "seoul"];
    let lopsided = vec!["ap-northeast-1a", "tokyo", "seoul"];
    assert_eq!(domains.tolerance_of_labels(voters).regions, 0);
    assert_eq!(domains.tolerance_with_tie_break(voters, &[spread.clone(), spread.clone()]).regions, 1);
    assert_eq!(domains.tolerance_with_tie_break(voters, &[spread.clone(), lopsided]).regions, 0);
    assert_eq!(domains.tolerance_with_tie_break(voters[..3].iter().copied(), &[spread]).regions, 0);
    assert!(!domains.meets(["", "", "osaka", "osaka"], Survival::EitherRegion));
}

#[test]
fn region_names_its_zones_but_a_zone_only_itself() {
    let domains = FailureDomains::new([], [("rack-1", "dc1")]);
    assert!(domains.names("ireland", "eu-west-1a") && domains.names("dc1", "rack-1"));
    assert!(!domains.names("eu-west-1a", "eu-west-1b") && !domains.names("eu-west-1a", "eu-west-1") && !domains.names("", ""));
}

#[test]
fn stated_zone_is_stored_and_widens_no_rule() {
    let mut model = Model::with_nodes(&["a", "b", "dc1"]);
    let (regions, intent_id) = (model.directory.regions.to_bytes(), model.directory.intent_id());
    let request = DirectoryRequest::set_zone("a", Some("dc1".into()));

    model.feature_level = Some(7);
    assert!(model.send(request.clone()).unwrap_err().to_string().contains("feature level 8"));
    model.feature_level = None;
    model.send(request).unwrap();

    let mut loaded = Directory::default();
    loaded.load(&mut model.directory.image()).unwrap();
    assert!(model.directory.image().is_sorted_by_key(|(key, _)| key));
    assert_eq!(loaded.failure_domains().region_of("a"), "dc1");
    assert_eq!(model.view().failure_domains().region_of("a"), "dc1");
    assert_ne!(loaded.intent_id(), intent_id);
    assert_eq!(loaded.regions.to_bytes(), regions);
    for rule in [RegionRule::Regions(vec!["dc1".into()]), RegionRule::Jurisdiction("dc1".into())] {
        assert_eq!(loaded.allowed_regions(&rule), Some(BTreeSet::from(["dc1".to_owned()])));
    }
}

#[test]
fn zones_do_not_nest() {
    let mut model = Model::with_nodes(&["a", "b"]);
    model.send(DirectoryRequest::set_zone("a", Some("dc1".into()))).unwrap();
    for (zone, region) in [("b", "a"), ("b", "B"), ("b", "eu-west-1a"), ("dc1", "europe"), ("b", "no name")] {
        assert!(model.send(DirectoryRequest::set_zone(zone, Some(region.into()))).is_err(), "{zone} in {region}");
    }
}

#[test]
fn old_file_does_not_undo_a_withdrawal() {
    let mut model = Model::with_nodes(&["a"]);
    let zones = BTreeMap::from([("a".to_owned(), "dc1".to_owned())]);
    let adoption = model.directory.prepare_zone_adoption(&zones).unwrap();
    model.directory.execute_checked(adoption.clone()).unwrap();
    assert_eq!(model.directory.stated_region("a"), Some("dc1"));

    model.send(DirectoryRequest::set_zone("a", None)).unwrap();
    assert_eq!(model.directory.prepare_zone_adoption(&zones), None);
    model.directory.execute_checked(adoption).unwrap();
    assert_eq!(model.directory.stated_region("a"), None);
}
