//! System tests: the `concur` binary as real processes, on real disks and sockets.
//!
//! `concur-testkit` starts the processes. Most tests spend their time waiting, so `.cargo/config.toml` runs more of them in parallel than a
//! small machine has cores. Ignored tests need root or fixed ports; each names the `cargo xtask` command that runs it.

mod access_control;
#[cfg(target_os = "linux")]
mod accidents;
mod advice;
mod auth_commands;
mod bench;
mod bench_regions;
mod bundles;
mod client_commands;
mod client_profiles;
mod console;
mod crashes;
mod cut_off_endpoint;
mod debian_scripts;
#[cfg(target_os = "linux")]
mod demo;
mod directory;
#[cfg(target_os = "linux")]
mod disk_full;
mod distance;
mod divergence;
#[cfg(target_os = "linux")]
mod dsync;
mod etcd_operations;
mod etcd_snapshots;
mod etcd_startup;
mod everywhere;
#[cfg(target_os = "linux")]
mod file_systems;
#[cfg(target_os = "linux")]
mod findings;
mod founding;
mod gallery;
#[cfg(target_os = "linux")]
mod group_threads;
mod identity;
mod insight;
mod json_output;
mod kinds;
mod lab;
mod large_requests;
#[cfg(target_os = "linux")]
mod locks;
mod membership;
#[cfg(target_os = "linux")]
mod memory_limits;
mod monitoring;
mod namespaces;
#[cfg(target_os = "linux")]
mod overload;
mod partitions;
mod peer_connections;
mod peer_transports;
mod quorums;
mod recipes;
mod recovery;
mod registers;
mod registry;
mod released_data;
mod restarts;
#[cfg(target_os = "linux")]
mod rollout;
mod routine_events;
#[cfg(target_os = "linux")]
mod scripting;
mod scrub_cost;
#[cfg(target_os = "linux")]
mod serve_threads;
mod single_node;
mod sleep;
mod stored_values;
mod tls;
mod two_regions;
mod volume;
#[cfg(target_os = "linux")]
mod wall_clock;
mod watches;
mod web_pages;
mod zoo_cfg;
mod zookeeper_client;
mod zookeeper_import;

use concur_testkit::{Cluster, Server, TempDir, clean_command, client_command};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// Flags that make members detect a failure quickly.
const SHORT_TIMEOUTS: [&str; 4] = ["--heartbeat-interval", "100", "--election-timeout", "500"];

/// The program under test. The long checks set `CONCUR_TEST_BINARY` to the shipped build.
fn binary() -> &'static str {
    static CHOSEN: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("CONCUR_TEST_BINARY").ok());
    CHOSEN.as_deref().unwrap_or(env!("CARGO_BIN_EXE_concur-under-test"))
}

fn concur() -> Command {
    client_command(binary())
}

/// Returns the binary invoked as `etcd`, which makes it accept etcd's flags.
fn etcd() -> Command {
    clean_command(binary(), "etcd")
}

/// A cluster of Concur members, not yet started.
fn cluster(label: &str, size: usize) -> Cluster {
    Cluster::new(Server::Concur(binary().into()), TempDir::new(label), size)
}

/// Like [`cluster`], with the binary invoked as `etcd`.
fn etcd_cluster(label: &str, size: usize) -> Cluster {
    Cluster::new(etcd_server(), TempDir::new(label), size)
}

fn etcd_server() -> Server {
    Server::Etcd(binary().into())
}

/// Configuration for tests that inject faults under load. The log is truncated often, so members also catch up from snapshots.
fn fault_config(strategy: &str) -> String {
    format!(
        "[system]\ndecision_making = \"{strategy}\"\n[timeouts]\nheartbeat = \"60 ms\"\nelection = \"500 ms\"\n\
         [limits]\nvalue_cache_bytes = \"1 KiB\"\ncheckpoint_bytes = \"128 KiB\"\nretained_bytes_max = \"64 KiB\"\n"
    )
}

/// Whether a file, or any file below a directory, contains a text.
fn files_contain(path: &Path, text: &str) -> bool {
    Command::new("grep").args(["-rqsF", text]).arg(path).env("LC_ALL", "C").status().unwrap().success()
}

/// Resolves a path relative to the repository root.
fn repository_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

/// Defines a module with one test for each registered strategy. Each test awaits `$check(strategy_name)` on a `LocalSet`.
/// With `sample`, only that strategy runs by default.
macro_rules! test_each_strategy {
    ($name:ident, $check:ident, sample = $sample:literal) => {
        mod $name {
            use super::$check;

            #[tokio::test]
            async fn sample() {
                tokio::task::LocalSet::new().run_until($check($sample)).await;
            }

            $crate::test_each_strategy!(#[ignore = "cargo xtask full matrix"] matrix, $check);
        }
    };
    ($(#[$attribute:meta])? $name:ident, $check:ident) => {
        $crate::test_each_strategy!(@define $(#[$attribute])? $name, $check, $);
    };
    (@define $(#[$attribute:meta])? $name:ident, $check:ident, $d:tt) => {
        mod $name {
            macro_rules! tests {
                ($d($d folder:ident::$d protocol:ident),+) => {$d(
                    #[tokio::test]
                    $(#[$attribute])?
                    async fn $d folder() {
                        let strategy = <concur_decision::$d folder::$d protocol as concur_base::Protocol>::TRAITS.name;
                        tokio::task::LocalSet::new().run_until(super::$check(strategy)).await;
                    }
                )+};
            }
            concur_decision::each_protocol!(tests);
        }
    };
}
use test_each_strategy;
