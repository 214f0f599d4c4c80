//! A watch that is read one answer after the other: by the native API, and by programs that embed a member.

use super::{Ask, Change, Create, Inlet, Kind, Response, StreamId, WatchRequest, queue};
use crate::handle::store::{Refusal, StoreHandle};
use bytes::Bytes;
use tokio_stream::StreamExt;

/// Responses, and bytes of them, that wait for a reader.
const RESPONSES_MAX: usize = 16;
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// One change of a key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyChange {
    /// The key.
    pub key: Bytes,
    /// Its value; nothing if it was deleted.
    pub value: Option<Bytes>,
    /// The revision of the change.
    pub revision: u64,
    /// The value before, if it was asked for and there was one.
    pub previous: Bytes,
}

/// One response of a watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Told {
    /// Changes, possibly none, after which everything up to a revision was sent.
    Changes(Vec<KeyChange>, u64),
    /// The history from the first revision of interest on is gone; this is the oldest that is left.
    Compacted(u64),
    /// The watch ended for this reason, and would at any member.
    Ended(String),
    /// The watch is over here; another member may serve it.
    Elsewhere(String),
}

/// A watch on a stream of its own.
#[derive(Debug)]
pub struct Events {
    start: i64,
    inlet: Inlet,
}

impl Events {
    /// Asks for a watch. `needs_leader`: it is over once no leader has been known for three election timeouts.
    pub async fn open(store: &StoreHandle, create: Create, needs_leader: bool) -> Result<Self, Refusal> {
        let stream = StreamId::next();
        let (outlet, inlet) = queue(store.clone(), stream, RESPONSES_MAX, RESPONSE_BYTES_MAX);
        let start = create.start;
        for ask in [Ask::Open { outlet, needs_leader }, Ask::Create(create)] {
            store.watch(WatchRequest { stream, ask }).await?;
        }
        Ok(Self { start, inlet })
    }

    /// The next response; `None` after the end. The first confirms that the watch was created.
    pub async fn next(&mut self) -> Option<Told> {
        Some(match self.inlet.next().await? {
            Ok(response) => told(self.start, &response),
            Err(why) => Told::Elsewhere(why.to_string()),
        })
    }
}

fn told(start: i64, response: &Response) -> Told {
    let current = response.revision.0;
    let (changes, seen) = match &response.kind {
        Kind::NotCreated(why) => return Told::Ended(why.to_string()),
        Kind::Cancelled => return Told::Ended("it was cancelled".into()),
        Kind::Aborted(why) => return Told::Ended(why.clone()),
        Kind::Compacted(oldest) => return Told::Compacted(number(oldest.0)),
        // What was written before the watch began may still come.
        Kind::Created => (&[][..], if start > 0 { current.min(start - 1) } else { current }),
        Kind::Changes { changes, .. } => (&changes[..], changes.last().map_or(current, |last| last.revision().0)),
    };
    Told::Changes(changes.iter().map(|change| key_change(change)).collect(), number(seen))
}

fn key_change(change: &Change) -> KeyChange {
    let kv = change.key_value();
    KeyChange {
        key: kv.key,
        value: (!change.is_delete()).then_some(kv.value),
        revision: number(kv.mod_revision.0),
        previous: change.previous().map(|kv| kv.value.clone()).unwrap_or_default(),
    }
}

fn number(revision: i64) -> u64 {
    u64::try_from(revision).unwrap_or(0)
}
