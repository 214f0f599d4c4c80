//! `concur user`, `concur role` and `concur auth`, in the primary namespace and in another one.

use crate::cluster;
use concur_testkit::{CommandExt, StartMode, assert_fails_with};
use serde_json::Value;

#[tokio::test]
async fn users_and_roles_are_managed_per_namespace() {
    let cluster =
        cluster("auth-commands", 1).with_config("[[namespace]]\nname = \"orders\"\n").with_args(&["--bcrypt-cost", "4"]).start_all();
    cluster.put(0, "ready", "").await;
    let cli = cluster.cli();
    let assert_refused = |line: &str, code, message: &str| assert_fails_with(&cli.command(line).output().unwrap(), code, &[message]);

    assert_refused("user add root", 3, "the password is missing");
    for line in ["user add root:operator", "user grant-role root root", "put k open -n orders", "auth enable"] {
        cli.run(line);
    }
    assert_eq!(cli.run("auth status -n orders"), "authentication is disabled\n");
    assert_refused("get k -n orders", 3, "the cluster is protected");
    assert_refused("user add root:intruder -n orders", 3, "user name is empty");
    for line in ["user add root:tenant", "user grant-role root root", "auth enable"] {
        cli.run(&format!("{line} -n orders --user root:operator"));
    }

    let as_tenant = |line: &str| cli.run(&format!("{line} -n orders --user root:tenant"));
    for line in ["role add app", "role grant-permission app readwrite /app/ --prefix", "user add alice:old", "user grant-role alice app"] {
        as_tenant(line);
    }
    as_tenant("user passwd alice:new");
    assert_eq!(as_tenant("user list") + &as_tenant("user get alice") + &as_tenant("role list"), "alice\nroot\napp\napp\n");
    assert_eq!(as_tenant("role get app"), "readwrite from /app/ to /app0 (exclusive)\n");
    assert_eq!(cli.run("user list --user root:operator"), "root\n");
    cli.run("put /app/k v -n orders --user alice:new");
    assert_refused("get k -n orders --user alice:new", 1, "permission denied");
    assert_refused("lock k -n orders --user alice:new -- true", 1, "needs the key `k` and the prefix `k/`");
    assert_refused("get k -n orders --user root:operator", 3, "authentication failed");
    for format in ["concur", "etcd"] {
        let file = cluster.dir().file(format);
        cli.command(&format!("snapshot save --format {format} --namespace orders --user root:tenant")).arg(file).assert_success();
    }

    cli.retry("namespace set orders --open true --allow open:orders --user root:operator");
    for line in
        ["role revoke-permission app /app/ --prefix", "user revoke-role alice app", "role remove app", "user remove alice", "auth disable"]
    {
        as_tenant(line);
    }
    assert!(cli.run("get k -n orders").contains("open"));
}

#[test]
fn identical_additions_can_be_repeated_and_different_ones_are_refused() {
    let cluster = cluster("exist-ok", 1).with_start_mode(StartMode::NodeList).with_args(&["--bcrypt-cost", "4"]).start_all();
    let cli = cluster.cli();
    cli.retry("keyspace create players");
    let keyspace: Value = serde_json::from_str(&cli.retry("keyspace add-route players eu/ --shards 2 --replicas 1 -o json")).unwrap();
    cli.retry("keyspace add-route players us/ --shards 1 --replicas 1");
    let has_changed = |line: &str| {
        let output: Value = serde_json::from_str(&cli.run(&format!("{line} --exist-ok -o json"))).unwrap();
        output["changed"].as_bool().unwrap()
    };
    let assert_refused = |line: &str, reason: &str| cli.command(&format!("{line} --exist-ok")).assert_fails_with(1, &[reason]);

    // An open cluster verifies no login, but the password is still compared.
    assert!(has_changed("user add root:secret"));
    assert!(!has_changed("user add root:secret"));
    assert_refused("user add root:other", "with another password");
    cli.run("user grant-role root root");
    cli.run("auth enable");

    for target in ["--user root:secret", "--keyspace players --user root:secret"] {
        let additions = [
            "user add alice:secret",
            "user add server --no-password",
            "role add app",
            "user grant-role alice app",
            "role grant-permission app read eu/ --prefix",
        ];
        for is_first_run in [true, false] {
            for line in additions {
                assert_eq!(has_changed(&format!("{line} {target}")), is_first_run, "{line} {target}");
            }
        }

        assert_refused(&format!("user add alice:other {target}"), "already exists, with another password");
        assert_refused(&format!("user add alice --no-password {target}"), "already exists, with a password");
        assert_refused(&format!("user add server:secret {target}"), "already exists, without a password");
        assert_refused(&format!("role grant-permission app readwrite eu/ --prefix {target}"), "another kind of access");
        cli.command(&format!("role add app {target}")).assert_fails_with(1, &["already exists"]);
    }

    let add_operator = "operator add nightly:secret --role backup --user root:secret";
    assert!(has_changed(add_operator));
    assert!(!has_changed(add_operator));
    assert_refused("operator add nightly:secret --role admin --user root:secret", "already exists, with the role backup");
    assert_refused("operator add nightly:other --role backup --user root:secret", "already exists, with another password");

    // Another --user would not help an operator whose role may not erase.
    let erasure = cli.command("erase key --yes --user root:secret --cluster-user nightly:secret").output().unwrap();
    assert!(!erasure.status.success() && !concur_testkit::text(&erasure.stderr).contains("another --user"), "{erasure:?}");

    // An interrupted addition is completed, but never replaces a shard's password.
    let shard = keyspace["routes"][0]["shards"][0].as_str().unwrap();
    cli.retry(&format!("user add bob:secret -n {shard} --user root:secret"));
    assert_refused("user add bob:other --keyspace players --user root:secret", "with another password");
    assert!(has_changed("user add bob:secret --keyspace players --user root:secret"));
    cli.run("auth status --keyspace players --user root:secret");
}
