//! A request's scenario. Its tables go through the reader of scenario files, so both have the same keys and diagnostics.

use super::reply::{ApiError, ApiResult};
use crate::check::topology::{parse_topology, read_topology};
use crate::exit::Failure;
use crate::lab::ScenarioFile;
use concur_lab::REGIONS_MAX;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::path::PathBuf;

/// The keys of `[baseline]`, and `volume` and `execution`.
pub(super) type SystemParams = Map<String, Value>;

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ScenarioParams {
    tables: Map<String, Value>,
    round_trips: Option<RoundTripSource>,
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "lowercase")]
enum RoundTripSource {
    Csv(String),
    File(PathBuf),
}

impl ScenarioParams {
    /// Sets one key. If its table is something else, the reader reports that.
    pub(super) fn set(&mut self, table: &str, key: &str, value: Value) {
        if let Value::Object(table) = self.tables.entry(table).or_insert_with(|| json!({})) {
            table.insert(key.into(), value);
        }
    }

    /// Reads the scenario, with `baseline` in place of its own.
    pub(super) fn read(mut self, baseline: Option<SystemParams>) -> ApiResult<ScenarioFile> {
        if let Some(mut baseline) = baseline {
            for (table, key) in [("network", "volume"), ("system", "execution")] {
                if let Some(value) = baseline.remove(key).filter(|value| !value.is_null()) {
                    self.set(table, key, value);
                }
            }
            self.tables.insert("baseline".into(), baseline.into());
        }
        let mut file = ScenarioFile::parse(&toml_entries(&self.tables).join("\n"))?;
        let topology = match self.round_trips {
            Some(RoundTripSource::Csv(text)) => parse_topology(&text, REGIONS_MAX),
            Some(RoundTripSource::File(path)) => read_topology(&path, REGIONS_MAX).map_err(Failure::into_message),
            None => return Ok(file),
        };
        let fix = "pass a matrix of milliseconds, or the columns from, to and rtt";
        concur_lab::add_topology(&mut file.scenario, &topology.map_err(|problem| ApiError::invalid("round_trips", problem, fix))?);
        Ok(file)
    }
}

/// A null stands for an absent key.
fn toml_entries(table: &Map<String, Value>) -> Vec<String> {
    table.iter().filter(|(_, value)| !value.is_null()).map(|(key, value)| format!("{} = {}", json!(key), toml_value(value))).collect()
}

/// TOML writes strings, numbers and booleans as JSON does.
fn toml_value(value: &Value) -> String {
    match value {
        Value::Object(table) => format!("{{{}}}", toml_entries(table).join(", ")),
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(toml_value)).join(", ")),
        scalar => scalar.to_string(),
    }
}
