//! The client prefers the nearest member. Proxies emulate the distances.

use crate::started::wait_until_started;
use concur::apply::Consent;
use concur::{Member, Namespace, System, Timeouts};
use concur_client::{Level, Options, Store};
use concur_testkit::TIMEOUT;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};

/// Starts a proxy for each member, with this delay. Returns the proxies' addresses, and the tasks whose abortion closes their connections.
async fn start_proxies(cluster: &concur::Cluster, delays_ms: [u64; 3]) -> (Vec<String>, Vec<JoinHandle<()>>) {
    let members: Vec<SocketAddr> = cluster.members().iter().map(|member| member.client_addresses()[0]).collect();
    let mut listeners = Vec::new();
    for _ in &members {
        listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
    }
    let endpoints: Vec<String> = listeners.iter().map(|listener| listener.local_addr().unwrap().to_string()).collect();
    let aliases: Vec<(String, String)> = members.iter().map(ToString::to_string).zip(endpoints.clone()).collect();

    let mut proxies = Vec::new();
    for ((listener, member), delay_ms) in listeners.into_iter().zip(members).zip(delays_ms) {
        proxies.push(start_proxy(listener, member, Duration::from_millis(delay_ms), aliases.clone()));
    }
    (endpoints, proxies)
}

/// A directory names the members' own addresses, by which a client would bypass the proxies. Replaces each with its proxy's.
fn replace_addresses(bytes: &mut [u8], aliases: &[(String, String)]) {
    for (member, proxy) in aliases {
        while let Some(start) = bytes.windows(member.len()).position(|window| window == member.as_bytes()) {
            bytes[start..start + member.len()].copy_from_slice(proxy.as_bytes());
        }
    }
}

/// Forwards connections to a member, and delays the requests.
fn start_proxy(listener: TcpListener, member: SocketAddr, delay: Duration, aliases: Vec<(String, String)>) -> JoinHandle<()> {
    tokio::spawn(async move {
        let mut tasks = JoinSet::new();
        while let Ok((client, _)) = listener.accept().await {
            let server = TcpStream::connect(member).await.unwrap();
            [&client, &server].into_iter().for_each(|stream| stream.set_nodelay(true).unwrap());
            let ((mut from_client, mut to_client), (mut from_server, mut to_server)) = (client.into_split(), server.into_split());
            let aliases = aliases.clone();
            tasks.spawn(async move {
                let mut buffer = vec![0; 1 << 16];
                while let count @ 1.. = from_server.read(&mut buffer).await? {
                    replace_addresses(&mut buffer[..count], &aliases);
                    to_client.write_all(&buffer[..count]).await?;
                }
                std::io::Result::Ok(())
            });
            tasks.spawn(async move {
                let mut buffer = vec![0; 1 << 16];
                while let count @ 1.. = from_client.read(&mut buffer).await? {
                    tokio::time::sleep(delay).await;
                    to_server.write_all(&buffer[..count]).await?;
                }
                Ok(())
            });
        }
    })
}

async fn reader_of(store: &Store) -> String {
    store.get("key").level(Level::Eventual).stamped().await.unwrap().stamp.name
}

#[tokio::test]
async fn weak_reads_move_to_the_nearest_member_and_fall_back_when_it_fails() {
    let heartbeat = Duration::from_millis(50);
    let member = |(name, region): (&str, &str)| Member { region: region.into(), ..Member::new(name, "", "") };
    let system = System {
        quorum_size: 3,
        members: [("n1", "virginia"), ("n2", "ireland"), ("n3", "frankfurt")].map(member).into(),
        timeouts: Timeouts { heartbeat, election: 20 * heartbeat, ..Timeouts::default() },
        ..System::default()
    };
    let cluster = system.concur().await.unwrap();
    wait_until_started(&cluster).await;
    let (endpoints, mut proxies) = start_proxies(&cluster, [120, 120, 15]).await;
    let options = Options { timeout: TIMEOUT, attempt_time_max: TIMEOUT, ..Options::new(endpoints) };
    let ordered = Store::open(Options { prefer_nearest: false, ..options.clone() }).unwrap();
    let store = Store::open(options).unwrap();
    assert_eq!(reader_of(&store).await, "n1");

    let deadline = Instant::now() + TIMEOUT;
    while reader_of(&store).await != "n3" {
        assert!(Instant::now() < deadline, "the client stays at a far member");
        assert_eq!(reader_of(&ordered).await, "n1");
    }
    assert_eq!(
        store.execute(concur_client::kv::Put::new("key", "value")).await.unwrap().stamp.name,
        "n1",
        "the nearest member is not local"
    );

    let nearest_proxy = proxies.remove(2);
    nearest_proxy.abort();
    nearest_proxy.await.unwrap_err();
    assert_eq!(reader_of(&store).await, "n1");
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn strong_reads_use_the_nearest_member_only_while_the_namespace_has_local_reads() {
    let member = |(name, region): (&str, &str)| Member { region: region.into(), ..Member::new(name, "", "") };
    let members = [("n1", "virginia"), ("n2", "ireland"), ("n3", "frankfurt")].map(member).into();
    let plain = System { quorum_size: 3, members, namespaces: vec![Namespace::new("flags")], ..System::default() };
    let mut leased = plain.clone();
    leased.namespaces[0].local_reads = Some(Duration::from_millis(20));
    let cluster = plain.concur().await.unwrap();
    wait_until_started(&cluster).await;

    let (endpoints, mut proxies) = start_proxies(&cluster, [120, 120, 15]).await;
    let store = Store::open(Options { namespace: "flags".into(), timeout: TIMEOUT, attempt_time_max: TIMEOUT, ..Options::new(endpoints) });
    let store = store.unwrap();
    let strong_reader = async || store.get("key").stamped().await.unwrap().stamp.name;
    let await_strong_reader = async |name: &str| {
        let deadline = Instant::now() + TIMEOUT;
        while strong_reader().await != name {
            assert!(Instant::now() < deadline, "strong reads do not move to {name}");
        }
    };

    for (system, reader) in [(&leased, "n3"), (&plain, "n1"), (&leased, "n3")] {
        cluster.apply_with_consent(system, &[Consent::Clients("flags".into())]).await.unwrap();
        await_strong_reader(reader).await;
    }

    let nearest_proxy = proxies.remove(2);
    nearest_proxy.abort();
    nearest_proxy.await.unwrap_err();
    assert_eq!(strong_reader().await, "n1");
    cluster.stop().await.unwrap();
}
