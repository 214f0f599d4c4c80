//! The load generator behind `concur bench`.
//!
//! Internal: only what the public crates, such as `concur`, re-export from here is stable.
//!
//! The generator uses etcd's v3 API, ZooKeeper's protocol or `concur-client`, so it can drive Concur, etcd, ZooKeeper or any compatible server.
//!
//! A run is either a closed loop (a fixed number of clients, each with one operation in flight) or an open loop (a fixed rate, with latency
//! measured from each operation's scheduled time). It reports throughput, latency percentiles and failures by kind. Given the servers'
//! process IDs, it also reports their CPU time per operation and their memory. The suites in `tools/bench-suites` build on the public
//! modules.
//!
//! Responses are not checked for correctness. That is the job of the simulator and the checkers.

pub mod args;
mod error;
pub mod grpc_client;
pub mod load;
pub mod load_client;
pub mod measurement;
mod output;
pub mod precise_timer;
mod report_format;
pub mod resource_usage;
pub mod workload;
mod zookeeper_client;
mod zookeeper_connection;

use load_client::ClientProtocol;

pub use args::{LoadArgs, OutputFormat, parse_region};
pub use error::BenchError;
pub use grpc_client::Endpoint;
pub use measurement::{Latency, LoadReport};
pub use output::{finish, print_progress, to_json, write_stdout};
pub use report_format::format_micros;
pub use resource_usage::ServerUsage;
pub use workload::Workload;
pub use zookeeper_connection::ZooKeeperConnection;

/// Performs a load run, writing the report to stdout and progress to stderr.
///
/// Returns the process exit code: 0 on success, 1 if the measurement failed, 2 if a server was unreachable, and 3 for invalid arguments.
pub fn run(args: &LoadArgs) -> i32 {
    finish(run_load(args))
}

fn run_load(args: &LoadArgs) -> Result<(), BenchError> {
    let plan = build_plan(args)?;
    let report = load::run(&plan)?;
    if report.servers.is_none() && !plan.server_pids.is_empty() {
        print_progress("warning: a server process exited during the measurement window; server resource usage is unknown");
    }
    write_stdout(&match args.output {
        OutputFormat::Table => report_format::format_load(&report),
        OutputFormat::Json => to_json(&report)?,
    })?;
    if report.operations == 0 {
        return Err(BenchError::MeasurementFailed("no operation completed within the measurement window".into()));
    }
    Ok(())
}

/// Performs a single load run and returns its report.
pub fn measure(args: &LoadArgs) -> Result<LoadReport, BenchError> {
    load::run(&build_plan(args)?)
}

fn build_plan(args: &LoadArgs) -> Result<load::LoadPlan, BenchError> {
    check_protocol_flags(args)?;
    let server_pids = match &args.server_name {
        Some(name) => resource_usage::find_pids_by_name(name)?,
        None => args.server_pids.clone(),
    };
    let (protocol, connections) = if args.zookeeper {
        (ClientProtocol::ZooKeeper, args.clients)
    } else if args.native || args.client_profile.is_some() {
        (ClientProtocol::Native, args.threads)
    } else {
        (ClientProtocol::Etcd, args.connections.unwrap_or(load::CONNECTIONS_PER_ENDPOINT * args.endpoints.len()))
    };
    let profile_options = args.client_profile.as_deref().map(load_profile).transpose()?;
    let endpoints = match &profile_options {
        Some(options) => {
            let parsed = options.endpoints.iter().map(|endpoint| concur_tls::host_port(endpoint).parse());
            parsed.collect::<Result<_, _>>().map_err(BenchError::InvalidArgument)?
        }
        None => args.endpoints.clone(),
    };
    Ok(load::LoadPlan {
        protocol,
        endpoints,
        profile_options,
        client_region: args.client_region.clone(),
        client_count: args.clients,
        connection_count: connections.min(args.clients),
        thread_count: args.threads.min(args.clients),
        workload: args.workload,
        read_ratio: args.read_ratio,
        value_bytes: args.value_bytes,
        key_count: args.keys,
        key_prefix: args.key_prefix.clone(),
        seed: args.seed,
        stop_condition: args.operations.map_or(load::StopCondition::Elapsed(args.duration), load::StopCondition::Operations),
        warm_up: args.warm_up,
        rate: args.rate,
        timeout: args.timeout,
        server_pids,
        populate_keys: (args.zookeeper || args.workload.has_reads()) && !args.no_fill,
        show_progress: true,
    })
}

