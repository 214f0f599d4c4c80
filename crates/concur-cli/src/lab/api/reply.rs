//! The parts that all replies share: progress, tables, figures and errors.

use crate::terminal::exit::ExitStatus;
use concur::{Finding, Severity, ValidationError};
use concur_charts::Picture;
use concur_lab::{Progress, SearchError};
use concur_simulator::load::LoadError;
use serde_json::{Value, json};
use std::io::Write;

/// A figure is also drawn at these widths without its heading, so that a caller can choose a title and a size without simulating again.
const LAYOUT_WIDTHS_PX: [u32; 3] = [360, 520, 720];

pub(super) type ApiResult<T = Value> = Result<T, ApiError>;

pub(super) enum ApiError {
    Invalid(ValidationError),
    Failed(String),
}

impl ApiError {
    pub(super) fn invalid(field: &str, problem: impl Into<String>, fix: impl Into<String>) -> Self {
        let (field, why) = (field.into(), "the request cannot run with this value".into());
        let finding = Finding { code: "C004", severity: Severity::Error, field, place: None, what: problem.into(), why, fix: fix.into() };
        Self::Invalid(ValidationError { findings: vec![finding] })
    }

    pub(super) fn to_json(&self) -> Value {
        match self {
            Self::Invalid(error) => {
                let errors = || error.findings.iter().filter(|finding| finding.is_error());
                let message = Vec::from_iter(errors().map(|finding| finding.what.as_str())).join("; ");
                json!({ "message": message, "diagnostics": Value::from_iter(errors().map(diagnostic)) })
            }
            Self::Failed(message) => json!({ "message": message, "diagnostics": [] }),
        }
    }

    pub(super) fn exit_status(&self) -> ExitStatus {
        if matches!(self, Self::Invalid(_)) { ExitStatus::InvalidInput } else { ExitStatus::Failure }
    }
}

pub(super) fn check_count(field: &str, count: usize, count_max: usize) -> ApiResult<usize> {
    let error = || ApiError::invalid(field, format!("the number of {field} is {count}"), format!("use 1 to {count_max}"));
    Some(count).filter(|count| (1..=count_max).contains(count)).ok_or_else(error)
}

/// A finding without its location, which refers to text that the caller has not seen. A request's system is read as a `[baseline]`.
pub(super) fn diagnostic(Finding { code, severity, field, what, why, fix, .. }: &Finding) -> Value {
    let field = field.strip_prefix("baseline").map_or_else(|| field.clone(), |rest| format!("system{rest}"));
    json!({ "code": code, "severity": severity, "field": field, "problem": what, "cause": why, "fix": fix })
}

/// A table. The names of its `columns` are separated by spaces, and each row is an array.
pub(super) fn table(columns: &str, rows: impl IntoIterator<Item = Value>) -> Value {
    json!({ "columns": Value::from_iter(columns.split(' ')), "rows": Value::from_iter(rows) })
}

pub(super) fn figure(picture: &dyn Picture, data: Value) -> Value {
    json!({
        "question": picture.question(),
        "answer": picture.answer(),
        "svg": concur_charts::svg(picture),
        "layouts": LAYOUT_WIDTHS_PX.map(|width| concur_charts::untitled_svg(picture, width)),
        "data": data,
    })
}

/// Prints a line of progress. If the caller has died, the process ends instead of computing for nobody.
pub(super) fn print_progress(Progress { done, of }: Progress) {
    if writeln!(std::io::stdout().lock(), "{}", json!({ "progress": { "done": done, "total": of } })).is_err() {
        std::process::exit(ExitStatus::Failure as i32);
    }
}

impl From<ValidationError> for ApiError {
    fn from(error: ValidationError) -> Self {
        Self::Invalid(error)
    }
}

impl From<LoadError> for ApiError {
    fn from(error: LoadError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<SearchError> for ApiError {
    fn from(error: SearchError) -> Self {
        match error {
            SearchError::Invalid(error) | SearchError::Overload(error) => error.into(),
            SearchError::Load(error) => error.into(),
        }
    }
}

impl From<serde_json::Error> for ApiError {
    fn from(error: serde_json::Error) -> Self {
        Self::invalid("params", error.to_string(), "correct that argument; counts, seeds and replicas are whole numbers from 0")
    }
}
