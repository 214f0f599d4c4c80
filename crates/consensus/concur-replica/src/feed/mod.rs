//! A *feed* streams one replica's applied entries to a member that does not get them from its own protocol.

mod proximity;
pub(crate) mod receiver;
pub(crate) mod sender;
mod window;

use concur_base::Frontier;
use receiver::FeedReceiver;
use sender::FeedSender;

/// The feeds that a replica sends, and the feed that it follows.
#[derive(Debug)]
pub(crate) struct Feeds {
    pub(crate) sender: FeedSender,
    pub(crate) receiver: FeedReceiver,
}

impl Feeds {
    /// Creates the state of a replica that has applied `frontier`.
    pub(crate) fn new(frontier: Frontier) -> Self {
        Self { sender: FeedSender::new(frontier), receiver: FeedReceiver::default() }
    }
}
