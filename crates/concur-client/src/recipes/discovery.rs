//! Service discovery: a leased key per instance. Background tasks keep an instance registered, and a client's copy of the set current.

use super::{Keys, POLL_INTERVAL, always, answers, key_stem, needs_new_lease, when};
use crate::error::log_denial;
use crate::lease::now;
use crate::retry::outage::retry_if_lazy;
use crate::{ClientError, Keyspace, Lease, Store};
use bytes::Bytes;
use concur_kv::{LeaseId, Revision, Target};
use concur_kv_api::backend::SingleStore;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

/// The number of reads within the time after which a set is stale.
const READS_PER_STALE_TIME: u32 = 3;

/// The value of each instance of a [`Service`], by its ID.
pub type Instances = Arc<BTreeMap<String, Bytes>>;

/// The registry of one service's instances. An instance is listed while it renews its lease.
///
/// # Examples
///
/// ```no_run
/// # async fn example(store: concur_client::Store) -> Result<(), concur_client::ClientError> {
/// use std::time::Duration;
///
/// let service = store.service("search");
/// let _registration = service.register("host-7", "10.0.0.7:8080", Duration::from_secs(10)).await?;
/// let discovery = service.discover(Duration::from_secs(30)).await?;
/// println!("{:?}, stale: {}", discovery.instances(), discovery.is_stale());
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Service {
    store: Store,
    instances: Keys,
}

impl Store {
    /// The service `name`.
    pub fn service(&self, name: &str) -> Service {
        Service { store: self.clone(), instances: Keys::under(&key_stem(name, "service")) }
    }
}

impl Keyspace {
    /// The service `name`, in the shard of that name. The name needs a `{tag}`, unless its route has one shard.
    ///
    /// # Errors
    ///
    /// As for [`shard`](Self::shard), and [`ClientError::Refused`] if the name could span several shards.
    pub async fn service(&self, name: &str) -> Result<Service, ClientError> {
        // The keys encode some characters of the tag.
        let instances = Keys::under(&key_stem(name, "service"));
        let store = self.shard(instances.key.clone()).await?;
        store.check_single_shard(instances.encoded_name()).await?;
        Ok(Service { store, instances })
    }
}

impl Service {
    /// Lists an instance until the [`Registration`] is dropped, or for `ttl` after this client has died. It registers again whenever its
    /// lease or its key is lost. It replaces an instance with the same `id`, which, if it is alive, returns once this one has left.
    ///
    /// # Errors
    ///
    /// As for [`Store::execute`], but a [lazy](crate::Options::lazy) client waits through an outage. [`ClientError::Refused`] if the name
    /// could span several shards of a keyspace. After a denial, the log names the instance's key.
    pub async fn register(&self, id: &str, value: impl AsRef<[u8]>, ttl: Duration) -> Result<Registration, ClientError> {
        let key = self.instances.child(id);
        let value = Bytes::copy_from_slice(value.as_ref());
        let add = || self.store.follow_growth(&key.key, |store| self.add_instance(store, &key, &value, ttl));
        let (store, lease, revision) = retry_if_lazy(self.store.options(), None, add).await?;
        let (error_sender, last_error) = watch::channel(None);
        let (stop, stopped) = oneshot::channel();
        let registrar = Registrar { store, key, value, ttl, lease, previous_lease: None, last_error: error_sender };
        Ok(Registration { stop, last_error, task: tokio::spawn(registrar.run(revision, stopped)) })
    }

    /// Reads the instances, and follows them in the background. The set counts as stale once no read has confirmed it for `stale_after`.
    /// It is read after each change, and at least three times within `stale_after`, but polled at most five times a second.
    ///
    /// # Errors
    ///
    /// As for [`Store::query`], if the first read fails, but a [lazy](crate::Options::lazy) client waits through an outage.
    /// [`ClientError::Refused`] as for [`register`](Self::register).
    pub async fn discover(&self, stale_after: Duration) -> Result<Discovery, ClientError> {
        let options = self.store.options();
        retry_if_lazy(options, None, || self.store.check_single_shard(self.instances.encoded_name())).await?;
        let (sender, last_good) = watch::channel(retry_if_lazy(options, None, || self.read()).await?);
        let read_interval = (stale_after / READS_PER_STALE_TIME).max(POLL_INTERVAL);
        let (error_sender, last_error) = watch::channel(None);
        Ok(Discovery { last_good, last_error, stale_after, task: tokio::spawn(self.clone().follow(sender, error_sender, read_interval)) })
    }

