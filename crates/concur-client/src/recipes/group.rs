//! Group membership: a leased key per member, and a counter of joins.
//!
//! An expiring lease writes nothing, and a compaction removes the record of its deletions. The view number therefore derives from the
//! current state alone: every join whose key is missing has been followed by one departure.

use super::{Keys, always, answers, counter_value, key_stem, needs_new_lease, require_total_order, retry, when};
use crate::{ClientError, Lease, Store};
use bytes::Bytes;
use concur_kv::{LeaseId, Op, Revision};
use concur_kv_api::backend::SingleStore;
use std::collections::BTreeMap;
use std::time::Duration;

/// A set of live processes, with numbered views on which all clients agree.
///
/// # Examples
///
/// ```no_run
/// # async fn example(store: concur_client::Store) -> Result<(), concur_client::ClientError> {
/// let group = store.group("indexers");
/// let membership = group.join("host-7", "10.0.0.7:8080", std::time::Duration::from_secs(10)).await?;
/// let mut view = group.view().await?;
/// while membership.is_held() {
///     view = group.changed(&view).await?;
///     println!("view {} has {} members", view.number, view.members.len());
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Group {
    store: Store,
    members: Keys,
    join_counter: Keys,
}

/// The members of a [`Group`] at one time.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct View {
    /// The number of joins and departures so far. It only grows, and equal numbers mean equal members, except across a restore.
    pub number: u64,
    /// The epoch in which the view was read. Like a [fencing token](crate::FencingToken), `(epoch, number)` also grows across a restore.
    pub epoch: u64,
    /// Each member's data, by its ID.
    pub members: BTreeMap<String, Bytes>,
}

/// A place in a [`Group`], until it is dropped or its lease is lost. A member does not rejoin by itself, because the others may have taken
/// over its work.
#[derive(Debug)]
pub struct Membership {
    lease: Lease,
}

impl Store {
    /// The group `name`.
    pub fn group(&self, name: &str) -> Group {
        let stem = key_stem(name, "group");
        Group { store: self.clone(), members: Keys::under(&stem), join_counter: Keys::single(stem) }
    }
}

impl Group {
    /// Joins with `data`. Waits while another member has this `id`, such as an earlier process whose lease has not expired. If this client
    /// dies, it leaves after `ttl`.
    ///
    /// # Errors
    ///
    /// [`ClientError::Refused`] in a namespace that is ordered per key, or as for [`Store::txn`]. Once the cluster has answered, this waits
    /// through outages.
    pub async fn join(&self, id: &str, data: impl AsRef<[u8]>, ttl: Duration) -> Result<Membership, ClientError> {
        let key = self.members.child(id);
        let data = Bytes::copy_from_slice(data.as_ref());
        require_total_order(&self.store, &key, "group").await?;
        loop {
            let lease = retry(|| self.store.lease(ttl)).await?;
            let result = tokio::select! {
                result = self.claim_id(&key, &data, lease.id()) => result,
                () = lease.lost() => continue,
            };
            match result {
                Ok(()) if lease.is_held() => return Ok(Membership { lease }),
                Err(error) if !needs_new_lease(&error) => return Err(error),
                _ => {}
            }
        }
    }

    /// Reads the current view.
    ///
    /// # Errors
    ///
    /// [`ClientError::Refused`] in a namespace that is ordered per key, or as for [`Store::query`].
    pub async fn view(&self) -> Result<View, ClientError> {
        require_total_order(&self.store, &self.join_counter, "group").await?;
        Ok(self.read_view().await?.0)
    }

    /// Waits until the view differs from `seen`, and returns it. A slow caller skips views. A change of the epoch alone may take ten
    /// seconds to be noticed.
    ///
    /// # Errors
    ///
    /// As for [`view`](Self::view). Once the cluster has answered, this waits through outages.
    pub async fn changed(&self, seen: &View) -> Result<View, ClientError> {
        require_total_order(&self.store, &self.join_counter, "group").await?;
        loop {
            let (view, revision) = retry(|| self.read_view()).await?;
            // The epoch counts too, or the caller's `(epoch, number)` would stay below that of every later reader.
            if view != *seen {
                return Ok(view);
            }
            self.members.wait_for_change(&self.store, revision).await;
        }
    }

    /// Never overwrites the key, so a request that is repeated or arrives late is counted once and evicts no member.
    async fn claim_id(&self, key: &Keys, data: &Bytes, lease: LeaseId) -> Result<(), ClientError> {
        let join = when(vec![key.is_absent()], vec![key.put(data.clone(), lease), self.join_counter.increment()], vec![]);
        let txn = always(vec![Op::Txn(join), key.read()]);
        loop {
            let reply = retry(|| self.store.run_txn(txn.clone())).await?.value;
            let revision = reply.revision;
            let [answer] = answers(reply)?;
            if answer.kvs.first().is_some_and(|entry| entry.lease == lease) {
                return Ok(());
            }
            key.wait_for_change(&self.store, revision).await;
        }
    }

    async fn read_view(&self) -> Result<(View, Revision), ClientError> {
        let reply = self.store.run_txn(always(vec![self.join_counter.read(), self.members.read()])).await?;
        let revision = reply.value.revision;
        let [counter, members] = answers(reply.value)?;
        let join_count = counter_value(&counter);
        let number = join_count + join_count.saturating_sub(members.count);
        Ok((View { number, epoch: reply.stamp.epoch, members: self.members.values_by_id(&members.kvs) }, revision))
    }
}

impl Membership {
    /// Whether the member's lease is still held; see [`Lease::is_held`].
    pub fn is_held(&self) -> bool {
        self.lease.is_held()
    }

    /// Waits until the lease is lost, after which views may lack this member.
    pub async fn lost(&self) {
        self.lease.lost().await;
    }

    /// Leaves the group. If this is cancelled, it continues in the background.
    ///
    /// # Errors
    ///
    /// As for [`Lease::revoke`].
    pub async fn leave(self) -> Result<(), ClientError> {
        self.lease.revoke().await
    }
}
