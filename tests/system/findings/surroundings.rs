//! A node among its surroundings: its log's reader, hangups, the open file limit and file permissions.

use crate::{cluster, etcd_cluster};
use concur_testkit::{Cluster, CommandExt, Process, Signal, StartMode, http};
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

fn single_nodes(label: &str) -> [(&'static str, Cluster); 3] {
    [("concur", cluster(label, 1)), ("concur", cluster(label, 1).with_start_mode(StartMode::ZooCfg)), ("etcd", etcd_cluster(label, 1))]
}

/// The node's command, with a full pipe as its output.
fn with_blocked_log(cluster: &Cluster, program: &str) -> Command {
    let pipe = cluster.dir().file("pipe");
    let setup = format!("mkfifo {pipe}; exec 2<> {pipe} >&2; dd if=/dev/zero of={pipe} oflag=nonblock 2> /dev/null");
    cluster.command(0).with_wrapper(&["bash", "-c", &format!(r#"{setup}; exec -a {program} "$0" "$@""#)])
}

fn metrics(cluster: &Cluster) -> String {
    http::get(cluster.client_address(0), "/metrics")
}

fn has_dropped_lines(cluster: &Cluster) -> bool {
    metrics(cluster).lines().filter_map(|line| line.strip_prefix("concur_log_lines_dropped_total ")).any(|count| count != "0")
}

#[test]
fn hangup_is_logged_and_ends_no_node() {
    for (_, mut cluster) in single_nodes("hangup") {
        cluster.start(0);
        let node = cluster.process(0);
        node.wait_until_ready();
        node.signal(Signal::HUP);
        node.wait_for_log("received SIGHUP");
        node.terminate();
    }
}

#[test]
#[ignore = "needs util-linux's script: cargo xtask full findings"]
fn closed_terminal_stops_a_node_unless_it_ignores_hangups() {
    for (setup, survives) in [(":", false), ("trap '' HUP", true)] {
        let cluster = cluster("terminal", 1);
        let [log, pid] = ["node.log", "pid"].map(|name| cluster.dir().file(name));
        let line = format!("{setup}; echo $$ > {pid}; exec 2> {log}");
        let terminal = ["env", "--default-signal", "SHELL=/bin/sh", "sh", "-c", r#"exec script -qc "$0; exec $*" /dev/null"#, &line];
        let terminal = Process::start(&mut cluster.command(0).with_wrapper(&terminal), &cluster.dir().join("terminal.log"));
        cluster.wait_for_probe(0, " 200 ");
        drop(terminal);

        let await_log = |text| cluster.wait_for(text, || std::fs::read_to_string(&log).ok().filter(|log| log.contains(text)));
        if survives {
            await_log("received SIGHUP");
            cluster.cli().run("lock held -- sleep 1");
            Command::new("sh").args(["-c", &format!("kill $(cat {pid})")]).assert_success();
        }
        assert_eq!(await_log("stopped").contains("the terminal has closed"), !survives);
    }
}

#[test]
#[ignore = "cargo xtask full findings"]
fn blocked_log_prevents_neither_service_nor_exit() {
    for (name, mut cluster) in single_nodes("blocked-log") {
        cluster.spawn(0, &mut with_blocked_log(&cluster, name));
        cluster.wait_for_probe(0, " 200 ");

        // A second process finds the ports taken, and cannot print that.
        assert_eq!(with_blocked_log(&cluster, name).output().unwrap().status.code(), Some(1));
        cluster.process(0).terminate();
    }
}

#[test]
#[ignore = "cargo xtask full findings"]
fn access_record_outlasts_a_full_queue() {
    let mut cluster = cluster("full-queue", 1).with_start_mode(StartMode::NodeList).with_root_password();
    cluster.spawn(0, with_blocked_log(&cluster, "concur").env("CONCUR_LOG", "info,concur_http=debug"));
    cluster.cli().retry("namespace create tenant --replicas 1");
    cluster.wait_for("a full queue", || {
        // Each malformed request is logged.
        (0..200).for_each(|_| drop(http::try_request(cluster.client_address(0), "no such request", "")));
        has_dropped_lines(&cluster).then_some(())
    });
    cluster.cli().retry("put key value --namespace tenant");

    let mut reader = Process::start_with_output(Command::new("cat").arg(cluster.dir().file("pipe")), &cluster.dir().join("read.log"));
    reader.wait_for_log("an operator accesses a tenant's data");
}

#[test]
fn failing_log_counts_its_lines_and_reports_a_lost_access_record() {
    let mut cluster = cluster("full-log", 1).with_start_mode(StartMode::NodeList).with_root_password();
    cluster.spawn(0, &mut cluster.command(0).with_shell_setup("exec 2> /dev/full"));
    cluster.wait_for_probe(0, " 200 ");
    cluster.wait_for("a dropped line", || has_dropped_lines(&cluster).then_some(()));
    assert!(!metrics(&cluster).contains("access_record_lost"));

    cluster.cli().retry("namespace create tenant --replicas 1");
    cluster.cli().retry("put key value --namespace tenant");
    cluster.wait_for("the finding", || metrics(&cluster).contains("access_record_lost").then_some(()));
    cluster.process(0).terminate();
}

#[test]
fn frontends_share_one_descriptor_budget() {
    let mut cluster = cluster("descriptors", 1).with_start_mode(StartMode::ZooCfg);
    cluster.spawn(0, &mut cluster.command(0).with_shell_setup("ulimit -n 200"));
    cluster.process(0).wait_for_log("listening for ZooKeeper clients");
    let leak = |_| {
        let mut stream = TcpStream::connect(cluster.client_address(0)).unwrap();
        stream.write_all(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        stream.peek(&mut [0]).unwrap();
        stream
    };
    let leaked = Vec::from_iter((0..100).map(leak));

    let _refused = TcpStream::connect(cluster.zookeeper_address(0)).unwrap();
    cluster.process(0).wait_for_log("their share of the open file limit");
    drop(leaked);
    cluster.wait_for_probe(0, " 200 ");
}

#[test]
#[ignore = "takes descriptors that concurrent tests may need: cargo xtask full findings"]
fn node_with_full_ports_keeps_descriptors_for_its_files_and_is_passed() {
    let mut cluster = cluster("full-ports", 2);
    cluster.spawn(0, &mut cluster.command(0).with_shell_setup("ulimit -n 256"));
    cluster.start(1);
    cluster.wait_for_probe(0, " 200 ");
    let leak = |address: &str, count| Vec::from_iter((0..count).map(|_| TcpStream::connect(address).unwrap()));
    let _leaked = [leak(cluster.peer_address(0), 200), leak(cluster.client_address(0), 130)];

    cluster.cli().run("put key value");
    assert!(!cluster.log(0).contains("Too many open files"), "{}", cluster.log(0));
}

#[test]
#[ignore = "needs util-linux's setpriv: cargo xtask full findings"]
fn unreadable_data_is_not_called_damaged() {
    let mut cluster = cluster("permissions", 1).with_start_mode(StartMode::NodeList).start_all();
    cluster.process(0).terminate();

    for path in ["", "enrolment", "hosted", "state.redb"].map(|name| cluster.data_dir(0).join(name)) {
        let set_mode = |mode| std::fs::set_permissions(&path, PermissionsExt::from_mode(mode)).unwrap();
        set_mode(0o000);
        let drop_privileges = r#"[ "$(id -u)" = 0 ] && set -- setpriv --bounding-set -all --inh-caps -all "$@"; exec "$@""#;
        cluster.command(0).with_wrapper(&["sh", "-c", drop_privileges, "sh"]).assert_fails_with(1, &["chown -R"]);
        set_mode(0o700);
    }
}
