//! Fencing tokens: at a resource that a stopped holder writes to, across restores, and between releases of the client.

use super::{TTL, cli};
use crate::{SHORT_TIMEOUTS, cluster, concur};
use concur_client::{FencingToken, LockMode, LockOptions, Options, Store};
use concur_testkit::{Cluster, CommandExt, Process, Signal, TIMEOUT, env_number, wait_for};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;

/// A shell function that sends the token to the resource at port `$0`, and logs `$1` with the resource's answer.
const WRITE_FUNCTION: &str =
    r#"write() { exec 3<>"/dev/tcp/127.0.0.1/$0"; echo "$CONCUR_LOCK_TOKEN" >&3; read -r answer <&3; echo "$1 $answer" >&2; }"#;

fn parse_token(text: &str) -> FencingToken {
    let (epoch, revision) = text.trim().split_once('.').unwrap_or_else(|| panic!("{text:?} is not a token"));
    FencingToken { epoch: epoch.parse().unwrap(), revision: revision.parse().unwrap() }
}

/// Starts a resource that serves three writes, and rejects a token below the highest that it has seen. Returns its port.
fn start_resource() -> String {
    let listener = TcpListener::bind(concur_testkit::free_address()).unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        let mut highest = None;
        for stream in listener.incoming().take(3) {
            let mut stream = stream.unwrap();
            let token = Some(parse_token(&BufReader::new(&stream).lines().next().unwrap().unwrap()));
            writeln!(stream, "{}", if token < highest { "rejected" } else { "accepted" }).unwrap();
            highest = highest.max(token);
        }
    });
    port.to_string()
}

#[test]
fn resource_rejects_the_write_of_a_holder_that_was_stopped_past_its_lease() {
    let cluster = &cluster("locks", 1).with_args(&SHORT_TIMEOUTS).start_all();
    for batch in Vec::from_iter(0..env_number("CONCUR_LOCK_ROUNDS", 2)).chunks(10) {
        std::thread::scope(|scope| batch.iter().for_each(|&round| drop(scope.spawn(move || run_stale_write(cluster, round)))));
    }
}

fn run_stale_write(cluster: &Cluster, round: u64) {
    let (name, port, subcommand) = (format!("round-{round}"), start_resource(), ["lock", "elect"][round as usize % 2]);
    let holder = |script: &str| {
        let script = format!("{WRITE_FUNCTION}; {script}");
        cli(cluster, &[subcommand, &name, "--ttl", "4", "--lock-delay", "1", "--", "bash", "-c", &script, &port])
    };
    // The command stops `concur`, the watchdog and itself, as a pause of the whole machine would.
    let mut stale_holder = holder("echo $$ >&2; write early; kill -STOP $PPID 0; write late");
    let mut parent = Process::start(&mut stale_holder, cluster.dir().file(&format!("{name}.log")).as_ref());
    parent.wait_for_log("early accepted");
    assert_eq!(holder("write successor 2>&1").assert_success(), "successor accepted\n");
    let child = parent.log().lines().next().unwrap().to_owned();
    Command::new("sh").args(["-c", &format!("kill -CONT {child}")]).assert_success();
    parent.wait_for_log("late ");
    assert!(parent.log().contains("late rejected"), "round {round}: {}", parent.log());
    parent.signal(Signal::CONT);
    assert_eq!(parent.wait_for_exit().code(), Some(76));
}

#[test]
fn tokens_increase_across_restores_and_a_recovery() {
    let mut cluster = cluster("locks", 1).with_args(&SHORT_TIMEOUTS).start_all();
    let mut highest = None;
    let mut acquire = |cluster: &Cluster| {
        let token = parse_token(&cli(cluster, &["lock", "n", "--", "sh", "-c", "echo $CONCUR_LOCK_TOKEN"]).assert_success());
        assert!(highest < Some(token), "{token} follows {highest:?}");
        highest = Some(token);
        token
    };
    let restore = |cluster: &mut Cluster, file: &str, flags: &[&str]| {
        cluster.lose_disk(0);
        assert!(cluster.restore_command(0, "snapshot restore").arg(file).args(flags).assert_success().contains("--min-epoch"));
        cluster.start(0);
    };
    acquire(&cluster);
    let (snapshot, etcd_snapshot) = (cluster.dir().file("state.snapshot"), cluster.dir().file("etcd.db"));
    cli(&cluster, &["snapshot", "save", &snapshot]).assert_success();
    cli(&cluster, &["snapshot", "save", &etcd_snapshot, "--format", "etcd"]).assert_success();
    cli(&cluster, &["strategy", "switch", "multipaxos"]).assert_success();
    acquire(&cluster);

    restore(&mut cluster, &snapshot, &[]);
    acquire(&cluster);
    cluster.kill(0);
    concur().args(["recover", "--force-new-cluster", "--yes", "--data-dir"]).arg(cluster.data_dir(0)).assert_success();
    cluster.start(0);
    // Neither file knows of the epochs since the first restore.
    for file in [&snapshot, &etcd_snapshot] {
        acquire(&cluster);
        restore(&mut cluster, file, &[]);
    }
    let distant_epoch = acquire(&cluster).epoch * 2;
    restore(&mut cluster, &snapshot, &["--min-epoch", &distant_epoch.to_string()]);
    assert!(acquire(&cluster).epoch >= distant_epoch);
}

