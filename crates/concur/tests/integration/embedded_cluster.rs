//! Tests of complete systems that run in the test process.

use crate::started::wait_until_started;
use bytes::Bytes;
use concur::kv::{Command, RangeQuery, Revision};
use concur::watch::Watch;
use concur::{
    ApplyContext, Change, ClientError, Corrupt, Fanout, Footprint, Kv, Level, Limits, Member, Namespace, Network, Order, RunningMember,
    StateMachine, System, Transport,
};
use concur_base::Consistency;
use concur_node::handle::ServiceRequests;
use concur_testkit::TIMEOUT;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// Retries until `attempt` succeeds. A cluster rejects requests for a while after it starts or loses its leader.
async fn retry_until_ok<T, E: std::fmt::Debug, F: IntoFuture<Output = Result<T, E>>>(mut attempt: impl FnMut() -> F) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "{error:?}"),
        }
    }
}

#[test]
fn writes_are_visible_on_all_members_with_every_strategy() {
    runtime().block_on(async {
        for strategy in concur::strategies() {
            let system = System { decision_making: (*strategy).into(), network: Network::InProcess, ..System::default() };
            let cluster = system.concur().await.unwrap();
            for (i, member) in cluster.members().iter().enumerate() {
                let store = member.store("default").unwrap();
                let (key, value) = (format!("k{i}"), format!("v{i}"));
                retry_until_ok(|| store.put(&key, &value)).await;
                let applied_frontier = member.handle("default").unwrap().status().await.unwrap().applied;
                for other in cluster.members() {
                    let store = other.store("default").unwrap();
                    let handle = other.handle("default").unwrap();
                    let read_after_put = || {
                        let consistency = Consistency::After(applied_frontier.clone());
                        let query = RangeQuery { key: key.clone().into(), ..RangeQuery::default() };
                        let footprint = Footprint::read(query.key.clone());
                        let read = move |kv: &Kv| kv.range(&query).unwrap().kvs.pop().map(|entry| entry.value);
                        handle.start_read(consistency, footprint, Instant::now() + TIMEOUT, read)
                    };
                    let (stored_value, _) = retry_until_ok(read_after_put).await;
                    assert_eq!(
                        stored_value.as_deref(),
                        Some(value.as_bytes()),
                        "{} at {}, without a barrier",
                        strategy.traits.name,
                        other.name()
                    );
                    let stored_value = retry_until_ok(|| store.get(&key)).await;
                    assert_eq!(stored_value.unwrap().value, value, "{} at {}", strategy.traits.name, other.name());
                }
            }
            cluster.stop().await.unwrap();
        }
    });
}

#[test]
fn writes_survive_full_restart_over_streams() {
    runtime().block_on(async {
        let network = Network::Stream { protocol: Transport::Grpc, volume: Fanout::Broadcast };
        let directory = concur_testkit::TempDir::new("streams");
        let per_key_namespace = Namespace { order: Order::PerKey, ..Namespace::new("orders") };
        let system = System { network, data_dir: directory.to_path_buf(), namespaces: vec![per_key_namespace], ..System::default() };
        let cluster = system.concur().await.unwrap();
        let first = cluster.members()[0].store("default").unwrap();
        retry_until_ok(|| first.put("a", "1")).await;
        let orders = cluster.members()[1].store("orders").unwrap();
        retry_until_ok(|| orders.put("b", "2")).await;
        cluster.stop().await.unwrap();

        let cluster = system.concur().await.unwrap();
        let store = cluster.members()[2].store("default").unwrap();
        assert_eq!(retry_until_ok(|| store.get("a")).await.unwrap().value, "1");
        let orders = cluster.members()[0].store("orders").unwrap();
        assert_eq!(retry_until_ok(|| orders.get("b")).await.unwrap().value, "2");
        cluster.stop().await.unwrap();
    });
}

/// A running sum of command bytes.
#[derive(Debug, Default)]
struct Sum(u64);

impl StateMachine for Sum {
    fn footprint(&self, _: &[u8]) -> Footprint {
        Footprint::Everything
    }
    fn apply(&mut self, command: &Bytes, _: &ApplyContext) -> Bytes {
        self.0 += command.iter().map(|&byte| u64::from(byte)).sum::<u64>();
        Bytes::copy_from_slice(&self.0.to_le_bytes())
    }
    fn query(&self, _: &[u8]) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_le_bytes())
    }
    fn changes(&mut self) -> Vec<Change> {
        vec![Change { key: Bytes::from_static(b"sum"), value: Some(self.query(b"")) }]
    }
    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        Box::new(std::iter::once((Bytes::from_static(b"sum"), self.query(b""))))
    }
    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        for (_, value) in entries {
            let bytes = value[..].try_into().map_err(|_| Corrupt::new("the sum must be 8 bytes long"))?;
            self.0 = u64::from_le_bytes(bytes);
        }
        Ok(())
    }
    fn digest(&self) -> u64 {
        self.0
    }

    fn digest_version(&self) -> Option<u32> {
        None
    }
}

