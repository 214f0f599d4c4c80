//! A member on each supported file system, whose disk another program fills.

use crate::{cluster, concur};
use concur_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use concur_testkit::grpc::kv_client;
use concur_testkit::{Cluster, CommandExt, http, wait_until};
use std::path::PathBuf;
use std::process::Command;

/// A file system in a loop image, which is unmounted on drop.
struct LoopMount(PathBuf);

impl LoopMount {
    fn new(path: PathBuf, file_system: &str) -> Self {
        let image = path.with_extension("image");
        std::fs::File::create(&image).unwrap().set_len(600 << 20).unwrap();
        Command::new(format!("mkfs.{file_system}")).arg("-q").arg(&image).assert_success();
        std::fs::create_dir(&path).unwrap();
        Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&path).assert_success();
        Self(path)
    }

    fn run(&self, script: &str) {
        Command::new("sh").args(["-c", script]).current_dir(&self.0).assert_success();
    }

    fn fill(&self) {
        self.run("for size in 64M 1M 64K 4K; do while fallocate -l $size $(mktemp filler.XXXXXX); do :; done; done");
    }
}

impl Drop for LoopMount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

async fn assert_serves_on_full_disk(cluster: &Cluster, disk: &LoopMount, key: &str) {
    let mut kv = kv_client(cluster.client_address(0));
    let put = PutRequest { key: "large".into(), value: vec![b'v'; 64 << 10].into(), ..PutRequest::default() };
    wait_until!(cluster, {
        disk.fill();
        let is_rejected = kv.put(put.clone()).await.is_err_and(|status| status.message().contains("space"));
        // The member has released its reserve, and btrfs may free more space later.
        disk.fill();
        is_rejected && http::get(cluster.client_address(0), "/health").contains("disk is full")
    });
    assert!(cluster.get(0, key).await.is_some());
    cluster.retry(async || kv.delete_range(DeleteRangeRequest { key: key.to_owned().into(), ..DeleteRangeRequest::default() }).await).await;
    let save = ["snapshot", "save", &cluster.dir().file("snapshot"), "--endpoints", cluster.client_address(0)];
    concur().args(save).assert_success();
}

#[tokio::test]
#[ignore = "needs root to mount file systems; `cargo xtask full power` runs it"]
async fn member_serves_and_restarts_on_a_full_disk() {
    for (file_system, is_copied) in [("btrfs", false), ("btrfs", true), ("xfs", false), ("ext4", false)] {
        println!("{file_system}, copied files: {is_copied}");
        let mut cluster = cluster(file_system, 1).with_args(&["--log-segment-bytes", "8MiB"]);
        let disk = LoopMount::new(cluster.data_dir(0), file_system);
        cluster.start(0);
        let deleted_keys = ["a", "b", "c"];
        for key in deleted_keys.into_iter().chain(["kept"]) {
            cluster.put(0, key, "1").await;
        }
        let files = || std::fs::read_dir(disk.0.join("log")).unwrap().map(|entry| entry.unwrap().path());
        wait_until!(cluster, files().filter(|path| path.extension().unwrap() == "wal").count() >= 3);
        if is_copied {
            cluster.kill(0);
            disk.run("for file in log/*.wal state.redb; do cat $file > copy && mv copy $file; done; sync -f .");
            cluster.start(0);
        }
        for key in deleted_keys {
            assert!(cluster.get(0, "kept").await.is_some());
            assert_serves_on_full_disk(&cluster, &disk, key).await;
            cluster.kill(0);
            disk.fill();
            cluster.start(0);
        }
        for key in deleted_keys {
            assert_eq!(cluster.get(0, key).await, None);
        }
        disk.run("rm filler.*; sync -f .");
        cluster.put(0, "later", "2").await;
        wait_until!(cluster, http::get(cluster.client_address(0), "/health").contains("\"true\""));
    }
}
