//! `cargo xtask full`: the checks that are too slow for `cargo xtask ci` or need root. Each named check is a *part*.

use crate::gate::{fuzzer_command, system_tests};
use crate::pass_log::PassLog;
use crate::shell::{CommandExt, command, command_line, files_below, run_parallel, script, target_path};
use crate::summary::Summary;
use crate::{UsageError, api, defects, interfaces, overload, parser_fuzz, released, sdk, targets, tools};
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};

struct Part {
    name: &'static str,
    /// The estimated duration by default and with `--quick`, unless the part stops at the deadline by itself.
    minutes: Option<(u64, u64)>,
    /// The count's unit, its default, and its value with `--quick`.
    count: Option<(&'static str, u64, u64)>,
    run: fn(&Options) -> Result<()>,
}

#[rustfmt::skip]
const PARTS: &[Part] = &[
    Part { name: "api", minutes: Some((1, 1)), count: None, run: check_api },
    Part { name: "targets", minutes: Some((1, 1)), count: None, run: |_| targets::check() },
    Part { name: "matrix", minutes: Some((10, 10)), count: None, run: |_| command_line("cargo test --locked -q --workspace --tests --no-fail-fast -- --ignored matrix").run() },
    Part { name: "findings", minutes: Some((1, 1)), count: None, run: |_| system_tests("findings:: --ignored").env("PROMTOOL", tools::promtool()?).run() },
    Part { name: "browser", minutes: Some((7, 6)), count: Some(("seeds of the lab", 3, 1)), run: check_in_browser },
    Part { name: "lab", minutes: Some((8, 8)), count: None, run: check_lab },
    Part { name: "advice", minutes: Some((4, 4)), count: None, run: |_| system_tests("advice:: --ignored --nocapture --test-threads 4").run() },
    Part { name: "sdk", minutes: Some((12, 10)), count: Some(("rounds of locks under faults", 100, 10)), run: |options| sdk::check_fully(options.count) },
    Part { name: "crash", minutes: Some((5, 1)), count: Some(("faults per strategy", 40, 8)), run: run_crash_tests },
    Part { name: "namespaces", minutes: Some((10, 2)), count: Some(("namespaces", 50, 10)), run: run_namespace_tests },
    Part { name: "nodes", minutes: Some((8, 5)), count: Some(("strategies", 7, 1)), run: run_node_list_tests },
    Part { name: "residency", minutes: Some((4, 1)), count: Some(("strategies", 7, 1)), run: run_auditor_search },
    Part { name: "embedding", minutes: Some((3, 3)), count: None, run: run_scheduler_tests },
    Part { name: "drill", minutes: Some((40, 12)), count: Some(("seeds", 30, 9)), run: run_drill },
    Part { name: "proxies", minutes: Some((20, 20)), count: None, run: run_proxy_tests },
    Part { name: "distance", minutes: Some((30, 25)), count: Some(("faults per strategy and mix of releases", 6, 3)), run: run_distance_tests },
    Part { name: "transactions", minutes: Some((10, 5)), count: Some(("rounds of faults", 3, 1)), run: run_transaction_tests },
    Part { name: "keyspaces", minutes: Some((15, 5)), count: Some(("MiB in each of 64 shards", 64, 1)), run: run_keyspace_tests },
    Part { name: "scrub", minutes: Some((3, 1)), count: Some(("keys", 1_000_000, 20_000)), run: measure_scrub },
    Part { name: "backups", minutes: Some((4, 1)), count: Some(("keys", 1_000_000, 20_000)), run: measure_backups },
    Part { name: "buckets", minutes: Some((6, 3)), count: Some(("MiB in the large store", 1024, 32)), run: run_bucket_tests },
    Part { name: "locks", minutes: Some((4, 1)), count: Some(("real rounds, and ten times as many simulated", 100, 12)), run: run_lock_tests },
    Part { name: "recipes", minutes: Some((4, 1)), count: Some(("rounds of faults, cycling through the strategies", 14, 2)), run: run_recipe_tests },
    Part { name: "partition", minutes: Some((3, 1)), count: Some(("faults per strategy", 20, 3)), run: run_partition_tests },
    Part { name: "power", minutes: Some((4, 2)), count: Some(("power losses per sync mode", 5, 2)), run: run_power_loss_tests },
    Part { name: "overload", minutes: Some((17, 5)), count: Some(("seconds per phase of a flood", 7, 4)), run: run_overload_checks },
    Part { name: "upgrade", minutes: Some((6, 2)), count: Some(("rolling upgrades per release, cycling through the strategies", 6, 1)), run: run_upgrade_tests },
    Part { name: "etcd", minutes: Some((11, 8)), count: Some(("seconds per run of the differential fuzzer", 60, 10)), run: run_etcd_compatibility_tests },
    Part { name: "zookeeper", minutes: Some((17, 6)), count: None, run: run_zookeeper_clients },
    Part { name: "fuzz", minutes: Some((8, 2)), count: Some(("seconds per parser", 60, 10)), run: |options| parser_fuzz::run(options.count, first_seed(1)?) },
    Part { name: "search", minutes: Some((7, 3)), count: Some(("states per partial search", 200_000, 10_000)), run: explore_state_space },
    Part { name: "sweep", minutes: None, count: Some(("seeds per strategy, at 3 and at 5 replicas", 20_000, 100)), run: run_seed_sweep },
    Part { name: "defects", minutes: None, count: Some(("seeds per defect at most", 10_000, 10_000)), run: run_seeded_defects },
    Part { name: "instructions", minutes: Some((1, 1)), count: None, run: count_instructions },
    Part { name: "bench", minutes: Some((3, 2)), count: Some(("paired rounds", 3, 1)), run: run_benchmarks },
    Part { name: "packages", minutes: Some((1, 1)), count: None, run: check_packages },
    Part { name: "kubernetes", minutes: Some((10, 10)), count: None, run: check_deployments },
];

#[derive(Debug, Default, Clone, PartialEq)]
struct Options {
    count: u64,
    is_quick: bool,
    pass_log: PassLog,
    filter: Option<String>,
}

pub(crate) fn describe_parts() -> String {
    let describe = |part: &Part| match part.count {
        Some((unit, default, quick)) if default != quick => format!("  {:<14}{unit}: {default} (--quick: {quick})\n", part.name),
        Some((unit, default, _)) => format!("  {:<14}{unit}: {default}\n", part.name),
        None => format!("  {}\n", part.name),
    };
    format!("parts, with their counts:\n{}", PARTS.iter().map(describe).collect::<String>())
}

/// Runs the parts. A failure does not stop the later ones.
pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    let mut summary = Summary::default();
    for (part, mut options) in parse(arguments).map_err(UsageError)? {
        options.pass_log.attach_to_work_tree()?;
        let command = part_command(part, &options);
        let estimate = part.minutes.map(|(default, quick)| Duration::from_secs(60 * if options.is_quick { quick } else { default }));
        summary.run(part.name, format!("{command} --resume"), || options.pass_log.run(&command, estimate, || (part.run)(&options)));
    }
    summary.finish()
}

