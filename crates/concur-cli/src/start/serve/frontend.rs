//! The flags of the client frontend, named as in etcd.

use clap::Args;
use concur::ServeOptions;
use concur_http::{HttpRules, ServeLimits};
use std::time::Duration;

/// Clients
#[derive(Debug, Args)]
#[command(next_help_heading = "Clients")]
pub(crate) struct FrontendArgs {
    /// URLs that serve only metrics and health checks
    #[arg(long, env = "CONCUR_LISTEN_METRICS_URLS", value_name = "URL,…", value_delimiter = ',')]
    pub(super) listen_metrics_urls: Vec<String>,
    /// Hide tenants in the client port's metrics and health checks even without authentication
    #[arg(long, env = "CONCUR_PRIVATE_METRICS")]
    pub(super) private_metrics: bool,
    /// Origins whose web pages may send requests; `*` allows all [default: none]
    #[arg(long, env = "CONCUR_CORS", value_name = "ORIGIN,…", value_delimiter = ',')]
    cors: Vec<String>,
    /// Allowed Host headers for plain HTTP requests; `*` allows all [default: all, but for a browser only IP addresses and localhost]
    #[arg(long, env = "CONCUR_HOST_WHITELIST", value_name = "HOST,…", value_delimiter = ',')]
    host_whitelist: Vec<String>,
    /// Serve the etcd API as JSON under /v3/
    #[arg(long, env = "CONCUR_ENABLE_GRPC_GATEWAY", value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set)]
    enable_grpc_gateway: bool,
    /// Maximum concurrent requests and streams per connection
    #[arg(long, env = "CONCUR_MAX_CONCURRENT_STREAMS", value_name = "COUNT", default_value_t = 4096)]
    max_concurrent_streams: u32,
    /// Maximum open connections; further connections are rejected with an error
    #[arg(long, env = "CONCUR_MAX_CONNECTIONS", value_name = "COUNT", default_value_t = 8192)]
    max_connections: usize,
    /// Maximum operations in each list of a transaction of etcd's API, up to 4096
    #[arg(long, env = "CONCUR_MAX_TXN_OPS", value_name = "COUNT", default_value_t = 128, value_parser = clap::value_parser!(u16).range(1..=4096))]
    max_txn_ops: u16,
    /// Interval between keepalive pings on an idle connection; 0s disables them
    #[arg(long, env = "CONCUR_GRPC_KEEPALIVE_INTERVAL", value_parser = parse_interval, value_name = "TIME", default_value = "2h")]
    grpc_keepalive_interval: Duration,
    /// Time to wait for the response to a keepalive ping
    #[arg(long, env = "CONCUR_GRPC_KEEPALIVE_TIMEOUT", value_parser = parse_interval, value_name = "TIME", default_value = "20s")]
    grpc_keepalive_timeout: Duration,
    /// Minimum interval between a client's pings; clients that ping more often are disconnected; 0s disables the limit
    #[arg(long, env = "CONCUR_GRPC_KEEPALIVE_MIN_TIME", value_parser = parse_interval, value_name = "TIME", default_value = "5s")]
    grpc_keepalive_min_time: Duration,
    /// Interval between progress notifications to idle watchers that request them
    #[arg(long, env = "CONCUR_WATCH_PROGRESS_NOTIFY_INTERVAL", value_parser = parse_interval, value_name = "TIME", default_value = "10min")]
    watch_progress_notify_interval: Duration,
    /// Log requests that take longer than this; by default 300ms or a third of the election timeout, whichever is longer
    #[arg(long, env = "CONCUR_WARNING_UNARY_REQUEST_DURATION", value_parser = parse_interval, value_name = "TIME")]
    warning_unary_request_duration: Option<Duration>,
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    concur_base::parse_duration(text).ok_or_else(|| "expected a duration with a unit, such as 20s".into())
}

impl FrontendArgs {
    /// Applies the flags to the node's options.
    pub(super) fn apply(&self, options: &mut ServeOptions) {
        options.http = HttpRules { cors: self.cors.clone(), hosts: self.host_whitelist.clone(), gateway: self.enable_grpc_gateway };
        options.private_metrics = self.private_metrics;
        options.serve = ServeLimits {
            connections_max: self.max_connections,
            streams_max: self.max_concurrent_streams,
            ping_interval: self.grpc_keepalive_interval,
            ping_time_max: self.grpc_keepalive_timeout,
            ping_apart_min: self.grpc_keepalive_min_time,
            ..ServeLimits::default()
        };
        options.txn_ops_max = Some(self.max_txn_ops.into());
        options.slow_request_duration = self.warning_unary_request_duration;
        options.notify_interval = Some(self.watch_progress_notify_interval);
    }
}
