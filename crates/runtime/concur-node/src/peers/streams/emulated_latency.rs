//! Emulated latency: delays a peer's messages by a configured time, so that a multi-region cluster can be tested on one machine.

use crate::peers::peer_info::{INBOX_MAX, PeerEvent};
use std::time::Duration;
use tokio::sync::mpsc::{self, Sender};
use tokio::time::Instant;

/// The path from one peer's stream to the node's inbox.
pub(super) enum DeliveryPath {
    /// Messages are delivered immediately.
    Direct(Sender<PeerEvent>),
    /// Messages are delivered after this one-way delay.
    Delayed(Duration, Sender<(Instant, PeerEvent)>),
}

impl DeliveryPath {
    /// Creates a path that delays messages by half of `round_trip`.
    pub(super) fn new(inbox: Sender<PeerEvent>, round_trip: Duration) -> Self {
        if round_trip.is_zero() {
            return Self::Direct(inbox);
        }
        let (sender, mut in_flight) = mpsc::channel::<(Instant, PeerEvent)>(INBOX_MAX);
        tokio::spawn(async move {
            while let Some((arrives_at, message)) = in_flight.recv().await {
                tokio::time::sleep_until(arrives_at).await;
                if inbox.send(message).await.is_err() {
                    return;
                }
            }
        });
        Self::Delayed(round_trip / 2, sender)
    }

    /// Delivers a message. Returns whether the inbox is still open.
    pub(super) async fn send(&self, message: PeerEvent) -> bool {
        match self {
            Self::Direct(inbox) => match inbox.try_send(message) {
                Ok(()) => true,
                Err(error) => inbox.send(error.into_inner()).await.is_ok(),
            },
            Self::Delayed(delay, sender) => sender.send((Instant::now() + *delay, message)).await.is_ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn delayed_messages_are_in_flight_concurrently() {
        let (inbox, mut receiver) = mpsc::channel(INBOX_MAX);
        let path = DeliveryPath::new(inbox, Duration::from_millis(200));
        let start = Instant::now();
        for _ in 0..200 {
            assert!(path.send(PeerEvent::Frames(1, Vec::new())).await);
        }
        let receive_all = async {
            for _ in 0..200 {
                receiver.recv().await.expect("the message is in flight");
                assert!(start.elapsed() >= Duration::from_millis(100));
            }
        };
        // Sequential delays would add up to twenty seconds.
        tokio::time::timeout(Duration::from_secs(10), receive_all).await.expect("the delays overlap");
    }
}
