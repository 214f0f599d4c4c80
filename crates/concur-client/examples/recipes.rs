//! The examples of `docs/build/recipes.md`: the library's recipes, and a queue and a log that are built from transactions.
//!
//! `cargo run -p concur-client --example recipes`
//!
//! The example starts an in-process cluster, and checks each result.

use concur_client::kv::{Put, Txn};
use concur_client::{LockError, LockMode, LockOptions, Options, Store};
use std::num::NonZeroU32;
use std::time::Duration;

pub(crate) type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(crate) const TTL: Duration = Duration::from_secs(60);
const THREE: NonZeroU32 = NonZeroU32::new(3).unwrap();

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let cluster = concur::System::default().concur().await?;
    let endpoints = cluster.members().iter().map(|member| member.client_addresses()[0].to_string());
    let store = Store::open(Options { timeout: TTL, ..Options::new(endpoints) })?;
    elect_leader(&store).await?;
    run_as_leader(&store).await?;
    discover_service(&store).await?;
    join_group(&store).await?;
    update_document(&store).await?;
    limit_concurrency(&store).await?;
    tokio::try_join!(run_steps(&store, "a"), run_steps(&store, "b"), run_steps(&store, "c"))?;
    process_queue(&store).await?;
    replicate_log(&store).await?;
    println!("all recipes gave the expected results");
    Ok(cluster.stop().await?)
}

async fn elect_leader(store: &Store) -> Result {
    let leader = store.campaign("scheduler", "10.0.0.7:8080", LockOptions::new(TTL)).await?;
    let fenced_write = Txn::when(leader.sequencer().guard()).then([Put::new("jobs/1/worker", "w3")]);
    assert!(store.txn(fenced_write.clone()).await?.succeeded);
    leader.release().await?;
    assert!(!store.txn(fenced_write).await?.succeeded);
    assert!(store.get("jobs/1/worker").await?.is_some_and(|entry| entry.version == 1));
    Ok(())
}

async fn run_as_leader(store: &Store) -> Result {
    let schedule = store.lead("scheduler", "10.0.0.7:8080", LockOptions::new(TTL), |leader| async move {
        let leader = &leader;
        let assign = store.run(|txn| async move {
            txn.require(leader).await?;
            txn.put("jobs/1/worker", "w3").await
        });
        assign.await // a service repeats this in a loop
    });
    schedule.await?;
    Ok(())
}

async fn discover_service(store: &Store) -> Result {
    let service = store.service("search");
    let registration = service.register("host-7", "10.0.0.7:8080", TTL).await?;
    let discovery = service.discover(Duration::from_secs(300)).await?;
    let instances = discovery.instances();
    assert!(instances["host-7"] == "10.0.0.7:8080" && !discovery.is_stale());
    registration.deregister().await?;
    assert!(discovery.changed(&instances).await.is_empty());
    Ok(())
}

async fn join_group(store: &Store) -> Result {
    let group = store.group("indexers");
    let membership = group.join("host-7", "shards 0-15", TTL).await?;
    let view = group.view().await?;
    assert!(view.number == 1 && view.members["host-7"] == "shards 0-15");
    membership.leave().await?;
    assert_eq!(group.changed(&view).await?.number, 2);
    Ok(())
}

async fn update_document(store: &Store) -> Result {
    let hosts = store.document("config/hosts");
    let first = hosts.update(|_| Some("a".into())).await?;
    hosts.update(|old| Some([old.unwrap_or_default(), b",b"].concat().into())).await?;
    assert!(hosts.compare_and_set(&first, Some("c".into())).await?.is_err());
    assert_eq!(hosts.changed(&first).await?.value(), Some(&b"a,b"[..]));
    Ok(())
}

async fn limit_concurrency(store: &Store) -> Result {
    let reading = LockOptions::new(TTL).with_mode(LockMode::Shared);
    let _readers = (store.acquire("index", reading.clone()).await?, store.acquire("index", reading).await?);
    let writing = LockOptions::new(TTL).with_wait_time(Duration::ZERO);
    assert!(matches!(store.acquire("index", writing).await, Err(LockError::Busy)));
    let permit = store.acquire("builds", LockOptions::new(TTL).with_mode(LockMode::Counted(THREE))).await?;
    permit.release().await?;
    Ok(())
}

async fn run_steps(store: &Store, id: &str) -> Result {
    let steps = store.barrier("steps", THREE);
    for generation in steps.generation().await?..2 {
        store.put(format!("results/{generation}/{id}"), "done").await?;
        steps.wait(id, generation, TTL).await?;
        assert!(store.get(format!("results/{generation}/c")).await?.is_some());
    }
    let mut inside = store.double_barrier("migration", THREE).enter(id, 0, TTL).await?;
    inside.leave().await?;
    Ok(())
}