fn load_profile(path: &std::path::Path) -> Result<concur_client::Options, BenchError> {
    let options = concur_client::Profile::load(path).and_then(|profile| profile.options());
    options.map_err(|error| BenchError::InvalidArgument(error.to_string()))
}

/// Refuses the flags that have no meaning in the chosen protocol.
fn check_protocol_flags(args: &LoadArgs) -> Result<(), BenchError> {
    let refuse = |message: &str| Err(BenchError::InvalidArgument(message.into()));
    if !args.zookeeper {
        return if args.workload == Workload::Create {
            refuse("--workload create needs --zookeeper; etcd's API has only put")
        } else {
            Ok(())
        };
    }
    if args.connections.is_some() {
        return refuse("--connections does not apply to --zookeeper, where each client has its own connection; set --clients instead");
    }
    if args.client_region.is_some() {
        return refuse("--client-region (CONCUR_CLIENT_REGION) does not apply to --zookeeper, whose requests carry no region; remove it");
    }
    if args.workload == Workload::GetSerializable {
        return refuse("--workload get-serializable does not apply to --zookeeper, where every get is local; use --workload get");
    }
    let first_path = zookeeper_client::node_path(format!("{}0", args.key_prefix).as_bytes());
    concur_tree::validate_path(&first_path)
        .or_else(|_| refuse(&format!("--key-prefix `{}` does not begin a valid ZooKeeper path; use one such as bench/", args.key_prefix)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use std::time::Duration;

    #[derive(Debug, Parser)]
    struct Cli {
        #[command(flatten)]
        bench: LoadArgs,
    }

    pub(crate) fn parse(line: &str) -> Result<LoadArgs, clap::Error> {
        Cli::try_parse_from(std::iter::once("bench").chain(line.split_whitespace())).map(|cli| cli.bench)
    }

    #[test]
    fn default_is_a_closed_loop_of_puts() {
        let plan = build_plan(&parse("").unwrap()).unwrap();
        assert_eq!((plan.workload, plan.client_count, plan.connection_count, plan.rate), (Workload::Put, 64, 3, None));
        assert_eq!((plan.value_bytes, plan.key_count, plan.populate_keys), (256, 10_000, false));
        assert_eq!(plan.stop_condition, load::StopCondition::Elapsed(Duration::from_secs(10)));
    }

    #[test]
    fn flags_determine_the_plan() {
        let line = "--endpoints 127.0.0.1:1,http://127.0.0.1:2 --workload get -c 4 --rate 1500.5 -n 100 --server-pids 7,8 -o json";
        let args = parse(line).unwrap();
        assert_eq!((args.output, args.server_pids.as_slice()), (OutputFormat::Json, [7, 8].as_slice()));
        let plan = build_plan(&args).unwrap();
        assert_eq!((plan.endpoints.len(), plan.connection_count, plan.rate, plan.populate_keys), (2, 4, Some(1500.5), true));
        assert_eq!(plan.stop_condition, load::StopCondition::Operations(100));
    }

    #[test]
    fn invalid_flags_are_rejected() {
        let invalid_command_lines = [
            "--clients 0",
            "--keys 0",
            "--read-ratio 1.5",
            "--rate 0",
            "--rate -1",
            "--duration 10",
            "--duration 10parsecs",
            "--duration -1s",
            "--duration 99999999h",
            "--endpoints https://x:1",
            "--endpoints nowhere",
            "--duration 1s --operations 5",
            "--server-pids 1 --server-name etcd",
            "compare",
            "--native --zookeeper",
            "--native --connections 2",
        ];
        for line in invalid_command_lines {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn error_names_the_unreachable_endpoint() {
        // A socket that never listens reserves the port and refuses connections. A closed listener could survive in a forked child.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let port = socket.local_addr().unwrap().port();
        let args = parse(&format!("--endpoints 127.0.0.1:{port} --warm-up 0s --duration 1ms")).unwrap();
        let error = measure(&args).unwrap_err();
        assert_eq!(error.exit_code(), 2);
        assert!(error.to_string().contains(&port.to_string()), "{error}");
    }
}