#[test]
fn custom_state_machine_is_replicated() {
    runtime().block_on(async {
        let system = System { network: Network::InProcess, ..System::default() };
        let cluster = system.cluster().byte_machine("custom", |_| Sum::default()).start().await.unwrap();
        wait_until_started(&cluster).await;
        for (i, member) in cluster.members().iter().enumerate() {
            let handle = member.machine_handle::<Sum>("default").unwrap();
            let reply = handle.execute(None, Bytes::from(vec![1, 2]), TIMEOUT).await.unwrap();
            assert_eq!(reply.body[..], (3 * (i as u64 + 1)).to_le_bytes());
        }
        let reader = cluster.members()[0].machine_handle::<Sum>("default").unwrap();
        let full_range = Footprint::Everything;
        let (sum, _) = reader.read_with(concur::Level::Strong, full_range, TIMEOUT, |sum: &Sum| sum.0).await.unwrap();
        assert_eq!(sum, 9);
        assert_eq!(Level::Strong, Namespace::new("x").reads);
        cluster.stop().await.unwrap();
    });
}

#[test]
fn session_deduplicates_retries_across_members() {
    runtime().block_on(async {
        let system = System { network: Network::InProcess, ..System::default() };
        let cluster = system.cluster().byte_machine("custom", |_| Sum::default()).start().await.unwrap();
        wait_until_started(&cluster).await;
        let handles: Vec<_> = cluster.members().iter().map(|member| member.machine_handle::<Sum>("default").unwrap()).collect();
        let mut session = concur::Session::open(&handles[0], TIMEOUT).await.unwrap();
        assert_eq!(
            session.retry(&handles[0], TIMEOUT).await,
            Err(concur::Refused::NoSession),
            "a session without a previous command has nothing to retry"
        );
        for expected_sum in [5_u64, 10] {
            let first_reply = session.execute(&handles[0], Bytes::from_static(&[5]), TIMEOUT).await.unwrap();
            assert_eq!(first_reply.body[..], expected_sum.to_le_bytes());
            for handle in &handles {
                assert_eq!(session.retry(handle, TIMEOUT).await.unwrap().body, first_reply.body);
            }
        }
        cluster.stop().await.unwrap();
    });
}

#[test]
fn watch_delivers_each_change_once_and_reports_compaction() {
    runtime().block_on(async {
        let system = System { network: Network::InProcess, ..System::default() };
        let cluster = system.concur().await.unwrap();
        wait_until_started(&cluster).await;
        let stores: Vec<_> = cluster.members().iter().map(|member| member.store("default").unwrap()).collect();
        let start = retry_until_ok(|| stores[0].put("k0", "0")).await.revision;
        let from_start = Watch::prefix("k").starting_at(start);
        let mut watcher = stores[2].watch(from_start.clone().with_previous()).await.unwrap();
        for i in 1..5 {
            stores[i % 3].put(format!("k{i}"), [0xff]).await.unwrap();
        }
        assert_eq!(stores[1].delete("k4").await.unwrap().deleted, 1);
        let mut changes = Vec::new();
        while changes.len() < 6 {
            changes.push(watcher.next().await.unwrap().unwrap());
        }
        assert_eq!(Vec::from_iter(changes.iter().map(|change| change.revision.0)), Vec::from_iter(start.0..start.0 + 6));
        assert_eq!((&changes[5].value, &changes[5].previous[..]), (&None, &[0xff][..]));
        assert_eq!(watcher.cursor().start_revision("default"), Some(Revision(start.0 + 6)));

        let revision = Revision(start.0 + 3);
        stores[0].execute(Command::Compact { revision }).await.unwrap();
        let mut compacted_watcher = stores[0].watch(from_start).await.unwrap();
        assert_eq!(compacted_watcher.next().await, Some(Err(ClientError::Compacted { oldest: revision })));
        assert_eq!(compacted_watcher.next().await, None);
        cluster.stop().await.unwrap();
    });
}

/// Returns three members with their own addresses, so that each can be restarted separately.
fn networked_system(directory: &std::path::Path, strategy: concur::Strategy) -> System {
    let members = (1..=3).map(|i| Member::new(format!("n{i}"), concur_testkit::free_address(), concur_testkit::free_address())).collect();
    let limits = Limits { checkpoint_bytes: 64 << 10, retained_bytes_max: 32 << 10, value_cache_bytes: 1 << 10, ..Limits::default() };
    System { members, limits, decision_making: strategy.into(), data_dir: directory.into(), ..System::default() }
}

