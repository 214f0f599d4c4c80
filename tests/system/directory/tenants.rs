//! Tenants are independent of each other, of the operator's password, and of the region of the primary namespace.

use super::Fleet;
use super::protection::{ROOT, enable_auth};
use concur_client::admin::{Admin, Credential};
use concur_client::{Login, Options, Store, Watch};
use concur_testkit::{CommandExt, TIMEOUT, Tap, assert_fails_with, free_address, text};
use serde_json::{Value, json};
use std::time::Duration;

const TENANT_PASSWORD: &str = "password-of-acme";
const TENANT: &str = "-n acme --user root:password-of-acme";
/// The name of the header `token`, as HTTP/2 compresses it.
const TOKEN_HEADER: &[u8] = b"\x84\x49\xfa\x96\xaf";

/// The primary namespace is only on n0. The store `acme` and the tree `app` are on n1 and n2.
async fn start_fleet(label: &str) -> Fleet {
    let fleet = Fleet::in_regions(label, &["virginia", "frankfurt", "paris"], "");
    let fleet = Fleet::of(fleet.cluster.with_args(&["--bcrypt-cost", "4"]).start_all());
    fleet.run("put key value");
    fleet.retry("namespace set default --members n0 --allow tolerance:default");
    let file = fleet.cluster.dir().file("password");
    let create = format!("namespace create acme --jurisdiction eu --replicas 2 --root-password-file {file} {ROOT}");
    std::fs::write(&file, "\r\n").unwrap();
    fleet.command(&create).assert_fails_with(3, &["is empty"]);
    std::fs::write(&file, format!("\u{feff}{TENANT_PASSWORD}\r\n")).unwrap();
    fleet.command(&create).assert_fails_with(1, &["concur auth enable"]);
    enable_auth(&fleet).await;
    (0..2).for_each(|_| drop(fleet.run(&create)));
    fleet.run(&format!("put customer Ada {TENANT}"));
    fleet.run(&format!("namespace create app --kind tree --members n1,n2 --open true --allow open:app {ROOT}"));
    fleet.run(&format!("operator add nightly:secret --role backup {ROOT}"));
    fleet
}

fn options(endpoint: &str, user: &str, password: &str) -> Options {
    Options { namespace: "acme".into(), login: Some(Login::new(user, password)), timeout: TIMEOUT, ..Options::new([endpoint]) }
}

fn warnings_of(fleet: &Fleet, arguments: &str) -> String {
    String::from_utf8(fleet.assert_success(&mut fleet.command(arguments)).stderr).unwrap()
}

fn has_received(tap: &Tap, bytes: &[u8]) -> bool {
    tap.connections().iter().any(|connection| connection.inbound.windows(bytes.len()).any(|window| window == bytes))
}

fn await_message(fleet: &Fleet, line: &str, message: &str) {
    fleet.cluster.cli().anonymous().retry_until(&format!("{line} {ROOT}"), |output| concur_testkit::text(&output.stderr).contains(message));
}

/// Repeats a command until it has this exit code. It must never blame the password.
fn await_outage(fleet: &Fleet, arguments: &str, code: i32) {
    fleet.cluster.wait_for(arguments, || {
        let output = fleet.command(&format!("{arguments} --timeout 300ms")).output().unwrap();
        assert!(matches!(output.status.code(), Some(2 | 4)), "{arguments}: {output:?}");
        (output.status.code() == Some(code)).then_some(())
    });
}

