//! `concur usage` and `concur requests`: what fills a namespace, and who loads it.

mod json;
pub(crate) mod tables;

use crate::connection::{ConnectArgs, block_on, parse_timeout};
use crate::data::store::DataArgs;
use crate::health::top_requests::{SAMPLE_ABOVE_PER_SECOND, TopBy, TopRequests};
use crate::start::signals::Signals;
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::{OutputArgs, Table, unless_reader_leaves};
use clap::{Args, ValueEnum, value_parser};
use concur_client::admin::{RequestEvent, RequestStream, RequestsRequest, UsageRequest};
use rustix::process::Signal;
use serde_json::json;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const DEFAULT_TOP_DURATION: Duration = Duration::from_secs(10);

/// Show which prefixes or subtrees fill a namespace
#[derive(Debug, Args)]
pub(crate) struct UsageArgs {
    #[command(flatten)]
    shared: SharedArgs,
}

/// Show the calls that clients make, or the clients that cause the most load
#[derive(Debug, Args)]
pub(crate) struct RequestsArgs {
    /// Print totals at the end or on Ctrl-C, instead of each call
    #[arg(long, env = "CONCUR_TOP", value_enum, value_name = "GROUP")]
    top: Option<Grouping>,
    /// Stop after this time [default: 10s with --top]
    #[arg(long = "for", env = "CONCUR_FOR", value_parser = parse_timeout, value_name = "DURATION")]
    duration: Option<Duration>,
    /// Only calls that took longer
    #[arg(long, value_parser = parse_timeout, value_name = "DURATION")]
    slower_than: Option<Duration>,
    /// Only writes, deletions and expiries
    #[arg(long)]
    writes: bool,
    /// Only the calls of this user
    #[arg(long, value_name = "NAME")]
    caller: Option<String>,
    #[command(flatten)]
    shared: SharedArgs,
}

#[derive(Debug, Args)]
struct SharedArgs {
    /// Only the keys or paths under this prefix
    #[arg(default_value = "", hide_default_value = true)]
    prefix: OsString,
    /// In totals by prefix, group keys by this many segments after PREFIX
    #[arg(long, env = "CONCUR_DEPTH", default_value = "1", value_parser = value_parser!(u32).range(1..=256), value_name = "N")]
    depth: u32,
    /// Character that ends a segment of a key
    #[arg(long, env = "CONCUR_SEPARATOR", default_value = "/", value_parser = parse_separator, value_name = "CHARACTER")]
    separator: u8,
    /// Number of totals to list
    #[arg(long, default_value = "20", value_parser = value_parser!(u32).range(1..=1000), value_name = "N")]
    limit: u32,
    #[command(flatten)]
    data_args: DataArgs,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Grouping {
    Client,
    Connection,
    User,
    Prefix,
    Call,
}

impl UsageArgs {
    pub(crate) fn run(self) -> CliResult {
        let SharedArgs { prefix, depth, separator, limit, data_args, connect_args, output } = self.shared;
        let namespace = data_args.namespace_args.namespace.unwrap_or_default();
        let separator = vec![separator].into();
        let request = UsageRequest { namespace, prefix: prefix.into_encoded_bytes().into(), depth, separator, limit };

        block_on(async {
            let admin = connect_args.admin()?;
            let usage = match &data_args.keyspace {
                Some(name) => admin.keyspace_admin(name).await?.usage(&request).await?,
                None => admin.usage(&request).await?,
            };
            if usage.groups.is_empty() && !request.prefix.is_empty() {
                print_message(MessageKind::Note, "nothing is under this prefix, which is taken literally");
            }

            let mut table = Table::new(&tables::USAGE_HEADER);
            tables::usage_rows(&usage).into_iter().for_each(|row| table.add_row(row));
            output.print(&json::usage(&usage), |_| table.render())
        })
    }
}

impl RequestsArgs {
    pub(crate) fn run(self) -> CliResult {
        let SharedArgs { prefix, data_args, connect_args, .. } = &self.shared;
        let filter = RequestsRequest {
            namespace: data_args.namespace_args.namespace.clone().unwrap_or_default(),
            prefix: prefix.clone().into_encoded_bytes().into(),
            user: self.caller.clone().unwrap_or_default(),
            slower_than_us: self.slower_than.unwrap_or_default().as_micros() as u64,
            writes_only: self.writes,
            sample_above_per_second: self.top.map_or(0, |_| SAMPLE_ABOVE_PER_SECOND),
        };

        block_on(async {
            let admin = connect_args.admin()?;
            let stream = match &data_args.keyspace {
                Some(name) => admin.keyspace_admin(name).await?.requests(filter).await?,
                None => admin.requests(filter).await?,
            };
            match self.top {
                Some(grouping) => unless_reader_leaves(self.print_top(stream, grouping)).await?,
                None => unless_reader_leaves(self.print_records(stream)).await?,
            }
        })
    }

