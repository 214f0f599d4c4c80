//! Erasure of keys together with their history.

use crate::Stamped;
use crate::error::ClientError;
use crate::store::Store;
use bytes::Bytes;
use concur_kv::{Command, KvError, Reply, Revision};
use concur_kv_api::backend::{MISMATCHED_REPLY, prefix_deletion};

/// The result of an erasure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "check `deleted`, because an erasure may match no key"]
pub struct Erased {
    /// The number of keys that existed.
    pub deleted: u64,
    /// The store's new revision, which is also the oldest readable one; 0 in a namespace that is ordered per key.
    pub revision: Revision,
    /// The epoch in which the erasure was applied. After a retry, it is the epoch in which the retry was answered.
    pub epoch: u64,
}

impl Store {
    /// Deletes a key, and removes its versions and its name from the namespace's state, even if it was already deleted.
    ///
    /// This cleans only the state. The members' files keep the old bytes until they are scrubbed in a later epoch; `concur erase` does
    /// both. Permissions that name the key stay.
    ///
    /// Other keys keep their history, from feature level 9. But **reads at an earlier revision fail** as compacted, and the client logs a
    /// warning of that. A watcher that has caught up gets the deletes or a compaction error, and any other gets that error. If a session
    /// retries a command whose reply had the key, it learns only that the command was applied.
    ///
    /// # Errors
    ///
    /// [`ClientError::Refused`] if the namespace is below feature level 4; otherwise as for [`execute`](Self::execute). With auth enabled,
    /// the user needs the `root` role. It is also refused if the key ends in `/` and has no version, but live keys begin with it.
    pub async fn erase(&self, key: impl AsRef<[u8]>) -> Result<Erased, ClientError> {
        self.erase_range(key, Bytes::new()).await
    }

    /// [Erases](Self::erase) all keys that begin with `prefix`, which must not be empty.
    ///
    /// # Errors
    ///
    /// As for [`erase`](Self::erase).
    pub async fn erase_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Erased, ClientError> {
        let range = prefix_deletion(prefix.as_ref())?;
        self.erase_range(range.key, range.range_end).await
    }

    /// [Erases](Self::erase) the keys from `key` up to `range_end`, which is exclusive. An empty end means one key, and `\0` no upper bound.
    ///
    /// # Errors
    ///
    /// As for [`erase`](Self::erase).
    pub async fn erase_range(&self, key: impl AsRef<[u8]>, range_end: impl AsRef<[u8]>) -> Result<Erased, ClientError> {
        let erased = self.erase_without_warnings(Bytes::copy_from_slice(key.as_ref()), Bytes::copy_from_slice(range_end.as_ref())).await?;
        tracing::warn!("`Store::erase` makes the store's paged reads and lagging watches fail; with `Admin::erase_within`, they continue");
        Ok(erased)
    }

    pub(crate) async fn erase_without_warnings(&self, key: Bytes, range_end: Bytes) -> Result<Erased, ClientError> {
        match self.execute(Command::Erase { key, range_end }).await {
            Ok(Stamped { value: Reply::DeleteRange(reply), stamp }) => {
                Ok(Erased { deleted: reply.deleted, revision: reply.revision, epoch: stamp.epoch })
            }
            Ok(_) => Err(MISMATCHED_REPLY),
            Err(ClientError::Store(KvError::Malformed)) => {
                Err(ClientError::Refused("erasing keys needs feature level 4; upgrade every member of the namespace first".into()))
            }
            Err(error) => Err(error),
        }
    }
}
