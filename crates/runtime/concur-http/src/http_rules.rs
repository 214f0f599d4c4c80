//! Access rules for plain HTTP: allowed CORS origins and allowed `Host` headers.
//!
//! Both follow etcd. `--cors` lists the origins that may read responses. `--host-whitelist` lists the hosts that a request without TLS may
//! name, which prevents DNS rebinding (CVE-2018-5702). The rules do not apply to gRPC, which browsers cannot send.

use http::header::{ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, HOST, HeaderValue, ORIGIN};
use http::{Method, Request, Response, StatusCode};
use tonic::body::Body;

use crate::message::{Encrypted, text_response};

const ANY: &str = "*";

/// Access rules for plain HTTP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpRules {
    /// Origins that may read responses; `*` allows all.
    pub cors: Vec<String>,
    /// Hosts that a request without TLS may name; `*` allows all.
    pub hosts: Vec<String>,
    /// Whether the JSON gateway to etcd's API is enabled.
    pub gateway: bool,
}

impl Default for HttpRules {
    fn default() -> Self {
        Self { cors: vec![ANY.into()], hosts: vec![ANY.into()], gateway: true }
    }
}

impl HttpRules {
    /// The immediate response to a rejected request or a CORS preflight.
    #[doc(hidden)]
    pub fn early_response<B>(&self, request: &Request<B>) -> Option<Response<Body>> {
        let is_encrypted = request.extensions().get::<Encrypted>().is_some();
        let allows_any_host = self.hosts.is_empty() || self.hosts.iter().any(|host| host == ANY);
        if !allows_any_host && !is_encrypted {
            let host = request_host(request);
            if !self.hosts.iter().any(|allowed_value| allowed_value.eq_ignore_ascii_case(host)) {
                let message = format!("the host {host} is not allowed: add it to --host-whitelist, or use TLS\n");
                return Some(text_response(StatusCode::MISDIRECTED_REQUEST, "text/plain; charset=utf-8", message));
            }
        }

        if request.method() != Method::OPTIONS {
            return None;
        }
        let response = text_response(StatusCode::OK, "text/plain; charset=utf-8", "");
        Some(match self.allowed_origin(request) {
            Some(origin) => Self::add_cors_headers(response, origin),
            None => response,
        })
    }

    /// The value of `Access-Control-Allow-Origin`, if the request's origin is allowed.
    #[doc(hidden)]
    pub fn allowed_origin<B>(&self, request: &Request<B>) -> Option<HeaderValue> {
        if self.cors.iter().any(|origin| origin == ANY) {
            return Some(HeaderValue::from_static(ANY));
        }
        let origin = request.headers().get(ORIGIN)?;
        self.cors.iter().any(|allowed_value| allowed_value.as_bytes().eq_ignore_ascii_case(origin.as_bytes())).then(|| origin.clone())
    }

    /// Adds the headers that let `origin` read the response.
    #[doc(hidden)]
    pub fn add_cors_headers(mut response: Response<Body>, origin: HeaderValue) -> Response<Body> {
        let headers = response.headers_mut();
        headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"));
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static("accept, content-type, authorization"));
        response
    }
}

/// The request's host, without its port.
fn request_host<B>(request: &Request<B>) -> &str {
    let authority = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    let authority = authority.or_else(|| request.uri().host()).unwrap_or_default();
    match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host.trim_matches(['[', ']']),
        _ => authority,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_and_origins_match_in_any_case() {
        let rules = HttpRules { cors: vec!["http://App.test".into()], hosts: vec!["DB1".into()], gateway: true };
        let request = Request::get("/").header("host", "db1:2379").header(ORIGIN, "http://app.test").body(()).unwrap();
        assert!(rules.early_response(&request).is_none() && rules.allowed_origin(&request).is_some());
    }

    fn request(host: &str, origin: &str) -> Request<()> {
        Request::builder().uri("/v3/kv/range").header(HOST, host).header(ORIGIN, origin).body(()).unwrap()
    }

    #[test]
    fn only_listed_hosts_and_origins_are_allowed() {
        let rules = HttpRules { cors: vec!["http://a".into()], hosts: vec!["a".into(), "::1".into()], gateway: true };
        for (host, is_rejected) in [("a", false), ("a:2379", false), ("[::1]:2379", false), ("b:2379", true), ("", true)] {
            let response = rules.early_response(&request(host, "http://a"));
            assert_eq!(response.map(|response| response.status()), is_rejected.then_some(StatusCode::MISDIRECTED_REQUEST), "{host}");
        }
        assert_eq!(rules.allowed_origin(&request("a", "http://a")).unwrap(), "http://a");
        assert_eq!(rules.allowed_origin(&request("a", "http://b")), None);
        assert_eq!(HttpRules::default().allowed_origin(&request("a", "http://b")).unwrap(), "*");
        let mut tls_request = request("b", "");
        tls_request.extensions_mut().insert(Encrypted);
        assert!(rules.early_response(&tls_request).is_none(), "TLS already prevents DNS rebinding");
    }
}
