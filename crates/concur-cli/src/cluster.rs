//! `concur members` and `concur status`: the membership, and the status of each member.

use crate::connection::{ConnectArgs, Connection, PRIMARY_NAMESPACE, block_on, client};
use crate::directory::{DirectorySession, namespaces_text};
use crate::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::output::{OutputArgs, Table};
use clap::Args;
use concur_client::directory::{ClusterView, NamespaceState, NodeView};
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_proto::concur::v1::{GroupStatus, MemberStatus, StatusReply, StatusRequest};
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use tonic::Code;

/// List the members with their roles, lag and addresses
#[derive(Debug, Args)]
pub(crate) struct MembersArgs {
    /// Namespace to list [default: default]
    #[arg(long, short = 'n', env = "CONCUR_NAMESPACE", default_value = "default", hide_default_value = true, value_name = "NAME")]
    namespace: String,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// One row of `concur members`, merged from the native API and the etcd API.
#[derive(Debug, Default)]
struct MemberRow {
    id: u64,
    name: String,
    role: String,
    weight: Option<u64>,
    epoch: Option<u64>,
    lag: Option<u64>,
    is_connected: Option<bool>,
    region: String,
    /// Why it is outside the namespace's allowed regions, or empty.
    region_fault: String,
    peer: String,
    client: String,
}

impl MembersArgs {
    pub(crate) fn run(self) -> CliResult {
        block_on(async {
            let (connection, status) = match self.connect_args.at_members_as_any_root(&self.namespace).await? {
                Some(connect_args) => connect_to_host(&connect_args, &self.namespace).await?,
                None => {
                    let connection = self.connect_args.connect().await?;
                    let status = fetch_native_status(&connection).await;
                    (connection, status)
                }
            };
            let group = status.as_ref().and_then(|status| status.groups.iter().find(|group| group.namespace == self.namespace));
            let rows = match (group, &status) {
                (Some(group), _) => native_member_rows(group, &connection.list_members().await.unwrap_or_default()),
                (None, Some(status)) if self.namespace != "default" => {
                    let message = format!(
                        "{} has no namespace `{}`: use --endpoints to connect to a member that has it",
                        status.name, self.namespace
                    );
                    return Err(Failure::new(ExitStatus::InvalidInput, message));
                }
                (None, _) => connection.list_members().await?.iter().map(MemberRow::from_etcd).collect(),
            };
            self.output.print(&Value::Array(rows.iter().map(MemberRow::to_json).collect()), |is_wide| {
                let change = group.map(|group| group.change.as_str()).filter(|change| !change.is_empty());
                members_text(&rows, is_wide) + &change.map(|change| format!("\nin progress: {change}\n")).unwrap_or_default()
            })
        })
    }
}

/// Connects to the first endpoint that runs a namespace. A member may not have started it yet, or may have just left.
async fn connect_to_host(connect_args: &ConnectArgs, namespace: &str) -> CliResult<(Connection, Option<StatusReply>)> {
    for endpoint in connect_args.endpoints() {
        let Ok(connection) = connect_args.connect_to(&endpoint).await else { continue };
        let status = fetch_native_status(&connection).await;
        if status.iter().flat_map(|status| &status.groups).any(|group| group.namespace == namespace && group.role != "removed") {
            return Ok((connection, status));
        }
    }
    // Only the namespace's own users can be verified outside the primary namespace.
    if connect_args.user.is_some() {
        let connection = connect_args.connect_to_namespace(Some(namespace)).await?;
        let status = fetch_native_status(&connection).await;
        if status.is_some() {
            return Ok((connection, status));
        }
    }
    Err(Failure::new(
        ExitStatus::Unreachable,
        format!("no member of `{namespace}` reports its status: see `concur node list`, or pass --user"),
    ))
}

/// Lists a group's members. Client addresses missing from the configuration are taken from the etcd API's member list.
fn native_member_rows(group: &GroupStatus, etcd_members: &[pb::Member]) -> Vec<MemberRow> {
    let to_row = |member: &MemberStatus| {
        let etcd_row = etcd_members.iter().find(|etcd_row| etcd_row.id == member.node).map(MemberRow::from_etcd).unwrap_or_default();
        MemberRow {
            id: member.node,
            name: if member.name == member.peer && !etcd_row.name.is_empty() { etcd_row.name } else { member.name.clone() },
            role: member.role.clone(),
            weight: Some(member.weight),
            epoch: member.heard.then_some(member.epoch),
            lag: member.lag,
            is_connected: Some(member.heard),
            region: member.region.clone(),
            region_fault: member.region_fault.clone(),
            peer: member.peer.clone(),
            client: if etcd_row.client.is_empty() { member.client.clone() } else { etcd_row.client },
        }
    };
    group.members.iter().map(to_row).collect()
}

impl MemberRow {
    fn from_etcd(member: &pb::Member) -> Self {
        let join_addresses = |urls: &[String]| urls.iter().map(|url| concur_tls::address(url)).collect::<Vec<_>>().join(",");
        Self {
            id: member.id,
            name: member.name.clone(),
            role: role_name(member).into(),
            peer: join_addresses(&member.peer_ur_ls),
            client: join_addresses(&member.client_ur_ls),
            ..Self::default()
        }
    }

