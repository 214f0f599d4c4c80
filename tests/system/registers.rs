//! A register workload that detects lost writes and stale reads.
//!
//! Each writer owns one register and writes increasing numbers to it. A write succeeds only over a smaller number, so a timed-out write
//! cannot overwrite a later one. A strong read on any member must not return a smaller number than was acknowledged or read before it
//! began. Each writer also writes unique keys, none of which may be lost.

use bytes::Bytes;
use concur_client::{Level, Options, Store, kv};
use concur_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::request_op::Request;
use concur_proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use concur_testkit::grpc::kv_client;
use concur_testkit::{Cluster, TIMEOUT, wait_until};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::task::{JoinHandle, spawn_local};
use tonic::transport::Channel;

pub(crate) const PER_KEY_NAMESPACE: &str = "per-key";
const WRITER_COUNT: usize = 4;
const READER_COUNT: usize = 3;
/// Short, so that clients fail over from a paused member quickly.
const CALL_TIMEOUT: Duration = Duration::from_millis(1500);

/// The API and namespace that a workload uses.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Api {
    Etcd,
    NativePerKey,
}

/// Running writers and readers. They are tasks of the current `LocalSet`.
pub(crate) struct Workload {
    pub(crate) history: SharedHistory,
    api: Api,
    tasks: Vec<JoinHandle<()>>,
}

impl Workload {
    /// Creates the registers through the first member, and starts clients of all members.
    pub(crate) async fn start(cluster: &Cluster, api: Api, value_bytes: usize) -> Self {
        let mut first_client = Client::new(api, cluster.client_address(0), CALL_TIMEOUT);
        for writer in 0..WRITER_COUNT {
            cluster.retry(async || first_client.put(register_key(writer), encode_number(0)).await).await;
        }
        let history = SharedHistory::default();
        let clients = || cluster.client_addresses().iter().map(|address| Client::new(api, address, CALL_TIMEOUT)).collect();
        let writers = (0..WRITER_COUNT).map(|writer| spawn_local(run_writer(writer, clients(), value_bytes, history.clone())));
        let readers = (0..READER_COUNT).map(|reader| spawn_local(run_reader(reader, clients(), history.clone())));
        let tasks = writers.chain(readers).collect();
        Self { history, api, tasks }
    }

    /// Waits for `count` more acknowledged writes.
    pub(crate) async fn wait_for_writes(&self, cluster: &Cluster, count: u64) {
        let acknowledged_count = || {
            let history = self.history.borrow();
            history.assert_no_violations();
            history.acknowledged_writes.len() as u64
        };
        let target_count = acknowledged_count() + count;
        wait_until!(cluster, acknowledged_count() >= target_count);
    }

    pub(crate) async fn stop_clients(&mut self) {
        stop_tasks(std::mem::take(&mut self.tasks)).await;
        self.history.borrow().assert_no_violations();
    }

    /// Waits until each of the members holds every acknowledged write.
    pub(crate) async fn assert_no_lost_writes(&self, cluster: &Cluster, members: Range<usize>) {
        for i in members {
            let mut client = Client::new(self.api, cluster.client_address(i), TIMEOUT);
            let check = async || {
                let stored_entries = client.read_unique_keys().await?;
                match self.history.borrow().lost_writes(&stored_entries)[..] {
                    [] => Ok(()),
                    ref lost_keys => Err(format!("n{i} lacks {} acknowledged writes, first {:?}", lost_keys.len(), lost_keys[0])),
                }
            };
            cluster.retry(check).await;
        }
    }

    pub(crate) fn summary(&self) -> String {
        let history = self.history.borrow();
        format!("{} writes acknowledged, {} strong reads", history.acknowledged_writes.len(), history.read_count)
    }
}

/// Alternates between a new key and the writer's register, and moves to the next member after an error.
async fn run_writer(writer: usize, mut clients: Vec<Client>, value_bytes: usize, history: SharedHistory) {
    let mut member = writer % clients.len();
    for n in 1..u64::MAX {
        let (key, value) = (unique_key(writer, n), Bytes::from(format!("{n:0value_bytes$}")));
        match clients[member].put(key.clone(), value.clone()).await {
            Ok(()) => history.borrow_mut().record_acknowledged(key, value),
            Err(_) => member = (member + 1) % clients.len(),
        }
        history.borrow_mut().record_attempt(writer, n);
        match clients[member].write_if_less(writer, n).await {
            Ok(has_succeeded) => history.borrow_mut().record_write(writer, n, has_succeeded),
            Err(_) => member = (member + 1) % clients.len(),
        }
        tokio::task::yield_now().await;
    }
}

