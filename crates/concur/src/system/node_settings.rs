//! *Node settings* are the keys that only a restart changes. Each node reports its own, so that they can be compared with a file.

use crate::file::schema::{self, Field, Table, Value};
use crate::file::toml_writer::format_value;
use crate::{Member, Network, System};
use std::collections::BTreeMap;

/// The key of the list of nodes.
pub(crate) const MEMBERS_KEY: &str = "members";

/// The key under which a node reports the settings that its flags override.
pub(crate) const OVERRIDES_KEY: &str = "overrides";

/// The tables whose keys are all node settings.
const NODE_TABLES: [&str; 3] = ["network", "timeouts", "limits"];

/// The other node settings. Paths of files differ from node to node, and the token may be secret.
const NODE_KEYS: &[&str] = &[
    "system.execution",
    "system.peer_management",
    "security.insecure",
    "security.cipher_suites",
    "security.tls_version_min",
    "security.tls_version_max",
    "security.self_signed_years",
    "security.client.client_cert_auth",
    "security.client.auto",
    "security.client.allowed_names",
    "security.client.allowed_hosts",
    "security.peer.client_cert_auth",
    "security.peer.auto",
    "security.peer.allowed_names",
    "security.peer.allowed_hosts",
];

impl System {
    /// Returns the keys that only a restart changes, with their values in TOML syntax. Secrets and paths are left out.
    ///
    /// Two systems that configure a node alike give the same result:
    ///
    /// - Defaults are included. A key without a value, such as an unset `security.tls_version_min`, is absent.
    /// - `namespace.NAME.volume` and `namespace.NAME.execution` are present only if they differ from the system's.
    /// - A certificate, CA or revocation list, such as `security.peer.cert_file`, is present with the value `"set"` if it has a path.
    /// - `members` is present only for a node list that has members. It is a sorted list of `name=host:port`, in lower case.
    ///
    /// ```
    /// let settings = concur::System::default().node_settings();
    /// assert_eq!(settings["network.volume"], "\"broadcast\"");
    /// ```
    pub fn node_settings(&self) -> BTreeMap<String, String> {
        let mut settings = BTreeMap::new();
        for (table_path, table) in schema::TABLES.iter().flat_map(Table::flatten) {
            for key in table.keys {
                let path = format!("{table_path}.{}", key.name);
                if let Some(value) = (key.get)(self).filter(|_| is_node_setting(&path)) {
                    settings.insert(path, format_value(&value));
                }
            }
        }

        for (side, tls) in [("client", &self.security.client), ("peer", &self.security.peer)] {
            for (key, path) in [("cert_file", &tls.cert_file), ("trusted_ca_file", &tls.trusted_ca_file), ("crl_file", &tls.crl_file)] {
                if !path.as_os_str().is_empty() {
                    settings.insert(format!("security.{side}.{key}"), "\"set\"".into());
                }
            }
        }

        let default = self.default_group();
        for namespace in &self.namespaces {
            let volume = namespace.volume.filter(|volume| *volume != default.volume);
            let execution = namespace.execution.filter(|execution| *execution != default.execution);
            for (key, value) in [("volume", volume.to_value()), ("execution", execution.to_value())] {
                if let Some(value) = value {
                    settings.insert(format!("namespace.{}.{key}", namespace.name), format_value(&value));
                }
            }
        }

        if self.node_list && !self.members.is_empty() {
            let members = self.addressed_members();
            settings.insert(MEMBERS_KEY.into(), format_node_list(members.iter().map(|member| (&member.name, &member.peer))));
        }
        settings
    }

    /// Sets the keys that [`node_settings`](Self::node_settings) returned. Unknown keys, unreadable values and the keys of namespaces that
    /// this system lacks are ignored, because a node may run another release. `members` applies only to a node list without members.
    pub(crate) fn apply_node_settings(&mut self, settings: &BTreeMap<String, String>) {
        for (path, value) in settings {
            if is_node_setting(path) {
                let _ = self.set(path, value);
            } else if let Some((name, key)) = path.strip_prefix("namespace.").and_then(|rest| rest.rsplit_once('.')) {
                self.apply_namespace_setting(name, key, value);
            } else if path == MEMBERS_KEY && self.has_unknown_nodes() {
                self.members = parse_node_list(value);
                if !self.members.is_empty() {
                    self.quorum_size = self.members.len();
                }
            }
        }
    }

