//! `concur quorums set` and the advisor's step order their change through the directory, where the cluster and the caller's role allow it.

use super::Fleet;
use super::protection::{ROOT, enable_auth};
use concur_client::admin::{Admin, QuorumSetting, Reconfiguration};
use concur_client::directory::{ClusterView, DirectoryError, DirectoryRequest, NamespaceUpdate};
use concur_client::{Login, Options};
use concur_testkit::{CommandExt, TIMEOUT, text, wait_until};
use std::process::Stdio;
use std::time::Instant;

const SIZES: QuorumSetting = QuorumSetting::Sizes { prepare: Some(3), accept: Some(2), fast: None };

fn open_admin(fleet: &Fleet, login: Option<Login>) -> Admin {
    Admin::open(Options { login, timeout: TIMEOUT, ..Options::new(fleet.endpoints()) }).unwrap()
}

/// Runs `change` with alternating quorums until a listing shows its pending order, which lasts only a moment. Then checks that the
/// directory refuses the voters that were planned before the order, or while it was pending.
async fn assert_order_guards_voters(admin: &Admin, change: impl AsyncFn(QuorumSetting)) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        assert!(Instant::now() < deadline, "the directory has never listed an order of quorums");
        let present = admin.configuration("orders").await.unwrap();
        let setting = if SIZES.matches(&present) { QuorumSetting::Majority } else { SIZES };
        let listing_before = admin.list().await.unwrap();
        if listing_before.namespace("orders").unwrap().epoch != present.epoch.0 {
            continue;
        }

        let is_done = std::cell::Cell::new(false);
        let run_change = async {
            change(setting).await;
            is_done.set(true);
        };
        let race_change = async {
            while !is_done.get() {
                let listing = admin.list().await.unwrap();
                let orders = listing.namespace("orders").unwrap();
                if orders.ordered_quorums.is_some() {
                    assert_voters_are_refused(admin, &listing).await;
                    return true;
                }
            }
            false
        };
        let ((), has_seen_order) = tokio::join!(run_change, race_change);

        let configuration = admin.configuration("orders").await.unwrap();
        assert_eq!(configuration.voters().len(), 3);
        if has_seen_order {
            return assert_voters_are_refused(admin, &listing_before).await;
        }
    }
}

async fn assert_voters_are_refused(admin: &Admin, listing: &ClusterView) {
    let mut update = NamespaceUpdate::default();
    update.members = Some(vec!["n0".into(), "n1".into()]);
    let error = admin.send(DirectoryRequest::update_namespace("orders", update).if_unchanged(listing)).await.unwrap_err();
    assert!(matches!(error.downcast_ref(), Some(DirectoryError::Conflict | DirectoryError::NotReady(_))), "{error}");
}

/// Runs `concur quorums set`, and checks that the member which it has asked has the quorums when it returns.
async fn run_command(fleet: &Fleet, setting: QuorumSetting, flags: &str) {
    let (rule, basis) = if setting == SIZES { ("--prepare 3 --accept 2", "size") } else { ("--by majority", "majority") };
    let mut command = fleet.command(&format!("quorums set {rule} -n orders --allow tolerance:orders {flags}"));
    let output = tokio::task::spawn_blocking(move || command.stdin(Stdio::null()).output()).await.unwrap().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(fleet.json(&format!("quorums show -n orders {flags}"))["by"], basis);
}

#[tokio::test]
async fn change_of_quorums_excludes_a_concurrent_change_of_voters() {
    let mut fleet = Fleet::start("quorum-orders", 3, [0, 1, 2]);
    let admin = open_admin(&fleet, None);
    // These quorums could not replace a lost leader, so the test does not keep them.
    fleet.retry("quorums set --prepare 3 --accept 2 --allow tolerance:default");
    fleet.retry("quorums set --by majority");
    assert!(!admin.list().await.unwrap().has_directory, "a change of quorums has founded a directory");

    fleet.run("namespace create orders --members n0,n1,n2");
    fleet.run("node list --settled");
    assert_order_guards_voters(&admin, async |setting| run_command(&fleet, setting, "").await).await;

    // This is the advisor's call.
    let change_in_epoch = async |setting| {
        let (change, epoch) = (Reconfiguration::SetQuorums(setting), admin.configuration("orders").await.unwrap().epoch.0);
        let allow = ["tolerance:orders".parse().unwrap()];
        let error = admin.reconfigure_in_epoch(&change, "orders", epoch - 1, &allow).await.unwrap_err();
        assert!(error.to_string().contains("another change was committed first"), "{error}");
        assert_eq!(admin.reconfigure_in_epoch(&change, "orders", epoch, &allow).await.unwrap(), epoch + 1);
    };
    assert_order_guards_voters(&admin, change_in_epoch).await;

    fleet.run("quorums set --by majority -n orders --if-different");
    fleet.command("quorums set --by majority -n orders").assert_fails_with(1, &["already has these quorums"]);
    fleet.command("quorums set --prepare 1 --accept 2 -n orders").assert_fails_with(1, &["do not intersect"]);

    fleet.cluster.kill(2);
    for survivor in [0, 1] {
        fleet.cluster.cli_at(&[survivor]).retry_until("node list", |output| text(&output.stdout).contains("unreachable"));
    }
    for namespace in ["default", "orders"] {
        fleet.run(&format!("put key value -n {namespace}"));
    }

    // The refusal is final, so it does not wait for the timeout.
    fleet
        .command("quorums set --prepare 3 --accept 2 -n orders --allow tolerance:orders --timeout 1h")
        .assert_fails_with(4, &["could not form a quorum"]);
    assert_eq!(admin.list().await.unwrap().namespace("orders").unwrap().ordered_quorums, None);
}

#[tokio::test]
async fn operator_orders_quorums_and_tenant_sets_them_directly() {
    let mut fleet = Fleet::start("quorum-orders-auth", 3, [0, 1, 2]);
    enable_auth(&fleet).await;
    let file = fleet.cluster.dir().file("password");
    std::fs::write(&file, "password-of-tenant").unwrap();
    fleet.run(&format!("namespace create orders --members n0,n1,n2 --root-password-file {file} {ROOT}"));
    fleet.run(&format!("node list --settled {ROOT}"));

    run_command(&fleet, SIZES, "--user root:password-of-tenant").await;

    let admin = open_admin(&fleet, Some(Login::new("root", "secret")));
    assert_order_guards_voters(&admin, async |setting| run_command(&fleet, setting, ROOT).await).await;

    // Without its third voter, the namespace cannot commit an order that the directory accepts, so the outcome is unknown.
    fleet.retry(&format!("quorums set --prepare 2 --accept 3 -n orders --allow tolerance:orders {ROOT}"));
    // An order needs a directory that knows the new epoch. Otherwise the command proposes the change directly, and reports no quorum.
    let epoch = admin.configuration("orders").await.unwrap().epoch.0;
    wait_until!(fleet.cluster, admin.list().await.unwrap().namespace("orders").unwrap().epoch == epoch);
    fleet.cluster.kill(2);
    let change = format!("quorums set --by majority -n orders --timeout 2s {ROOT}");
    let output = fleet.cluster.cli_at(&[0]).retry_until(&change, |output| text(&output.stderr).contains("may still take effect"));
    assert_eq!(output.status.code(), Some(2), "{output:?}");
}
