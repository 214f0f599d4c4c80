//! The output of `concur zookeeper --check`. It holds no passwords or digests.

use super::authentication::super_users;
use super::ensemble::{Address, Server};
use super::node::ServerSpec;
use crate::terminal::output::Table;
use concur::Quorums;
use serde_json::{Map, Value, json};

pub(super) fn to_json(spec: &ServerSpec, notes: &[String]) -> Value {
    let mut fields: Map<String, Value> = fields(spec).into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    let server_json = |(id, server): (&u64, &Server)| {
        let (peer, client) = (server.peer.to_string(), server.client.as_ref().map(Address::to_string));
        json!({ "id": id, "role": role(server), "peer": peer, "client": client, "weight": server.weight, "group": server.group })
    };
    fields.insert("servers".into(), spec.ensemble.servers.iter().map(server_json).collect());
    fields.insert("notes".into(), json!(notes));
    fields.into()
}

pub(super) fn to_text(spec: &ServerSpec) -> String {
    let mut settings = Table::new(&["SETTING", "VALUE"]);
    for (name, value) in fields(spec) {
        settings.add_row([name.replace('_', " "), value_text(&value)]);
    }
    if spec.ensemble.servers.is_empty() {
        return settings.render();
    }
    let mut servers = Table::new(&["SERVER", "ROLE", "PEER", "CLIENT", "WEIGHT", "GROUP"]);
    for (id, server) in &spec.ensemble.servers {
        let (client, group) = (value_text(&json!(server.client.as_ref().map(Address::to_string))), value_text(&json!(server.group)));
        let is_unknown = *id == spec.id && spec.lacks_own_host();
        let peer = format!("{}{}", server.peer, if is_unknown { " (asks the others)" } else { "" });
        servers.add_row([id.to_string(), role(server).into(), peer, client, server.weight.to_string(), group]);
    }
    format!("{}\n{}", settings.render(), servers.render())
}

fn fields(spec: &ServerSpec) -> Vec<(&'static str, Value)> {
    let (options, server, tree) = (spec.to_node().options, &spec.tree.server, &spec.tree.settings);
    let quorums = match spec.ensemble.quorums {
        Quorums::ByRegion => "a majority in a majority of the groups",
        _ if spec.ensemble.voters().any(|(_, server)| server.weight != 1) => "a majority of the weight",
        _ => "a majority",
    };
    let (timeout_min, timeout_max) = server.session_timeout_range_ms();
    vec![
        ("server_id", json!(spec.id)),
        ("data_directory", json!(options.data_dir.map(|directory| directory.display().to_string()))),
        ("has_data", json!(spec.has_data())),
        ("strategy", json!(spec.system.decision_making.0.traits.name)),
        ("quorum", json!(quorums)),
        ("election_timeout_ms", json!(spec.system.timeouts.election.as_millis() as u64)),
        ("client_listeners", json!(spec.tree.listen)),
        ("peer_listeners", json!(options.listen_peer)),
        ("native_listeners", json!(options.listen_client)),
        ("metrics_listeners", json!(options.listen_metrics)),
        ("session_timeout_ms_min", json!(timeout_min)),
        ("session_timeout_ms_max", json!(timeout_max)),
        ("request_bytes_max", json!(server.frame_bytes_max)),
        ("tree_bytes_max", json!(spec.system.limits.quota_bytes)),
        ("connections_max", json!(Some(server.connections_max).filter(|limit| *limit > 0))),
        ("connections_per_address_max", json!(Some(server.connections_per_address_max).filter(|limit| *limit > 0))),
        ("four_letter_words", json!(server.four_letter_words)),
        ("super_users", json!(super_users(server))),
        ("sasl_users", json!(Vec::from_iter(server.sasl_users.0.keys()))),
        ("required_authentication", json!(server.required_auth_schemes)),
        ("requires_client_certificates", json!(spec.system.security.client.client_cert_auth)),
        ("checks_acls", json!(!tree.skips_acl)),
        ("enforces_quotas", json!(tree.enforces_quotas)),
        ("allows_ttl_nodes", json!(tree.allows_ttl_nodes)),
        ("allows_reconfig", json!(server.is_reconfig_enabled)),
        ("container_interval_ms", json!(tree.container_interval_ms)),
    ]
}

fn role(server: &Server) -> &'static str {
    if server.is_observer { "observer" } else { "participant" }
}

fn value_text(value: &Value) -> String {
    match value {
        Value::Bool(flag) => if *flag { "yes" } else { "no" }.into(),
        Value::String(text) => text.clone(),
        Value::Number(number) => number.to_string(),
        Value::Array(items) if !items.is_empty() => items.iter().map(value_text).collect::<Vec<_>>().join(", "),
        _ => "-".into(),
    }
}
