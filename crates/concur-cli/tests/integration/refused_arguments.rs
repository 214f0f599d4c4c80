//! A command refuses an argument that it cannot honour, before it connects or writes anything.

use concur_testkit::{CommandExt, TempDir, free_address};
use std::process::Command;

/// A command in an empty directory, whose endpoint is closed.
fn command(dir: &TempDir, line: &str) -> Command {
    let mut command = crate::concur();
    command.args(line.split(' ')).current_dir(&**dir).env("CONCUR_ENDPOINTS", free_address()).env("CONCUR_TIMEOUT", "50ms");
    command
}

#[test]
fn snapshot_does_not_replace_another_kind_of_file() {
    let dir = TempDir::new("snapshot-overwrite");
    let contents = "[regions.paris]\n";
    std::fs::write(dir.join("system.toml"), contents).unwrap();

    command(&dir, "snapshot save system.toml").assert_fails_with(3, &["system.toml exists, and is not a snapshot"]);
    assert_eq!(std::fs::read_to_string(dir.join("system.toml")).unwrap(), contents);
}

#[test]
fn check_without_a_seed_is_no_verdict() {
    command(&TempDir::new("no-seeds"), "check --seeds 0").assert_fails_with(64, &["--seeds"]);
}

#[test]
fn seeds_of_a_check_continue_after_the_largest() {
    let output = command(&TempDir::new("last-seeds"), &format!("check --strategy raft --seeds 2 --first {}", u64::MAX)).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn remote_location_is_not_taken_for_a_local_path() {
    let dir = TempDir::new("remote-paths");
    for line in [
        "backup save ftp://backups/prod --keep 7",
        "backup save --out gs:/backups",
        "backup save backup@host:/srv",
        "backup verify ftp://backups/prod",
        "snapshot save file:///saved",
        "snapshot restore saved --data-dir nfs://host/data",
        "export zookeeper saved --out s3://exports",
        "audit export --out s3://evidence/log",
    ] {
        command(&dir, line).assert_fails_with(64, &["only local paths"]);
    }
    command(&dir, "backup save").env("CONCUR_BACKUP_OUT", "ftp://backups").assert_fails_with(64, &["only local paths"]);
    let reason = if cfg!(feature = "object-storage") { "no credentials" } else { "--features object-storage" };
    command(&dir, "backup save s3://backups").env_clear().assert_fails_with(64, &[reason]);
    command(&dir, "backup save s3://key:secret@backups").assert_fails_with(64, &["error: expected SCHEME://BUCKET/PATH"]);
    command(&dir, "backup save - --recipients keys").assert_fails_with(64, &["neither encrypted"]);
    let any_file = env!("CARGO_MANIFEST_PATH");
    command(&dir, "backup save saved --recipients").arg(any_file).env("PATH", "").assert_fails_with(1, &["install the package `age`"]);
    command(&dir, "snapshot save -").assert_fails_with(64, &["needs a file"]);
    command(&dir, "snapshot status ./s3:/saved").assert_fails_with(3, &["cannot read ./s3:/saved"]);
    assert_eq!(dir.read_dir().unwrap().count(), 0);

    std::fs::write(dir.join("keys"), "\u{feff}age1").unwrap();
    command(&dir, "backup save saved --recipients keys").assert_fails_with(1, &["byte order mark"]);
}

#[test]
fn dry_run_variable_stops_every_command_that_is_no_dry_run() {
    let dir = TempDir::new("dry-run");
    for line in ["backup save series --keep 1", "member remove n1", "del key", "txn", "auth disable", "put key value"] {
        command(&dir, line).env("CONCUR_DRY_RUN", "true").assert_fails_with(64, &["has no dry run"]);
    }
    for line in ["restore orders --from saved --yes", "apply system.toml --yes"] {
        command(&dir, line).env("CONCUR_DRY_RUN", "true").assert_fails_with(64, &["pass --dry-run"]);
        command(&dir, &format!("{line} --dry-run")).env("CONCUR_DRY_RUN", "true").assert_fails_with(3, &[]);
    }
    for value in ["false", "0", ""] {
        command(&dir, "del key").env("CONCUR_DRY_RUN", value).assert_fails_with(2, &[]);
    }
}

#[test]
fn variable_that_would_select_data_or_consent_is_refused() {
    let dir = TempDir::new("former-variables");
    for (line, variable, value, flag) in [
        ("del key", "PREFIX", "true", "--prefix"),
        ("get key", "REVISION", "5", "--revision"),
        ("erase key --within 1h --yes", "HISTORY_ONLY", "true", "--history-only"),
        ("namespace remove orders", "YES", "true", "--yes"),
        ("tree set /a b", "IF_VERSION", "0", "--if-version"),
        ("put key value", "PUT_TTL", "5", "--ttl"),
        ("lease list", "LEASE_NAMESPACE", "orders", "--namespace"),
        ("lock name -- true", "LOCK_SHARED", "true", "--shared"),
    ] {
        let variable = format!("CONCUR_{variable}");
        command(&dir, line).env(&variable, value).assert_fails_with(64, &[&variable, &format!("pass {flag}")]);
    }

    // These get as far as the closed endpoint.
    for (line, variable, value) in
        [("del key --prefix", "PREFIX", "true"), ("del key", "PREFIX", "false"), ("del key", "PORT", "tcp://a:1")]
    {
        command(&dir, line).env(format!("CONCUR_{variable}"), value).assert_fails_with(2, &[]);
    }
}

#[test]
fn destructive_command_names_all_keys_or_the_end_of_its_range() {
    let dir = TempDir::new("ranges");
    for verb in ["del", "erase --yes", "undelete --revision 2", "revert --to 1h --yes", "role grant-permission app read"] {
        // Two spaces make an empty argument.
        for (keys, remedy) in
            [(" --prefix", "--all-keys"), (" --from-key", "--all-keys"), ("a b", "--range-end"), ("a --range-end ", "empty")]
        {
            command(&dir, &format!("{verb} {keys}")).assert_fails_with(64, &[remedy]);
        }
        for keys in ["--all-keys", "a --range-end b"] {
            command(&dir, &format!("{verb} {keys}")).assert_fails_with(2, &[]);
        }
    }
    command(&dir, "del key --namespace ").assert_fails_with(64, &["--namespace is empty"]);
    command(&dir, "del key").env("CONCUR_NAMESPACE", "").assert_fails_with(64, &["CONCUR_NAMESPACE is empty"]);
    command(&dir, "namespace create orders").env("CONCUR_READS", "eventual").assert_fails_with(64, &["CONCUR_READS is set"]);
    command(&dir, "tree remove -R /app/").assert_fails_with(64, &["omit the final slash"]);
}

#[test]
fn flag_or_empty_input_is_no_value() {
    let dir = TempDir::new("values");
    for line in ["put key --tll=60", "put key --prev-kv", "put key -", "tree set /a --ttl=5", "tree create /a --tll=5"] {
        command(&dir, line).assert_fails_with(64, &[]);
    }
    let output = command(&dir, "put key --password=hunter2").output().unwrap();
    assert_eq!(output.status.code(), Some(64));
    assert!(!concur_testkit::text(&output.stderr).contains("hunter2"));

    for line in ["put key", "put key --ttl=5", "tree set /a -", "tree create /a -"] {
        command(&dir, line).assert_fails_with(3, &["standard input is empty"]);
    }
}

#[test]
fn benchmark_needs_its_own_endpoints_beside_the_general_ones() {
    command(&TempDir::new("bench-target"), "bench --operations 1").assert_fails_with(64, &["CONCUR_ENDPOINTS is set", "--endpoints"]);
}

#[test]
fn no_variable_chooses_what_a_restore_replaces() {
    let dir = TempDir::new("restore-target");
    for name in ["NAMESPACE", "KEYSPACE", "ALL", "RESTORE_NAMESPACE", "RESTORE_KEYSPACE", "RESTORE_ALL"] {
        let mut restore = command(&dir, "restore --from saved --yes");
        restore.env(format!("CONCUR_{name}"), "true").assert_fails_with(64, &["NAME|--keyspace <NAME>|--all"]);
    }
    command(&dir, "restore orders --from saved --yes").env("CONCUR_RESTORE_AS", "copy").assert_fails_with(64, &["pass --as"]);
}

#[test]
fn completions_have_the_flags_of_a_command() {
    let script = command(&TempDir::new("completions"), "completions fish").assert_success();
    assert!(script.lines().any(|line| line.contains("subcommand restore") && line.contains("-l skip-existing")));
}

#[test]
fn rebuild_refuses_the_flags_of_a_new_member() {
    let dir = TempDir::new("rebuild");
    for line in ["member replace n1 --region paris", "member replace n1 --client-url 127.0.0.1:1"] {
        command(&dir, line).assert_fails_with(64, &["a rebuilt member keeps"]);
    }
    command(&dir, "member replace n1").env("CONCUR_REGION", "paris").assert_fails_with(2, &[]);
}

#[test]
#[ignore = "needs util-linux's script: cargo xtask full matrix"]
fn matrix_only_a_typed_command_asks_for_confirmation() {
    let run_in_terminal = |line: &str| {
        let mut terminal = concur_testkit::clean_command("sh", "sh");
        terminal.args(["-c", r#"echo n | script -qec "$0" /dev/null"#, line]).env("SHELL", "/bin/sh");
        terminal.env("C", env!("CARGO_BIN_EXE_concur")).env("CONCUR_ENDPOINTS", concur_testkit::free_address());
        let output = terminal.output().unwrap();
        (output.status.code(), concur_testkit::text(&output.stdout).contains("Continue?"))
    };
    assert_eq!(run_in_terminal(r#"exec "$C" erase key"#), (Some(64), true));
    assert_eq!(run_in_terminal(r#"exec "$C" erase key --yes"#), (Some(2), false));
    assert_eq!(run_in_terminal(r#""$C" erase key; exit $?"#), (Some(64), false));
}