/// Prints the commit at which each part last passed with these arguments.
pub(crate) fn print_status(arguments: &[&str]) -> Result<()> {
    for (part, mut options) in parse(arguments).map_err(UsageError)? {
        options.pass_log.attach_to_work_tree()?;
        println!("{:<14}{}", part.name, options.pass_log.describe(&part_command(part, &options))?);
    }
    Ok(())
}

/// The command that runs only this part. It is also the part's name in the pass log.
fn part_command(part: &Part, options: &Options) -> String {
    let seed = std::env::var("CONCUR_SEED").map(|seed| format!("CONCUR_SEED={seed} ")).unwrap_or_default();
    let count = part.count.map(|_| format!("={}", options.count)).unwrap_or_default();
    let filter = options.filter.as_ref().filter(|_| ["defects", "overload"].contains(&part.name));
    let filter = filter.map(|only| format!(" --only {only}")).unwrap_or_default();
    format!("{seed}cargo xtask full {}{count}{filter}{}", part.name, if options.is_quick { " --quick" } else { "" })
}

fn parse(arguments: &[&str]) -> Result<Vec<(&'static Part, Options)>, String> {
    let (mut options, mut selected_parts, mut arguments) = (Options::default(), Vec::new(), arguments.iter());
    while let Some(&argument) = arguments.next() {
        match argument {
            "--quick" => options.is_quick = true,
            "--resume" => options.pass_log.resume = true,
            "--budget" => {
                let minutes: u16 = arguments.next().and_then(|text| text.parse().ok()).ok_or("--budget needs a number of minutes")?;
                options.pass_log.deadline = Some(Instant::now() + Duration::from_secs(60 * u64::from(minutes)));
            }
            "--only" => options.filter = Some((*arguments.next().ok_or("--only needs a value")?).to_owned()),
            _ if argument.starts_with("--only=") => options.filter = Some(argument["--only=".len()..].to_owned()),
            _ => selected_parts.push(parse_part(argument)?),
        }
    }
    if selected_parts.is_empty() {
        selected_parts = PARTS.iter().map(|part| (part, None)).collect();
    }
    let is_selected = |name| selected_parts.iter().any(|(part, _)| part.name == name);
    if options.filter.is_some() && !is_selected("defects") && !is_selected("overload") {
        return Err("--only applies only to the parts `defects` and `overload`".into());
    }
    // If both parts run, the filter is a defect's name.
    let has_defects = is_selected("defects");
    let filter = |part: &Part| options.filter.clone().filter(|_| part.name == "defects" || !has_defects);
    let default_count = |part: &Part| part.count.map_or(0, |(_, default, quick)| if options.is_quick { quick } else { default });
    Ok(selected_parts
        .into_iter()
        .map(|(part, count)| (part, Options { count: count.unwrap_or(default_count(part)), filter: filter(part), ..options.clone() }))
        .collect())
}

