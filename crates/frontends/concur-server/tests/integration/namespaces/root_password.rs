//! A new password for `root` in an offline recovery.

use super::*;
use concur::offline::{RecoveryOptions, RootPassword};

#[tokio::test]
async fn recovery_names_each_store_that_does_not_get_the_new_password() {
    let cluster = TestCluster::start(1, vec![Namespace::new("public")], "").await;
    retry(async || cluster.put(0, anonymous("public"), "k", "").await).await;
    cluster.protect(0, anonymous("")).await;
    cluster.cluster.stop().await.unwrap();

    let mut options = RecoveryOptions::default();
    (options.ignore_quorum, options.root_password) = (true, Some(RootPassword::new("new")));
    let warnings = cluster.system.member("n1").recover(&options).unwrap().warnings.join("\n");
    assert!(warnings.contains("`root` of default keeps") && warnings.contains("public has authentication off"), "{warnings}");
}
