//! `concur cert issue`: signs a client's certificate.

use crate::data::undelete::quote;
use crate::terminal::confirmation::{confirm_at_terminal, is_interactive};
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::OutputArgs;
use clap::Args;
use concur_deploy::Deployment;
use concur_deploy::client_certificates::{ClientCertificate, Issuance, IssueOptions, issue};
use serde_json::json;
use std::path::PathBuf;

const CONSENT_PREFIX: &str = "operator:";

#[derive(Debug, Args)]
pub(crate) struct IssueArgs {
    /// Deployment directory, from `concur init`
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// User as whom the certificate logs in
    #[arg(value_name = "NAME")]
    name: String,
    /// Consent to a certificate for root or another operator, as operator:NAME
    #[arg(long, value_name = "CONSENT", value_parser = parse_consent)]
    allow: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

impl IssueArgs {
    pub(super) async fn run(self) -> CliResult {
        let deployment = Deployment::open(&self.directory)?;
        let mut options = IssueOptions::default();
        options.allows_operator = self.allow.as_ref() == Some(&self.name);

        loop {
            match issue(&deployment, &self.name, &options).await? {
                Issuance::Written(certificate) => return self.print(&certificate),
                Issuance::AwaitingConsent(reason) => self.ask_for_consent(&reason)?,
            }
            options.allows_operator = true;
        }
    }

    fn ask_for_consent(&self, reason: &str) -> CliResult {
        let reason = reason.trim_end_matches('.');
        if is_interactive() {
            return confirm_at_terminal(reason).map_err(|failure| failure.with_message("nothing was signed".into()));
        }
        let consent = quote(format!("{CONSENT_PREFIX}{}", self.name).as_ref());
        Err(Failure::new(ExitStatus::Failure, format!("nothing was signed, because {reason}. To sign anyway, pass --allow {consent}")))
    }

    fn print(&self, certificate: &ClientCertificate) -> CliResult {
        for warning in &certificate.warnings {
            print_message(MessageKind::Warning, warning);
        }

        let cert_file = certificate.cert_file.display().to_string();
        let key_file = certificate.key_file.display().to_string();
        let ca_file = self.directory.join("ca.pem").display().to_string();
        let expires = certificate.validity.end_date();

        let value = json!({ "user": self.name, "cert_file": cert_file, "key_file": key_file, "ca_file": ca_file, "expires": expires });
        self.output.print(&value, |_| {
            let [ca, cert, key] = [&ca_file, &cert_file, &key_file].map(|path| quote(path.as_ref()));
            format!(
                "{} has a new certificate, valid until {expires}. Give the client these files:\n  --cacert {ca} --cert {cert} --key {key}\n",
                self.name
            )
        })
    }
}

/// The name in a consent.
fn parse_consent(text: &str) -> Result<String, String> {
    text.strip_prefix(CONSENT_PREFIX).map(str::to_owned).ok_or_else(|| format!("expected {CONSENT_PREFIX}NAME"))
}
