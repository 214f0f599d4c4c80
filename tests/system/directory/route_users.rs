//! A route that is added to a protected keyspace gets its users, in whichever way it is added.

use super::names;
use crate::{SHORT_TIMEOUTS, cluster};
use concur_client::admin::Admin;
use concur_client::directory::{DirectoryRequest, KeyspaceChange, NewRoute, Placement, Survival};
use concur_client::{Login, Options};
use concur_testkit::{CommandExt, ROOT_PASSWORD, StartMode, text};

#[tokio::test]
async fn added_routes_get_the_users_or_a_finding() {
    let cluster = cluster("route-users", 1).with_start_mode(StartMode::NodeList).with_root_password();
    let cluster = cluster.with_args(&SHORT_TIMEOUTS).with_args(&["--bcrypt-cost", "4"]).start_all();
    let cli = cluster.cli();
    cli.retry("keyspace create k");
    cli.run("keyspace add-route k a/ --shards 1 --replicas 1");
    for line in ["user add ada:pw", "role add app", "user grant-role ada app", "role grant-permission app read --all-keys"] {
        cli.run(&format!("{line} --keyspace k"));
    }
    let read_all = || cli.command("get a/ --from-key --keyspace k --user ada:pw");

    let routes = ["b/", "c/"].map(|prefix| format!("[[keyspace.route]]\nprefix = \"{prefix}\"\nshards = 1\nreplicas = 1\n"));
    std::fs::write(cluster.dir().file("desired.toml"), [cli.run("config export"), routes.concat()].join("\n")).unwrap();
    cli.run("apply desired.toml --yes");
    read_all().assert_success();

    // The API copies no users.
    let login = Some(Login::new("root", ROOT_PASSWORD));
    let admin = Admin::open(Options { login, timeout: concur_testkit::TIMEOUT, ..Options::new(cluster.client_addresses()) }).unwrap();
    for prefix in ["d/", "e/"] {
        let mut route = NewRoute::new(prefix, 1);
        route.placement = Placement::Planned { replicas: 1, survive: Survival::Node };
        admin.send(DirectoryRequest::change_keyspace("k", KeyspaceChange::AddRoute(route))).await.unwrap();
    }
    let finding_count = || {
        let output = cli.command("status").output().unwrap();
        text(&[output.stdout, output.stderr].concat()).matches("lacks the users of the other routes").count()
    };
    cluster.wait_for("both findings", || (finding_count() == 2).then_some(()));

    for prefix in ["d/", "e/"] {
        cli.run(&format!("keyspace add-route k {prefix} --shards 1 --replicas 1"));
    }
    read_all().assert_success();
    assert_eq!(names(&cli.json("user list --keyspace k")["users"]), ["ada", "root"]);
    cluster.wait_for("the findings to end", || (finding_count() == 0).then_some(()));
}
