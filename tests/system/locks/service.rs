//! The lock service's sessions: repeated calls, claims in another mode, and long queues.

use super::{TTL, pb, start, wait_for_queue};
use concur_proto::concur::lock::v1::locks_client::LocksClient;
use concur_testkit::{Cluster, TIMEOUT, env_number, grpc};
use std::time::Duration;
use tokio::task::JoinHandle;
use tonic::transport::Channel;
use tonic::{Code, Status};

type Service = LocksClient<Channel>;
type Call = JoinHandle<Result<pb::AcquireResponse, Status>>;

fn connect(cluster: &Cluster, member: usize) -> Service {
    LocksClient::new(grpc::channel(cluster.client_address(member)))
}

async fn open_session(cluster: &Cluster, service: &Service) -> i64 {
    let request = pb::OpenSessionRequest { ttl_s: 600, lock_delay_s: 0 };
    cluster.retry(async || service.clone().open_session(request).await).await.into_inner().lease
}

fn request(lease: i64) -> pb::AcquireRequest {
    pb::AcquireRequest { name: "n".into(), lease, ..Default::default() }
}

/// Starts a call, and repeats it at the same member while that has no leader.
fn acquire(service: &Service, request: pb::AcquireRequest) -> Call {
    let mut service = service.clone();
    tokio::spawn(async move {
        loop {
            match service.acquire(request.clone()).await {
                Err(status) if status.code() == Code::Unavailable => tokio::time::sleep(Duration::from_millis(20)).await,
                result => return result.map(tonic::Response::into_inner),
            }
        }
    })
}

async fn finish(call: Call) -> Result<pb::AcquireResponse, Status> {
    tokio::time::timeout(TIMEOUT, call).await.expect("the call ends").unwrap()
}

#[tokio::test]
async fn caller_keeps_its_place_and_its_lock_when_its_member_fails() {
    let (mut cluster, store) = start(3).await;
    let (other, spare) = (connect(&cluster, 1), connect(&cluster, 2));
    for fault in ["pause", "terminate", "kill"] {
        let failing = connect(&cluster, 0);
        let (first_lease, second_lease) = (open_session(&cluster, &failing).await, open_session(&cluster, &spare).await);
        let holder = store.lock("n", TTL).await.unwrap();
        let abandoned_call = acquire(&failing, request(first_lease));
        wait_for_queue(&store, "n", 2).await;
        let second_call = acquire(&spare, request(second_lease));
        wait_for_queue(&store, "n", 3).await;
        match fault {
            "pause" => cluster.pause(0),
            "terminate" => cluster.process(0).terminate(),
            _ => cluster.kill(0),
        }
        abandoned_call.abort();
        let repeated_call = acquire(&other, request(first_lease));
        // The fourth key marks the repetition.
        wait_for_queue(&store, "n", 4).await;
        // A resumed member learns only now that its call was cancelled.
        if fault == "pause" {
            cluster.resume(0)
        } else {
            cluster.start(0)
        }
        cluster.put(0, "resumed", "").await;

        holder.release().await.unwrap();
        let held = finish(repeated_call).await.unwrap();
        assert!(held.acquired && !second_call.is_finished(), "{fault}");
        if fault == "kill" {
            cluster.kill(1);
        }
        assert_eq!(finish(acquire(&spare, request(first_lease))).await.unwrap().guard, held.guard, "{fault}");
        let close = async |lease| cluster.retry(async || spare.clone().close_session(pb::SessionRequest { lease }).await).await;
        close(first_lease).await;
        assert!(finish(second_call).await.unwrap().acquired, "{fault}");
        close(second_lease).await;
    }
}

#[tokio::test]
async fn session_neither_waits_for_itself_nor_keeps_what_it_released() {
    let (cluster, store) = start(1).await;
    let mut service = connect(&cluster, 0);
    let lease = open_session(&cluster, &service).await;
    let shared = pb::AcquireRequest { mode: pb::Mode::Shared.into(), ..request(lease) };
    let release = pb::ReleaseRequest { name: "n".into(), lease, ..Default::default() };

    service.acquire(shared.clone()).await.unwrap();
    assert_eq!(finish(acquire(&service, request(lease))).await.unwrap_err().code(), Code::FailedPrecondition);
    service.release(release.clone()).await.unwrap();
    let holder = store.try_lock("n", TTL).await.unwrap().expect("a release in any mode frees the lock");

    let call = acquire(&service, request(lease));
    wait_for_queue(&store, "n", 2).await;
    service.release(release).await.unwrap();
    holder.release().await.unwrap();
    assert_eq!(finish(call).await.unwrap_err().code(), Code::Aborted);

    service.acquire(shared).await.unwrap();
    service.close_session(pb::SessionRequest { lease }).await.unwrap();
    assert_eq!(store.get("n").await.unwrap(), None, "single-key clients may enter");
}

#[tokio::test]
#[ignore = "outlasts the interval at which waiters read again: cargo xtask full locks"]
async fn thousand_waiters_write_nothing_and_enter_one_at_a_time() {
    let (cluster, store) = start(1).await;
    let holder = store.lock("n", TTL).await.unwrap();
    let count = env_number("CONCUR_LOCK_WAITERS", 1000);
    // The calls wait for longer than the testkit's channels allow.
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", cluster.client_address(0))).unwrap();
    let (mut service, mut calls) = (LocksClient::new(endpoint.connect_lazy()), tokio::task::JoinSet::new());
    for joined in 1..=count {
        let lease = open_session(&cluster, &service).await;
        let call = acquire(&service, request(lease));
        calls.spawn(async move { (lease, call.await.unwrap().unwrap()) });
        if joined % 100 == 0 || joined == count {
            wait_for_queue(&store, "n", 1 + joined).await;
            service = LocksClient::new(endpoint.connect_lazy());
        }
    }
    let revision = async || cluster.range(0, concur_proto::etcdserverpb::RangeRequest { key: "n".into(), ..Default::default() }).await;
    let revision = async || revision().await.header.unwrap().revision;
    let idle_revision = revision().await;
    assert!(tokio::time::timeout(Duration::from_secs(12), calls.join_next()).await.is_err());
    assert_eq!(revision().await, idle_revision);

    holder.release().await.unwrap();
    for handovers in 1..=20 {
        let (lease, held) = tokio::time::timeout(TIMEOUT, calls.join_next()).await.unwrap().unwrap().unwrap();
        assert!(held.acquired && calls.try_join_next().is_none());
        assert_eq!(revision().await, idle_revision + 2 * handovers, "a handover is one release and one acquisition");
        service.close_session(pb::SessionRequest { lease }).await.unwrap();
    }
}
