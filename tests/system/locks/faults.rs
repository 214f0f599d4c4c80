//! Keep-alives, holders, waiters and observers through faults of members, outages and expiring auth tokens.

use super::{TTL, cli, pb, start, wait_for_queue};
use crate::{SHORT_TIMEOUTS, cluster};
use concur_client::{LockOptions, Login, Options, Store};
use concur_proto::concur::lock::v1::locks_client::LocksClient;
use concur_proto::etcdserverpb::{AuthenticateRequest, auth_client::AuthClient};
use concur_testkit::{Cluster, CommandExt, Process, Signal, TIMEOUT};
use std::time::Duration;
use tokio::time::timeout;

#[tokio::test]
async fn renewal_does_not_wait_for_the_timeout_of_a_paused_member() {
    let (mut cluster, _) = start(3).await;
    let store = Store::open(Options { timeout: TTL, attempt_time_max: TTL, ..Options::new(cluster.client_addresses()) }).unwrap();
    let lease = store.lease(TTL).await.unwrap();
    cluster.pause(0);
    assert_eq!(timeout(TIMEOUT, store.keep_alive(lease.id()).next()).await.unwrap(), Ok(TTL));
}

#[tokio::test]
async fn candidate_and_observer_outlast_an_outage_that_is_longer_than_the_lease() {
    let (mut cluster, store) = start(1).await;
    let leader = store.campaign("n", "first", LockOptions::new(TTL)).await.unwrap();
    let impatient = Store::open(Options { timeout: Duration::from_millis(500), ..Options::new(cluster.client_addresses()) }).unwrap();
    let mut observer = impatient.observe("n");
    assert_eq!(observer.next_retrying().await.unwrap().unwrap().value, "first");
    let options = LockOptions::new(Duration::from_secs(1));
    let mut campaign = Box::pin(impatient.campaign("n", "second", options.clone()));
    // Only the first request may time out.
    while tokio::select! { _ = &mut campaign => true, () = wait_for_queue(&store, "n", 2) => false } {
        campaign = Box::pin(impatient.campaign("n", "second", options.clone()));
    }
    let longer_lease = store.lease(Duration::from_secs(2)).await.unwrap();
    let outage = async {
        cluster.kill(0);
        longer_lease.lost().await;
        cluster.start(0);
        leader.release().await.unwrap();
    };
    let (successor, observed, ()) = timeout(TIMEOUT, async { tokio::join!(campaign, observer.next_retrying(), outage) }).await.unwrap();
    successor.unwrap();
    assert!(observed.unwrap().is_none_or(|leader| leader.value == "second"));
}

/// The commands that run for long.
struct Commands {
    keep_alive: Process,
    leader: Process,
    standby: Process,
    observer: Process,
}

impl Commands {
    async fn start(cluster: &Cluster, store: &Store, user: &[&str]) -> Self {
        let start = |name: &str, arguments: &[&str], command: &[&str]| {
            let mut command = cli(cluster, &[arguments, &["--timeout", "3"], user, command].concat()).with_shell_setup("exec >&2");
            Process::start(&mut command, cluster.dir().file(name).as_ref())
        };
        let hold = ["--", "sh", "-c", "trap 'exit 0' TERM; echo started; while :; do sleep 0.1; done"];
        cli(cluster, &["lease", "grant", "5", "--id", "7"]).args(user).assert_success();
        let keep_alive = start("keep-alive", &["lease", "keep-alive", "7"], &[]);
        let mut leader = start("leader", &["elect", "n", "--ttl", "3", "--lock-delay", "1", "--value", "first"], &hold);
        leader.wait_for_log("started");
        let standby = start("standby", &["elect", "n", "--ttl", "3", "--lock-delay", "1", "--value", "second"], &hold);
        let mut observer = start("observer", &["elect", "n", "--observe"], &[]);
        observer.wait_for_log("first");
        wait_for_queue(store, "n", 2).await;
        Self { keep_alive, leader, standby, observer }
    }

