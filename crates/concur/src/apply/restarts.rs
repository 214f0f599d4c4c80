//! Finds the nodes that must restart, because they report other [settings](System::node_settings) than a system has.

use super::Observed;
use crate::System;
use crate::system::node_settings::{MEMBERS_KEY, overridden_keys};
use concur_directory::NodeState;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// A node that has other settings than a system, until it restarts with it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Restart {
    /// The node's name.
    pub node: String,
    /// The settings that differ.
    pub settings: Vec<SettingChange>,
}

/// A setting that a restart changes. The values have TOML's syntax, and are `None` if the key is not set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SettingChange {
    /// The key, such as `timeouts.election`.
    pub key: String,
    /// The node's present value.
    pub from: Option<String>,
    /// The system's value.
    pub to: Option<String>,
    /// Whether a flag or a variable of the node overrides the key, so that a restart alone does not change it.
    pub is_overridden: bool,
}

pub(super) fn find_restarts(system: &System, observed: &Observed) -> Vec<Restart> {
    let desired = system.node_settings();
    let mut restarts = Vec::new();
    for node in &observed.view.nodes {
        let Some(reported) = observed.settings_of(&node.name) else { continue };
        let settings = setting_changes(system, &desired, reported);
        if !settings.is_empty() {
            restarts.push(Restart { node: node.name.clone(), settings });
        }
    }
    restarts
}

pub(super) fn uncompared_nodes(observed: &Observed) -> Vec<String> {
    let nodes = observed.view.nodes.iter().filter(|node| node.state != NodeState::Leaving);
    nodes.filter(|node| observed.settings_of(&node.name).is_none()).map(|node| node.name.clone()).collect()
}

fn setting_changes(system: &System, desired: &BTreeMap<String, String>, reported: &BTreeMap<String, String>) -> Vec<SettingChange> {
    // A reported key counts only if this system could have it. Others belong to a later release or to an unmanaged namespace.
    let mut as_reported = system.clone();
    as_reported.apply_node_settings(reported);
    let known = as_reported.node_settings();

    // A file without members leaves the list to the nodes' flags.
    let reported_keys = reported.keys().filter(|key| known.contains_key(*key) && *key != MEMBERS_KEY);
    let keys: BTreeSet<&String> = desired.keys().chain(reported_keys).collect();

    let overridden_keys = overridden_keys(reported);
    let defaults = System::default().node_settings();

    let mut changes = Vec::new();
    for key in keys {
        let from = reported.get(key).cloned();
        let to = desired.get(key).cloned();
        let is_overridden = overridden_keys.contains(key);
        let is_left_to_flag = is_overridden && to.as_ref() == defaults.get(key);
        if from != to && !is_left_to_flag {
            changes.push(SettingChange { key: key.clone(), from, to, is_overridden });
        }
    }
    changes
}
