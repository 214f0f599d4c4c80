//! `concur bundle install`: installs a bundle on its node's machine.

use crate::data::undelete::quote;
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::OutputArgs;
use clap::Args;
use concur_deploy::{Bundle, BundleKind, Destination, InstallOptions, InstallReport, Service, ServiceStart};
use serde_json::json;
use std::io::IsTerminal;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};

/// Install a bundle on this machine
///
/// Without --dir, it needs root, and sets up the package's systemd service. It writes only what differs, and says whether the running node
/// needs a restart. A node reloads its certificates by itself. The command refuses a damaged bundle, an older one that would change
/// something, another node's or cluster's, and one that would hide existing data.
#[derive(Debug, Args)]
pub(crate) struct InstallArgs {
    /// Bundle file; `-` reads standard input
    bundle: PathBuf,
    /// Start the service, or restart it if it needs that, and wait until a node that has data is ready; with --dir, run the node in the foreground
    #[arg(long, env = "CONCUR_START")]
    start: bool,
    /// Print what would change, and whether the node would need a restart, but write nothing
    #[arg(long, conflicts_with = "start")]
    dry_run: bool,
    /// Keep the bundle and the node's data in this directory, without root or systemd
    #[arg(long, env = "CONCUR_INSTALL_DIR", value_name = "DIRECTORY")]
    dir: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

impl InstallArgs {
    pub(super) fn run(self) -> CliResult {
        let bundle = self.read_bundle()?;
        let destination = match &self.dir {
            Some(directory) => Destination::Directory(directory.clone()),
            None => Destination::Service(Service::find()?),
        };

        let mut options = InstallOptions::default();
        options.dry_run = self.dry_run;
        options.program_version = Some(crate::version::VERSION.into());
        let mut report = concur_deploy::install_with(&bundle, &destination, &options)?;
        for warning in &report.warnings {
            print_message(MessageKind::Warning, warning);
        }

        let start = match &destination {
            _ if self.dry_run => None,
            Destination::Service(service) => self.start_service(service, &mut report)?,
            _ => self.plan_foreground_start(&mut report)?,
        };
        self.output.print(&json!(report), |_| self.describe(&report, start, bundle.kind()))?;

        if start == Some(ServiceStart::NotReady) {
            let message = "the node is not ready after two minutes. Restart no running node until `concur status` shows it healthy";
            return Err(Failure::new(ExitStatus::Unhealthy, message));
        }
        match &self.dir {
            Some(directory) if start.is_some() => Err(run_in_foreground(directory)),
            _ => Ok(()),
        }
    }

    fn start_service(&self, service: &Service, report: &mut InstallReport) -> CliResult<Option<ServiceStart>> {
        let result = if self.start { service.start_if_needed(report).map(Some) } else { service.reload().map(|()| None) };
        result.map_err(|error| Failure::from(error).with_context("the bundle is installed, but systemd failed"))
    }

    /// Decides whether this process becomes the node. It cannot restart a node that another process runs.
    fn plan_foreground_start(&self, report: &mut InstallReport) -> CliResult<Option<ServiceStart>> {
        if !self.start {
            return Ok(None);
        }
        if report.was_running && report.needs_restart {
            let changes = report.changes.join("; ");
            let message =
                format!("the bundle is installed, but {} needs a restart: {changes}. Stop it, and repeat this command", report.node);
            return Err(Failure::new(ExitStatus::Failure, message));
        }

        report.changed |= !report.was_running;
        report.needs_restart = false;
        report.started = true;
        Ok((!report.was_running).then_some(ServiceStart::Starting))
    }

    fn read_bundle(&self) -> CliResult<Bundle> {
        if self.bundle != Path::new("-") {
            return Ok(Bundle::open(&self.bundle)?);
        }
        if std::io::stdin().is_terminal() {
            return Err(Failure::new(ExitStatus::UsageError, "`-` reads the bundle from standard input: add `< NAME.tar` to the command"));
        }
        Ok(Bundle::read(std::io::stdin().lock())?)
    }

    fn describe(&self, report: &InstallReport, start: Option<ServiceStart>, kind: &BundleKind) -> String {
        let InstallReport { node, data_dir, .. } = report;
        let outcome = match (report.changed, self.dry_run) {
            (true, true) => format!("Would install the bundle of {node}, whose data is in {data_dir}."),
            (true, false) => format!("Installed the bundle of {node}, whose data is in {data_dir}."),
            (false, _) => format!("The bundle of {node} is installed already."),
        };
        let founding = match kind {
            _ if !report.may_found => "",
            BundleKind::Restore(_) => " If no listed node has data, the nodes will restore the backup.",
            _ => " If no listed node has data, the nodes will create an empty cluster.",
        };

        let mut text = format!("{outcome} {}{founding}\n", self.describe_node(report, start));
        for change in report.changes.iter().filter(|_| !report.is_first).chain(&report.client_lockout) {
            text += &format!("  {change}\n");
        }
        text
    }

    fn describe_node(&self, report: &InstallReport, start: Option<ServiceStart>) -> String {
        let sentence = match start {
            Some(ServiceStart::Restarted) if report.was_running => "The node has restarted, and is ready.",
            Some(ServiceStart::Restarted) => "The node has started, and is ready.",
            Some(ServiceStart::Ready) => "The node needs no restart, and is ready.",
            Some(_) if self.dir.is_some() => "The node is starting.",
            Some(_) => "The node is starting; `journalctl -u concur` shows its log.",
            None if report.needs_restart && self.dry_run => "The node would need a restart.",
            None if report.needs_restart => "Restart the node, so that it takes its new settings.",
            None if report.was_running && report.changed => "The node needs no restart, and reloads its certificates by itself.",
            None if report.was_running => "The node runs, and needs no restart.",
            None if self.dry_run => "The node is not running.",
            None => return format!("Start the node with `{}`.", self.start_command()),
        };
        sentence.into()
    }

    fn start_command(&self) -> String {
        match &self.dir {
            Some(directory) => format!("concur serve --bundle {}", quote(directory.as_os_str())),
            None => "systemctl enable --now --no-block concur".into(),
        }
    }
}

/// Replaces this process with `concur serve`, which reads its own variables. It returns only if that fails.
fn run_in_foreground(directory: &Path) -> Failure {
    let mut flag = std::ffi::OsString::from("--bundle=");
    flag.push(directory);
    let error = match std::env::current_exe() {
        Ok(program) => std::process::Command::new(program).arg0("concur").arg("serve").arg(flag).exec(),
        Err(error) => error,
    };
    Failure::new(ExitStatus::Failure, format!("the bundle is installed, but the node cannot be started: {error}"))
}
