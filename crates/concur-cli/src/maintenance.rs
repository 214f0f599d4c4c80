//! `concur compact` and `concur alarm`: making room in a namespace that has reached its quota.

use crate::exit::Outcome;
use crate::output::Output;
use crate::reach::{Asked, Link, Reach, client, wait};
use crate::store::{Namespaced, Store};
use clap::{Args, Subcommand};
use concur_client::kv::AlarmKind;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::alarm_request::AlarmAction;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use serde_json::json;

/// Drop old versions and deleted keys, which count towards the quota
#[derive(Debug, Args)]
pub(crate) struct Compact {
    /// The oldest revision to keep [default: the current one]
    #[arg(value_parser = clap::value_parser!(i64).range(1..))]
    revision: Option<i64>,
    #[command(flatten)]
    target: Target,
}

/// List and disarm the alarms of a namespace
#[derive(Debug, Subcommand)]
pub(crate) enum Alarm {
    /// List the armed alarms
    List(Target),
    /// Disarm all alarms, so that writes are accepted again
    Disarm(Target),
}

#[derive(Debug, Args)]
pub(crate) struct Target {
    #[command(flatten)]
    namespaced: Namespaced,
    #[command(flatten)]
    reach: Reach,
    #[command(flatten)]
    output: Output,
}

impl Compact {
    pub(crate) fn run(self) -> Outcome {
        let Target { namespaced, reach, output } = self.target;
        wait(async {
            let revision = match Store::open(&reach, &namespaced).await? {
                Store::Native(native) => native.compact(self.revision).await?,
                Store::Etcd(link) => Some(compact(&link, self.revision).await?),
            };
            output.show(&json!({ "compacted": revision }), |_| match revision {
                Some(revision) => format!("compacted to revision {revision}\n"),
                None => "dropped the records of deleted keys\n".into(),
            })
        })
    }
}

async fn compact(link: &Link, revision: Option<i64>) -> Outcome<i64> {
    let target = match revision {
        Some(revision) => revision,
        None => alarm(link, pb::AlarmRequest::default()).await?.header.map_or(0, |header| header.revision),
    };
    let mut kv = client!(KvClient, link);
    let compaction = async {
        match kv.compact(pb::CompactionRequest { revision: target, physical: false }).await {
            // The current revision is out of range only if it is compacted already.
            Err(status) if revision.is_none() && status.code() == tonic::Code::OutOfRange => Ok(tonic::Response::new(Default::default())),
            answer => answer,
        }
    };
    link.answer(Asked::Write, compaction).await.map(|_| target)
}

impl Alarm {
    pub(crate) fn run(self) -> Outcome {
        let disarms = matches!(self, Self::Disarm(_));
        let (Self::List(target) | Self::Disarm(target)) = self;
        wait(async {
            let mut names = Vec::new();
            match Store::open(&target.reach, &target.namespaced).await? {
                Store::Native(native) => {
                    for armed in native.alarms().await? {
                        if disarms {
                            native.disarm(armed).await?;
                        }
                        names.push(if armed.kind == AlarmKind::NoSpace { "NOSPACE" } else { "CORRUPT" });
                    }
                }
                Store::Etcd(link) => {
                    for armed in alarm(&link, pb::AlarmRequest::default()).await?.alarms {
                        if disarms {
                            let action = AlarmAction::Deactivate as i32;
                            alarm(&link, pb::AlarmRequest { action, member_id: armed.member_id, alarm: armed.alarm }).await?;
                        }
                        names.push(armed.alarm().as_str_name());
                    }
                }
            }
            names.sort_unstable();
            names.dedup();
            let state = if disarms { "disarmed" } else { "armed" };
            target.output.show(&json!({ state: names }), |_| match names.is_empty() {
                true => "no alarm is armed\n".into(),
                false => names.iter().map(|name| format!("{name} is {state}\n")).collect(),
            })
        })
    }
}

async fn alarm(link: &Link, request: pb::AlarmRequest) -> Outcome<pb::AlarmResponse> {
    let asked = if request.action == AlarmAction::Get as i32 { Asked::Read } else { Asked::Write };
    link.answer(asked, client!(MaintenanceClient, link).alarm(request)).await
}