fn parse_part(argument: &str) -> Result<(&'static Part, Option<u64>), String> {
    let (name, count) = argument.split_once('=').map_or((argument, None), |(name, count)| (name, Some(count)));
    let part = PARTS.iter().find(|part| part.name == name).ok_or_else(|| format!("unknown part or flag `{name}`"))?;
    match count.map(str::parse::<u64>) {
        None => Ok((part, None)),
        Some(_) if part.count.is_none() => Err(format!("the part `{name}` takes no count")),
        Some(Ok(count)) if count > 0 => Ok((part, Some(count))),
        Some(_) => Err(format!("`{argument}`: the count must be a positive integer")),
    }
}

/// The first seed of a randomised part. It is fixed unless `CONCUR_SEED` chooses another.
fn first_seed(default: u64) -> Result<u64> {
    std::env::var("CONCUR_SEED").map_or(Ok(default), |seed| seed.parse().with_context(|| format!("CONCUR_SEED={seed} is not a number")))
}

fn check_api(_: &Options) -> Result<()> {
    api::check()?;
    released::check_programs()
}

fn check_lab(_: &Options) -> Result<()> {
    ensure!(tools::is_root()?, "this part needs root, to create cgroups");
    command_line("cargo test --locked -q --workspace --test integration -- enumeration:: neighbours:: --ignored --nocapture").run()?;
    system_tests("lab:: --ignored --nocapture --test-threads 1").env("CONCUR_LAB_BINARY", tools::build_optimised_concur()?).run()
}

fn check_in_browser(options: &Options) -> Result<()> {
    tools::require(&["chromium", "python3"])?;
    let dir = target_path("lab");
    command(tools::build_concur()?).args(["lab", "--seeds", &options.count.to_string(), "--dir"]).arg(&dir).run()?;
    script("tests/browser/check_page.py").arg(dir.join("report.html")).arg("--shots").arg(dir.join("screenshots")).run()?;
    println!("screenshots are in {}", dir.join("screenshots").display());
    check_replays_in_browser()?;
    check_console_in_browser()
}

