//! The method `needs`: a scenario's requirements, and the anomalies that they prevent.

use super::reply::{ApiError, ApiResult, figure, table};
use super::scenario::ScenarioParams;
use concur::{Need, WriteMethod};
use concur_lab::{Demonstration, Requirements, demonstrate, needs_figure};
use serde::Deserialize;
use serde_json::json;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Params {
    scenario: ScenarioParams,
}

pub(super) fn needs(params: Params) -> ApiResult {
    let scenario = params.scenario.read(None)?.scenario;
    let requirements = Requirements::of(&scenario);

    let mut anomalies = Vec::new();
    for &need in Need::ALL.iter().filter(|need| requirements.iter().any(|namespace| namespace.needs.contains(need))) {
        for Demonstration { need, dropped, with, without, .. } in demonstrate(need).map_err(|error| ApiError::Failed(error.to_string()))? {
            anomalies.push(json!([need, dropped, without.anomaly, without.steps, with.steps]));
        }
    }

    let need_row = |need: &Need| json!([need.name(), need.phrase(), need.read_level().to_string(), method_name(need.write_method())]);
    let namespace_row = |Requirements { namespace, consistency, residency, .. }: &Requirements| json!([namespace, consistency, residency]);
    Ok(json!({
        "needs": table("need meaning level writes", Need::ALL.iter().map(need_row)),
        "requirements": table("namespace consistency residency", requirements.iter().map(namespace_row)),
        "figure": figure(needs_figure(&scenario).as_ref(), table("need safeguard anomaly steps_without steps_with", anomalies)),
    }))
}

fn method_name(method: WriteMethod) -> &'static str {
    match method {
        WriteMethod::Put => "put",
        WriteMethod::Transaction => "transaction",
        _ => "conditional transaction",
    }
}
