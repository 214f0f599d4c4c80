//! A shard is recovered from a survivor that has missed the end of a keyspace's copy.

use super::restore_policy::listed_nodes;
use concur_testkit::{Cluster, CommandExt, text};

/// Two keyspaces on n1. Only the first shard of `lagging` runs on n0 instead, and has n2 as its observer.
fn start(lagging: &str) -> (Cluster, String) {
    add_keyspaces(listed_nodes(&["paris"; 3]).start_all(), lagging)
}

fn add_keyspaces(cluster: Cluster, lagging: &str) -> (Cluster, String) {
    cluster.cli().run("node list --settled");
    for name in ["a", "b"] {
        cluster.cli().retry(&format!("keyspace create {name}"));
        cluster.cli().run(&format!("keyspace add-route {name} k --shards 2 --replicas 1"));
    }

    let listing = ["a", "b"].map(|name| cluster.cli().run(&format!("keyspace describe {name}"))).concat();
    let shards = Vec::from_iter(listing.split_whitespace().filter(|word| concur_directory::keyspace_of_shard(word).is_some()));
    let lagging = shards.iter().find(|shard| shard.starts_with(lagging)).unwrap();
    for shard in &shards {
        cluster.cli().retry(&format!("namespace set {shard} --members {}", if shard == lagging { "n0" } else { "n1" }));
    }
    cluster.cli().retry(&format!("namespace set {lagging} --members n0 --observers n2"));
    (cluster, lagging.to_string())
}

fn place_lagging(cluster: &Cluster, shard: &str) {
    for members in ["n0", "n0 --observers n2"] {
        cluster.cli().retry(&format!("namespace set {shard} --members {members}"));
    }
}

/// Adds the route `x` to both keyspaces. Returns its only shard in each.
fn add_second_route(cluster: &Cluster, is_lagging: bool) -> [String; 2] {
    ["a", "b"].map(|name| {
        let before = cluster.cli().run(&format!("keyspace describe {name}"));
        cluster.cli().run(&format!("keyspace add-route {name} x --shards 1 --replicas 1"));
        let listing = cluster.cli().run(&format!("keyspace describe {name}"));
        let shard = listing.split_whitespace().find(|word| word.ends_with(".000") && !before.contains(word)).unwrap();
        if is_lagging {
            place_lagging(cluster, shard)
        } else {
            drop(cluster.cli().retry(&format!("namespace set {shard} --members n1")))
        }
        shard.to_owned()
    })
}

fn put_keys(cluster: &Cluster, prefix: &str, value: &str) {
    (0..12).for_each(|i| drop(cluster.cli().retry(&format!("put --keyspace a {prefix}{i} {value}"))));
}

fn stop_observer(cluster: &mut Cluster, shard: &str, prefix: &str) {
    cluster.cli_at(&[2]).retry(&format!("get --prefix --count-only -n {shard} {prefix}"));
    cluster.process(2).terminate();
    cluster.kill_if_running(2);
}