/// Checks the console on a real cluster, the layout of its views for a synthetic large one, and the tour that shows it.
fn check_console_in_browser() -> Result<()> {
    let (dir, concur) = (target_path("console"), tools::build_concur()?);
    script("tests/browser/check_console.py").arg(&concur).arg("--shots").arg(&dir).run()?;
    command_line("cargo test --locked -q --workspace --lib -- console::tests::large").env("CONCUR_CONSOLE_PAGES", &dir).run()?;
    for view in ["cluster", "namespaces", "latency", "load", "unmapped", "residency", "advice"] {
        script("tests/browser/check_page.py").arg(dir.join(format!("large-{view}.html"))).arg("--shots").arg(&dir).run()?;
    }
    script("tests/browser/picture_console.py").arg(&concur).arg(dir.join("tour.png")).run()?;
    println!("screenshots are in {}", dir.display());
    Ok(())
}

/// Checks every lesson, a replay with one group, one with two, and a failing one.
fn check_replays_in_browser() -> Result<()> {
    let dir = target_path("replay");
    command(tools::build_concur()?).args(["learn", "--dir"]).arg(&dir).run()?;
    for groups in ["1", "2"] {
        let page = dir.join(format!("groups-{groups}.html"));
        command(tools::build_concur()?).args(["check", "--seed", "91", "--groups", groups, "--replay"]).arg(page).run()?;
    }
    command_line("cargo build --locked -q --workspace --example failing_run").run()?;
    command(target_path("debug/examples/failing_run")).arg(dir.join("failing.html")).run()?;
    let mut pages = std::fs::read_dir(&dir)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    pages.retain(|page| page.extension().is_some_and(|extension| extension == "html"));
    pages.sort();
    script("tests/browser/check_replay.py").args(pages).arg("--shots").arg(dir.join("screenshots")).run()?;
    println!("screenshots are in {}", dir.join("screenshots").display());
    Ok(())
}

fn run_crash_tests(options: &Options) -> Result<()> {
    let mut tests = system_tests("crashes:: --include-ignored --skip sample --nocapture --test-threads 3");
    tests.env("CONCUR_KILL_ROUNDS", options.count.to_string()).env("CONCUR_KILL_SEED", first_seed(2)?.to_string()).run()
}

fn run_namespace_tests(options: &Options) -> Result<()> {
    let mut tests = system_tests("directory::life_cycle directory::growth --test-threads 1");
    tests.env("CONCUR_NAMESPACE_COUNT", options.count.to_string()).env("CONCUR_KILL_SEED", first_seed(2)?.to_string()).run()?;
    if options.is_quick { Ok(()) } else { system_tests("directory::idle_cost --ignored --nocapture").run() }
}

fn run_node_list_tests(options: &Options) -> Result<()> {
    ensure!(tools::is_root()?, "this part needs root, to create mount namespaces");
    command_line("cargo test --locked -q --workspace --test integration -- --ignored bootstrap::deeper_search").run()?;
    system_tests("directory::node_list --ignored --skip every_disk --test-threads 2").run()?;
    for strategy in tools::strategies()?.iter().take(options.count.try_into()?) {
        system_tests("directory::node_list::every_disk --ignored").env("CONCUR_TEST_STRATEGY", strategy).run()?;
    }
    Ok(())
}

fn run_auditor_search(options: &Options) -> Result<()> {
    for strategy in tools::strategies()?.iter().take(options.count.try_into()?) {
        system_tests("directory::auditor --ignored").env("CONCUR_TEST_STRATEGY", strategy).run()?;
    }
    Ok(())
}

/// `--quick` measures the debug build.
fn measure_scrub(options: &Options) -> Result<()> {
    let mut test = system_tests("scrub_cost:: --ignored --nocapture");
    if !options.is_quick {
        test.env("CONCUR_SCRUB_BINARY", tools::build_optimised_concur()?);
    }
    test.env("CONCUR_SCRUB_KEYS", options.count.to_string()).run()
}

/// `--quick` measures the debug build.
fn measure_backups(options: &Options) -> Result<()> {
    tools::require(&["etcdctl", "python3"])?;
    let binary = if options.is_quick { tools::build_concur()? } else { tools::build_optimised_concur()? };
    script("tests/compat/backup_cost.py").arg(binary).arg(options.count.to_string()).arg(tools::current_etcd()?).run()
}

