//! A client process. It checks the invariants that one client can see, and records the rest in the [`History`].

use super::history::{History, SEMAPHORE_LIMIT};
use super::{CLIENT_COUNT, TTL, open_store};
use concur_client::recipes::BarrierError;
use concur_client::{ClientError, LockMode, LockOptions, Store};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::task::Poll;
use std::time::Duration;

/// Makes the test run as a client. Its lines are the client's index, the history's path and the endpoints.
pub(super) const VARIABLE: &str = "CONCUR_RECIPE_WORKER";
/// The pause between two uses, which leaves the members enough of a small machine.
const PAUSE: Duration = Duration::from_millis(50);
/// More than any use needs without contention.
const POLLS_MAX: u32 = 24;
const BARRIER_SIZE: NonZeroU32 = NonZeroU32::new(CLIENT_COUNT as u32).unwrap();

struct Worker {
    store: Store,
    index: usize,
    id: String,
    history: History,
}

pub(super) async fn run(arguments: &str) {
    let [index, path, endpoints] = arguments.lines().collect::<Vec<_>>()[..] else { panic!("{VARIABLE}={arguments}") };
    // Standard input ends when the test does.
    std::thread::spawn(|| {
        let _ = std::io::stdin().read_line(&mut String::new());
        std::process::exit(0)
    });
    let store = open_store(endpoints.split(',').map(Into::into).collect());
    let worker = Worker { store, index: index.parse().unwrap(), id: index.into(), history: History { path: path.into() } };
    let service = worker.store.service("service");
    let _registration = loop {
        if let Ok(registration) = service.register(index, std::process::id().to_string(), TTL).await {
            break registration;
        }
    };
    let semaphore = LockMode::Counted(SEMAPHORE_LIMIT.try_into().unwrap());
    let (last_update, last_view) = (Cell::new(0), Cell::new(0));
    let next_generation = Cell::new(worker.store.barrier("barrier", BARRIER_SIZE).generation().await.unwrap());
    tokio::join!(
        repeat(async |_| worker.hold("mutex", LockMode::Exclusive).await),
        repeat(async |count| worker.hold("rw", if count % 3 == 0 { LockMode::Exclusive } else { LockMode::Shared }).await),
        repeat(async |_| worker.hold("semaphore", semaphore).await),
        repeat(async |_| worker.hold("election", LockMode::Exclusive).await),
        repeat(async |count| worker.update_document(count, &last_update).await),
        repeat(async |_| worker.join_group(&last_view).await),
        repeat(async |_| worker.pass_barrier(&next_generation).await),
        repeat(async |_| worker.pass_double_barrier().await),
    );
}

/// Repeats a use forever. Every second use is dropped after 0, 1, 2, … polls.
async fn repeat(use_recipe: impl AsyncFn(u32) -> Result<(), ClientError>) {
    for count in 1u32.. {
        let mut polls_left = if count % 2 == 0 { (count / 2 + std::process::id()) % POLLS_MAX } else { u32::MAX };
        let mut future = Box::pin(use_recipe(count));
        let result = std::future::poll_fn(|context| {
            let Some(remaining) = polls_left.checked_sub(1) else { return Poll::Ready(Ok(())) };
            polls_left = remaining;
            match future.as_mut().poll(context) {
                Poll::Pending if remaining == 0 => Poll::Ready(Ok(())),
                poll => poll,
            }
        })
        .await;
        drop(future);
        match result {
            Ok(()) | Err(ClientError::NotDone(_) | ClientError::Unknown(_)) => tokio::time::sleep(PAUSE).await,
            Err(error) => panic!("{error}"),
        }
    }
}

impl Worker {
    fn record(&self, recipe: &str, step: &str, numbers: &[u128]) {
        self.history.record(recipe, self.index, step, numbers);
    }

    async fn next_revision(&self) -> Result<u128, ClientError> {
        Ok(self.store.put("clock", "").await?.revision.0.try_into().unwrap())
    }