    fn to_json(&self) -> Value {
        json!({
            "id": format!("{:x}", self.id),
            "name": self.name,
            "role": self.role,
            "weight": self.weight,
            "epoch": self.epoch,
            "lag": self.lag,
            "heard": self.is_connected,
            "region": self.region,
            "region_fault": Some(&self.region_fault).filter(|fault| !fault.is_empty()),
            "peer": self.peer,
            "client": self.client,
        })
    }

    /// Formats the lag, or the reason that it is unknown.
    fn format_lag(&self) -> String {
        match (self.is_connected, self.lag) {
            (Some(false), _) => "no contact".into(),
            (_, Some(lag)) => lag.to_string(),
            (_, None) => "-".into(),
        }
    }
}

fn members_text(rows: &[MemberRow], is_wide: bool) -> String {
    let mut headers = vec!["NAME", "ID", "ROLE", "EPOCH", "LAG", "PEER", "CLIENT"];
    if is_wide {
        headers.extend(["WEIGHT", "REGION"]);
    }
    let mut table = Table::new(&headers);
    let number = |number: Option<u64>| number.map_or("-".into(), |number| number.to_string());
    for member in rows {
        let MemberRow { name, id, role, peer, client, region, .. } = member;
        let mut cells =
            vec![name.clone(), format!("{id:x}"), role.clone(), number(member.epoch), member.format_lag(), peer.clone(), client.clone()];
        if is_wide {
            cells.extend([number(member.weight), region.clone()]);
        }
        table.add_row(cells);
    }
    let faults = rows.iter().filter(|member| !member.region_fault.is_empty()).map(|member| format!("warning: {}\n", member.region_fault));
    table.render() + &faults.collect::<String>()
}

fn role_name(member: &pb::Member) -> &'static str {
    if member.is_learner { "observer" } else { "voter" }
}

/// Show the status of each member: role, epoch, lag, disk usage and alarms
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The status of one member.
struct MemberReport {
    member: pb::Member,
    endpoint: String,
    /// The etcd API's status response, or the error.
    etcd_status: Result<pb::StatusResponse, String>,
    /// The status of the member's groups, if it serves the native API.
    native_status: Option<StatusReply>,
    /// The problems in the member's namespaces.
    namespace_errors: Vec<String>,
    /// The namespace that the row describes, if the directory names it. Other nodes only host other namespaces.
    primary_namespace: Option<String>,
}

/// The maximum timeout for one member's status request.
pub(crate) const MEMBER_STATUS_TIMEOUT: Duration = Duration::from_secs(2);

