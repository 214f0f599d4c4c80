//! Performs the jobs that the agent starts: the duties of a group's leader, and the [`Operation`]s of which every job consists.

use super::DirectoryContext;
use crate::groups::control::GroupError;
use crate::groups::group_table::GroupEntry;
use crate::handle::TokenRequest;
use crate::ids::member_id;
use crate::seeding::{SeedError, Seeder};
use concur_base::{Epoch, GroupId, ReadToken, Wire};
use concur_directory::{Command, Job, Operation, SuccessionStep};
use concur_peers::{Change, Outcome};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

/// The backoff after a failure to read or install a state. Each attempt may read a whole namespace.
const SEED_RETRY_DELAY: Duration = Duration::from_secs(3);

/// What a job works on.
pub(super) struct JobRunner {
    pub(super) context: Arc<DirectoryContext>,
    /// The name of the job's group, for messages.
    pub(super) name: String,
    /// The directory that ordered the job.
    pub(super) directory: Option<concur_base::GroupId>,
    /// The group's replica when the job began.
    pub(super) entry: Option<Arc<GroupEntry>>,
}

impl JobRunner {
    pub(super) async fn run(self, job: Job) -> Result<(), String> {
        let duties = match job {
            Job::Perform(operations) => vec![operations],
            Job::Lead(view) => view.duties(&self.context.read().await.map_err(|error| format!("cannot read the directory: {error}"))?),
        };
        let mut result = Ok(());
        for operations in duties {
            result = result.and(self.perform_all(operations).await);
        }
        result
    }

    async fn perform_all(&self, operations: Vec<Operation>) -> Result<(), String> {
        for operation in operations {
            self.perform(operation).await?;
        }
        Ok(())
    }

    async fn perform(&self, operation: Operation) -> Result<(), String> {
        let (control, name, timeout) = (&self.context.control, &self.name, self.context.timeout());
        let failure = |action: &str, error: &dyn Display| format!("cannot {action} the namespace {name}: {error}");
        match operation {
            Operation::Start(id) => control.start_hosted_group(id).await.map_err(|error| failure("start", &error)),
            Operation::Stop(id) => control.stop_group_by_id(id).await.map_err(|error| failure("stop", &error)),
            Operation::Erase(id) => {
                self.context.seeder.remove_upload(id).map_err(|error| failure("erase", &error))?;
                control.erase_group(id).await.map_err(|error| failure("erase", &error))?;
                tracing::info!(namespace = name, "erased this node's copy");
                Ok(())
            }
            Operation::ReportPosition { successor, group } => {
                let position = self.run_seeder(successor, "read its copy", move |seeder| seeder.position(group)).await?;
                tracing::info!(namespace = name, ?position, "sealed this node's copy");
                let step = SuccessionStep::ConfirmSeal { node: self.context.name().to_owned(), position };
                self.context.execute(Command::Succession(successor, step), None).await.map_err(|error| failure("recover", &error))
            }
            Operation::Seed(id, seed) => self.run_seeder(id, "install the state", move |seeder| seeder.install(id, &seed)).await,
            Operation::Wait(duration) => {
                tokio::time::sleep(duration).await;
                Ok(())
            }
            Operation::Scrub => self.scrub().await,
            Operation::Write(_, body) => {
                let request = TokenRequest::Write { session: None, body };
                let result = self.entry()?.any_handle().with_token(ReadToken::default(), request, timeout).await;
                result.map(drop).map_err(|error| failure("initialise", &error))
            }
            Operation::ProbeQuorum(_) => {
                let result = self.entry()?.any_handle().probe_quorum(timeout).await;
                result.map_err(|error| format!("the namespace {name} has no quorum: {error}"))
            }
            Operation::Change(_, epoch, change) => self.propose_change(epoch, change).await,
            Operation::Execute(_) if self.context.entry().map(|entry| entry.id) != self.directory => {
                Err("this node has switched to a recovered directory".into())
            }
            Operation::Execute(command) => {
                let action = match *command {
                    Command::Register { .. } | Command::SetListed { .. } | Command::Adopt { .. } => "register this node".into(),
                    Command::Report(_) => format!("report the members of {name}"),
                    Command::BreakTies(_) => "ask for a tie-break".into(),
                    Command::ConfirmErase { .. } => "confirm an erasure".into(),
                    Command::ConfirmScrub { .. } => "confirm a scrub".into(),
                    _ => "record a plan".to_owned(),
                };
                self.context.execute(*command, None).await.map_err(|error| format!("cannot {action} in the directory: {error}"))
            }
        }
    }

    /// Runs a step of a succession on another thread, or tells the directory why it fails.
    async fn run_seeder<T: Send + 'static>(
        &self,
        successor: GroupId,
        action: &str,
        step: impl FnOnce(&Seeder) -> Result<T, SeedError> + Send + 'static,
    ) -> Result<T, String> {
        let seeder = self.context.seeder.clone();
        let cause = match tokio::task::spawn_blocking(move || step(&seeder)).await {
            Ok(Ok(result)) => return Ok(result),
            Ok(Err(error @ SeedError::Group(GroupError::NodeStopped))) => return Err(error.to_string()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the state machine has panicked".into(),
        };
        let reason = format!("{} cannot {action} of {}: {cause}", self.context.name(), self.name);
        // The next attempt reports it again.
        let _ = self.context.execute(Command::Succession(successor, SuccessionStep::ReportError(reason.clone())), None).await;
        tokio::time::sleep(SEED_RETRY_DELAY).await;
        Err(reason)
    }

    /// Scrubs the node's files, or tells the directory why it cannot.
    async fn scrub(&self) -> Result<(), String> {
        let Err(error) = self.context.control.scrub().await else { return Ok(()) };
        let (node, reason) = (self.context.name().to_owned(), error.to_string());
        let copy = self.context.local_copy.borrow().clone();
        if copy.is_some_and(|directory| directory.nodes.get(&node).is_some_and(|node| node.scrub_error.is_none())) {
            // The next attempt reports it again.
            let _ = self.context.execute(Command::ReportScrubError { node, reason: reason.clone() }, None).await;
        }
        Err(format!("cannot scrub this node's files: {reason}"))
    }

    async fn propose_change(&self, epoch: Epoch, change: Change) -> Result<(), String> {
        let failure = |reason: &dyn Display| format!("cannot {change} in {}: {reason}", self.name);
        // The group checks a newcomer's feature level, but learns it only from a connection. Every node supports the directory's level.
        if let Change::Add { newcomer, .. } | Change::Replace { newcomer, .. } = &change {
            let snapshot = self.context.control.snapshot().await.map_err(|error| failure(&error))?;
            let level_of = |id| snapshot.groups.get(&id).map(|group| group.configuration.level);
            let node = member_id(self.context.node.local_identity.link_cluster_id, &newcomer.name);
            if level_of(self.entry()?.id) > snapshot.directory().map(|directory| directory.configuration.level)
                && !snapshot.connected_nodes.contains(&node)
            {
                return Err(failure(&"the node is unreachable, and may not support the namespace's feature level"));
            }
        }
        let reply = self.entry()?.any_handle().change_in_epoch(epoch, change.clone(), self.context.timeout()).await;
        match Outcome::from_bytes(&reply.map_err(|error| failure(&error))?.body).map_err(|error| failure(&error))? {
            Outcome::Done(_) => Ok(()),
            Outcome::Refused(error) => Err(failure(&error)),
        }
    }

    fn entry(&self) -> Result<&GroupEntry, String> {
        self.entry.as_deref().ok_or_else(|| format!("the namespace {} does not run on this node", self.name))
    }
}