async fn process_queue(store: &Store) -> Result {
    let queue = queue::Queue::new(store, "mail");
    queue.push("order-17", "send a receipt").await?;
    let abandoned = queue.claim(Duration::from_secs(1)).await?;
    // The worker does not finish in time, so the task returns.
    let task = queue.claim(TTL).await?;
    assert!(task.payload == "send a receipt" && !queue.acknowledge(&abandoned).await?);
    assert!(queue.acknowledge(&task).await?);

    queue.push("z", "older").await?;
    queue.push("a", "newer").await?;
    queue.push("z", "a retry of the first push").await?;
    assert!(queue.claim(TTL).await?.payload == "older" && queue.claim(TTL).await?.payload == "newer");
    Ok(())
}

async fn replicate_log(store: &Store) -> Result {
    let log = log::Log::new(store, "events");
    let mut old_writer = log.writer().await?;
    old_writer.append("first").await?;
    // The old writer's lease ends while it is paused.
    let id = store.leader("events#writer").await?.ok_or("the log has no writer")?.lease;
    store.execute(concur_client::kv::Command::LeaseRevoke { id }).await?;
    let mut writer = log.writer().await?;
    assert!(old_writer.append("late").await.is_err());
    assert_eq!(writer.append("second").await?, 1);
    assert_eq!(log.read(0).await?, ["first", "second"]);
    writer.truncate(1).await?;
    assert!(log.read(0).await.is_err() && log.read(1).await? == ["second"]);

    assert!(old_writer.truncate(2).await.is_err());
    let (entries, _) = tokio::try_join!(log.read(2), writer.append("third"))?;
    assert_eq!(entries, ["third"]);
    Ok(())
}

/// Short forms of the parts of a transaction.
mod parts {
    use super::Result;
    use concur_client::kv::{Compare, RangeQuery, Relation, Revision, Target};
    use concur_client::{ClientError, Store, Watch};
    use std::time::Duration;

    pub(super) fn equals(key: &str, target: Target) -> Compare {
        Compare::new(key, Relation::Equal, target)
    }

    /// Returns after a change later than `revision`, or early. The time limit covers a member that is cut off.
    pub(super) async fn wait_for_change(store: &Store, RangeQuery { key, range_end, .. }: RangeQuery, revision: Revision) -> Result {
        let watch = Watch::range(key, range_end).starting_at(revision.next());
        match tokio::time::timeout(Duration::from_secs(10), async { store.watch(watch).await?.next().await.transpose() }).await {
            Ok(Ok(_) | Err(ClientError::Compacted { .. })) | Err(_) => Ok(()),
            Ok(Err(error)) => Err(error.into()),
        }
    }
}

/// A queue that delivers each task at least once. A claim is a second key, with a lease that is never renewed.
pub(crate) mod queue {
    use super::Result;
    use super::parts::{equals, wait_for_change};
    use bytes::Bytes;
    use concur_client::Store;
    use concur_client::kv::{Command, Compare, DeleteRange, LeaseId, Put, RangeQuery, Reply, SortTarget, Target, Txn};
    use std::time::Duration;

    pub(crate) struct Queue {
        store: Store,
        stem: String,
    }

    pub(crate) struct Task {
        pub(crate) payload: Bytes,
        id: String,
        lease: LeaseId,
    }

    impl Queue {
        /// The name must not contain `#`.
        pub(crate) fn new(store: &Store, name: &str) -> Self {
            Self { store: store.clone(), stem: format!("{name}#queue") }
        }

        /// Adds a task, unless the queue has one with this ID.
        pub(crate) async fn push(&self, id: &str, payload: impl Into<Bytes>) -> Result {
            let key = self.key("tasks", id);
            let _ = self.store.txn(Txn::when([Compare::absent(&key)]).then([Put::new(&key, payload.into())])).await?;
            Ok(())
        }

        /// Waits for the oldest unclaimed task, and hides it from other workers for `time_limit`.
        pub(crate) async fn claim(&self, time_limit: Duration) -> Result<Task> {
            loop {
                let claim_count = self.store.get_prefix(self.key("claims", "")).count_only().await?.count;
                let oldest = RangeQuery { limit: i64::try_from(claim_count)? + 1, sort_target: SortTarget::Create, ..self.all("tasks") };
                let reply = self.store.txn(Txn::default().then([oldest, self.all("claims")])).await?;
                let (tasks, claims) = (&reply.reads()?[0].kvs, &reply.reads()?[1].kvs);
                let prefix_bytes = self.key("tasks", "").len();
                let mut candidates = tasks.iter().map(|task| (String::from_utf8_lossy(&task.key[prefix_bytes..]).into_owned(), task));
                let Some((id, task)) = candidates.find(|(id, _)| claims.iter().all(|claim| claim.key != self.key("claims", id))) else {
                    // If other workers have claimed tasks between the two reads, more tasks may follow those that were read.
                    if tasks.len() as u64 <= claim_count {
                        wait_for_change(&self.store, RangeQuery::prefix(format!("{}/", self.stem)), reply.revision).await?;
                    }
                    continue;
                };
                let grant = Command::LeaseGrant { id: LeaseId::NONE, ttl_s: time_limit.as_secs().max(1).try_into()? };
                let Reply::LeaseGranted { id: lease, .. } = self.store.execute(grant).await?.value else {
                    return Err("the reply does not match the request".into());
                };
                let claim_key = self.key("claims", &id);
                let claim = Put { lease, ..Put::new(&claim_key, "") };
                if self.store.txn(Txn::when([Compare::unchanged(task), Compare::absent(&claim_key)]).then([claim])).await?.succeeded {
                    return Ok(Task { payload: task.value.clone(), id, lease });
                }
            }
        }