fn run_bucket_tests(options: &Options) -> Result<()> {
    ensure!(tools::is_root()?, "this part needs root, to create network namespaces");
    tools::require(&["openssl", "python3"])?;
    let (weed, concur) = (tools::seaweedfs()?, tools::build_optimised_concur()?);

    script("tests/deployment/buckets.py").arg(&concur).arg(options.count.to_string()).env("WEED", &weed).run()?;
    interfaces::chart_tests()?.args(["-k", "encrypted_backups"]).env("CONCUR_BINARY", concur).env("WEED", weed).run()
}

fn run_lock_tests(options: &Options) -> Result<()> {
    tools::require(&["etcdctl", "mvn", "python3"])?;
    let python_dir = sdk::install_from_source()?.with_file_name("");
    command_line("cargo test --locked -q --workspace --test integration -- locks:: --nocapture")
        .env("CONCUR_LOCK_SIMULATED_ROUNDS", options.count.saturating_mul(10).to_string())
        .run()?;
    system_tests("locks:: --include-ignored")
        .env("CONCUR_LOCK_ROUNDS", options.count.to_string())
        .env("CONCUR_RELEASED_BINARY", released::build_binary("0458f46")?)
        .env("CONCUR_RELEASED_LOCK_CLIENT", released::build_lock_client()?)
        .env("PATH", format!("{}:{}", python_dir.display(), std::env::var("PATH")?))
        .run()
}

fn run_recipe_tests(options: &Options) -> Result<()> {
    system_tests("watches:: --ignored --test-threads 4").run()?;
    system_tests("recipes:: --ignored --nocapture").env("CONCUR_RECIPE_ROUNDS", options.count.to_string()).run()
}

fn run_partition_tests(options: &Options) -> Result<()> {
    system_tests("recovery::stale_state --ignored").run()?;
    ensure!(tools::is_root()?, "this part needs root, to create network namespaces");
    tools::require(&["ip", "nsenter", "unshare"])?;
    let mut tests = system_tests("partitions:: --ignored --nocapture --test-threads 3");
    tests.env("CONCUR_PARTITION_ROUNDS", options.count.to_string()).env("CONCUR_PARTITION_SEED", first_seed(1)?.to_string()).run()
}

fn run_scheduler_tests(_: &Options) -> Result<()> {
    command_line("cargo test --locked -q --workspace --test replication -- --ignored").run()?;
    command_line("cargo build --locked -q --workspace --bin scheduler --example embedded-member").run()?;
    command_line("python3 tests/drill/scheduler.py").arg(tools::build_concur()?).run()
}

fn run_drill(options: &Options) -> Result<()> {
    ensure!(tools::is_root()?, "this part needs root, to create network namespaces");
    tools::require(&["ip", "nft", "openssl", "setpriv"])?;
    system_tests("directory_recovery:: directory::disasters:: --ignored").run()?;
    system_tests("returning_nodes:: strict_access:: --ignored").run()?;

    command_line("cargo build --locked -q --workspace --example embedded-member").run()?;
    let first = first_seed(0)?;
    let seeds = (first..first + options.count).map(|seed| seed.to_string());
    // The tests' copy of the program always supports object storage.
    let concur = tools::build_concur()?.with_file_name("concur-under-test");
    let mut drill = command(sdk::install_from_source()?);
    drill.arg("tests/drill/drill.py").arg(concur).args(seeds).env("WEED", tools::seaweedfs()?).run()
}

fn run_proxy_tests(_: &Options) -> Result<()> {
    tools::require(&["openssl", "python3"])?;
    script("tests/proxies/commands.py").arg(tools::build_concur()?).env("PATH", tools::path_with_proxies()?).run()?;
    sdk::check_behind_proxies()
}

fn run_distance_tests(options: &Options) -> Result<()> {
    tools::require(&["openssl", "python3"])?;
    let mut histories = system_tests("distance::distant_members --ignored --nocapture");
    // Release 769740c5 is the last without quorum reads and direct votes.
    histories.env("CONCUR_RELEASED_BINARY", released::build_binary("769740c5")?);
    histories.env("CONCUR_KILL_ROUNDS", options.count.to_string()).run()?;
    script("tests/proxies/distance.py").arg(tools::build_concur()?).run()
}

