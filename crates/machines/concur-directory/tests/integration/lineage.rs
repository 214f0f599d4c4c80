//! The rules that tell histories apart.

use concur_base::{GroupId, Rng};
use concur_directory::HistoryRelation::{Adoptable, Ancestor, BlankPeer, Descendant, Foreign, Same};
use concur_directory::{DiskId, ForcedRecovery, Lineage};

const DIRECTORY: GroupId = GroupId(9);
const RECOVERY_MS: u64 = 100;

/// All disks are created in the same millisecond.
fn founder(node: u64, nonce: u64, is_blank: bool) -> Lineage {
    Lineage { groups: [GroupId(0)].into(), ..Lineage::of_founder(node, DiskId { incarnation: 1, nonce: Some(nonce) }, is_blank) }
}

fn cluster(nodes: impl IntoIterator<Item = u64>, nonce: u64) -> Lineage {
    let founders = nodes.into_iter().flat_map(|node| founder(node, nonce, false).founders).collect();
    Lineage { founders, ..founder(0, nonce, false) }
}

fn recover(mut lineage: Lineage, id: u64) -> Lineage {
    lineage.recoveries.push(ForcedRecovery {
        id,
        groups: lineage.groups.clone(),
        directory: DIRECTORY,
        survivor_incarnation: 1,
        wall_ms: RECOVERY_MS,
    });
    lineage
}

#[test]
fn any_two_quorums_of_different_disks_are_foreign() {
    for size in 1..=7 {
        let members = |set: u64| (0..size).filter(move |node| set >> node & 1 == 1);
        let quorums = || (0..1u64 << size).filter(|set| 2 * u64::from(set.count_ones()) > size);
        for first in quorums().map(|set| cluster(members(set), 1)) {
            for set in quorums() {
                assert_eq!(first.relation_to(&cluster(members(set), 1)), Same);
                assert_eq!(first.relation_to(&cluster(members(set), 2)), Foreign);
            }
            for node in 0..size {
                let expected = if first.founders.contains_key(&node) { [Foreign, Adoptable] } else { [Same, Same] };
                assert_eq!([false, true].map(|is_blank| founder(node, 2, is_blank).relation_to(&first)), expected);
            }
        }
    }
}

#[test]
fn late_founder_that_greets_two_histories_does_not_unite_them() {
    let (mut first, mut second, mut late) = (cluster([0, 1], 1), cluster([0, 1], 2), founder(2, 3, false));
    assert!(first.follow(0, &late) && second.follow(1, &late) && late.follow(2, &first));
    assert_eq!([first.relation_to(&second), late.relation_to(&second)], [Foreign; 2]);
}

#[test]
fn founder_that_loses_its_disk_early_does_not_split_a_history() {
    let (first, mut second) = (cluster([0, 1, 2], 1), cluster([0, 1], 1));
    assert!(second.follow(1, &founder(2, 2, true)));
    assert_eq!(first.relation_to(&second), Same);
}

#[test]
fn recovery_excludes_only_the_copies_that_it_supersedes() {
    let parent = cluster([0, 1, 2], 1);
    let child = recover(parent.clone(), 1);
    assert_eq!([child.relation_to(&parent), parent.relation_to(&child)], [Ancestor, Descendant]);
    assert_eq!(child.relation_to(&recover(parent.clone(), 2)), Foreign);
    assert_eq!(child.relation_to(&Lineage { groups: [GroupId(7)].into(), ..parent.clone() }), Same);
    let legacy_relation = |incarnation| child.relation_to(&Lineage { legacy_incarnation: Some(incarnation), ..parent.clone() });
    assert_eq!([1, 2, RECOVERY_MS + 1].map(legacy_relation), [Same, Ancestor, Same]);
}

#[test]
fn recoveries_of_different_namespaces_belong_to_one_history() {
    let member_of = |group| Lineage { groups: [group].into(), ..cluster(0..3, 1) };
    let (mut first, mut second) = (recover(member_of(GroupId(0)), 1), recover(member_of(GroupId(1)), 2));
    assert!(first.follow(0, &second) && second.follow(1, &first));
    assert_eq!([GroupId(0), GroupId(1), DIRECTORY].map(|group| first.relation_to(&member_of(group))), [Ancestor; 3]);
    assert_eq!([first.relation_to(&second), first.relation_to(&recover(member_of(GroupId(1)), 3))], [Same, Foreign]);
}

#[test]
fn survivor_joins_the_new_directory_of_another_unless_it_has_its_own() {
    let survivor = |id| recover(Lineage { groups: [GroupId(id)].into(), ..cluster(0..3, 1) }, id);
    let (mut first, mut second) = (survivor(1), survivor(2));
    first.groups.insert(DIRECTORY);
    assert_eq!(second.relation_to(&first), Same);
    let mut former_member = second.clone();
    former_member.merge(&first);
    assert_eq!(recover(former_member, 3).relation_to(&first), Ancestor);
    second.groups.insert(DIRECTORY);
    assert_eq!(second.relation_to(&first), Foreign);
}

#[test]
fn founders_that_met_different_disks_of_a_third_still_bootstrap() {
    let (mut first, mut second) = (founder(0, 1, true), founder(1, 1, true));
    assert!(first.follow(0, &founder(2, 1, true)) && second.follow(1, &founder(2, 2, true)));
    assert!(first.follow(0, &second) && second.follow(1, &first));
    (first.is_blank, second.is_blank) = (false, false);
    assert_eq!(first.relation_to(&second), Same);
}

#[test]
fn upgraded_cluster_accepts_its_rebuilt_disks_but_no_new_founder() {
    let upgraded = |incarnation| Lineage::of_founder(0, DiskId { incarnation, nonce: None }, false);
    assert_eq!([upgraded(6), cluster([0], 1)].map(|peer| upgraded(5).relation_to(&peer)), [Same, Foreign]);
    let lineages = [upgraded(5), founder(0, 1, true), recover(upgraded(5), 1), cluster([0], 1)];
    assert_eq!(lineages.map(|lineage| lineage.trusts_legacy_peers()), [true, true, false, false]);
}

/// Histories are founded and recovered, blank disks appear, and any node may hear any other, without being heard in return.
#[test]
fn node_with_data_follows_exactly_its_own_history() {
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        // The node id, the lineage, and the true history unless the node is blank.
        let mut nodes = vec![(0, cluster(0..3, 0), Some(0))];
        for step in 1..200 {
            let (name, index) = (rng.below(3), rng.below(nodes.len() as u64) as usize);
            let (peer_name, peer, peer_history) = nodes[rng.below(nodes.len() as u64) as usize].clone();
            match rng.below(20) {
                0 => nodes.extend((0..3).map(|name| (name, cluster(0..3, step), Some(step)))),
                1 if !peer.is_blank => nodes.push((peer_name, recover(peer, step), Some(step))),
                2 | 3 => nodes.push((name, founder(name, step, true), None)),
                _ => {
                    let (name, own, history) = &mut nodes[index];
                    let relations = (own.relation_to(&peer), peer.relation_to(own));
                    let mirrored = [(Same, Same), (Foreign, Foreign), (Ancestor, Descendant), (Adoptable, BlankPeer)];
                    assert!(mirrored.iter().any(|&(a, b)| relations == (a, b) || relations == (b, a)), "seed {seed}");
                    let is_followed = own.follow(*name, &peer);
                    *history = history.or(peer_history);
                    assert!(history.is_none() || is_followed == (*history == peer_history), "seed {seed}, step {step}");
                }
            }
        }
    }
}
