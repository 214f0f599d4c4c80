//! A *worker* is a copy of xtask that runs one check, with its output in a log.
//!
//! It leads a process group, and ends that group when its standard input closes. The runner holds the other end of that pipe, so a check's
//! servers also stop if the runner is interrupted or killed.

use super::{IncompleteError, Job};
use crate::check::{Check, Load};
use crate::shell::{CommandExt, command, command_line, repository_root, target_path};
use anyhow::{Context, Result, bail};
use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// A step of the gate that takes this long is stuck. A part has no limit, because its count has none.
const STEP_DURATION_MAX: Duration = Duration::from_secs(60 * 60);

/// The worker's side: runs a check with the options that the runner has encoded.
pub(crate) fn main(check: &Check, options: &str) -> Result<()> {
    std::thread::spawn(|| {
        let _ = std::io::stdin().read_line(&mut String::new());
        terminate_group(std::process::id());
    });
    (check.run)(&serde_json::from_str(options)?)
}

/// The runner's side: starts a worker and waits for it.
pub(super) fn run(job: &Job) -> Result<()> {
    println!("started {}", job.check.name);
    let log = File::create(log_path(job.check))?;
    let mut worker = command_line(if job.check.load == Load::Computes { "nice -n 15" } else { "nice -n 0" });
    worker.arg(worker_program()?).args(["worker", job.check.name]).arg(serde_json::to_string(&job.options)?);
    worker.env("CARGO_MANIFEST_DIR", repository_root().join("tools/xtask")).env("PYTHONUNBUFFERED", "1");
    worker.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log).process_group(0);
    let mut worker = worker.spawn().context("cannot start a worker")?;

    let start = Instant::now();
    let is_stuck = || job.check.name.starts_with("ci/") && start.elapsed() > STEP_DURATION_MAX;
    while worker.try_wait()?.is_none() && !is_stuck() {
        std::thread::sleep(Duration::from_millis(100));
    }
    terminate_group(worker.id());

    let status = worker.wait()?;
    match status.code() {
        Some(0) => Ok(()),
        Some(code) if code == i32::from(IncompleteError::EXIT_CODE) => {
            let log = read_log(job.check);
            Err(IncompleteError(log.lines().last().unwrap_or_default().trim_start_matches("incomplete: ").into()).into())
        }
        _ if is_stuck() => bail!("it did not end within {} minutes", STEP_DURATION_MAX.as_secs() / 60),
        _ => bail!("{status}"),
    }
}

pub(super) fn log_path(check: &Check) -> PathBuf {
    target_path(&format!("checks/{}.log", check.name.replace('/', "-")))
}

pub(super) fn read_log(check: &Check) -> String {
    String::from_utf8_lossy(&std::fs::read(log_path(check)).unwrap_or_default()).into_owned()
}

/// A second link to this program, because a check's Cargo command may replace the first.
fn worker_program() -> Result<PathBuf> {
    static LINK: OnceLock<std::io::Result<()>> = OnceLock::new();
    let program = target_path("checks/xtask");
    let create_link = || {
        let _ = std::fs::remove_file(&program);
        std::fs::hard_link(std::env::current_exe()?, &program)
    };
    LINK.get_or_init(create_link).as_ref().with_context(|| format!("cannot create {}", program.display()))?;
    Ok(program)
}

fn terminate_group(leader: u32) {
    // The group may be empty already. A server that a test has paused handles the signal only once it continues.
    let _ = command("sh").args(["-c", &format!("trap '' TERM PIPE; kill -TERM -{leader}; kill -CONT -{leader}")]).capture();
}