fn run_transaction_tests(options: &Options) -> Result<()> {
    tools::require(&["etcdctl"])?;
    let (python, current_binary, rounds) = (sdk::install_from_source()?, tools::build_concur()?, options.count.to_string());
    let test = |name: &str| {
        let mut test = command(&python);
        test.arg(format!("tests/transactions/{name}.py")).arg(&current_binary);
        test
    };
    for name in ["bank", "list_append", "etcd_clients"] {
        test(name).args(["--rounds", &rounds]).run()?;
    }
    sdk::build_programs()?;
    sdk::with_programs(test("functions"))?.arg(released::checkout("769740c5")?).args(["--rounds", &rounds]).run()?;
    test("residency").run()?;
    test("latency").run()?;
    // Release 87b69355 is the last without transactions.
    let released_binary = released::build_binary("87b69355")?;
    test("upgrade").arg(&released_binary).run()?;
    test("throughput").arg(&released_binary).args(["--rounds", &rounds]).run()
}

fn run_keyspace_tests(options: &Options) -> Result<()> {
    tools::require(&["etcdctl"])?;
    let (python, binary) = (sdk::install_from_source()?, tools::build_optimised_concur()?);
    command(&python).arg("tests/keyspaces/growth.py").arg(&binary).run()?;
    command(&python).arg("tests/keyspaces/cost.py").arg(&binary).args(["--shard-mib", &options.count.to_string()]).run()
}

fn run_power_loss_tests(options: &Options) -> Result<()> {
    ensure!(tools::is_root()?, "this part needs root, to mount file systems");
    tools::require(&["mkfs.ext4", "mkfs.xfs", "mkfs.btrfs", "fallocate", "python3"])?;
    script("tests/power/power_loss.py").arg(tools::build_concur()?).arg(options.count.to_string()).run()?;
    system_tests("file_systems:: --ignored").run()?;
    system_tests("group_threads:: --ignored").run()
}

fn run_overload_checks(options: &Options) -> Result<()> {
    system_tests("volume:: --ignored").run()?;
    ensure!(tools::is_root()?, "this part needs root, to create cgroups and network namespaces");
    tools::require(&["ip", "nsenter", "strace", "unshare"])?;
    overload::run(options.filter.as_deref(), options.count, options.is_quick)
}

fn run_upgrade_tests(options: &Options) -> Result<()> {
    tools::require(&["etcdctl", "python3"])?;
    let (current_binary, strategies, mut upgrades) = (tools::build_concur()?, tools::strategies()?, Vec::new());
    for commit in released::commits()? {
        let released_binary = released::build_binary(&commit)?;
        for strategy in
            strategies.iter().filter(|strategy| released::has_strategy(&commit, strategy)).cycle().take(options.count.try_into()?)
        {
            let mut upgrade = script("tests/released/upgrade.py");
            upgrade.arg(&released_binary).arg(&current_binary).arg(strategy);
            upgrades.push(upgrade);
        }
        let mut grpc_upgrade = script("tests/released/upgrade.py");
        grpc_upgrade.arg(&released_binary).arg(&current_binary).args(["raft", "grpc"]);
        upgrades.push(grpc_upgrade);
    }
    run_parallel(2, upgrades)?;
    // Release 0458f46 adds members outside a namespace's jurisdiction.
    script("tests/released/jurisdiction.py").arg(released::build_binary("0458f46")?).arg(&current_binary).run()?;
    // Release 87b69355 verifies the operator only in the primary namespace, and copies its password to each tenant.
    script("tests/released/operators.py").arg(released::build_binary("87b69355")?).arg(&current_binary).run()?;
    // Release 87b69355 has a directory, and holds its namespaces at feature level 4.
    script("tests/released/added_member.py").arg(released::build_binary("87b69355")?).arg(&current_binary).run()?;
    script("tests/released/restore_during_upgrade.py").arg(released::build_binary("769740c5")?).arg(&current_binary).run()?;
    script("tests/released/direct_votes.py").arg(released::build_binary("769740c5")?).arg(&current_binary).run()?;
    // Release 87b69355 expands all ACLs of a multi at once.
    script("tests/released/large_multi.py").arg(released::build_binary("87b69355")?).arg(&current_binary).run()?;
    // Release 0458f46 builds every response in memory, without a size limit.
    let unbounded_binary = released::build_binary("0458f46")?;
    script("tests/released/large_requests.py").arg(unbounded_binary).arg(current_binary).run()
}

