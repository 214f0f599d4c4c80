//! Calls every route as every kind of caller, and compares the results with the table in `docs/reference/permissions.md`.
//!
//! A new call needs its name in that table, and a line in `requests.txt` unless the empty message is valid.
//!
//! All callers send the same request. One without the right must get a [refusal](REFUSALS). One with it must get a response, or the error
//! that `requests.txt` names. Any other result, such as a timeout, proves neither, so the call is repeated.

mod catalog;
mod outsiders;
mod request_records;
mod table;
mod transport;

use super::Fleet;
use crate::{SHORT_TIMEOUTS, cluster};
use catalog::Case;
use concur_client::{Level, Options};
use concur_testkit::{TIMEOUT, free_address};
use concur_tree::native::{NewNode, digest_token};
use concur_tree::{Acl, Identity, Permissions};
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use table::{Caller, Right};
use transport::{Connection, Credentials, Route};

const STORE: &str = "acme";
const TREE: &str = "forest";
const OTHER_TENANT: &str = "rival";
/// A value in the store and in the tree.
const SECRET: &str = "confidential-value";

/// The errors that only authorisation produces.
const REFUSALS: [&str; 8] = [
    "user name is empty",
    "invalid auth token",
    "permission denied",
    "this node cannot verify the caller",
    "must not specify its user",
    "not those of an operator",
    "ACL does not permit",
    transport::NO_EVENTS,
];
const REDIRECTION: &str = "is not on this node; use one of";
const NO_DIRECTORY: &str = "the directory is unavailable";

/// The calls that would disturb others, and therefore run alone.
const DISRUPTIVE_CALLS: [&str; 3] = ["Auth.AuthDisable", "Maintenance.Alarm.ACTIVATE", "Concur.Execute.AlarmArm"];
const CONCURRENT_CALLS: usize = 128;
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

#[tokio::test]
async fn every_route_grants_the_rights_in_the_manual() {
    let mut fixture = Fixture::start().await;
    fixture.check_members().await;
    fixture.check_outsiders().await;
    fixture.check_other_ports().await;
    fixture.check_closed_namespaces().await;
    fixture.stop_directory();
    fixture.check_members().await;
}

/// Five nodes that all vote in the directory. The tenants are on n0 and n1, and `default` is only on n0.
struct Fixture {
    fleet: Fleet,
    nodes: Vec<Connection>,
    metrics_address: String,
    /// The credentials of each caller.
    credentials: [Credentials; 7],
    has_directory_quorum: bool,
    /// The zxid that created the tree's node.
    zxid: u64,
}

impl Fixture {
    async fn check_members(&mut self) {
        let (disruptive, mut cases): (Vec<_>, Vec<_>) =
            self.cases(STORE).into_iter().partition(|case| DISRUPTIVE_CALLS.contains(&&*case.call));
        // These wait the longest: a node sends one snapshot at a time.
        cases.sort_by_key(|case| (!case.call.ends_with("Snapshot"), !case.row.needs_directory));
        // All callers name the same reservation, which only `root` may take over from another user.
        let goes_first = |case: &Case, caller| case.call == "Transactions.Reserve" && matches!(caller, Caller::User);
        self.check_all(&cases, &[0, 1], goes_first).await;
        self.check_all(&cases, &[0, 1], |case, caller| !goes_first(case, caller)).await;
        self.check_all(&disruptive, &[0, 1], lacks_right).await;
        cases.retain(|case| case.call == "Auth.AuthEnable");
        for (case, node) in disruptive.iter().flat_map(|case| [(case, 0), (case, 1)]) {
            for caller in Caller::ALL.into_iter().filter(|caller| !lacks_right(case, *caller)) {
                self.check(case, node, caller).await.unwrap();
                if case.call == "Auth.AuthDisable" {
                    self.check_all(&cases, &[node], lacks_right).await;
                    self.check(&cases[0], node, caller).await.unwrap();
                    self.log_in_to_store().await;
                } else {
                    self.administer("Maintenance.Alarm", STORE, json!({"action": "DEACTIVATE", "alarm": "NOSPACE"})).await;
                }
            }
        }
    }

    /// The primary namespace refuses outsiders too, and a node that hosts nothing grants no further right.
    async fn check_outsiders(&self) {
        let is_outsider = |case: &Case, caller| matches!(caller, Caller::Nobody | Caller::OtherTenant) && lacks_right(case, caller);
        self.check_all(&self.cases("default"), &[0], is_outsider).await;
        // Its metrics have no tenant to hide, so it ignores a scraper's credentials.
        self.check_all(&self.cases(STORE), &[2], |case, caller| lacks_right(case, caller) && case.call != "GET./metrics").await;
    }

