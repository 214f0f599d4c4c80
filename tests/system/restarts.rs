//! Members are killed and restarted, and serve etcd clients immediately. No client may see an older state than before, and no watch may end
//! because a leader is not elected yet.

use crate::cluster;
use bytes::Bytes;
use concur_client::{Client, Options};
use concur_proto::etcdserverpb as pb;
use concur_testkit::{Cluster, POLL_INTERVAL, TIMEOUT};
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Endpoint;
use tonic::{Request, Status};

#[tokio::test]
async fn serializable_reads_see_acknowledged_writes_after_restart() {
    for member_count in [1, 3] {
        let mut cluster = cluster("peek", member_count).start_all();
        for round in 0..6 {
            let (i, value) = (round % member_count, round.to_string());
            cluster.put(i, "k", &value).await;
            cluster.kill(i);
            cluster.start(i);
            assert_eq!(
                cluster.get_serializable(i, "k").await,
                Some(value),
                "n{i} of {member_count} members served a stale value in round {round}"
            );
        }
    }
}

const ELECTION_TIMEOUT: Duration = Duration::from_millis(300);

/// Returns the member that reports being the leader, and its reason for not yet transferring leadership to a preferred member.
async fn current_leader(client: &Client) -> Option<(String, String)> {
    let replies = client.status().await.into_iter().filter_map(|(_, reply)| reply.ok());
    let mut leaders = replies.filter(|reply| reply.groups.first().is_some_and(|group| group.leader == reply.node));
    leaders.next().map(|mut reply| (reply.name, reply.groups.remove(0).lead_waits))
}

/// Waits until one of these members leads. Returns the hold-down period that the leader reported meanwhile.
async fn wait_for_leader_in(cluster: &Cluster, members: &[&str]) -> Duration {
    let client = Client::open(Options::new(cluster.client_addresses())).unwrap();
    let (deadline, mut hold_down) = (Instant::now() + TIMEOUT, Duration::ZERO);
    loop {
        match current_leader(&client).await {
            Some((name, _)) if members.contains(&name.as_str()) => return hold_down,
            Some((_, wait_reason)) => {
                if let Some((_, period)) = wait_reason.split_once("a hold-down period of ") {
                    hold_down = concur_base::parse_duration(period).unwrap();
                }
            }
            None => {}
        }
        assert!(Instant::now() < deadline, "none of {members:?} became the leader\n{}", cluster.log_tails());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[tokio::test]
async fn preferred_member_leads_at_start_and_again_after_hold_down() {
    let election_timeout_ms = ELECTION_TIMEOUT.as_millis().to_string();
    let mut cluster = cluster("lead", 3)
        .with_args(&["--lead", "n1", "--heartbeat-interval", "30", "--election-timeout", &election_timeout_ms])
        .start_all();
    wait_for_leader_in(&cluster, &["n1"]).await;
    cluster.put(1, "k", "before").await;
    cluster.kill(1);
    wait_for_leader_in(&cluster, &["n0", "n2"]).await;
    cluster.put(0, "k", "meanwhile").await;
    cluster.start(1);
    let hold_down = wait_for_leader_in(&cluster, &["n1"]).await;
    assert!(hold_down >= ELECTION_TIMEOUT * 10, "the hold-down period was only {hold_down:?}");
    cluster.put(2, "k", "after").await;
}

/// A watch that behaves like etcd's client: after a disconnection it resumes on another member, and a "no leader" error ends it.
struct Watcher {
    client_addresses: Vec<String>,
    member: usize,
    /// The first revision not yet received.
    next_revision: i64,
    /// The keys that were put, in order.
    received_keys: Vec<String>,
    progress_tx: mpsc::UnboundedSender<Vec<String>>,
}

impl Watcher {
    /// Runs the watch and returns the status that ended it.
    async fn run(mut self) -> Status {
        loop {
            match self.watch_once().await {
                Err(status) if status.message() == "etcdserver: no leader" => return status,
                _ => self.member = (self.member + 1) % self.client_addresses.len(),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn watch_once(&mut self) -> Result<(), Status> {
        let channel = Endpoint::from_shared(format!("http://{}", self.client_addresses[self.member])).unwrap().connect_lazy();
        let (key, range_end) = (Bytes::from_static(b"w"), Bytes::from_static(b"x"));
        let create = pb::WatchCreateRequest { key, range_end, start_revision: self.next_revision, ..Default::default() };
        // Keep the sender alive, so that the request stream stays open.
        let (requests, stream) = mpsc::channel(1);
        requests.send(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).await.unwrap();
        let mut request = Request::new(ReceiverStream::new(stream));
        request.metadata_mut().insert("hasleader", "true".parse().unwrap());
        let mut responses = WatchClient::new(channel).watch(request).await?.into_inner();
        while let Some(response) = responses.message().await? {
            assert!(!response.canceled, "{response:?}");
            for event in response.events {
                let kv = event.kv.unwrap_or_default();
                self.next_revision = kv.mod_revision + 1;
                self.received_keys.push(String::from_utf8_lossy(&kv.key).into_owned());
            }
            let _ = self.progress_tx.send(self.received_keys.clone());
        }
        Ok(())
    }
}

#[tokio::test]
async fn require_leader_watches_survive_restarts() {
    for member_count in [1, 3] {
        let mut cluster = cluster("watch", member_count).start_all();
        cluster.put(0, "ready", "").await;
        let (progress_tx, mut progress_rx) = mpsc::unbounded_channel();
        let watcher =
            Watcher { client_addresses: cluster.client_addresses(), member: 0, next_revision: 2, received_keys: Vec::new(), progress_tx };
        let mut watch_task = std::pin::pin!(watcher.run());
        let mut written_keys = Vec::new();
        for round in 0..4 {
            let restart_and_write = async {
                // The last round restarts all members at once.
                let restarted_members: Vec<usize> = if round == 3 { (0..member_count).collect() } else { vec![round % member_count] };
                restarted_members.iter().for_each(|&i| cluster.kill(i));
                restarted_members.iter().for_each(|&i| cluster.start(i));
                for n in 0..3 {
                    let key = format!("w{round}{n}");
                    cluster.put((round + n) % member_count, &key, "").await;
                    written_keys.push(key);
                }
                let wait_for_all_keys =
                    async { while progress_rx.recv().await.is_some_and(|received_keys| received_keys != written_keys) {} };
                let received_keys = tokio::time::timeout(TIMEOUT, wait_for_all_keys).await;
                assert!(
                    received_keys.is_ok(),
                    "the watch did not deliver {written_keys:?} exactly once and in order\n{}",
                    cluster.log_tails()
                );
            };
            tokio::select! {
                status = &mut watch_task => panic!("the watch ended in round {round} with {member_count} members: {status}"),
                () = restart_and_write => {}
            }
        }
    }
}