impl StatusArgs {
    pub(crate) fn run(self) -> CliResult {
        block_on(async {
            let mut tasks = Vec::new();
            let (connect_args, cluster) = self.fetch_directory().await?;
            if let Some(cluster) = &cluster {
                let primary = cluster.namespaces.iter().find(|namespace| namespace.is_primary).map(|namespace| namespace.name.clone());
                let report = |node: &NodeView| tokio::spawn(fetch_node_report(connect_args.clone(), node.clone(), primary.clone()));
                tasks.extend(cluster.nodes.iter().map(report));
            } else {
                let mut members = connect_args.connect().await?.list_members().await?;
                fill_missing_addresses(&connect_args, &mut members).await;
                let member_ids: Vec<_> = members.iter().map(|member| member.id).collect();
                tasks
                    .extend(members.into_iter().map(|member| tokio::spawn(fetch_report(connect_args.clone(), member, member_ids.clone()))));
            }
            let mut reports = Vec::new();
            for report in tasks {
                reports.push(report.await.map_err(|error| Failure::new(ExitStatus::Failure, error.to_string()))?);
            }
            if cluster.is_none() {
                report_missing_replicas(&mut reports);
            }
            self.output.print(&Value::Array(reports.iter().map(|report| report.to_json(&reports)).collect()), |is_wide| {
                let namespaces = cluster.as_ref().map(|cluster| format!("\n{}", namespaces_text(cluster, is_wide)));
                status_text(&reports, is_wide) + &namespaces.unwrap_or_default()
            })?;
            let namespace_health = cluster.map_or(Ok(()), |cluster| check_namespaces(&cluster, &reports));
            match check_health(&reports) {
                Err(failure) if !failure.has_status(ExitStatus::Unhealthy) => Err(failure),
                member_health => namespace_health.and(member_health),
            }
        })
    }

    /// Lists the directory, if the cluster has one and the user may. Also returns the flags that reach the primary namespace.
    async fn fetch_directory(&self) -> CliResult<(ConnectArgs, Option<ClusterView>)> {
        let Some(connect_args) = self.connect_args.at_members_of(PRIMARY_NAMESPACE).await? else {
            return Ok((self.connect_args.clone(), None));
        };
        let cluster = DirectorySession::open(&connect_args).await?.list_with_stalls().await.map_err(|failure| {
            let reason = failure.into_message();
            print_message(MessageKind::Warning, &format!("only the members of the primary namespace are shown; the directory: {reason}"));
        });
        Ok((connect_args, cluster.ok()))
    }
}

/// Fetches the status of a node of the directory. Unless it serves the etcd API, its native status stands in for that API's.
async fn fetch_node_report(mut connect_args: ConnectArgs, node: NodeView, primary_namespace: Option<String>) -> MemberReport {
    connect_args.timeout = connect_args.timeout.min(MEMBER_STATUS_TIMEOUT);
    let fetch = async || {
        if node.client.is_empty() {
            return Err("it has no client address".to_owned());
        }
        let connection = connect_args.connect_to(&node.client).await.map_err(Failure::into_message)?;
        let mut client = client!(ConcurClient, connection);
        let native = match tokio::time::timeout(connection.timeout, client.status(StatusRequest {})).await {
            Ok(Ok(reply)) => reply.into_inner(),
            // A node outside the primary namespace cannot verify the token. The directory vouches for its health.
            Ok(Err(status)) if matches!(status.code(), Code::Unauthenticated | Code::FailedPrecondition) && node.is_reachable => {
                StatusReply::default()
            }
            Ok(Err(status)) => return Err(status.message().to_owned()),
            Err(_) => return Err("no response within --timeout".into()),
        };
        let Some(group) = native.groups.iter().find(|group| Some(&group.namespace) == primary_namespace.as_ref()) else {
            return Ok((pb::StatusResponse::default(), native));
        };
        let header = pb::ResponseHeader { member_id: native.node, revision: group.revision as i64, ..Default::default() };
        let derived = pb::StatusResponse { header: Some(header), leader: group.leader, raft_term: group.term, ..Default::default() };
        Ok((fetch_etcd_status(&connection).await.unwrap_or(derived), native))
    };
    let (etcd_status, native_status) = match fetch().await {
        Ok((etcd_status, native)) => (Ok(etcd_status), Some(native)),
        Err(error) => (Err(error), None),
    };
    let groups = || native_status.iter().flat_map(|native| &native.groups);
    // Every node has a row of its own.
    let member_ids: Vec<u64> = groups().flat_map(|group| &group.members).map(|member| member.node).collect();
    let namespace_errors = node_errors(&etcd_status, native_status.as_ref(), &member_ids);
    let own_entry = groups().flat_map(|group| &group.members).find(|member| member.peer == node.peer);
    let name = own_entry.map_or(&node.name, |member| &member.name).clone();
    let id = own_entry.map(|member| member.node).or(native_status.as_ref().map(|native| native.node)).unwrap_or(0);
    let member = pb::Member { id, name, ..Default::default() };
    MemberReport { member, endpoint: node.client, etcd_status, native_status, namespace_errors, primary_namespace }
}

