//! The query parameters and response formats of the health endpoints `/health`, `/livez` and `/readyz`, as Kubernetes' probes and common
//! monitoring tools read them.

use crate::message::text_response;
use http::header::{ALLOW, HeaderValue};
use http::{Response, StatusCode};
use std::borrow::Cow;
use tonic::body::Body;

/// The content type of plain text.
pub const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

/// The name of a check, and the reason if it failed.
pub type CheckResult = (Cow<'static, str>, Result<(), String>);

/// The query parameters of a health endpoint.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct HealthQuery {
    /// Check only this member, without a quorum.
    pub serializable: bool,
    /// The only namespace to check.
    pub namespace: Option<String>,
    verbose: bool,
    excluded_checks: Vec<String>,
}

impl HealthQuery {
    /// Parses a query string. Unknown parameters are ignored.
    pub fn parse(query: &str) -> Self {
        let mut params = Self::default();
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            match &*name {
                "serializable" => params.serializable = value == "true",
                "namespace" => params.namespace = Some(value.into_owned()),
                "verbose" => params.verbose = true,
                "exclude" => params.excluded_checks.push(value.into_owned()),
                _ => {}
            }
        }
        params
    }

    /// Whether a check or an alarm is to be skipped.
    pub fn excludes(&self, name: &str) -> bool {
        self.excluded_checks.iter().any(|excluded_name| excluded_name == name)
    }
}

/// The response of `/health`. Characters that JSON would have to escape are removed from the reason, which may contain external text.
pub fn health_response(is_healthy: bool, reason: &str) -> Response<Body> {
    let reason: String = reason.chars().filter(|c| !c.is_control() && *c != '"' && *c != '\\').collect();
    let status = if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    text_response(status, PLAIN_TEXT, format!("{{\"health\":\"{is_healthy}\",\"reason\":\"{reason}\"}}"))
}

/// The response of `/livez` and `/readyz`. It lists the checks if one failed, or on request.
pub fn checks_response(checks: &[CheckResult], params: &HealthQuery) -> Response<Body> {
    let has_failure = checks.iter().any(|(_, result)| result.is_err());
    let mut body = String::new();
    if params.verbose || has_failure {
        for (name, result) in checks {
            body.push_str(&match result {
                Ok(()) => format!("[+]{name} ok\n"),
                Err(reason) => format!("[-]{name} failed: {reason}\n"),
            });
        }
    }
    if has_failure {
        return text_response(StatusCode::SERVICE_UNAVAILABLE, PLAIN_TEXT, body);
    }
    body.push_str("ok\n");
    text_response(StatusCode::OK, PLAIN_TEXT, body)
}

/// The response of `/`, for somebody who opens a node's address in a browser.
pub fn index() -> Response<Body> {
    let text = "This is a Concur node. Run `concur console` to see its cluster in a browser.\nHealth: /health\nMetrics: /metrics\n";
    text_response(StatusCode::OK, PLAIN_TEXT, text)
}

/// The response to an unknown path.
pub fn not_found() -> Response<Body> {
    text_response(StatusCode::NOT_FOUND, PLAIN_TEXT, "404 page not found\n")
}

/// The response to a method other than GET.
pub fn method_not_allowed() -> Response<Body> {
    let mut response = text_response(StatusCode::METHOD_NOT_ALLOWED, PLAIN_TEXT, "Method Not Allowed\n");
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;

    #[test]
    fn query_parameters_are_parsed_and_decoded() {
        let query = HealthQuery::parse("verbose&exclude=NOSPACE&exclude=non_learner&serializable=true&namespace=a%20b&other=1");
        assert!(query.verbose && query.serializable && query.excludes("NOSPACE") && query.excludes("non_learner"));
        assert!(!query.excludes("CORRUPT") && !HealthQuery::parse("serializable=false").serializable);
        assert_eq!((query.namespace.as_deref(), HealthQuery::parse("")), (Some("a b"), HealthQuery::default()));
    }

    #[tokio::test]
    async fn reason_cannot_break_the_json() {
        let body = health_response(false, "a \"b\"\\\n").into_body().collect().await.unwrap().to_bytes();
        assert_eq!(body, r#"{"health":"false","reason":"a b"}"#);
    }
}
