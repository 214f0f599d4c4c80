//! `concur lab-api`: the versioned JSON interface to the lab and the simulator, which the Python package calls.
//!
//! A process reads one request from standard input. It prints lines of `progress`, and then one `result` or `error`; killing it cancels
//! the request. Within a version, requests and results only gain fields: `tests/released/lab_api.txt` pins them.

mod curve;
mod figures;
mod needs;
mod reply;
mod scenario;
mod script;
mod search;
mod system;

use crate::terminal::exit::{CliResult, Failure};
use crate::terminal::output::write_stdout;
use reply::{ApiError, ApiResult};
use serde::Deserialize;
use serde_json::{Value, json};
use std::path::Path;

const VERSION: u64 = 1;

#[derive(Deserialize)]
struct Request {
    version: u64,
    method: String,
    params: Value,
}

pub(crate) fn run() -> CliResult {
    match handle_request() {
        Ok(result) => write_stdout(format!("{}\n", json!({ "result": result }))),
        Err(error) => {
            write_stdout(format!("{}\n", json!({ "error": error.to_json() })))?;
            Err(Failure::without_message(error.exit_status()))
        }
    }
}

fn handle_request() -> ApiResult {
    let text = crate::terminal::text_file::read(Path::new("-")).map_err(|failure| ApiError::Failed(failure.into_message()))?;
    let Request { version, method, params } = serde_json::from_str(&text)?;
    let unsupported =
        |what: String| ApiError::Failed(format!("concur {} lacks {what} of the lab API; upgrade it", crate::version::VERSION));
    match method.as_str() {
        _ if version != VERSION => Err(unsupported(format!("version {version}"))),
        "validate" => system::validate(serde_json::from_value(params)?),
        "predict" => system::predict(serde_json::from_value(params)?),
        "compare" => system::compare(serde_json::from_value(params)?),
        "simulate" => system::simulate(serde_json::from_value(params)?),
        "localize" => system::localize(serde_json::from_value(params)?),
        "search" => search::search(serde_json::from_value(params)?),
        "validation_curve" => curve::validation_curve(serde_json::from_value(params)?),
        "figure" => figures::draw(serde_json::from_value(params)?),
        "needs" => needs::needs(serde_json::from_value(params)?),
        "script" => script::play(serde_json::from_value(params)?),
        "lessons" => script::lessons(serde_json::from_value(params)?),
        _ => Err(unsupported(format!("the method {method:?}"))),
    }
}
