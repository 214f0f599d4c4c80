//! Dialling: one task a peer, which connects, sends what waits, and connects again.

use super::accept::Accepting;
use super::framed::{self, PING_EVERY, Reader, Tag, Writer};
use super::hello::{Kind, MESSAGE_BYTES_MAX, REFUSED, Shared, Side};
use super::outbox::Outbox;
use super::reverse::REVERSE_LEVEL;
use crate::metrics::ToPeer;
use crate::node::peers::known::{FromPeer, Peer, lock};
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

/// How long to wait before the first new attempt, and the longest wait.
const PAUSE: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// How long a connection, and the hello on it, may take.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(3);
/// How long a peer may stay silent after a ping.
const SILENCE: Duration = Duration::from_secs(5);

/// How long a connected peer has to dial this node, before this node opens a reverse connection.
const REVERSE_AFTER: Duration = Duration::from_secs(1);

/// What every task that dials knows.
pub(super) struct Dial {
    pub(super) shared: Shared,
    pub(super) accepting: Accepting,
    pub(super) dialer: Dialer,
}

impl Dial {
    /// Keeps a stream to `peer` until the outbox is closed. Each attempt looks up the peer's incarnation in the directory, as the peer may
    /// have been rebuilt since.
    pub(super) async fn run(self, mut peer: Peer, outbox: Arc<Outbox>) {
        let mut pause = PAUSE;
        let mut told = String::new();
        let metrics = self.shared.metrics.to(peer.node);
        let (mut offers, mut offered, mut failures) = (self.shared.reverse.subscribe(peer.node), None, 0);
        while !outbox.is_closed() && !self.shared.inbox.is_closed() {
            if let Some(known) = lock(&self.shared.directory).peers.get(&peer.node) {
                peer.clone_from(known);
            }
            if let Some(fallback) = (failures % (1 + peer.fallbacks.len())).checked_sub(1) {
                peer.address.clone_from(&peer.fallbacks[fallback]);
            }
            outbox.dial();
            let ended = match offered.take() {
                Some(connection) => self.send_on_reverse(&peer, connection, &outbox, &mut pause, &metrics).await,
                None => tokio::select! {
                    ended = self.once(&peer, &outbox, &mut pause, &metrics) => ended,
                    Some(connection) = offers.recv() => {
                        offered = Some(connection);
                        outbox.disconnect();
                        continue;
                    }
                },
            };
            failures += 1;
            outbox.disconnect();
            if outbox.is_closed() {
                return; // Another task speaks for the peer, or nobody.
            }
            metrics.failed.inc();
            if self.shared.inbox.send(FromPeer::Health(peer.node, Health::Down)).await.is_err() {
                return;
            }
            if let Err(why) = ended
                && why != told
            {
                tracing::info!(peer = peer.name, address = peer.address, "no connection to the peer: {why}");
                told = why;
            }
            offered = timeout(pause, offers.recv()).await.ok().flatten();
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Runs one connection to its end: a framed one, or a gRPC stream if the peer rejects the preface.
    async fn once(&self, peer: &Peer, outbox: &Arc<Outbox>, pause: &mut Duration, metrics: &ToPeer) -> Result<(), String> {
        let Some((reader, writer, level)) = self.open_framed(peer, false).await? else {
            return self.once_by_grpc(peer, outbox, pause, metrics).await;
        };
        outbox.connect_framed(writer, metrics.sent.clone());
        self.connected(peer, "framed", pause).await;
        tokio::select! {
            why = tend(reader, outbox, &metrics.round_trips) => Err(why),
            never = self.keep_incoming(peer), if level >= REVERSE_LEVEL => match never {},
        }
    }

    /// Opens a framed connection and exchanges hellos. Returns the peer's feature level too, or `None` if it rejects the preface.
    async fn open_framed(&self, peer: &Peer, reverse: bool) -> Result<Option<(Reader, Writer, u32)>, String> {
        let stream = timeout(CONNECT_TIME_MAX, self.dialer.dial(&peer.address))
            .await
            .map_err(|_| "no answer")?
            .map_err(|error| error.to_string())?;
        let hello = Hello { reverse, ..self.shared.hello(peer.node) }.encode_to_vec();
        // Silence is no rejection: a peer that is still starting would be left with gRPC for as long as it runs.
        let opened = timeout(CONNECT_TIME_MAX, framed::open(stream, Some(&hello))).await.map_err(|_| "no hello")?;
        let Ok((mut reader, writer)) = opened else { return Ok(None) };
        let first = timeout(CONNECT_TIME_MAX, reader.next()).await.map_err(|_| "no hello")?;
        let hello = match first.map_err(|error| error.to_string())? {
            (Tag::HELLO, body) => Hello::decode(body).ok(),
            (Tag::REFUSAL, body) => {
                let text = String::from_utf8_lossy(&body);
                let (code, why) = text.split_once('\n').unwrap_or(("", &text));
                return Err(self.turned_away(peer, code, why));
            }
            _ => None,
        };
        Ok(Some((reader, writer, self.admit(peer, hello).await?)))
    }

    /// Opens a reverse connection whenever the peer has none to this node.
    async fn keep_incoming(&self, peer: &Peer) -> Infallible {
        let mut was_missing = true;
        loop {
            tokio::time::sleep(REVERSE_AFTER).await;
            let is_missing = !self.shared.reverse.has_incoming(peer.node);
            if std::mem::replace(&mut was_missing, is_missing)
                && is_missing
                && let Ok(Some((reader, writer, _))) = self.open_framed(peer, true).await
            {
                tracing::warn!(
                    peer = peer.name,
                    "the peer does not reach this node, so this node connects in both directions: check its peer address"
                );
                if let Err(error) = self.accepting.receive(peer.node, reader, writer).await {
                    tracing::debug!(%error, "a reverse connection ended");
                }
            }
        }
    }

    /// Sends on a connection that the peer has opened for that, until it ends.
    async fn send_on_reverse(
        &self,
        peer: &Peer,
        (reader, writer): (Reader, Writer),
        outbox: &Outbox,
        pause: &mut Duration,
        metrics: &ToPeer,
    ) -> Result<(), String> {
        outbox.connect_framed(writer, metrics.sent.clone());
        self.connected(peer, "reverse", pause).await;
        Err(tend(reader, outbox, &metrics.round_trips).await)
    }

    async fn once_by_grpc(&self, peer: &Peer, outbox: &Arc<Outbox>, pause: &mut Duration, metrics: &ToPeer) -> Result<(), String> {
        let channel = timeout(CONNECT_TIME_MAX, connect(&self.dialer, &peer.address)).await.map_err(|_| "no answer".to_string())??;
        let mut client = PeerClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let stream = outbox.stream(self.shared.hello(peer.node), metrics.sent.clone());
        let greeting = async {
            let mut answers = client.stream(stream).await?.into_inner();
            let first = answers.message().await?;
            Ok::<_, tonic::Status>((answers, first))
        };
        let greeted = timeout(CONNECT_TIME_MAX, greeting).await.map_err(|_| "no hello".to_string())?;
        let (mut answers, first) = greeted.map_err(|status| {
            let code = status.metadata().get(REFUSED).and_then(|code| code.to_str().ok()).unwrap_or_default();
            self.turned_away(peer, code, status.message())
        })?;
        self.admit(peer, first.and_then(|frames| frames.hello)).await?;
        outbox.connect();
        self.connected(peer, "grpc", pause).await;
        // Nothing more comes on this side: it ends when the peer, or the connection, does.
        let mut looks = tokio::time::interval(PING_EVERY);
        loop {
            tokio::select! {
                answer = answers.message() => match answer {
                    Ok(Some(_)) => {}
                    Ok(None) => return Err("the peer closed the stream".into()),
                    Err(status) => return Err(status.message().to_string()),
                },
                _ = looks.tick() => drop(tokio::spawn(measure(client.clone(), metrics.round_trips.clone()))),
            }
        }
    }

    /// Checks the peer's answering hello, and passes it to the driver. Returns its feature level.
    async fn admit(&self, peer: &Peer, hello: Option<Hello>) -> Result<u32, String> {
        let hello = hello.ok_or("the peer did not say who it is")?;
        if hello.node != peer.node {
            return Err(format!("{} was looked for at {}, and another node answers there: correct the addresses", peer.name, peer.address));
        }
        let met = self.shared.admit(&hello, Side::Callee).await.map_err(|refusal| refusal.why)?;
        lock(&self.shared.standing).refused.remove(&peer.node);
        let _ = self.shared.inbox.send(FromPeer::Met(peer.node, met)).await;
        Ok(hello.level)
    }

    async fn connected(&self, peer: &Peer, transport: &str, pause: &mut Duration) {
        *pause = PAUSE;
        tracing::info!(peer = peer.name, address = peer.address, transport, "connected to the peer");
        let _ = self.shared.inbox.send(FromPeer::Health(peer.node, Health::Up)).await;
    }

    /// Returns the reason of a refusal. If the peer refuses this node's disk, records that for the driver.
    fn turned_away(&self, peer: &Peer, code: &str, why: &str) -> String {
        let why = why.to_owned();
        let mut standing = lock(&self.shared.standing);
        let known = match Kind::of(code) {
            Kind::Caller => return why,
            Kind::Unverified { run } => {
                lock(&self.shared.reached).insert(peer.node, run);
                return why;
            }
            Kind::Removed => {
                standing.removed = true;
                return why;
            }
            Kind::OtherDisk => standing.refused.insert(peer.node, why.clone()),
            Kind::OldCopy => standing.old_copy.replace(why.clone()),
        };
        if known.as_ref() != Some(&why) {
            tracing::error!(peer = peer.name, "the disk of this node is refused: {why}");
        }
        why
    }
}

/// Pings on a framed connection and writes what flushes left over. Returns why the connection ended.
async fn tend(mut reader: Reader, outbox: &Outbox, round_trips: &Histogram) -> String {
    let began = Instant::now();
    let mut pings = tokio::time::interval(PING_EVERY);
    pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut answer_by = None;
    loop {
        tokio::select! {
            // An answer that came while this process was stalled counts before the deadline does.
            biased;
            error = poll_fn(|cx| outbox.poll_broken(cx)) => return error.to_string(),
            frame = reader.next() => match frame {
                Ok((tag, mut body)) => {
                    answer_by = None;
                    if let (Tag::PONG, Ok(sent_us)) = (tag, body.try_get_u64_le()) {
                        round_trips.observe(began.elapsed().saturating_sub(Duration::from_micros(sent_us)).as_secs_f64());
                    }
                }
                Err(error) => return error.to_string(),
            },
            _ = pings.tick() => {
                outbox.ping(began.elapsed().as_micros() as u64);
                answer_by.get_or_insert(Instant::now() + SILENCE);
            }
            () = tokio::time::sleep_until(answer_by.unwrap_or(began).into()), if answer_by.is_some() => {
                return format!("the peer answered no ping within {} s", SILENCE.as_secs());
            }
        }
    }
}

/// Measures a round trip, whatever the answer is.
async fn measure(mut client: PeerClient<Channel>, round_trips: Histogram) {
    let began = Instant::now();
    if timeout(PING_EVERY, client.ping(PingRequest {})).await.is_ok() {
        round_trips.observe(began.elapsed().as_secs_f64());
    }
}

pub(crate) async fn connect(dialer: &Dialer, address: &str) -> Result<Channel, String> {
    // The URI of a Unix socket only names the authority.
    let url = if concur_tls::unix_path(address).is_some() { "http://localhost".to_owned() } else { concur_tls::url(address) };
    let endpoint = Endpoint::from_shared(url).map_err(|error| error.to_string())?;
    let endpoint = endpoint
        .connect_timeout(CONNECT_TIME_MAX)
        .initial_stream_window_size(16 << 20)
        .initial_connection_window_size(32 << 20)
        .http2_keep_alive_interval(SILENCE)
        .keep_alive_timeout(SILENCE)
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