    /// The ports for peers and for metrics serve no call, and a namespace's own port grants no further right.
    async fn check_other_ports(&self) {
        let (cases, admin) = (self.cases(STORE), &self.credentials[Caller::Admin as usize]);
        let own_address = free_address();
        let port = own_address.rsplit_once(':').unwrap().1;
        self.administer("Admin.UpdateNamespace", "", json!({"name": STORE, "settings": {"etcd_port": port}})).await;
        self.fleet.cluster.wait_for("the namespace's port", || std::net::TcpStream::connect(&own_address).ok());

        let nobody = &Credentials::default();
        for (address, credentials) in [(self.fleet.cluster.peer_address(0), admin), (&self.metrics_address, admin), (&own_address, nobody)]
        {
            let port = Connection::open(address).await;
            for case in cases.iter().filter(|case| lacks_right(case, Caller::Nobody)) {
                // The peer port refuses with a gRPC status, which a JSON client sees as an empty body.
                let body = case.route.call(&port, case.namespace, credentials).await.unwrap_or_default();
                assert_eq!(body, "", "{} at {address}", case.route.path);
            }
        }
    }

    /// A closed store whose authentication is off shows its data to no outsider.
    async fn check_closed_namespaces(&mut self) {
        self.administer("Auth.AuthDisable", STORE, json!({})).await;
        self.set_open(false);
        let is_outsider = |case: &Case, caller| {
            matches!(caller, Caller::Nobody | Caller::OtherTenant | Caller::Viewer) && lacks_right(case, Caller::Viewer)
        };
        self.check_all(&self.cases(STORE), &[0], is_outsider).await;
        assert!(self.send(0, "Admin.Status", "", json!({})).await.contains("users are refused at n1"));

        self.administer("Auth.AuthEnable", STORE, json!({})).await;
        self.set_open(true);
        self.log_in_to_store().await;
    }

    /// The store's `root` may disable its authentication only while it is open, and n1 cannot verify the users of a closed tree.
    fn set_open(&self, is_open: bool) {
        for name in [STORE, TREE] {
            self.fleet
                .retry(&format!("namespace set {name} --open {is_open} --allow open:{name} --allow clients:{name} --user admin:operator"));
        }
    }

    async fn check_all(&self, cases: &[Case], nodes: &[usize], is_selected: impl Fn(&Case, Caller) -> bool) {
        let calls = cases.iter().flat_map(|case| nodes.iter().flat_map(move |node| Caller::ALL.map(|caller| (case, *node, caller))));
        let checks =
            calls.filter(|(case, _, caller)| is_selected(case, *caller)).map(|(case, node, caller)| self.check(case, node, caller));
        let results = stream::iter(checks).buffer_unordered(CONCURRENT_CALLS);
        let failures: Vec<_> = results.filter_map(async |result| result.err()).collect().await;
        assert!(failures.is_empty(), "with the directory's quorum: {}\n{}", self.has_directory_quorum, failures.join("\n"));
    }

