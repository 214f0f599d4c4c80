//! Lists the effective value of every key of a system.

use crate::schema::{self, Key, Table, Value};
use crate::{Namespace, System};

/// One key of a configuration file, with its effective value.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Setting {
    /// The key's path, such as `limits.quota_bytes` or `members[2].weight`. [`Document::place`](crate::Document::place) accepts it.
    pub path: String,
    /// The value, formatted for display.
    pub value: String,
    /// A one-line description of the key.
    pub description: &'static str,
}

impl System {
    /// Returns every key that has a value, including defaults.
    pub fn settings(&self) -> Vec<Setting> {
        let mut settings = Vec::new();
        for (path, table) in schema::TABLES.iter().flat_map(Table::flatten) {
            settings.extend(list_settings(&path, table.keys, self));
        }
        for (name, region) in &self.regions {
            settings.extend(list_settings(&format!("regions.{name}"), schema::REGION, region));
        }
        for (i, link) in self.links.iter().enumerate() {
            settings.extend(list_settings(&format!("link[{i}]"), schema::LINK, link));
        }
        for (i, member) in self.members.iter().enumerate() {
            settings.extend(list_settings(&format!("members[{i}]"), schema::MEMBER, member));
        }
        for (i, namespace) in self.namespaces.iter().enumerate() {
            let group = self.namespace_group(namespace);
            let (decision_making, volume, execution) = (Some(group.strategy), Some(group.volume), Some(group.execution));
            let effective_namespace = Namespace { decision_making, volume, execution, ..namespace.clone() };
            settings.extend(list_settings(&format!("namespace[{i}]"), schema::NAMESPACE, &effective_namespace));
            settings.extend(list_settings(&format!("namespace[{i}].quorums"), schema::QUORUMS_TABLE.keys, &self.quorum_view(namespace)));
        }
        settings
    }
}

fn list_settings<T>(table: &str, keys: &[Key<T>], owner: &T) -> Vec<Setting> {
    let mut keys: Vec<_> = keys.iter().collect();
    keys.sort_by_key(|key| !key.is_listed_first);
    let setting = |key: &Key<T>| {
        Some(Setting { path: format!("{table}.{}", key.name), value: format_value(&(key.get)(owner)?), description: key.description })
    };
    keys.into_iter().filter_map(setting).collect()
}

fn format_value(value: &Value) -> String {
    match value {
        Value::Boolean(flag) => flag.to_string(),
        Value::Integer(number) => number.to_string(),
        Value::Duration(duration) => format!("\"{duration:?}\""),
        Value::Text(text) => format!("\"{text}\""),
        Value::Texts(texts) => format!("{texts:?}"),
    }
}
