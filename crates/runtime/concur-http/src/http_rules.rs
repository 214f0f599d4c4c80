//! Access rules for plain HTTP: allowed CORS origins and allowed `Host` headers.
//!
//! A browser sends a page's requests to any port that its machine can reach, so a node refuses the origins that `--cors` does not list.
//! A page can also point its own name at the node, which is called DNS rebinding (CVE-2018-5702). Its GET requests then have no `Origin`,
//! and only their `Host` gives them away. `--host-whitelist` extends that check to all clients without TLS, as in etcd.

use http::header::{
    ACCEPT_LANGUAGE, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, HOST, HeaderValue, ORIGIN,
};
use http::{Method, Request, Response, StatusCode};
use std::net::IpAddr;
use tonic::body::Body;

use crate::message::{Encrypted, text_response};

const ANY: &str = "*";

/// Access rules for plain HTTP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpRules {
    /// Origins whose web pages may send requests; `*` allows all.
    pub cors: Vec<String>,
    /// Hosts that a request without TLS may name; `*` allows all. If it is empty, only browsers are restricted, to IP addresses and
    /// `localhost`.
    pub hosts: Vec<String>,
    /// Whether the JSON gateway to etcd's API is enabled.
    pub gateway: bool,
}

impl Default for HttpRules {
    fn default() -> Self {
        Self { cors: Vec::new(), hosts: Vec::new(), gateway: true }
    }
}

impl HttpRules {
    /// The reason for refusing a request that may come from a web page without permission.
    pub fn web_page_refusal<B>(&self, request: &Request<B>) -> Option<&'static str> {
        if request.headers().contains_key(ORIGIN) {
            return self.allowed_origin(request).is_none().then_some("a web page may use this node only if --cors names its origin");
        }
        if !may_be_rebound(request) {
            return None;
        }

        let host = request_host(request);
        let is_fixed_address = host.parse::<IpAddr>().is_ok() || host.eq_ignore_ascii_case("localhost");
        if is_fixed_address || self.lists_host(host) {
            return None;
        }
        Some("without TLS, a browser must address this node by its IP address, or by a name in --host-whitelist")
    }

    /// The immediate response to a rejected request or a CORS preflight.
    pub fn early_response<B>(&self, request: &Request<B>) -> Option<Response<Body>> {
        let is_encrypted = request.extensions().get::<Encrypted>().is_some();
        if !self.hosts.is_empty() && !is_encrypted {
            let host = request_host(request);
            if !self.lists_host(host) {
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
    pub fn allowed_origin<B>(&self, request: &Request<B>) -> Option<HeaderValue> {
        if self.cors.iter().any(|origin| origin == ANY) {
            return Some(HeaderValue::from_static(ANY));
        }
        let origin = request.headers().get(ORIGIN)?;
        self.cors.iter().any(|allowed_value| allowed_value.as_bytes().eq_ignore_ascii_case(origin.as_bytes())).then(|| origin.clone())
    }

    /// Adds the headers that let `origin` read the response.
    pub fn add_cors_headers(mut response: Response<Body>, origin: HeaderValue) -> Response<Body> {
        let headers = response.headers_mut();
        headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"));
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static("accept, content-type, authorization"));
        response
    }

    fn lists_host(&self, host: &str) -> bool {
        self.hosts.iter().any(|listed| listed == ANY || listed.eq_ignore_ascii_case(host))
    }
}

/// Whether a request without an `Origin` could be a browser's, for a page that has rebound its name.
fn may_be_rebound<B>(request: &Request<B>) -> bool {
    // A page cannot remove `Accept-Language`. Node.js sends it too, but with `Sec-Fetch-Mode`, which a browser sends only to trusted hosts.
    let is_browser = request.headers().contains_key(ACCEPT_LANGUAGE) && !request.headers().contains_key("sec-fetch-mode");
    let is_encrypted = request.extensions().get::<Encrypted>().is_some();
    let may_omit_origin = matches!(*request.method(), Method::GET | Method::HEAD);
    is_browser && may_omit_origin && !is_encrypted
}

/// The request's host, without its port.
fn request_host<B>(request: &Request<B>) -> &str {
    let authority = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    let authority = authority.or_else(|| request.uri().host()).unwrap_or_default();
    match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host.trim_matches(['[', ']']),
        _ => authority.trim_matches(['[', ']']),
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
    fn web_pages_need_a_listed_origin() {
        for (cors, origin, is_refused) in [
            (None, "http://a", true),
            (None, "null", true),
            (Some("http://b"), "http://a", true),
            (Some("http://a"), "http://a", false),
            (Some("*"), "http://a", false),
        ] {
            let rules = HttpRules { cors: Vec::from_iter(cors.map(String::from)), ..HttpRules::default() };
            assert_eq!(rules.web_page_refusal(&request("a", origin)).is_some(), is_refused, "{origin} with {cors:?}");
        }
    }

    #[test]
    fn only_a_browser_without_tls_needs_an_address_or_a_listed_host() {
        let from_browser = |host: &str| Request::get("/metrics").header(HOST, host).header(ACCEPT_LANGUAGE, "en");
        let is_refused = |request: http::request::Builder| HttpRules::default().web_page_refusal(&request.body(()).unwrap()).is_some();
        for host in ["page.test:2379", "127.0.0.1.page.test", "localhost.page.test:2379"] {
            assert!(is_refused(from_browser(host)), "{host}");
        }
        for host in ["127.0.0.1:2379", "[::1]:2379", "[::1]", "localhost:2379"] {
            assert!(!is_refused(from_browser(host)), "{host}");
        }

        assert!(!is_refused(from_browser("db1").extension(Encrypted)));
        assert!(!is_refused(from_browser("db1").header("sec-fetch-mode", "cors")), "Node.js is no browser");
        assert!(!is_refused(Request::get("/metrics").header(HOST, "db1")), "a scraper is no browser");
        for listed in ["db1", "*"] {
            let rules = HttpRules { hosts: vec![listed.into()], ..HttpRules::default() };
            assert_eq!(rules.web_page_refusal(&from_browser("db1:2379").body(()).unwrap()), None, "{listed}");
        }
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
        let mut tls_request = request("b", "");
        tls_request.extensions_mut().insert(Encrypted);
        assert!(rules.early_response(&tls_request).is_none(), "TLS already prevents DNS rebinding");
    }
}
