//! The tour of `concur demo --bank`: transfers between two jurisdictions keep their total while a client and a leader are killed.

use super::global::ChildGuard;
use super::{STEP_TIMEOUT, Tour, command_line, print_marked};
use crate::demo::geography::BANK_REGIONS;
use crate::demo::nodes::{DemoCluster, own_command};
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use concur_base::Rng;
use concur_client::admin::{self, Admin};
use concur_client::kv::{Op, Put, RangeQuery, Txn};
use concur_client::{ClientError, Options, Store, Transaction, TransactionOutcome, TransactionView};
use rustix::process::{Pid, Signal, kill_process};
use std::cell::{Cell, RefCell};
use std::process::Stdio;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::sleep;

pub(in crate::demo) const NEXT_STEPS: &str = "concur txn --then 'eu: get account/0' --then 'us: get account/0'";
/// Each namespace is named after its jurisdiction. Transfers write them in this order, so the first is their home.
const NAMESPACES: [&str; 2] = ["eu", "us"];
const ACCOUNTS_PER_NAMESPACE: u64 = 10;
const OPENING_BALANCE: i64 = 100;
const TOTAL: i64 = 2 * ACCOUNTS_PER_NAMESPACE as i64 * OPENING_BALANCE;
const TELLER_COUNT: u64 = 4;
const TRANSFERS_PER_PHASE: u64 = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the tour. Returns whether every check passed.
pub(in crate::demo) async fn run(nodes: &Rc<RefCell<DemoCluster>>) -> CliResult<bool> {
    let (mut tour, endpoints) = (Tour::new(nodes), nodes.borrow().endpoints());
    let (admin, bank) = (Admin::open(Options::new(endpoints.split(',')))?, Rc::new(Bank::open(&endpoints)?));
    tour.open_accounts(&bank).await?;
    print_marked("›", "36", "each transfer is one `run(function)`: get both balances, put both; conflicts queue and run it again")?;
    let tellers = start_tellers(&bank);
    tour.audit_transfers(&bank).await?;
    drop(tellers);
    tour.kill_client(&admin, &bank, &endpoints).await?;

    let tellers = start_tellers(&bank);
    tour.audit_transfers(&bank).await?;
    let leader = tour.find_home_leader(&bank).await?;
    tour.kill_node(leader, "the leader of eu, which decides the transfers")?;
    tour.audit_transfers(&bank).await?;
    drop(tellers);
    tour.restart_node(leader).await?;
    wait_until_unlocked(&admin).await?;
    let [eu, us] = bank.audit().await?;
    tour.report_check(eu + us == TOTAL, &format!("no key is locked; {eu} in eu + {us} in us = {}", eu + us))?;
    Ok(tour.all_checks_passed)
}

/// Transfers until this process is killed, or the cluster is gone.
pub(in crate::demo) async fn run_client(endpoints: &str) -> CliResult {
    let (bank, mut rng) = (Bank::open(endpoints)?, Rng::new(TELLER_COUNT));
    loop {
        bank.transfer(&mut rng).await.map_err(admin::Error::from)?;
    }
}

impl Tour<'_> {
    async fn open_accounts(&mut self, bank: &Bank) -> CliResult {
        for i in 0..BANK_REGIONS.len() {
            self.wait_for_leader(i).await?;
        }
        let regions = BANK_REGIONS.iter().step_by(BANK_REGIONS.len() / 2);
        let strategies = concur::strategies().iter().filter(|strategy| strategy.traits.has_leader).map(|strategy| strategy.traits.name);
        for ((name, store), (region, strategy)) in NAMESPACES.iter().zip(&bank.stores).zip(regions.zip(strategies)) {
            self.run_concur(&format!("region add {region} --jurisdiction {name}")).await?;
            let command = format!("namespace create {name} --jurisdiction {name} --strategy {strategy} --txn-scope bank");
            self.run_concur(&command).await?;
            let success = (0..ACCOUNTS_PER_NAMESPACE).map(|account| put_balance(account, OPENING_BALANCE)).collect();
            _ = store.txn(Txn { success, ..Txn::default() }).await.map_err(admin::Error::from)?;
            self.report_check(
                true,
                &command_line(&command, &format!("{ACCOUNTS_PER_NAMESPACE} accounts of {OPENING_BALANCE} in {region}")),
            )?;
        }
        Ok(())
    }

    /// Audits repeatedly, until the tellers have made a phase's transfers. On a busy machine that may take long, so only a stall fails.
    async fn audit_transfers(&mut self, bank: &Bank) -> CliResult {
        let mut seen_count = bank.transfer_count.get();
        let (target, mut deadline, mut totals) = (seen_count + TRANSFERS_PER_PHASE, Instant::now() + STEP_TIMEOUT, Vec::new());
        while seen_count < target {
            totals.push(bank.audit().await?.iter().sum::<i64>());
            if bank.transfer_count.get() > seen_count {
                (seen_count, deadline) = (bank.transfer_count.get(), Instant::now() + STEP_TIMEOUT);
            }
            pause_or_time_out(deadline, "the transfers").await?;
        }
        let (count, right_count) = (bank.transfer_count.get(), totals.iter().filter(|total| **total == TOTAL).count());
        let text =
            format!("{count} transfers between eu and us; {right_count} of {} concurrent audits found the total {TOTAL}", totals.len());
        self.report_check(right_count == totals.len(), &text)
    }

    /// Pauses a client process repeatedly, and kills it once it is caught with locks.
    async fn kill_client(&mut self, admin: &Admin, bank: &Bank, endpoints: &str) -> CliResult {
        wait_until_unlocked(admin).await?;
        let child = own_command()
            .and_then(|mut command| command.args(["demo", "--bank-client", endpoints]).stdin(Stdio::null()).stderr(Stdio::null()).spawn());
        let client = ChildGuard(child.map_err(|error| Failure::new(ExitStatus::Failure, format!("cannot start a client: {error}")))?);
        let (pid, deadline) = (Pid::from_child(&client.0), Instant::now() + STEP_TIMEOUT);
        loop {
            for signal in [Signal::CONT, Signal::STOP] {
                let _ = kill_process(pid, signal);
                pause_or_time_out(deadline, "the client's locks").await?;
            }
            if !admin.prepared_parts(NAMESPACES[1]).await?.is_empty() {
                break;
            }
        }
        let (pid, killed_at) = (client.0.id(), Instant::now());
        drop(client);
        print_marked("✗", "33", &format!("SIGKILL to a client in the middle of a transfer, with an account locked (pid {pid})"))?;
        wait_until_unlocked(admin).await?;
        let (seconds, total) = (killed_at.elapsed().as_secs_f64(), bank.audit().await?.iter().sum::<i64>());
        self.report_check(total == TOTAL, &format!("the cluster resolved that transfer in {seconds:.1} s; the total is {total}"))
    }

    async fn find_home_leader(&self, bank: &Bank) -> CliResult<usize> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            let groups =
                bank.stores[0].client().status().await.into_iter().filter_map(|(_, status)| status.ok()).flat_map(|status| status.groups);
            let leader = groups
                .filter(|group| group.namespace == NAMESPACES[0])
                .find_map(|group| group.members.into_iter().find(|member| member.node == group.leader));
            if let Some(index) = leader.and_then(|leader| self.nodes.borrow().index_of(&leader.name)) {
                return Ok(index);
            }
            pause_or_time_out(deadline, "a leader").await?;
        }
    }
}

