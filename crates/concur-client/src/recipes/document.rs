//! Compare-and-set documents: one key, whose writes are conditional on the version that the writer has read.

use super::{Keys, answers, retry, when};
use crate::retry::backoff;
use crate::{ClientError, Store};
use bytes::Bytes;
use concur_kv::{DeleteRange, LeaseId, Op, RangeAnswer, Revision, Target};
use concur_kv_api::backend::SingleStore;
use std::time::Duration;

/// The bounds of the delay after a conflict, which keeps writers from colliding again.
const CONFLICT_BACKOFF_MIN: Duration = Duration::from_millis(1);
const CONFLICT_BACKOFF_MAX: Duration = Duration::from_millis(100);

/// A value that is read, changed and written back without losing concurrent updates. It is an ordinary key.
///
/// # Examples
///
/// ```no_run
/// # async fn example(store: concur_client::Store) -> Result<(), concur_client::ClientError> {
/// let hosts = store.document("config/hosts");
/// let written = hosts.update(|old| Some([old.unwrap_or_default(), b"10.0.0.7\n"].concat().into())).await?;
/// println!("another client wrote {:?}", hosts.changed(&written).await?.value());
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Document {
    store: Store,
    key: Keys,
}

/// One state of a [`Document`]. A document that is written again differs from its earlier versions, even with the same value and after a
/// deletion. All states in which it does not exist are equal, and are the default.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DocumentVersion {
    value: Option<Bytes>,
    revision: Revision,
}

impl DocumentVersion {
    /// The value; `None` if the document does not exist.
    pub fn value(&self) -> Option<&[u8]> {
        self.value.as_deref()
    }

    /// The revision of the write; 0 if the document does not exist.
    pub fn revision(&self) -> u64 {
        self.revision.0.unsigned_abs()
    }

    fn from_answer(answer: RangeAnswer) -> Self {
        answer.kvs.into_iter().next().map_or_else(Self::default, |entry| Self { value: Some(entry.value), revision: entry.mod_revision })
    }
}

impl Store {
    /// The document at `key`.
    pub fn document(&self, key: impl AsRef<[u8]>) -> Document {
        Document { store: self.clone(), key: Keys::single(Bytes::copy_from_slice(key.as_ref())) }
    }
}

impl Document {
    /// Reads the current version.
    ///
    /// # Errors
    ///
    /// As for [`Store::query`].
    pub async fn read(&self) -> Result<DocumentVersion, ClientError> {
        Ok(DocumentVersion::from_answer(self.store.run_strong_range(self.key.query()).await?))
    }

    /// Writes `value`, or deletes the document for `None`, if it is still at `expected`. Returns `Ok` with the new version, or `Err` with
    /// the version that prevented the write. The request carries both values, and must fit the limit on its size.
    ///
    /// # Errors
    ///
    /// As for [`Store::execute`].
    pub async fn compare_and_set(
        &self,
        expected: &DocumentVersion,
        value: Option<Bytes>,
    ) -> Result<Result<DocumentVersion, DocumentVersion>, ClientError> {
        // A restore may give a revision to a second write, so the value is compared too.
        let targets = [Target::Mod(expected.revision)].into_iter().chain(expected.value.clone().map(Target::Value));
        let write = match value {
            Some(value) => self.key.put(value, LeaseId::NONE),
            None => Op::DeleteRange(DeleteRange { key: self.key.key.clone(), ..DeleteRange::default() }),
        };
        let txn = when(targets.map(|target| self.key.equals(target)).collect(), vec![write, self.key.read()], vec![self.key.read()]);
        let reply = self.store.run_txn(txn).await?.value;
        let is_written = reply.succeeded;
        let [answer] = answers(reply)?;
        let version = DocumentVersion::from_answer(answer);
        Ok(if is_written { Ok(version) } else { Err(version) })
    }

    /// Replaces the value with the result of `change`, where `None` is a missing document. Calls `change` again after each conflict.
    ///
    /// At most one of its results is written, also if this fails or is cancelled.
    ///
    /// # Errors
    ///
    /// As for [`Store::execute`]. After [`ClientError::Unknown`], as after a cancellation, the write may still be applied. To repeat such
    /// an update safely, record its ID in the document, and let `change` look for that ID.
    pub async fn update(&self, mut change: impl FnMut(Option<&[u8]>) -> Option<Bytes>) -> Result<DocumentVersion, ClientError> {
        let mut conflict_count = 0u32;
        loop {
            let current = self.read().await?;
            // Only a reply proves that the write was not applied, so errors are not retried.
            if let Ok(written) = self.compare_and_set(&current, change(current.value())).await? {
                return Ok(written);
            }
            tokio::time::sleep(backoff(conflict_count, CONFLICT_BACKOFF_MIN, CONFLICT_BACKOFF_MAX)).await;
            conflict_count = conflict_count.saturating_add(1);
        }
    }

    /// Waits until the document differs from `seen`, and returns its current version. A slow caller skips versions.
    ///
    /// # Errors
    ///
    /// As for [`Store::query`]. Once the cluster has answered, this waits through outages.
    pub async fn changed(&self, seen: &DocumentVersion) -> Result<DocumentVersion, ClientError> {
        let read = || self.store.run_strong_range(self.key.query());
        let mut answer = read().await?;
        loop {
            let (revision, current) = (answer.revision, DocumentVersion::from_answer(answer));
            if current != *seen {
                return Ok(current);
            }
            self.key.wait_for_change(&self.store, revision).await;
            answer = retry(read).await?;
        }
    }
}
