//! The dial task. There is one per peer: it connects, sends the queued envelopes, and reconnects after a failure.

use super::acceptor::{InboundHandler, REPLIES_MAX};
use super::fragments::MESSAGE_BYTES_MAX;
use super::framing::{self, Reader, Tag, Writer};
use super::grpc_channel::{CONNECT_TIMEOUT, GrpcChannel, describe_status, dial_peer};
use super::handshake::{CHECKED_PREFIX, REJECTION_METADATA_KEY, RejectionKind, SharedPeerState, Side};
use super::outbox::Outbox;
use super::reverse_connections::ReverseConnection;
use super::sending::{drive_framed, drive_grpc};
use crate::metrics::{ConnectedGuard, OutboundMetrics};
use crate::peers::StreamProtocol;
use crate::peers::peer_info::{Peer, PeerEvent, lock};
use concur_base::Health;
use concur_proto::concur::peer::v1::peer_client::PeerClient;
use concur_proto::concur::peer::v1::{Frames, Hello};
use concur_tls::{Dialer, timeout_after_lookup};
use prost::Message;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::Streaming;

/// The initial and the maximum backoff between connection attempts.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// How long a connected peer has to dial this node, before this node opens a reverse connection.
const REVERSE_CONNECTION_DELAY: Duration = Duration::from_secs(1);

/// The inputs of a dial task.
pub(super) struct DialTask {
    pub(super) shared: SharedPeerState,
    pub(super) inbound: InboundHandler,
    pub(super) dialer: Dialer,
    pub(super) protocol: StreamProtocol,
    pub(super) outbox: Arc<Outbox>,
    pub(super) metrics: OutboundMetrics,
}

/// The state that a dial task keeps between connections.
struct RetryState {
    backoff: Duration,
    has_logged_fallback: bool,
}

/// A framed connection to an admitted peer.
struct FramedConnection {
    reader: Reader,
    writer: Writer,
}

/// A gRPC stream to an admitted peer.
struct GrpcConnection {
    /// Dropping the channel closes the stream.
    channel: GrpcChannel,
    responses: Streaming<Frames>,
}