/// Fails if the directory or one of its namespaces has no quorum, a namespace has nowhere to go or has data outside its rule, or a
/// node cannot scrub.
fn check_namespaces(cluster: &ClusterView, reports: &[MemberReport]) -> CliResult {
    let groups = || reports.iter().flat_map(|report| &report.native_status).flat_map(|native| &native.groups);
    let mut problems = Vec::from_iter(cluster.is_stale.then(|| "the directory has no quorum".to_owned()));
    for namespace in cluster.namespaces.iter().filter(|namespace| matches!(namespace.state, NamespaceState::Ready | NamespaceState::Moving))
    {
        let leaders = groups().filter(|group| group.namespace == namespace.name).map(|group| group.leader);
        let leaderless = (leaders.max() == Some(0)).then(|| format!("namespace {} has no quorum", namespace.name));
        problems.extend(namespace.outage.as_ref().map(|outage| outage.message.clone()).or(leaderless));
        problems.extend(namespace.blocked.iter().map(|reason| format!("namespace {} cannot move: {reason}", namespace.name)));
        let outside = Some(namespace.outside.join(", ")).filter(|nodes| !nodes.is_empty());
        problems.extend(outside.map(|nodes| format!("namespace {} has data outside its rule, on {nodes}", namespace.name)));
    }
    problems.extend(cluster.nodes.iter().filter_map(|node| Some(format!("{} cannot scrub: {}", node.name, node.scrub_error.as_ref()?))));
    if problems.is_empty() { Ok(()) } else { Err(Failure::new(ExitStatus::Unhealthy, problems.join("\n"))) }
}

/// Fills in the client addresses of members that have not contacted the others, by probing `--endpoints`.
async fn fill_missing_addresses(connect_args: &ConnectArgs, members: &mut [pb::Member]) {
    let is_listed = |members: &[pb::Member], endpoint: &str| {
        members.iter().flat_map(|member| &member.client_ur_ls).any(|url| concur_tls::address(url) == endpoint)
    };
    for endpoint in connect_args.endpoints() {
        if members.iter().all(|member| !member.client_ur_ls.is_empty()) || is_listed(members, &endpoint) {
            continue;
        }
        let Ok(connection) = connect_args.connect_to(&endpoint).await else { continue };
        let id = fetch_etcd_status(&connection).await.ok().and_then(|status| status.header).map(|header| header.member_id);
        if let Some(member) = members.iter_mut().find(|member| Some(member.id) == id) {
            member.client_ur_ls = vec![endpoint];
        } else if id.is_some() {
            let message = format!("{endpoint} is not a member of the cluster that is shown; pass it alone in --endpoints to see its own");
            print_message(MessageKind::Warning, &message);
        }
    }
}

