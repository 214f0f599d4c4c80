//! `concur namespace`, `node`, `region`, `where`, `audit` and `erase`: the commands that use the cluster's directory.
//!
//! The directory records a request at once, and the nodes follow in the background. A command then polls the directory and prints progress.
//! Interrupting it cancels nothing, and repeating it resumes the wait.

mod audit;
pub(crate) mod audit_report;
mod erase;
pub(crate) mod evidence;
mod holders;
mod namespace;
mod node;
mod region;

pub(crate) use audit::AuditCommand;
pub(crate) use erase::EraseArgs;
pub(crate) use holders::WhereArgs;
pub(crate) use namespace::{NamespaceCommand, namespaces_text};
pub(crate) use node::{NodeCommand, await_evacuation, default_client_address, start_command};
pub(crate) use region::RegionCommand;

use crate::cluster::{MEMBER_STATUS_TIMEOUT, fetch_native_status};
use crate::connection::{ConnectArgs, RESPONSE_BYTES_MAX, parse_timeout};
use crate::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::output::{OutputArgs, Table};
use clap::Args;
use concur_client::directory::{
    AdminError, AuditEntry, ClusterView, Directory, DirectoryError, DirectoryRequest, NamespaceState, NamespaceView, PlannedMove,
};
use concur_client::{ClientError, Options};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The first and the longest interval between two listings while a command waits.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(25);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// How long a command waits before it asks the receiving nodes why a move does not finish.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The flags of a command that lists something.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The flags of a command that changes the directory.
#[derive(Debug, Args)]
struct RequestArgs {
    /// Show the result and the planner's moves, and change nothing
    #[arg(long, env = "CONCUR_DRY_RUN")]
    dry_run: bool,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The flags of a command whose change takes time.
#[derive(Debug, Args)]
struct ProgressArgs {
    /// Wait until the nodes have carried out the change
    #[arg(long, env = "CONCUR_WAIT", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL")]
    wait: bool,
    /// Maximum time to wait, in seconds or with a unit
    #[arg(long, env = "CONCUR_WAIT_TIME", value_parser = parse_timeout, default_value = "10min", value_name = "DURATION")]
    wait_time: Duration,
    #[command(flatten)]
    request: RequestArgs,
}

/// A connection to the directory.
pub(crate) struct DirectorySession {
    directory: Directory,
    /// The flags for connections to single nodes, with the session's token.
    connect_args: ConnectArgs,
}

/// The state of an operation that a command waits for.
pub(crate) enum Progress {
    Done,
    /// It is in progress, as described.
    Pending(String),
    /// It cannot finish without the operator, for this reason.
    Blocked(String),
}

impl DirectorySession {
    pub(crate) async fn open(connect_args: &ConnectArgs) -> CliResult<Self> {
        let defaults = Options::new(connect_args.endpoints());
        let token = connect_args.auth_token().await?;
        let options = Options {
            login: connect_args.login().filter(|_| !token.is_empty()),
            token,
            timeout: connect_args.timeout,
            attempt_time_max: defaults.attempt_time_max.max(connect_args.timeout / 4),
            answer_bytes_max: RESPONSE_BYTES_MAX,
            dialer: connect_args.dialer()?,
            ..defaults
        };
        let connect_args = connect_args.with_token(&options.token);
        let directory = Directory::open(options).map_err(|error| Failure::new(ExitStatus::InvalidInput, error.to_string()))?;
        Ok(Self { directory, connect_args })
    }

    /// The lines of the audit log.
    pub(crate) async fn audit_log(&self) -> CliResult<Vec<String>> {
        self.directory.audit_log().await.map_err(admin_failure)
    }

    pub(crate) async fn try_send(&self, request: DirectoryRequest) -> Result<ClusterView, AdminError> {
        let result = self.directory.send(request).await;
        // During a rolling upgrade, an old member does not know the call, and a new one waits for the feature level.
        if matches!(result, Err(AdminError::Client(_) | AdminError::Rejected(DirectoryError::NotReady(_))))
            && let Ok(Ok(names)) = tokio::time::timeout(MEMBER_STATUS_TIMEOUT, self.connect_args.find_outdated_members()).await
            && !names.is_empty()
        {
            let message = format!("upgrade {} first: this command needs the new release on every member", names.join(", "));
            return Err(DirectoryError::NotReady(message).into());
        }
        result
    }

