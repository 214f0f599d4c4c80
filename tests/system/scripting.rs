//! Commands in scripts and periodic jobs: pipes, mistakes, and runs that overlap or are killed.

use concur_testkit::{Cluster, CommandExt, Signal, StartMode, text};
use std::fs;
use std::io::Read;
use std::os::unix::fs::symlink;
use std::process::Command;

fn single_node() -> Cluster {
    let cluster = crate::cluster("scripting", 1).with_start_mode(StartMode::NodeList).start_all();
    cluster.cli().run("put key value");
    cluster
}

#[test]
fn commands_are_filters() {
    let cluster = single_node();
    let cli = cluster.cli();
    assert_eq!(["key", "k --prefix", "x --prefix"].map(|keys| cli.run(&format!("get {keys} --value-only"))), ["value", "value\n", ""]);
    for (limit, is_cut) in [(1, true), (2, false)] {
        cli.run("put other value");
        let output = cluster.assert_success(&mut cli.command(&format!("get --all-keys --limit {limit}")));
        assert_eq!(text(&output.stderr).contains("there are more keys"), is_cut, "{limit}");
    }

    for line in ["watch key --revision 1", "watch key --revision 1 -n default", "elect boss --observe"] {
        let (mut reader, writer) = std::io::pipe().unwrap();
        let mut child = cli.command(line).stdout(writer).spawn().unwrap();
        reader.read_exact(&mut [0]).unwrap();
        drop(reader);
        cluster.wait_for(line, || child.try_wait().unwrap());
        assert!(child.wait().unwrap().success(), "{line}");
    }

    symlink("/proc/self/fd/1", cluster.dir().join("stdout")).unwrap();
    let piped = cluster.assert_success(&mut cli.command("snapshot save stdout"));
    fs::write(cluster.dir().join("copy"), piped.stdout).unwrap();
    cli.run("snapshot status copy");
}

#[test]
fn flag_is_never_stored_as_a_value() {
    let cluster = single_node();
    let cli = cluster.cli();
    let input_path = cluster.dir().join("input");
    for (arguments, input, stored, expires) in [
        ("key --ttl=600", "piped", "piped", true),
        ("key given --ttl=600", "", "given", true),
        ("key -- --ttl=600", "", "--ttl=600", false),
        ("key -- -", "piped", "-", false),
        ("key -1", "", "-1", false),
    ] {
        fs::write(&input_path, input).unwrap();
        let output = cluster.assert_success(cli.command(&format!("put {arguments}")).stdin(fs::File::open(&input_path).unwrap()));

        assert_eq!(text(&output.stdout).starts_with("expires in"), expires, "{arguments}");
        assert_eq!(cli.run("get key --value-only"), stored, "{arguments}");
    }
}

#[test]
fn transactions_and_leases_use_the_namespace_of_the_environment() {
    let cluster = single_node();
    let cli = cluster.cli();
    cli.retry("namespace create orders --replicas 1");
    cli.retry("put ready yes -n orders");

    cli.command("txn --then").arg("put key other").env("CONCUR_NAMESPACE", "orders").assert_success();
    assert_eq!(cli.run("get key --value-only -n orders"), "other");
    assert_eq!(cli.run("get key --value-only"), "value");

    cli.command("lease grant 600 --id abc").env("CONCUR_NAMESPACE", "orders").assert_success();
    assert!(cli.run("lease list -n orders").contains("abc"));
    assert!(!cli.run("lease list").contains("abc"));
}

#[test]
fn interrupted_backups_leave_no_files() {
    let cluster = single_node();
    let (cli, spool) = (cluster.cli(), cluster.dir().join("spool"));
    assert_eq!(cli.json("backup save spool --keep 1")["namespaces"][0]["name"], "default");
    let entry_count = || spool.read_dir().unwrap().count();

    // The stream blocks, because it exceeds the pipe's buffer.
    cli.run(&format!("put large {}", "x".repeat(100_000)));
    for (signal, leftover_count) in [(Signal::TERM, 0), (Signal::KILL, 1)] {
        let (mut reader, writer) = std::io::pipe().unwrap();
        let mut child = cli.command("backup save -").env("TMPDIR", &spool).stdout(writer).spawn().unwrap();
        reader.read_exact(&mut [0]).unwrap();
        cli.run("backup save spool --keep 1");
        assert_eq!(entry_count(), 2, "a live run keeps its files");

        Command::new("sh").args(["-c", &format!("kill -{} {}", signal.as_raw(), child.id())]).assert_success();
        assert!(!child.wait().unwrap().success());
        assert_eq!(entry_count(), 1 + leftover_count);
    }
    cli.run("backup save spool --keep 1");
    assert_eq!(entry_count(), 1);
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_backup_without_an_unlisted_namespace_is_incomplete() {
    let mut cluster = crate::cluster("unlisted", 3).with_config("[[namespace]]\nname = \"orders\"\nmembers = [\"n2\"]\n").start_all();
    cluster.cli_at(&[2]).retry("put key value -n orders");
    cluster.cli_at(&[0]).retry("status");
    cluster.kill(2);

    let cli = cluster.cli_at(&[0]);
    // The second change founds the directory.
    for (change, out) in [("put key value", "before"), ("region add paris", "after")] {
        cli.retry(change);
        cli.command(&format!("backup save {out} --timeout 3s")).assert_fails_with(2, &["orders was not saved"]);
    }
}
