//! Members are killed and started again, and speak to clients of etcd's API from the first moment: none is told of an older state than
//! before, and no watch ends because nobody leads yet.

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
async fn serializable_reads_show_what_a_member_acknowledged_before_it_was_killed() {
    for members in [1, 3] {
        let mut cluster = cluster("peek", members).started();
        for round in 0..6 {
            let (i, value) = (round % members, round.to_string());
            cluster.put(i, "k", &value).await;
            cluster.kill(i);
            cluster.start(i);
            assert_eq!(cluster.get_serializable(i, "k").await, Some(value), "n{i} of {members}, in round {round}");
        }
    }
}

const ELECTION: Duration = Duration::from_millis(300);

/// Who says that it leads, and what it says a preferred member waits for.
async fn leader(client: &Client) -> Option<(String, String)> {
    let replies = client.status().await.into_iter().filter_map(|(_, reply)| reply.ok());
    let mut leading = replies.filter(|reply| reply.groups.first().is_some_and(|group| group.leader == reply.node));
    leading.next().map(|mut reply| (reply.name, reply.groups.remove(0).lead_waits))
}

/// Waits until one of these members leads. Returns the hold-down period that the leader reported meanwhile.
async fn led_by(cluster: &Cluster, members: &[&str]) -> Duration {
    let client = Client::open(Options::new(cluster.clients())).unwrap();
    let (until, mut calm) = (Instant::now() + TIMEOUT, Duration::ZERO);
    loop {
        match leader(&client).await {
            Some((name, _)) if members.contains(&name.as_str()) => return calm,
            Some((_, waits)) => {
                if let Some((_, asked)) = waits.split_once("a calm of ") {
                    calm = concur::parse_duration(asked).unwrap();
                }
            }
            None => {}
        }
        assert!(Instant::now() < until, "none of {members:?} leads\n{}", cluster.log_tails());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[tokio::test]
async fn preferred_member_leads_from_the_first_start_and_again_after_a_calm() {
    let election = ELECTION.as_millis().to_string();
    let mut cluster =
        cluster("lead", 3).with_args(&["--lead", "n1", "--heartbeat-interval", "30", "--election-timeout", &election]).started();
    led_by(&cluster, &["n1"]).await;
    cluster.put(1, "k", "before").await;
    cluster.kill(1);
    led_by(&cluster, &["n0", "n2"]).await;
    cluster.put(0, "k", "meanwhile").await;
    cluster.start(1);
    let calm = led_by(&cluster, &["n1"]).await;
    assert!(calm >= ELECTION * 10, "a calm of {calm:?}");
    cluster.put(2, "k", "after").await;
}

/// A watch as etcd's client keeps it: lost, it goes on elsewhere from behind what it saw, and a member without a leader ends it.
struct Watcher {
    clients: Vec<String>,
    at: usize,
    /// The first revision not seen.
    next: i64,
    /// The keys that were put, in order.
    seen: Vec<String>,
    tell: mpsc::UnboundedSender<Vec<String>>,
}

impl Watcher {
    /// Returns the status that ended it.
    async fn run(mut self) -> Status {
        loop {
            match self.follow().await {
                Err(status) if status.message() == "etcdserver: no leader" => return status,
                _ => self.at = (self.at + 1) % self.clients.len(),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn follow(&mut self) -> Result<(), Status> {
        let channel = Endpoint::from_shared(format!("http://{}", self.clients[self.at])).unwrap().connect_lazy();
        let (key, range_end) = (Bytes::from_static(b"w"), Bytes::from_static(b"x"));
        let create = pb::WatchCreateRequest { key, range_end, start_revision: self.next, ..Default::default() };
        // Open until the end: the stream goes on for as long as it may be asked for more.
        let (asks, stream) = mpsc::channel(1);
        asks.send(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).await.unwrap();
        let mut request = Request::new(ReceiverStream::new(stream));
        request.metadata_mut().insert("hasleader", "true".parse().unwrap());
        let mut responses = WatchClient::new(channel).watch(request).await?.into_inner();
        while let Some(response) = responses.message().await? {
            assert!(!response.canceled, "{response:?}");
            for event in response.events {
                let kv = event.kv.unwrap_or_default();
                self.next = kv.mod_revision + 1;
                self.seen.push(String::from_utf8_lossy(&kv.key).into_owned());
            }
            let _ = self.tell.send(self.seen.clone());
        }
        Ok(())
    }
}

#[tokio::test]
async fn watches_that_need_a_leader_outlive_restarts() {
    for members in [1, 3] {
        let mut cluster = cluster("watch", members).started();
        cluster.put(0, "ready", "").await;
        let (tell, mut told) = mpsc::unbounded_channel();
        let watcher = Watcher { clients: cluster.clients(), at: 0, next: 2, seen: Vec::new(), tell };
        let mut watching = std::pin::pin!(watcher.run());
        let mut written = Vec::new();
        for round in 0..4 {
            let work = async {
                // All at once in the last round.
                let ends: Vec<usize> = if round == 3 { (0..members).collect() } else { vec![round % members] };
                ends.iter().for_each(|&i| cluster.kill(i));
                ends.iter().for_each(|&i| cluster.start(i));
                for n in 0..3 {
                    let key = format!("w{round}{n}");
                    cluster.put((round + n) % members, &key, "").await;
                    written.push(key);
                }
                let all = async { while told.recv().await.is_some_and(|seen| seen != written) {} };
                let seen = tokio::time::timeout(TIMEOUT, all).await;
                assert!(seen.is_ok(), "{written:?} are not seen, each once and in order\n{}", cluster.log_tails());
            };
            tokio::select! {
                status = &mut watching => panic!("the watch was ended in round {round} of {members}: {status}"),
                () = work => {}
            }
        }
    }
}