impl DialTask {
    /// Keeps a stream to `peer` open until the outbox is closed. Each attempt looks up the peer's incarnation in the directory, as the peer
    /// may have been rebuilt since.
    pub(super) async fn run(self, mut peer: Peer) {
        let mut retry = RetryState { backoff: BACKOFF_MIN, has_logged_fallback: false };
        let mut logged_reason = String::new();
        let (mut reverse_connections, mut reverse_connection, mut failure_count) =
            (self.shared.reverse_connections.subscribe(peer.node_id), None, 0);
        while !self.outbox.is_closed() && !self.shared.inbox.is_closed() {
            if let Some(current_peer) = lock(&self.shared.directory).peers.get(&peer.node_id) {
                peer.clone_from(current_peer);
            }
            if let Some(fallback_index) = (failure_count % (1 + peer.fallback_addresses.len())).checked_sub(1) {
                peer.address.clone_from(&peer.fallback_addresses[fallback_index]);
            }
            self.outbox.begin_dial();
            let mut generation = self.shared.lineage.watch_generation();
            let history_change = async {
                let _ = generation.changed().await;
                "this node has adopted a history, and reconnects".to_owned()
            };
            let reason = match reverse_connection.take() {
                Some(connection) => tokio::select! {
                    reason = history_change => reason,
                    reason = self.send_on_reverse_connection(&peer, connection, &mut retry) => reason,
                },
                None => tokio::select! {
                    reason = history_change => reason,
                    Err(reason) = self.run_connection(&peer, &mut retry) => reason,
                    Some(connection) = reverse_connections.recv() => {
                        reverse_connection = Some(connection);
                        self.outbox.disconnect();
                        continue;
                    }
                },
            };
            failure_count += 1;
            self.outbox.disconnect();
            if self.outbox.is_closed() {
                return; // Another task has taken over the peer, or the peer was dropped.
            }
            self.metrics.failures.inc();
            if self.shared.inbox.send(PeerEvent::Health(peer.node_id, Health::Down)).await.is_err() {
                return;
            }
            if reason != logged_reason {
                tracing::info!(peer = peer.name, address = peer.address, "no connection to the peer: {reason}");
                logged_reason = reason;
            }
            reverse_connection = timeout(retry.backoff, reverse_connections.recv()).await.ok().flatten();
            retry.backoff = (retry.backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// Opens one connection and sends on it, until either fails.
    async fn run_connection(&self, peer: &Peer, retry: &mut RetryState) -> Result<Infallible, String> {
        let prefers_frames = self.protocol == StreamProtocol::Tcp;
        if prefers_frames && let Some(connection) = self.open_framed(peer, false).await? {
            return Err(self.send_framed(peer, connection, retry).await);
        }
        let grpc_connection = self.open_grpc(peer, false, self.outbox.create_grpc_stream(self.metrics.sent_bytes.clone())).await?;
        if prefers_frames {
            // A restarting peer, or a TCP proxy in front of it, also closes connections. Only a rejection by a running peer counts.
            if let Some(connection) = self.open_framed(peer, false).await? {
                drop(grpc_connection);
                return Err(self.send_framed(peer, connection, retry).await);
            }
            if !std::mem::replace(&mut retry.has_logged_fallback, true) {
                tracing::warn!(
                    peer = peer.name,
                    address = peer.address,
                    "the peer's address rejects framed TCP, so this node falls back to gRPC: if an HTTP/2 proxy is in between, set \
                    `network.protocol = \"grpc\"` or --peer-transport grpc"
                );
            }
        }
        Err(self.send_grpc(peer, grpc_connection, retry).await)
    }

    /// Opens a framed connection and exchanges hellos. Returns `None` if the other side rejects the preface.
    async fn open_framed(&self, peer: &Peer, is_reverse: bool) -> Result<Option<FramedConnection>, String> {
        let stream = dial_peer(&self.dialer, &peer.address).await?;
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
        self.admit(peer, hello).await?;
        Ok(Some(FramedConnection { reader, writer }))
    }

    /// Opens a gRPC stream on a new connection and exchanges hellos. `messages` follow this node's hello.
    async fn open_grpc(
        &self,
        peer: &Peer,
        is_reverse: bool,
        messages: impl Stream<Item = Frames> + Send + 'static,
    ) -> Result<GrpcConnection, String> {
        let channel = timeout_after_lookup(&peer.address, CONNECT_TIMEOUT, GrpcChannel::connect(&self.dialer, &peer.address))
            .await
            .map_err(|_| "timed out connecting")??;
        let mut client = PeerClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let hello = Hello { reverse: is_reverse, ..self.shared.build_hello(peer.node_id) };
        let requests = tokio_stream::once(Frames { hello: Some(hello), ..Frames::default() }).chain(messages);
        let handshake = async {
            let mut responses = client.stream(requests).await?.into_inner();
            let first_message = responses.message().await?;
            Ok::<_, tonic::Status>((responses, first_message))
        };
        let handshake_result = timeout(CONNECT_TIMEOUT, handshake).await.map_err(|_| "timed out waiting for a hello")?;
        let (responses, first_message) = handshake_result.map_err(|status| {
            let code = status.metadata().get(REJECTION_METADATA_KEY).and_then(|code| code.to_str().ok()).unwrap_or_default();
            self.handle_rejection(peer, code, &describe_status(&status))
        })?;
        self.admit(peer, first_message.and_then(|frames| frames.hello)).await?;
        Ok(GrpcConnection { channel, responses })
    }

    /// Sends on a framed connection. Returns why it closed.
    async fn send_framed(&self, peer: &Peer, connection: FramedConnection, retry: &mut RetryState) -> String {
        let FramedConnection { reader, writer } = connection;
        self.outbox.connect_framed(writer, self.metrics.sent_bytes.clone());
        let _connected = self.report_connected(peer, StreamProtocol::Tcp, false, retry).await;
        tokio::select! {
            reason = drive_framed(reader, &self.outbox, &self.metrics.round_trips) => reason,
            never = self.ensure_incoming_connection(peer, StreamProtocol::Tcp) => match never {},
        }
    }

    /// Sends on a gRPC stream. Returns why it closed.
    async fn send_grpc(&self, peer: &Peer, connection: GrpcConnection, retry: &mut RetryState) -> String {
        let GrpcConnection { channel: _channel, responses } = connection;
        self.outbox.connect_grpc();
        let _connected = self.report_connected(peer, StreamProtocol::Grpc, false, retry).await;
        tokio::select! {
            reason = drive_grpc(responses, &self.outbox, &self.metrics.round_trips) => reason,
            never = self.ensure_incoming_connection(peer, StreamProtocol::Grpc) => match never {},
        }
    }

    /// Sends on a reverse connection that the peer has opened. Returns why it closed.
    async fn send_on_reverse_connection(&self, peer: &Peer, connection: ReverseConnection, retry: &mut RetryState) -> String {
        let Self { outbox, metrics, .. } = self;
        match connection {
            ReverseConnection::Framed(reader, writer) => {
                outbox.connect_framed(writer, metrics.sent_bytes.clone());
                let _connected = self.report_connected(peer, StreamProtocol::Tcp, true, retry).await;
                drive_framed(reader, outbox, &metrics.round_trips).await
            }
            ReverseConnection::Grpc { replies, response_body } => {
                if response_body.send(outbox.create_grpc_stream(metrics.sent_bytes.clone())).is_err() {
                    return "the peer closed the stream".into();
                }
                outbox.connect_grpc();
                let _connected = self.report_connected(peer, StreamProtocol::Grpc, true, retry).await;
                drive_grpc(*replies, outbox, &metrics.round_trips).await
            }
        }
    }

    /// Opens a reverse connection whenever the peer has none to this node.
    async fn ensure_incoming_connection(&self, peer: &Peer, protocol: StreamProtocol) -> Infallible {
        let mut was_missing = true;
        loop {
            tokio::time::sleep(REVERSE_CONNECTION_DELAY).await;
            let is_missing = !self.shared.reverse_connections.has_incoming(peer.node_id);
            if std::mem::replace(&mut was_missing, is_missing)
                && is_missing
                && let Err(reason) = self.receive_on_reverse_connection(peer, protocol).await
            {
                tracing::debug!(peer = peer.name, "a reverse connection failed: {reason}");
            }
        }
    }

    /// Opens a reverse connection, and receives on it until it closes.
    async fn receive_on_reverse_connection(&self, peer: &Peer, protocol: StreamProtocol) -> Result<(), String> {
        let log_warning = || {
            tracing::warn!(
                peer = peer.name,
                "the peer cannot reach this node, so this node connects in both directions: check this node's peer address"
            );
        };
        let read_result = match protocol {
            StreamProtocol::Tcp => {
                let FramedConnection { reader, writer } = self.open_framed(peer, true).await?.ok_or("the preface was rejected")?;
                log_warning();
                self.inbound.read_reverse_framed(peer.node_id, reader, writer).await
            }
            StreamProtocol::Grpc => {
                let (reply_sender, replies) = mpsc::channel(REPLIES_MAX);
                let GrpcConnection { channel, responses } = self.open_grpc(peer, true, ReceiverStream::new(replies)).await?;
                log_warning();
                self.inbound.read_reverse_grpc(peer.node_id, responses, channel.progress.clone(), reply_sender).await
            }
        };
        read_result.map_err(|error| error.to_string())
    }

    /// Checks the hello in the peer's response, and passes it to the driver.
    async fn admit(&self, peer: &Peer, hello: Option<Hello>) -> Result<(), String> {
        let hello = hello.ok_or("the peer did not send a valid hello")?;
        if hello.node != peer.node_id {
            return Err(format!("expected {} at {}, but another node responded: correct the addresses", peer.name, peer.address));
        }
        let peer_info = self.shared.admit(&hello, Side::Acceptor).await.map_err(|rejection| rejection.reason)?;
        lock(&self.shared.peer_verdicts).record_acceptance(peer.node_id);
        self.shared.lineage.clear_refusals(&peer.address);
        let _ = self.shared.inbox.send(PeerEvent::Hello(peer.node_id, peer_info)).await;
        Ok(())
    }

    /// Reports a new stream to the log, the driver, the metrics and the handshake. It counts until the result is dropped.
    async fn report_connected(
        &self,
        peer: &Peer,
        protocol: StreamProtocol,
        is_reverse: bool,
        retry: &mut RetryState,
    ) -> (ConnectedGuard, Arc<()>) {
        retry.backoff = BACKOFF_MIN;
        let (transport, reverse) = (protocol.name(), is_reverse.then_some(true));
        tracing::info!(peer = peer.name, address = peer.address, transport, reverse, "connected to the peer");
        let _ = self.shared.inbox.send(PeerEvent::Health(peer.node_id, Health::Up)).await;

        let token = Arc::new(());
        lock(&self.shared.connections).insert(peer.node_id, Arc::downgrade(&token));
        (self.shared.metrics.count_connected(peer.node_id, transport), token)
    }

    /// Returns the reason for a rejection. If the peer rejects this node's disk, records that for the driver.
    fn handle_rejection(&self, peer: &Peer, code: &str, reason: &str) -> String {
        let reason = reason.to_owned();
        let mut peer_verdicts = lock(&self.shared.peer_verdicts);
        let previous_reason = match RejectionKind::from_code(code) {
            RejectionKind::Other => return reason,
            RejectionKind::Removed | RejectionKind::ReplacedDisk if !code.starts_with(CHECKED_PREFIX) => {
                return format!("it runs an earlier release and may belong to another history, so this node ignores its verdict: {reason}");
            }
            RejectionKind::OtherHistory => {
                if self.shared.lineage.record_refusal(&peer.address, true) {
                    tracing::warn!(peer = peer.name, address = peer.address, "{reason}");
                }
                peer_verdicts.disk_rejections.remove(&peer.node_id);
                return "it belongs to another history".into();
            }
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
