//! Locks and elections on real processes: the client library, the lock service, and `concur lock`.

mod faults;
mod fencing;
mod listing;
mod loss;
mod service;
mod terminal;

use crate::{SHORT_TIMEOUTS, cluster, concur};
use concur_client::kv::{Command as StoreCommand, Compare, Op, Put, Relation, Target, Txn};
use concur_client::{LockError, LockMode, LockOptions, LockState, Options, Store};
use concur_proto::concur::lock::v1 as pb;
use concur_proto::concur::lock::v1::locks_client::LocksClient;
use concur_proto::v3lockpb::{LockRequest, UnlockRequest, lock_client::LockClient};
use concur_testkit::{Cluster, CommandExt, Process, Signal, TIMEOUT, env_number, grpc, wait_for};
use std::num::NonZeroU32;
use std::process::Command;
use std::task::Poll;
use std::time::Duration;

const TTL: Duration = Duration::from_secs(600);
const TWO: LockMode = LockMode::Counted(NonZeroU32::new(2).unwrap());

async fn start(size: usize) -> (Cluster, Store) {
    let cluster = cluster("locks", size).with_args(&SHORT_TIMEOUTS).start_all();
    cluster.put(0, "ready", "").await;
    let store = Store::open(Options { timeout: TIMEOUT, retries_max: 10_000, ..Options::new(cluster.client_addresses()) }).unwrap();
    (cluster, store)
}