    /// Waits until every lease would have expired without renewals.
    fn outlast_leases(&self) {
        let renewals = || self.keep_alive.log().matches("5 seconds").count();
        let target = renewals() + 4;
        concur_testkit::wait_for(|| format!("renewals: {}", self.keep_alive.log()), || (renewals() >= target).then_some(()));
    }

    fn assert_handover(&mut self, leader_code: i32) {
        assert_eq!(self.leader.wait_for_exit().code(), Some(leader_code), "{}", self.leader.log());
        self.standby.wait_for_log("started");
        self.observer.wait_for_log("second");
    }
}

#[tokio::test]
#[ignore = "outlasts several leases: cargo xtask full locks"]
async fn commands_survive_a_pause_and_a_restart_of_each_member_and_an_outage() {
    let (mut cluster, store) = start(3).await;
    let mut commands = Commands::start(&cluster, &store, &[]).await;
    for member in 0..3 {
        cluster.pause(member);
        commands.outlast_leases();
        cluster.kill(member);
        cluster.start(member);
        cluster.put(member, "restarted", "").await;
        assert_eq!(commands.leader.exit_status(), None, "{}", commands.leader.log());
    }
    (1..3).for_each(|member| cluster.pause(member));
    commands.leader.wait_for_exit();
    commands.keep_alive.wait_for_log("retrying");
    commands.observer.wait_for_log("retrying");
    (1..3).for_each(|member| cluster.resume(member));
    commands.assert_handover(76);
    commands.outlast_leases();
}

#[tokio::test]
#[ignore = "outlasts several tokens: cargo xtask full locks"]
async fn commands_and_waiting_calls_outlast_expiring_tokens() {
    let key = crate::repository_path("crates/services/concur-kv-service/tests/keys/ec.pem");
    let jwt = format!("jwt,sign-method=HS256,priv-key={},ttl=3s", key.display());
    let cluster = cluster("locks", 1).with_args(&SHORT_TIMEOUTS).with_args(&["--bcrypt-cost", "4", "--auth-token", &jwt]).start_all();
    cluster.put(0, "ready", "").await;
    for arguments in [&["user", "add", "root:secret"][..], &["user", "grant-role", "root", "root"], &["auth", "enable"]] {
        cli(&cluster, arguments).assert_success();
    }
    let options = Options { timeout: TIMEOUT, ..Options::new(cluster.client_addresses()) };
    let store = Store::open(Options { login: Some(Login::new("root", "secret")), ..options.clone() }).unwrap();
    let mut commands = Commands::start(&cluster, &store, &["--user", "root:secret"]).await;

    let (lock, lease) = (store.lock("m", TTL).await.unwrap(), store.lease(TTL).await.unwrap());
    let channel = tonic::transport::Endpoint::from_shared(format!("http://{}", cluster.client_address(0))).unwrap().connect_lazy();
    let login = AuthenticateRequest { name: "root".into(), password: "secret".into() };
    let token = AuthClient::new(channel.clone()).authenticate(login).await.unwrap().into_inner().token;
    let mut request = tonic::Request::new(pb::AcquireRequest { name: "m".into(), lease: lease.id().0, ..Default::default() });
    request.metadata_mut().insert("token", token.parse().unwrap());
    let call = tokio::spawn(async move { LocksClient::new(channel).acquire(request).await });
    wait_for_queue(&store, "m", 2).await;

    commands.outlast_leases();
    commands.outlast_leases();
    assert!(Store::open(Options { token, ..options }).unwrap().get("m").await.unwrap_err().is_unauthenticated());
    lock.release().await.unwrap();
    assert!(timeout(TIMEOUT, call).await.unwrap().unwrap().unwrap().into_inner().acquired);
    commands.leader.signal(Signal::TERM);
    commands.assert_handover(0);
}