/// Reads every register at every member in turn.
async fn run_reader(reader: usize, mut clients: Vec<Client>, history: SharedHistory) {
    for round in reader..usize::MAX {
        let (member, register) = (round % clients.len(), (round / clients.len()) % WRITER_COUNT);
        let observed_before = history.borrow().highest_observed(register);
        if let Ok(value) = clients[member].read(register).await {
            history.borrow_mut().record_read(register, observed_before, value.as_deref(), &format!("n{member}"));
        }
        tokio::task::yield_now().await;
    }
}

/// A client of one member.
#[allow(clippy::large_enum_variant)]
enum Client {
    Etcd(KvClient<Channel>),
    Native(Store),
}

impl Client {
    fn new(api: Api, address: &str, native_timeout: Duration) -> Self {
        if api == Api::NativePerKey {
            let options = Options {
                namespace: PER_KEY_NAMESPACE.into(),
                timeout: native_timeout,
                answer_bytes_max: 256 << 20,
                ..Options::new([address])
            };
            return Self::Native(Store::open(options).unwrap());
        }
        Self::Etcd(kv_client(address))
    }

    async fn put(&mut self, key: Bytes, value: Bytes) -> CallResult<()> {
        match self {
            Self::Etcd(kv) => with_timeout(kv.put(PutRequest { key, value, ..PutRequest::default() })).await.map(drop),
            Self::Native(store) => with_timeout(store.put(key, value).into_future()).await.map(drop),
        }
    }

    /// Writes `n` to a register if it holds a smaller number. Returns whether it did.
    async fn write_if_less(&mut self, writer: usize, n: u64) -> CallResult<bool> {
        match self {
            Self::Etcd(client) => Ok(with_timeout(client.txn(write_if_less_txn(writer, n))).await?.into_inner().succeeded),
            Self::Native(store) => {
                let target = kv::Target::Value(encode_number(n));
                let compare = kv::Compare { key: register_key(writer), range_end: Bytes::new(), relation: kv::Relation::Less, target };
                let put = kv::Put { key: register_key(writer), value: encode_number(n), ..kv::Put::default() };
                let txn = kv::Txn { compare: vec![compare], success: vec![kv::Op::Put(put)], failure: Vec::new() };
                Ok(with_timeout(store.txn(txn)).await?.succeeded)
            }
        }
    }

    /// A strong read of a register.
    async fn read(&mut self, register: usize) -> CallResult<Option<Bytes>> {
        Ok(match self {
            Self::Etcd(client) => {
                let range = RangeRequest { key: register_key(register), ..RangeRequest::default() };
                with_timeout(client.range(range)).await?.into_inner().kvs.into_iter().next().map(|kv| kv.value)
            }
            Self::Native(store) => with_timeout(store.get(register_key(register)).stamped()).await?.value.map(|kv| kv.value),
        })
    }

    /// Returns the writers' unique keys from this member's local state. The response is large, so [`CALL_TIMEOUT`] does not apply.
    async fn read_unique_keys(&mut self) -> CallResult<BTreeMap<Bytes, Bytes>> {
        let (key, range_end) = unique_key_range();
        match self {
            Self::Etcd(client) => {
                let range = RangeRequest { key, range_end, serializable: true, ..RangeRequest::default() };
                let result = tokio::time::timeout(TIMEOUT, client.range(range)).await.expect("the member responds");
                let reply = result.map_err(|status| status.to_string())?.into_inner();
                Ok(reply.kvs.into_iter().map(|kv| (kv.key, kv.value)).collect())
            }
            Self::Native(store) => {
                let response = store.range(key, range_end).level(Level::Eventual).await.map_err(|error| error.to_string())?;
                Ok(response.kvs.into_iter().map(|kv| (kv.key, kv.value)).collect())
            }
        }
    }
}

/// The checker's bounds on one register's value.
#[derive(Default)]
struct Register {
    /// The highest number that the writer has attempted to write.
    highest_attempted: u64,
    /// The highest number acknowledged to the writer or returned to a reader.
    highest_observed: u64,
}

