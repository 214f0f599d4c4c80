//! With `-o json`, a command writes one JSON value to standard output, and nothing else.

use crate::{SHORT_TIMEOUTS, cluster};
use concur_testkit::CommandExt;
use serde_json::{Value, json};

const COMMANDS: &str = "put k v; get k; watch k --revision 1 --count 1; del k; history k; get k --at 3; revert k --to 3 --dry-run
    compact; defrag; alarm list; alarm disarm
    lease grant 600 --id a; lease list; lease timetolive a; lease keep-alive a --once; lease revoke a; lock list
    usage; requests --top call --for 10ms
    user add u:p; role add r; user grant-role u r; role grant-permission r read k; user get u; role get r; user list; role list
    user rm u; role rm r; auth status; status; member list; strategy list; strategy switch multipaxos; quorums show; quorums list
    audit list; backup list; config list; explain; region add paris; region list; node list
    namespace create zookeeper --kind tree --replicas 1; namespace list; namespace describe zookeeper
    tree create /a; tree set /a b; tree get /a; tree stat /a; tree list; tree remove /a; erase k --dry-run; where
    snapshot save --out one.snapshot; snapshot status one.snapshot; snapshot restore one.snapshot
    backup save --out backup; audit export --out audit.jsonl; audit verify audit.jsonl; audit report --out page.html";

#[tokio::test]
async fn commands_print_only_json() {
    let cluster = cluster("json", 1).with_args(&SHORT_TIMEOUTS).with_args(&["--bcrypt-cost", "4"]).start_all();
    cluster.put(0, "ready", "").await;
    let cli = |line: &str| cluster.cli().command(line);
    for line in COMMANDS.split([';', '\n']) {
        let stdout = cli(line).args(["-o", "json"]).assert_success();
        assert!(matches!(serde_json::from_str(&stdout), Ok(Value::Object(_) | Value::Array(_))), "{line}: {stdout}");
    }
    let column =
        |line: &str, field: &str| Value::from_iter(cli(line).json_output().as_array().unwrap().iter().map(|row| row[field].clone()));
    assert_eq!(column("quorums list", "namespace"), json!(["default", "zookeeper"]));
    assert_eq!(column("backup list -n default", "event"), json!(["backup_saved", "backup_saved"]));
    assert_eq!(column("audit list -n zookeeper --limit 1", "event"), json!(["backup_saved"]));
    cli("audit export --out audit.jsonl").assert_fails_with(1, &["audit.jsonl", "exists"]);
    assert_eq!(cli("audit report").env("CONCUR_OUTPUT", "json").assert_success(), "wrote audit.html\n", "as released");
    for line in ["config list", "config list -o json", "tree create --help"] {
        let stdout = cli(line).envs(["CONCUR_USER", "CONCUR_DIGEST", "CONCUR_ACL"].map(|name| (name, "ada:hunter2"))).assert_success();
        assert!(stdout.contains("CONCUR_USER") && !stdout.contains("hunter2"), "{line}: {stdout}");
    }

    cli("bench --operations 50 --keys 2 --clients 1 --warm-up 1ms --endpoints").arg(cluster.client_address(0)).json_output();
    assert_eq!(cli("del bench/ --prefix").json_output()["deleted"], 2);
}
