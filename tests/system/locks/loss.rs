//! A holder learns that its lock was broken, long before its next renewal.

use super::{TTL, TWO, cli, pb, start};
use concur_client::kv::{Command, DeleteRange};
use concur_client::{LockMode, LockOptions, Options, Sequencer, Store};
use concur_proto::concur::lock::v1::locks_client::LocksClient;
use concur_testkit::{Cluster, CommandExt, Process, TIMEOUT, grpc};

#[derive(Debug, Clone, Copy)]
enum Removal {
    Lease,
    Name,
    Entry,
}

async fn break_lock(store: &Store, sequencer: &Sequencer, removal: Removal) {
    let key = |suffix: &str| [&sequencer.claim().name()[..], suffix.as_bytes()].concat().into();
    let command = match removal {
        Removal::Lease => Command::LeaseRevoke { id: sequencer.claim().lease() },
        Removal::Name => Command::DeleteRange(DeleteRange { key: key(""), ..Default::default() }),
        Removal::Entry => Command::DeleteRange(DeleteRange { key: key("/"), range_end: key("0"), ..Default::default() }),
    };
    store.execute(command).await.unwrap();
}

async fn assert_loss_is_reported(cluster: &Cluster, store: &Store, mode: LockMode, removal: Removal) {
    let lock = store.acquire(format!("{mode}-{removal:?}"), LockOptions::new(TTL).with_mode(mode)).await.unwrap();
    let service = LocksClient::new(grpc::channel(cluster.client_address(0)));
    let check = async |wait_ms| {
        service.clone().check(pb::CheckRequest { sequencer: lock.sequencer().to_string(), wait_ms }).await.unwrap().into_inner().held
    };
    let operator = async {
        assert!(check(70).await && lock.is_held(), "{mode}");
        break_lock(store, lock.sequencer(), removal).await;
    };
    let (is_held, loss, ()) = tokio::join!(check(u32::MAX), tokio::time::timeout(TIMEOUT, lock.lost()), operator);
    assert!(!is_held && loss.is_ok() && !store.check(lock.sequencer()).await.unwrap(), "{mode}, {removal:?}");
}

#[tokio::test]
async fn library_and_service_report_each_removal_in_each_mode() {
    let (cluster, store) = start(1).await;
    for mode in [LockMode::Exclusive, LockMode::Shared, TWO] {
        let run = |removal| assert_loss_is_reported(&cluster, &store, mode, removal);
        tokio::join!(run(Removal::Lease), run(Removal::Name), run(Removal::Entry));
    }
}

#[tokio::test]
async fn loss_is_reported_under_per_key_order() {
    let cluster = crate::cluster("locks", 1).with_config("[system]\norder = \"per-key\"\n").with_args(&crate::SHORT_TIMEOUTS).start_all();
    cluster.put(0, "ready", "").await;
    let store = Store::open(Options { timeout: TIMEOUT, ..Options::new(cluster.client_addresses()) }).unwrap();
    let run = |removal| assert_loss_is_reported(&cluster, &store, LockMode::Exclusive, removal);
    tokio::join!(run(Removal::Lease), run(Removal::Name));
}

#[tokio::test]
async fn broken_lock_gives_exit_code_76() {
    let (cluster, store) = start(1).await;
    for (subcommand, removal) in [("lock", Removal::Lease), ("elect", Removal::Entry)] {
        let script = "echo $CONCUR_LOCK_SEQUENCER started >&2; exec sleep 600";
        let mut command = cli(&cluster, &[subcommand, "n", "--ttl", "600", "--", "sh", "-c", script]);
        let mut holder = Process::start(&mut command, cluster.dir().file(subcommand).as_ref());
        holder.wait_for_log("started");
        break_lock(&store, &holder.log().split(' ').next().unwrap().parse().unwrap(), removal).await;
        assert_eq!(holder.wait_for_exit().code(), Some(76));
    }
    // This command ends as soon as the lock is broken.
    cli(&cluster, &["lock", "n", "--", crate::binary(), "del", "n"]).assert_fails_with(76, &["may be lost"]);
}

#[tokio::test]
async fn service_does_not_return_a_lock_whose_entry_was_deleted() {
    let (cluster, store) = start(1).await;
    let (mut service, lease) = (LocksClient::new(grpc::channel(cluster.client_address(0))), store.lease(TTL).await.unwrap());
    let request = pb::AcquireRequest { name: "n".into(), lease: lease.id().0, ..Default::default() };
    let first = service.acquire(request.clone()).await.unwrap().into_inner().sequencer;
    break_lock(&store, &first.parse().unwrap(), Removal::Entry).await;
    assert_eq!(service.acquire(request.clone()).await.unwrap_err().code(), tonic::Code::Aborted);
    assert_ne!(service.acquire(request).await.unwrap().into_inner().sequencer, first);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn command_that_starts_its_own_process_group_ends_with_the_lock() {
    let (cluster, store) = start(1).await;
    for name in ["revoked", "orphaned"] {
        let script = "echo $CONCUR_LOCK_SEQUENCER $$ started >&2; exec sleep 600";
        let mut command = cli(&cluster, &["lock", name, "--ttl", "30", "--", "timeout", "600", "sh", "-c", script]);
        let mut holder = Process::start(&mut command, cluster.dir().file(name).as_ref());
        holder.wait_for_log("started");
        let log = holder.log();
        let words: Vec<_> = log.split(' ').collect();
        if name == "revoked" {
            break_lock(&store, &words[0].parse().unwrap(), Removal::Lease).await;
        } else {
            holder.signal(super::Signal::KILL);
        }
        holder.wait_for_exit();
        let is_running = || std::fs::read(format!("/proc/{}/cmdline", words[1])).is_ok_and(|line| !line.is_empty());
        cluster.wait_for("the child of the command to end", || (!is_running()).then_some(()));
    }
}
