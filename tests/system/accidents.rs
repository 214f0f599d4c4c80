//! The ways back from a deletion and from a lost root password.

use crate::{SHORT_TIMEOUTS, binary, cluster};
use concur_testkit::{Cluster, CommandExt, clean_command, run_at_terminal, type_at_terminal};
use std::process::Command;

/// A line of Bash, in which `concur` is the program under test.
fn bash(line: &str) -> Command {
    let mut command = clean_command("bash", "bash");
    command.args(["-c", &format!("concur() {{ \"$BINARY\" \"$@\"; }}; {line}")]);
    command.env("BINARY", binary()).env("CONCUR_TIMEOUT", concur_testkit::CALL_TIMEOUT.as_secs().to_string());
    command
}

/// Runs a line of Bash at a terminal, against the cluster. Returns its exit code and its screen.
fn type_line(cluster: &Cluster, line: &str) -> (Option<i32>, String) {
    let mut command = bash(line);
    command.env("CONCUR_ENDPOINTS", cluster.client_address(0));
    let (status, screen) = run_at_terminal(command);
    (status.code(), screen)
}

/// Runs a line that deletes keys, and returns the command that undoes it.
fn undo_command(cluster: &Cluster, line: &str) -> Command {
    let (code, output) = type_line(cluster, line);
    assert_eq!(code, Some(0), "{line}: {output}");
    let undo = output.lines().find_map(|line| line.strip_prefix("to undo: ")).expect(&output);
    assert!(!undo.contains(char::is_control), "{undo:?}");
    bash(undo)
}

#[tokio::test]
async fn printed_command_undoes_a_deletion_but_no_later_write() {
    let cluster = cluster("undelete", 1).with_args(&SHORT_TIMEOUTS).start_all();
    for number in 0..110 {
        cluster.put(0, &format!("app/{number}"), "old").await;
    }
    let cli = cluster.cli();
    cli.run("lease grant 600 --id a");
    cli.run("put app/0 held --lease a");

    let mut undo = undo_command(&cluster, "concur del app/ --prefix");
    for line in ["put app/1 new", "put app/2 new", "del app/2"] {
        cli.run(line);
    }
    assert_eq!(undo.assert_success().trim(), "restored 107; skipped 2 written since, and 1 with a lease");
    for (key, value) in [("app/0", None), ("app/1", Some("new")), ("app/2", None), ("app/99", Some("old"))] {
        assert_eq!(cluster.get(0, key).await.as_deref(), value, "{key}");
    }
    assert!(undo.assert_success().starts_with("restored 0;"));
    cli.command("undelete app/ --prefix --revision 9").assert_fails_with(3, &["did not delete"]);

    for keys in ["app/5 --range-end app/50", "--all-keys"] {
        let before = cli.run("get --all-keys");
        undo_command(&cluster, &format!("concur del {keys}")).assert_success();
        assert_eq!(cli.run("get --all-keys"), before, "{keys}");
    }

    for key in [r#"'-é $(echo x) "'\'"#, r"$'a\n\e[2J\xff\''"] {
        let mut undo = undo_command(&cluster, &format!("concur put -- {key} v && concur del -n default -- {key}"));
        assert_eq!(undo.assert_success().trim(), "restored 1", "{key}");
    }

    for (key, line) in [("app/3", "compact"), ("app/4", "erase app/4 --yes")] {
        let revision = cli.json(&format!("del {key}"))["stamp"]["revision"].clone();
        cli.run(line);
        cli.command(&format!("undelete {key} --revision {revision}")).assert_fails_with(3, &["compacted or erased"]);
    }
}

#[test]
fn revert_fails_if_it_undoes_none_of_the_selected_changes() {
    let cluster = cluster("revert", 1).with_args(&SHORT_TIMEOUTS).start_all();
    let cli = cluster.cli();
    cli.retry("put app/a good");
    let before = cli.json("put other good")["revision"].clone();
    cli.command("txn").args(["--then", "put app/a bad", "--then", "put other bad"]).assert_success();

    let revert = format!("revert app/ --to {before} --yes");
    assert_eq!(cli.command(&revert).output().unwrap().status.code(), Some(1), "the transaction exceeds the prefix");
    assert_eq!(cli.json("history app/")["count"], 2, "a key that ends in a slash is a prefix");
    assert_eq!(cli.json(&format!("{revert} --per-key"))["restored"], 1);
    assert!(cli.run(&revert).starts_with("nothing was changed"), "undoing the repair would restore the bad value");
}