#[tokio::test]
async fn credentials_of_a_tenant_reach_only_its_members() {
    let mut fleet = start_fleet("tenant-credentials").await;
    let (outside, inside) = (free_address(), free_address());
    let outside_tap = Tap::start(&outside, fleet.cluster.client_address(0));
    let inside_tap = Tap::start(&inside, fleet.cluster.client_address(1));
    let as_tenant = |arguments: &str| format!("{arguments} {TENANT} --endpoints {outside}");
    let lease = fleet.json(&as_tenant("lease grant 600"))["id"].as_str().unwrap().to_owned();
    let (renew, save) =
        (format!("lease keep-alive {lease} --once"), format!("snapshot save {} --region paris", fleet.cluster.dir().file("acme")));
    fleet.run(&format!("namespace set acme --open true --allow open:acme {ROOT}"));
    let data_commands = ["put key value", "get key", "watch key --revision 1 --count 1", &renew, &save, "erase key --yes"];
    for command in data_commands.into_iter().chain(["user list", "role list", "members", "auth disable", "auth enable"]) {
        fleet.run(&as_tenant(command));
    }
    let views = ["status", "where", "audit list", "backup list", "namespace list", "namespace describe"];
    for view in views {
        for output in [as_tenant(view), format!("{view} -n acme --user nightly:secret")].map(|command| fleet.retry(&command)) {
            assert!(output.contains("acme") && !output.contains("n0"), "{view}: {output}");
        }
        let mistyped = format!("{view} {TENANT}-typo --endpoints {outside}");
        fleet.command(&mistyped).assert_fails_with(3, &["invalid user ID or password"]);
    }
    fleet.run(&format!("namespace describe acme --user root:{TENANT_PASSWORD} --endpoints {outside}"));
    for status in ["status", "status -n app"] {
        assert!(fleet.retry(&format!("{status} {ROOT}")).contains("`app` is open to clients without a login"));
    }
    fleet.retry(&as_tenant("strategy switch zab"));
    fleet.run(&(as_tenant("lock name") + " -- true"));
    assert!(!fleet.command(&as_tenant("member remove n2")).output().unwrap().status.success());
    fleet.run(&as_tenant(&format!("user add clerk:{TENANT_PASSWORD}")));
    let erase_as_clerk = format!("erase customer --yes -n acme --user clerk:{TENANT_PASSWORD} --endpoints {outside}");
    fleet.command(&erase_as_clerk).assert_fails_with(1, &["permission denied"]);
    fleet.command(&erase_as_clerk.replace("erase customer --yes", "where")).assert_fails_with(3, &["permission denied"]);
    fleet.command("get customer -n acme").assert_fails_with(3, &["user name is empty"]);
    let store = Store::open(options(&outside, "root", TENANT_PASSWORD)).unwrap();
    store.get("customer").await.unwrap();
    store.watch(Watch::key("customer")).await.unwrap();
    assert_eq!(store.client().status().await.iter().filter(|(_, status)| status.is_ok()).count(), 2);

    // A member's proxy may be the only address that a client can reach.
    fleet.run(&format!("get customer {TENANT} --endpoints {inside}"));
    assert!(has_received(&inside_tap, TENANT_PASSWORD.as_bytes()) && has_received(&inside_tap, TOKEN_HEADER));

    for command in views.into_iter().chain(["audit receipt 1", "get key", "user list", "members", "usage", "erase key --yes", &save]) {
        let output = fleet.command(&as_tenant(command).replace("-n acme", "-n acne")).output().unwrap();
        assert!(!output.status.success() && text(&output.stderr).contains("acne"), "{command}: {output:?}");
    }
    await_message(&fleet, "where -n acne", "with --any-node");
    await_message(&fleet, "where -n acne --any-node", "audit log");

    fleet.cluster.kill(2);
    for command in [as_tenant("get customer"), as_tenant("user list"), format!("get customer -n acme {ROOT}"), "ls / -n app".into()] {
        await_outage(&fleet, &command, 4);
    }
    fleet.retry(&format!("{save} --allow-stale -n acme --user nightly:secret"));
    fleet.cluster.kill(1);
    ["get customer", "user list", "members", "erase key --yes", &save]
        .iter()
        .for_each(|command| await_outage(&fleet, &as_tenant(command), 2));
    views.iter().for_each(|view| await_outage(&fleet, &as_tenant(view), 2));
    assert!(fleet.retry(&format!("where {ROOT}")).contains("acme"));
    await_message(&fleet, "namespace describe acme", "with --any-node");
    await_outage(&fleet, &format!("namespace describe acme --user root:{TENANT_PASSWORD} --endpoints {outside}"), 2);
    // Without the directory's quorum, no node can confirm that the name is a typo.
    await_message(&fleet, "where -n acne", "cannot tell whether the namespace `acne` exists");
    fleet.retry(&format!("namespace describe acme --any-node {ROOT}"));
    for token in ["", "token.1"] {
        let options = Options { token: token.into(), timeout: Duration::from_millis(200), ..options(&outside, "root", TENANT_PASSWORD) };
        assert!(Store::open(options).unwrap().get("customer").await.unwrap_err().is_transient());
    }
    assert!(has_received(&outside_tap, b"acme"));
    assert!(!has_received(&outside_tap, TENANT_PASSWORD.as_bytes()) && !has_received(&outside_tap, TOKEN_HEADER));
}