#[tokio::test]
async fn emptied_members_found_no_cluster_beside_a_survivor_whose_links_are_late() {
    let directory = concur_testkit::TempDir::new("emptied");
    let system = networked_system(&directory, System::default().decision_making.0);
    let mut members = Vec::new();
    for name in ["n1", "n2", "n3"] {
        members.push(system.node(name).await.unwrap());
    }
    for store in members.iter().map(|member| member.store("default").unwrap()) {
        retry_until_ok(|| store.put("key", "kept")).await;
    }
    drop(members);

    // The survivor answers, but has no links: it dials the others at their former addresses.
    let survivor = system.node("n1").await.unwrap();
    let mut emptied = networked_system(&directory.join("new"), system.decision_making.0);
    emptied.members[0] = system.members[0].clone();
    let probed_members = emptied.members[1..].to_vec();
    let both_wait = tokio::task::spawn_blocking(move || {
        for member in probed_members {
            let probe = || concur_testkit::http::try_request(&member.client, "GET /readyz", "");
            concur_testkit::wait_for(probe, || probe().contains("bootstraps no cluster").then_some(()));
        }
    });
    tokio::select! {
        result = emptied.node("n2") => panic!("n2 did not wait: {result:?}"),
        result = emptied.node("n3") => panic!("n3 did not wait: {result:?}"),
        result = both_wait => result.unwrap(),
    }

    concur_testkit::wait_for(|| "the dropped start to free its port".into(), || std::net::TcpListener::bind(&emptied.members[1].peer).ok());
    let store = survivor.store("default").unwrap();
    assert_eq!(retry_until_ok(|| store.get("key").level(Level::Eventual)).await.unwrap().value, "kept");
}

#[test]
fn lagging_member_catches_up_from_snapshot_after_restart() {
    // The clusters mostly wait for the disk, so run them concurrently.
    std::thread::scope(|scope| {
        for strategy in concur::strategies() {
            scope.spawn(|| runtime().block_on(catch_up_from_snapshot(strategy)));
        }
    });
}

async fn catch_up_from_snapshot(strategy: &concur::Strategy) {
    let name = strategy.traits.name;
    let directory = concur_testkit::TempDir::new(name);
    let system = networked_system(&directory, *strategy);
    let (first, second) = (system.node("n1").await.unwrap(), system.node("n2").await.unwrap());
    let third = system.node("n3").await.unwrap();
    // The values add up to many times the limits of the checkpoint and of the retained log.
    let value = "v".repeat(5000);
    retry_until_ok(|| async { first.store("default").unwrap().put("k0", &value).await }).await;
    third.stop().await.unwrap();
    let (first_store, second_store) = (first.store("default").unwrap(), second.store("default").unwrap());
    for i in 1..120 {
        let (store, key) = (if i % 2 == 0 { &first_store } else { &second_store }, format!("k{i}"));
        retry_until_ok(|| store.put(&key, &value)).await;
    }
    // Both restart from a checkpoint; the third member needs entries that they have truncated.
    first.stop().await.unwrap();
    second.stop().await.unwrap();
    let mut restarted_members = Vec::new();
    for member in ["n1", "n2", "n3"] {
        restarted_members.push(system.node(member).await.unwrap());
    }
    let third = restarted_members[2].store("default").unwrap();
    retry_until_ok(|| async { third.get("k119").await?.ok_or(ClientError::NotDone("the key is missing".into())) }).await;
    for i in 0..120 {
        let key = format!("k{i}");
        let stored_value = third.get(&key).level(Level::Eventual).await.unwrap();
        assert_eq!(stored_value.unwrap().value, value, "{name}: {key}");
    }
    for member in restarted_members {
        member.stop().await.unwrap();
    }
}

/// A set of names. It does not implement change tracking.
#[derive(Debug)]
struct NameSet(BTreeSet<Bytes>);

impl Default for NameSet {
    fn default() -> Self {
        Self(BTreeSet::from([Bytes::from_static(b"first")]))
    }
}

impl StateMachine for NameSet {
    fn footprint(&self, _: &[u8]) -> Footprint {
        Footprint::Everything
    }
    fn apply(&mut self, command: &Bytes, _: &ApplyContext) -> Bytes {
        let name = command.slice(1..);
        let has_changed = if command[0] == b'+' { self.0.insert(name) } else { self.0.remove(&name) };
        Bytes::from(vec![u8::from(has_changed)])
    }
    fn query(&self, _: &[u8]) -> Bytes {
        self.0.iter().map(|name| String::from_utf8_lossy(name)).collect::<Vec<_>>().join(" ").into()
    }
    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        Box::new(self.0.iter().map(|name| (name.clone(), Bytes::new())))
    }
    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.0 = entries.map(|(name, _)| name).collect();
        Ok(())
    }
    fn digest(&self) -> u64 {
        self.0.iter().flatten().fold(7, |hash, &byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
    }

    fn digest_version(&self) -> Option<u32> {
        None
    }
}