#[test]
fn destructive_commands_ask_at_a_terminal_and_need_yes_in_a_script() {
    let cluster = cluster("mistakes", 1).with_args(&SHORT_TIMEOUTS).start_all();
    let cli = cluster.cli();
    cli.retry("namespace create eu --replicas 1");
    cli.retry("put key value -n eu");

    for line in ["erase key -n eu", "erase key -n eu --within 1h", "namespace remove eu"] {
        cli.command(line).assert_fails_with(64, &["nothing was changed", "pass --yes"]);
    }
    // With job control, the shell starts the command as if it were typed. The answer is the end of the input.
    let (code, screen) = type_line(&cluster, "set -m; concur namespace remove eu; exit $?");
    assert!(code == Some(64) && screen.contains("This erases") && screen.contains("Continue?"), "{screen}");
    assert_eq!(cli.run("get key --value-only -n eu"), "value");
}

#[test]
fn missing_password_is_asked_for_at_a_terminal_and_never_reaches_a_job() {
    let cluster = cluster("passwords", 1).with_args(&["--bcrypt-cost", "4"]).start_all();
    let cli = cluster.cli();
    cli.retry("put key value");
    let answer = |line: &str, input: &str| {
        let mut command = bash(line);
        command.env("CONCUR_ENDPOINTS", cluster.client_address(0));
        type_at_terminal(command, input.as_bytes())
    };

    let (status, screen) = answer("concur user add root", "first\nsecond\n");
    assert!(!status.success() && screen.contains("the passwords differ"), "{screen}");
    let (status, screen) = answer("concur user add root", "sesame\nsesame\n");
    assert!(status.success(), "{screen}");
    cli.run("user grant-role root root");
    cli.run("auth enable");

    let (status, screen) = answer("echo piped | concur put key --user root", "sesame\n");
    assert!(status.success() && screen.matches("Password of root").count() == 1, "{screen}");
    cli.command("get key --user root").assert_fails_with(3, &["the password is missing", "CONCUR_USER", "password_file"]);
    cli.command("tree get / --digest ann").assert_fails_with(3, &["the password is missing", "CONCUR_DIGEST"]);

    let logins = [("CONCUR_USER", "root:sesame"), ("CONCUR_DIGEST", "ann:sesame")];
    let environment = cli.command("lock job -- env").envs(logins).assert_success();
    assert!(environment.lines().any(|line| line == "CONCUR_USER=root") && !environment.contains("sesame"), "{environment}");
}

#[test]
fn root_password_is_reset_through_a_data_directory_with_a_quorum() {
    let mut cluster = cluster("root-reset", 2).with_args(&SHORT_TIMEOUTS).start_all();
    let reset = |password| format!("auth reset-root --root-password {password} --data-dir {}", cluster.data_dir(0).display());
    let (first_reset, second_reset, cli) = (reset("new"), reset("newer"), cluster.cli());
    for line in ["user add root:lost", "user grant-role root root", "auth enable"] {
        cli.run(line);
    }
    cli.command("auth reset-root --root-password new --data-dir .").assert_fails_with(3, &["data directory"]);

    // The request of a command that was killed has no lock.
    let abandoned = cluster.data_dir(1).join("root-reset-1");
    std::fs::write(&abandoned, [b'x'; 60]).unwrap();
    cli.retry(&first_reset);
    cluster.wait_for("the removal of the request", || (!abandoned.exists()).then_some(()));

    let audit = cli.retry("audit list --user root:new");
    let resets = Vec::from_iter(audit.lines().filter(|line| line.contains("(root password reset)")));
    assert!(!resets.is_empty() && resets.iter().all(|line| line.contains("n0")), "{audit}");
    cli.command("put k v --user root:lost").assert_fails_with(3, &["authentication failed"]);

    cluster.kill(1);
    cluster.cli().command(&second_reset).assert_fails_with(4, &["unchanged"]);
}