#[tokio::test]
async fn operators_work_without_the_region_of_the_primary_namespace() {
    let mut fleet = start_fleet("tenant-operators").await;
    fleet.run(&format!("namespace create bolt --members n1 {ROOT}"));
    fleet.command(&format!("namespace create bolt --members n1 --root-password other {ROOT}")).assert_fails_with(1, &["another password"]);
    assert_eq!(fleet.json(&format!("user passwd root:present {ROOT}"))["user"], "root");
    let has_ended = || fleet.command(&format!("user list -n bolt {ROOT}")).output().unwrap().status.code() == Some(3);
    fleet.cluster.wait_for("the former password to end", || has_ended().then_some(()));
    let as_root = |arguments: &str| format!("{arguments} --user root:present");
    assert_eq!(fleet.json(&as_root("operator convert")), json!({ "converted": [], "failed": {} }));
    let snapshot = format!("snapshot save {}", fleet.cluster.dir().file("snapshot"));
    let backup = |name: &str| format!("backup save {} --region paris", fleet.cluster.dir().file(name));
    let (whole_backup, partial_backup) = (backup("whole"), backup("partial"));
    check_released_exit_codes(&fleet);
    list_every_admin(&fleet);
    assert_eq!(fleet.json(&as_root(&whole_backup))["namespaces"].as_array().unwrap().len(), 4);
    renew_ended_tokens(fleet.cluster.client_address(1)).await;

    fleet.run(&as_root("namespace set bolt --quota 1MiB"));
    let put = as_root(&format!("put key {} -n bolt", "x".repeat(100_000)));
    fleet.cluster.wait_for("the quota", || (!fleet.command(&put).output().unwrap().status.success()).then_some(()));
    let names_alarm = || warnings_of(&fleet, "alarm list --user nightly:secret").contains("namespace bolt has exceeded its quota");
    fleet.cluster.wait_for("the alarm", || names_alarm().then_some(()));

    // A command that waited for the paused node would outlast the test's timeout.
    fleet.cluster.pause(0);
    for command in ["ls / -n app", "members -n app", "erase customer --yes -n acme"] {
        fleet.retry(&as_root(&format!("{command} --timeout 1h")));
    }
    fleet.cluster.kill(0);
    let status = fleet.command(&as_root("status")).output().unwrap();
    assert!(status.status.code() == Some(4) && text(&status.stdout).contains("frankfurt"), "{status:?}");
    let output = fleet.command(&format!("{partial_backup} --user nightly:secret")).output().unwrap();
    assert_fails_with(&output, 2, &["default was not saved"]);
    let manifest: Value = serde_json::from_slice(&std::fs::read(fleet.cluster.dir().join("partial/manifest.json")).unwrap()).unwrap();
    assert!(manifest["namespaces"].as_array().unwrap().len() == 3 && manifest["failed"]["default"].is_string(), "{manifest}");

    fleet.run(&as_root("where -n default"));
    assert!(warnings_of(&fleet, &as_root("operator list")).contains("may lack users"));
    fleet.run(&as_root("operator passwd nightly:next"));
    fleet.run(&as_root("operator set nightly --role viewer"));
    let listed = json!({ "name": "nightly", "role": "viewer", "certificate_only": false, "mirrored": false });
    assert_eq!(fleet.json("operator list --user nightly:next")[0], listed);
    fleet.command(&format!("{snapshot} -n app --user nightly:next")).assert_fails_with(1, &["permission denied"]);
    fleet.run(&as_root("operator remove nightly"));
    fleet.command(&as_root("operator remove nightly")).assert_fails_with(3, &["nightly"]);
}

