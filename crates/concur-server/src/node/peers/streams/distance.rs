//! Emulated distance: delays a peer's messages by their configured travel time, so that a system of several regions can be tried on one
//! machine.

use crate::node::peers::known::{FromPeer, INBOX_MAX};
use std::time::Duration;
use tokio::sync::mpsc::{self, Sender};
use tokio::time::Instant;

/// The way of one peer's messages into the node.
pub(super) enum Way {
    /// At once.
    Near(Sender<FromPeer>),
    /// After the time that they would travel.
    Far(Duration, Sender<(Instant, FromPeer)>),
}

impl Way {
    /// `round_trip` says how far the peer is.
    pub(super) fn new(inbox: Sender<FromPeer>, round_trip: Duration) -> Self {
        if round_trip.is_zero() {
            return Self::Near(inbox);
        }
        let (sender, mut travelling) = mpsc::channel::<(Instant, FromPeer)>(INBOX_MAX);
        tokio::spawn(async move {
            while let Some((arrives, message)) = travelling.recv().await {
                tokio::time::sleep_until(arrives).await;
                if inbox.send(message).await.is_err() {
                    return;
                }
            }
        });
        Self::Far(round_trip / 2, sender)
    }

    /// Delivers a message. Returns whether the node still listens.
    pub(super) async fn send(&self, message: FromPeer) -> bool {
        match self {
            Self::Near(inbox) => match inbox.try_send(message) {
                Ok(()) => true,
                Err(refused) => inbox.send(refused.into_inner()).await.is_ok(),
            },
            Self::Far(travels, sender) => sender.send((Instant::now() + *travels, message)).await.is_ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn messages_travel_beside_each_other() {
        let (inbox, mut heard) = mpsc::channel(INBOX_MAX);
        let way = Way::new(inbox, Duration::from_millis(200));
        let begun = Instant::now();
        for _ in 0..200 {
            assert!(way.send(FromPeer::Frames(1, Vec::new())).await);
        }
        let hear = async {
            for _ in 0..200 {
                heard.recv().await.expect("it is on its way");
                assert!(begun.elapsed() >= Duration::from_millis(100));
            }
        };
        // One after the other they would take twenty seconds.
        tokio::time::timeout(Duration::from_secs(10), hear).await.expect("they come together");
    }
}
