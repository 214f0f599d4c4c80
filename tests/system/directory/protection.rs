//! The directory of a cluster whose primary namespace has auth enabled.

use super::Fleet;
use concur_base::Wire;
use concur_proto::concur::v1::AdministerRequest;
use concur_proto::concur::v1::directory_client::DirectoryClient;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::auth_client::AuthClient;
use concur_testkit::{CommandExt, grpc};
use tonic::Code;

pub(super) const ROOT: &str = "--user root:secret";

pub(super) async fn enable_auth(fleet: &Fleet) {
    let mut auth = AuthClient::new(grpc::channel(fleet.cluster.client_address(0)));
    for name in ["root", "app"] {
        auth.user_add(pb::AuthUserAddRequest { name: name.into(), password: "secret".into(), ..Default::default() }).await.unwrap();
    }
    auth.role_add(pb::AuthRoleAddRequest { name: "root".into() }).await.unwrap();
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() }).await.unwrap();
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
}

#[tokio::test]
async fn directory_needs_root_and_new_namespaces_are_protected() {
    let mut fleet = Fleet::start("directory-auth", 4, [0, 1, 2]);
    fleet.add_node(3);
    fleet.run("node list --settled");
    enable_auth(&fleet).await;
    let at_empty_node = format!("--endpoints {}", fleet.cluster.client_address(3));
    let requests =
        ["namespace list", "namespace create open", "namespace create open --dry-run", "node drain n1", "region add fra --jurisdiction eu"];
    for request in requests {
        fleet.command(request).assert_fails_with(1, &["user name is empty"]);
        fleet.command(&format!("{request} --user app:secret {at_empty_node}")).assert_fails_with(1, &["permission denied"]);
    }
    // 0 encodes a listing.
    let list = AdministerRequest { request: 0u8.to_bytes(), dry_run: false };
    let status = DirectoryClient::new(grpc::channel(fleet.cluster.client_address(3))).administer(list).await.unwrap_err();
    assert!(status.code() == Code::InvalidArgument && status.message().contains("user name is empty"), "{status:?}");

    fleet.run(&format!("namespace create orders --members n1,n2,n3 {ROOT} {at_empty_node}"));
    for i in 1..4 {
        let put = format!("put key value --namespace orders --endpoints {}", fleet.cluster.client_address(i));
        let output = fleet.command(&put).output().unwrap();
        assert!(!output.status.success() && concur_testkit::text(&output.stderr).contains("user name is empty"), "{output:?}");
    }
    fleet.command("get key --namespace @directory").assert_fails_with(3, &["there is no namespace"]);
    assert!(fleet.retry(&format!("status {ROOT}")).contains("orders"));
    fleet.run(&format!("user add owner:own -n orders {ROOT}"));
    fleet.run(&format!("user grant-role owner root -n orders {ROOT}"));
    for command in ["strategy switch zab", "members"] {
        fleet.retry(&format!("{command} -n orders --user owner:own"));
    }
    fleet.command("members -n orders --user owner:wrong").assert_fails_with(3, &["invalid user ID or password"]);
    fleet.command("member remove n1 -n orders --user owner:own").assert_fails_with(3, &["invalid user ID or password"]);
    fleet.run(&format!("namespace set orders --members n0,n1,n2 {ROOT}"));
    fleet.run(&format!("namespace remove orders --yes {ROOT}"));

    // A namespace that cannot respond may be protected.
    fleet.run(&format!("namespace create remote --members n3 {ROOT}"));
    fleet.run(&format!("strategy switch zab -n remote {ROOT}"));
    fleet.cluster.kill(3);
    fleet.command(&format!("auth disable {ROOT}")).assert_fails_with(1, &["no quorum has responded for `remote`"]);
    fleet.run(&format!("namespace remove remote --yes --force --wait false {ROOT}"));
    fleet.run(&format!("auth disable {ROOT}"));

    fleet.run("auth enable");
    (0..2).for_each(|i| fleet.cluster.kill(i));
    // An operator's login needs no quorum, but that of any other user does.
    fleet.retry(&format!("node list {ROOT}"));
    for command in ["status", "get key"] {
        let attempt = || fleet.command(&format!("{command} --timeout 1s --user app:secret")).output().unwrap();
        let output =
            fleet.cluster.wait_for("a login without a quorum", || Some(attempt()).filter(|output| output.status.code() == Some(4)));
        assert!(concur_testkit::text(&output.stderr).contains("the primary namespace has no quorum"), "{output:?}");
    }
}
