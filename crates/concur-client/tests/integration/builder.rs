//! Members that run an application's machines beside stores.

use crate::started::{wait_for_member, wait_until_started};
use bytes::Bytes;
use concur::{ApplyContext, Corrupt, Footprint, MachineContext, Member, Namespace, Network, PrivateDirectory};
use concur::{RunningMember, ServeOptions, StateMachine, System};
use concur_client::admin::{Admin, BackupOptions, Goal, RestoreOptions, SavedBackup};
use concur_client::directory::{DirectoryRequest, NewNamespace, Placement};
use concur_client::{Client, ClientError, Level, Options, Store};
use concur_testkit::{TIMEOUT, TempDir, free_address};
use std::path::{Path, PathBuf};
use std::sync::RwLock;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

static SLOW_QUERY_COUNT: AtomicUsize = AtomicUsize::new(0);
static SLOW_QUERY_GATE: RwLock<()> = RwLock::new(());

/// One value in a file.
struct Register {
    file: PathBuf,
    _directory: PrivateDirectory,
}

impl Register {
    fn private(context: &MachineContext<'_>) -> Self {
        let directory = context.create_directory().unwrap();
        Self { file: directory.path().join("value"), _directory: directory }
    }
}

impl StateMachine for Register {
    fn footprint(&self, _: &[u8]) -> Footprint {
        Footprint::Everything
    }

    fn apply(&mut self, value: &Bytes, _: &ApplyContext) -> Bytes {
        std::fs::write(&self.file, value).unwrap();
        Bytes::new()
    }

    fn query(&self, query: &[u8]) -> Bytes {
        if query == b"slow" {
            SLOW_QUERY_COUNT.fetch_add(1, SeqCst);
            drop(SLOW_QUERY_GATE.read());
        }
        std::fs::read(&self.file).unwrap_or_default().into()
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        Box::new([("value".into(), self.query(&[]))].into_iter())
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        std::fs::write(&self.file, entries.next().unwrap_or_default().1).unwrap();
        Ok(())
    }

    fn digest(&self) -> u64 {
        self.query(&[]).len() as u64
    }

    fn digest_version(&self) -> Option<u32> {
        None
    }
}

fn system() -> System {
    System { namespaces: vec![Namespace::machine("value", "register")], ..System::default() }
}

fn sole_member(directory: &Path) -> System {
    System { quorum_size: 1, members: vec![Member::new("n1", free_address(), "")], data_dir: directory.into(), ..System::default() }
}

fn options(member: &RunningMember, namespace: &str) -> Options {
    Options { timeout: TIMEOUT, namespace: namespace.into(), ..Options::in_process(member.endpoint()) }
}

async fn read(client: &Client) -> Bytes {
    client.read(Level::Strong, Bytes::new()).await.unwrap().value
}

async fn create(admin: &Admin, name: &str, kind: &str) {
    let mut namespace = NewNamespace::new(name);
    (namespace.kind, namespace.placement, namespace.members) = (kind.into(), Placement::Pinned, vec!["n1".into()]);
    let view = admin.send(DirectoryRequest::create_namespace(namespace)).await.unwrap();
    admin.wait_for(Goal::NamespaceStarted(name), view, Some(TIMEOUT)).await.unwrap();
}

/// Checks that a backup of all namespaces brings back the value of a register.
async fn check_restore(admin: &Admin, register: Options, backup: &Path) {
    let client = Client::open(register.clone()).unwrap();
    client.execute("monday".into()).await.unwrap();
    admin.save_backup(backup, &BackupOptions::default()).await.unwrap();
    client.execute("tuesday".into()).await.unwrap();

    let options = RestoreOptions { replace: true, ..RestoreOptions::default() };
    let report = admin.restore(&[SavedBackup::open(backup).unwrap()], &options).await.unwrap();
    assert!(report.failed.is_empty(), "{report:?}");
    assert_eq!(read(&Client::open(register).unwrap()).await, "monday");
}

#[tokio::test]
async fn unregistered_machine_is_refused() {
    let error = system().cluster().start().await.unwrap_err().to_string();
    assert!(error.contains("this program does not register it"), "{error}");
}

