//! Typed state machines, and clients in a member's process.

use crate::started::wait_until_started;
use concur::typed::{Context, Machine, Map, Maps, Rejection, Typed, decode_reply, encode_command};
use concur::{Footprint, Member, Network, RunningMember, System};
use concur_client::admin::{Admin, Goal};
use concur_client::directory::{DirectoryRequest, KeyspaceChange, NewNamespace, NewRoute};
use concur_client::typed::{TypedClient, TypedError, TypedKeyspace};
use concur_client::{ClientError, FencingToken, Level, LockOptions, MemberClients, Options, Store, Watch};
use concur_sim::{MachineCheck, ShrinkBudget};
use concur_testkit::{TIMEOUT, TempDir, free_address};
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Increment(u8),
    Reset(u8),
}

#[derive(Default)]
struct Counter<const VERSION: u32>(Map<u8, u64>);

impl<const VERSION: u32> Machine for Counter<VERSION> {
    type Command = Command;
    type Reply = u64;
    type Query = u8;
    type Answer = Option<u64>;
    const VERSION: u32 = VERSION;

    fn introduced_in(command: &Command) -> u32 {
        if matches!(command, Command::Reset(_)) { 2 } else { 1 }
    }

    fn maps(&mut self, maps: &mut Maps<'_>) {
        maps.add("counts", &mut self.0);
    }

    fn footprint((Command::Increment(key) | Command::Reset(key)): &Command) -> Footprint {
        Footprint::write(vec![*key].into())
    }

    fn apply(&mut self, command: Command, _: &Context) -> u64 {
        match command {
            Command::Increment(key) => {
                let count = self.0.get(&key).unwrap_or(0) + 1;
                self.0.insert(key, count);
                count
            }
            Command::Reset(key) => self.0.remove(&key).unwrap_or(0),
        }
    }

    fn query(&self, key: u8) -> Option<u64> {
        self.0.get(&key)
    }
}

fn in_process(member: &RunningMember) -> Options {
    Options { timeout: TIMEOUT, ..Options::in_process(member.endpoint()) }
}

#[test]
fn guide_quotes_the_scheduler() {
    let unindent = |text: &str| Vec::from_iter(text.lines().map(str::trim)).join("\n");
    let example = unindent(concat!(
        include_str!("../../../../examples/scheduler/src/lib.rs"),
        include_str!("../../../../examples/scheduler/src/main.rs"),
        include_str!("../../../../examples/scheduler/tests/replication.rs"),
    ));

    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/build/embedding.md")).unwrap();
    let (guide, _) = page.split_once("### Run five processes").unwrap();
    for block in guide.split("```rust,ignore\n").skip(1) {
        let (quotation, _) = block.split_once("```").unwrap();
        assert!(example.contains(&unindent(quotation)), "the example lacks:\n{quotation}");
    }
}

#[test]
fn typed_machine_passes_the_check() {
    let check = MachineCheck { sequences: 4, simulations: 1, shrink_budget: ShrinkBudget::Runs(2000), ..MachineCheck::default() };
    let generate = |rng: &mut concur_base::Rng| [Command::Increment, Command::Reset][rng.below(2) as usize](rng.below(3) as u8);
    check.run(Typed::<Counter<2>>::for_tests, generate, encode_command::<Counter<2>>).unwrap();
}

/// Its map is not listed.
#[derive(Default)]
struct Unlisted(Map<(), ()>);

impl Machine for Unlisted {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn introduced_in((): &()) -> u32 {
        1
    }

