//! Registers under load. Each writer owns one and writes growing numbers into it, each only over a smaller one, so that a write whose
//! client gave up cannot come back over a later one. A strong read that began after a number was acknowledged, or read, must not
//! answer with a smaller one, wherever it is asked. Beside it each writer leaves keys of its own, none of which may be lost.

use bytes::Bytes;
use concur_client::{Level, Options, Store, kv};
use concur_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::request_op::Request;
use concur_proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use concur_testkit::grpc::kv_client;
use concur_testkit::{Cluster, wait_until};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::task::{JoinHandle, spawn_local};
use tonic::transport::Channel;

pub(crate) const PER_KEY_NAMESPACE: &str = "per-key";
const WRITERS: usize = 4;
const READERS: usize = 3;
/// Short, so that clients leave a paused member quickly.
const CALL_TIME_MAX: Duration = Duration::from_millis(1500);

/// The API and namespace that a workload uses.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Api {
    Etcd,
    NativePerKey,
}

/// Running writers and readers. They are tasks of the current `LocalSet`.
pub(crate) struct Workload {
    pub(crate) history: Shared,
    api: Api,
    tasks: Vec<JoinHandle<()>>,
}

impl Workload {
    /// Creates the registers through the first member, and starts clients of all members.
    pub(crate) async fn start(cluster: &Cluster, api: Api, value_bytes: usize) -> Self {
        let mut first = Client::new(api, cluster.client(0));
        for writer in 0..WRITERS {
            cluster.retry(async || first.put(key(writer), number(0)).await).await;
        }
        let history = Shared::default();
        let clients = || cluster.clients().iter().map(|address| Client::new(api, address)).collect();
        let writers = (0..WRITERS).map(|writer| spawn_local(run_writer(writer, clients(), value_bytes, history.clone())));
        let readers = (0..READERS).map(|reader| spawn_local(run_reader(reader, clients(), history.clone())));
        let tasks = writers.chain(readers).collect();
        Self { history, api, tasks }
    }

    /// Waits for `count` more acknowledged writes.
    pub(crate) async fn wait_for_writes(&self, cluster: &Cluster, count: u64) {
        let acknowledged = || {
            let history = self.history.borrow();
            history.assert_sound();
            history.acknowledged.len() as u64
        };
        let goal = acknowledged() + count;
        wait_until!(cluster, acknowledged() >= goal);
    }

    pub(crate) async fn stop(&mut self) {
        stop(std::mem::take(&mut self.tasks)).await;
        self.history.borrow().assert_sound();
    }

    /// Waits until each of the members holds every acknowledged write.
    pub(crate) async fn assert_held_by(&self, cluster: &Cluster, members: Range<usize>) {
        for i in members {
            let mut client = Client::new(self.api, cluster.client(i));
            let check = async || {
                let held = client.written().await?;
                match self.history.borrow().lost(&held)[..] {
                    [] => Ok(()),
                    ref lost => Err(format!("n{i} lacks {} acknowledged writes, first {:?}", lost.len(), lost[0])),
                }
            };
            cluster.retry(check).await;
        }
    }

    pub(crate) fn summary(&self) -> String {
        let history = self.history.borrow();
        format!("{} writes acknowledged, {} strong reads", history.acknowledged.len(), history.reads)
    }
}

/// Alternates between a new key and the writer's register, and moves to the next member after an error.
async fn run_writer(writer: usize, mut clients: Vec<Client>, value_bytes: usize, history: Shared) {
    let mut at = writer % clients.len();
    for n in 1u64.. {
        let (key, value) = (own_key(writer, n), Bytes::from(format!("{n:0value_bytes$}")));
        match clients[at].put(key.clone(), value.clone()).await {
            Ok(()) => history.borrow_mut().acknowledge(key, value),
            Err(_) => at = (at + 1) % clients.len(),
        }
        history.borrow_mut().tries(writer, n);
        match clients[at].write(writer, n).await {
            Ok(done) => history.borrow_mut().wrote(writer, n, done),
            Err(_) => at = (at + 1) % clients.len(),
        }
        tokio::task::yield_now().await;
    }
}