    async fn hold(&self, name: &'static str, mode: LockMode) -> Result<(), ClientError> {
        let (options, is_election) = (LockOptions::new(TTL).with_mode(mode), name == "election");
        let lock =
            if is_election { self.store.campaign(name, self.id.clone(), options).await } else { self.store.acquire(name, options).await };
        let lock = match lock {
            Err(concur_client::LockError::Client(error)) => return Err(error),
            lock => lock.unwrap(),
        };
        let first_revision = self.next_revision().await?;
        let is_confirmed = self.store.check(lock.sequencer()).await?;
        let leader = if is_election { self.store.leader(name).await? } else { None };
        let last_revision = self.next_revision().await?;
        if lock.is_held() {
            assert!(is_confirmed, "{name}: the store does not confirm {}", lock.sequencer());
            assert!(!is_election || leader.as_ref().is_some_and(|leader| leader.value == self.id), "{leader:?}");
            let holders_max = match mode {
                LockMode::Shared => u32::MAX,
                LockMode::Counted(limit) => limit.get(),
                _ => 1,
            };
            self.record(name, "done", &[first_revision, last_revision, lock.token().number(), holders_max.into()]);
        }
        lock.release().await
    }

    /// The document has the number of all updates, and the last update of each process.
    async fn update_document(&self, update: u32, last_acknowledged: &Cell<u32>) -> Result<(), ClientError> {
        let mut total = 0;
        let change = |old: Option<&[u8]>| {
            let mut fields: BTreeMap<String, u32> = old.map(|json| serde_json::from_slice(json).unwrap()).unwrap_or_default();
            let stored = fields.insert(std::process::id().to_string(), update).unwrap_or(0);
            assert!(stored < update, "update {update} is applied again");
            assert!(stored >= last_acknowledged.get(), "update {} was lost", last_acknowledged.get());
            total = fields.get("total").unwrap_or(&0) + 1;
            fields.insert("total".into(), total);
            Some(serde_json::to_vec(&fields).unwrap().into())
        };
        let written = self.store.document("document").update(change).await?;
        last_acknowledged.set(update);
        self.record("document", "done", &[written.revision().into(), total.into()]);
        Ok(())
    }

    async fn join_group(&self, last_number: &Cell<u64>) -> Result<(), ClientError> {
        let (group, process_id) = (self.store.group("group"), std::process::id().to_string());
        let membership = group.join(&self.id, process_id.clone(), TTL).await?;
        let view = group.view().await?;
        assert!(view.number > last_number.replace(view.number), "the number did not grow with a join: {view:?}");
        assert!(view.members.get(&self.id).is_some_and(|data| *data == process_id) || !membership.is_held(), "{view:?}");
        let was_listed = membership.is_held();
        let members = view.members.values().map(|data| concur_testkit::text(data).parse::<u128>().unwrap());
        self.record("group", "done", &[view.number.into()].into_iter().chain(members).collect::<Vec<_>>());
        membership.leave().await?;
        if was_listed {
            let next_view = group.changed(&view).await?;
            assert!(next_view.number > view.number, "{next_view:?} after {view:?}");
        }
        Ok(())
    }

    async fn pass_barrier(&self, generation: &Cell<u64>) -> Result<(), ClientError> {
        self.record("barrier", "arriving", &[generation.get().into()]);
        match self.store.barrier("barrier", BARRIER_SIZE).wait(&self.id, generation.get(), TTL).await {
            Err(BarrierError::Client(error)) => return Err(error),
            result => result.unwrap(),
        }
        self.record("barrier", "done", &[generation.replace(generation.get() + 1).into()]);
        Ok(())
    }

    async fn pass_double_barrier(&self) -> Result<(), ClientError> {
        let barrier = self.store.double_barrier("double", BARRIER_SIZE);
        let generation = barrier.generation().await?;
        let record = |step| self.record("double", step, &[generation.into()]);
        record("arriving");
        let mut inside = match barrier.enter(&self.id, generation, TTL).await {
            Err(BarrierError::Client(error)) => return Err(error),
            Err(BarrierError::MissedGeneration { .. }) => return Ok(()),
            inside => inside.unwrap(),
        };
        record("entered");
        // The clients work for different times.
        for _ in 0..self.index * 2 {
            self.next_revision().await?;
        }
        record("finished");
        if inside.is_held() {
            record("confirmed");
        }
        inside.leave().await?;
        record("done");
        Ok(())
    }
}
