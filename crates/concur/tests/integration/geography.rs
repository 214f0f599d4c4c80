//! Validation and prediction with zones, two regions and `lead`.

use concur::{Document, Prediction, System};
use std::fmt::Write;
use std::time::Duration;

const IRELAND: [&str; 3] = ["eu-west-1a", "eu-west-1b", "eu-west-1c"];
const JAPAN_AND_SEOUL: [&str; 5] = ["tokyo", "tokyo", "osaka", "osaka", "seoul"];

/// A node list with these labels, whose nodes are n1, n2 and so on. `orders` has the keys of that namespace, and then any other tables.
fn file(labels: &[&str], orders: &str) -> String {
    let mut text = "[system]\nnode_list = true\n".to_owned();
    for (index, label) in labels.iter().enumerate() {
        let (number, port) = (index + 1, 7001 + 2 * index);
        writeln!(text, "[[members]]\nname = \"n{number}\"\npeer = \"127.0.0.1:{port}\"\nregion = \"{label}\"").unwrap();
    }
    format!("{text}[timeouts]\nelection = \"3 s\"\n[[namespace]]\nname = \"orders\"\n{orders}\n")
}

/// The code of each finding, after `error` or `warning`.
fn codes(text: &str) -> Vec<String> {
    let document = Document::read(text);
    let describe = |finding: &concur::Finding| format!("{} {}", if finding.is_error() { "error" } else { "warning" }, finding.code);
    document.findings().iter().map(describe).collect()
}

fn findings_text(text: &str) -> String {
    Document::read(text).findings().iter().map(ToString::to_string).collect()
}

fn predict_orders(text: &str) -> Prediction {
    System::from_toml(text).unwrap().predict().namespaces["orders"].clone()
}

#[test]
fn region_is_survived_over_real_regions() {
    let text = file(&[&IRELAND[..], &["eu-central-1a", "eu-west-3a"]].concat(), "survive = \"region\"");
    assert_eq!(codes(&text), [""; 0]);
    assert_eq!(predict_orders(&text).regions_survived, ["eu-central-1", "eu-west-1", "eu-west-3"]);
}

#[test]
fn zones_of_one_region_survive_only_a_zone() {
    assert_eq!(codes(&file(&IRELAND, "survive = \"zone\"")), [""; 0]);
    assert_eq!(codes(&file(&["eu-west-1a", "eu-west-1a", "eu-west-1b"], "survive = \"zone\"")), ["error C093"]);

    let text = file(&IRELAND, "survive = \"region\"");
    assert_eq!(codes(&text), ["warning C100"]);
    let prediction = predict_orders(&text);
    assert_eq!(prediction.zones_survived, Some(1));
    assert_eq!(prediction.regions_needed, ["eu-west-1"]);
}

#[test]
fn files_that_counted_labels_as_regions_stay_valid() {
    assert_eq!(codes(&file(&["frankfurt", "eu-central-1", "paris"], "survive = \"region\"")), ["warning C100"]);
    assert_eq!(codes(&file(&IRELAND, "[goals]\nregions_lost = 1")), ["warning C030"]);

    let five_zones = [&IRELAND[..], &["eu-central-1a", "eu-west-3a"]].concat();
    assert_eq!(codes(&file(&five_zones, "survive = \"region\"\nreplicas = 5")), ["warning C100"]);
}

#[test]
fn goal_that_fails_even_by_labels_stays_an_error() {
    let crowded_label = ["us-east-1a", "us-east-1a", "us-east-1a", "eu-west-1a", "eu-west-1b"];
    assert_eq!(codes(&file(&crowded_label, "[goals]\nregions_lost = 2")), ["error C030"]);
    assert_eq!(codes(&file(&IRELAND, "[goals]\nregions_lost = 2")), ["error C030"]);
}

