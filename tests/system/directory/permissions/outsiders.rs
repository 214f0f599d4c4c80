//! However a cluster was protected, a client without a login and a removed user get no key, no value and no tenant's name.
//!
//! Every cluster has a store, a tree and a typed machine. Wherever possible they are filled before the cluster is protected.

use super::catalog::{self, Case};
use super::table::Caller;
use super::transport::{Connection, Credentials};
use super::{CONCURRENT_CALLS, OTHER_TENANT, SECRET, STORE, TREE, lacks_right};
use crate::registry::{self, tally::Tally};
use crate::zookeeper_client::{Client, four_letter_word};
use crate::{SHORT_TIMEOUTS, cluster};
use concur_client::typed::{TypedClient, TypedError};
use concur_client::{Level, Login, Options};
use concur_testkit::{Cluster, StartMode, TIMEOUT, free_address, http};
use concur_zookeeper::codec::{Request, code};
use futures_util::{StreamExt, stream};

/// The calls with which anybody may see the status of a store whose authentication is off.
const STATUS_CALLS: [&str; 6] =
    ["Maintenance.Status", "Maintenance.Alarm.GET", "Cluster.MemberList", "Admin.ListMembers", "Concur.Read.Status", "Concur.Read.Alarms"];
/// The typed machine.
const MACHINE: &str = OTHER_TENANT;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Protection {
    /// `auth enable` in a list of nodes, which has a directory.
    Command,
    /// `auth enable` among the fixed members of a file, which have none.
    CommandWithoutDirectory,
    /// `--root-password-file`, as `concur init` and the chart pass it.
    FirstStart,
    /// A first start from the backup of a protected cluster.
    Backup,
}

#[tokio::test]
async fn cluster_that_is_protected_by_a_command_is_closed() {
    Node::start(Protection::Command).await.assert_closed().await;
}

#[tokio::test]
async fn cluster_without_a_directory_is_closed() {
    let mut node = Node::start(Protection::CommandWithoutDirectory).await;
    node.assert_closed().await;

    node.cluster.kill(0);
    node.cluster.start_and_wait([0]);
    node.assert_closed().await;
}

#[tokio::test]
async fn cluster_that_starts_with_a_password_is_closed() {
    Node::start(Protection::FirstStart).await.assert_closed().await;
}

#[tokio::test]
async fn cluster_that_starts_from_a_backup_is_closed() {
    Node::start(Protection::Backup).await.assert_closed().await;
}

/// A cluster of one node.
struct Node {
    cluster: Cluster,
    zookeeper_address: String,
    store_address: String,
    metrics_address: String,
    /// The token that `eve` had in `default` before her removal. She could use every key, and so also the tree and the machine.
    removed_token: String,
}

impl Node {
    async fn start(protection: Protection) -> Self {
        let [zookeeper_address, store_address, metrics_address] = [(); 3].map(|()| free_address());
        let store_port = store_address.rsplit_once(':').unwrap().1;
        let mut cluster = cluster("outsiders", 1)
            .with_env(registry::VARIABLE, "1")
            .with_env("CONCUR_LISTEN_ZOOKEEPER", &format!("{TREE}={zookeeper_address}"))
            .with_args(&SHORT_TIMEOUTS)
            .with_args(&["--bcrypt-cost", "4", "--listen-metrics-urls", &format!("http://{metrics_address}")]);

        cluster = match protection {
            Protection::CommandWithoutDirectory => cluster.with_config(&format!(
                "[[namespace]]\nname = '{STORE}'\netcd_port = {store_port}\n[[namespace]]\nname = '{TREE}'\nkind = 'tree'\n\
                 [[namespace]]\nname = '{MACHINE}'\nmachine = 'tally'\n"
            )),
            Protection::FirstStart => cluster.with_start_mode(StartMode::NodeList).with_root_password(),
            Protection::Command | Protection::Backup => cluster.with_start_mode(StartMode::NodeList),
        };
        cluster = cluster.start_all();
        if protection != Protection::CommandWithoutDirectory {
            for flags in [format!("{STORE} --etcd-port {store_port}"), format!("{TREE} --kind tree"), format!("{MACHINE} --machine tally")]
            {
                cluster.cli().retry(&format!("namespace create {flags} --replicas 1"));
            }
        }
        for line in [format!("put k {SECRET}"), format!("put k {SECRET} -n {STORE}"), format!("tree create /k {SECRET} -n {TREE}")] {
            cluster.cli().retry(&line);
        }
        if protection != Protection::FirstStart {
            cluster = cluster.with_auth_enabled();
        }
        if protection == Protection::Backup {
            cluster.cli().retry("backup save monday");
            cluster.lose_disk(0);
            let backup = cluster.dir().file("monday");
            cluster = cluster.with_args(&["--restore", &backup]).start_all();
        }

        let mut node = Self { cluster, zookeeper_address, store_address, metrics_address, removed_token: String::new() };
        node.add_and_remove_user().await;
        node
    }

