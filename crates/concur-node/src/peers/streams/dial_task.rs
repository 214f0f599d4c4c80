//! The dial task. There is one per peer: it connects, sends the queued envelopes, and reconnects after a failure.

use super::acceptor::InboundHandler;
use super::framing::{self, PING_INTERVAL, Reader, Tag, Writer};
use super::handshake::{MESSAGE_BYTES_MAX, REJECTION_METADATA_KEY, RejectionKind, SharedPeerState, Side};
use super::outbox::Outbox;
use super::reverse_connections::REVERSE_CONNECTION_FEATURE_LEVEL;
use crate::metrics::OutboundMetrics;
use crate::peers::peer_info::{Peer, PeerEvent, lock};
use bytes::Buf;
use concur_core::Health;
use concur_proto::concur::peer::v1::peer_client::PeerClient;
use concur_proto::concur::peer::v1::{Hello, PingRequest};
use concur_tls::Dialer;
use prometheus_client::metrics::histogram::Histogram;
use prost::Message;
use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{MissedTickBehavior, timeout};
use tonic::transport::{Channel, Endpoint};

/// The initial and the maximum backoff between connection attempts.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// The timeout for connecting, and for the hello.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a peer may take to respond to a ping.
const PING_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a connected peer has to dial this node, before this node opens a reverse connection.
const REVERSE_CONNECTION_DELAY: Duration = Duration::from_secs(1);

/// The shared inputs of a dial task.
pub(super) struct DialTask {
    pub(super) shared: SharedPeerState,
    pub(super) inbound: InboundHandler,
    pub(super) dialer: Dialer,
}