    fn apply_namespace_setting(&mut self, name: &str, key: &str, value: &str) {
        let Some(namespace) = self.namespaces.iter_mut().find(|namespace| namespace.name == name) else { return };

        // The system's keys of the same names have the same syntax.
        let mut parsed = Self::default();
        if key == "execution" && parsed.set("system.execution", value).is_ok() {
            namespace.execution = Some(parsed.execution);
        } else if key == "volume"
            && parsed.set("network.volume", value).is_ok()
            && let Network::Stream { volume, .. } = parsed.network
        {
            namespace.volume = Some(volume);
        }
    }
}

fn is_node_setting(path: &str) -> bool {
    NODE_KEYS.contains(&path) || path.split_once('.').is_some_and(|(table, _)| NODE_TABLES.contains(&table))
}

/// The value of [`OVERRIDES_KEY`].
#[cfg(feature = "serve")]
pub(crate) fn format_overrides(keys: &[String]) -> String {
    format_value(&Value::Texts(keys.to_vec()))
}

/// The settings that a node's flags override, according to its report.
pub(crate) fn overridden_keys(reported: &BTreeMap<String, String>) -> Vec<String> {
    reported.get(OVERRIDES_KEY).map(|text| parse_texts(text)).unwrap_or_default()
}

/// Formats names and peer addresses. It omits the scheme, which may follow from a node's flags.
pub(crate) fn format_node_list<'a>(nodes: impl Iterator<Item = (&'a String, &'a String)>) -> String {
    let format_entry = |(name, peer): (&String, &String)| {
        let entry = format!("{name}={}", concur_tls::host_port(peer)).to_ascii_lowercase();
        entry.replace("=localhost:", "=127.0.0.1:")
    };
    let mut entries: Vec<String> = nodes.map(format_entry).collect();
    entries.sort_unstable();
    format_value(&Value::Texts(entries))
}

fn parse_node_list(text: &str) -> Vec<Member> {
    let entries = parse_texts(text);
    entries.iter().filter_map(|entry| entry.split_once('=')).map(|(name, peer)| Member::new(name, peer, "")).collect()
}

fn parse_texts(text: &str) -> Vec<String> {
    let Ok(value) = toml::de::DeValue::parse(text) else { return Vec::new() };
    let Some(entries) = value.get_ref().as_array() else { return Vec::new() };
    entries.iter().filter_map(|entry| entry.get_ref().as_str()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Namespace;

    const FILE: &str = r#"
        system = { node_list = true, execution = "everywhere", cluster_token = "secret", data_dir = "/secret" }
        network = { protocol = "grpc" }
        timeouts = { election = "3 s" }
        limits = { quota_bytes = "1 GiB" }
        security = { insecure = true, tls_version_min = "TLS1.3", client = { trusted_ca_file = "/secret" } }
        members = [{ peer = "DB2.test" }, { peer = "db1.test:7000" }, { name = "local", peer = "http://localhost/" }]
        namespace = [{ name = "a.b", volume = "thrifty", execution = "on-commit" }, { name = "c", execution = "everywhere" }]
    "#;

    #[test]
    fn settings_are_normalised_and_have_no_secrets() {
        let settings = System::from_toml(FILE).unwrap().node_settings();
        assert_eq!(settings["members"], r#"["db1=db1.test:7000", "db2=db2.test:2380", "local=127.0.0.1:2380"]"#);
        assert_eq!(settings["timeouts.election"], "\"3000 ms\"");
        assert_eq!(settings["namespace.a.b.volume"], "\"thrifty\"");
        assert!(!settings.contains_key("namespace.c.execution"));
        assert!(settings.values().all(|value| !value.contains("secret")), "{settings:?}");
    }

    #[test]
    fn applied_settings_are_reported_again_and_others_are_ignored() {
        let mut settings = System::from_toml(FILE).unwrap().node_settings();
        let mut reported = settings.clone();
        reported.insert("limits.of_a_later_release".into(), "1".into());
        reported.insert("system.data_dir".into(), "\"/elsewhere\"".into());

        let mut system = System { node_list: true, namespaces: vec![Namespace::new("a.b")], ..System::default() };
        system.apply_node_settings(&reported);
        assert_eq!(settings.remove("security.client.trusted_ca_file").as_deref(), Some("\"set\""), "a path cannot be applied");
        assert_eq!(system.node_settings(), settings);
        assert_eq!(system.data_dir, System::default().data_dir);
    }

    #[test]
    fn every_listed_key_is_in_the_schema() {
        let tables = schema::TABLES.iter().flat_map(Table::flatten);
        let paths: Vec<String> =
            tables.flat_map(|(path, table)| table.keys.iter().map(move |key| format!("{path}.{}", key.name))).collect();
        for key in NODE_KEYS {
            assert!(paths.iter().any(|path| path == key), "{key}");
        }
    }
}