async fn wait_for_queue(store: &Store, name: &str, length: u64) {
    let wait = async {
        while store.get_prefix(format!("{name}/")).count_only().await.unwrap().count != length {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait).await.unwrap_or_else(|_| panic!("the queue of {name} never had {length} entries"));
}

fn cli(cluster: &Cluster, arguments: &[&str]) -> Command {
    let mut command = concur();
    command.env("CONCUR_ENDPOINTS", cluster.client_addresses().join(",")).args(arguments);
    command
}

#[tokio::test]
async fn service_library_etcd_and_single_key_clients_exclude_each_other() {
    let (cluster, store) = start(1).await;
    let channel = grpc::channel(cluster.client_address(0));
    let (mut etcd, mut service) = (LockClient::new(channel.clone()), LocksClient::new(channel));
    let refusal = service.open_session(pb::OpenSessionRequest { ttl_s: 0, lock_delay_s: 5 }).await.unwrap_err();
    assert!(refusal.message().contains("seconds, so that the lease outlasts an election"), "{refusal}");
    let lease = service.open_session(pb::OpenSessionRequest { ttl_s: 600, lock_delay_s: 5 }).await.unwrap().into_inner().lease;
    let request = |wait_ms| pb::AcquireRequest { name: "n".into(), lease, wait_ms, ..Default::default() };

    let key = etcd.lock(LockRequest { name: "n".into(), lease: 0 }).await.unwrap().into_inner().key;
    assert!(store.try_lock("n", TTL).await.unwrap().is_none());
    assert!(!service.acquire(request(Some(20))).await.unwrap().into_inner().acquired);
    tokio::select! {
        result = service.acquire(request(None)) => panic!("{result:?}"),
        () = wait_for_queue(&store, "n", 2) => {}
    }
    wait_for_queue(&store, "n", 1).await;
    etcd.unlock(UnlockRequest { key }).await.unwrap();

    // This is the transaction with which a client that uses only the key acquires it.
    let old_lease = store.lease(TTL).await.unwrap();
    let is_free = Compare { key: "n".into(), range_end: "".into(), relation: Relation::Equal, target: Target::Version(0) };
    let put = Op::Put(Put { key: "n".into(), lease: old_lease.id(), ..Put::default() });
    let take_key = Txn { compare: vec![is_free], success: vec![put], failure: vec![] };
    let reader = store.acquire("n", LockOptions::new(TTL).with_mode(LockMode::Shared)).await.unwrap();
    assert!(!store.txn(take_key.clone()).await.unwrap().succeeded);
    reader.release().await.unwrap();
    let old_holder = store.execute(take_key).await.unwrap();
    let concur_client::kv::Reply::Txn(old_reply) = old_holder.value else { panic!("{old_holder:?}") };
    assert!(old_reply.succeeded && store.try_lock("n", TTL).await.unwrap().is_none());
    old_lease.revoke().await.unwrap();

    let held = service.acquire(request(None)).await.unwrap().into_inner();
    assert_eq!(service.acquire(request(Some(0))).await.unwrap().into_inner(), held, "a retry returns the same acquisition");
    let token = held.token.unwrap();
    assert!((token.epoch, token.revision) > (old_holder.stamp.epoch, old_reply.revision.0 as u64));
    service.proclaim(pb::ProclaimRequest { sequencer: held.sequencer.clone(), value: "me".into() }).await.unwrap();
    let mut leaders = service.observe(pb::LeaderRequest { name: "n".into() }).await.unwrap().into_inner();
    assert_eq!(leaders.message().await.unwrap().unwrap().value, "me");
    let guarded = concur_proto::etcdserverpb::TxnRequest { compare: held.guard, ..Default::default() };
    let mut kv = grpc::kv_client(cluster.client_address(0));
    assert!(kv.txn(guarded.clone()).await.unwrap().into_inner().succeeded);
    service.resign(pb::ReleaseRequest { name: "n".into(), lease, ..Default::default() }).await.unwrap();
    assert_eq!(leaders.message().await.unwrap().unwrap().lease, 0);
    assert!(!kv.txn(guarded).await.unwrap().into_inner().succeeded);
    assert!(!service.check(pb::CheckRequest { sequencer: held.sequencer, wait_ms: 0 }).await.unwrap().into_inner().held);
    service.close_session(pb::SessionRequest { lease }).await.unwrap();
    assert_eq!(service.acquire(request(None)).await.unwrap_err().code(), tonic::Code::NotFound);
}

#[tokio::test]
async fn cancellation_at_each_await_leaves_the_lock_free() {
    let (_cluster, store) = start(1).await;
    for mode in [Some(LockMode::Exclusive), Some(LockMode::Shared), Some(TWO), None] {
        for polls_max in 1.. {
            let mut use_lock = Box::pin(async {
                let lock = match mode {
                    Some(mode) => store.acquire("n", LockOptions::new(TTL).with_mode(mode)).await,
                    None => store.campaign("n", "value", LockOptions::new(TTL)).await,
                };
                lock.unwrap().release().await.unwrap();
            });
            let mut polls = 0;
            let is_complete = std::future::poll_fn(|context| {
                polls += 1;
                let is_complete = use_lock.as_mut().poll(context).is_ready();
                if is_complete || polls == polls_max { Poll::Ready(is_complete) } else { Poll::Pending }
            })
            .await;
            drop(use_lock);
            tokio::time::timeout(TIMEOUT, store.lock("n", TTL)).await.expect("the lock is free").unwrap().release().await.unwrap();
            if is_complete {
                break;
            }
        }
    }
}

#[tokio::test]
async fn queues_survive_a_killed_member_a_compaction_and_a_new_strategy() {
    let (mut cluster, store) = start(3).await;
    let mut queues = Vec::new();
    let cases =
        [("mutex", LockMode::Exclusive, 1, LockMode::Exclusive), ("rw", LockMode::Shared, 2, LockMode::Exclusive), ("pool", TWO, 2, TWO)];
    for (name, mode, holder_count, waiter_mode) in cases {
        let mut holders = Vec::new();
        for _ in 0..holder_count {
            holders.push(store.acquire(name, LockOptions::new(TTL).with_mode(mode)).await.unwrap());
        }
        let client = store.clone();
        let waiter = tokio::spawn(async move { client.acquire(name, LockOptions::new(TTL).with_mode(waiter_mode)).await });
        wait_for_queue(&store, name, holder_count + 1).await;
        queues.push((holders, waiter));
    }
    let other_limit = LockOptions::new(TTL).with_mode(LockMode::Counted(NonZeroU32::MIN));
    assert!(matches!(store.acquire("pool", other_limit).await, Err(LockError::LimitConflict(limit)) if limit.get() == 2));
    let leader = store.campaign("election", "first", LockOptions::new(TTL)).await.unwrap();
    let client = store.clone();
    queues.push((vec![leader], tokio::spawn(async move { client.campaign("election", "second", LockOptions::new(TTL)).await })));
    wait_for_queue(&store, "election", 2).await;
    let mut observer = store.observe("election");
    assert_eq!(observer.next().await.unwrap().unwrap().value, "first");

    let revision = store.put("other", "").await.unwrap().revision;
    store.execute(StoreCommand::Compact { revision }).await.unwrap();
    cli(&cluster, &["strategy", "switch", "epaxos"]).assert_success();
    cluster.kill(0);
    let mut successors = Vec::new();
    for (holders, waiter) in queues {
        let newest_token = holders.iter().map(|holder| holder.token()).max().unwrap();
        for holder in &holders {
            assert!(store.check(holder.sequencer()).await.unwrap() && !waiter.is_finished());
        }
        for holder in holders {
            let sequencer = holder.sequencer().clone();
            holder.release().await.unwrap();
            assert!(!store.check(&sequencer).await.unwrap());
        }
        let successor = waiter.await.unwrap().unwrap();
        assert!(successor.token().epoch > newest_token.epoch);
        successors.push(successor);
    }
    assert_eq!(observer.next().await.unwrap().unwrap().value, "second");
}

#[tokio::test]
async fn renewal_ends_jeopardy_and_revocation_loses_the_lock() {
    let (mut cluster, store) = start(1).await;
    let lock = store.acquire("n", LockOptions::new(Duration::from_secs(1)).with_lock_delay(TTL)).await.unwrap();
    cluster.pause(0);
    assert_eq!(lock.changed(LockState::Held).await, LockState::Jeopardy);
    cluster.resume(0);
    assert_eq!(lock.changed(LockState::Jeopardy).await, LockState::Held);
    let id = store.leader("n").await.unwrap().unwrap().lease;
    store.execute(StoreCommand::LeaseRevoke { id }).await.unwrap();
    lock.lost().await;
    assert_eq!(lock.state(), LockState::Lost);
}

#[tokio::test]
async fn command_gets_the_sequencer_and_signals_and_its_exit_code_is_returned() {
    let (cluster, store) = start(1).await;
    let script = r#""$0" lock --check "$CONCUR_LOCK_SEQUENCER" && exit 7"#;
    cli(&cluster, &["elect", "n", "--", "sh", "-c", script, crate::binary()]).assert_fails_with(7, &[]);
    let lock = store.try_lock("n", TTL).await.unwrap().expect("the command's lock is released");
    cli(&cluster, &["lock", "n", "--shared", "--wait-time", "0", "--", "true"]).assert_fails_with(75, &["held by another"]);
    let sequencer = lock.sequencer().to_string();
    lock.release().await.unwrap();
    cli(&cluster, &["lock", "n", "--", "./no-such-program"]).assert_fails_with(127, &["cannot run ./no-such-program"]);
    cli(&cluster, &["lock", "--check", &sequencer]).assert_fails_with(1, &["no longer"]);
    let script = "trap 'exit 9' TERM; echo started >&2; while :; do sleep 0.05; done";
    let mut parent =
        Process::start(&mut cli(&cluster, &["lock", "n", "--", "sh", "-c", script]), cluster.dir().file("signal.log").as_ref());
    parent.wait_for_log("started");
    parent.signal(Signal::TERM);
    assert_eq!(parent.wait_for_exit().code(), Some(9));
}

#[tokio::test]
async fn holder_and_waiter_outlast_their_auth_tokens() {
    let cluster = cluster("locks", 1).with_args(&SHORT_TIMEOUTS).with_args(&["--bcrypt-cost", "4"]).start_all();
    cluster.put(0, "ready", "").await;
    for arguments in [&["user", "add", "root:secret"][..], &["user", "grant-role", "root", "root"], &["auth", "enable"]] {
        cli(&cluster, arguments).assert_success();
    }
    let start_command = |name: &str, script: &str| {
        let mut command = cli(&cluster, &["lock", "n", "--ttl", "600", "--user", "root:secret", "--", "sh", "-c", script]);
        Process::start(&mut command, cluster.dir().file(name).as_ref())
    };
    let mut holder = start_command("holder.log", "trap 'exit 0' TERM; echo started >&2; while :; do sleep 0.05; done");
    holder.wait_for_log("started");
    let mut waiter = start_command("waiter.log", "true");
    cluster.wait_for("the waiter to join", || {
        (cli(&cluster, &["get", "n/", "--prefix", "--user", "root:secret"]).assert_success().matches("n/").count() == 2).then_some(())
    });
    // Setting a password ends the user's tokens.
    cli(&cluster, &["user", "passwd", "root:secret", "--user", "root:secret"]).assert_success();
    holder.signal(Signal::TERM);
    assert!(holder.wait_for_exit().success() && !holder.log().contains("cannot release"), "{}", holder.log());
    assert!(waiter.wait_for_exit().success(), "{}", waiter.log());
}

#[test]
fn lock_without_permission_for_its_queue_is_refused() {
    let cluster = cluster("locks", 1).with_args(&SHORT_TIMEOUTS).with_args(&["--bcrypt-cost", "4"]).start_all();
    let user = ["role add app", "role grant-permission app readwrite n", "user add ada:secret", "user grant-role ada app"];
    for line in user.into_iter().chain(["user add root:secret", "user grant-role root root", "auth enable"]) {
        cluster.cli().run(line);
    }
    let run_job = |subcommand| cli(&cluster, &[subcommand, "n", "--user", "ada:secret", "--", "echo", "ran"]);
    for subcommand in ["lock", "elect"] {
        let output = run_job(subcommand).output().unwrap();
        assert!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("the prefix `n/`"), "{output:?}");
    }

    cluster.cli().run("role grant-permission app readwrite n/ --prefix --user root:secret");
    assert_eq!(run_job("lock").assert_success(), "ran\n");
}

