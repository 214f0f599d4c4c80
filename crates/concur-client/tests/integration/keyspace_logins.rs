//! A user's login in a protected cluster: it logs no command, and its token serves the shards of one keyspace that have the same user.

use crate::auth::with_token;
use crate::member_clients::wait_until;
use crate::started::wait_for_member;
use bytes::Bytes;
use concur::{AuthOptions, Member, PeerManagement, RunningMember, ServeOptions, System};
use concur_client::admin::{Admin, Goal, RestoreOptions, SavedBackup};
use concur_client::directory::{DirectoryRequest, KeyspaceChange, NewRoute, Placement, Survival};
use concur_client::{ErrorCause, Keyspace, Login, Options, Store};
use concur_kv::{AuthCommand, Command};
use concur_proto::concur::admin::v1::LoginRequest;
use concur_proto::concur::admin::v1::admin_client::AdminClient;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use concur_testkit::{TIMEOUT, TempDir, free_address, grpc};

pub(crate) const PASSWORD: &str = "secret";

/// The only node of a protected cluster with a directory. Its passwords are cheap to hash.
pub(crate) struct ProtectedNode {
    /// The operator `root`.
    pub(crate) admin: Admin,
    pub(crate) directory: TempDir,
    endpoint: String,
    member: RunningMember,
}

impl ProtectedNode {
    pub(crate) async fn start() -> Self {
        let directory = TempDir::new("protected");
        let endpoint = free_address();
        let members = vec![Member::new("n1", free_address(), endpoint.clone())];
        let data_dir = directory.join("data");
        let system = System { quorum_size: 1, members, data_dir, peer_management: PeerManagement::Dynamic, ..System::default() };
        let options = ServeOptions { auth: AuthOptions { bcrypt_cost: 4, ..AuthOptions::default() }, ..ServeOptions::default() };
        let member = system.member("n1").options(options).start().await.unwrap();
        wait_for_member(&member, Options::in_process(member.endpoint())).await;

        let anonymous = Options { timeout: TIMEOUT, ..Options::new([endpoint.clone()]) };
        let founder = Admin::open(anonymous.clone()).unwrap();
        let view = founder.send(DirectoryRequest::bootstrap()).await.unwrap();
        founder.wait_for(Goal::Settled, view, Some(TIMEOUT)).await.unwrap();
        let users = founder.users(None);
        users.add_user("root", Some(PASSWORD)).await.unwrap();
        users.grant_role("root", "root").await.unwrap();
        users.enable_auth().await.unwrap();

        let admin = Admin::open(Options { login: Some(Login::new("root", PASSWORD)), ..anonymous }).unwrap();
        let node = Self { admin, directory, endpoint, member };
        wait_until("the directory has the operator", async || node.log_in("", "root").await.starts_with("signed-")).await;
        node
    }

    pub(crate) fn store_as(&self, namespace: &str, name: &str) -> Store {
        Store::open(Options { login: Some(Login::new(name, PASSWORD)), ..self.options(namespace) }).unwrap()
    }

    pub(crate) async fn stop(self) {
        self.member.stop().await.unwrap();
    }

    pub(crate) fn options(&self, namespace: &str) -> Options {
        Options { timeout: TIMEOUT, namespace: namespace.into(), ..Options::new([self.endpoint.clone()]) }
    }

    /// Creates a keyspace with the user `ada`, and returns its two shards.
    pub(crate) async fn create_keyspace(&self, name: &str) -> Vec<String> {
        let mut route = NewRoute::new("", 2);
        route.placement = Placement::Planned { replicas: 1, survive: Survival::Node };
        self.admin.send(DirectoryRequest::change_keyspace(name, KeyspaceChange::Create)).await.unwrap();
        let view = self.admin.send(DirectoryRequest::change_keyspace(name, KeyspaceChange::AddRoute(route))).await.unwrap();
        let view = self.admin.wait_for(Goal::KeyspaceReady(name), view, Some(TIMEOUT)).await.unwrap();

        let users = self.admin.keyspace_users(name).await.unwrap();
        users.add_user("ada", Some(PASSWORD)).await.unwrap();
        users.grant_role("ada", "root").await.unwrap();
        view.keyspace(name).unwrap().routes[0].shards.clone()
    }

    /// Replaces the user `ada` of these shards with one that has this hash, as a client that hashes its own passwords can.
    async fn add_again(&self, shards: &[String], hash: &Bytes) {
        let name = || "ada".to_owned();
        for shard in shards {
            let store = self.store_as(shard, "root");
            for command in [
                AuthCommand::UserDelete { name: name() },
                AuthCommand::UserAdd { name: name(), password: hash.clone(), no_password: false },
                AuthCommand::UserGrantRole { name: name(), role: "root".into() },
            ] {
                store.execute(Command::Auth(command)).await.unwrap();
            }
        }
    }

    async fn hash_password(&self) -> Bytes {
        self.admin.keyspace_admin("players").await.unwrap().hash_password(PASSWORD).await.unwrap()
    }

    async fn log_in(&self, namespace: &str, name: &str) -> String {
        let request = LoginRequest { name: name.into(), password: PASSWORD.into(), namespace: namespace.into() };
        AdminClient::new(grpc::channel(&self.endpoint)).login(request).await.unwrap().into_inner().token
    }

