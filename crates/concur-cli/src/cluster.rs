//! `concur members` and `concur status`: the membership, and the status of each member.

use crate::exit::{Exit, Failure, Outcome};
use crate::output::{Output, Table};
use crate::reach::{Link, Reach, client, wait};
use clap::Args;
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_proto::concur::v1::{GroupStatus, MemberStatus, StatusReply, StatusRequest};
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use serde_json::{Value, json};
use std::time::Duration;

/// List the members: their roles, how far they lag, and their addresses
#[derive(Debug, Args)]
pub(crate) struct Members {
    /// The namespace [default: default]
    #[arg(long, env = "CONCUR_NAMESPACE", default_value = "default", hide_default_value = true, value_name = "NAME")]
    namespace: String,
    #[command(flatten)]
    reach: Reach,
    #[command(flatten)]
    output: Output,
}

/// A member, from the native API and the etcd API.
#[derive(Debug, Default)]
struct Listed {
    id: u64,
    name: String,
    role: String,
    weight: Option<u64>,
    epoch: Option<u64>,
    lag: Option<u64>,
    heard: Option<bool>,
    region: String,
    peer: String,
    client: String,
}

impl Members {
    pub(crate) fn run(self) -> Outcome {
        wait(async {
            let link = self.reach.connect().await?;
            let said = native(&link).await;
            let group = said.as_ref().and_then(|said| said.groups.iter().find(|group| group.namespace == self.namespace));
            let listed = match (group, &said) {
                (Some(group), _) => natively(group, &link.members().await.unwrap_or_default()),
                (None, Some(said)) if self.namespace != "default" => {
                    let what = format!("{} has no namespace `{}`: name a member that has it with --endpoints", said.name, self.namespace);
                    return Err(Failure::new(Exit::Invalid, what));
                }
                (None, _) => link.members().await?.iter().map(Listed::of).collect(),
            };
            self.output.show(&Value::Array(listed.iter().map(Listed::value).collect()), |wide| {
                let change = group.map(|group| group.change.as_str()).filter(|change| !change.is_empty());
                members_text(&listed, wide) + &change.map(|change| format!("\nin progress: {change}\n")).unwrap_or_default()
            })
        })
    }
}

/// The members of a group. Client addresses that the configuration lacks come from the member list of the etcd API.
fn natively(group: &GroupStatus, others: &[pb::Member]) -> Vec<Listed> {
    let listed = |member: &MemberStatus| {
        let other = others.iter().find(|other| other.id == member.node).map(Listed::of).unwrap_or_default();
        Listed {
            id: member.node,
            name: if member.name == member.peer && !other.name.is_empty() { other.name } else { member.name.clone() },
            role: member.role.clone(),
            weight: Some(member.weight),
            epoch: member.heard.then_some(member.epoch),
            lag: member.lag,
            heard: Some(member.heard),
            region: member.region.clone(),
            peer: member.peer.clone(),
            client: if other.client.is_empty() { member.client.clone() } else { other.client },
        }
    };
    group.members.iter().map(listed).collect()
}

impl Listed {
    fn of(member: &pb::Member) -> Self {
        let plain = |urls: &[String]| urls.iter().map(|url| concur_tls::address(url)).collect::<Vec<_>>().join(",");
        Self {
            id: member.id,
            name: member.name.clone(),
            role: role(member).into(),
            peer: plain(&member.peer_ur_ls),
            client: plain(&member.client_ur_ls),
            ..Self::default()
        }
    }

    fn value(&self) -> Value {
        json!({
            "id": format!("{:x}", self.id),
            "name": self.name,
            "role": self.role,
            "weight": self.weight,
            "epoch": self.epoch,
            "lag": self.lag,
            "heard": self.heard,
            "region": self.region,
            "peer": self.peer,
            "client": self.client,
        })
    }

    /// Its lag, or why the lag is not known.
    fn lag(&self) -> String {
        match (self.heard, self.lag) {
            (Some(false), _) => "not heard".into(),
            (_, Some(lag)) => lag.to_string(),
            (_, None) => "-".into(),
        }
    }
}

