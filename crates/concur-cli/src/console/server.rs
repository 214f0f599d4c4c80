//! The console's HTTP server. Its three static files contain nothing about the cluster; every view needs the token.

use super::html::Selection;
use super::insight::{Insight, View};
use super::overview::Overview;
use super::sources::Sources;
use super::{advice, residency, views};
use crate::exit::{CliResult, ExitStatus, Failure};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST, HeaderValue, ORIGIN};
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use ring::rand::{SecureRandom, SystemRandom};
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, SystemTime};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

const TOKEN_HEADER: &str = "concur-console-token";
/// A further connection closes the oldest, so idle ones cannot lock the page out.
const CONNECTIONS_MAX: usize = 64;
const REQUEST_HEAD_BYTES_MAX: usize = 32 << 10;
const REQUEST_HEAD_TIMEOUT: Duration = Duration::from_secs(10);
const PLAIN_TEXT: &str = "text/plain; charset=utf-8";
const SECURITY_HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; \
         frame-ancestors 'none'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
];
pub(super) const PAGE: &str = include_str!("page.html");

struct Server {
    /// The values of `Host` that name this server. Any other may be a foreign name that resolves to loopback.
    hosts: Vec<String>,
    token: String,
    sources: Sources,
    insight: Insight,
}

/// Starts serving, and returns the page's URL.
pub(super) async fn start(address: SocketAddr, sources: Sources, insight: Insight) -> CliResult<String> {
    let failure = |error: std::io::Error| Failure::new(ExitStatus::Failure, format!("cannot listen on {address}: {error}; set --listen"));
    let listener = TcpListener::bind(address).await.map_err(failure)?;
    let (address, mut secret) = (listener.local_addr().map_err(failure)?, [0; 16]);
    SystemRandom::new().fill(&mut secret).map_err(|_| Failure::new(ExitStatus::Failure, "the system provides no random numbers"))?;
    let token = format!("{:032x}", u128::from_le_bytes(secret));
    let url = format!("http://{address}/#token={token}");
    // Browsers omit the default port.
    let hosts = [address.to_string(), format!("localhost:{}", address.port())].map(|host| host.trim_end_matches(":80").to_owned()).into();
    tokio::task::spawn_local(accept(listener, Rc::new(Server { hosts, token, sources, insight })));
    Ok(url)
}

pub(super) fn stylesheet() -> String {
    concur_viz::console::drawing_css() + include_str!("page.css")
}

async fn accept(listener: TcpListener, server: Rc<Server>) {
    let mut connections = VecDeque::<JoinHandle<_>>::new();
    loop {
        let Ok((socket, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        connections.retain(|connection| !connection.is_finished());
        if connections.len() >= CONNECTIONS_MAX {
            connections.pop_front().inspect(JoinHandle::abort);
        }
        let server = server.clone();
        let service = hyper::service::service_fn(move |request| std::future::ready(Ok::<_, Infallible>(server.respond(&request))));
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(REQUEST_HEAD_TIMEOUT).max_buf_size(REQUEST_HEAD_BYTES_MAX);
        connections.push_back(tokio::task::spawn_local(builder.serve_connection(TokioIo::new(socket), service)));
    }
}

impl Server {
    fn respond<B>(&self, request: &Request<B>) -> Response<Full<Bytes>> {
        let (status, content_type, body) = match self.route(request) {
            Ok((content_type, body)) => (StatusCode::OK, content_type, body),
            Err((status, reason)) => (status, PLAIN_TEXT, format!("{reason}\n")),
        };
        let mut response = Response::new(Full::new(body.into()));
        *response.status_mut() = status;
        for (name, value) in SECURITY_HEADERS {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        response
    }

    fn route<B>(&self, request: &Request<B>) -> Result<(&'static str, String), (StatusCode, &'static str)> {
        let headers = request.headers();
        let host = headers.get(HOST).and_then(|host| self.hosts.iter().find(|own| *own == host));
        let is_own = host.is_some_and(|host| headers.get_all(ORIGIN).iter().all(|origin| *origin == format!("http://{host}")));
        if !is_own {
            return Err((StatusCode::FORBIDDEN, "open the address that `concur console` printed"));
        }
        if request.method() != Method::GET {
            return Err((StatusCode::METHOD_NOT_ALLOWED, "the console is read-only"));
        }
        match request.uri().path() {
            "/" => Ok(("text/html; charset=utf-8", PAGE.into())),
            "/page.js" => Ok(("text/javascript; charset=utf-8", include_str!("page.js").into())),
            "/page.css" => Ok(("text/css; charset=utf-8", stylesheet())),
            _ if !headers.get(TOKEN_HEADER).is_some_and(|token| is_equal_in_constant_time(token.as_bytes(), self.token.as_bytes())) => {
                Err((StatusCode::UNAUTHORIZED, "the token is missing or wrong"))
            }
            path => {
                let selection = Selection::parse(request.uri().query().unwrap_or_default());
                let view = path.strip_prefix("/views/").and_then(|name| self.render(name, &selection));
                Ok(("application/json", view.ok_or((StatusCode::NOT_FOUND, "there is no such view"))?.to_string()))
            }
        }
    }

    fn render(&self, name: &str, selection: &Selection) -> Option<Value> {
        let (measurements, listing) = (self.sources.measurements.read(), self.sources.listing.read());
        if self.sources.is_refused.get() {
            return Some(json!({ "html": "", "age_ms": null, "is_stale": true, "error": measurements.error }));
        }

        let (age_ms, is_stale) = (measurements.age.map(|age| age.as_millis() as u64), measurements.is_stale());
        let html = if name == "residency" {
            residency::render(&self.sources.audit.read(), selection)
        } else if name == "advice" {
            advice::render(&self.sources.advice.read(), selection)
        } else if name == "history" {
            self.sources.history.borrow().render(SystemTime::now())
        } else if name == "usage" || name == "requests" {
            let view = if name == "usage" { View::Usage { depth: selection.depth } } else { View::Requests };
            measurements.value.map(|measured| self.insight.render(view, &measured, selection)).unwrap_or_default()
        } else {
            let loading_note = listing.value.is_none().then_some("they are still loading");
            let (view, listed) = (views::find(name)?, listing.value.unwrap_or_default());
            // The notice of a lost cluster covers its directory.
            let listing_error = listing.error.as_deref().or(loading_note).filter(|_| measurements.error.is_none());
            let render = |measured: Rc<_>| view(&Overview::new(&measured, &listed, listing_error), selection);
            measurements.value.map(render).unwrap_or_default()
        };
        Some(json!({ "html": html, "age_ms": age_ms, "is_stale": is_stale, "error": measurements.error }))
    }
}

fn is_equal_in_constant_time(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |difference, (a, b)| std::hint::black_box(difference | (a ^ b))) == 0
}