    /// Whether each namespace accepts a token. Any refusal must make a client log in again.
    async fn accepted_by(&self, namespaces: &[String], token: &str) -> Vec<bool> {
        let mut results = Vec::new();
        for namespace in namespaces {
            let store = Store::open(Options { token: token.into(), ..self.options(namespace) }).unwrap();
            let result = store.query(concur_client::Level::Strong, concur_kv::Query::Users).await;
            if let Err(error) = &result {
                assert_eq!(error.error_cause(), ErrorCause::InvalidToken, "{error}");
            }
            results.push(result.is_ok());
        }
        results
    }

    async fn applied_index(&self, namespace: &str, token: &str) -> u64 {
        let mut request = with_token(pb::StatusRequest {}, token);
        request.metadata_mut().insert("concur-namespace", namespace.parse().unwrap());
        MaintenanceClient::new(grpc::channel(&self.endpoint)).status(request).await.unwrap().into_inner().raft_applied_index
    }
}

#[tokio::test]
async fn token_serves_the_shards_that_have_its_credential() {
    let node = ProtectedNode::start().await;
    let shards = node.create_keyspace("players").await;
    let users = node.admin.keyspace_users("players").await.unwrap();

    let token = node.log_in(&shards[0], "ada").await;
    assert!(token.starts_with("keyspace-"), "{token}");
    assert_eq!(node.accepted_by(&shards, &token).await, [true, true]);

    // The same password gets another salt.
    node.admin.users(Some(&shards[1])).set_password("ada", PASSWORD).await.unwrap();
    assert_eq!(node.accepted_by(&shards, &token).await, [true, false]);
    let later_token = node.log_in(&shards[0], "ada").await;
    assert_eq!(node.accepted_by(&shards, &later_token).await, [true, false]);

    // A client logs in at the shard that refuses the shared token.
    let options = Options { login: Some(Login::new("ada", PASSWORD)), ..node.options("default") };
    Keyspace::open("players", options).unwrap().get_prefix("").await.unwrap();

    users.set_password("ada", PASSWORD).await.unwrap();
    assert_eq!(node.accepted_by(&shards, &token).await, [false, false], "the password has changed");

    let token = node.log_in(&shards[0], "ada").await;
    assert_eq!(node.accepted_by(&shards, &token).await, [true, true]);
    users.remove_user("ada").await.unwrap();
    assert_eq!(node.accepted_by(&shards, &token).await, [false, false], "the user is removed");
    users.add_user("ada", Some(PASSWORD)).await.unwrap();
    assert_eq!(node.accepted_by(&shards, &token).await, [false, false], "the user is added again");
    node.stop().await;
}

#[tokio::test]
async fn equal_hash_neither_revives_a_token_nor_carries_it_to_another_tenant() {
    let node = ProtectedNode::start().await;
    let shards = node.create_keyspace("players").await;
    let other_shards = node.create_keyspace("guilds").await;
    let hash = node.hash_password().await;
    node.add_again(&shards, &hash).await;
    node.add_again(&other_shards, &hash).await;

    let token = node.log_in(&shards[0], "ada").await;
    assert_eq!(node.accepted_by(&other_shards, &token).await, [false, false]);
    assert_eq!(node.accepted_by(&["default".into()], &token).await, [false]);
    assert_eq!(node.accepted_by(&shards, &token).await, [true, true]);

    node.add_again(&shards, &hash).await;
    assert_eq!(node.accepted_by(&shards, &token).await, [false, false]);
    node.stop().await;
}

#[tokio::test]
async fn token_ends_when_its_keyspace_is_restored_or_created_again() {
    let node = ProtectedNode::start().await;
    let shards = node.create_keyspace("players").await;
    let hash = node.hash_password().await;
    node.add_again(&shards, &hash).await;
    let backup = node.directory.join("monday");
    node.admin.save_backup(&backup, &Default::default()).await.unwrap();

    let token = node.log_in(&shards[0], "ada").await;
    assert_eq!(node.accepted_by(&shards, &token).await, [true, true]);
    let options = RestoreOptions { keyspace: Some("players".into()), replace: true, ..RestoreOptions::default() };
    let report = node.admin.restore(&[SavedBackup::open(&backup).unwrap()], &options).await.unwrap();
    assert!(report.failed.is_empty(), "{report:?}");
    assert_eq!(node.accepted_by(&shards, &token).await, [false, false], "the keyspace is restored");

    let token = node.log_in(&shards[0], "ada").await;
    assert_eq!(node.accepted_by(&shards, &token).await, [true, true]);
    let removal = DirectoryRequest::change_keyspace("players", KeyspaceChange::Remove { force: false });
    let view = node.admin.send(removal).await.unwrap();
    node.admin.wait_for(Goal::KeyspaceRemoved("players"), view, Some(TIMEOUT)).await.unwrap();
    let shards = node.create_keyspace("players").await;
    node.add_again(&shards, &hash).await;
    assert_eq!(node.accepted_by(&shards, &token).await, [false, false], "the keyspace is created again");
    node.stop().await;
}

#[tokio::test]
async fn login_logs_no_command() {
    const LOGIN_COUNT: u64 = 20;
    let node = ProtectedNode::start().await;
    node.admin.users(None).add_user("ada", Some(PASSWORD)).await.unwrap();
    let token = node.log_in("default", "ada").await;
    assert!(token.starts_with("user-"), "{token}");

    let index_before = node.applied_index("default", &token).await;
    for _ in 0..LOGIN_COUNT {
        node.log_in("default", "ada").await;
    }
    // The log may gain a few time ticks meanwhile.
    let entry_count = node.applied_index("default", &token).await - index_before;
    assert!(entry_count < LOGIN_COUNT / 2, "{entry_count} entries");
    node.stop().await;
}