fn members_text(listed: &[Listed], wide: bool) -> String {
    let mut headings = vec!["NAME", "ID", "ROLE", "EPOCH", "LAG", "PEER", "CLIENT"];
    if wide {
        headings.extend(["WEIGHT", "REGION"]);
    }
    let mut table = Table::new(&headings);
    let number = |number: Option<u64>| number.map_or("-".into(), |number| number.to_string());
    for member in listed {
        let Listed { name, id, role, peer, client, region, .. } = member;
        let mut cells =
            vec![name.clone(), format!("{id:x}"), role.clone(), number(member.epoch), member.lag(), peer.clone(), client.clone()];
        if wide {
            cells.extend([number(member.weight), region.clone()]);
        }
        table.row(cells);
    }
    table.text()
}

fn role(member: &pb::Member) -> &'static str {
    if member.is_learner { "observer" } else { "voter" }
}

/// Show the state of each member: role, epoch, lag, disk and alarms
#[derive(Debug, Args)]
pub(crate) struct Status {
    #[command(flatten)]
    reach: Reach,
    #[command(flatten)]
    output: Output,
}

/// The status of one member.
struct Report {
    member: pb::Member,
    endpoint: String,
    /// Its answer, or why there is none.
    status: Result<pb::StatusResponse, String>,
    /// The status of its groups, if it has the native API.
    native: Option<StatusReply>,
    /// What is wrong in its namespaces.
    namespace_errors: Vec<String>,
}

/// The longest timeout for the status of one member.
pub(crate) const MEMBER_TIME_MAX: Duration = Duration::from_secs(2);

impl Status {
    pub(crate) fn run(self) -> Outcome {
        wait(async {
            let mut members = self.reach.connect().await?.members().await?;
            find_addresses(&self.reach, &mut members).await;
            let (mut asked, ids) = (Vec::new(), members.iter().map(|member| member.id).collect::<Vec<_>>());
            for member in members {
                asked.push(tokio::spawn(report(self.reach.clone(), member, ids.clone())));
            }
            let mut reports = Vec::new();
            for report in asked {
                reports.push(report.await.map_err(|error| Failure::new(Exit::Failure, error.to_string()))?);
            }
            self.output.show(&Value::Array(reports.iter().map(|report| report.value(&reports)).collect()), |wide| text(&reports, wide))?;
            verdict(&reports)
        })
    }
}

/// Finds the address of members that the others have not heard from: it may be one of `--endpoints`.
async fn find_addresses(reach: &Reach, members: &mut [pb::Member]) {
    let known = |members: &[pb::Member], endpoint: &str| {
        members.iter().flat_map(|member| &member.client_ur_ls).any(|url| concur_tls::address(url) == endpoint)
    };
    for endpoint in reach.endpoints() {
        if members.iter().all(|member| !member.client_ur_ls.is_empty()) || known(members, &endpoint) {
            continue;
        }
        let Ok(link) = reach.connect_to(&endpoint).await else { continue };
        let id = status(&link).await.ok().and_then(|status| status.header).map(|header| header.member_id);
        if let Some(member) = members.iter_mut().find(|member| Some(member.id) == id) {
            member.client_ur_ls = vec![endpoint];
        }
    }
}

async fn report(mut reach: Reach, member: pb::Member, ids: Vec<u64>) -> Report {
    reach.timeout = reach.timeout.min(MEMBER_TIME_MAX);
    let endpoint = member.client_ur_ls.first().map(|url| concur_tls::address(url)).unwrap_or_default();
    let (status, native) = match reach.connect_to(&endpoint).await {
        _ if endpoint.is_empty() => (Err("its client address is not known yet: name it with --endpoints".into()), None),
        Ok(link) => (status(&link).await, native(&link).await),
        Err(failure) => (Err(failure.into_message()), None),
    };
    let mut namespace_errors: Vec<_> =
        native.iter().flat_map(|native| &native.groups).flat_map(|group| namespace_errors(group, &ids)).collect();
    // The etcd API has reported these already.
    let reported = status.iter().flat_map(|status| &status.errors).filter_map(|error| error.trim().split_once("alarm:"));
    reported.for_each(|(_, alarm)| namespace_errors.retain(|error| *error != format!("{alarm} in namespace default")));
    Report { member, endpoint, status, native, namespace_errors }
}

