//! `concur cert`: lists and renews the nodes' certificates, rotates their CA, and issues clients' certificates.

use crate::connection::{ConnectArgs, block_on};
use crate::deploy::bundle::{command_lines, open_for_change, retirement_instructions, rollout_instructions};
use crate::deploy::cert_issue::IssueArgs;
use crate::terminal::confirmation::{confirm_at_terminal, is_interactive};
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::{OutputArgs, Table, or_dash};
use clap::{Args, Subcommand};
use concur_client::admin::NodeCertificates;
use concur_deploy::Deployment;
use concur_deploy::certificates::Phase;
use concur_deploy::renewal::{UpdatedBundle, renew};
use concur_deploy::rotation::{RotationOptions, RotationStep, replace_ca, rotate_ca};
use concur_proto::concur::admin::v1::{Certificate, LoadedCertificates};
use concur_tls::Validity;
use serde_json::{Value, json};
use std::path::PathBuf;

/// The length of a fingerprint in a narrow table.
const SHORT_FINGERPRINT_CHARS: usize = 12;

/// Renew the nodes' certificates, rotate their CA, and issue clients' certificates
#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    /// Show the certificate and the trusted CAs that each node has loaded
    ///
    /// The exit code is 5 if a node is silent, or cannot load its present files.
    List(Box<ListArgs>),
    /// Issue new certificates, and write bundles that running nodes reload
    ///
    /// It does not contact the cluster, so it also works after the certificates have expired.
    Renew(RenewArgs),
    /// Replace the CA without an outage, one phase in each run
    ///
    /// The phases are: trust both CAs, reissue the certificates, and drop the old CA. Run `concur rollout` after each. A run first checks,
    /// through the directory's client profile, that every node has the previous phase. A fourth run checks the last one.
    RotateCa(RotateArgs),
    /// Sign a certificate with which a client logs in as a user
    ///
    /// The deployment's client CA signs it, so it cannot admit a node. The system file must opt in to that CA. The command writes NAME.pem
    /// and NAME.key into DIR/secrets/clients; run it again within a year. It needs consent if the user is root or another operator, or if
    /// the cluster cannot be asked.
    Issue(IssueArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RenewArgs {
    /// Deployment directory, from `concur init`
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Nodes to renew [default: all]
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    /// Take your own certificates from this directory, which has NODE.pem and NODE.key
    #[arg(long, env = "CONCUR_CERTS", value_name = "DIR")]
    certs: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RotateArgs {
    /// Deployment directory, from `concur init`
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Change to your own CA: a directory with its ca.pem, and with NODE.pem and NODE.key for each node
    #[arg(long, env = "CONCUR_CERTS", value_name = "DIR")]
    certs: Option<PathBuf>,
    /// Confirm that every application trusts both CAs, which the second phase otherwise asks
    #[arg(long)]
    applications_trust_both: bool,
    /// Replace the CA at once, without asking the nodes, for example after it has expired. This causes an outage
    #[arg(long, conflicts_with = "applications_trust_both")]
    offline: bool,
    /// Do not ask before --offline; needed without a terminal
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    output: OutputArgs,
}

impl CertCommand {
    pub(crate) fn run(self) -> CliResult {
        match self {
            Self::List(command) => block_on(command.run()),
            Self::Renew(command) => command.run(),
            Self::RotateCa(command) => block_on(command.run()),
            Self::Issue(command) => block_on(command.run()),
        }
    }
}

impl ListArgs {
    async fn run(self) -> CliResult {
        let nodes = self.connect_args.admin()?.certificates().await?;
        self.output.print(&nodes.iter().map(node_json).collect(), |is_wide| certificate_table(&nodes, is_wide))?;

        let faults: Vec<String> = nodes.iter().filter_map(describe_fault).collect();
        if faults.is_empty() { Ok(()) } else { Err(Failure::new(ExitStatus::Unhealthy, faults.join("\n"))) }
    }
}

impl RenewArgs {
    fn run(self) -> CliResult {
        let deployment = open_for_change(&self.directory)?;
        let renewal = renew(&deployment, &self.nodes, self.certs.as_deref())?;
        if let Some(ca) = renewal.limiting_ca {
            let warning = format!("the certificates end with their CA, on {}. Replace it with `concur cert rotate-ca`", ca.end_date());
            print_message(MessageKind::Warning, &warning);
        }
        report_dropped_names(&renewal.bundles);
        report_departed_nodes(&deployment)?;

        self.output.print(&json!({ "bundles": bundles_json(&renewal.bundles) }), |is_wide| {
            let mut text = String::new();
            for bundle in &renewal.bundles {
                text += &format!("{} has a new certificate, valid until {}.\n", bundle.node, bundle.validity.end_date());
            }
            text + &install_instructions(&deployment, &renewal.bundles, is_wide)
        })
    }
}

impl RotateArgs {
    async fn run(self) -> CliResult {
        let deployment = open_for_change(&self.directory)?;
        let step = if self.offline { self.replace(&deployment)? } else { self.advance(&deployment).await? };

        match step {
            RotationStep::Written(phase, bundles) => {
                report_dropped_names(&bundles);
                report_departed_nodes(&deployment)?;
                let value = json!({ "phase": phase.as_str(), "bundles": bundles_json(&bundles) });
                self.output.print(&value, |is_wide| self.describe_phase(phase, &install_instructions(&deployment, &bundles, is_wide)))
            }
            RotationStep::Complete => self.output.print(&json!({ "phase": "complete", "bundles": [] }), |_| {
                "The rotation is complete: every node trusts only the new CA. Back up `secrets` again.\n".into()
            }),
            RotationStep::AwaitingApplications => {
                let message = format!("{}. Once they all have it, pass --applications-trust-both", self.application_warning());
                Err(Failure::new(ExitStatus::UsageError, message))
            }
        }
    }

    async fn advance(&self, deployment: &Deployment) -> CliResult<RotationStep> {
        let mut options = RotationOptions::default();
        options.own_certificates = self.certs.clone();
        options.applications_trust_both = self.applications_trust_both;

        let step = rotate_ca(deployment, &options).await?;
        if step != RotationStep::AwaitingApplications || !is_interactive() {
            return Ok(step);
        }

        confirm_at_terminal(&self.application_warning()).map_err(|failure| failure.with_message("nothing was changed".into()))?;
        options.applications_trust_both = true;
        Ok(rotate_ca(deployment, &options).await?)
    }

    fn replace(&self, deployment: &Deployment) -> CliResult<RotationStep> {
        let consequence = "New connections will fail until every node has its new bundle, and every application the new CA";
        if !self.yes {
            confirm_at_terminal(consequence)?;
        }
        Ok(replace_ca(deployment, self.certs.as_deref())?)
    }

    fn application_warning(&self) -> String {
        format!("The next phase locks out every application and backup job that lacks the present {}", self.ca_file())
    }

    fn describe_phase(&self, phase: Phase, instructions: &str) -> String {
        let distribution = format!("Copy {} to every application, and to a backup job that does not run on a node.\n", self.ca_file());
        let (summary, applications) = match phase {
            Phase::TrustBoth => ("Phase 1 of 3: the bundles trust the old and the new CA.", distribution.as_str()),
            Phase::Reissue => ("Phase 2 of 3: the bundles have certificates from the new CA.", ""),
            Phase::DropOld => ("Phase 3 of 3: the bundles trust only the new CA.", distribution.as_str()),
            _ => ("The bundles have a new CA and new certificates.", distribution.as_str()),
        };

        let next_run = match phase {
            Phase::TrustBoth | Phase::Reissue => "Then repeat this command for the next phase.",
            Phase::DropOld => "Then repeat this command, which checks the nodes and ends the rotation.",
            _ => "Then repeat this command without --offline, which checks the nodes and ends the rotation.",
        };
        format!("{summary}\n{instructions}{applications}{next_run}\n")
    }

    fn ca_file(&self) -> String {
        self.directory.join("ca.pem").display().to_string()
    }
}

fn report_dropped_names(bundles: &[UpdatedBundle]) {
    let describe = |bundle: &UpdatedBundle| format!("  {}: {}\n", bundle.node, bundle.dropped_names.join(", "));
    let lines: String = bundles.iter().filter(|bundle| !bundle.dropped_names.is_empty()).map(describe).collect();
    if !lines.is_empty() {
        let advice = "If clients still dial such a name, add it to `certificate_names` under [security] in system.toml before you go on";
        print_message(MessageKind::Warning, &format!("the new certificates lack names that the previous ones had:\n{lines}{advice}"));
    }
}

/// The new bundles give the members the shorter list, so a node that has left the file needs its retiring bundle too.
fn report_departed_nodes(deployment: &Deployment) -> CliResult {
    let has_rollout = deployment.rollout_command(false).is_some();
    let instructions = retirement_instructions(deployment, &deployment.write_retiring_bundles()?, has_rollout);
    if !instructions.is_empty() {
        print_message(MessageKind::Warning, instructions.trim_end());
    }
    Ok(())
}

/// `is_wide` asks for a command for each bundle, even if a rollout can install them all.
fn install_instructions(deployment: &Deployment, bundles: &[UpdatedBundle], is_wide: bool) -> String {
    let installation = match deployment.rollout_command(false).filter(|_| !is_wide) {
        Some(command) => rollout_instructions(&command),
        None => {
            let commands = Vec::from_iter(bundles.iter().map(|bundle| bundle.install_command.clone()));
            format!(
                "Install the bundles. Only an edit of system.toml needs a restart, which the command reports:\n{}",
                command_lines(&commands)
            )
        }
    };
    format!("The folder `secrets` has changed, so back it up again.\n{installation}")
}

fn bundles_json(bundles: &[UpdatedBundle]) -> Value {
    let bundle_json = |bundle: &UpdatedBundle| {
        json!({
            "node": bundle.node,
            "path": bundle.path.display().to_string(),
            "expires": bundle.validity.end_date(),
            "needs_restart": bundle.needs_restart,
            "install_command": bundle.install_command,
            "dropped_names": bundle.dropped_names,
        })
    };
    bundles.iter().map(bundle_json).collect()
}

fn describe_fault(node: &NodeCertificates) -> Option<String> {
    if !node.has_reported {
        return Some(format!("{} is silent: {}", node.name, node.connection_error.as_deref().unwrap_or("it sent no report")));
    }
    let failed = node.loaded.iter().find(|loaded| !loaded.reload_error.is_empty())?;
    Some(format!("{} keeps its previous files, and would not start again: {}", node.name, failed.reload_error))
}

fn certificate_table(nodes: &[NodeCertificates], is_wide: bool) -> String {
    let fingerprint = |certificate: &Certificate| -> String {
        let length = if is_wide { usize::MAX } else { SHORT_FINGERPRINT_CHARS };
        certificate.fingerprint.chars().take(length).collect()
    };
    let describe_ca = |ca: &Certificate| {
        if is_wide { format!("{} ({}, until {})", ca.subject, fingerprint(ca), expiry_date(ca)) } else { ca.subject.clone() }
    };

    let mut table = Table::new(&["NODE", "USAGE", "FINGERPRINT", "EXPIRES", "ISSUER", "TRUSTS"]);
    for node in nodes {
        if node.loaded.is_empty() {
            table.add_row([node.name.as_str(), "-", "-", "-", "-", "-"].map(String::from));
        }
        for loaded in &node.loaded {
            let presented = loaded.presented.as_ref();
            let trusted: Vec<String> = loaded.trusted.iter().map(describe_ca).collect();
            let cells = [
                node.name.clone(),
                loaded.usage.clone(),
                presented.map(fingerprint).unwrap_or_default(),
                presented.map(expiry_date).unwrap_or_default(),
                presented.map(|certificate| certificate.issuer.clone()).unwrap_or_default(),
                trusted.join("; "),
            ];
            table.add_row(cells.iter().map(|cell| or_dash(cell)));
        }
    }
    table.render()
}

fn node_json(node: &NodeCertificates) -> Value {
    json!({
        "name": node.name,
        "has_reported": node.has_reported,
        "connection_error": node.connection_error,
        "unreached_peers": node.unreached_peers,
        "loaded": node.loaded.iter().map(loaded_json).collect::<Value>(),
    })
}

fn loaded_json(loaded: &LoadedCertificates) -> Value {
    json!({
        "usage": loaded.usage,
        "presented": loaded.presented.as_ref().map(certificate_json),
        "trusted": loaded.trusted.iter().map(certificate_json).collect::<Value>(),
        "reload_error": Some(&loaded.reload_error).filter(|error| !error.is_empty()),
    })
}

fn certificate_json(certificate: &Certificate) -> Value {
    json!({
        "subject": certificate.subject,
        "issuer": certificate.issuer,
        "fingerprint": certificate.fingerprint,
        "expires": expiry_date(certificate),
    })
}

fn expiry_date(certificate: &Certificate) -> String {
    Validity { not_before_s: certificate.not_before_s, not_after_s: certificate.not_after_s }.end_date()
}