impl DialTask {
    /// Keeps a stream to `peer` open until the outbox is closed. Each attempt looks up the peer's incarnation in the directory, as the peer
    /// may have been rebuilt since.
    pub(super) async fn run(self, mut peer: Peer, outbox: Arc<Outbox>) {
        let mut backoff = BACKOFF_MIN;
        let mut logged_reason = String::new();
        let metrics = self.shared.metrics.outbound(peer.node_id);
        let (mut reverse_connections, mut reverse_connection, mut failure_count) =
            (self.shared.reverse_connections.subscribe(peer.node_id), None, 0);
        while !outbox.is_closed() && !self.shared.inbox.is_closed() {
            if let Some(current_peer) = lock(&self.shared.directory).peers.get(&peer.node_id) {
                peer.clone_from(current_peer);
            }
            if let Some(fallback_index) = (failure_count % (1 + peer.fallback_addresses.len())).checked_sub(1) {
                peer.address.clone_from(&peer.fallback_addresses[fallback_index]);
            }
            outbox.begin_dial();
            let result = match reverse_connection.take() {
                Some(connection) => self.send_on_reverse_connection(&peer, connection, &outbox, &mut backoff, &metrics).await,
                None => tokio::select! {
                    result = self.run_connection(&peer, &outbox, &mut backoff, &metrics) => result,
                    Some(connection) = reverse_connections.recv() => {
                        reverse_connection = Some(connection);
                        outbox.disconnect();
                        continue;
                    }
                },
            };
            failure_count += 1;
            outbox.disconnect();
            if outbox.is_closed() {
                return; // Another task has taken over the peer, or the peer was dropped.
            }
            metrics.failures.inc();
            if self.shared.inbox.send(PeerEvent::Health(peer.node_id, Health::Down)).await.is_err() {
                return;
            }
            if let Err(reason) = result
                && reason != logged_reason
            {
                tracing::info!(peer = peer.name, address = peer.address, "no connection to the peer: {reason}");
                logged_reason = reason;
            }
            reverse_connection = timeout(backoff, reverse_connections.recv()).await.ok().flatten();
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// Runs one connection until it closes: a framed one, or a gRPC stream if the peer rejects the preface.
    async fn run_connection(
        &self,
        peer: &Peer,
        outbox: &Arc<Outbox>,
        backoff: &mut Duration,
        metrics: &OutboundMetrics,
    ) -> Result<(), String> {
        let Some((reader, writer, level)) = self.open_framed(peer, false).await? else {
            return self.run_grpc_connection(peer, outbox, backoff, metrics).await;
        };
        outbox.connect_framed(writer, metrics.sent_bytes.clone());
        self.report_connected(peer, "framed", backoff).await;
        tokio::select! {
            reason = drive_connection(reader, outbox, &metrics.round_trip_seconds) => Err(reason),
            never = self.ensure_incoming_connection(peer), if level >= REVERSE_CONNECTION_FEATURE_LEVEL => match never {},
        }
    }

    /// Opens a framed connection and exchanges hellos. Returns the peer's feature level too, or `None` if it rejects the preface.
    async fn open_framed(&self, peer: &Peer, is_reverse: bool) -> Result<Option<(Reader, Writer, u32)>, String> {
        let stream = timeout(CONNECT_TIMEOUT, self.dialer.dial(&peer.address))
            .await
            .map_err(|_| "timed out connecting")?
            .map_err(|error| error.to_string())?;
        let hello = Hello { reverse: is_reverse, ..self.shared.build_hello(peer.node_id) }.encode_to_vec();
        // A timeout is not a rejection. Otherwise a peer that is still starting would be left on gRPC for as long as it runs.
        let open_result =
            timeout(CONNECT_TIMEOUT, framing::open(stream, Some(&hello))).await.map_err(|_| "timed out waiting for a hello")?;
        let Ok((mut reader, writer)) = open_result else { return Ok(None) };
        let first_message = timeout(CONNECT_TIMEOUT, reader.next()).await.map_err(|_| "timed out waiting for a hello")?;
        let hello = match first_message.map_err(|error| error.to_string())? {
            (Tag::HELLO, body) => Hello::decode(body).ok(),
            (Tag::REJECTION, body) => {
                let text = String::from_utf8_lossy(&body);
                let (code, reason) = text.split_once('\n').unwrap_or(("", &text));
                return Err(self.handle_rejection(peer, code, reason));
            }
            _ => None,
        };
        Ok(Some((reader, writer, self.admit(peer, hello).await?)))
    }

    /// Opens a reverse connection whenever the peer has none to this node.
    async fn ensure_incoming_connection(&self, peer: &Peer) -> Infallible {
        let mut was_missing = true;
        loop {
            tokio::time::sleep(REVERSE_CONNECTION_DELAY).await;
            let is_missing = !self.shared.reverse_connections.has_incoming(peer.node_id);
            if std::mem::replace(&mut was_missing, is_missing)
                && is_missing
                && let Ok(Some((reader, writer, _))) = self.open_framed(peer, true).await
            {
                tracing::warn!(
                    peer = peer.name,
                    "the peer cannot reach this node, so this node connects in both directions: check this node's peer address"
                );
                if let Err(error) = self.inbound.read_reverse_connection(peer.node_id, reader, writer).await {
                    tracing::debug!(%error, "a reverse connection closed");
                }
            }
        }
    }

    /// Sends on a reverse connection that the peer has opened, until it closes.
    async fn send_on_reverse_connection(
        &self,
        peer: &Peer,
        (reader, writer): (Reader, Writer),
        outbox: &Outbox,
        backoff: &mut Duration,
        metrics: &OutboundMetrics,
    ) -> Result<(), String> {
        outbox.connect_framed(writer, metrics.sent_bytes.clone());
        self.report_connected(peer, "reverse", backoff).await;
        Err(drive_connection(reader, outbox, &metrics.round_trip_seconds).await)
    }

    async fn run_grpc_connection(
        &self,
        peer: &Peer,
        outbox: &Arc<Outbox>,
        backoff: &mut Duration,
        metrics: &OutboundMetrics,
    ) -> Result<(), String> {
        let channel =
            timeout(CONNECT_TIMEOUT, connect(&self.dialer, &peer.address)).await.map_err(|_| "timed out connecting".to_string())??;
        let mut client = PeerClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let stream = outbox.create_grpc_stream(self.shared.build_hello(peer.node_id), metrics.sent_bytes.clone());
        let handshake = async {
            let mut responses = client.stream(stream).await?.into_inner();
            let first_message = responses.message().await?;
            Ok::<_, tonic::Status>((responses, first_message))
        };
        let handshake_result = timeout(CONNECT_TIMEOUT, handshake).await.map_err(|_| "timed out waiting for a hello".to_string())?;
        let (mut responses, first_message) = handshake_result.map_err(|status| {
            let code = status.metadata().get(REJECTION_METADATA_KEY).and_then(|code| code.to_str().ok()).unwrap_or_default();
            self.handle_rejection(peer, code, status.message())
        })?;
        self.admit(peer, first_message.and_then(|frames| frames.hello)).await?;
        outbox.connect_grpc();
        self.report_connected(peer, "grpc", backoff).await;
        // No further messages arrive in this direction. The stream ends when the peer stops or the connection closes.
        let mut ping_interval = tokio::time::interval(PING_INTERVAL);
        loop {
            tokio::select! {
                response = responses.message() => match response {
                    Ok(Some(_)) => {}
                    Ok(None) => return Err("the peer closed the stream".into()),
                    Err(status) => return Err(status.message().to_string()),
                },
                _ = ping_interval.tick() => drop(tokio::spawn(measure_round_trip(client.clone(), metrics.round_trip_seconds.clone()))),
            }
        }
    }

    /// Checks the hello in the peer's response and passes it to the driver. Returns the peer's feature level.
    async fn admit(&self, peer: &Peer, hello: Option<Hello>) -> Result<u32, String> {
        let hello = hello.ok_or("the peer did not send a valid hello")?;
        if hello.node != peer.node_id {
            return Err(format!("expected {} at {}, but another node responded: correct the addresses", peer.name, peer.address));
        }
        let peer_info = self.shared.admit(&hello, Side::Acceptor).await.map_err(|rejection| rejection.reason)?;
        lock(&self.shared.peer_verdicts).disk_rejections.remove(&peer.node_id);
        let _ = self.shared.inbox.send(PeerEvent::Hello(peer.node_id, peer_info)).await;
        Ok(hello.level)
    }

    async fn report_connected(&self, peer: &Peer, transport: &str, backoff: &mut Duration) {
        *backoff = BACKOFF_MIN;
        tracing::info!(peer = peer.name, address = peer.address, transport, "connected to the peer");
        let _ = self.shared.inbox.send(PeerEvent::Health(peer.node_id, Health::Up)).await;
    }

    /// Returns the reason for a rejection. If the peer rejects this node's disk, records that for the driver.
    fn handle_rejection(&self, peer: &Peer, code: &str, reason: &str) -> String {
        let reason = reason.to_owned();
        let mut peer_verdicts = lock(&self.shared.peer_verdicts);
        let previous_reason = match RejectionKind::from_code(code) {
            RejectionKind::Other => return reason,
            RejectionKind::Unverified { run } => {
                lock(&self.shared.verified_runs).insert(peer.node_id, run);
                return reason;
            }
            RejectionKind::Removed => {
                peer_verdicts.is_removed = true;
                return reason;
            }
            RejectionKind::ReplacedDisk => peer_verdicts.disk_rejections.insert(peer.node_id, reason.clone()),
            RejectionKind::StaleDisk => peer_verdicts.stale_disk_reason.replace(reason.clone()),
        };
        if previous_reason.as_ref() != Some(&reason) {
            tracing::error!(peer = peer.name, "this node's disk was rejected: {reason}");
        }
        reason
    }
}

/// Sends pings on a framed connection, and writes the data that flushes left unsent. Returns why the connection closed.
async fn drive_connection(mut reader: Reader, outbox: &Outbox, round_trips: &Histogram) -> String {
    let start = Instant::now();
    let mut ping_timer = tokio::time::interval(PING_INTERVAL);
    ping_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut pong_deadline = None;
    loop {
        tokio::select! {
            // A response that arrived while this process was stalled takes precedence over the deadline.
            biased;
            error = poll_fn(|cx| outbox.poll_closed(cx)) => return error.to_string(),
            frame = reader.next() => match frame {
                Ok((tag, mut body)) => {
                    pong_deadline = None;
                    if let (Tag::PONG, Ok(sent_us)) = (tag, body.try_get_u64_le()) {
                        round_trips.observe(start.elapsed().saturating_sub(Duration::from_micros(sent_us)).as_secs_f64());
                    }
                }
                Err(error) => return error.to_string(),
            },
            _ = ping_timer.tick() => {
                outbox.ping(start.elapsed().as_micros() as u64);
                pong_deadline.get_or_insert(Instant::now() + PING_TIMEOUT);
            }
            () = tokio::time::sleep_until(pong_deadline.unwrap_or(start).into()), if pong_deadline.is_some() => {
                return format!("the peer did not respond to a ping within {} s", PING_TIMEOUT.as_secs());
            }
        }
    }
}

/// Measures a round trip, regardless of the response.
async fn measure_round_trip(mut client: PeerClient<Channel>, round_trips: Histogram) {
    let start = Instant::now();
    if timeout(PING_INTERVAL, client.ping(PingRequest {})).await.is_ok() {
        round_trips.observe(start.elapsed().as_secs_f64());
    }
}

pub(crate) async fn connect(dialer: &Dialer, address: &str) -> Result<Channel, String> {
    // The URI of a Unix socket only names the authority.
    let url = if concur_tls::unix_path(address).is_some() { "http://localhost".to_owned() } else { concur_tls::url(address) };
    let endpoint = Endpoint::from_shared(url).map_err(|error| error.to_string())?;
    let endpoint = endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .initial_stream_window_size(16 << 20)
        .initial_connection_window_size(32 << 20)
        .http2_keep_alive_interval(PING_TIMEOUT)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true);
    endpoint.connect_with_connector(dialer.connector_to(address)).await.map_err(|error| {
        let mut text = error.to_string();
        let mut source = std::error::Error::source(&error);
        while let Some(cause) = source {
            text = cause.to_string();
            source = cause.source();
        }
        text
    })
}
