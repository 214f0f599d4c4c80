//! Prints a cost file fitted to your machine. `crates/concur-sim/README.md` describes the measurements that it needs.

use concur_sim::load::{Bench, Cost, FittedCost, Load, run};
use std::error::Error;
use std::io::read_to_string;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Parses the result of one `concur bench` run: clients, writes per second, and then, in microseconds, the median latency and the CPU time
/// per write of the servers and of the load generator.
fn parse_bench(line: &str) -> Result<Bench, Box<dyn Error>> {
    let numbers = line.split_whitespace().map(str::parse).collect::<Result<Vec<f64>, _>>()?;
    let &[clients, throughput, p50_us, servers_us, generator_us] = numbers.as_slice() else {
        return Err(format!("`{line}` has {} numbers instead of 5", numbers.len()).into());
    };
    Ok(Bench { clients: clients as usize, throughput, p50_us, servers_us, generator_us })
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let (Some(machine), Some(date)) = (arguments.next(), arguments.next()) else { return Err("usage: fit MACHINE DATE < measured".into()) };
    let cores = std::thread::available_parallelism()?.get();
    let raft = concur_decision::find("raft").ok_or("raft is not registered")?;
    let measurements = read_to_string(std::io::stdin())?.lines().map(parse_bench).collect::<Result<Vec<_>, _>>()?;
    let cost = Cost::fit(&measurements, raft, cores)?;
    eprintln!("clients  writes/s  p50 µs  servers µs  generator µs   measured, then simulated");
    for bench in &measurements {
        for bench in [*bench, Bench::of(bench.clients, &run(&Load::of_bench(raft, bench.clients, cores, cost))?)] {
            let Bench { clients, throughput, p50_us, servers_us, generator_us } = bench;
            eprintln!("{clients:7}  {throughput:8.0}  {p50_us:6.0}  {servers_us:10.1}  {generator_us:12.1}");
        }
    }
    print!("{}", FittedCost { machine, date, cost });
    Ok(())
}
