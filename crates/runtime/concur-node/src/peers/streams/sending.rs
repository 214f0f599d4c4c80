//! The sending side of an open stream, on each transport. Every function runs until the stream fails, and returns the reason.

use super::framing::{Reader, Tag};
use super::grpc_channel::describe_status;
use super::liveness::PingMonitor;
use super::outbox::Outbox;
use crate::metrics::RoundTripObserver;
use bytes::Buf;
use concur_proto::concur::peer::v1::Frames;
use std::future::poll_fn;
use tonic::Streaming;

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

async fn next_reply(replies: &mut Streaming<Frames>) -> Result<Frames, String> {
    replies.message().await.map_err(|status| describe_status(&status))?.ok_or_else(|| "the peer closed the stream".into())
}
