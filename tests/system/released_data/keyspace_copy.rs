//! A released cluster with an unfinished copy of a keyspace, whose source has changed since. `tests/released/record_data.py` lists its keys.

use super::{cluster_on_free_ports, release_subdirs, start_members, unpack_into};
use concur_testkit::{CommandExt, StartMode};

const CURRENT_KEYS: &str = "KEY  VALUE\np/1  changed\np/3  copied\np/4  copied\np/5  copied\np/6  copied\np/7  added\n";

#[test]
#[ignore = "run by `cargo xtask ci released`"]
fn released_copy_of_a_keyspace_can_be_cancelled() {
    for data in release_subdirs("keyspace-copy", 1) {
        let cluster = cluster_on_free_ports().with_start_mode(StartMode::NodeList);
        unpack_into(&cluster, &data.join("nodes.txz"));
        let cluster = start_members(cluster);
        let cli = cluster.cli();

        assert_eq!(cli.retry("get p/ --prefix --keyspace players"), CURRENT_KEYS);
        assert_eq!(cli.retry("get p/1 --value-only --keyspace players2").trim(), "copied");
        cli.command("put p/8 early --keyspace players2").assert_fails_with(3, &["read-only"]);

        cli.retry("keyspace copy players players2 --cancel");

        cli.run("put p/8 late --keyspace players");
        cli.command("put p/1 late --keyspace players2").assert_fails_with(3, &["read-only"]);
        cli.run("keyspace remove players2 --yes");
    }
}
