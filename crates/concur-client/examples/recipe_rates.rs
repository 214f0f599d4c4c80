//! Measures the rate of each recipe of `docs/build/recipes.md`, and prints a table.
//!
//! `cargo run --release -p concur-client --example recipe_rates [ENDPOINT...]`
//!
//! Without endpoints, the example starts an in-process cluster of three durable members. With endpoints, it leaves keys under `rates/`.
//! The last row always uses an in-process cluster. A debug build measures too briefly for its figures to mean anything.

#[expect(dead_code, reason = "only the queue and the log are used")]
#[path = "recipes.rs"]
mod recipes;

use bytes::Bytes;
use concur::{ApplyContext, Corrupt, Footprint, Session, StateMachine, System};
use concur_client::{LockMode, LockOptions, Options, Store};
use recipes::{Result, TTL, log::Log, queue::Queue};
use std::num::NonZeroU32;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::task::{JoinSet, LocalSet};

/// The time for each figure.
const DURATION: Duration = Duration::from_millis(if cfg!(debug_assertions) { 5 } else { 1200 });
const CLIENT_COUNTS: &[u32] = if cfg!(debug_assertions) { &[2] } else { &[1, 8] };
const SEMAPHORE: LockMode = LockMode::Counted(NonZeroU32::new(4).unwrap());

/// One client in one measurement. All of its clients use the same `name`, so they contend.
struct Run {
    store: Store,
    name: String,
    id: String,
    client_count: NonZeroU32,
    end: Instant,
}

impl Run {
    /// Repeats an operation, at least once, until the time is over. Returns the count.
    async fn repeat(&self, mut operation: impl AsyncFnMut(u32) -> Result) -> Result<f64> {
        let mut count = 0;
        while count == 0 || Instant::now() < self.end {
            operation(count).await?;
            count += 1;
        }
        Ok(count.into())
    }

    async fn repeat_lock(&self, mode: LockMode) -> Result<f64> {
        let options = LockOptions::new(TTL).with_mode(mode);
        self.repeat(async |_| Ok(self.store.acquire(self.name.clone(), options.clone()).await?.release().await?)).await
    }

    /// Passes generations until the time is over. Returns this client's share of their count.
    async fn repeat_together(&self, pass: impl AsyncFn(u64) -> Result) -> Result<f64> {
        pass(0).await?;
        let mut count = 1;
        // A client may be left waiting once another has stopped.
        while Instant::now() < self.end
            && let Ok(result) = tokio::time::timeout_at(self.end.into(), pass(count.into())).await
        {
            result?;
            count += 1u32;
        }
        Ok(f64::from(count) / f64::from(self.client_count.get()))
    }
}

/// Measures with each number of clients, and prints a row.
async fn print_row(options: &Options, label: &str, measure: impl AsyncFn(&Run) -> Result<f64> + 'static) -> Result {
    let (measure, mut row) = (Rc::new(measure), format!("| {label} |"));
    for &client_count in CLIENT_COUNTS {
        let mut stores = Vec::new();
        let mut revision = 0;
        for _ in 0..client_count {
            // The first write connects and opens a session.
            let store = Store::open(options.clone())?;
            revision = store.put("rates/ready", "").await?.revision.0;
            stores.push(store);
        }
        let (start, mut clients, client_count) = (Instant::now(), JoinSet::new(), client_count.try_into()?);
        for (index, store) in stores.into_iter().enumerate() {
            let run = Run { store, name: format!("rates/{revision}"), id: index.to_string(), client_count, end: start + DURATION };
            let measure = measure.clone();
            clients.spawn_local(async move { measure(&run).await });
        }
        let count = clients.join_all().await.into_iter().sum::<Result<f64>>()?;
        row += &format!(" {:.0} |", count / start.elapsed().as_secs_f64());
    }
    println!("{row}");
    Ok(())
}

