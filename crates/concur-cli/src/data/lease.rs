//! `concur lease`: grant, revoke, keep-alive, timetolive, list.

use crate::connection::{ConnectArgs, block_on};
use crate::data::store::{NamespaceArgs, format_lease_id, parse_lease_id};
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::{OutputArgs, Table, escape_bytes};
use crate::terminal::seconds::parse_seconds;
use clap::{Args, Subcommand};
use concur_client::ClientError;
use concur_client::admin::etcd::{Connection, RequestKind};
use concur_client::kv::{KvError, LeaseId};
use concur_proto::cause::CauseMetadata;
use serde_json::{Value, json};
use std::time::Duration;
use tonic::Status;

/// Manage leases; a lease's keys are deleted when it expires
#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    Grant(GrantArgs),
    Revoke(RevokeArgs),
    KeepAlive(KeepAliveArgs),
    #[command(name = "timetolive")]
    TimeToLive(TimeToLiveArgs),
    List(ListArgs),
}

impl LeaseCommand {
    pub(crate) fn run(self) -> CliResult {
        match self {
            Self::Grant(command) => block_on(command.run()),
            Self::Revoke(command) => block_on(command.run()),
            Self::KeepAlive(command) => block_on(command.run()),
            Self::TimeToLive(command) => block_on(command.run()),
            Self::List(command) => block_on(command.run()),
        }
    }
}

/// The namespace that has the lease, and how to reach it.
#[derive(Debug, Args)]
struct TargetArgs {
    #[command(flatten)]
    namespace_args: NamespaceArgs,
    #[command(flatten)]
    connect_args: ConnectArgs,
}

impl TargetArgs {
    async fn connect(&self) -> CliResult<Connection> {
        self.connect_args.connect(self.namespace_args.namespace.as_deref()).await
    }
}

