//! Tests of exported systems.

use super::{MEMBERS, SHOP, cluster, edit, system};
use crate::apply::{Observed, Subject, plan};
use crate::{Member, System};
use concur_base::Rng;
use concur_directory::{NamespaceView, Placement, RegionRule};

const SEEDS: u64 = 18;
const REGIONS: [&str; 6] = ["frankfurt", "paris", "ireland", "virginia", "basement", "ohio"];

/// Checks that the exported file reads back, and that the cluster matches it.
fn assert_round_trip(observed: &Observed, context: &str) -> System {
    let exported = observed.to_system();
    let text = exported.to_toml();
    assert_eq!(System::from_toml(&text).as_ref(), Ok(&exported), "{context}\n{text}");

    let plan = plan(&exported, observed).unwrap_or_else(|error| panic!("{error}\n{context}\n{text}"));
    assert!(!plan.has_differences(false), "{plan}\n{context}\n{text}");
    exported
}

fn namespace_mut<'o>(observed: &'o mut Observed, name: &str) -> &'o mut NamespaceView {
    observed.view.namespaces.iter_mut().find(|namespace| namespace.name == name).unwrap()
}

/// Appends one of the choices as a line.
fn add_line(text: &mut String, rng: &mut Rng, choices: &[&str]) {
    text.push_str(choices[rng.below(choices.len() as u64) as usize]);
    text.push('\n');
}

fn add_settings(text: &mut String, rng: &mut Rng) {
    add_line(text, rng, &["", "", "lead = \"paris\"", "lead = [\"n3\", \"frankfurt\"]"]);
    add_line(text, rng, &["", "", "reads = \"eventual\"", "reads = \"bounded=2s\""]);
    add_line(text, rng, &["", "share = 7"]);
}

fn add_placement(text: &mut String, rng: &mut Rng) {
    let rules = ["regions = [\"ireland\", \"frankfurt\", \"paris\"]", "jurisdiction = \"EU\""];
    add_line(text, rng, &["", "replicas = 5", "replicas = 1", "survive = \"region\"", rules[0], rules[1]]);
    add_line(text, rng, &["", "", "move_interval = \"30 s\"", "move_interval = \"0 s\""]);
}

fn random_file(rng: &mut Rng, is_list: bool) -> String {
    let protocols = ["", "decision_making = \"multipaxos\"", "decision_making = \"epaxos\""];
    let mut text = format!("[system]\nnode_list = {is_list}\n");
    add_line(&mut text, rng, &protocols);
    add_settings(&mut text, rng);
    if is_list {
        add_line(&mut text, rng, &["", "voters = [\"n1\", \"paris\", \"virginia\"]"]);
        add_line(&mut text, rng, &["", "txn_scope = \"shop\""]);
    } else {
        add_line(&mut text, rng, &["observers = [\"n6\"]", "observers = [\"n4\", \"n5\", \"n6\"]"]);
    }
    add_line(&mut text, rng, &["", "[limits]\nquota_bytes = \"8 GiB\"", "[timeouts]\nelection = \"3 s\""]);
    add_line(&mut text, rng, &["[regions.basement]", "[regions.basement]\njurisdictions = [\"ch\", \"efta\"]"]);
    add_line(&mut text, rng, &["", "[regions.ohio]\njurisdiction = \"itar\"", "[regions.tokyo]"]);
    for (index, region) in REGIONS.iter().enumerate() {
        text += &format!("[[members]]\nname = \"n{}\"\nregion = \"{region}\"\npeer = \"127.0.0.1:{}\"\n", index + 1, 2380 + 2 * index);
    }

    for index in 0..rng.below(4) {
        text += &format!("[[namespace]]\nname = \"s{index}\"\n");
        add_settings(&mut text, rng);
        let etcd_port = format!("etcd_port = {}", 4000 + index);
        let tree = format!("kind = \"tree\"\nzookeeper_port = {}", 5000 + index);
        let scope = if is_list { "txn_scope = \"shop\"" } else { "" };
        add_line(
            &mut text,
            rng,
            &[scope, &etcd_port, &tree, "machine = \"ledger\"", "quota_bytes = \"1 GiB\"", "execution = \"everywhere\""],
        );

        match rng.below(4) {
            0 => text += "members = [\"n1\", \"n2\", \"n3\"]\nobservers = [\"n5\"]\n",
            1 => {
                text += "members = [\"n1\", \"n2\", \"n3\", \"n4\", \"n5\"]\ndecision_making = \"multipaxos\"\n";
                text += "[namespace.quorums]\nprepare = 4\naccept = 2\n";
            }
            _ => {
                add_line(&mut text, rng, &protocols);
                if is_list {
                    add_placement(&mut text, rng);
                }
            }
        }
    }

    if is_list {
        text += "[[keyspace]]\nname = \"carts\"\n";
        for index in 0..rng.below(3) {
            text += &format!("[[keyspace.route]]\nprefix = \"{index}/\"\nshards = {}\n", 1 + rng.below(3));
            add_line(&mut text, rng, &protocols);
            add_settings(&mut text, rng);
            add_placement(&mut text, rng);
        }
    }
    text
}