#[tokio::test]
async fn protected_cluster_admits_only_users_who_may_connect_to_a_byte_machine() {
    let directory = concur_testkit::TempDir::new("register");
    let members = vec![Member::new("n1", free_address(), free_address())];
    let namespaces = ["value", "other"].map(|name| Namespace::machine(name, "register")).into();
    let system = System { members, namespaces, ..sole_member(&directory) };
    let cluster = system.cluster().byte_machine("register", Register::private).start().await.unwrap();
    wait_until_started(&cluster).await;
    crate::typed_services::enable_auth(&system, "default", "value/connect").await;

    let options = |user: Option<&str>, namespace| Options {
        login: user.map(|user| concur_client::Login::new(user, "secret")),
        ..options(&cluster.members()[0], namespace)
    };
    let write = async |user, namespace| Client::open(options(user, namespace)).unwrap().execute("x".into()).await;
    assert!(write(None, "value").await.unwrap_err().is_unauthenticated());
    let refusal = write(Some("alice"), "other").await.unwrap_err();
    assert!(refusal.is_permission_denied() && refusal.to_string().contains("`other/connect`"), "{refusal}");
    write(Some("alice"), "value").await.unwrap();
    write(Some("root"), "other").await.unwrap();
}

#[tokio::test]
async fn restarted_member_catches_up_and_keeps_its_clients() {
    for system in [system(), System { network: Network::InProcess, ..system() }] {
        let mut cluster = system.cluster().byte_machine("register", Register::private).start().await.unwrap();
        wait_until_started(&cluster).await;
        let [first, last] = [0, 2].map(|index| Client::open(options(&cluster.members()[index], "value")).unwrap());
        last.execute("before".into()).await.unwrap();

        cluster.stop_member("n3").await.unwrap();
        cluster.ready().await.unwrap();
        first.execute("after".into()).await.unwrap();

        cluster.restart_member("n3").await.unwrap();
        assert_eq!(read(&last).await, "after");
        assert!(cluster.restart_member("n4").await.is_err());
    }
}

#[tokio::test]
async fn member_has_its_options_and_restores_a_named_machine() {
    let (directory, address) = (TempDir::new("builder"), free_address());
    let serve_options = ServeOptions { listen_client: vec![address.clone()], group_threads: Some(2), ..ServeOptions::default() };
    let builder = sole_member(&directory).member("n1").byte_machine("register", Register::private).options(serve_options);
    let member = builder.clone().start().await.unwrap();
    wait_for_member(&member, options(&member, "")).await;

    let admin = Admin::open(Options { timeout: TIMEOUT, ..Options::new([address]) }).unwrap();
    create(&admin, "value", "register").await;
    check_restore(&admin, options(&member, "value"), &directory.join("backup")).await;
    member.stop().await.unwrap();
    assert_eq!(directory.join("n1/machine-files").read_dir().unwrap().count(), 0);

    std::fs::remove_dir_all(directory.join("n1")).unwrap();
    builder.restore(&directory.join("backup")).unwrap();
    let member = builder.start().await.unwrap();
    assert_eq!(read(&Client::open(options(&member, "value")).unwrap()).await, "monday");
}

#[tokio::test]
async fn default_machine_has_stores_beside_it() {
    let directory = TempDir::new("builder");
    let member = sole_member(&directory).member("n1").byte_machine("custom", Register::private).start().await.unwrap();
    wait_for_member(&member, options(&member, "")).await;

    let admin = Admin::open(options(&member, "")).unwrap();
    create(&admin, "locks", "store").await;
    check_restore(&admin, options(&member, "default"), &directory.join("backup")).await;
    Store::open(options(&member, "locks")).unwrap().lock("leader", TIMEOUT).await.unwrap();
}

#[tokio::test]
#[expect(clippy::await_holding_lock, reason = "the lock stalls a member's thread")]
async fn slow_query_occupies_one_member() {
    let cluster = system().cluster().byte_machine("register", Register::private).start().await.unwrap();
    wait_until_started(&cluster).await;
    let endpoints = cluster.members().iter().map(|member| member.client_addresses()[0].to_string());
    let options = Options { namespace: "value".into(), timeout: TIMEOUT, ..Options::new(endpoints) };
    let impatient = Options { timeout: Duration::from_secs(2), attempt_time_max: Duration::from_millis(300), ..options.clone() };

    let _gate = SLOW_QUERY_GATE.write().unwrap();
    let result = Client::open(impatient).unwrap().read(Level::Eventual, "slow".into()).await;
    assert!(matches!(result, Err(ClientError::NotDone(_))), "{result:?}");

    // A new client never sends its query to the stalled member, and so may move on.
    assert_eq!(read(&Client::open(options).unwrap()).await, "");
    assert!(SLOW_QUERY_COUNT.load(SeqCst) <= 1);
}