    async fn add_instance(&self, store: Store, key: &Keys, value: &Bytes, ttl: Duration) -> Result<(Store, Lease, Revision), ClientError> {
        store.check_single_shard(self.instances.encoded_name()).await?;
        let lease = store.lease(ttl).await?;
        let result = store.run_txn(always(vec![key.put(value.clone(), lease.id())])).await;
        let reply = result.map_err(|error| log_denied_key(key, error))?;
        Ok((store, lease, reply.value.revision))
    }

    async fn read(&self) -> Result<Reading, ClientError> {
        let sent_at = now();
        let read_in = |store: Store| async move {
            // A name without a tag had all its instances in one shard only until the growth.
            if store.namespace_name() != self.store.namespace_name() {
                store.check_single_shard(self.instances.encoded_name()).await?;
            }
            store.run_strong_range(self.instances.query()).await
        };
        let result = self.store.follow_growth(&self.instances.key, read_in).await;
        let answer = result.map_err(|error| self.instances.log_denied_prefix(error))?;
        Ok(Reading { instances: Arc::new(self.instances.values_by_id(&answer.kvs)), revision: answer.revision, sent_at })
    }

    async fn follow(self, last_good: watch::Sender<Reading>, last_error: watch::Sender<Option<ClientError>>, read_interval: Duration) {
        loop {
            let revision = last_good.borrow().revision;
            if let Ok(store) = self.store.present_shard(&self.instances.key) {
                let _ = tokio::time::timeout(read_interval, self.instances.wait_for_change(&store, revision)).await;
            }
            let result = self.read().await;
            last_error.send_replace(result.as_ref().err().cloned());
            match result {
                Ok(reading) => drop(last_good.send_replace(reading)),
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }
}

/// A client's copy of a service's instances. It keeps the last good set while the cluster cannot be reached.
#[derive(Debug)]
pub struct Discovery {
    last_good: watch::Receiver<Reading>,
    last_error: watch::Receiver<Option<ClientError>>,
    stale_after: Duration,
    task: JoinHandle<()>,
}

/// The result of a linearizable read.
#[derive(Debug)]
struct Reading {
    instances: Instances,
    revision: Revision,
    sent_at: Duration,
}

impl Discovery {
    /// The last set that was read. This sends no request.
    pub fn instances(&self) -> Instances {
        self.last_good.borrow().instances.clone()
    }

    /// The time since the last successful read was sent. The set includes every change before then.
    pub fn age(&self) -> Duration {
        now().saturating_sub(self.last_good.borrow().sent_at)
    }

    /// Whether the [age](Self::age) exceeds the `stale_after` of [`Service::discover`].
    pub fn is_stale(&self) -> bool {
        self.age() > self.stale_after
    }

    /// Why the last read has failed; `None` if it succeeded. The reads continue.
    pub fn last_error(&self) -> Option<ClientError> {
        self.last_error.borrow().clone()
    }

    /// Waits until the set differs from `seen`, and returns it. A slow caller skips sets.
    pub async fn changed(&self, seen: &Instances) -> Instances {
        let changed = self.last_good.clone().wait_for(|reading| reading.instances != *seen).await.map(|reading| reading.instances.clone());
        match changed {
            Ok(instances) => instances,
            // The runtime of the background task has shut down, so the set cannot change.
            Err(_) => std::future::pending().await,
        }
    }
}

impl Drop for Discovery {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A listed instance. Dropping it deregisters in the background.
#[derive(Debug)]
pub struct Registration {
    /// Dropping this stops the task.
    stop: oneshot::Sender<()>,
    last_error: watch::Receiver<Option<ClientError>>,
    task: JoinHandle<Result<(), ClientError>>,
}

impl Registration {
    /// Why the last attempt to keep the instance listed has failed; `None` if it succeeded. The attempts continue.
    pub fn last_error(&self) -> Option<ClientError> {
        self.last_error.borrow().clone()
    }

    /// Removes the instance. If this is cancelled, it continues in the background.
    ///
    /// # Errors
    ///
    /// As for [`Lease::revoke`]. The instance is then removed when its lease expires.
    pub async fn deregister(self) -> Result<(), ClientError> {
        drop(self.stop);
        self.task.await.unwrap_or_else(|error| Err(ClientError::Unknown(format!("the registration's task has ended: {error}").into())))
    }
}

/// The background task of a [`Registration`].
struct Registrar {
    store: Store,
    key: Keys,
    value: Bytes,
    ttl: Duration,
    lease: Lease,
    /// A lease that this client has given up. The store may still know it after an outage, so it is revoked only once the key has moved to
    /// the new lease: otherwise every outage would empty the registry for a moment.
    previous_lease: Option<Lease>,
    last_error: watch::Sender<Option<ClientError>>,
}

impl Registrar {
    async fn run(mut self, revision: Revision, stopped: oneshot::Receiver<()>) -> Result<(), ClientError> {
        tokio::select! {
            _ = stopped => {}
            () = self.keep_registered(revision) => {}
        }
        self.lease.revoke().await?;
        match self.previous_lease {
            Some(lease) => lease.revoke().await,
            None => Ok(()),
        }
    }

    async fn keep_registered(&mut self, mut revision: Revision) {
        loop {
            tokio::select! {
                () = self.key.wait_for_change(&self.store, revision) => {}
                () = self.lease.lost() => {}
            }
            let mut is_lease_missing = false;
            revision = loop {
                let result = self.repair(is_lease_missing).await.map_err(|error| log_denied_key(&self.key, error));
                self.last_error.send_replace(result.as_ref().err().cloned());
                match result {
                    Ok(revision) => break revision,
                    Err(error) => is_lease_missing = needs_new_lease(&error),
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            };
        }
    }

    /// Repairs the registration in the key's present shard. After a growth, the key stays there with the old lease until that is lost.
    async fn repair(&mut self, is_lease_missing: bool) -> Result<Revision, ClientError> {
        loop {
            self.store = self.store.present_shard(&self.key.key)?;
            match self.repair_in_store(is_lease_missing).await {
                Ok(revision) => return Ok(revision),
                Err(error) => self.store.await_replacement(error).await?,
            }
        }
    }

    /// Replaces a lost lease, and writes the key unless another registration has it. Returns the revision of its read.
    async fn repair_in_store(&mut self, is_lease_missing: bool) -> Result<Revision, ClientError> {
        if is_lease_missing || !self.lease.is_held() {
            let lease = self.store.lease(self.ttl).await?;
            self.previous_lease = Some(std::mem::replace(&mut self.lease, lease));
        }
        let previous_id = self.previous_lease.as_ref().map(Lease::id);
        let reply = self.store.run_txn(always(vec![self.key.read()])).await?.value;
        let (revision, [answer]) = (reply.revision, answers(reply)?);
        let owner = answer.kvs.first().map(|entry| entry.lease);
        if owner.is_none() || owner == previous_id {
            let put = self.key.put(self.value.clone(), self.lease.id());
            let is_unchanged = self.key.equals(Target::Lease(owner.unwrap_or(LeaseId::NONE)));
            self.store.run_txn(when(vec![is_unchanged], vec![put], vec![])).await?;
        }
        self.previous_lease = None;
        Ok(revision)
    }
}

fn log_denied_key(key: &Keys, error: ClientError) -> ClientError {
    log_denial(error, || format!("the key `{}`", String::from_utf8_lossy(&key.key)))
}