async fn print_store_rows(options: &Options) -> Result {
    print_row(options, "election: campaign and resign", async |run| {
        run.repeat(async |_| Ok(run.store.campaign(run.name.clone(), "value", LockOptions::new(TTL)).await?.release().await?)).await
    })
    .await?;
    print_row(options, "discovery: register and deregister", async |run| {
        run.repeat(async |_| Ok(run.store.service(&run.name).register(&run.id, "address", TTL).await?.deregister().await?)).await
    })
    .await?;
    print_row(options, "group: join and leave", async |run| {
        run.repeat(async |_| Ok(run.store.group(&run.name).join(&run.id, "data", TTL).await?.leave().await?)).await
    })
    .await?;
    print_row(options, "document: update", async |run| {
        run.repeat(async |_| Ok(run.store.document(run.name.clone()).update(|_| Some("value".into())).await.map(drop)?)).await
    })
    .await?;
    print_row(options, "exclusive lock: acquire and release", async |run| run.repeat_lock(LockMode::Exclusive).await).await?;
    print_row(options, "shared lock: acquire and release", async |run| run.repeat_lock(LockMode::Shared).await).await?;
    print_row(options, "semaphore of 4: acquire and release", async |run| run.repeat_lock(SEMAPHORE).await).await?;
    print_row(options, "barrier: all clients pass", async |run| {
        let barrier = run.store.barrier(&run.name, run.client_count);
        run.repeat_together(async |generation| Ok(barrier.wait(&run.id, generation, TTL).await?)).await
    })
    .await?;
    print_row(options, "double barrier: all clients enter and leave", async |run| {
        let barrier = run.store.double_barrier(&run.name, run.client_count);
        run.repeat_together(async |generation| Ok(barrier.enter(&run.id, generation, TTL).await?.leave().await?)).await
    })
    .await?;
    print_row(options, "queue: push, claim and acknowledge", async |run| {
        let queue = Queue::new(&run.store, &run.name);
        run.repeat(async |count| {
            queue.push(&format!("{}-{count}", run.id), "task").await?;
            if queue.acknowledge(&queue.claim(TTL).await?).await? { Ok(()) } else { Err("a claim has expired".into()) }
        })
        .await
    })
    .await?;
    print_row(options, "log: append, with one log per client", async |run| {
        let mut writer = Log::new(&run.store, &format!("{}/{}", run.name, run.id)).writer().await?;
        run.repeat(async |_| writer.append("entry").await.map(drop)).await
    })
    .await
}

/// Counts its commands.
#[derive(Debug, Default)]
struct Counter(u64);

impl StateMachine for Counter {
    fn footprint(&self, _command: &[u8]) -> Footprint {
        Footprint::Everything
    }

    fn apply(&mut self, _command: &Bytes, _context: &ApplyContext) -> Bytes {
        self.0 += 1;
        self.query(&[])
    }

    fn query(&self, _query: &[u8]) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_le_bytes())
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        Box::new(std::iter::once((Bytes::from_static(b"count"), self.query(&[]))))
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> std::result::Result<(), Corrupt> {
        let bytes = entries.next().map_or(Ok([0; 8]), |(_, value)| value[..].try_into());
        self.0 = u64::from_le_bytes(bytes.map_err(|_| Corrupt::new("the count must be 8 bytes long"))?);
        Ok(())
    }

    fn digest(&self) -> u64 {
        self.0
    }

    fn digest_version(&self) -> Option<u32> {
        None
    }
}

async fn print_state_machine_row(options: &Options) -> Result {
    let cluster = System::default().cluster().byte_machine("custom", |_| Counter::default()).start().await?;
    cluster.ready().await?;
    let handle = cluster.members()[0].machine_handle::<Counter>("default").ok_or("n1 is not a voter")?;
    print_row(options, "own state machine: one command", async move |run| {
        let mut session = Session::open(&handle, TTL).await?;
        run.repeat(async |_| Ok(session.execute(&handle, "increment".into(), TTL).await.map(drop)?)).await
    })
    .await?;
    Ok(cluster.stop().await?)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let mut endpoints: Vec<String> = std::env::args().skip(1).collect();
    let cluster = if endpoints.is_empty() { Some(System::default().concur().await?) } else { None };
    endpoints.extend(cluster.iter().flat_map(|cluster| cluster.members()).map(|member| member.client_addresses()[0].to_string()));
    let options = Options { timeout: TTL, ..Options::new(endpoints) };
    let headings: String = CLIENT_COUNTS.iter().map(|&count| format!(" {count} client{} |", if count > 1 { "s" } else { "" })).collect();
    println!("| operations per second |{headings}\n| --- |{}", " --- |".repeat(CLIENT_COUNTS.len()));
    let tasks = LocalSet::new();
    tasks.run_until(print_store_rows(&options)).await?;
    tasks.run_until(print_state_machine_row(&options)).await?;
    if let Some(cluster) = cluster {
        cluster.stop().await?;
    }
    Ok(())
}