/// The recorded history of one run.
#[derive(Default)]
pub(crate) struct History {
    registers: [Register; WRITER_COUNT],
    pub(crate) acknowledged_writes: Vec<(Bytes, Bytes)>,
    /// When each write was acknowledged.
    pub(crate) acknowledged_at: Vec<Instant>,
    read_count: u64,
    violations: Vec<String>,
}

pub(crate) type SharedHistory = Rc<RefCell<History>>;
/// The result of a call, with its error as text.
pub(crate) type CallResult<T> = Result<T, String>;

pub(crate) async fn with_timeout<T, E: ToString>(call: impl Future<Output = Result<T, E>>) -> CallResult<T> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(response) => response.map_err(|error| error.to_string()),
        Err(_) => Err("timed out".into()),
    }
}

fn register_key(writer: usize) -> Bytes {
    Bytes::from(format!("register/{writer}"))
}

/// Zero-pads a number, so that byte order matches numeric order.
fn encode_number(n: u64) -> Bytes {
    Bytes::from(format!("{n:012}"))
}

/// Returns the start and end of the range of the writers' unique keys.
pub(crate) fn unique_key_range() -> (Bytes, Bytes) {
    (Bytes::from("written/"), Bytes::from("written0"))
}

fn unique_key(writer: usize, n: u64) -> Bytes {
    Bytes::from(format!("written/{writer}/{n:012}"))
}

/// Builds an etcd transaction that writes `n` to a register if it holds a smaller number.
fn write_if_less_txn(writer: usize, n: u64) -> TxnRequest {
    let compare = Compare {
        key: register_key(writer),
        result: CompareResult::Less as i32,
        target: CompareTarget::Value as i32,
        target_union: Some(TargetUnion::Value(encode_number(n))),
        ..Compare::default()
    };
    let put = PutRequest { key: register_key(writer), value: encode_number(n), ..PutRequest::default() };
    let success = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
    TxnRequest { compare: vec![compare], success, failure: Vec::new() }
}

impl History {
    fn record_acknowledged(&mut self, key: Bytes, value: Bytes) {
        self.acknowledged_writes.push((key, value));
        self.acknowledged_at.push(Instant::now());
    }

    fn record_attempt(&mut self, writer: usize, n: u64) {
        self.registers[writer].highest_attempted = n;
    }

    /// Records the result of a conditional write, which must have succeeded.
    fn record_write(&mut self, writer: usize, n: u64, has_succeeded: bool) {
        if !has_succeeded {
            self.violations.push(format!("writer {writer}: {n} was applied twice, or the register is ahead of its writer"));
        }
        let register = &mut self.registers[writer];
        register.highest_observed = register.highest_observed.max(n);
    }

    /// Returns the lowest value that a read starting now may return.
    fn highest_observed(&self, register: usize) -> u64 {
        self.registers[register].highest_observed
    }

    /// Records a strong read. Its value must be at least `observed_before` and at most the highest attempted number.
    fn record_read(&mut self, register: usize, observed_before: u64, value: Option<&[u8]>, member: &str) {
        self.read_count += 1;
        let value = value.map(String::from_utf8_lossy);
        let Register { highest_attempted, highest_observed: highest } = &mut self.registers[register];
        match value.as_deref().map(str::parse::<u64>) {
            Some(Ok(n)) if n >= observed_before && n <= *highest_attempted => *highest = n.max(*highest),
            _ => {
                let violation =
                    format!("{member} returned {value:?} for register {register}: expected {observed_before} to {highest_attempted}");
                self.violations.push(violation);
            }
        }
    }

    /// Returns the acknowledged keys that are missing from `stored_entries` or have another value.
    fn lost_writes(&self, stored_entries: &BTreeMap<Bytes, Bytes>) -> Vec<&Bytes> {
        self.acknowledged_writes.iter().filter(|(key, value)| stored_entries.get(key) != Some(value)).map(|(key, _)| key).collect()
    }

    fn assert_no_violations(&self) {
        assert!(self.violations.is_empty(), "{:#?}", self.violations);
    }
}

/// Aborts the client tasks and asserts that none had already exited.
pub(crate) async fn stop_tasks(tasks: Vec<JoinHandle<()>>) {
    tasks.iter().for_each(JoinHandle::abort);
    for task in tasks {
        assert!(task.await.is_err_and(|error| error.is_cancelled()), "a client panicked");
    }
}