/// Scripts depend on the exit codes of release 87b69355, even where those are inconsistent.
fn check_released_exit_codes(fleet: &Fleet) {
    let users = ["", " --user root:present", " --user root:wrong", " --user app:secret"];
    for (command, codes) in [
        ("get key -n absent", &[3, 1, 1, 1][..]),
        ("user list -n absent", &[1, 1, 1, 1]),
        ("erase key --yes -n absent", &[1, 3, 3]),
        ("snapshot save FILE", &[3, 0, 3, 1]),
        ("snapshot save FILE -n absent", &[1, 1, 1, 1]),
        ("snapshot save FILE -n acme --region absent", &[3, 1, 3, 3]),
        ("snapshot save FILE -n acme --region virginia", &[3, 1, 3, 3]),
        ("backup save FILE.d --region absent", &[1, 3, 3, 1]),
        ("where", &[1, 0, 3, 1]),
        ("where -n acme", &[1, 0, 3]),
        ("where -n absent --any-node", &[1, 3, 3, 1]),
    ] {
        for (user, code) in users.iter().zip(codes) {
            let output = fleet.command(&(command.replace("FILE", &fleet.cluster.dir().file("codes")) + user)).output().unwrap();
            assert_eq!(output.status.code(), Some(*code), "{command}{user}: {output:?}");
        }
    }
}

/// The directory lacks these users, and n1 is not a member of their namespace.
fn list_every_admin(fleet: &Fleet) {
    let as_root = |arguments: &str| fleet.json(&format!("{arguments} --user root:present --endpoints {}", fleet.cluster.client_address(1)));
    for name in ["nightly", &"x".repeat(65)] {
        as_root(&format!("user add {name}:other"));
        as_root(&format!("user grant-role {name} root"));
        let list = as_root("operator list");
        assert!(list.as_array().unwrap().iter().any(|operator| operator["name"] == name && operator["role"] == "admin"), "{list}");
        as_root(&format!("user remove {name}"));
    }
}

/// The console and every wait make these calls with one client.
async fn renew_ended_tokens(endpoint: &str) {
    let [root, nightly] =
        [("root", "present"), ("nightly", "secret")].map(|(user, password)| Admin::open(options(endpoint, user, password)).unwrap());
    for _ in 0..2 {
        nightly.measure(Duration::from_secs(1), None).await.unwrap();
        nightly.list().await.unwrap();
        assert!(nightly.status().await.unwrap().nodes.iter().any(|node| node.is_reachable()));
        for password in ["other", "secret"] {
            root.update_operator("nightly", None, Some(Credential::Password(password))).await.unwrap();
        }
    }
}

#[tokio::test]
async fn password_change_is_pending_while_the_directory_has_no_quorum() {
    let mut fleet = Fleet::start("operator-pending", 3, [0, 1, 2]);
    fleet.retry("namespace set default --members n0 --allow tolerance:default");
    enable_auth(&fleet).await;
    (1..3).for_each(|i| fleet.cluster.kill(i));
    let output = fleet.assert_success(&mut fleet.command(&format!("user passwd root:next {ROOT} -o json")));
    assert!(text(&output.stderr).contains("pending") && text(&output.stdout).contains("\"pending\": true"), "{output:?}");
    let erase = || fleet.command("erase key --yes -n default --user root:next --timeout 2s").output().unwrap();
    fleet.cluster.wait_for("the reason", || text(&erase().stderr).contains("which an erasure needs").then_some(()));
}
