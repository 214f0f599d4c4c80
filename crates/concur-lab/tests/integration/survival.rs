//! What the lab says about zones and about two regions, and whether the cluster's planner keeps its placements.

use crate::node_lists::{assert_realised, deploy};
use crate::verdicts::{assert_verdict_contains, rejection, search, search_widely};
use concur::apply::Observed;
use concur::directory::{Placement, Survival};
use concur::{Member, System};
use concur_lab::SearchResult;

const RAFT: &str = "workload.clients = 2\n[candidates]\nstrategies = 'raft'\nreplicas = 3\n";
const SETTING: &str = "`survive = \"either-region\"`";
const NODE_LIST: &str = "system.node_list = true\n";
const JAPAN: &str = "[[namespace]]\nname = 'orders'\njurisdiction = 'JP'\n";
const TWO_DATA_CENTRES: &str = "clients = { east = 2, west = 1 }\nlink = [{ between = ['east', 'west'], round_trip = '8 ms' }]\n";

fn survival_of(result: &SearchResult, name: &str) -> Survival {
    match deploy(result).namespace(name).unwrap().spec.placement {
        Placement::Planned { survive, .. } => survive,
        ref placement => panic!("{name} is {placement}:\n{}", result.cluster_toml),
    }
}

#[test]
fn verdict_for_two_regions_names_the_setting_and_the_third_site() {
    for result in [search(&format!("clients = {{ tokyo = 1, osaka = 1 }}\n{RAFT}{JAPAN}")), search(&format!("{TWO_DATA_CENTRES}{RAFT}"))] {
        assert_verdict_contains(&result, SETTING);
        assert_verdict_contains(&result, "one at a third site");
        assert_verdict_contains(&result, "`node_list = true` under `[system]`");
    }
}

#[test]
fn stated_survival_is_kept_or_leads_the_warnings() {
    let unmet = search(&format!("{NODE_LIST}clients = {{ tokyo = 3, osaka = 1 }}\n{RAFT}{JAPAN}survive = 'region'"));
    let warning = &unmet.warnings[0];
    assert!(warning.starts_with("`orders` does not get its `survive = \"region\"`") && warning.contains(SETTING), "{warning}");

    let clients = "clients = { paris = 1, london = 1, frankfurt = 1 }\n";
    let met = search(&format!("{NODE_LIST}{clients}{RAFT}[[namespace]]\nname = 'orders'\nsurvive = 'region'"));
    assert_eq!(survival_of(&met, "orders"), Survival::Region);
    assert!(!met.warnings.concat().contains("does not get"), "{:?}", met.warnings);
}

#[test]
fn refusal_for_two_regions_names_the_setting_and_the_third_site() {
    let japan = format!("clients = {{ tokyo = 1, osaka = 1 }}\n{RAFT}survive = 'region'\n{JAPAN}");
    for text in [japan, format!("{TWO_DATA_CENTRES}{RAFT}survive = 'region'")] {
        let message = rejection(&text);
        assert!(message.contains(SETTING) && message.contains("one at a third site"), "{message}");
    }
}

#[test]
fn either_region_is_kept_and_its_writes_cross_between_the_regions() {
    let result = search_widely(&format!("{NODE_LIST}clients.tokyo = 1\n{RAFT}{JAPAN}survive = 'either-region'"));
    assert_eq!(survival_of(&result, "orders"), Survival::EitherRegion);
    assert!(result.commands.to_string().contains("--replicas 4 --survive either-region"), "{}", result.commands);

    let orders = &result.recommendations[1];
    assert_eq!(orders.regions, ["tokyo", "tokyo", "osaka", "osaka"]);
    assert!(orders.critical_regions.is_empty() && !result.verdict.concat().contains("stops `orders`"), "{:#?}", result.verdict);

    assert_eq!(result.table.rows[1][6], "3 s to 7 s\n(estimate)");

    let round_trip = concur::RoundTrips::new(&[]).between("tokyo", "osaka").unwrap().time;
    assert!(orders.writes.unwrap().median_ms >= round_trip.as_secs_f64() * 1e3);
}

#[test]
fn either_region_without_a_third_site_is_refused() {
    let message = rejection(&format!("{NODE_LIST}{TWO_DATA_CENTRES}{RAFT}[[namespace]]\nname = 'orders'\nsurvive = 'either-region'"));
    assert!(message.contains("add a third site"), "{message}");
}

#[test]
fn node_list_that_is_too_small_counts_only_the_nodes_in_the_jurisdiction() {
    let written = search(&format!("clients = {{ tokyo = 1, osaka = 1, seoul = 1 }}\n{RAFT}")).cluster_toml;
    let error = concur::Scenario::from_toml(&format!("{written}\n{JAPAN}survive = 'either-region'")).unwrap_err().to_string();
    assert!(error.contains("the allowed nodes are 1 in osaka, 1 in tokyo"), "{error}");
}

#[test]
fn zones_of_one_region_survive_a_zone() {
    let clients = "clients = { eu-west-1a = 1, eu-west-1b = 1, eu-west-1c = 1 }\n";
    let result = search(&format!("{clients}{RAFT}[[namespace]]\nname = 'orders'"));

    assert_eq!(survival_of(&result, "orders"), Survival::Zone);
    assert!(result.commands.to_string().contains("--replicas 3 --survive zone"), "{}", result.commands);
}

#[test]
fn recommendation_does_not_count_a_region_and_its_zones_as_independent() {
    let clients = "clients = { virginia = 3, us-east-1 = 1, us-east-1a = 1, ireland = 2, oregon = 1 }\n";
    for lost in ["'virginia'", "'us-east-1'", "'us-east-1a'", "['us-east-1a', 'us-east-1b', 'us-east-1c']"] {
        let result = search(&format!("{clients}failure = [{{ lose = {lost} }}]\n{RAFT}"));
        let regions = &result.recommendations[0].regions;
        let is_lost = |region: &&String| ["virginia", "us-east-1", "us-east-1a"].contains(&region.as_str());
        assert!(regions.iter().filter(is_lost).count() <= 1, "{lost}: {regions:?}");
    }

    let two_regions = search(&format!("clients = {{ virginia = 3, us-east-1a = 1, ireland = 2 }}\n{RAFT}"));
    assert!(two_regions.recommendations[0].critical_regions.contains(&"virginia".into()), "{:#?}", two_regions.verdict);
    assert!(!two_regions.verdict.concat().contains("survives the loss of any one"), "{:#?}", two_regions.verdict);
}

#[test]
fn planner_keeps_the_recommended_regions_beside_distant_nodes() {
    for strategy in ["raft", "epaxos"] {
        let namespace = format!("[[namespace]]\nname = 'orders'\ndecision_making = '{strategy}'");
        let result = search(&format!("clients = {{ paris = 3, london = 1, frankfurt = 1 }}\n{RAFT}{namespace}"));
        let mut system = System::from_toml(&result.cluster_toml).unwrap();

        // These nodes hold less, so a planner that knew only the number of replicas would prefer them.
        for (index, region) in ["oregon", "tokyo", "sydney"].into_iter().enumerate() {
            let member = Member::new(format!("a{index}"), format!("127.0.0.1:{}", 100 + index), format!("127.0.0.1:{}", 200 + index));
            system.members.push(Member { region: region.into(), ..member });
        }
        system.quorum_size = system.members.len();

        let view = Observed::of(&system).unwrap().view;
        assert_realised(&view, result.recommendations.iter().find(|recommendation| recommendation.namespace == "orders").unwrap());
    }
}