/// Each round stops or kills a holder, whose command the watchdog must then end.
#[test]
fn stopped_holder_is_ended_and_its_token_is_rejected() {
    let cluster = cluster("locks", 1).with_args(&SHORT_TIMEOUTS).start_all();
    let rounds: Vec<u64> = (0..env_number("CONCUR_LOCK_ROUNDS", 4)).collect();
    for batch in rounds.chunks(10) {
        std::thread::scope(|scope| {
            for &round in batch {
                let (name, log) = (format!("round-{round}"), cluster.dir().file(&format!("round-{round}.log")));
                let script = r#"trap '' TERM HUP; echo "$$ $CONCUR_LOCK_TOKEN $CONCUR_LOCK_SEQUENCER started" >&2; exec sleep 600"#;
                let holder = cli(&cluster, &["lock", &name, "--ttl", "6", "--lock-delay", "1", "--", "sh", "-c", script]);
                let successor = cli(&cluster, &["lock", &name, "--", "sh", "-c", "echo $CONCUR_LOCK_TOKEN"]);
                let check = cli(&cluster, &["lock", "--check"]);
                scope.spawn(move || run_round(round, &log, holder, successor, check));
            }
        });
    }
}

fn run_round(round: u64, log: &str, mut holder: Command, mut successor: Command, mut check: Command) {
    let mut parent = Process::start(&mut holder, log.as_ref());
    parent.wait_for_log("started");
    let output = parent.log();
    let [child, token, sequencer, ..] = output.split_whitespace().collect::<Vec<_>>()[..] else { panic!("{output}") };
    let signal_child = |signal: &str| drop(Command::new("sh").args(["-c", &format!("kill -{signal} {child}")]).assert_success());
    match round % 4 {
        0 => parent.signal(Signal::STOP),
        1 => {
            signal_child("STOP");
            parent.signal(Signal::STOP);
        }
        2 => parent.signal(Signal::KILL),
        _ => {
            // A stopped command keeps its lock for as long as the parent renews it.
            signal_child("STOP");
            Command::new(check.get_program())
                .args(["lock", "--check", sequencer])
                .envs(check.get_envs().filter_map(|(name, value)| Some((name, value?))))
                .assert_success();
            parent.signal(Signal::KILL);
        }
    }
    let parse = |token: &str| token.trim().split('.').map(|part| part.parse().unwrap()).collect::<Vec<u64>>();
    assert!(parse(&successor.assert_success()) > parse(token), "a resource that keeps the highest token rejects the late write");
    check.arg(sequencer).assert_fails_with(1, &["no longer"]);
    let has_ended = || std::fs::read_to_string(format!("/proc/{child}/stat")).map_or(true, |stat| stat.contains(") Z "));
    wait_for(|| format!("the command of round {round} to end"), || has_ended().then_some(()));
    if round % 4 < 2 {
        parent.signal(Signal::CONT);
        assert_eq!(parent.wait_for_exit().code(), Some(76));
    }
}

#[tokio::test]
#[ignore = "needs Python, Go, Java and etcdctl: cargo xtask full locks"]
async fn examples_and_etcdctl_wait_in_the_same_queue() {
    let (cluster, store) = start(1).await;
    let programs = [
        &["python3", "lock.py"][..],
        &["go", "run", "lock.go"],
        &["java", "LockExample.java"],
        &["etcdctl", "lock", "report", "echo", "held", "--endpoints"],
    ];
    for program in programs {
        let lock = store.lock("report", TTL).await.unwrap();
        let mut command = Command::new(program[0]);
        command.args(&program[1..]).arg(cluster.client_address(0));
        let mut command = command.with_shell_setup("exec >&2");
        command.current_dir(crate::repository_path("examples/locks"));
        let mut example = Process::start(&mut command, cluster.dir().file(&format!("{}.log", program[0])).as_ref());
        wait_for_queue(&store, "report", 2).await;
        assert!(!example.log().contains("held"));
        lock.release().await.unwrap();
        assert!(example.wait_for_exit().success() && example.log().contains("held"), "{}", example.log());
        wait_for_queue(&store, "report", 0).await;
    }
}