async fn fetch_report(mut connect_args: ConnectArgs, member: pb::Member, member_ids: Vec<u64>) -> MemberReport {
    connect_args.timeout = connect_args.timeout.min(MEMBER_STATUS_TIMEOUT);
    let endpoint = member.client_ur_ls.first().map(|url| concur_tls::address(url)).unwrap_or_default();
    let (etcd_status, native) = match connect_args.connect_to(&endpoint).await {
        _ if endpoint.is_empty() => (Err("its client address is not known yet: pass it in --endpoints".into()), None),
        Ok(connection) => (fetch_etcd_status(&connection).await, fetch_native_status(&connection).await),
        Err(failure) => (Err(failure.into_message()), None),
    };
    let namespace_errors = node_errors(&etcd_status, native.as_ref(), &member_ids);
    MemberReport { member, endpoint, etcd_status, native_status: native, namespace_errors, primary_namespace: None }
}

/// Returns the problems of a node's storage and namespaces, except those that the etcd API has already reported.
fn node_errors(etcd_status: &Result<pb::StatusResponse, String>, native: Option<&StatusReply>, listed_member_ids: &[u64]) -> Vec<String> {
    let groups = native.iter().flat_map(|native| &native.groups);
    let is_new = |error: &&String| !etcd_status.as_ref().is_ok_and(|status| status.errors.contains(error));
    let mut errors: Vec<_> = native.iter().flat_map(|native| &native.errors).filter(is_new).cloned().collect();
    errors.extend(groups.flat_map(|group| namespace_errors(group, listed_member_ids)));
    let etcd_alarms = etcd_status.iter().flat_map(|status| &status.errors).filter_map(|error| error.trim().split_once("alarm:"));
    etcd_alarms.for_each(|(_, alarm)| errors.retain(|error| *error != format!("{alarm} in namespace default")));
    errors
}

/// Adds an error to each member that a namespace lists as a voter, but that has no replica of it.
fn report_missing_replicas(reports: &mut [MemberReport]) {
    let groups: Vec<GroupStatus> =
        reports.iter().flat_map(|report| &report.native_status).flat_map(|status| status.groups.clone()).collect();
    for report in reports {
        let Some(status) = &report.native_status else { continue };
        for GroupStatus { namespace, members, .. } in &groups {
            let error = format!("it votes in namespace {namespace}, but does not run it: check its configuration and its log");
            let is_voter = members.iter().any(|member| member.role == "voter" && member.node == report.member.id);
            if is_voter && status.groups.iter().all(|own| own.namespace != *namespace) && !report.namespace_errors.contains(&error) {
                report.namespace_errors.push(error);
            }
        }
    }
}

/// Returns a namespace's alarms, and its unreachable voters that have no row of their own.
fn namespace_errors(group: &GroupStatus, listed_member_ids: &[u64]) -> Vec<String> {
    let namespace = &group.namespace;
    let is_unreachable = |member: &&MemberStatus| member.role == "voter" && !member.heard && !listed_member_ids.contains(&member.node);
    let unreachable_voters = group.members.iter().filter(|member| group.role == "voter" && is_unreachable(member));
    let unreachable_voters = unreachable_voters.map(|member| format!("voter {} of namespace {namespace} is unreachable", member.name));
    group.alarms.iter().map(|alarm| format!("{alarm} in namespace {namespace}")).chain(unreachable_voters).collect()
}

async fn fetch_etcd_status(connection: &Connection) -> Result<pb::StatusResponse, String> {
    let mut client = client!(MaintenanceClient, connection);
    let response = tokio::time::timeout(connection.timeout, client.status(pb::StatusRequest {})).await;
    Ok(response.map_err(|_| "no response within --timeout")?.map_err(|status| status.message().to_owned())?.into_inner())
}

pub(crate) async fn fetch_native_status(connection: &Connection) -> Option<StatusReply> {
    let mut client = client!(ConcurClient, connection);
    let response = tokio::time::timeout(connection.timeout, client.status(StatusRequest {})).await;
    Some(response.ok()?.ok()?.into_inner())
}