#[test]
fn offline_restores_and_a_recovery_repeat_no_revision_and_no_guard() {
    let mut cluster = cluster("locks", 1).with_args(&SHORT_TIMEOUTS).start_all();
    let snapshot = cluster.dir().file("state.snapshot");
    let script = r#""$0" snapshot save "$1" --endpoints "$2" >&2 && echo "$CONCUR_LOCK_SEQUENCER""#;
    let mut holder = cli(&cluster, &["lock", "n", "--ttl", "3600", "--", "sh", "-c", script]);
    let sequencer = holder.arg(concur().get_program()).args([&snapshot, cluster.client_address(0)]).assert_success();

    let put = |cluster: &Cluster| cluster.cli().json("put key value")["revision"].as_i64().unwrap();
    let mut seen_revision = put(&cluster);
    for is_recovery in [false, false, true] {
        if is_recovery {
            cluster.kill(0);
            concur().args(["recover", "--force-new-cluster", "--yes", "--data-dir"]).arg(cluster.data_dir(0)).assert_success();
        } else {
            cluster.lose_disk(0);
            cluster.restore(0, &format!("snapshot restore {snapshot}"));
        }
        cluster.start_and_wait([0]);

        // The lost history may have had further writes.
        let revision = put(&cluster);
        assert!(revision > seen_revision + 1000, "{revision} follows {seen_revision}");
        seen_revision = revision;

        let check = cli(&cluster, &["lock", "--check", sequencer.trim()]).output().unwrap();
        assert_eq!(check.status.code(), Some(1), "{check:?}");
        cli(&cluster, &["lock", "n", "--wait-time", "0", "--", "true"]).assert_fails_with(75, &["held by another client"]);
    }
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_separately_restored_members_agree_on_a_later_epoch() {
    for strategy in concur::strategies().iter().map(|strategy| strategy.traits.name) {
        let config = format!("[system]\ndecision_making = \"{strategy}\"\n");
        let mut cluster = cluster("locks", 3).with_config(&config).with_args(&SHORT_TIMEOUTS).start_all();
        let snapshot = cluster.dir().file("state.snapshot");
        cluster.cli().retry(&format!("snapshot save {snapshot}"));

        let mut tokens = Vec::new();
        for order in [[0, 1, 2], [2, 1, 0]] {
            (0..3).for_each(|i| cluster.lose_disk(i));
            // The last member starts after the others have left the provisional epoch.
            for i in order {
                cluster.restore(i, &format!("snapshot restore {snapshot}"));
                cluster.start(i);
                if i != order[0] {
                    tokens.push(parse_token(&cluster.cli_at(&[i]).retry("lock n -- printenv CONCUR_LOCK_TOKEN")));
                }
            }
        }
        assert!(tokens.is_sorted_by(|a, b| a < b), "{strategy}: {tokens:?}");
    }
}

#[tokio::test]
#[ignore = "needs the client of commit 0458f46: cargo xtask full locks"]
async fn released_and_current_clients_exclude_each_other_with_tokens_that_compare() {
    let program = std::env::var("CONCUR_RELEASED_LOCK_CLIENT").unwrap();
    for (order, modes) in [("total", &[LockMode::Exclusive, LockMode::Shared, super::TWO][..]), ("per-key", &[LockMode::Exclusive][..])] {
        let cluster = cluster("locks", 3).with_config(&format!("[system]\norder = \"{order}\"\n")).start_all();
        let store = Store::open(Options { timeout: TIMEOUT, retries_max: 10_000, ..Options::new(cluster.client_addresses()) }).unwrap();
        let mut strategies = ["epaxos", "raft"].into_iter().cycle();
        let mut change_epoch = || cli(&cluster, &["strategy", "switch", strategies.next().unwrap()]).assert_success();
        for (&mode, changes_epoch) in modes.iter().flat_map(|mode| [(mode, false), (mode, true)]) {
            let options = LockOptions::new(TTL).with_mode(mode);
            store.delete("release").await.unwrap();
            let earlier = store.acquire("n", options.clone()).await.unwrap();
            let log = cluster.dir().file(&format!("{mode}-{changes_epoch}.log"));
            let mut released = Process::start(Command::new(&program).args([cluster.client_address(0), "n"]), log.as_ref());
            released.wait_for_log("busy");
            changes_epoch.then(&mut change_epoch);
            assert!(!released.log().contains("held"));
            let earlier_token = earlier.token();
            earlier.release().await.unwrap();

            let read_token = || Some(parse_token(released.log().split_once("token ")?.1.split_once(" held")?.0));
            let released_token = wait_for(|| format!("the released client to hold the lock: {}", released.log()), read_token);
            changes_epoch.then(&mut change_epoch);
            let attempt = store.acquire("n", options.clone().with_wait_time(std::time::Duration::ZERO)).await;
            assert_eq!(attempt.err(), Some(concur_client::LockError::Busy));
            let (later, put) = tokio::join!(store.acquire("n", options), store.put("release", ""));
            let (later, _) = (later.unwrap(), put.unwrap());
            let tokens = [earlier_token, released_token, later.token()];
            assert!(tokens.is_sorted_by(|a, b| a < b && (a.epoch < b.epoch || !changes_epoch)), "{order}, {mode}: {tokens:?}");
            assert!(released.wait_for_exit().success());
            later.release().await.unwrap();
        }
    }
}