    pub(crate) async fn send(&self, request: DirectoryRequest) -> CliResult<ClusterView> {
        self.try_send(request).await.map_err(admin_failure)
    }

    pub(crate) async fn list(&self) -> CliResult<ClusterView> {
        self.send(DirectoryRequest::list()).await
    }

    /// The audit log, and the cluster's state at its end.
    pub(crate) async fn audit_entries(&self) -> CliResult<(Vec<AuditEntry>, ClusterView)> {
        let (entries, view) = self.directory.audit_entries().await.map_err(admin_failure)?;
        warn_if_stale(&view);
        Ok((entries, view))
    }

    /// Like [`list`](Self::list), but also marks a move as blocked if a receiving node reports an error of its storage.
    pub(crate) async fn list_with_stalls(&self) -> CliResult<ClusterView> {
        let mut view = self.list().await?;
        self.mark_stalled_moves(&mut view).await;
        Ok(view)
    }

    async fn mark_stalled_moves(&self, view: &mut ClusterView) {
        let receives = |namespace: &NamespaceView, node: &String| namespace.target.contains(node) && !namespace.voters.contains(node);
        let receivers = view.nodes.iter().filter(|node| view.namespaces.iter().any(|namespace| receives(namespace, &node.name)));
        let mut requests = Vec::new();
        for node in receivers.filter(|node| node.is_reachable) {
            let (connect_args, address) = (self.connect_args.clone(), node.client.clone());
            let request = async move { fetch_native_status(&connect_args.connect_to(&address).await.ok()?).await };
            requests.push((node.name.clone(), tokio::spawn(tokio::time::timeout(MEMBER_STATUS_TIMEOUT, request))));
        }
        for (node, request) in requests {
            let Ok(Ok(Some(status))) = request.await else { continue };
            let Some(error) = status.errors.first() else { continue };
            for namespace in view.namespaces.iter_mut().filter(|namespace| receives(namespace, &node)) {
                namespace.blocked = Some(format!("{node} cannot store it: {error}"));
            }
        }
    }

    /// Polls the directory, beginning with `view`, until an operation is done. Returns the last view.
    pub(crate) async fn wait(
        &self,
        mut view: ClusterView,
        wait_time: Option<Duration>,
        progress_of: impl Fn(&ClusterView) -> Progress,
    ) -> CliResult<ClusterView> {
        let (started_at, mut interval, mut last_message) = (Instant::now(), POLL_INTERVAL_MIN, String::new());
        loop {
            let message = match progress_of(&view) {
                _ if view.is_stale => "waiting for the directory, which has no quorum".into(),
                Progress::Done => return Ok(view),
                Progress::Blocked(reason) => return Err(Failure::new(ExitStatus::Failure, reason)),
                Progress::Pending(message) => message,
            };
            if wait_time.is_some_and(|wait_time| started_at.elapsed() >= wait_time) {
                let reason = format!("--wait-time has passed: {message}. The change continues; repeat the command to wait for it");
                return Err(Failure::new(ExitStatus::Unreachable, reason));
            }
            if message != last_message {
                print_message(MessageKind::Note, &message);
                last_message = message;
            }
            tokio::time::sleep(interval).await;
            interval = (interval * 3 / 2).min(POLL_INTERVAL_MAX);
            match self.directory.send(DirectoryRequest::list()).await {
                Ok(next_view) => view = next_view,
                Err(AdminError::Client(ClientError::NotDone(_))) => view.is_stale = true,
                Err(error) => return Err(admin_failure(error).with_context("the change continues, but its progress cannot be read")),
            }
            if started_at.elapsed() >= STALL_TIMEOUT {
                self.mark_stalled_moves(&mut view).await;
            }
        }
    }
}

/// A progress message, followed by the reasons why the moves of these namespaces are slow or stalled.
fn with_delays<'a>(message: String, namespaces: impl IntoIterator<Item = &'a NamespaceView>) -> String {
    let delay = |namespace: &NamespaceView| {
        let (name, interval) = (&namespace.name, namespace.spec.settings.move_interval());
        let pause = || format!("{name} pauses for {} s between two changes of its members (--move-interval)", interval.as_secs_f64());
        let outage = namespace.outage.as_ref().map(|outage| outage.message.clone());
        let stall = namespace.blocked.as_ref().map(|reason| format!("{name} cannot move: {reason}"));
        outage.or(stall).or_else(|| (!interval.is_zero()).then(pause))
    };
    let moving = namespaces.into_iter().filter(|namespace| namespace.state == NamespaceState::Moving);
    moving.filter_map(delay).collect::<BTreeSet<_>>().iter().fold(message, |message, delay| format!("{message}; {delay}"))
}