fn run_etcd_compatibility_tests(options: &Options) -> Result<()> {
    tools::require(&["curl", "etcdctl", "mvn", "npm", "openssl", "protoc"])?;
    tools::require_venv()?;
    let (concur, current_etcd, debian_etcd) = (tools::build_concur()?, tools::current_etcd()?, tools::debian_etcd()?);
    let names = ["gateway.sh", "snapshots.py", "etcdctl.sh", "clients/run.sh", "namespaces.sh", "kubernetes.sh"];
    let mut suites = names.map(|name| script(&format!("tests/compat/{name}")));
    suites[0].arg(target_path("debug/etcd"));
    suites[1].arg(&concur).arg(&current_etcd).arg(&debian_etcd);
    suites[2].arg(&concur).arg("raft").args(["etcdctl-3.5.0", "etcdctl"].map(|name| current_etcd.join(name)));
    suites[3].arg(&concur).arg("raft");
    suites[4].arg(&concur);
    suites[5].arg(&concur).arg(tools::kubernetes()?.join("kube-apiserver"));
    run_parallel(2, suites.into())?;

    // The tests of etcd's changes and limits must hold for etcd itself.
    let current_etcd = current_etcd.join("etcd");
    command_line("cargo test --locked -q --package concur-server --test integration -- changes:: limits::")
        .env("CONCUR_TEST_ETCD", &current_etcd)
        .run()?;

    let runs = [(&current_etcd, "raft", 1), (&current_etcd, "multipaxos", 3), (&current_etcd, "mencius", 3), (&debian_etcd, "raft", 3)];
    for ((etcd, strategy, members), seed) in runs.into_iter().zip(first_seed(31_313)?..) {
        fuzzer_command(etcd, strategy, members, seed)?.args(["--time", &format!("{}s", options.count)]).run()?;
    }
    Ok(())
}

/// `--quick` omits Curator's tests, which take the longest.
fn run_zookeeper_clients(options: &Options) -> Result<()> {
    system_tests("zoo_cfg:: --ignored").run()?;
    tools::require(&["mvn", "openssl", "timeout"])?;
    tools::require_venv()?;
    let suites: &[&str] = if options.is_quick { &["zkcli", "kafka", "kazoo"] } else { &[] };
    script("tests/compat/zookeeper/run.sh").arg(tools::build_concur()?).arg(target_path("tools/zookeeper")).args(suites).run()
}

fn explore_state_space(options: &Options) -> Result<()> {
    let mut tests = command_line(
        "cargo test --locked -q --package concur-decision --test integration -- state_space_search:: --include-ignored --nocapture",
    );
    tests.env("EXPLORE_STATES_MAX", options.count.to_string()).run()
}

fn run_seed_sweep(options: &Options) -> Result<()> {
    command_line("cargo build --locked -q --profile sweep --package concur-sim --example check").run()?;
    let (strategies, first) = (tools::strategies()?, first_seed(1_000_000)?);
    // A seed of a special mode simulates far more messages, so those modes run fewer seeds.
    for (mode, divisor) in [
        ("--replicas 3", 1),
        ("--replicas 5", 1),
        ("--namespaces", 10),
        ("--disasters", 10),
        ("--tree", 10),
        ("--transactions", 10),
        ("--keyspaces", 10),
        ("--collections", 10),
        ("--overload", 200),
    ] {
        for strategy in &strategies {
            let arguments = format!("{mode} --strategy {strategy} --first {first} --seeds {}", (options.count / divisor).max(3));
            let sweep = || command(target_path("sweep/examples/check")).args(arguments.split(' ')).run();
            options.pass_log.run(&format!("check {arguments}"), Some(Duration::ZERO), sweep)?;
        }
    }
    Ok(())
}

