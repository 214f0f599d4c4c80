//! `concur compact` and `concur alarm`: reclaim space in a namespace that has reached its quota.

use crate::connection::{ConnectArgs, Connection, RequestKind, block_on, client};
use crate::exit::Outcome;
use crate::output::OutputArgs;
use crate::store::{NamespaceArgs, Store};
use clap::{Args, Subcommand};
use concur_client::kv::AlarmKind;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::alarm_request::AlarmAction;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use serde_json::json;

/// Discard old versions and deleted keys, which count towards the quota
#[derive(Debug, Args)]
pub(crate) struct Compact {
    /// Oldest revision to keep [default: the current revision]
    #[arg(value_parser = clap::value_parser!(i64).range(1..))]
    revision: Option<i64>,
    #[command(flatten)]
    target: MaintenanceArgs,
}

/// List and disarm the alarms of a namespace
#[derive(Debug, Subcommand)]
pub(crate) enum Alarm {
    /// List the active alarms
    List(MaintenanceArgs),
    /// Disarm all alarms, so that writes are accepted again
    Disarm(MaintenanceArgs),
}

#[derive(Debug, Args)]
pub(crate) struct MaintenanceArgs {
    #[command(flatten)]
    namespace_args: NamespaceArgs,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl Compact {
    pub(crate) fn run(self) -> Outcome {
        let MaintenanceArgs { namespace_args, connect_args, output } = self.target;
        block_on(async {
            let revision = match Store::open(&connect_args, &namespace_args).await? {
                Store::Native(native) => native.compact(self.revision).await?,
                Store::Etcd(connection) => Some(compact(&connection, self.revision).await?),
            };
            output.print(&json!({ "compacted": revision }), |_| match revision {
                Some(revision) => format!("compacted to revision {revision}\n"),
                None => "dropped the records of deleted keys\n".into(),
            })
        })
    }
}

async fn compact(connection: &Connection, revision: Option<i64>) -> Outcome<i64> {
    let target = match revision {
        Some(revision) => revision,
        None => send_alarm_request(connection, pb::AlarmRequest::default()).await?.header.map_or(0, |header| header.revision),
    };
    let mut kv = client!(KvClient, connection);
    let compaction = async {
        match kv.compact(pb::CompactionRequest { revision: target, physical: false }).await {
            // The current revision is out of range only if it is compacted already.
            Err(status) if revision.is_none() && status.code() == tonic::Code::OutOfRange => Ok(tonic::Response::new(Default::default())),
            result => result,
        }
    };
    connection.call(RequestKind::Write, compaction).await.map(|_| target)
}

impl Alarm {
    pub(crate) fn run(self) -> Outcome {
        let is_disarm = matches!(self, Self::Disarm(_));
        let (Self::List(target) | Self::Disarm(target)) = self;
        block_on(async {
            let mut names = Vec::new();
            match Store::open(&target.connect_args, &target.namespace_args).await? {
                Store::Native(native) => {
                    for armed in native.alarms().await? {
                        if is_disarm {
                            native.disarm(armed).await?;
                        }
                        names.push(if armed.kind == AlarmKind::NoSpace { "NOSPACE" } else { "CORRUPT" });
                    }
                }
                Store::Etcd(connection) => {
                    for armed in send_alarm_request(&connection, pb::AlarmRequest::default()).await?.alarms {
                        if is_disarm {
                            let action = AlarmAction::Deactivate as i32;
                            send_alarm_request(&connection, pb::AlarmRequest { action, member_id: armed.member_id, alarm: armed.alarm })
                                .await?;
                        }
                        names.push(armed.alarm().as_str_name());
                    }
                }
            }
            names.sort_unstable();
            names.dedup();
            let state = if is_disarm { "disarmed" } else { "armed" };
            target.output.print(&json!({ state: names }), |_| match names.is_empty() {
                true => "no alarm is armed\n".into(),
                false => names.iter().map(|name| format!("{name} is {state}\n")).collect(),
            })
        })
    }
}

async fn send_alarm_request(connection: &Connection, request: pb::AlarmRequest) -> Outcome<pb::AlarmResponse> {
    let kind = if request.action == AlarmAction::Get as i32 { RequestKind::Read } else { RequestKind::Write };
    connection.call(kind, client!(MaintenanceClient, connection).alarm(request)).await
}
