//! Prints how the write throughput of a keyspace grows with its nodes.
//!
//! `cargo run --release -p concur-simulations --example keyspace -- [nodes=3,9] [shards=N] [clients=N] [skew=X] [transactions=PERCENT] [seconds=X]`

use concur_simulations::transactions::{KeyspaceLoad, keyspace_capacity};
use std::time::Duration;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (mut load, mut node_counts) =
        (KeyspaceLoad::new(concur_decision::find("raft").ok_or("no such strategy")?, 3), vec![3, 9, 18, 32, 64]);
    for argument in std::env::args().skip(1) {
        match argument.split_once('=') {
            Some(("nodes", list)) => node_counts = list.split(',').map(str::parse).collect::<Result<_, _>>()?,
            Some(("shards", count)) => load.shard_count = count.parse()?,
            Some(("clients", count)) => load.client_count = count.parse()?,
            Some(("skew", skew)) => load.skew = skew.parse()?,
            Some(("transactions", percent)) => load.transactions_per_million = u32::from(percent.parse::<u8>()?) * 10_000,
            Some(("seconds", seconds)) => load.duration = Duration::try_from_secs_f64(seconds.parse()?)?,
            _ => return Err(format!("unknown argument `{argument}`").into()),
        }
    }
    println!("nodes  writes/s  conflict rate  mean utilisation  highest");
    for node_count in node_counts {
        load.node_count = node_count;
        let result = keyspace_capacity(&load).map_err(|violation| violation.to_string())?;
        let (mean, highest) =
            (result.utilisations.iter().sum::<f64>() / node_count as f64, result.utilisations.iter().copied().fold(0.0, f64::max));
        println!("{node_count:5}  {:8.0}  {:13.2}  {mean:16.2}  {highest:7.2}", result.writes_per_second, result.conflict_rate);
    }
    Ok(())
}