async fn execute(member: &RunningMember, command: &'static str) {
    let handle = member.machine_handle::<NameSet>("default").unwrap();
    retry_until_ok(|| handle.execute(None, Bytes::from_static(command.as_bytes()), Duration::from_secs(5))).await;
}

/// Reads a member's state once it has applied all acknowledged commands.
async fn read_names(member: &RunningMember) -> String {
    let handle = member.machine_handle::<NameSet>("default").unwrap();
    let reader =
        || handle.read_with(concur::Level::Strong, Footprint::Everything, Duration::from_secs(5), |names: &NameSet| names.query(b""));
    String::from_utf8(retry_until_ok(reader).await.0.to_vec()).unwrap()
}

#[test]
fn custom_machine_is_recovered_while_its_members_run() {
    use concur::directory::DirectoryRequest;
    runtime().block_on(async {
        let system = System { network: concur::Network::InProcess, peer_management: concur::PeerManagement::Dynamic, ..System::default() };
        let cluster = system.cluster().byte_machine("custom", |_| NameSet::default()).start().await.unwrap();
        wait_until_started(&cluster).await;
        let (member, directory) = (&cluster.members()[0], cluster.members()[0].directory());
        execute(member, "+a").await;
        execute(member, "-first").await;
        retry_until_ok(|| directory.send(DirectoryRequest::recover_namespace("default", None).ignore_quorum())).await;
        retry_until_ok(|| async {
            let view = directory.send(DirectoryRequest::list()).await.unwrap();
            let is_recovered = view.namespace("default").is_some_and(|primary| primary.source_node.is_some() && primary.voters.len() == 3);
            is_recovered.then_some(()).ok_or(format!("{view:?}"))
        })
        .await;
        for member in cluster.members() {
            assert_eq!(read_names(member).await, "a");
        }
        cluster.stop().await.unwrap();
    });
}

#[test]
fn deletions_survive_restart_without_change_tracking() {
    runtime().block_on(async {
        for strategy in concur::strategies().iter().filter(|strategy| ["raft", "epaxos"].contains(&strategy.traits.name)) {
            let name = strategy.traits.name;
            let directory = concur_testkit::TempDir::new(name);
            let system = networked_system(&directory, *strategy);
            let start = |member: &'static str| system.member(member).byte_machine("custom", |_| NameSet::default()).start();
            let (first, second, third) = (start("n1").await.unwrap(), start("n2").await.unwrap(), start("n3").await.unwrap());
            execute(&first, "+a").await;
            execute(&first, "+b").await;
            assert_eq!(read_names(&third).await, "a b first", "{name}");
            third.stop().await.unwrap();
            let third = start("n3").await.unwrap();
            execute(&third, "-a").await;
            third.stop().await.unwrap();
            let third = start("n3").await.unwrap();
            for member in [&first, &second, &third] {
                assert_eq!(read_names(member).await, "b first", "{name}: {} after one restarted", member.name());
            }
            execute(&second, "-b").await;
            execute(&second, "-first").await;
            for member in [&first, &second, &third] {
                assert_eq!(read_names(member).await, "", "{name}: {}", member.name());
            }
            for member in [first, second, third] {
                member.stop().await.unwrap();
            }
            let restarted_members = [start("n1").await.unwrap(), start("n2").await.unwrap(), start("n3").await.unwrap()];
            for member in &restarted_members {
                assert_eq!(read_names(member).await, "", "{name}: {} after all restarted", member.name());
            }
            for member in restarted_members {
                member.stop().await.unwrap();
            }
        }
    });
}

#[tokio::test]
async fn cursor_of_an_idle_watch_follows_the_store() {
    let members = vec![Member::new("n1", concur_testkit::free_address(), concur_testkit::free_address())];
    let options = concur::ServeOptions { notify_interval: Some(Duration::from_millis(100)), ..Default::default() };
    let directory = concur_testkit::TempDir::new("idle-watch");
    let system = System { quorum_size: 1, members, data_dir: directory.join("n1"), ..System::default() };
    let member = system.member("n1").options(options).start().await.unwrap();
    let store = member.store("default").unwrap();
    let mut watcher = store.watch(Watch::key("idle")).await.unwrap();
    let revision = retry_until_ok(|| store.put("other", "")).await.revision;

    let deadline = Instant::now() + TIMEOUT;
    while watcher.cursor().start_revision("default") <= Some(revision) {
        assert!(Instant::now() < deadline, "{watcher:?}");
        assert!(tokio::time::timeout(Duration::from_millis(20), watcher.next()).await.is_err());
    }
    member.stop().await.unwrap();
}