/// Derives the exit code from the reports.
fn check_health(reports: &[MemberReport]) -> CliResult {
    let etcd_statuses = reports.iter().filter_map(|report| report.etcd_status.as_ref().ok());
    if etcd_statuses.clone().next().is_none() {
        return Err(Failure::new(ExitStatus::Unreachable, "no member responded: check that the nodes are running"));
    }
    if etcd_statuses.clone().all(|status| status.leader == 0) {
        return Err(Failure::new(ExitStatus::NoQuorum, "there is no quorum: no member knows a leader"));
    }
    if reports.iter().any(|report| !report.errors().is_empty()) {
        return Err(Failure::without_message(ExitStatus::Unhealthy));
    }
    Ok(())
}

impl MemberReport {
    fn errors(&self) -> Vec<String> {
        match &self.etcd_status {
            Ok(status) => status.errors.iter().chain(&self.namespace_errors).map(|error| error.trim().to_owned()).collect(),
            Err(error) => vec![format!("unreachable: {error}")],
        }
    }

    /// The status of the group that the etcd API serves.
    fn etcd_group(&self) -> Option<&GroupStatus> {
        let groups = &self.native_status.as_ref()?.groups;
        match &self.primary_namespace {
            Some(name) => groups.iter().find(|group| group.namespace == *name),
            None => groups.iter().find(|group| group.namespace == "default").or(groups.first()),
        }
    }

    /// The etcd API's status, unless the node hosts only other namespaces.
    fn primary_status(&self) -> Option<&pb::StatusResponse> {
        self.etcd_status.as_ref().ok().filter(|_| self.primary_namespace.is_none() || self.etcd_group().is_some())
    }

    /// The member's epoch; 0 for servers without epochs.
    fn epoch(&self) -> u64 {
        self.etcd_group().map_or(0, |group| group.epoch)
    }

    /// The number of commands that the member has applied in its epoch.
    fn applied_count(&self) -> u64 {
        let etcd_applied_index = || self.etcd_status.as_ref().map_or(0, |status| status.raft_applied_index);
        self.etcd_group().map_or_else(etcd_applied_index, |group| group.executed)
    }

    /// The number of commands that the member is behind; `None` if it is in an earlier epoch.
    fn lag(&self, reports: &[MemberReport]) -> Option<u64> {
        let latest_epoch = reports.iter().map(MemberReport::epoch).max().unwrap_or(0);
        let applied_max =
            reports.iter().filter(|report| report.epoch() == latest_epoch).map(MemberReport::applied_count).max().unwrap_or(0);
        (self.epoch() == latest_epoch).then(|| applied_max.saturating_sub(self.applied_count()))
    }

    /// The member's role, unless it is a voter.
    fn non_voter_role(&self) -> Option<&str> {
        self.etcd_group().map(|group| group.role.as_str()).filter(|role| !matches!(*role, "" | "voter"))
    }

    fn pending_change(&self) -> Option<&str> {
        self.etcd_group().map(|group| group.change.as_str()).filter(|change| !change.is_empty())
    }

    fn leader_transfer_blocker(&self) -> Option<&str> {
        self.etcd_group().map(|group| group.lead_waits.as_str()).filter(|blocker| !blocker.is_empty())
    }

    fn role(&self) -> &str {
        match &self.etcd_status {
            Err(_) => "-",
            Ok(_) if self.primary_status().is_none() => "node",
            Ok(_) if self.non_voter_role().is_some() => self.non_voter_role().unwrap_or_default(),
            Ok(status) if status.is_learner => "observer",
            Ok(status) if status.leader == self.member.id && self.has_leader() => "leader",
            Ok(_) => "voter",
        }
    }

    /// Whether the group's strategy has a leader. A server that reports no strategy is etcd, which does.
    fn has_leader(&self) -> bool {
        let strategy = self.etcd_group().and_then(|group| concur::find(&group.strategy));
        strategy.is_none_or(|strategy| strategy.traits.has_leader)
    }