    async fn check(&self, case: &Case, node: usize, caller: Caller) -> Result<(), String> {
        let (right, deadline) = (case.row.right_of(caller), Instant::now() + TIMEOUT);
        let is_unavailable = case.row.needs_directory && !self.has_directory_quorum;
        let expected_error = if is_unavailable { Some(NO_DIRECTORY) } else { case.expected_error.as_deref() };
        loop {
            let credentials = self.credentials_for(case, node, caller).await;
            let call = case.route.call(&self.nodes[node], case.namespace, &credentials);
            let result = tokio::time::timeout(TIMEOUT, call).await.unwrap_or_else(|_| Err("no response".into()));
            let (Ok(text) | Err(text)) = &result;
            let is_refusal = || REFUSALS.iter().any(|refusal| text.contains(refusal)) || (node == 2 && text.contains(REDIRECTION));
            let is_as_expected = match &result {
                Ok(_) => Some(right != Right::None && !is_unavailable),
                Err(_) if is_refusal() => Some(right == Right::None),
                Err(_) if expected_error.is_some_and(|error| text.contains(error)) => Some(right != Right::None),
                Err(_) => (Instant::now() > deadline).then_some(false),
            };
            let fault = match (hidden_texts(case, caller).into_iter().find(|hidden| text.contains(hidden)), is_as_expected) {
                (Some(hidden), _) => format!("it reveals `{hidden}`"),
                (None, Some(false)) => format!("the table says {right:?}"),
                (None, Some(true)) => return Ok(()),
                (None, None) => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    continue;
                }
            };
            let Case { call, route, namespace, .. } = case;
            return Err(format!(
                "{call} ({}) in {namespace} at n{node} as {caller:?}: {fault}: {:.300}",
                route.path,
                format!("{result:?}")
            ));
        }
    }

    async fn credentials_for(&self, case: &Case, node: usize, caller: Caller) -> Credentials {
        match caller {
            Caller::User if case.namespace == TREE => Credentials { token: digest_token("user:tenant"), namespace: TREE },
            Caller::Root if case.namespace == TREE => Credentials { token: digest_token("super:tenant"), namespace: TREE },
            // An earlier attempt may have ended the token.
            Caller::Root if ["Auth.AuthEnable", "Auth.AuthDisable"].contains(&&*case.call) => self.log_in(node, STORE, "root").await,
            _ => self.credentials[caller as usize].clone(),
        }
    }

    fn cases(&self, store: &'static str) -> Vec<Case> {
        let (round, url) = (if self.has_directory_quorum { "1" } else { "2" }, format!("http://{}", free_address()));
        catalog::cases(store, &[("$ROUND", round.into()), ("$URL", url), ("$ZXID", self.zxid.to_string())])
    }
}

fn lacks_right(case: &Case, caller: Caller) -> bool {
    case.row.right_of(caller) == Right::None
}

/// What a response or an error must not contain. Unless the table says `own`, it may repeat the namespace that the request names.
fn hidden_texts(case: &Case, caller: Caller) -> Vec<&'static str> {
    let mut texts = match caller {
        Caller::Nobody => vec![SECRET, STORE, TREE, OTHER_TENANT],
        Caller::OtherTenant => vec![SECRET, STORE, TREE],
        Caller::User | Caller::Root => vec![if case.namespace == TREE { STORE } else { TREE }, OTHER_TENANT],
        Caller::Viewer => vec![SECRET],
        Caller::Backup | Caller::Admin => Vec::new(),
    };
    texts.retain(|text| *text != case.namespace || case.row.right_of(caller) == Right::Own);
    texts
}

impl Fixture {
    async fn start() -> Self {
        let cluster = cluster("permissions", 5).with_config("[timeouts]\nrequest = \"2 s\"\n").with_args(&SHORT_TIMEOUTS);
        let mut cluster = cluster.with_args(&["--bcrypt-cost", "4", "--auth-token-ttl", "3600", "--private-metrics"]);
        let metrics_address = free_address();
        cluster.set_args(0, &["--listen-metrics-urls", &format!("http://{metrics_address}")]);
        let fleet = Fleet::of(cluster.with_args(&["--zookeeper-super-digest", &Identity::digest("super:tenant").id]).start_all());
        fleet.run("namespace set default --members n0 --allow tolerance:default --move-interval 0");
        let mut fixture =
            Self { fleet, nodes: Vec::new(), metrics_address, credentials: Default::default(), has_directory_quorum: true, zxid: 0 };
        for i in 0..3 {
            fixture.nodes.push(Connection::open(fixture.fleet.cluster.client_address(i)).await);
        }
        let is_settled = || {
            let cluster = (fixture.fleet.json("node list"), fixture.fleet.json("namespace describe default"));
            cluster.0.as_array().unwrap().iter().all(|node| node["directory_voter"] == true) && cluster.1["leavers"] == json!([])
        };
        fixture.fleet.cluster.wait_for("the directory and `default` to settle", || is_settled().then_some(()));
        fixture.add_operators().await;
        fixture.add_tenants().await;
        fixture.fill_tree().await;
        fixture
    }

    async fn add_operators(&mut self) {
        self.administer("Auth.UserAdd", "", json!({"name": "root", "password": "operator"})).await;
        self.administer("Auth.UserGrantRole", "", json!({"user": "root", "role": "root"})).await;
        for (name, role) in [("spare1", "VIEWER"), ("spare2", "VIEWER"), ("viewer", "VIEWER"), ("backup", "BACKUP"), ("admin", "ADMIN")] {
            self.administer("Admin.AddOperator", "", json!({"name": name, "role": role, "password": "operator"})).await;
        }
        self.fleet.retry("auth enable --user root:operator");
        for (caller, name) in [(Caller::Viewer, "viewer"), (Caller::Backup, "backup"), (Caller::Admin, "admin")] {
            self.credentials[caller as usize] = self.log_in(1, "", name).await;
        }
    }