/// The alarms of a namespace, and its unreachable voters that have no line of their own.
fn namespace_errors(group: &GroupStatus, listed: &[u64]) -> Vec<String> {
    let namespace = &group.namespace;
    let is_lost = |member: &&MemberStatus| member.role == "voter" && !member.heard && !listed.contains(&member.node);
    let lost = group.members.iter().filter(|member| group.role == "voter" && is_lost(member));
    let lost = lost.map(|member| format!("voter {} of namespace {namespace} is unreachable", member.name));
    group.alarms.iter().map(|alarm| format!("{alarm} in namespace {namespace}")).chain(lost).collect()
}

async fn status(link: &Link) -> Result<pb::StatusResponse, String> {
    let mut client = client!(MaintenanceClient, link);
    let answer = tokio::time::timeout(link.timeout, client.status(pb::StatusRequest {})).await;
    Ok(answer.map_err(|_| "no answer within --timeout")?.map_err(|status| status.message().to_owned())?.into_inner())
}

pub(crate) async fn native(link: &Link) -> Option<StatusReply> {
    let mut client = client!(ConcurClient, link);
    let answer = tokio::time::timeout(link.timeout, client.status(StatusRequest {})).await;
    Some(answer.ok()?.ok()?.into_inner())
}

/// The exit code for these reports.
fn verdict(reports: &[Report]) -> Outcome {
    let up = reports.iter().filter_map(|report| report.status.as_ref().ok());
    if up.clone().next().is_none() {
        return Err(Failure::new(Exit::Unreachable, "no member answers: check that the nodes run"));
    }
    if up.clone().all(|status| status.leader == 0) {
        return Err(Failure::new(Exit::NoQuorum, "there is no quorum: no member knows a leader"));
    }
    if reports.iter().any(|report| !report.errors().is_empty()) {
        return Err(Failure::silent(Exit::Unhealthy));
    }
    Ok(())
}

impl Report {
    fn errors(&self) -> Vec<String> {
        match &self.status {
            Ok(status) => status.errors.iter().chain(&self.namespace_errors).map(|error| error.trim().to_owned()).collect(),
            Err(error) => vec![format!("unreachable: {error}")],
        }
    }

    /// The status of the group that the etcd API serves.
    fn group(&self) -> Option<&GroupStatus> {
        let groups = &self.native.as_ref()?.groups;
        groups.iter().find(|group| group.namespace == "default").or(groups.first())
    }

    /// Its epoch; 0 for servers without epochs.
    fn epoch(&self) -> u64 {
        self.group().map_or(0, |group| group.epoch)
    }

    /// How many commands it has applied in its epoch.
    fn executed(&self) -> u64 {
        let index = || self.status.as_ref().map_or(0, |status| status.raft_applied_index);
        self.group().map_or_else(index, |group| group.executed)
    }

    /// How many commands others have applied and this member has not; `None` if it is in an earlier epoch.
    fn lag(&self, all: &[Report]) -> Option<u64> {
        let newest = all.iter().map(Report::epoch).max().unwrap_or(0);
        let furthest = all.iter().filter(|report| report.epoch() == newest).map(Report::executed).max().unwrap_or(0);
        (self.epoch() == newest).then(|| furthest.saturating_sub(self.executed()))
    }

    /// Its role, unless it is a voter.
    fn seat(&self) -> Option<&str> {
        self.group().map(|group| group.role.as_str()).filter(|role| !matches!(*role, "" | "voter"))
    }

    fn change(&self) -> Option<&str> {
        self.group().map(|group| group.change.as_str()).filter(|change| !change.is_empty())
    }

    fn lead_waits(&self) -> Option<&str> {
        self.group().map(|group| group.lead_waits.as_str()).filter(|waits| !waits.is_empty())
    }

    fn role(&self) -> &str {
        match &self.status {
            Err(_) => "-",
            Ok(_) if self.seat().is_some() => self.seat().unwrap_or_default(),
            Ok(status) if status.is_learner => "observer",
            Ok(status) if status.leader == self.member.id && self.has_leader() => "leader",
            Ok(_) => "voter",
        }
    }

    /// Whether the strategy of its first group has leaders. A server that does not name one is an etcd, which has.
    fn has_leader(&self) -> bool {
        let strategy = self.group().and_then(|group| concur::find(&group.strategy));
        strategy.is_none_or(|strategy| strategy.traits.has_leader)
    }