/// Loses n0, and returns the warnings of this recovery command.
fn recover(cluster: &mut Cluster, line: &str) -> String {
    cluster.kill(0);
    cluster.start(2);
    let is_recovered = |output: &std::process::Output| output.status.success() && !text(&output.stdout).contains("0 shards");
    text(&cluster.cli_at(&[1, 2]).retry_until(line, is_recovered).stderr)
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_recovery_closes_a_source_that_missed_the_cutover() {
    for line in ["recover --lost n0 --yes", "keyspace recover a --yes", "namespace recover SHARD --yes"] {
        let (mut cluster, shard) = start("a");
        stop_observer(&mut cluster, &shard, "k");
        cluster.cli().retry("keyspace copy a b --finish");

        let warnings = recover(&mut cluster, &line.replace("SHARD", &shard));
        assert!(warnings.contains("is closed again") && !warnings.contains("both accept writes"), "{line}: {warnings}");
        cluster.cli().command(&format!("get k --prefix -n {shard}")).assert_fails_with(3, &["moved"]);
        (0..12).for_each(|i| cluster.cli().command(&format!("put --keyspace a k{i} late")).assert_fails_with(3, &["read-only"]));
        cluster.cli().command("keyspace copy a b --cancel").assert_fails_with(1, &["the copy has finished", "changes from before"]);
    }
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_repeated_copy_closes_a_recovered_source_and_keeps_its_late_writes_readable() {
    let (mut cluster, shard) = start("a");
    put_keys(&cluster, "k", "old");
    let listing = cluster.cli().run(&format!("get k --prefix --keys-only -n {shard}"));
    let put = format!("put --keyspace a {} late", listing.lines().last().unwrap());
    stop_observer(&mut cluster, &shard, "k");
    cluster.cli().retry("keyspace copy a b --finish");

    recover(&mut cluster, &format!("namespace recover {shard} --yes --wait=false"));
    cluster.cli().retry(&put);
    cluster.cli().retry_until("recover", |output| text(&output.stderr).contains("close it with `concur keyspace copy a b --finish`"));

    cluster.cli().run("keyspace copy a b --dry-run");
    cluster.cli().run(&put);

    let warnings = text(&cluster.cli().retry_until("keyspace copy a b --finish", |output| output.status.success()).stderr);
    cluster.cli().command(&put).assert_fails_with(3, &["read-only"]);
    let flags = warnings.lines().find_map(|line| line.split_once("concur get '' ")).expect(&warnings).1;
    assert!(text(&cluster.cli().command(&format!("get {flags}")).arg("").output().unwrap().stdout).contains("late"));

    cluster.cli().retry("keyspace remove b --yes --force");
    cluster.cli().retry("keyspace copy a b --cancel");
    cluster.cli().run(&put);
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_repeated_copy_repairs_a_recovered_shard_of_the_target() {
    for has_seen_first_run in [true, false] {
        let (mut cluster, shard) = start("b");
        ["kept", "k-changed", "k-deleted"].iter().for_each(|prefix| put_keys(&cluster, prefix, "old"));
        if has_seen_first_run {
            cluster.cli().run("keyspace copy a b");
        }
        stop_observer(&mut cluster, &shard, "k");

        ["k-changed", "k-added"].iter().for_each(|prefix| put_keys(&cluster, prefix, "new"));
        cluster.cli().retry("del --keyspace a --prefix k-deleted");
        cluster.cli().retry("keyspace copy a b --finish");
        cluster.cli().run(&format!("del --prefix kept -n {}", shard.strip_suffix("0").unwrap().to_owned() + "1"));
        cluster.cli().run("role add later --keyspace b");
        let expected = cluster.cli().run("get --keyspace b --prefix k");

        let warnings = recover(&mut cluster, "recover --lost n0 --yes");
        assert!(warnings.contains("b may lack keys of a"), "{warnings}");
        assert_ne!(cluster.cli().retry("get --keyspace b --prefix k"), expected);

        cluster.cli().run("keyspace copy a b --finish");
        assert_eq!(cluster.cli().run("get --keyspace b --prefix k"), expected);
        assert!(cluster.cli().run(&format!("role list -n {shard}")).contains("later"));
        cluster.cli().run("del --keyspace b --prefix k");
        cluster.cli().command("put --keyspace a k 1").assert_fails_with(3, &["read-only"]);
    }
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_repair_takes_missing_keys_from_a_recovered_source() {
    let (mut cluster, source) = start("a");
    let listing = cluster.cli().run("keyspace describe b");
    let target = listing.split_whitespace().find(|word| word.starts_with("b.")).unwrap();
    place_lagging(&cluster, target);
    put_keys(&cluster, "k", "saved");
    let expected = cluster.cli().run("get --keyspace a --prefix k");
    stop_observer(&mut cluster, &source, "k");
    cluster.cli().retry("keyspace copy a b --finish");

    recover(&mut cluster, "recover --lost n0 --yes");
    assert_ne!(cluster.cli().retry("get --keyspace b --prefix k"), expected);
    let output = cluster.cli().command("keyspace copy a b --finish").output().unwrap();
    assert!(output.status.success() && text(&output.stderr).contains("may be outdated or deleted"), "{output:?}");
    assert_eq!(cluster.cli().run("get --keyspace b --prefix k"), expected);
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_route_that_was_rolled_back_at_both_ends_moves_by_itself() {
    for has_seen_first_run in [true, false] {
        let (mut cluster, _) = start("a");
        let [source, target] = add_second_route(&cluster, true);
        cluster.cli().retry("put --keyspace a x old");
        let copy_route = "keyspace copy a b --route x --finish";
        if has_seen_first_run {
            cluster.cli().run("keyspace copy a b");
            cluster.cli().command(copy_route).assert_fails_with(1, &["only with those arguments"]);
        }
        cluster.cli_at(&[2]).retry(&format!("get x -n {source}"));
        stop_observer(&mut cluster, &target, "x");
        cluster.cli().retry("keyspace copy a b --finish");

        let (warnings, advice) = (recover(&mut cluster, "recover --lost n0 --yes"), "concur keyspace copy a b --route 'x' --finish");
        assert!(warnings.contains(advice), "{warnings}");
        cluster.cli().command("keyspace copy a b --finish").assert_fails_with(1, &[advice]);

        cluster.cli().run("put --keyspace a x new");
        if has_seen_first_run {
            cluster.cli().command(copy_route).assert_fails_with(1, &["b may have newer keys", "a b --route 'x' --cancel"]);
            cluster.cli().run("keyspace copy a b --route x --cancel");
        }
        cluster.cli().run(copy_route);
        assert!(cluster.cli().run("get --keyspace b x").contains("new"));
        cluster.cli().command("put --keyspace a x late").assert_fails_with(3, &["read-only"]);
        cluster.cli().run("keyspace copy a b --finish");
    }
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_repair_of_a_whole_route_removes_revoked_users() {
    let (mut cluster, source) = add_keyspaces(listed_nodes(&["paris"; 3]).with_root_password().start_all(), "a");
    let listing = cluster.cli().run("keyspace describe b");
    let targets = Vec::from_iter(listing.split_whitespace().filter(|word| word.starts_with("b.")));
    targets.iter().for_each(|target| place_lagging(&cluster, target));
    let target = targets[0];
    add_second_route(&cluster, false);
    for line in ["user add alice:pw --keyspace a", "user add bob:pw --keyspace a", "keyspace copy a b"] {
        cluster.cli().retry(line);
    }
    cluster.cli_at(&[2]).retry(&format!("get k --prefix -n {source}"));
    stop_observer(&mut cluster, target, "k");
    cluster.cli().retry("user remove bob --keyspace a");
    cluster.cli().retry("keyspace copy a b --finish");

    recover(&mut cluster, "recover --lost n0 --yes");
    assert!(cluster.cli().retry(&format!("user list -n {target}")).contains("bob"));
    cluster.cli().run("keyspace copy a b --finish");
    let users = cluster.cli().run(&format!("user list -n {target}"));
    assert!(users.contains("alice") && !users.contains("bob"), "{users}");
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_outdated_source_does_not_overwrite_a_rolled_back_target() {
    let (mut cluster, source) = start("a");
    let listing = cluster.cli().run("keyspace describe b");
    listing.split_whitespace().filter(|word| word.starts_with("b.")).for_each(|target| place_lagging(&cluster, target));
    cluster.cli().retry("keyspace copy a b");
    for target in listing.split_whitespace().filter(|word| word.starts_with("b.")) {
        cluster.cli_at(&[2]).retry(&format!("get k --prefix -n {target}"));
    }
    stop_observer(&mut cluster, &source, "k");
    cluster.cli().retry("keyspace copy a b --finish");

    recover(&mut cluster, "recover --lost n0 --yes");
    cluster.cli().command("keyspace copy a b --finish").assert_fails_with(1, &["b may have newer keys", "--cancel"]);
    cluster.cli().run("keyspace copy a b --cancel");
    cluster.cli().run("keyspace copy a b --finish");
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_recovered_source_does_not_overwrite_the_keys_that_it_has_lost() {
    let (mut cluster, source) = start("a");
    put_keys(&cluster, "k", "old");
    cluster.cli().retry("keyspace copy a b");
    stop_observer(&mut cluster, &source, "k");
    put_keys(&cluster, "k", "new");
    cluster.cli().retry("keyspace copy a b");

    assert!(recover(&mut cluster, "recover --lost n0 --yes").contains("may have keys that a has lost"));
    assert!(cluster.cli().retry("get --keyspace a --prefix k").contains("old"));
    cluster.cli().command("keyspace copy a b --finish").assert_fails_with(1, &["b may have newer keys"]);
    assert!(!cluster.cli().run("get --keyspace b --prefix k").contains("old"));
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_recovery_closes_a_source_whose_target_was_copied_on() {
    for is_awaited in [true, false] {
        let (mut cluster, source) = start("a");
        cluster.cli().run("keyspace create c");
        add_second_route(&cluster, false);
        ["k", "x"].iter().for_each(|prefix| drop(cluster.cli().run(&format!("keyspace add-route c {prefix} --shards 1 --replicas 1"))));
        for shard in cluster.cli().run("keyspace describe c").split_whitespace().filter(|word| word.starts_with("c.")) {
            cluster.cli().retry(&format!("namespace set {shard} --members n1"));
        }
        stop_observer(&mut cluster, &source, "k");
        cluster.cli().retry("keyspace copy a b --finish");
        cluster.cli().retry("keyspace copy b c --route x --finish");
        if is_awaited {
            cluster.cli().retry("keyspace copy b c --route k --finish");
        }

        recover(&mut cluster, &format!("namespace recover {source} --yes --wait={is_awaited}"));
        if !is_awaited {
            cluster.cli().retry_until("recover", |output| text(&output.stderr).contains("`concur recover --yes`, and name any lost"));
            cluster.cli().retry_until("recover --lost n0 --yes", |output| text(&output.stderr).contains("is closed again"));
        }
        (0..12).for_each(|i| cluster.cli().command(&format!("put --keyspace a k{i} late")).assert_fails_with(3, &["read-only"]));
        cluster.cli().run("put --keyspace c x 1");
    }
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_target_without_authentication_gets_no_user_of_an_outdated_source_shard() {
    let (mut cluster, source) = start("a");
    add_second_route(&cluster, false);
    for line in ["user add alice:pw --keyspace a", "user add bob:pw --keyspace a"] {
        cluster.cli().retry(line);
    }
    stop_observer(&mut cluster, &source, "k");
    cluster.cli().retry("user remove bob --keyspace a");
    cluster.cli().retry("keyspace copy a b --finish");
    recover(&mut cluster, "recover --lost n0 --yes");
    assert!(cluster.cli().retry(&format!("user list -n {source}")).contains("bob"));

    for line in ["keyspace remove-route b k --yes", "keyspace add-route b k --shards 1 --replicas 1", "keyspace copy a b --finish"] {
        cluster.cli().retry(line);
    }
    let users = cluster.cli().run("user list --keyspace b");
    assert!(users.contains("alice") && !users.contains("bob"), "{users}");
}

#[test]
fn copy_from_a_restored_source_continues_only_after_a_cancellation() {
    let cluster = listed_nodes(&["paris"]).start_all();
    for name in ["a", "b"] {
        cluster.cli().retry(&format!("keyspace create {name}"));
        cluster.cli().run(&format!("keyspace add-route {name} k --shards 1 --replicas 1"));
    }
    ["put --keyspace a k old", "backup save saved"].iter().for_each(|line| drop(cluster.cli().run(line)));

    // Two restores of one backup have different histories.
    for _ in 0..2 {
        for line in ["put --keyspace a k new", "keyspace copy a b", "restore --keyspace a --from saved --yes"] {
            cluster.cli().run(line);
        }
        for flag in ["--dry-run", "--finish"] {
            cluster.cli().command(&format!("keyspace copy a b {flag}")).assert_fails_with(1, &["b may have newer keys", "`k`"]);
        }
        let output = cluster.cli().command("keyspace copy a b --cancel").output().unwrap();
        assert!(output.status.success() && text(&output.stderr).contains("The next copy replaces them"), "{output:?}");
        assert!(cluster.cli().run("get --keyspace b k").contains("new"));
    }

    cluster.cli().run("keyspace copy a b");
    cluster.cli().run("keyspace copy a b --finish");
    assert!(cluster.cli().run("get --keyspace b k").contains("old"));
}

#[test]
fn source_that_was_created_again_does_not_erase_the_target() {
    let cluster = listed_nodes(&["paris"]).start_all();
    let create = |name: &str| {
        cluster.cli().retry(&format!("keyspace create {name}"));
        cluster.cli().run(&format!("keyspace add-route {name} k --shards 1 --replicas 1"));
    };
    ["a", "b", "other"].into_iter().for_each(create);
    ["put --keyspace a k saved", "keyspace copy a b", "keyspace remove a --yes"].iter().for_each(|line| drop(cluster.cli().run(line)));
    create("a");
    cluster.cli().run("keyspace copy other a --finish");

    cluster.cli().command("keyspace copy a b").assert_fails_with(3, &["route `k`", "already has keys"]);
    assert!(cluster.cli().run("get --keyspace b k").contains("saved"));
}

#[test]
fn repeated_copy_fills_a_route_that_was_created_again() {
    let cluster = listed_nodes(&["paris"]).start_all();
    let add_route = |route: &str| cluster.cli().run(&format!("keyspace add-route {route} --shards 1 --replicas 1"));
    ["a", "b"].iter().for_each(|name| drop(cluster.cli().retry(&format!("keyspace create {name}"))));
    ["a k", "a x", "b k", "b x"].iter().for_each(|route| drop(add_route(route)));
    cluster.cli().run("put --keyspace a key saved");
    cluster.cli().run("keyspace copy a b --finish");

    cluster.cli().run("keyspace remove-route b k --yes");
    assert!(text(&cluster.cli().command("keyspace copy a b --finish").output().unwrap().stderr).contains("b lacks the route `k`"));
    ["b k", "a new", "b new"].iter().for_each(|route| drop(add_route(route)));
    cluster.cli().run("put --keyspace b key newer");
    cluster.cli().command("keyspace copy a b --finish").assert_fails_with(1, &["clients have written since"]);
    assert!(cluster.cli().run("get --keyspace b key").contains("newer"));

    // The source's open route neither prevents the repair nor counts as copied.
    cluster.cli().run("del --keyspace b key");
    cluster.cli().command("keyspace copy a b --finish").assert_fails_with(1, &["a accepts writes too"]);
    assert!(cluster.cli().run("get --keyspace b key").contains("saved"));
    ["a other", "b other"].iter().for_each(|route| drop(add_route(route)));
    cluster.cli().run("put --keyspace a other 1");
    let copy_route =
        |prefix| text(&cluster.cli().command(&format!("keyspace copy a b --finish --route {prefix}")).output().unwrap().stderr);
    assert!(copy_route("new").contains("must use a for `other`"));
    assert!(!copy_route("other").contains("must use"));
    let report = cluster.cli().json("keyspace copy a b --finish");
    assert_eq!([&report["writes"], &report["keys"]], [0, 2]);
}
