//! The sending side of an open stream, on each transport. Every function runs until the stream fails, and returns the reason.

use super::framing::{Reader, Tag};
use super::grpc_channel::{GrpcChannel, describe_status};
use super::liveness::{PING_TIMEOUT, PingMonitor, ping_timeout_message, ping_timer};
use super::outbox::Outbox;
use crate::metrics::RoundTripObserver;
use bytes::Buf;
use concur_proto::concur::peer::v1::peer_client::PeerClient;
use concur_proto::concur::peer::v1::{Frames, PingRequest};
use std::future::poll_fn;
use std::time::Instant;
use tokio::time::timeout;
use tonic::{Code, Streaming};

/// A stream is closed after this many consecutive `Ping` calls have failed. One can fail because a proxy replaces the connection.
const FAILED_PING_CALLS_MAX: u32 = 2;

/// Sends pings on a framed connection, and writes the data that flushes left unsent.
pub(super) async fn drive_framed(mut reader: Reader, outbox: &Outbox, round_trips: &RoundTripObserver) -> String {
    let mut pings = PingMonitor::new(outbox, round_trips);
    loop {
        tokio::select! {
            // A response that arrived while this process was stalled takes precedence over the deadline.
            biased;
            error = poll_fn(|cx| outbox.poll_closed(cx)) => return error.to_string(),
            frame = reader.next() => match frame {
                Ok((tag, mut body)) => pings.record_reply(body.try_get_u64_le().ok().filter(|_| tag == Tag::PONG)),
                Err(error) => return error.to_string(),
            },
            reason = pings.wait_for_timeout() => return reason,
        }
    }
}

/// Sends pings on a gRPC stream. The stream's own task sends the envelopes.
pub(super) async fn drive_grpc(mut replies: Streaming<Frames>, outbox: &Outbox, round_trips: &RoundTripObserver) -> String {
    let mut pings = PingMonitor::new(outbox, round_trips);
    loop {
        tokio::select! {
            biased;
            reply = next_reply(&mut replies) => match reply {
                Ok(reply) => pings.record_reply(reply.pong),
                Err(reason) => return reason,
            },
            reason = pings.wait_for_timeout() => return reason,
        }
    }
}

/// Monitors a gRPC stream to a release that does not return pings on it, with separate `Ping` calls.
pub(super) async fn drive_legacy_grpc(mut replies: Streaming<Frames>, channel: GrpcChannel, round_trips: &RoundTripObserver) -> String {
    let read_replies = async {
        loop {
            if let Err(reason) = next_reply(&mut replies).await {
                return reason;
            }
        }
    };
    let call_ping = async {
        let (mut client, mut timer, mut failure_count) = (PeerClient::new(channel), ping_timer(), 0);
        while failure_count < FAILED_PING_CALLS_MAX {
            timer.tick().await;
            let start = Instant::now();
            let response = timeout(PING_TIMEOUT, client.ping(PingRequest {})).await;
            // The first release lacks the method, but its rejection is a response too.
            if response.is_ok_and(|response| response.err().is_none_or(|status| status.code() == Code::Unimplemented)) {
                round_trips.observe(start.elapsed());
                failure_count = 0;
            } else {
                failure_count += 1;
            }
        }
        ping_timeout_message()
    };
    tokio::select! {
        reason = read_replies => reason,
        reason = call_ping => reason,
    }
}

async fn next_reply(replies: &mut Streaming<Frames>) -> Result<Frames, String> {
    replies.message().await.map_err(|status| describe_status(&status))?.ok_or_else(|| "the peer closed the stream".into())
}
