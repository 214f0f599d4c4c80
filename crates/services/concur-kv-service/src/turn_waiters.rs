//! `TurnWaiters` holds the transactions that wait for their [`Turn`] at this member.

use concur_kv::Kv;
use concur_kv::cross_txn::{CrossReply, Turn};
use tokio::sync::oneshot;

/// The limit on the waiters' total [cost](Turn::cost). Users without write permission may fill only half of it.
const COST_MAX: usize = 8192;

#[derive(Debug, Default)]
pub(crate) struct TurnWaiters {
    waiters: Vec<(Turn, oneshot::Sender<CrossReply>)>,
    polled_version: u64,
}

impl TurnWaiters {
    /// Returns the channel of the turn's reply, which is closed if too many wait.
    pub(crate) fn add(&mut self, mut turn: Turn, kv: &Kv) -> oneshot::Receiver<CrossReply> {
        let (sender, receiver) = oneshot::channel();
        if let Some(reply) = turn.poll(kv) {
            let _ = sender.send(reply);
            return receiver;
        }

        self.waiters.retain(|(_, sender)| !sender.is_closed());
        let cost_max = if turn.is_readers(kv) { COST_MAX / 2 } else { COST_MAX };
        if self.waiters.iter().map(|(turn, _)| turn.cost()).sum::<usize>() < cost_max {
            self.waiters.push((turn, sender));
        }
        self.wake(kv);
        receiver
    }

    /// Answers the waiters whose wait is over.
    pub(crate) fn wake(&mut self, kv: &Kv) {
        if self.waiters.is_empty() || self.polled_version == kv.turn_version() {
            return;
        }

        self.polled_version = kv.turn_version();
        for (mut turn, sender) in std::mem::take(&mut self.waiters).into_iter().filter(|(_, sender)| !sender.is_closed()) {
            match turn.poll(kv) {
                Some(reply) => drop(sender.send(reply)),
                None => self.waiters.push((turn, sender)),
            }
        }
    }
}