struct Bank {
    stores: [Store; 2],
    transfer_count: Cell<u64>,
}

impl Bank {
    fn open(endpoints: &str) -> admin::Result<Self> {
        let [eu, us] = NAMESPACES.map(|name| Store::open(Options { namespace: name.into(), ..Options::new(endpoints.split(',')) }));
        Ok(Self { stores: [eu?, us?], transfer_count: Cell::new(0) })
    }

    /// Moves a random amount between two random accounts.
    async fn transfer(&self, rng: &mut Rng) -> Result<(), ClientError> {
        let amount = (1 + rng.below(9) as i64) * [1, -1][rng.below(2) as usize];
        let changes = [-amount, amount].map(|change| (rng.below(ACCOUNTS_PER_NAMESPACE), change));
        let transfer = |txn: TransactionView| async move {
            for (store, (account, change)) in self.stores.iter().zip(changes) {
                let (accounts, key) = (txn.store(store), format!("account/{account}"));
                let old = accounts.get(key.clone()).await?.unwrap_or_default();
                accounts.put(key, (balance(&old) + change).to_string()).await?;
            }
            Ok::<_, ClientError>(())
        };

        self.stores[0].run(transfer).await?;
        self.transfer_count.set(self.transfer_count.get() + 1);
        Ok(())
    }

    /// Reads all accounts in one snapshot, and returns the sum in each namespace.
    async fn audit(&self) -> CliResult<[i64; 2]> {
        let read = Op::Range(RangeQuery { key: "account/".into(), range_end: "account0".into(), ..RangeQuery::default() });
        let ([eu, us], part, deadline) = (&self.stores, Txn { success: vec![read], ..Txn::default() }, Instant::now() + STEP_TIMEOUT);
        let audit = Transaction::new().part(eu, part.clone()).part(us, part);
        loop {
            if let Ok(TransactionOutcome::Committed { parts, .. }) = audit.commit().await {
                return Ok([0, 1].map(|i: usize| {
                    parts[i].reads.iter().flatten().flat_map(|read| &read.kvs).map(|account| balance(&account.value)).sum()
                }));
            }
            pause_or_time_out(deadline, "an audit").await?;
        }
    }
}

/// The tellers transfer until the set is dropped.
fn start_tellers(bank: &Rc<Bank>) -> JoinSet<()> {
    let mut tellers = JoinSet::new();
    for seed in 0..TELLER_COUNT {
        let (bank, mut rng) = (bank.clone(), Rng::new(bank.transfer_count.get() + seed));
        tellers.spawn_local(async move {
            loop {
                // A failed transfer changes nothing, as the audits check.
                let _ = bank.transfer(&mut rng).await;
                sleep(POLL_INTERVAL / 4).await;
            }
        });
    }
    tellers
}

async fn wait_until_unlocked(admin: &Admin) -> CliResult {
    let deadline = Instant::now() + STEP_TIMEOUT;
    loop {
        pause_or_time_out(deadline, "the release of the locks").await?;
        if admin.prepared_parts(NAMESPACES[1]).await.is_ok_and(|parts| parts.is_empty()) {
            return Ok(());
        }
    }
}

/// Pauses between two polls, and fails after the deadline.
async fn pause_or_time_out(deadline: Instant, awaited: &str) -> CliResult {
    sleep(POLL_INTERVAL).await;
    if Instant::now() < deadline { Ok(()) } else { Err(Failure::new(ExitStatus::Failure, format!("timed out waiting for {awaited}"))) }
}

fn put_balance(account: u64, balance: i64) -> Op {
    Op::Put(Put { key: format!("account/{account}").into(), value: balance.to_string().into(), ..Put::default() })
}

fn balance(value: &[u8]) -> i64 {
    String::from_utf8_lossy(value).parse().unwrap_or(0)
}