#[test]
fn export_of_a_random_cluster_reads_back_and_gives_an_empty_plan() {
    for seed in 0..SEEDS {
        let text = random_file(&mut Rng::new(seed), seed % 3 != 0);
        let context = format!("seed {seed}:\n{text}");
        let observed = Observed::of(&system(&text)).unwrap_or_else(|error| panic!("{error}\n{context}"));

        let original_plan = plan(&system(&text), &observed).unwrap();
        assert!(!original_plan.has_differences(true), "{original_plan}\n{context}");

        assert_round_trip(&observed, &context);
        assert_eq!(observed.export_warnings(), Vec::<String>::new(), "{context}");
    }
}

#[test]
fn export_omits_defaults_and_secrets() {
    let text = edit(SHOP, "node_list = true", "node_list = true\ncluster_token = \"secret\"\ndata_dir = \"/srv\"");
    assert_eq!(cluster(&text).to_system().to_toml(), system(SHOP).to_toml());
    assert_eq!(cluster(MEMBERS).to_system().to_toml(), system(MEMBERS).to_toml());
}

#[test]
fn export_keeps_weights_quorums_order_and_the_primary_namespace() {
    let files = [
        edit(MEMBERS, "name = \"a\",", "name = \"a\", weight = 2,"),
        format!("{MEMBERS}[quorums]\nprepare = 3\naccept = 2\n"),
        format!("{MEMBERS}decision_making = \"epaxos\"\norder = \"per-key\"\nlead = \"any\"\n"),
        edit(SHOP, "replicas = 5", "[etcd]\nnamespace = \"orders\""),
    ];
    for text in files {
        assert_eq!(assert_round_trip(&cluster(&text), &text).to_toml(), system(&text).to_toml());
    }
}

#[test]
fn automatic_move_does_not_change_the_export() {
    let mut observed = cluster(&edit(SHOP, "replicas = 5", ""));
    let exported = observed.to_system();

    let orders = namespace_mut(&mut observed, "orders");
    let spare = (1..=5).map(|number| format!("n{number}")).find(|name| !orders.voters.contains(name));
    orders.voters[0] = spare.unwrap();
    orders.voters.sort();

    assert_eq!(assert_round_trip(&observed, "after a move"), exported);
}

#[test]
fn route_that_no_file_describes_is_left_unmanaged() {
    let routes = "[[keyspace.route]]\nprefix = \"a\"\nshards = 2\n[[keyspace.route]]\nprefix = \"b\"\nshards = 1\n";
    let mut observed = cluster(&format!("{SHOP}[[keyspace]]\nname = \"carts\"\n{routes}"));
    observed.view.keyspaces[0].routes[1].prefix = vec![0xff].into();
    let shard = observed.view.keyspaces[0].routes[0].shards[1].clone();
    namespace_mut(&mut observed, &shard).strategy = "epaxos".into();

    let exported = assert_round_trip(&observed, "with odd routes");

    assert!(exported.keyspaces[0].routes.is_empty());
    let warnings = observed.export_warnings();
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[0].ends_with("its shards differ from each other"), "{warnings:?}");
    assert!(warnings[1].ends_with("its prefix is not UTF-8"), "{warnings:?}");
}

#[test]
fn file_of_members_leaves_what_only_a_node_list_can_say() {
    let mut observed = cluster(&format!("{MEMBERS}[[namespace]]\nname = \"planned\"\n"));
    namespace_mut(&mut observed, "planned").spec.placement = Placement::default();
    let logs = namespace_mut(&mut observed, "logs");
    logs.txn_scope = Some("shop".into());
    logs.spec.settings.move_interval_ms = Some(5);
    logs.spec.regions = RegionRule::Regions(["virginia", "ohio", "oregon"].map(String::from).into());

    let mut added_node = observed.view.nodes[0].clone();
    added_node.name = "e".into();
    added_node.peer = "127.0.0.1:2390".into();
    observed.view.nodes.push(added_node);

    let exported = assert_round_trip(&observed, "with a directory");

    assert!(exported.members.iter().all(|Member { name, .. }| name != "e"));
    assert_eq!(plan(&exported, &observed).unwrap().unmanaged, [Subject::Namespace("planned".into())]);
    assert_eq!(observed.export_warnings().len(), 5, "{:?}", observed.export_warnings());
}

#[test]
fn export_warns_of_odd_nodes_and_a_rule_on_the_primary_namespace() {
    let mut observed = cluster(SHOP);
    observed.node_settings.get_mut("n2").unwrap().insert("timeouts.election".into(), "\"2000 ms\"".into());
    let regions = observed.view.regions.iter().map(|region| region.name.clone()).collect();
    namespace_mut(&mut observed, "default").spec.regions = RegionRule::Regions(regions);

    assert_eq!(observed.to_system().timeouts, System::default().timeouts);
    let expected = [
        "the settings of n2 differ from those of n1, n3, n4, n5, which the file has (timeouts.election)",
        "the file cannot state the residency rule of namespace default, so apply leaves that as it is",
    ];
    assert_eq!(observed.export_warnings(), expected);
}
