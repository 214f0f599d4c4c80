//! `WaitingRoom` answers on a node's ports until the node runs. It passes `/livez`, answers polls, and refuses all else with the reason.
//!
//! It has its own thread, so an orchestrator does not kill a node that restores a backup or replays a long log.

use super::stop_signal::new_runtime;
use crate::error::{NodeError, io};
use crate::queries::enrolment::{PRESENCE_PATH, respond_to_enrolment};
use concur_directory::Presence;
use concur_directory::recovery::{OPENING_DATA_KEY, STARTING_KEY};
use concur_http::probe::{self, HealthQuery, PLAIN_TEXT};
use concur_http::{Listeners, ResponseFuture, ServeLimits, is_grpc, text_response};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use std::convert::Infallible;
use std::future::ready;
use std::sync::mpsc;
use std::task::{Context, Poll};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::body::Body;
use tower_service::Service;

/// How long requests may take to finish when the node takes over.
const DRAIN_TIME_MAX: Duration = Duration::from_millis(200);

/// Serves copies of a node's listeners until it is dropped.
#[derive(Debug)]
pub struct WaitingRoom {
    status: watch::Sender<WaitStatus>,
    close_signal: watch::Sender<bool>,
    cancel_opening: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct WaitStatus {
    presence: Option<Presence>,
    reason: String,
}

impl WaitingRoom {
    /// Starts serving. `probes` are the listeners for clients and for metrics. Without a presence, polls are refused.
    ///
    /// # Errors
    ///
    /// Fails if the process lacks the threads or file descriptors.
    pub fn open(peers: &Listeners, probes: [&Listeners; 2], presence: impl Into<Option<Presence>>) -> Result<Self, NodeError> {
        Self::open_after(Duration::ZERO, peers, probes, presence.into())
    }

    /// Leaves connections in the listeners' queues until `delay` has passed.
    pub(super) fn open_after(
        delay: Duration,
        peers: &Listeners,
        probes: [&Listeners; 2],
        presence: Option<Presence>,
    ) -> Result<Self, NodeError> {
        let status = watch::Sender::new(WaitStatus { presence, reason: "this node is starting".into() });
        let (runtime, close_signal, mut tasks) = (new_runtime()?, watch::Sender::new(false), JoinSet::new());
        for (listeners, is_for_peers) in [(peers, true), (probes[0], false), (probes[1], false)] {
            let (_context, service) = (runtime.enter(), WaitService { status: status.subscribe(), is_for_peers });
            let limits = concur_http::client_limits(&ServeLimits::default(), DRAIN_TIME_MAX);
            let serve = |copy: Listeners| copy.serve(&mut tasks, service, limits, &Default::default(), close_signal.subscribe());
            let hide = |copy: Listeners| if is_for_peers { copy } else { copy.hidden_from_balancers() };
            listeners.try_clone().map(hide).and_then(serve).map_err(io("cannot listen"))?;
        }

        let (cancel_opening, cancellation) = mpsc::channel();
        let run = move || {
            if cancellation.recv_timeout(delay).is_err() {
                runtime.block_on(async { while tasks.join_next().await.is_some() {} });
            }
        };
        let thread = std::thread::Builder::new().name("waiting-room".into()).spawn(run).map_err(io("cannot start a thread"))?;
        Ok(Self { status, close_signal, cancel_opening, thread: Some(thread) })
    }

    /// Sets the reply to polls.
    pub fn set_presence(&self, presence: Presence) {
        self.status.send_modify(|status| status.presence = Some(presence));
    }

    /// Sets what the node waits for, and logs it if it has changed.
    pub fn set_reason(&self, reason: String) {
        if self.status.borrow().reason != reason {
            tracing::info!("not serving yet: {reason}");
            self.status.send_modify(|status| status.reason = reason);
        }
    }
}

impl Drop for WaitingRoom {
    fn drop(&mut self) {
        self.close_signal.send_replace(true);
        let _ = self.cancel_opening.send(());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

#[derive(Clone)]
struct WaitService {
    status: watch::Receiver<WaitStatus>,
    is_for_peers: bool,
}

impl Service<Request<Incoming>> for WaitService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> ResponseFuture {
        let status = self.status.borrow();
        let WaitStatus { presence, reason } = &*status;
        Box::pin(ready(Ok(match request.uri().path() {
            PRESENCE_PATH if self.is_for_peers => return respond_to_enrolment(ready(presence.clone().ok_or_else(|| reason.clone()))),
            _ if self.is_for_peers => tonic::Status::unavailable("it is not serving yet").into_http(),
            _ if is_grpc(&request) => {
                let mut refusal = tonic::Status::unavailable(format!("the node is not serving yet: {reason}"));
                refusal.metadata_mut().insert(concur_proto::metadata::NOT_APPLIED, tonic::metadata::MetadataValue::from_static("true"));
                refusal.metadata_mut().insert(STARTING_KEY, tonic::metadata::MetadataValue::from_static("true"));
                if matches!(presence, None | Some(Presence::Member { is_blank: false, .. })) {
                    refusal.metadata_mut().insert(OPENING_DATA_KEY, tonic::metadata::MetadataValue::from_static("true"));
                }
                refusal.into_http()
            }
            "/livez" | "/livez/serializable_read" => probe::checks_response(&[], &HealthQuery::default()),
            "/health" => probe::health_response(false, reason),
            "/metrics" => {
                text_response(StatusCode::OK, PLAIN_TEXT, "# TYPE concur_waiting_for_cluster gauge\nconcur_waiting_for_cluster 1\n")
            }
            path => refuse_http(path, reason),
        })))
    }
}

/// The JSON API's clients get an error in its form, with the proof that they may repeat a write elsewhere.
fn refuse_http(path: &str, reason: &str) -> Response<Body> {
    let mut response = if path.starts_with("/v3/") {
        text_response(StatusCode::SERVICE_UNAVAILABLE, "application/json", r#"{"code":14,"message":"the node is not serving yet"}"#)
    } else {
        probe::checks_response(&[("membership".into(), Err(reason.into()))], &HealthQuery::default())
    };
    for name in ["grpc-metadata-concur-not-applied", "grpc-metadata-concur-starting"] {
        response.headers_mut().insert(name, http::HeaderValue::from_static("true"));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};

    #[test]
    fn clients_stay_queued_through_a_short_start_and_are_answered_in_a_long_one() {
        let (clients, none) = (Listeners::bind(["127.0.0.1:0"], None).unwrap(), Listeners::default());
        let open_after = |delay| WaitingRoom::open_after(delay, &none, [&clients, &none], None).unwrap();
        let mut client = std::net::TcpStream::connect(clients.addresses()[0]).unwrap();
        drop(open_after(Duration::from_secs(3600)));

        let _room = open_after(Duration::from_millis(1));
        let mut response = String::new();
        client.write_all(b"GET /health HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n").unwrap();
        client.read_to_string(&mut response).unwrap();
        assert!(response.contains("this node is starting"), "{response}");
    }
}