    async fn add_tenants(&mut self) {
        for (name, kind) in [(STORE, ""), (OTHER_TENANT, ""), (TREE, concur_tree::KIND)] {
            self.administer("Admin.CreateNamespace", "", json!({"name": name, "kind": kind, "members": ["n0", "n1"]})).await;
        }
        self.set_open(true);
        for store in [STORE, OTHER_TENANT] {
            self.administer("Auth.UserChangePassword", store, json!({"name": "root", "password": "tenant"})).await;
        }
        for (call, request) in [
            ("Auth.UserAdd", json!({"name": "user", "password": "tenant"})),
            ("Auth.RoleAdd", json!({"name": "app"})),
            ("Auth.RoleGrantPermission", json!({"name": "app", "perm": {"permType": "READWRITE", "key": "aw==", "range_end": "bA=="}})),
            ("Auth.UserGrantRole", json!({"user": "user", "role": "app"})),
            ("Lease.LeaseGrant", json!({"ID": 7, "TTL": 3600})),
            ("Election.Campaign", json!({"name": "azI=", "lease": 7})),
            ("Admin.Erase", json!({"key": "azY=", "erasure_id": 1})),
        ] {
            self.administer(call, STORE, request).await;
        }
        self.fleet.retry(&format!("put k {SECRET} -n {STORE} --user user:tenant"));
        self.credentials[Caller::OtherTenant as usize] = self.log_in(0, OTHER_TENANT, "root").await;
        self.catch_up(OTHER_TENANT).await;
        self.log_in_to_store().await;
    }

    async fn fill_tree(&mut self) {
        let options = Options {
            namespace: TREE.into(),
            token: digest_token("user:tenant"),
            timeout: concur_testkit::TIMEOUT,
            ..Options::new(self.fleet.endpoints())
        };
        let tree = concur_client::tree::Tree::open(options).unwrap();
        let node = NewNode::new("/k", SECRET).acl(vec![Acl { permissions: Permissions::ALL, identity: Identity::digest("user:tenant") }]);
        let create = async || {
            let _ = tree.create(node.clone()).await;
            tree.get("/k", Level::Strong).await
        };
        self.zxid = self.fleet.cluster.retry(create).await.value.stat.czxid.0;
    }

    fn stop_directory(&mut self) {
        (2..5).for_each(|i| self.fleet.cluster.kill(i));
        self.has_directory_quorum = false;
    }

    async fn log_in_to_store(&mut self) {
        self.catch_up(STORE).await;
        for (caller, name) in [(Caller::User, "user"), (Caller::Root, "root")] {
            self.credentials[caller as usize] = self.log_in(0, STORE, name).await;
        }
        self.catch_up(STORE).await;
    }

    /// Makes both members apply a store's latest users and tokens.
    async fn catch_up(&self, store: &str) {
        for node in 0..2 {
            self.send(node, "Auth.UserList", store, json!({})).await;
        }
    }

    async fn log_in(&self, node: usize, namespace: &'static str, name: &str) -> Credentials {
        let password = if namespace.is_empty() { "operator" } else { "tenant" };
        let response = self.send(node, "Admin.Login", namespace, json!({"name": name, "password": password})).await;
        Credentials { token: serde_json::from_str::<Value>(&response).unwrap()["token"].as_str().unwrap().into(), namespace }
    }

    async fn administer(&self, call: &str, namespace: &str, request: Value) {
        self.send(0, call, namespace, request).await;
    }

    /// Repeats a call as `admin` until it has taken effect, and returns the response in JSON.
    async fn send(&self, node: usize, call: &str, namespace: &str, request: Value) -> String {
        let (_, method) = transport::methods().iter().find(|(name, _)| name == call).unwrap();
        let route = Route::all_of(method, &catalog::parse_request(method, &request.to_string(), namespace)).remove(1);
        let attempt = async || match route.call(&self.nodes[node], namespace, &self.credentials[Caller::Admin as usize]).await {
            Err(error) if error.contains("already exists") => Ok(error),
            result => result,
        };
        self.fleet.cluster.retry(attempt).await
    }
}
