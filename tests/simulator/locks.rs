//! Fencing under faults. Clients run the store's lock rules, and each holder stops until its lease has expired and then writes again.
//!
//! Lease time advances by the clients' commands, so that a run has many expiries. The log orders the writes to the protected resource.

use bytes::Bytes;
use concur_base::{ApplyContext, Corrupt, Footprint, Rng, StateMachine, Wire};
use concur_kv::lock::{Acquisition, Claim, LockMode, Progress};
use concur_kv::{Command, Config, Kv, LeaseId, Reply};
use concur_simulator::kind::{Checker, GeneratedOperation, History, Kind, Machine, OpId, OperationMix, Ordering, ReadQuery, Workload};
use concur_simulator::{Group, Operation, OperationKind, Options, Simulator, Verdict, Violation};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const NAME: Bytes = Bytes::from_static(b"lock");
const STORE_COMMAND: u8 = 0;
/// Time passes. The body says whether the client renews its lease first.
const TICK: u8 = 1;
/// A write to the resource. The body is the token.
const RESOURCE_WRITE: u8 = 2;

/// The type of the request, its lease and body, and the client and operation that make its bytes unique.
type Request = (u8, (u64, Bytes), (u64, u64));

struct LockStore(Kv);

impl LockStore {
    fn new() -> Self {
        Self(Kv::new(Config::default()))
    }

    fn holder(&self) -> Option<u64> {
        self.0.get(&NAME).map(|key| key.lease.0.unsigned_abs())
    }

    fn execute(&mut self, command: &Bytes) -> Bytes {
        let (request_type, (lease, body), _) = Request::from_bytes(command).unwrap();
        let lease = LeaseId(lease as i64);
        match request_type {
            STORE_COMMAND => self.0.execute(&Command::from_bytes(&body).unwrap(), 0).to_bytes(),
            TICK => {
                if bool::from_bytes(&body).unwrap() {
                    self.0.execute(&Command::LeaseRenew { ids: vec![lease] }, 0);
                }
                self.0.elapse(500);
                let leases = self.0.expired(0, usize::MAX);
                self.0.execute(&Command::LeaseExpire { leases }, 0);
                (self.0.lease_exists(lease), self.holder().is_some()).to_bytes()
            }
            _ => Bytes::new(),
        }
    }
}

impl StateMachine for LockStore {
    fn footprint(&self, _command: &[u8]) -> Footprint {
        Footprint::Everything
    }

    fn apply(&mut self, command: &Bytes, _at: &ApplyContext) -> Bytes {
        self.execute(command)
    }

    fn query(&self, _query: &[u8]) -> Bytes {
        self.holder().to_bytes()
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        StateMachine::image(&self.0)
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.0.load(entries)
    }

    fn digest(&self) -> u64 {
        self.0.digest()
    }

    fn digest_version(&self) -> Option<u32> {
        None
    }
}

#[derive(Default)]
enum Phase {
    #[default]
    Idle,
    Acquiring {
        acquisition: Acquisition,
        is_waiting: bool,
    },
    Writing {
        token: u64,
        is_stale: bool,
    },
    Stopped {
        token: u64,
        /// How much longer it stays stopped after its lease has expired, unless another client holds the lock.
        spare_ticks: u8,
    },
}

#[derive(Default)]
struct Contender {
    lease: u64,
    phase: Phase,
}

impl Workload for Contender {
    fn command(&mut self, id: OpId, _operation: &Operation, _rng: &mut Rng) -> Bytes {
        let (request_type, body) = match &self.phase {
            Phase::Idle => {
                self.lease = (u64::from(id.client) + 1) << 32 | u64::from(id.number);
                (STORE_COMMAND, Command::LeaseGrant { id: LeaseId(self.lease as i64), ttl_s: 3 }.to_bytes())
            }
            Phase::Acquiring { is_waiting: true, .. } => (TICK, true.to_bytes()),
            Phase::Acquiring { acquisition, .. } => (STORE_COMMAND, Command::Txn(acquisition.request()).to_bytes()),
            Phase::Writing { token, .. } => (RESOURCE_WRITE, token.to_bytes()),
            Phase::Stopped { .. } => (TICK, false.to_bytes()),
        };
        let request: Request = (request_type, (self.lease, body), (id.client.into(), id.number.into()));
        request.to_bytes()
    }

    fn query(&self, id: OpId, attempt: u32, _operation: &Operation, _rng: &mut Rng) -> ReadQuery {
        ReadQuery { query: format!("{id}/{attempt}").into(), footprint: Footprint::read(NAME) }
    }