    async fn print_records(&self, mut stream: RequestStream) -> CliResult {
        let (output, deadline) = (&self.shared.output, self.duration.map(|duration| Instant::now() + duration));
        let mut lines = tables::RecordLines::default();
        while let Some(event) = next_before(&mut stream, deadline).await? {
            match event {
                RequestEvent::Records { namespace, records } => {
                    for record in &records {
                        output.print_stream_item(&json::record(&namespace, record), |_| lines.render(record))?;
                    }
                }
                RequestEvent::Gap(gap) => output.print_stream_item(&json::gap(&gap), |_| format!("{gap}\n"))?,
                _ => {}
            }
        }
        Ok(())
    }

    async fn print_top(&self, mut stream: RequestStream, grouping: Grouping) -> CliResult {
        let SharedArgs { prefix, depth, separator, limit, output, .. } = &self.shared;
        let by = match grouping {
            Grouping::User | Grouping::Prefix if stream.is_redacted() => {
                return Err(Failure::new(ExitStatus::Failure, "this role sees no keys and no users; use --top client or --top call"));
            }
            Grouping::Client => TopBy::Client,
            Grouping::Connection => TopBy::Connection,
            Grouping::User => TopBy::User,
            Grouping::Prefix => TopBy::Prefix { depth: *depth as usize },
            Grouping::Call => TopBy::Call,
        };

        let (mut top, mut first_gaps) = (TopRequests::new(by).under(prefix.as_encoded_bytes(), *separator), BTreeMap::new());
        let deadline = Instant::now() + self.duration.unwrap_or(DEFAULT_TOP_DURATION);
        let mut interruption =
            Signals::listen(&[Signal::INT, Signal::TERM]).map_err(|error| Failure::new(ExitStatus::Failure, error.to_string()))?;
        while let Some(event) = tokio::select! {
            event = next_before(&mut stream, Some(deadline)) => event?,
            _ = interruption.next() => None,
        } {
            match event {
                RequestEvent::Records { records, .. } => records.iter().for_each(|record| top.add(record)),
                RequestEvent::Gap(gap) => {
                    print_message(MessageKind::Warning, &gap.to_string());
                    first_gaps.entry(gap.member.clone()).or_insert(json::gap(&gap));
                }
                _ => {}
            }
        }

        let elapsed = stream.elapsed();
        let (mut table, mut rows) = (Table::default(), Vec::new());
        table.add_row(tables::top_header(by));
        // A stalled watch transfers nothing, so its rank may be low.
        let mut is_cut = false;
        for (rank, row) in (0..).zip(top.rows()) {
            if rank >= *limit && row.lag == 0 {
                is_cut = true;
                continue;
            }
            table.add_row(tables::top_cells(&row, elapsed));
            rows.push(json::top_row(by, &row));
        }
        let gaps = Vec::from_iter(first_gaps.into_values());
        output.print(&json!({ "seconds": elapsed.as_secs_f64(), "rows": rows, "gaps": gaps }), |_| table.render())?;
        if is_cut {
            output.note_limit("rows");
        }
        Ok(())
    }
}

pub(crate) async fn next_before(stream: &mut RequestStream, deadline: Option<Instant>) -> CliResult<Option<RequestEvent>> {
    Ok(match deadline {
        // A timeout alone never ends a stream that always has an event.
        Some(deadline) if Instant::now() >= deadline => None,
        Some(deadline) => timeout_at(deadline, stream.next()).await.ok().transpose()?,
        None => Some(stream.next().await?),
    })
}

fn parse_separator(text: &str) -> Result<u8, &'static str> {
    if let [byte] = text.as_bytes() { Ok(*byte) } else { Err("expected one ASCII character") }
}
