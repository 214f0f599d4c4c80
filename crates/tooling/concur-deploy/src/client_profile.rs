//! Writes a deployment's client profile, and keeps its endpoints in step with the members.

use crate::deployment::{PASSWORD_FILE, read_text};
use crate::{Error, files};
use concur::System;
use std::path::Path;
use toml_edit::{Array, DocumentMut, Value};

/// The text of a new profile, which logs in as root.
pub(crate) fn to_toml(system: &System) -> String {
    let endpoints = Array::from_iter(endpoints(system));
    format!(
        "# A client profile: pass it as --client-profile, or in CONCUR_CLIENT_PROFILE. Relative paths start at this file.\n\
         endpoints = {endpoints}\n\
         ca_file = \"ca.pem\"\n\
         user = \"root\"\n\
         password_file = \"{PASSWORD_FILE}\"\n"
    )
}

/// Applies the difference between two lists of members to a profile. The operator's own endpoints, keys and comments stay. A missing or
/// invalid profile is left alone, because the commands that use it report that.
pub(crate) fn update_endpoints(path: &Path, old_system: &System, new_system: &System) -> Result<(), Error> {
    let old_endpoints = endpoints(old_system);
    let new_endpoints = endpoints(new_system);
    if old_endpoints == new_endpoints {
        return Ok(());
    }

    let Some(mut document) = read_text(path).ok().and_then(|text| text.parse::<DocumentMut>().ok()) else { return Ok(()) };
    let Some(listed) = document.get_mut("endpoints").and_then(|item| item.as_array_mut()) else { return Ok(()) };
    let is_among = |value: &Value, endpoints: &[String]| endpoints.iter().any(|endpoint| value.as_str() == Some(endpoint));

    listed.retain(|value| is_among(value, &new_endpoints) || !is_among(value, &old_endpoints));
    for endpoint in new_endpoints.iter().filter(|endpoint| !old_endpoints.contains(endpoint)) {
        if listed.iter().all(|value| value.as_str() != Some(endpoint)) {
            listed.push(endpoint);
        }
    }

    // A profile needs an endpoint.
    if listed.is_empty() {
        listed.extend(&new_endpoints);
    }
    files::replace(path, document.to_string().as_bytes(), files::PUBLIC)
}

fn endpoints(system: &System) -> Vec<String> {
    system.addressed_members().into_iter().map(|member| member.client).collect()
}