fn run_seeded_defects(options: &Options) -> Result<()> {
    tools::require(&["timeout"])?;
    defects::run(options.filter.as_deref(), options.count, &options.pass_log)
}

fn count_instructions(_: &Options) -> Result<()> {
    tools::require(&["python3", "valgrind"])?;
    // The baseline holds the counts of the shipped build.
    command_line("cargo build --locked -q --profile dist --bin concur --features concur-cli/object-storage").run()?;
    script("tools/instructions/count.py").arg(target_path("dist/concur")).arg("--profiles").arg(target_path("instructions")).run()
}

/// Compares speed and size with etcd. No result is asserted.
fn run_benchmarks(options: &Options) -> Result<()> {
    let etcd = tools::current_etcd()?.join("etcd");
    let concur = tools::build_optimised_concur()?;
    let compare = format!("compare --rounds {} -c 1,64 -d 1s --warm-up 300ms --no-syncs", options.count);
    for arguments in [&compare, "large --keys 50000 --reads 5000"] {
        command(&concur).arg("bench").args(arguments.split(' ')).arg("--dir").arg(target_path("")).arg("--etcd").arg(&etcd).run()?;
    }
    Ok(())
}

/// Builds the packages and runs the demo from each of them. `--quick` packages the release profile instead of `dist`.
fn check_packages(options: &Options) -> Result<()> {
    tools::require(&["dpkg-deb"])?;
    script("packaging/build").env("CONCUR_PROFILE", if options.is_quick { "release" } else { "dist" }).run()?;
    let unpacked_dir = target_path("dist/unpacked");
    let unpack = "rm -rf unpacked && mkdir unpacked && tar -xzf concur-*.tar.gz -C unpacked && dpkg-deb -x concur_*.deb unpacked/deb";
    command("sh").args(["-c", unpack]).current_dir(target_path("dist")).run()?;
    let mut binaries: Vec<_> = files_below(&unpacked_dir)?.into_iter().filter(|path| path.ends_with("bin/concur")).collect();
    ensure!(binaries.len() == 2, "expected one binary in the archive and one in the Debian package: {binaries:?}");
    binaries.push(target_path("dist/container/concur"));
    binaries.push(sdk::install_released_wheel(&unpacked_dir.join("venv"))?);
    binaries.iter().try_for_each(|binary| command(binary).args(["demo", "--once"]).run())
}

fn check_deployments(_: &Options) -> Result<()> {
    ensure!(tools::is_root()?, "this part needs root, to create network namespaces");
    tools::require(&["curl", "etcdctl", "ip", "nsenter", "openssl", "python3", "unshare"])?;
    let arguments = [tools::build_concur()?, tools::kubernetes()?];
    script("tests/deployment/machines.py").args(&arguments).run()?;
    script("tests/deployment/chart.py").args(&arguments).run()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(arguments: &[&str]) -> Result<Vec<(&'static str, u64)>, String> {
        Ok(parse(arguments)?.into_iter().map(|(part, options)| (part.name, options.count)).collect())
    }

    #[test]
    fn explicit_count_overrides_quick() {
        assert_eq!(counts(&["sweep=7", "power", "--quick"]).unwrap(), [("sweep", 7), ("power", 2)]);
        assert_eq!(counts(&["power"]).unwrap(), [("power", 5)]);
        assert_eq!(counts(&[]).unwrap().len(), PARTS.len());
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        for arguments in [
            &["swep"][..],
            &["sweep=0"],
            &["sweep=many"],
            &["api=3"],
            &["--budget", "soon"],
            &["sweep", "--only=x"],
            &["defects", "--only"],
        ] {
            assert!(counts(arguments).is_err(), "{arguments:?}");
        }
    }

    #[test]
    fn contributing_page_lists_every_part() {
        let page = crate::shell::read_file(&crate::shell::repository_root().join("CONTRIBUTING.md")).unwrap();
        for part in PARTS {
            assert!(page.contains(&format!("\n| `{}` |", part.name)), "{}", part.name);
        }
    }
}