    fn value(&self, all: &[Report]) -> Value {
        let status = self.status.as_ref().ok();
        json!({
            "name": self.member.name,
            "id": format!("{:x}", self.member.id),
            "endpoint": self.endpoint,
            "reachable": status.is_some(),
            "role": self.role(),
            "leader": status.map(|status| format!("{:x}", status.leader)),
            "term": status.map(|status| status.raft_term),
            "revision": status.and_then(|status| status.header.as_ref()).map(|header| header.revision),
            "executed": status.map(|_| self.executed()), "strategy": self.group().map(|group| &group.strategy),
            "epoch": status.map(|_| self.epoch()),
            "feature_level": self.group().map(|group| group.feature_level),
            "lag": status.and_then(|_| self.lag(all)),
            "change": self.change(),
            "lead_waits": self.lead_waits(),
            "disk_bytes": status.map(|status| status.db_size),
            "quota_bytes": status.map(|status| status.db_size_quota),
            "groups": self.native.iter().flat_map(|native| &native.groups).map(group_value).collect::<Vec<_>>(),
            "alarms": self.errors(),
        })
    }
}

fn group_value(group: &GroupStatus) -> Value {
    json!({
        "namespace": group.namespace,
        "strategy": group.strategy,
        "epoch": group.epoch,
        "role": group.role,
        "change": group.change,
        "lead_waits": group.lead_waits,
        "pause_ms": group.passage_us as f64 / 1e3,
        "leader": format!("{:x}", group.leader),
        "term": group.term,
        "decided": group.decided,
        "executed": group.executed,
        "revision": group.revision,
        "feature_level": group.feature_level,
        "alarms": group.alarms,
    })
}

fn text(reports: &[Report], wide: bool) -> String {
    let mut table = Table::new(&["NAME", "ENDPOINT", "ROLE", "EPOCH", "TERM", "REVISION", "APPLIED", "LAG", "DISK", "STRATEGY", "ALARMS"]);
    for report in reports {
        let errors = report.errors();
        let alarms = if errors.is_empty() { "-".to_owned() } else { errors.join("; ") };
        let shown = |f: &dyn Fn(&pb::StatusResponse) -> String| report.status.as_ref().map_or("-".to_owned(), f);
        table.row([
            report.member.name.clone(),
            report.endpoint.clone(),
            report.role().into(),
            shown(&|_| report.epoch().to_string()),
            shown(&|status| status.raft_term.to_string()),
            shown(&|status| status.header.as_ref().map_or(0, |header| header.revision).to_string()),
            shown(&|_| report.executed().to_string()),
            shown(&|_| report.lag(reports).map_or("earlier epoch".into(), |lag| lag.to_string())),
            shown(&|status| size(status.db_size)),
            report.group().map_or("-", |group| &group.strategy).to_owned(),
            alarms,
        ]);
    }
    let mut text = table.text();
    for (report, change) in reports.iter().filter_map(|report| Some((report, report.change()?))) {
        text += &format!("in progress at {}: {change}\n", report.member.name);
    }
    for (report, waits) in reports.iter().filter_map(|report| Some((report, report.lead_waits()?))) {
        text += &format!("{} leads: {waits}\n", report.member.name);
    }
    text + &if wide { groups_text(reports) } else { String::new() }
}

/// A line for each group on each node.
fn groups_text(reports: &[Report]) -> String {
    let mut table =
        Table::new(&["NAME", "NAMESPACE", "STRATEGY", "ROLE", "EPOCH", "TERM", "REVISION", "COMMITTED", "APPLIED", "FEATURE LEVEL"]);
    for report in reports {
        for group in report.native.iter().flat_map(|native| &native.groups) {
            let numbers = [group.epoch, group.term, group.revision, group.decided, group.executed, group.feature_level.into()]
                .map(|number| number.to_string());
            let words = [&report.member.name, &group.namespace, &group.strategy, &group.role].map(Clone::clone);
            table.row(words.into_iter().chain(numbers));
        }
    }
    format!("\n{}", table.text())
}

fn size(bytes: i64) -> String {
    let bytes = bytes as f64;
    for (unit, name) in [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")] {
        if bytes >= f64::from(unit) {
            return format!("{:.1} {name}", bytes / f64::from(unit));
        }
    }
    format!("{bytes} B")
}
