//! How an [`Output`] carries records and messages that are in [`Pieces`]: its lists have the first pieces, and the tails lie beside them.

use crate::api::{OutgoingMessage, Output};
use concur_base::{Pieces, ReplicaSet, Tail};

impl Output {
    /// Takes the records, oldest first.
    pub fn drain_records(&mut self) -> impl Iterator<Item = Pieces> {
        with_tails(&mut self.records, &mut self.record_tails).map(|(head, tail)| Pieces { head, tail })
    }

    /// Takes the messages, each with the rest of its envelope, and whether it [may be deferred](Self::deferrable_sends).
    pub fn drain_sends(&mut self) -> impl Iterator<Item = (OutgoingMessage, Tail, bool)> {
        let mut deferrable_indices = self.deferrable_sends.drain(..).peekable();
        let sends = with_tails(&mut self.sends, &mut self.send_tails).enumerate();
        sends.map(move |(index, (message, tail))| (message, tail, deferrable_indices.next_if_eq(&index).is_some()))
    }

    /// Discards the records and the messages.
    pub(crate) fn discard_records_and_sends(&mut self) {
        self.records.clear();
        self.record_tails.clear();
        self.sends.clear();
        self.send_tails.clear();
        self.deferrable_sends.clear();
    }

    pub(crate) fn push_record(&mut self, record: Pieces) {
        let Pieces { head, tail } = self.adapt_to_driver(record);
        if !tail.is_empty() {
            self.record_tails.push((self.records.len(), tail));
        }
        self.records.push(head);
    }

    /// Adds one message for each receiver. They share the envelope.
    pub(crate) fn push_sends(&mut self, receivers: ReplicaSet, is_urgent: bool, envelope: Pieces) {
        let Pieces { head, tail } = self.adapt_to_driver(envelope);
        for to in receivers.iter() {
            if !tail.is_empty() {
                self.send_tails.push((self.sends.len(), tail.clone()));
            }
            self.sends.push(OutgoingMessage { to, is_urgent, bytes: head.clone() });
        }
    }

    /// Joins the pieces, unless the driver accepts them.
    pub(crate) fn adapt_to_driver(&self, pieces: Pieces) -> Pieces {
        if self.accepts_pieces { pieces } else { pieces.into_bytes().into() }
    }
}

/// Drains both lists, and pairs each item with its tail.
fn with_tails<T>(items: &mut Vec<T>, tails: &mut Vec<(usize, Tail)>) -> impl Iterator<Item = (T, Tail)> {
    let mut tails = tails.drain(..).peekable();
    items.drain(..).enumerate().map(move |(index, item)| {
        let tail = tails.next_if(|(owner, _)| *owner == index).map(|(_, tail)| tail);
        (item, tail.unwrap_or_default())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use concur_base::{ReplicaId, Wire};

    #[test]
    fn only_a_driver_that_accepts_pieces_gets_them() {
        let values = [10, 100_000, 20].map(|length| (Bytes::from(vec![1; length]), 2u8));
        let receivers = ReplicaSet::one(ReplicaId(1)).with(ReplicaId(2));
        for accepts_pieces in [false, true] {
            let mut out = Output { accepts_pieces, ..Output::default() };
            for value in &values {
                let pieces = Pieces::encode(|sink| value.put_pieces(sink));
                out.push_record(pieces.clone());
                out.push_sends(receivers, false, pieces);
            }
            assert_eq!(out.record_tails.len(), usize::from(accepts_pieces));
            assert_eq!(out.send_tails.len(), 2 * usize::from(accepts_pieces));

            assert!(out.drain_records().map(Pieces::into_bytes).eq(values.iter().map(Wire::to_bytes)));
            let envelopes = out.drain_sends().map(|(message, tail, _)| Pieces { head: message.bytes, tail }.into_bytes());
            assert!(envelopes.eq(values.iter().flat_map(|value| [value.to_bytes(), value.to_bytes()])));
        }
    }
}