    fn record_reply(&mut self, operation: &Operation, reply: &Bytes) {
        if operation.act.is_read() {
            return;
        }
        self.phase = match std::mem::take(&mut self.phase) {
            Phase::Idle => {
                let claim = Claim::new(NAME, LockMode::Exclusive, LeaseId(self.lease as i64));
                Phase::Acquiring { acquisition: Acquisition::new(claim, Bytes::new()), is_waiting: false }
            }
            Phase::Acquiring { acquisition, is_waiting: true } => Phase::Acquiring { acquisition, is_waiting: false },
            Phase::Acquiring { mut acquisition, .. } => match Reply::from_bytes(reply).unwrap() {
                Reply::Txn(reply) => match acquisition.advance_in_epoch(&reply, Some(0)) {
                    Progress::Held(sequencer) => Phase::Writing { token: sequencer.token().1, is_stale: false },
                    progress => Phase::Acquiring { acquisition, is_waiting: progress != Progress::Continue },
                },
                _ => Phase::Idle,
            },
            Phase::Writing { token, is_stale: false } => Phase::Stopped { token, spare_ticks: 4 },
            Phase::Writing { .. } => Phase::Idle,
            Phase::Stopped { token, spare_ticks } => match <(bool, bool)>::from_bytes(reply).unwrap() {
                (true, _) => Phase::Stopped { token, spare_ticks },
                (false, has_successor) if spare_ticks > 0 => {
                    Phase::Stopped { token, spare_ticks: if has_successor { 0 } else { spare_ticks - 1 } }
                }
                (false, _) => Phase::Writing { token, is_stale: true },
            },
        };
    }
}

#[derive(Clone, Default)]
struct Fencing {
    ignores_token: bool,
    /// The holders whose write was rejected.
    rejected_count: Arc<AtomicU64>,
}

impl Kind for Fencing {
    fn name(&self) -> &'static str {
        "locks"
    }

    fn machine(&self, _group: &Group) -> Box<dyn Machine> {
        Box::new(LockStore::new())
    }

    fn generate_operation(&self, _rng: &mut Rng, _mix: &OperationMix) -> GeneratedOperation {
        GeneratedOperation { kind: OperationKind::Put, key: 0, padding: 0 }
    }

    fn workload(&self, _group: &Group) -> Box<dyn Workload> {
        Box::new(Contender::default())
    }

    fn checker(&self, _group: &Group) -> Box<dyn Checker> {
        Box::new(self.clone())
    }
}

impl Checker for Fencing {
    /// The order of the holders comes from a replay of the store, not from their tokens.
    fn check_history(&self, history: &History<'_>) -> Verdict {
        let (mut store, mut holders, mut rejected) = (LockStore::new(), Vec::new(), std::collections::BTreeSet::new());
        let (mut highest_token, mut latest_writer) = (0, 0);
        for command in history.applied_commands() {
            store.execute(&command.body);
            holders.extend(store.holder().filter(|holder| holders.last() != Some(holder)));
            let (RESOURCE_WRITE, (lease, body), _) = Request::from_bytes(&command.body).unwrap() else { continue };
            let token = u64::from_bytes(&body).unwrap();
            if token < highest_token && !self.ignores_token {
                rejected.insert(lease);
                continue;
            }
            match holders.iter().position(|&holder| holder == lease) {
                Some(writer) if writer >= latest_writer => (highest_token, latest_writer) = (token, writer),
                _ => return Verdict::Violated(Violation::new("fencing", format!("{} wrote after a later holder", command.op))),
            }
        }
        self.rejected_count.fetch_add(rejected.len() as u64, Relaxed);
        Verdict::Valid
    }
}

fn simulate(kind: &Fencing, seed: u64) -> Verdict {
    let strategy = concur_decision::find(["raft", "epaxos", "multipaxos", "mencius"][seed as usize % 4]).unwrap();
    let options = Options { replicas: Some(3), ordering: Some(Ordering::Total), groups: 1, ..Options::new(strategy) };
    let simulator = Simulator::new(kind);

    // The transaction that joins and takes a lock exceeds the smallest limit that a schedule may draw.
    let mut schedule = simulator.generate(&options, seed);
    schedule.tuning.message_bytes_max = schedule.tuning.message_bytes_max.max(4096);
    simulator.run(&schedule).verdict
}

/// A round counts only if its holder's late write was rejected.
#[test]
fn resource_never_accepts_an_earlier_holder_after_a_later_one() {
    let rounds = std::env::var("CONCUR_LOCK_SIMULATED_ROUNDS").map_or(20, |rounds| rounds.parse().unwrap());
    let kind = Fencing::default();
    for seed in 0..rounds * 4 {
        let verdict = simulate(&kind, seed);
        assert!(matches!(verdict, Verdict::Valid), "seed {seed}: {verdict:?}");
        if kind.rejected_count.load(Relaxed) >= rounds {
            return println!("{} late writers rejected in {} seeds", kind.rejected_count.load(Relaxed), seed + 1);
        }
    }
    panic!("only {} late writers were rejected", kind.rejected_count.load(Relaxed));
}

#[test]
fn resource_that_ignores_the_token_is_caught() {
    let kind = Fencing { ignores_token: true, ..Fencing::default() };
    let violation = (0..20).find_map(|seed| if let Verdict::Violated(violation) = simulate(&kind, seed) { Some(violation) } else { None });
    assert_eq!(violation.map(|violation| violation.kind), Some("fencing"));
}