fn warn_if_stale(view: &ClusterView) {
    if view.is_stale {
        print_message(MessageKind::Warning, "the directory has no quorum, so this is one node's copy, which may be old");
    }
}

/// Why a node cannot scrub its files now.
fn scrub_obstacle(view: &ClusterView, name: &str) -> Option<String> {
    let node = view.node(name)?;
    let error = node.scrub_error.as_ref().map(|error| format!("{name} cannot scrub: {error}"));
    (!node.is_reachable).then(|| format!("{name} is unreachable")).or(error)
}

pub(crate) fn admin_failure(error: AdminError) -> Failure {
    let exit_status = match &error {
        AdminError::Rejected(DirectoryError::Invalid(_) | DirectoryError::NotFound(_) | DirectoryError::Impossible(_)) => {
            ExitStatus::InvalidInput
        }
        AdminError::Client(ClientError::NotDone(_) | ClientError::Unknown(_)) => ExitStatus::Unreachable,
        _ => ExitStatus::Failure,
    };
    Failure::new(exit_status, error.to_string())
}

impl ListArgs {
    async fn fetch(&self) -> CliResult<ClusterView> {
        let view = DirectorySession::open(&self.connect_args).await?.list_with_stalls().await?;
        warn_if_stale(&view);
        Ok(view)
    }
}

impl RequestArgs {
    async fn open(&self) -> CliResult<DirectorySession> {
        DirectorySession::open(&self.connect_args).await
    }

    fn prepare(&self, request: DirectoryRequest) -> DirectoryRequest {
        if self.dry_run { request.dry_run() } else { request }
    }

    /// Prints the result of a request. A dry run adds the planner's plan.
    fn print(&self, view: &ClusterView, mut value: Value, text: &str) -> CliResult {
        let blocked = || view.namespaces.iter().filter_map(|namespace| Some((&namespace.name, namespace.blocked.as_ref()?)));
        value["dry_run"] = self.dry_run.into();
        if !self.dry_run {
            return self.output.print(&value, |_| format!("{text}\n"));
        }
        value["moves"] = view.moves.iter().map(move_json).collect();
        value["blocked"] = blocked().map(|(name, reason)| json!({ "namespace": name, "reason": reason })).collect();
        self.output.print(&value, |_| {
            let mut table = Table::new(&["NAMESPACE", "FROM", "TO", "REASON"]);
            for PlannedMove { namespace, from, to, reason, .. } in &view.moves {
                let [from, to] = [from, to].map(|node| or_dash(node.as_deref().unwrap_or_default()));
                table.add_row([namespace.clone(), from, to, reason.clone()]);
            }
            let moves = if view.moves.is_empty() { "the planner would move nothing\n".into() } else { table.render() };
            let blocked: String = blocked().map(|(name, reason)| format!("{name} cannot move: {reason}\n")).collect();
            format!("dry run; nothing was changed\n{text}\n{moves}{blocked}")
        })
    }
}

impl ProgressArgs {
    fn waits(&self) -> bool {
        self.wait && !self.request.dry_run
    }

    /// Waits for an operation, unless the flags say not to.
    async fn follow(
        &self,
        session: &DirectorySession,
        view: ClusterView,
        progress_of: impl Fn(&ClusterView) -> Progress,
    ) -> CliResult<ClusterView> {
        if self.waits() { session.wait(view, Some(self.wait_time), progress_of).await } else { Ok(view) }
    }
}

fn move_json(planned_move: &PlannedMove) -> Value {
    json!({ "namespace": planned_move.namespace, "from": planned_move.from, "to": planned_move.to, "reason": planned_move.reason })
}

fn or_dash(text: &str) -> String {
    if text.is_empty() { "-" } else { text }.to_owned()
}
