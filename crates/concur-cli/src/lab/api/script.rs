//! The methods `script` and `lessons`, which return replays.

use super::reply::{ApiError, ApiResult, table};
use concur::System;
use concur_base::{Strategy, parse_duration};
use concur_replay::{Attempt, CustomScript, Lesson, LessonError, Request, Step};
use serde::Deserialize;
use serde_json::json;
use std::time::Duration;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ScriptParams {
    strategy: String,
    replicas: usize,
    seed: u64,
    steps: Vec<StepParams>,
}

#[derive(Deserialize)]
#[serde(tag = "action", rename_all = "lowercase", deny_unknown_fields)]
enum StepParams {
    Put { key: String, value: Option<String>, via: usize, client: Option<String>, wait: bool },
    Get { key: String, level: String, via: usize, client: Option<String>, wait: bool },
    Crash { replica: usize },
    Restart { replica: usize },
    Isolate { replicas: Vec<usize> },
    Heal,
    Run { duration: String },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LessonsParams {
    strategy: String,
}

pub(super) fn play(ScriptParams { strategy, replicas, seed, steps }: ScriptParams) -> ApiResult {
    let steps = steps.into_iter().map(parse_step).collect::<ApiResult<_>>()?;
    let playback = CustomScript { strategy: find_strategy(&strategy)?, replicas, seed, steps }.play()?;
    let to_ms = |duration: Duration| duration.as_micros() as f64 / 1e3;
    let attempt_row = |Attempt { operation, request, replica, at, latency, result }: &Attempt| {
        let outcome = result.as_ref().err().map_or("ok", String::as_str);
        json!([operation, request, replica, to_ms(*at), latency.map(to_ms), outcome, result.as_ref().ok()])
    };
    Ok(json!({
        "html": playback.html,
        "transcript": table("time_ms caption", playback.captions.iter().map(|(at, text)| json!([to_ms(*at), text]))),
        "operations": table("operation request replica time_ms latency_ms outcome value", playback.attempts.iter().map(attempt_row)),
    }))
}

pub(super) fn lessons(params: LessonsParams) -> ApiResult {
    let strategy = find_strategy(&params.strategy)?;
    let record = |Lesson { file_name, title, summary, html }: &Lesson| {
        let name = file_name.trim_end_matches(".html").trim_start_matches(&format!("{}-", strategy.traits.name));
        json!({ "name": name, "title": title, "summary": summary, "html": html })
    };
    // The first page is the index.
    Ok(concur_replay::course(&[strategy])?.iter().skip(1).map(record).collect())
}

/// Looks a strategy up as a configuration file does, for the same diagnostic.
fn find_strategy(name: &str) -> ApiResult<Strategy> {
    let mut system = System::default();
    system.set("system.decision_making", &json!(name).to_string())?;
    Ok(system.decision_making.0)
}

fn parse_step(step: StepParams) -> ApiResult<Step> {
    Ok(match step {
        StepParams::Put { key, value, via, client, wait } => Step::Put(Request { key, via, client, waits: wait }, value),
        StepParams::Get { key, level, via, client, wait } => {
            let fix = "use strong, bounded=2s, causal, monotonic, read-your-writes or eventual";
            let level = level.parse().map_err(|_| ApiError::invalid("level", format!("{level:?} is not a read level"), fix))?;
            Step::Get(Request { key, via, client, waits: wait }, level)
        }
        StepParams::Crash { replica } => Step::Crash(replica),
        StepParams::Restart { replica } => Step::Restart(replica),
        StepParams::Isolate { replicas } => Step::Isolate(replicas),
        StepParams::Heal => Step::Heal,
        StepParams::Run { duration } => {
            let error = || ApiError::invalid("duration", format!("{duration:?} is not a duration"), "give it a unit, as in 3s or 250ms");
            Step::Run(parse_duration(&duration).ok_or_else(error)?)
        }
    })
}

impl From<LessonError> for ApiError {
    fn from(error: LessonError) -> Self {
        match error {
            LessonError::Invalid(problem) => Self::invalid("script", problem, "correct the script"),
            other => Self::Failed(other.to_string()),
        }
    }
}
