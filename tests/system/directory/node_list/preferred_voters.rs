//! `namespace set default --voters`, and conditional requests.

use super::{node_list, start_until_ready, start_workload, wait_for_count};
use concur_client::Options;
use concur_client::directory::{AdminError, Directory, DirectoryError, DirectoryRequest};
use concur_testkit::{CommandExt, TIMEOUT};
use serde_json::json;

#[test]
fn votes_move_to_the_preferred_nodes_under_writes_and_a_stale_request_fails() {
    let mut cluster = node_list("list-voters", 4);
    start_until_ready(&mut cluster, 0..4);
    wait_for_count(&cluster, "member list", "observer", 1);
    let cli = cluster.cli_at(&[0]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let options = Options { timeout: TIMEOUT, ..Options::new([cluster.client_address(0)]) };
    let send = |request| runtime.block_on(async { Directory::open(options.clone()).unwrap().send(request).await });
    cli.retry_until("namespace set default --voters n0,n1,n2", |output| output.status.success());
    let stale_view = send(DirectoryRequest::list()).unwrap();

    let workload = start_workload(&cluster, "default", None);
    cli.run("namespace set default --voters n3,zone-1,zone-2");
    workload.finish();
    let namespace = cli.json("namespace describe default");
    assert_eq!(namespace["voters"], json!(["n1", "n2", "n3"]));
    assert_eq!(namespace["preferred_voters"], json!(["n3", "zone-1", "zone-2"]));
    cli.command("namespace set default --voters zone-1,zone-1").assert_fails_with(3, &["too few nodes"]);

    let reset = DirectoryRequest::set_voters("default", Vec::new());
    assert_eq!(send(reset.clone().if_unchanged(&stale_view)), Err(AdminError::Rejected(DirectoryError::Conflict)));
    let view = send(DirectoryRequest::list()).unwrap();
    let view = send(reset.if_unchanged(&view)).unwrap();
    assert!(view.namespace("default").unwrap().preferred_voters.is_empty());
}