#[test]
fn zones_are_survived_beside_a_node_that_has_only_their_region() {
    let text = file(&[&["eu-west-1"], &IRELAND[..]].concat(), "survive = \"zone\"");
    assert_eq!(codes(&text), [""; 0]);
    assert_eq!(predict_orders(&text).zones_survived, Some(1));
}

#[test]
fn stated_zones_fail_together_and_share_their_regions_round_trips() {
    let zones = "[regions.a]\nzone_of = \"paris\"\n[regions.b]\nzone_of = \"eu-west-3\"\n";
    let text = file(&["a", "b", "frankfurt"], &format!("survive = \"region\"\nlead = [\"paris\"]\n{zones}"));
    assert_eq!(codes(&text), ["warning C100"]);

    let prediction = predict_orders(&text);
    assert_eq!(prediction.regions_needed, ["eu-west-3"]);
    assert!(prediction.leader_preferred);
    assert_eq!(prediction.latencies[0].usual, Duration::from_millis(1));

    let system = System::from_toml(&text).unwrap();
    assert_eq!(System::from_toml(&system.to_toml()), Ok(system));
}

#[test]
fn rules_do_not_extend_to_zones() {
    let by_region = file(&IRELAND, "regions = [\"eu-west-1\"]");
    assert_eq!(codes(&by_region), ["error C093"]);
    assert!(findings_text(&by_region).contains(r#"add these zones to it: "eu-west-1a", "eu-west-1b", "eu-west-1c""#));

    let by_jurisdiction = file(&IRELAND, "jurisdiction = \"eu\"");
    assert_eq!(codes(&by_jurisdiction), ["error C093"]);
    let findings = findings_text(&by_jurisdiction);
    let (_, tables) = findings.split_once("states their jurisdiction:").unwrap();
    assert_eq!(codes(&format!("{by_jurisdiction}{tables}")), [""; 0], "{findings}");
}

#[test]
fn region_in_voters_stands_for_a_node_in_one_of_its_zones() {
    let labels = ["eu-west-1a", "eu-west-1a", "eu-west-1b", "eu-west-1c", "eu-west-3a"];
    let with_voters = |voters: &str| file(&labels, "").replace("node_list = true", &format!("node_list = true\nvoters = [{voters}]"));
    let voters_of = |voters: &str| {
        let latencies = System::from_toml(&with_voters(voters)).unwrap().predict().latencies;
        Vec::from_iter(latencies.into_iter().map(|latency| latency.member))
    };

    assert_eq!(voters_of("'ireland', 'ireland', 'paris'"), ["n1", "n3", "n5"]);
    assert_eq!(voters_of("'ireland', 'eu-west-1a', 'n3'"), ["n1", "n3", "n4"]);
    assert!(codes(&with_voters("'ireland', 'paris', 'paris'")).contains(&"error C093".to_owned()));
}

#[test]
fn corrected_catalog_neither_widens_nor_breaks_a_rule() {
    assert_eq!(codes(&file(&["me-west-1"; 3], "jurisdiction = \"il\"")), ["warning C019"]);
    assert_eq!(codes(&file(&["me-west-1"; 3], "jurisdiction = \"sa\"")), ["error C093"]);
    assert_eq!(codes(&file(&["sa-west-1"; 3], "jurisdiction = \"cl\"")), ["error C093"]);
    assert_eq!(codes(&file(&["me-west-1"; 3], "jurisdiction = \"sa\"\n[regions.me-west-1]\njurisdiction = \"sa\"")), [""; 0]);
}

#[test]
fn refusal_in_two_regions_leads_to_either_region() {
    for labels in [&JAPAN_AND_SEOUL[..], &["tokyo", "osaka", "seoul"]] {
        let findings = findings_text(&file(labels, "jurisdiction = \"JP\"\nsurvive = \"region\""));
        assert!(findings.contains("`survive = \"either-region\"`") && findings.contains("third site"), "{findings}");
    }
}

#[test]
fn either_region_survives_both_and_crosses_between_them() {
    let text = file(&JAPAN_AND_SEOUL, "jurisdiction = \"JP\"\nsurvive = \"either-region\"\nlead = [\"osaka\"]");
    assert_eq!(codes(&text), [""; 0]);

    let system = System::from_toml(&text).unwrap();
    assert_eq!(system.predict().namespaces_needing, []);
    let prediction = predict_orders(&text);
    assert_eq!(prediction.voters, 4);
    assert_eq!(prediction.regions_survived, ["osaka", "tokyo"]);
    assert_eq!(prediction.leader.as_deref(), Some("n3"));
    let crossing = concur::RoundTrips::new(&[]).between("tokyo", "osaka").unwrap().time;
    assert_eq!(prediction.latencies[2].usual, crossing);
}

#[test]
fn either_region_refuses_what_a_tie_break_cannot_serve() {
    let either = |labels: &[&str], keys: &str| codes(&file(labels, &format!("survive = \"either-region\"\n{keys}")));
    assert_eq!(either(&JAPAN_AND_SEOUL[..4], ""), ["error C103"]);
    assert_eq!(either(&["ap-northeast-1a", "ap-northeast-1c", "osaka", "osaka", "ap-northeast-1d"], ""), ["error C103"]);
    assert_eq!(either(&JAPAN_AND_SEOUL[1..], ""), ["error C093"]);
    for keys in ["replicas = 3", "decision_making = \"epaxos\"", "quorums = { prepare = 3, accept = 2 }"] {
        assert!(either(&JAPAN_AND_SEOUL, keys).contains(&"error C102".into()), "{keys}");
    }
    assert_eq!(either(&JAPAN_AND_SEOUL, "members = [\"n1\", \"n2\", \"n3\", \"n4\"]"), ["error C092"]);
    assert_eq!(either(&JAPAN_AND_SEOUL, "[etcd]\nnamespace = \"orders\""), ["error C091"]);

    let text = file(&JAPAN_AND_SEOUL, "survive = \"either-region\"");
    assert_eq!(codes(&text.replace("node_list = true", "node_list = true\nvoters = [\"n1\", \"n2\", \"n5\"]")), ["error C103"]);
    assert_eq!(codes(&text.replace("name = \"n1\"", "name = \"n1\"\nweight = 2")), ["error C091"]);

    let route = "[[keyspace]]\nname = \"carts\"\n[[keyspace.route]]\nprefix = \"jp/\"\nshards = 2\nsurvive = \"either-region\"";
    assert_eq!(codes(&file(&JAPAN_AND_SEOUL, route)), [""; 0]);
    assert_eq!(codes(&file(&JAPAN_AND_SEOUL[..4], route)), ["error C103"]);
}

#[test]
fn predicted_voters_are_near_their_lead() {
    let text = file(&["virginia", "ohio", "oregon", "frankfurt", "ireland", "paris"], "survive = \"region\"\nlead = [\"paris\"]");
    let prediction = predict_orders(&text);
    assert_eq!(prediction.leader.as_deref(), Some("n6"));
    let at_leader = prediction.latencies.iter().find(|latency| latency.member == "n6").unwrap();
    assert!(at_leader.usual < Duration::from_millis(25), "{at_leader:?}");
}

#[tokio::test]
async fn cluster_is_not_founded_on_a_jurisdiction_that_is_guessed_from_a_part_of_a_name() {
    let mut system = System::in_regions(["frankfurt", "paris", "eu-west-1 (Slough)"]);
    let mut patients = concur::Namespace::new("patients");
    patients.jurisdiction = "eu".into();
    system.namespaces.push(patients);

    assert!(system.validate().is_ok(), "a cluster that has data must still start");
    let error = system.concur().await.err().unwrap().to_string();
    assert!(error.contains("error[C019]") && error.contains("`slough` is ignored"), "{error}");
}