    fn to_json(&self, reports: &[MemberReport]) -> Value {
        let status = self.primary_status();
        json!({
            "name": self.member.name,
            "id": format!("{:x}", self.member.id),
            "endpoint": self.endpoint,
            "reachable": self.etcd_status.is_ok(),
            "role": self.role(),
            "leader": status.map(|status| format!("{:x}", status.leader)),
            "term": status.map(|status| status.raft_term),
            "revision": status.and_then(|status| status.header.as_ref()).map(|header| header.revision),
            "executed": status.map(|_| self.applied_count()), "strategy": self.etcd_group().map(|group| &group.strategy),
            "epoch": status.map(|_| self.epoch()),
            "feature_level": self.etcd_group().map(|group| group.feature_level),
            "lag": status.and_then(|_| self.lag(reports)),
            "change": self.pending_change(),
            "lead_waits": self.leader_transfer_blocker(),
            "disk_bytes": status.map(|status| status.db_size),
            "quota_bytes": status.map(|status| status.db_size_quota),
            "groups": self.native_status.iter().flat_map(|native| &native.groups).map(group_json).collect::<Vec<_>>(),
            "alarms": self.errors(),
        })
    }
}

fn group_json(group: &GroupStatus) -> Value {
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
        "warnings": group.warnings,
    })
}

fn status_text(reports: &[MemberReport], is_wide: bool) -> String {
    let mut table = Table::new(&["NAME", "ENDPOINT", "ROLE", "EPOCH", "TERM", "REVISION", "APPLIED", "LAG", "DISK", "STRATEGY", "ALARMS"]);
    for report in reports {
        let errors = report.errors();
        let alarms = if errors.is_empty() { "-".to_owned() } else { errors.join("; ") };
        let cell = |f: &dyn Fn(&pb::StatusResponse) -> String| report.primary_status().map_or("-".to_owned(), f);
        table.add_row([
            report.member.name.clone(),
            report.endpoint.clone(),
            report.role().into(),
            cell(&|_| report.epoch().to_string()),
            cell(&|status| status.raft_term.to_string()),
            cell(&|status| status.header.as_ref().map_or(0, |header| header.revision).to_string()),
            cell(&|_| report.applied_count().to_string()),
            cell(&|_| report.lag(reports).map_or("earlier epoch".into(), |lag| lag.to_string())),
            cell(&|status| format_size(status.db_size)),
            report.etcd_group().map_or("-", |group| &group.strategy).to_owned(),
            alarms,
        ]);
    }
    let mut text = table.render();
    for (report, change) in reports.iter().filter_map(|report| Some((report, report.pending_change()?))) {
        text += &format!("in progress at {}: {change}\n", report.member.name);
    }
    let groups = reports.iter().flat_map(|report| &report.native_status).flat_map(|native| &native.groups);
    let warnings: BTreeSet<_> = groups.flat_map(|group| group.warnings.iter().map(|warning| (&group.namespace, warning))).collect();
    for (namespace, warning) in warnings {
        text += &format!("warning in namespace {namespace}: {warning}\n");
    }
    for (report, blocker) in reports.iter().filter_map(|report| Some((report, report.leader_transfer_blocker()?))) {
        text += &format!("{} remains the leader: {blocker}\n", report.member.name);
    }
    text + &if is_wide { groups_text(reports) } else { String::new() }
}

/// Formats one row per group and node.
fn groups_text(reports: &[MemberReport]) -> String {
    let mut table =
        Table::new(&["NAME", "NAMESPACE", "STRATEGY", "ROLE", "EPOCH", "TERM", "REVISION", "COMMITTED", "APPLIED", "FEATURE LEVEL"]);
    for report in reports {
        for group in report.native_status.iter().flat_map(|native| &native.groups) {
            let number_cells = [group.epoch, group.term, group.revision, group.decided, group.executed, group.feature_level.into()]
                .map(|number| number.to_string());
            let text_cells = [&report.member.name, &group.namespace, &group.strategy, &group.role].map(Clone::clone);
            table.add_row(text_cells.into_iter().chain(number_cells));
        }
    }
    format!("\n{}", table.render())
}

fn format_size(bytes: i64) -> String {
    let bytes = bytes as f64;
    for (unit, name) in [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")] {
        if bytes >= f64::from(unit) {
            return format!("{:.1} {name}", bytes / f64::from(unit));
        }
    }
    format!("{bytes} B")
}
