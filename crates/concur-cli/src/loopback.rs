//! The HTTP server for the program's own pages: the console and the playground. It listens only on loopback, and answers only `GET`.
//!
//! A [`Site`]'s static files are public. Every other path needs the token, which the page reads from the fragment of the printed URL.

use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST, HeaderValue, ORIGIN};
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

pub(crate) const HTML: &str = "text/html; charset=utf-8";
pub(crate) const JAVASCRIPT: &str = "text/javascript; charset=utf-8";
pub(crate) const CSS: &str = "text/css; charset=utf-8";
pub(crate) const JSON: &str = "application/json";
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

/// A content type and a body.
pub(crate) type Content = (&'static str, String);
/// An error's status, and its reason for the reader.
pub(crate) type Rejection = (StatusCode, String);

/// The content that a server guards.
pub(crate) trait Site {
    /// The command that serves the site, for error messages.
    fn command(&self) -> &'static str;

    /// A static file, which is served without the token.
    fn file(&self, path: &str) -> Option<Content>;

    /// Answers a request that has the token.
    fn answer(&self, path: &str, query: &str) -> Result<Content, Rejection>;
}

struct Server {
    /// The values of `Host` that name this server. Any other may be a foreign name that resolves to loopback.
    hosts: Vec<String>,
    token: String,
    site: Box<dyn Site>,
}

/// Parses the value of `--listen`.
pub(crate) fn parse_address(text: &str) -> Result<SocketAddr, String> {
    let address: SocketAddr =
        text.replacen("localhost:", "127.0.0.1:", 1).parse().map_err(|_| "expected IP:PORT, such as 127.0.0.1:2390")?;
    let refusal = "the page has no TLS, so it is served only on loopback; from another machine, forward the same port with SSH";
    if address.ip().is_loopback() { Ok(address) } else { Err(refusal.into()) }
}

/// Starts serving on the current `LocalSet`, and returns the page's URL.
pub(crate) async fn start(address: SocketAddr, site: Box<dyn Site>) -> CliResult<String> {
    let failure = |error: std::io::Error| Failure::new(ExitStatus::Failure, format!("cannot listen on {address}: {error}; set --listen"));
    let listener = TcpListener::bind(address).await.map_err(failure)?;
    let (address, mut secret) = (listener.local_addr().map_err(failure)?, [0; 16]);
    SystemRandom::new().fill(&mut secret).map_err(|_| Failure::new(ExitStatus::Failure, "the system provides no random numbers"))?;
    let token = format!("{:032x}", u128::from_le_bytes(secret));
    let url = format!("http://{address}/#token={token}");
    // Browsers omit the default port.
    let hosts = [address.to_string(), format!("localhost:{}", address.port())].map(|host| host.trim_end_matches(":80").to_owned()).into();
    tokio::task::spawn_local(accept(listener, Rc::new(Server { hosts, token, site })));
    Ok(url)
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

    fn route<B>(&self, request: &Request<B>) -> Result<Content, Rejection> {
        let headers = request.headers();
        let host = headers.get(HOST).and_then(|host| self.hosts.iter().find(|own| *own == host));
        let is_own = host.is_some_and(|host| headers.get_all(ORIGIN).iter().all(|origin| *origin == format!("http://{host}")));
        if !is_own {
            return Err((StatusCode::FORBIDDEN, format!("open the address that `{}` printed", self.site.command())));
        }
        if request.method() != Method::GET {
            return Err((StatusCode::METHOD_NOT_ALLOWED, format!("`{}` is read-only", self.site.command())));
        }

        let path = request.uri().path();
        if let Some(file) = self.site.file(path) {
            return Ok(file);
        }
        let token = headers.get(TOKEN_HEADER);
        if !token.is_some_and(|token| is_equal_in_constant_time(token.as_bytes(), self.token.as_bytes())) {
            return Err((StatusCode::UNAUTHORIZED, "the token is missing or wrong".into()));
        }
        self.site.answer(path, request.uri().query().unwrap_or_default())
    }
}

fn is_equal_in_constant_time(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |difference, (a, b)| std::hint::black_box(difference | (a ^ b))) == 0
}
