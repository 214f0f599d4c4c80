//! Acknowledged writes survive crashes, and a backup survives the loss of its cluster.

use super::{cluster, read_value};

#[test]
fn sigkill_of_every_member_loses_no_acknowledged_write() {
    let mut cluster = cluster("smoke-crash", 3).start_all();
    let members = 0..cluster.size();
    for member in members.clone() {
        cluster.cli_at(&[member]).run(&format!("put key-{member} value-{member}"));
    }

    for member in members.clone() {
        cluster.kill(member);
    }
    cluster.start_and_wait(members.clone());

    for member in members {
        assert_eq!(read_value(&cluster, member, "key- --prefix"), "value-0\nvalue-1\nvalue-2");
    }
}

#[test]
fn killed_member_catches_up_with_the_writes_that_it_missed() {
    let mut cluster = cluster("smoke-catch-up", 3).start_all();
    cluster.cli().run("put hello world");

    cluster.kill(0);
    cluster.cli_at(&[1]).run("put hello again");
    cluster.start_and_wait([0]);

    assert_eq!(read_value(&cluster, 0, "hello"), "again");
}

#[test]
fn backup_is_restored_into_a_new_cluster() {
    let mut original = cluster("smoke-backup", 1).start_all();
    let backup = original.dir().file("backup");
    original.cli().run("put hello saved");
    original.assert_success(original.cli().command("backup save").arg(&backup));
    original.cli().run("put hello unsaved");
    original.lose_disk(0);

    let restored = cluster("smoke-restore", 1);
    restored.assert_success(restored.restore_command(0, "backup restore").arg(&backup));
    let restored = restored.start_all();

    assert_eq!(read_value(&restored, 0, "hello"), "saved");
    restored.cli().run("put hello again");
    assert_eq!(read_value(&restored, 0, "hello"), "again");
}
