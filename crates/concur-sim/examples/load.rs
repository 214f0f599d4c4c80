//! Reports the load simulator's results and speed with the costs of a typical machine. It simulates five sites with twenty clients each,
//! and then `concur bench` against three members on one two-core machine.

use concur_sim::latency::{PUBLISHED_TOPOLOGIES, Topology};
use concur_sim::load::{Bench, Clients, Cost, Load, run};
use std::error::Error;
use std::time::{Duration, Instant};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> Result<(), Box<dyn Error>> {
    let (_, csv) = PUBLISHED_TOPOLOGIES.iter().find(|(name, _)| *name == "sosp13-5").ok_or("the topology sosp13-5 is missing")?;
    for &strategy in concur_decision::registry() {
        let base_load = Load::new(strategy, Topology::parse(csv)?.rtt);
        let clients = (0..5).map(|place| Clients::at(place, 20)).collect();
        let load = Load { clients, cost: Cost::machine(), warm_up: Duration::ZERO, lasts: Duration::from_secs(60), ..base_load };
        let started_at = Instant::now();
        let result = run(&load)?;
        let elapsed_s = started_at.elapsed().as_secs_f64();
        let (write_count, name) = (result.answers.len() as f64, strategy.traits.name);
        println!(
            "{name:10}  {:6.0} simulated writes/s, {:.1} events per write",
            write_count / elapsed_s,
            result.events as f64 / write_count
        );
    }
    let raft = concur_decision::find("raft").ok_or("raft is not registered")?;
    for clients in [1, 8, 64, 256] {
        let Bench { throughput, p50_us, .. } = Bench::of(clients, &run(&Load::of_bench(raft, clients, 2, Cost::machine()))?);
        println!("{clients:3} clients on one machine: {throughput:6.0} writes/s, median {p50_us:5.0} µs");
    }
    Ok(())
}