/// Grant a lease
#[derive(Debug, Args)]
pub(crate) struct GrantArgs {
    /// Time to live, in seconds or with a unit (60, 60s, 2min)
    #[arg(value_parser = parse_ttl, value_name = "SECONDS")]
    seconds: i64,
    /// Lease ID [default: chosen by the cluster]
    #[arg(long, value_parser = parse_lease_id, value_name = "ID")]
    id: Option<i64>,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Parses a TTL, rounding up to whole seconds.
pub(super) fn parse_ttl(text: &str) -> Result<i64, String> {
    let whole_seconds = text.parse().ok().filter(|seconds| *seconds > 0);
    let rounded_up = || i64::try_from(parse_seconds(text)?.as_millis().div_ceil(1000)).ok().filter(|seconds| *seconds > 0);
    whole_seconds.or_else(rounded_up).ok_or_else(|| "expected a positive number of seconds, or a duration such as 60s or 2min".into())
}

impl GrantArgs {
    async fn run(self) -> CliResult {
        let connection = self.target.connect().await?;
        let response = connection.grant_lease(self.id.map(LeaseId), self.seconds).await?;
        let value = json!({ "id": format_lease_id(response.id), "seconds": response.ttl });
        self.output.print(&value, |_| format!("{}  {} seconds\n", format_lease_id(response.id), response.ttl))
    }
}

/// Revoke a lease and delete its keys
#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    /// Lease ID
    #[arg(value_parser = parse_lease_id)]
    id: i64,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl RevokeArgs {
    async fn run(self) -> CliResult {
        let connection = self.target.connect().await?;
        connection.revoke_lease(LeaseId(self.id)).await?;
        self.output.print(&json!({ "revoked": format_lease_id(self.id) }), |_| format!("revoked {}\n", format_lease_id(self.id)))
    }
}

/// Keep a lease alive until interrupted
#[derive(Debug, Args)]
pub(crate) struct KeepAliveArgs {
    /// Lease ID
    #[arg(value_parser = parse_lease_id)]
    id: i64,
    /// Renew once and exit
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl KeepAliveArgs {
    async fn run(self) -> CliResult {
        let connection = self.target.connect().await?;
        if self.once {
            let ttl = connection.renew_lease(LeaseId(self.id)).await?;
            return self.print_renewal(ttl.ok_or_else(|| missing_lease(self.id))?);
        }
        let mut keep_alive = self.target.connect_args.admin()?.keep_alive_etcd(&connection, LeaseId(self.id))?;
        let mut result = keep_alive.next().await;
        if let Err(ClientError::NotDone(failure) | ClientError::Unknown(failure)) = result {
            let status = failure.cause().attach(Status::unavailable(failure.to_string()));
            return Err(connection.diagnose(RequestKind::Write, &status).await.into());
        }
        loop {
            self.print_renewal(result.map_err(|error| self.to_failure(&error))?)?;
            result = keep_alive.next().await;
            if let Err(ClientError::NotDone(cause) | ClientError::Unknown(cause)) = result {
                print_message(MessageKind::Warning, &format!("cannot renew the lease; retrying: {cause}"));
                result = keep_alive.next_retrying().await;
            }
        }
    }

    fn to_failure(&self, error: &ClientError) -> Failure {
        match error {
            ClientError::Store(KvError::LeaseNotFound) => missing_lease(self.id),
            error if error.is_unauthenticated() => Failure::new(ExitStatus::InvalidInput, error.to_string()),
            error => Failure::new(ExitStatus::Failure, error.to_string()),
        }
    }

    fn print_renewal(&self, ttl: Duration) -> CliResult {
        let seconds = ttl.as_secs();
        if seconds == 0 {
            return Err(missing_lease(self.id));
        }
        let value = json!({ "id": format_lease_id(self.id), "seconds": seconds });
        self.output.print_progress_item(&value, |_| format!("{}  {seconds} seconds\n", format_lease_id(self.id)))
    }
}

fn missing_lease(id: i64) -> Failure {
    Failure::new(ExitStatus::Failure, format!("lease {} does not exist: it expired or was revoked", format_lease_id(id)))
}

/// Show the remaining time of a lease
#[derive(Debug, Args)]
pub(crate) struct TimeToLiveArgs {
    /// Lease ID
    #[arg(value_parser = parse_lease_id)]
    id: i64,
    /// Also list the attached keys
    #[arg(long, env = "CONCUR_KEYS")]
    keys: bool,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl TimeToLiveArgs {
    async fn run(self) -> CliResult {
        let connection = self.target.connect().await?;
        let response = connection.lease_time_to_live(LeaseId(self.id), self.keys).await?.ok_or_else(|| missing_lease(self.id))?;
        let keys: Vec<String> = response.keys.iter().map(|key| escape_bytes(key)).collect();
        let value =
            json!({ "id": format_lease_id(self.id), "seconds": response.ttl, "granted_seconds": response.granted_ttl, "keys": keys });
        self.output.print(&value, |_| {
            let mut text = format!("{}  {} of {} seconds\n", format_lease_id(self.id), response.ttl, response.granted_ttl);
            keys.iter().for_each(|key| text.extend([key, "\n"]));
            text
        })
    }
}

/// List all leases
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl ListArgs {
    async fn run(self) -> CliResult {
        let connection = self.target.connect().await?;
        let ids: Vec<String> = connection.leases().await?.iter().map(|id| format_lease_id(id.0)).collect();
        let value = Value::Array(ids.iter().map(|id| json!({ "id": id })).collect());
        self.output.print(&value, |_| {
            let mut table = Table::new(&["LEASE"]);
            ids.into_iter().for_each(|id| table.add_row([id]));
            table.render()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_accepts_units() {
        for (text, seconds) in [("60", 60), ("60s", 60), ("2 min", 120), ("1500ms", 2), ("1d", 86_400), ("7d", 604_800)] {
            assert_eq!(parse_ttl(text), Ok(seconds), "{text}");
        }
        for text in ["0", "-1", "", "0s", "0d", "soon"] {
            assert!(parse_ttl(text).is_err(), "{text}");
        }
    }
}