        /// Removes a task. Returns false if its claim has expired, so that another worker may get it.
        pub(crate) async fn acknowledge(&self, task: &Task) -> Result<bool> {
            let is_claimed = equals(&self.key("claims", &task.id), Target::Lease(task.lease));
            let deletions = ["tasks", "claims"].map(|kind| DeleteRange::key(self.key(kind, &task.id)));
            Ok(self.store.txn(Txn::when([is_claimed]).then(deletions)).await?.succeeded)
        }

        fn key(&self, kind: &str, id: &str) -> String {
            format!("{}/{kind}/{id}", self.stem)
        }

        fn all(&self, kind: &str) -> RangeQuery {
            RangeQuery::prefix(self.key(kind, ""))
        }
    }
}

/// A log with one fenced writer and any number of readers. The version of its head key is the index of the next entry.
pub(crate) mod log {
    use super::parts::{equals, wait_for_change};
    use super::{Result, TTL};
    use bytes::Bytes;
    use concur_client::kv::{DeleteRange, Op, Put, RangeQuery, Target, Txn};
    use concur_client::{Lock, Store};

    const ENTRIES_PER_READ_MAX: i64 = 1000;

    #[derive(Clone)]
    pub(crate) struct Log {
        store: Store,
        name: String,
    }

    pub(crate) struct Writer {
        log: Log,
        lock: Lock,
        next_index: i64,
    }

    impl Log {
        /// The name must not contain `#`.
        pub(crate) fn new(store: &Store, name: &str) -> Self {
            Self { store: store.clone(), name: name.into() }
        }

        /// Waits until this client is the only writer.
        pub(crate) async fn writer(&self) -> Result<Writer> {
            let lock = self.store.lock(format!("{}#writer", self.name), TTL).await?;
            let next_index = self.store.get(self.head_key()).await?.map_or(0, |head| head.version);
            Ok(Writer { log: self.clone(), lock, next_index })
        }

        /// Waits for the entry `start`, and returns it with those that follow. Fails if it was truncated.
        pub(crate) async fn read(&self, start: i64) -> Result<Vec<Bytes>> {
            let head = RangeQuery::key(self.head_key());
            let entries = RangeQuery { limit: ENTRIES_PER_READ_MAX, ..RangeQuery::range(self.entry_key(start), self.entry_key(i64::MAX)) };
            let reads = Txn::default().then([head.clone(), entries]);
            loop {
                let reply = self.store.txn(reads.clone()).await?;
                let (next_index, entries) = (reply.reads()?[0].kvs.first().map_or(0, |head| head.version), &reply.reads()?[1].kvs);
                if start >= next_index {
                    wait_for_change(&self.store, head.clone(), reply.revision).await?;
                } else if entries.first().is_some_and(|entry| entry.key == self.entry_key(start)) {
                    return Ok(entries.iter().map(|entry| entry.value.clone()).collect());
                } else {
                    return Err(format!("entry {start} was truncated; continue from a snapshot of the log's state").into());
                }
            }
        }

        fn head_key(&self) -> String {
            format!("{}#head", self.name)
        }

        fn entry_key(&self, index: i64) -> String {
            format!("{}#entries/{index:019}", self.name)
        }
    }

    impl Writer {
        /// Appends an entry, and returns its index. After an error or a cancellation, open a new writer and read the log's end.
        pub(crate) async fn append(&mut self, entry: impl Into<Bytes>) -> Result<i64> {
            let (index, head_key) = (self.next_index, self.log.head_key());
            self.write([Put::new(self.log.entry_key(index), entry.into()), Put::new(head_key, "")]).await?;
            self.next_index += 1;
            Ok(index)
        }

        /// Deletes the entries before `end`.
        pub(crate) async fn truncate(&self, end: i64) -> Result {
            self.write([DeleteRange::range(self.log.entry_key(0), self.log.entry_key(end))]).await
        }

        async fn write(&self, operations: impl IntoIterator<Item = impl Into<Op>>) -> Result {
            let mut conditions = self.lock.sequencer().guard();
            conditions.push(equals(&self.log.head_key(), Target::Version(self.next_index)));
            let reply = self.log.store.txn(Txn::when(conditions).then(operations)).await?;
            if reply.succeeded { Ok(()) } else { Err("this writer has lost its lock or its position; open a new one".into()) }
        }
    }
}
