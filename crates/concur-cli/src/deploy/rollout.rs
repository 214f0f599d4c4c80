//! `concur rollout`: brings a deployment's machines and its cluster in line with its file.

use crate::connection::{block_on, parse_timeout};
use crate::terminal::confirmation::{confirm_at_terminal, is_interactive, read_answer};
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message, print_notice};
use crate::terminal::output::{Format, OutputArgs};
use clap::Args;
use concur_base::helpers::pluralise;
use concur_deploy::Deployment;
use concur_deploy::rollout::{
    Consent, DEFAULT_SSH_COMMAND, MACHINE_LOCK_FILE, Risk, Rollout, RolloutOptions, RolloutPlan, Step, Supervisor, hold_machine_lock,
};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

/// Bring a deployment's machines and its cluster in line with its file
///
/// It prints its plan, asks, installs the bundles that differ through ssh, and applies the file. It starts the nodes that are down, adds and
/// retires nodes, and restarts the others one at a time, if they need it and every quorum stays. It stops at the first failure; repeat the
/// command to continue. Only one rollout runs at a time. The exit code is 5 if the cluster does not serve, and 6
/// if differences remain.
#[derive(Debug, Args)]
pub(crate) struct RolloutArgs {
    /// Deployment directory, from `concur init`
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Do not ask for confirmation; needed without a terminal
    #[arg(long)]
    yes: bool,
    /// Only print the plan; the exit code is 0 if nothing differs, and 6 otherwise
    #[arg(long)]
    dry_run: bool,
    /// Found an empty cluster at the first start, when no node has data
    #[arg(long)]
    new_cluster: bool,
    /// Consent to a risk: retire:NODE, rejoin:NODE, outage:NAMESPACE, lower:KEY, client-certificates, empty-cluster, or one of `concur apply`. It may be repeated
    #[arg(long, value_name = "CONSENT")]
    allow: Vec<Consent>,
    /// Program that runs a command on a machine, with its arguments; it is called as `PROGRAM -- USER@HOST COMMAND…`
    #[arg(long, env = "CONCUR_SSH", default_value = DEFAULT_SSH_COMMAND, value_name = "PROGRAM")]
    ssh: String,
    /// User on the machines; one other than root needs sudo without a password
    #[arg(long, env = "CONCUR_SSH_USER", hide_env_values = true, default_value = "root", value_name = "USER")]
    ssh_user: String,
    /// Maximum time for each wait, in seconds or with a unit [default: 10min for a node or the apply, and 2min otherwise]
    #[arg(long, env = "CONCUR_WAIT_TIME", value_parser = parse_timeout, value_name = "DURATION")]
    wait_time: Option<Duration>,
    #[command(flatten)]
    output: OutputArgs,
}

/// Keep other rollouts off this machine, until standard input ends or is silent for a minute; `concur rollout` runs this through ssh
#[derive(Debug, Args)]
pub(crate) struct LockArgs {
    /// File to lock
    #[arg(default_value = MACHINE_LOCK_FILE)]
    file: PathBuf,
}

/// Asks the person at the terminal, and keeps the plans and the finished steps for the result.
struct TerminalSupervisor<'a> {
    args: &'a RolloutArgs,
    plans: Vec<RolloutPlan>,
    finished: Vec<Step>,
}

impl RolloutArgs {
    pub(crate) fn run(self) -> CliResult {
        block_on(async {
            let mut supervisor = TerminalSupervisor { args: &self, plans: Vec::new(), finished: Vec::new() };
            let result = self.roll_out(&mut supervisor).await;
            let mut value = json!({ "plans": supervisor.plans, "finished": supervisor.finished, "remaining": Value::Null });
            let remaining = result.map_err(|failure| self.output.print_failure(value.clone(), failure))?;

            value["remaining"] = json!(remaining);
            self.output.print(&value, |_| self.summary_text(supervisor.finished.len(), &remaining))?;
            if remaining.has_differences() { Err(Failure::without_message(ExitStatus::Differences)) } else { Ok(()) }
        })
    }

    /// Returns what still differs.
    async fn roll_out(&self, supervisor: &mut TerminalSupervisor<'_>) -> CliResult<RolloutPlan> {
        let deployment = Deployment::open(&self.directory)?;
        for warning in deployment.warnings() {
            print_message(MessageKind::Warning, &warning);
        }

        let mut options = RolloutOptions::default();
        options.new_cluster = self.new_cluster;
        options.allow = self.allow.clone();
        options.ssh_command = self.ssh.clone();
        options.ssh_user = self.ssh_user.clone();
        options.wait_time = self.wait_time;

        let rollout = Rollout::new(&deployment, options, print_notice)?;
        if self.dry_run { Ok(rollout.plan().await?) } else { rollout.run(supervisor).await }
    }

    /// The end of the output. Its last line says whether everything matches the file.
    fn summary_text(&self, step_count: usize, remaining: &RolloutPlan) -> String {
        let file = self.directory.join("system.toml");
        let work = if step_count == 0 { "Nothing was changed".into() } else { format!("Took {}", pluralise(step_count, "step")) };
        if remaining.has_differences() {
            return format!("{remaining}\n\n{work}, and the deployment still differs from {}.\n", file.display());
        }

        // Otherwise a plan has shown the warnings.
        let warnings: String = remaining.warnings.iter().filter(|_| step_count == 0).map(|warning| format!("{warning}.\n")).collect();
        format!("{warnings}{work}: the machines and the cluster match {}.\n", file.display())
    }

    fn asks_questions(&self) -> bool {
        !self.yes && is_interactive()
    }
}

impl LockArgs {
    pub(super) fn run(self) -> CliResult {
        Ok(hold_machine_lock(&self.file, std::io::stdin(), std::io::stdout())?)
    }
}

impl Supervisor for TerminalSupervisor<'_> {
    type Error = Failure;

    fn show_plan(&mut self, plan: &RolloutPlan) -> CliResult {
        self.plans.push(plan.clone());
        if matches!(self.args.output.format, Format::Table | Format::Wide) {
            self.args.output.print(&Value::Null, |_| format!("{plan}\n\n"))?;
        } else if self.args.asks_questions() {
            print_message(MessageKind::Note, &plan.to_string());
        }
        Ok(())
    }

    fn ask_consent(&mut self, risk: &Risk) -> bool {
        if !self.args.asks_questions() {
            return false;
        }
        print_message(MessageKind::Warning, &risk.reason);
        let consent = risk.consent.to_string();
        read_answer(&format!("To consent, type {consent}: ")) == consent
    }

    fn confirm_plan(&mut self, plan: &RolloutPlan) -> CliResult {
        if self.args.yes {
            return Ok(());
        }

        let answer = confirm_at_terminal(&format!("This takes {}", pluralise(plan.steps.len(), "step")));
        if self.finished.is_empty() {
            return answer;
        }
        answer.map_err(|failure| failure.with_message("this plan was not confirmed; the earlier steps remain".into()))
    }

    fn record_step(&mut self, step: &Step) {
        self.finished.push(step.clone());
    }
}