    async fn add_and_remove_user(&mut self) {
        for line in ["role add app", "role grant-permission app readwrite --all-keys", "user add eve:pw", "user grant-role eve app"] {
            self.cluster.cli().retry(line);
        }
        let login = http::post(self.cluster.client_address(0), "/v3/auth/authenticate", r#"{"name":"eve","password":"pw"}"#);
        self.removed_token = login.split(r#""token":""#).nth(1).and_then(|rest| rest.split('"').next()).expect(&login).into();

        let status = self.cluster.cli().anonymous().retry("status -o json --user eve:pw");
        assert!([STORE, TREE, MACHINE].iter().all(|tenant| !status.contains(tenant)), "a user of `default` sees a tenant: {status}");

        // The refusals below are therefore due to the removal.
        let machine = self.machine(Options { login: Some(Login::new("eve", "pw")), ..self.options() });
        self.cluster.retry(async || machine.execute(&7).await).await;
        let (connection, error) = self.read_znode(Some("eve:pw")).await;
        assert_eq!(error, code::OK);

        self.cluster.cli().run("user remove eve");
        connection.assert_closed().await;
    }

    async fn assert_closed(&self) {
        // An `admin` finds every namespace running, so no refusal stands for a namespace that starts.
        for line in ["get k".into(), format!("get k -n {STORE}"), format!("tree get /k -n {TREE}")] {
            assert!(self.cluster.cli().retry(&line).contains(SECRET));
        }

        let removed_user = Credentials { token: self.removed_token.clone(), namespace: "" };
        for credentials in [Credentials::default(), removed_user] {
            for address in [self.cluster.client_address(0), &self.store_address, self.cluster.peer_address(0)] {
                self.assert_routes_refuse(address, &credentials).await;
            }
            self.assert_machine_refuses(Options { token: credentials.token, ..self.options() }).await;
        }
        self.assert_machine_refuses(Options { login: Some(Login::new("eve", "pw")), ..self.options() }).await;

        for login in [None, Some("eve:pw")] {
            assert_eq!(self.read_znode(login).await.1, code::AUTHENTICATION_REQUIRED);
        }
        for word in ["ruok", "srvr", "stat", "dump", "wchp", "cons"] {
            assert!(!four_letter_word(&self.zookeeper_address, word).await.contains("/k"), "{word}");
        }
        assert!(!http::try_request(&self.metrics_address, "GET /metrics", "").contains(SECRET));
    }

    /// Sends every request that needs a right to `default`, to the store and to the tree.
    async fn assert_routes_refuse(&self, address: &str, credentials: &Credentials) {
        let connection = Connection::open(address).await;
        let variables = [("$ROUND", "1".into()), ("$URL", format!("http://{}", free_address())), ("$ZXID", "1".into())];
        let cases = [catalog::cases("default", &variables), catalog::cases(STORE, &variables)].concat();

        let find_fault = async |case: &Case| {
            let result = tokio::time::timeout(TIMEOUT, case.route.call(&connection, case.namespace, credentials)).await.unwrap();
            let (Ok(text) | Err(text)) = &result;
            // A namespace's own port serves that namespace, whatever the request names.
            let target = if address == self.store_address { STORE } else { case.namespace };
            let is_hidden = |hidden: &&str| ![target, case.namespace].contains(hidden) && text.contains(hidden);
            let leak = [SECRET, STORE, TREE, MACHINE].into_iter().find(is_hidden);

            let is_public = !lacks_right(case, Caller::Nobody) || (target == STORE && STATUS_CALLS.contains(&&*case.call));
            // The peer port refuses with a gRPC status, which a JSON client sees as an empty body.
            let is_refused = result.is_err() || (address != self.cluster.client_address(0) && text.is_empty());
            let is_fault = leak.is_some() || !(is_public || is_refused);
            is_fault.then(|| format!("{} ({}) in {}: {:.200}", case.call, case.route.path, case.namespace, format!("{result:?}")))
        };
        let results = stream::iter(&cases).map(find_fault).buffer_unordered(CONCURRENT_CALLS);
        let faults: Vec<String> = results.filter_map(async |fault| fault).collect().await;
        assert!(faults.is_empty(), "at {address}, with the token {:?}:\n{}", credentials.token, faults.join("\n"));
    }

    async fn assert_machine_refuses(&self, options: Options) {
        let machine = self.machine(options);
        for error in [machine.execute(&7).await.unwrap_err(), machine.query(Level::Eventual, &7).await.unwrap_err()] {
            assert!(matches!(&error, TypedError::Client(error) if error.is_unauthenticated() || error.is_permission_denied()), "{error}");
        }
    }

    /// Returns a connection to the tree, and the error code of its first read.
    async fn read_znode(&self, login: Option<&'static str>) -> (Client, i32) {
        let mut client = Client::connect(&self.zookeeper_address, None).await;
        if let Some(login) = login {
            client.call(Request::Auth { scheme: "digest".into(), credential: login.into() }).await;
        }
        let (header, _) = client.call(Request::Exists { path: "/k".into(), watch: true }).await;
        (client, header.error)
    }

    fn options(&self) -> Options {
        Options { namespace: MACHINE.into(), timeout: TIMEOUT, ..Options::new([self.cluster.client_address(0)]) }
    }

    fn machine(&self, options: Options) -> TypedClient<Tally> {
        TypedClient::open(options).unwrap()
    }
}
