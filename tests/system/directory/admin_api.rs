//! Runs the commands of the manual's page on the administration API, and compares their responses with the page's.

use super::Fleet;
use concur_testkit::http;
use serde_json::Value;

#[test]
fn requests_of_the_manual_get_its_responses() {
    let mut fleet = Fleet::start("admin-api", 5, [1, 2, 3]);
    let mut page = std::fs::read_to_string(crate::repository_path("docs/reference/admin-api.md")).unwrap();
    for i in 1..=4 {
        page = page.replace(&format!("10.0.0.{i}:2379"), fleet.cluster.client_address(i));
        page = page.replace(&format!("10.0.0.{i}:2380"), fleet.cluster.peer_address(i));
    }
    assert!(!page.contains("//10."), "the page names a machine that the test does not have");
    let commands = page.lines().zip(page.lines().skip(1)).filter_map(|(line, next)| Some((line.strip_prefix("$ ")?, next)));
    for (command, expected) in commands {
        let Some(arguments) = command.strip_prefix("curl http://") else {
            fleet.start_commands.insert(4, command.into());
            fleet.start_node(4);
            continue;
        };
        let url = arguments.split(' ').next().unwrap();
        let (address, path) = url.split_at(url.find('/').unwrap());
        let quoted = |flag: &str| Some(arguments.split_once(&format!(" {flag} '"))?.1.split_once('\'')?.0);
        let header = quoted("-H").map(|header| format!("{header}\r\n")).unwrap_or_default();
        let response = http::post_with_headers(address, path, &header, quoted("-d").unwrap());
        let actual = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
        assert!(contains(&actual, &serde_json::from_str(expected).unwrap()), "{command}\n{response}\n{}", fleet.cluster.log_tails());
    }
    assert!(fleet.run("node list").contains("frankfurt") && !fleet.run("namespace list").contains("orders"));
}

/// Whether a response equals a shortened one, except for the omitted fields.
fn contains(actual: &Value, shortened: &Value) -> bool {
    match (actual, shortened) {
        (_, Value::Object(fields)) => fields.iter().all(|(name, field)| contains(&actual[name], field)),
        (Value::Array(actual), Value::Array(items)) => actual.len() == items.len() && actual.iter().zip(items).all(|(a, b)| contains(a, b)),
        _ => actual == shortened,
    }
}
