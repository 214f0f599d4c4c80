//! End-to-end tests of `concur lab` and `concur viz`.

use concur_testkit::TempDir;
use std::path::Path;
use std::process::Output;

/// Small, to keep the tests fast. The search itself is tested in `concur-lab`.
const SCENARIO: &str = "
[clients]
virginia = 2
ireland = 1

[candidates]
replicas = 3
strategies = [\"raft\", \"multipaxos\"]

[workload]
clients = 3
";

fn concur(dir: &Path, args: &[&str]) -> Output {
    crate::concur().args(args).current_dir(dir).output().expect("the concur binary starts")
}

fn code_and_output(output: &Output) -> (Option<i32>, String) {
    let text = [&output.stdout[..], &output.stderr[..]].concat();
    (output.status.code(), String::from_utf8_lossy(&text).into_owned())
}

fn write_scenario(name: &str, text: &str) -> TempDir {
    let dir = TempDir::new(name);
    std::fs::write(dir.join("shop.toml"), text).expect("the scenario is written");
    dir
}

#[test]
fn clients_and_needs_are_read_like_a_file() {
    let dir = write_scenario("flags", SCENARIO);
    for (args, expected_code, fragment) in [
        (&["lab", "--clients", "New York=3, Nairobbi"][..], 3, "`Nairobbi` and `New York`"),
        (&["lab", "--clients", "Europe"], 3, "such as Germany"),
        (&["lab", "--clients", "Lagos=many"], 3, "a number of clients"),
        (&["lab", "--clients", "Tokyo=1,Tokyo=2"], 3, "twice"),
        (&["lab", "--clients", "Lagos", "--needs", "see-own-edit"], 3, "did you mean `see-own-edits`"),
        (&["lab", "shop.toml", "--clients", "Lagos"], 64, "--clients"),
    ] {
        let (code, text) = code_and_output(&concur(&dir, args));
        assert!(code == Some(expected_code) && text.contains(fragment), "{text}");
    }
}

#[test]
fn lab_output_is_valid_and_deterministic() {
    let dir = write_scenario("found", SCENARIO);
    let (code, text) = code_and_output(&concur(&dir, &["lab", "shop.toml", "--seeds", "1"]));
    assert_eq!(code, Some(0), "{text}");
    assert!(text.starts_with("NAMESPACE") && text.contains("a month.") && text.contains("concur serve --config lab/system.toml"), "{text}");
    assert_eq!(text.matches("cargo run --release").count(), usize::from(env!("BUILD_OPT_LEVEL") == "0"), "{text}");
    assert!(text.contains("Deploy it: concur init lab/cluster.toml --out prod --hosts virginia=HOST1,"), "{text}");
    for file in ["lab/system.toml", "lab/cluster.toml"] {
        let (code, text) = code_and_output(&concur(&dir, &["config", "validate", file]));
        assert_eq!(code, Some(0), "{text}");
    }
    let report = std::fs::read_to_string(dir.join("lab/report.html")).expect("the report exists");
    assert!(report.starts_with("<!") && report.len() < 1 << 20);
    let first_results = std::fs::read(dir.join("lab/results.csv")).expect("the results exist");
    let (code, json) =
        code_and_output(&concur(&dir, &["lab", "shop.toml", "--seeds", "1", "--out", "again", "--threads", "1", "-o", "json"]));
    assert!(code == Some(0) && json.contains("\"param_strategy\""), "{json}");
    assert_eq!(
        std::fs::read(dir.join("again/results.csv")).expect("the results exist"),
        first_results,
        "results do not depend on the thread count"
    );
}

#[test]
fn node_list_without_members_is_deployed_with_init() {
    let scenario = "system = { node_list = true }\nclients = { ohio = 1 }\nworkload = { clients = 2 }\n\
                    candidates = { replicas = 3, strategies = 'raft', regions = ['ohio'] }";
    let (code, text) = code_and_output(&concur(&write_scenario("undeployed", scenario), &["lab", "shop.toml", "--seeds", "1"]));
    assert_eq!(code, Some(0), "{text}");
    assert!(text.contains("Deploy it: concur init lab/cluster.toml") && !text.contains("concur apply"), "{text}");
}

#[test]
fn second_run_on_a_file_with_shards_changes_nothing() {
    let scenario = "clients = { ohio = 1 }\nworkload = { rate = 4500, value_bytes = '16 KiB' }\n\
                    candidates = { replicas = 3, strategies = 'raft', regions = ['ohio'] }";
    let dir = write_scenario("unchanged", scenario);
    let (_, first) = code_and_output(&concur(&dir, &["lab", "shop.toml", "--seeds", "1"]));
    assert!(first.contains("Try it without its shards: concur serve"), "{first}");

    let (_, second) = code_and_output(&concur(&dir, &["lab", "lab/cluster.toml", "--seeds", "1", "--out", "again"]));
    assert!(second.contains("needs no change") && !second.contains("the file's members"), "{second}");
}

#[test]
fn verdict_has_a_row_for_every_namespace_and_wide_output_has_the_rest() {
    let namespace = |name: &str| format!("[[namespace]]\nname = '{name}'\nworkload = {{ reads = 0.5, needs = ['see-own-edits'] }}\n");
    let namespaces = String::from_iter(["customers", "orders", "sessions", "stock"].map(namespace));
    let scenario =
        "clients = { ohio = 1 }\nworkload = { clients = 2 }\ncandidates = { replicas = 3, strategies = 'raft', regions = ['ohio'] }";
    let dir = write_scenario("screen", &format!("{scenario}\n{namespaces}"));
    let screen = String::from_utf8(concur(&dir, &["lab", "shop.toml", "--seeds", "1"]).stdout).unwrap();
    assert!(screen.lines().count() <= 36, "{screen}");
    assert!(screen.lines().all(|line| line.chars().count() <= 100), "{screen}");
    for name in ["default", "customers", "orders", "sessions", "stock"] {
        assert!(screen.lines().any(|line| line.starts_with(name) && line.contains("ohio ×3")), "{name}: {screen}");
    }
    for fragment in ["Why", "Warning: Losing ohio", "read-your-writes", "availability zones", "Run it: "] {
        assert_eq!(screen.matches(fragment).count(), 1, "{fragment}: {screen}");
    }
    assert!(!screen.contains('…'), "{screen}");

    std::fs::write(dir.join("shop.toml"), scenario).unwrap();
    let (_, wide) = code_and_output(&concur(&dir, &["lab", "shop.toml", "--seeds", "1", "-o", "wide"]));
    assert!(wide.starts_with("NAMESPACE") && wide.contains("CHEAPEST"), "{wide}");
    assert!(wide.contains("election timeout") && wide.contains("$ concur apply lab/cluster.toml"), "{wide}");
}

#[test]
fn init_takes_the_verdicts_last_line() {
    let either_region = "clients = { Japan = 1 }\nnamespace = [{ name = 'orders', jurisdiction = 'JP' }]";
    let renamed_region = "clients = { 'San Francisco' = 1, oregon = 1 }";
    for scenario in [either_region, renamed_region] {
        let text = format!("{scenario}\nworkload = {{ clients = 2 }}\ncandidates = {{ replicas = 3, strategies = 'raft' }}");
        let dir = write_scenario("init", &text);
        let (_, verdict) = code_and_output(&concur(&dir, &["lab", "shop.toml", "--seeds", "1"]));
        assert!(!verdict.contains("us-west-1"), "{verdict}");

        let command = verdict.lines().find_map(|line| line.strip_prefix("Deploy it: concur ")).expect(&verdict).replace("HOST", "192.0.2.");
        let (code, text) = code_and_output(&concur(&dir, &Vec::from_iter(command.split(' '))));
        assert_eq!(code, Some(0), "{command}: {text}");
    }
}

#[test]
fn lab_keeps_defaults_that_the_file_states() {
    let search = "[clients]\nvirginia = 1\n[candidates]\nregions = ['virginia', 'ohio', 'ireland']\nreplicas = 5\n";
    let cases = [
        ("strategies = 'paxos'\n[[failure]]\nlose = 'ireland'\n", ",2 4,", "[quorums]\nby = 'majority'\n"),
        (
            "strategies = 'epaxos'\nobjective = 'cost'\n[workload]\nrate = 20\nvalue_bytes = 100000\n",
            ",thrifty,",
            "[network]\nvolume = 'broadcast'\n",
        ),
    ];
    for (scenario, departure, stated_default) in cases {
        let has_departure = |settings: &str| {
            let dir = write_scenario("stated", &format!("{search}{scenario}{settings}"));
            let (code, text) = code_and_output(&concur(&dir, &["lab", "shop.toml", "--seeds", "1"]));
            assert_eq!(code, Some(0), "{text}");
            std::fs::read_to_string(dir.join("lab/results.csv")).expect("the results exist").contains(departure)
        };
        assert_eq!([has_departure(""), has_departure(stated_default)], [true, false], "{departure}");
    }
}

#[test]
fn lab_prints_example_and_reports_invalid_input() {
    let dir = write_scenario("wrong", "[clients]\nvirginia = 1\nnowhere = 1\n");
    let (code, example) = code_and_output(&concur(&dir, &["lab", "--example"]));
    assert!(code == Some(0) && example.contains("[clients]"), "{example}");
    let (code, text) = code_and_output(&concur(&dir, &["lab", "shop.toml"]));
    assert!(code == Some(3) && text.contains("nowhere") && text.contains("C081"), "{code:?} {text}");
    let (code, text) = code_and_output(&concur(&dir, &["lab", "missing.toml"]));
    assert!(code.is_some_and(|code| code > 0) && text.contains("missing.toml"), "{text}");
}

#[test]
fn crowded_screen_names_the_replaced_member_and_the_unmet_constraint() {
    let scenario = r#"
        clients = { virginia = 1 }
        workload = { clients = 2, api = "etcd" }
        candidates = { strategies = ["raft"], replicas = [3], regions = ["virginia", "ohio", "montreal"], survive = "region" }
        baseline = { regions = ["virginia", "virginia", "ohio"] }
        namespace = [{ name = "carts" }, { name = "orders" }, { name = "users" }]
        members = [
            { name = "a", region = "virginia", peer = "127.0.0.1:12380" },
            { name = "b", region = "virginia", peer = "127.0.0.1:22380" },
            { name = "c", region = "ohio", peer = "127.0.0.1:32380" },
        ]
    "#;
    let dir = write_scenario("crowded", scenario);
    let (code, text) = code_and_output(&concur(&dir, &["lab", "shop.toml", "--seeds", "1"]));
    let text = Vec::from_iter(text.split_whitespace()).join(" ");

    assert_eq!(code, Some(0), "{text}");
    assert!(text.contains("Warning: Compared with the file's members, this removes `b`"), "{text}");
    assert!(text.contains("the loss of virginia"), "{text}");
}