/// Reads every register at every member in turn.
async fn run_reader(reader: usize, mut clients: Vec<Client>, history: Shared) {
    for round in reader.. {
        let (at, register) = (round % clients.len(), (round / clients.len()) % WRITERS);
        let known = history.borrow().known(register);
        if let Ok(value) = clients[at].read(register).await {
            history.borrow_mut().read(register, known, value.as_deref(), &format!("n{at}"));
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
    fn new(api: Api, address: &str) -> Self {
        if api == Api::NativePerKey {
            let options = Options {
                namespace: PER_KEY_NAMESPACE.into(),
                timeout: CALL_TIME_MAX,
                answer_bytes_max: 256 << 20,
                ..Options::new([address])
            };
            return Self::Native(Store::open(options).unwrap());
        }
        Self::Etcd(kv_client(address))
    }

    async fn put(&mut self, key: Bytes, value: Bytes) -> CallResult<()> {
        match self {
            Self::Etcd(kv) => within(kv.put(PutRequest { key, value, ..PutRequest::default() })).await.map(drop),
            Self::Native(store) => within(store.put(key, value)).await.map(drop),
        }
    }

    /// Writes `n` into a register if it holds less; whether it did.
    async fn write(&mut self, writer: usize, n: u64) -> CallResult<bool> {
        match self {
            Self::Etcd(client) => Ok(within(client.txn(write_over_less(writer, n))).await?.into_inner().succeeded),
            Self::Native(store) => {
                let target = kv::Target::Value(number(n));
                let compare = kv::Compare { key: key(writer), range_end: Bytes::new(), relation: kv::Relation::Less, target };
                let put = kv::Put { key: key(writer), value: number(n), ..kv::Put::default() };
                let txn = kv::Txn { compare: vec![compare], success: vec![kv::Op::Put(put)], failure: Vec::new() };
                Ok(within(store.txn(txn)).await?.value.succeeded)
            }
        }
    }

    /// A strong read of a register.
    async fn read(&mut self, register: usize) -> CallResult<Option<Bytes>> {
        Ok(match self {
            Self::Etcd(client) => {
                let range = RangeRequest { key: key(register), ..RangeRequest::default() };
                within(client.range(range)).await?.into_inner().kvs.into_iter().next().map(|kv| kv.value)
            }
            Self::Native(store) => within(store.get(key(register), Level::Strong)).await?.value.map(|kv| kv.value),
        })
    }

    /// Every key of the writers' own that this member holds.
    async fn written(&mut self) -> CallResult<BTreeMap<Bytes, Bytes>> {
        let (key, range_end) = own_keys();
        match self {
            Self::Etcd(client) => {
                let range = RangeRequest { key, range_end, serializable: true, ..RangeRequest::default() };
                let reply = within(client.range(range)).await?.into_inner();
                Ok(reply.kvs.into_iter().map(|kv| (kv.key, kv.value)).collect())
            }
            Self::Native(store) => {
                let range = kv::RangeQuery { key, range_end, ..kv::RangeQuery::default() };
                let answer = within(store.range(Level::Eventual, range)).await?.value;
                Ok(answer.kvs.into_iter().map(|kv| (kv.key, kv.value)).collect())
            }
        }
    }
}

/// What is known of one register.
#[derive(Default)]
struct Register {
    /// The greatest number that anybody tried to write.
    tried: u64,
    /// The greatest that was acknowledged to its writer, or answered to a reader.
    known: u64,
}

/// What the clients of one run saw.
#[derive(Default)]
pub(crate) struct History {
    registers: [Register; WRITERS],
    pub(crate) acknowledged: Vec<(Bytes, Bytes)>,
    /// When each write was acknowledged.
    pub(crate) times: Vec<Instant>,
    reads: u64,
    violations: Vec<String>,
}

pub(crate) type Shared = Rc<RefCell<History>>;
/// The result of a call, with its error as text.
pub(crate) type CallResult<T> = Result<T, String>;

pub(crate) async fn within<T, E: ToString>(call: impl Future<Output = Result<T, E>>) -> CallResult<T> {
    match tokio::time::timeout(CALL_TIME_MAX, call).await {
        Ok(answer) => answer.map_err(|error| error.to_string()),
        Err(_) => Err("no answer".into()),
    }
}

/// A writer's register.
fn key(writer: usize) -> Bytes {
    Bytes::from(format!("register/{writer}"))
}

/// Equal lengths, so that the order of bytes is that of numbers.
fn number(n: u64) -> Bytes {
    Bytes::from(format!("{n:012}"))
}

/// The keys of the writers' own: from here to there.
pub(crate) fn own_keys() -> (Bytes, Bytes) {
    (Bytes::from("written/"), Bytes::from("written0"))
}

fn own_key(writer: usize, n: u64) -> Bytes {
    Bytes::from(format!("written/{writer}/{n:012}"))
}

/// Writes `n` into a register, over etcd's API, if it holds less.
fn write_over_less(writer: usize, n: u64) -> TxnRequest {
    let compare = Compare {
        key: key(writer),
        result: CompareResult::Less as i32,
        target: CompareTarget::Value as i32,
        target_union: Some(TargetUnion::Value(number(n))),
        ..Compare::default()
    };
    let put = PutRequest { key: key(writer), value: number(n), ..PutRequest::default() };
    let success = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
    TxnRequest { compare: vec![compare], success, failure: Vec::new() }
}

impl History {
    fn acknowledge(&mut self, key: Bytes, value: Bytes) {
        self.acknowledged.push((key, value));
        self.times.push(Instant::now());
    }

    fn tries(&mut self, writer: usize, n: u64) {
        self.registers[writer].tried = n;
    }

    /// A writer was told whether its register held less.
    fn wrote(&mut self, writer: usize, n: u64, done: bool) {
        if !done {
            self.violations.push(format!("writer {writer}: {n} was executed twice, or its register went ahead of its writer"));
        }
        let register = &mut self.registers[writer];
        register.known = register.known.max(n);
    }

    /// What a read that begins now has to find at least.
    fn known(&self, register: usize) -> u64 {
        self.registers[register].known
    }

    /// What a strong read says: nothing older than what was known when it began, and nothing that nobody tried to write.
    fn read(&mut self, register: usize, known: u64, value: Option<&[u8]>, at: &str) {
        self.reads += 1;
        let value = value.map(String::from_utf8_lossy);
        let Register { tried, known: greatest } = &mut self.registers[register];
        match value.as_deref().map(str::parse::<u64>) {
            Some(Ok(n)) if n >= known && n <= *tried => *greatest = n.max(*greatest),
            _ => {
                let what = format!("{at} answered {value:?} for register {register}: {known} was known, {tried} was tried");
                self.violations.push(what);
            }
        }
    }

    /// What was acknowledged and is not held.
    fn lost(&self, held: &BTreeMap<Bytes, Bytes>) -> Vec<&Bytes> {
        self.acknowledged.iter().filter(|(key, value)| held.get(key) != Some(value)).map(|(key, _)| key).collect()
    }

    fn assert_sound(&self) {
        assert!(self.violations.is_empty(), "{:#?}", self.violations);
    }
}

/// Ends the clients, none of which may have ended by itself.
pub(crate) async fn stop(tasks: Vec<JoinHandle<()>>) {
    tasks.iter().for_each(JoinHandle::abort);
    for task in tasks {
        assert!(task.await.is_err_and(|error| error.is_cancelled()), "a client panicked");
    }
}