    fn maps(&mut self, _: &mut Maps<'_>) {}

    fn apply(&mut self, (): (), _: &Context) {
        self.0.insert((), ());
    }

    fn query(&self, (): ()) {}
}

#[test]
fn machine_that_rejects_every_command_fails_the_check() {
    let check = MachineCheck { sequences: 1, shrink_budget: ShrinkBudget::Runs(2000), ..MachineCheck::default() };
    let failure = check.run(Typed::<Unlisted>::for_tests, |_| (), encode_command::<Unlisted>).unwrap_err();
    assert!(failure.rule == "panic" && failure.message.contains("list it in") && failure.commands.len() == 1, "{failure}");
    assert_eq!(check.run(Typed::<Counter<1>>::for_tests, |_| (), |()| "malformed".into()).unwrap_err().rule, "effect");
}

#[tokio::test]
async fn new_command_is_rejected_until_the_last_member_is_upgraded() {
    let (directory, names) = (TempDir::new("typed"), ["n1", "n2", "n3"]);
    let members = names.map(|name| Member::new(name, free_address(), free_address())).to_vec();
    let options = Options { timeout: TIMEOUT, ..Options::new(members.iter().map(|member| member.client.clone())) };
    let system = System { members, data_dir: directory.to_path_buf(), ..System::default() };
    let (client, mut old_members, mut new_members) = (TypedClient::<Counter<2>>::open(options).unwrap(), Vec::new(), Vec::new());
    for name in names {
        old_members.push(system.member(name).machine::<Counter<1>>("custom").start().await.unwrap());
    }
    let deadline = Instant::now() + TIMEOUT;
    for (index, member) in old_members.into_iter().enumerate() {
        assert_eq!(client.execute(&Command::Increment(0)).await.unwrap().value, index as u64 + 1);
        let outdated_members = names[index..].iter().map(|name| name.to_string()).collect();
        let rejection = TypedError::Rejected(Rejection::InactiveVersion { required: 2, active: 1, outdated_members });
        while client.execute(&Command::Reset(0)).await.unwrap_err() != rejection {
            assert!(Instant::now() < deadline);
        }
        member.stop().await.unwrap();
        new_members.push(system.member(names[index]).machine::<Counter<2>>("custom").start().await.unwrap());
    }
    while let Err(error) = client.execute(&Command::Reset(1)).await {
        assert!(Instant::now() < deadline, "{error}");
    }
    let local_client = TypedClient::<Counter<2>>::open(in_process(&new_members[0])).unwrap();
    assert_eq!(local_client.execute(&Command::Reset(0)).await.unwrap().value, 3);
    let metrics = concur_testkit::http::get(&system.members[0].client, "/metrics");
    assert!(metrics.contains("\nconcur_machine_version{") && metrics.contains("\nconcur_machine_active_version{"), "{metrics}");

    new_members.remove(0).stop().await.unwrap();
    let error = system.member("n1").machine::<Counter<1>>("custom").start().await.err().unwrap().to_string();
    assert!(error.contains("this program has version 1: upgrade it"), "{error}");
    for member in new_members {
        member.stop().await.unwrap();
    }

    let error = system.node("n1").await.err().unwrap().to_string();
    assert!(error.contains("start that program instead"), "{error}");
    let mut options = concur::offline::RecoveryOptions::default();
    options.ignore_quorum = true;
    let error = system.member("n1").machine::<Counter<1>>("custom").recover(&options).unwrap_err();
    assert!(error.to_string().contains("this program has version 1: upgrade it"), "{error}");
    let recover = || system.member("n1").machine::<Counter<2>>("custom").recover(&options).unwrap();
    recover();
    let survivor = system.member("n1").machine::<Counter<2>>("custom").start().await.unwrap();
    assert_eq!(TypedClient::<Counter<2>>::open(in_process(&survivor)).unwrap().execute(&Command::Increment(0)).await.unwrap().value, 1);
    survivor.stop().await.unwrap();
    assert!(recover().groups[0].revision > 0);
}

#[tokio::test]
async fn new_cluster_activates_its_version_and_rejects_announcements_of_clients() {
    let system = System { network: Network::InProcess, decision_making: concur::find("epaxos").unwrap().into(), ..System::default() };
    let cluster = system.cluster().machine::<Counter<2>>("custom").start().await.unwrap();
    let announcement =
        concur_typed::Announcement { member: "n1".into(), version: 9, members: vec!["n1".into()], key_order: None }.to_command();
    let reply =
        cluster.members()[0].machine_handle::<Typed<Counter<2>>>("default").unwrap().execute(None, announcement, TIMEOUT).await.unwrap();
    assert_eq!(decode_reply::<()>(&reply.body), Some(Err(Rejection::Malformed)));
    let client = TypedClient::<Counter<2>>::open(in_process(&cluster.members()[1])).unwrap();
    let requests = tokio::spawn(async move {
        client.execute(&Command::Reset(0)).await?;
        client.execute(&Command::Increment(0)).await?;
        client.query(Level::Strong, &0).await
    });
    assert_eq!(requests.await.unwrap().unwrap().value, Some(1));
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn typed_keyspace_routes_by_tag() {
    let cluster =
        System { network: Network::InProcess, ..System::default() }.cluster().machine::<Counter<1>>("custom").start().await.unwrap();
    wait_until_started(&cluster).await;
    let admin = Admin::open(in_process(&cluster.members()[0])).unwrap();
    admin.send(DirectoryRequest::change_keyspace("k", KeyspaceChange::Create)).await.unwrap();
    let view = admin.send(DirectoryRequest::change_keyspace("k", KeyspaceChange::AddRoute(NewRoute::new("eu/", 3)))).await.unwrap();
    admin.wait_for(Goal::KeyspaceReady("k"), view, Some(TIMEOUT)).await.unwrap();
    let keyspace = TypedKeyspace::<Counter<1>>::open("k", in_process(&cluster.members()[1])).unwrap();
    let requests = tokio::spawn(async move {
        for key in ["eu/{ada}/1", "eu/{ada}/2", "eu/{bob}"] {
            keyspace.execute(key, &Command::Increment(0)).await?;
        }
        assert!(keyspace.execute("us/{ada}", &Command::Increment(0)).await.is_err());
        assert_eq!(keyspace.query("eu/{ada}", Level::Strong, &0).await?.value, Some(2));
        keyspace.query_all("", Level::Strong, &0).await
    });
    assert_eq!(Vec::from_iter(requests.await.unwrap().unwrap().iter().map(|answer| answer.value)), [Some(2), None, Some(1)]);
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn store_works_in_a_member_without_listeners() {
    let cluster = System { network: Network::InProcess, ..System::default() }.concur().await.unwrap();
    wait_until_started(&cluster).await;
    assert!(cluster.members()[0].client_addresses().is_empty());
    let [first, second] = [0, 1].map(|index| Store::open(in_process(&cluster.members()[index])).unwrap());
    first.put("jobs0", "").await.unwrap();
    let mut watcher = second.watch(Watch::prefix("jobs/")).await.unwrap();
    first.put("jobs/1", "").await.unwrap();
    assert_eq!(watcher.next().await.unwrap().unwrap().key, "jobs/1");
    assert_eq!(second.get_prefix("").await.unwrap().kvs.len(), 2);
    assert_eq!(second.delete_prefix("jobs/").await.unwrap().deleted, 1);

    let lock = first.lock("lock", TIMEOUT).await.unwrap();
    assert_eq!(lock.token().to_string().parse(), Ok(lock.token()));
    assert!(["", "1", "1.", "1.2.3", "-1.2", "+1.2"].iter().all(|text| text.parse::<FencingToken>().is_err()));
    assert!(second.try_lock("lock", TIMEOUT).await.unwrap().is_none());

    let options = Options { timeout: Duration::from_millis(100), ..in_process(&cluster.members()[0]) };
    drop((lock, watcher));
    cluster.stop().await.unwrap();
    let error = Store::open(options.clone()).unwrap().put("k", "v").await.unwrap_err();
    assert!(matches!(error, ClientError::NotDone(_)), "{error}");

    // A `main` that returns an error prints its `Debug` form.
    assert_eq!(format!("{error:?}"), error.to_string());
    assert!(!error.to_string().contains(".invalid"), "{error}");
    let error = Admin::open(options).unwrap().configuration("default").await.unwrap_err();
    assert!(!error.to_string().contains(".invalid"), "{error}");
}

#[tokio::test]
async fn elections_and_recipes_work_in_process() {
    let cluster = System { network: Network::InProcess, ..System::default() }.concur().await.unwrap();
    wait_until_started(&cluster).await;
    let [first, second] = [0, 1].map(|index| Store::open(in_process(&cluster.members()[index])).unwrap());
    let scenario = async {
        let leadership = first.campaign("election", "a", LockOptions::new(TIMEOUT)).await.unwrap();
        let (token, mut observer) = (leadership.token(), second.observe("election"));
        assert_eq!(observer.next().await.unwrap().unwrap().value, "a");
        let (successor, release) = tokio::join!(second.campaign("election", "b", LockOptions::new(TIMEOUT)), leadership.release());
        assert!(release.is_ok() && successor.as_ref().unwrap().token() > token);
        while observer.next().await.unwrap().is_none_or(|leader| leader.value != "b") {}

        let [own, other] = [&first, &second].map(|store| store.barrier("barrier", 2.try_into().unwrap()));
        let generation = own.generation().await.unwrap();
        tokio::try_join!(own.wait("a", generation, TIMEOUT), other.wait("b", generation, TIMEOUT)).unwrap();

        let absent = second.document("settings").read().await.unwrap();
        first.document("settings").update(|_| Some("1".into())).await.unwrap();
        assert_eq!(second.document("settings").changed(&absent).await.unwrap().value(), Some(&b"1"[..]));

        let membership = first.group("group").join("a", "data", TIMEOUT).await.unwrap();
        let view = second.group("group").view().await.unwrap();
        assert_eq!(view.members["a"], "data");
        membership.leave().await.unwrap();
        assert!(second.group("group").changed(&view).await.unwrap().members.is_empty());

        let discovery = second.service("service").discover(TIMEOUT).await.unwrap();
        let instances = discovery.instances();
        let registration = first.service("service").register("a", "address", TIMEOUT).await.unwrap();
        assert_eq!(discovery.changed(&instances).await["a"], "address");
        registration.deregister().await.unwrap();
    };
    tokio::time::timeout(TIMEOUT, Box::pin(scenario)).await.unwrap();
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn member_with_a_new_disk_never_denies_its_namespace() {
    let directory = TempDir::new("new-disk");
    let members = ["n1", "n2", "n3"].map(|name| Member::new(name, free_address(), free_address())).to_vec();
    let system = System { node_list: true, members, data_dir: directory.to_path_buf(), ..System::default() };
    let mut cluster = system.concur().await.unwrap();
    wait_until_started(&cluster).await;

    let admin = Admin::open(in_process(&cluster.members()[0])).unwrap();
    admin.send(DirectoryRequest::create_namespace(NewNamespace::new("orders"))).await.unwrap();
    admin.wait_until_settled(Some(TIMEOUT)).await.unwrap();
    let open_orders = |member: &RunningMember| Store::open(Options { timeout: TIMEOUT, ..member.client_options("orders") });
    open_orders(&cluster.members()[0]).unwrap().put("key", "value").await.unwrap();

    cluster.stop_member("n3").await.unwrap();
    std::fs::remove_dir_all(system.data_dir_of("n3")).unwrap();
    cluster.restart_member("n3").await.unwrap();
    let entry = open_orders(&cluster.members()[2]).unwrap().get("key").await.unwrap();
    assert_eq!(entry.unwrap().value, "value");
}

/// A command adds that many rows, with scattered keys.
#[derive(Default)]
struct Rows(Map<u32, u32>);

impl Machine for Rows {
    type Command = u32;
    type Reply = ();
    type Query = ();
    type Answer = usize;

    fn introduced_in(_: &u32) -> u32 {
        1
    }

    fn maps(&mut self, maps: &mut Maps<'_>) {
        maps.add("rows", &mut self.0);
    }

    fn apply(&mut self, count: u32, _: &Context) {
        (0..count).for_each(|value| self.0.insert((self.0.len() as u32).wrapping_mul(0x9e37_79b1), value));
    }

    fn query(&self, (): ()) -> usize {
        self.0.len()
    }
}

#[tokio::test]
#[ignore = "cargo xtask full matrix"]
async fn matrix_million_entries_are_written_and_recovered() {
    let directory = TempDir::new("rows");
    let system = System { quorum_size: 1, data_dir: directory.to_path_buf(), ..System::default() };
    let cluster = system.cluster().machine::<Rows>("custom").start().await.unwrap();
    let client = TypedClient::<Rows>::open(in_process(&cluster.members()[0])).unwrap();
    for round in 1..=10 {
        let started_at = Instant::now();
        for _ in 0..200 {
            client.execute(&500).await.unwrap();
        }
        println!("the rows up to {round}00,000 took {:?}", started_at.elapsed());
    }
    cluster.stop().await.unwrap();
    let mut options = concur::offline::RecoveryOptions::default();
    options.ignore_quorum = true;
    system.member("n1").machine::<Rows>("custom").recover(&options).unwrap();
    let cluster = system.cluster().machine::<Rows>("custom").start().await.unwrap();
    let client = TypedClient::<Rows>::open(in_process(&cluster.members()[0])).unwrap();
    assert_eq!(client.query(Level::Strong, &()).await.unwrap().value, 1_000_000);
    cluster.stop().await.unwrap();
}
