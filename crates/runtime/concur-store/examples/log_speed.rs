//! Measures the latency of a group commit on this machine: `cargo run --release -p concur-store --example log_speed -- DIRECTORY`. It
//! writes small frames to a new log in DIRECTORY, syncs each, and prints the median and p99.

use std::time::Instant;

use concur_store::log::{Disk, FileDisk, GroupId, Log, LogOptions};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = std::env::args().nth(1).ok_or("usage: log_speed DIRECTORY (a directory that does not exist yet)")?;
    let disk = FileDisk::open(&directory)?;
    if !disk.list()?.is_empty() {
        return Err(format!("{directory} already contains a log").into());
    }
    let started_at = Instant::now();
    let (mut log, _) = Log::open(disk, LogOptions::default())?;
    println!("created in {:?}, O_DIRECT {}", started_at.elapsed(), log.disk().is_direct());
    for phase in ["first pass", "while recycling"] {
        let mut latencies = Vec::new();
        for _ in 0..40_000 {
            let commit_started_at = Instant::now();
            log.append(GroupId(1), &[7; 300]);
            log.write()?;
            log.sync()?;
            latencies.push(commit_started_at.elapsed());
            if latencies.len() % 5_000 == 0 {
                log.checkpoint(GroupId(1), [b"everything"]);
            }
        }
        latencies.sort_unstable();
        let (p50, p99, max) = (latencies[latencies.len() / 2], latencies[latencies.len() / 100 * 99], latencies[latencies.len() - 1]);
        println!("{phase}: write and sync p50 {p50:?}, p99 {p99:?}, max {max:?}, {} MiB in use", log.bytes_in_use() >> 20);
    }
    drop(log);
    let started_at = Instant::now();
    let (_, recovered) = Log::open(FileDisk::open(&directory)?, LogOptions { must_exist: true, ..LogOptions::default() })?;
    let record_count = recovered.groups.values().map(Vec::len).sum::<usize>();
    println!("reopened in {:?} with {record_count} records", started_at.elapsed());
    Ok(())
}
