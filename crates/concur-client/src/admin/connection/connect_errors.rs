//! Explains why no endpoint gives a connection: each address's reason, and one next step.

use crate::admin::error::Error;
use crate::error::endpoint_name;
use crate::retry::failures::timeout_failure;
use concur_tls::{ConnectCause, ConnectFailure};
use std::collections::BTreeMap;

pub(in crate::admin) const STARTING_REMEDY: &str = "Repeat the command once the nodes have started";

pub(in crate::admin) fn no_connection_error(endpoints: &[String], failures: &BTreeMap<String, ConnectFailure>) -> Error {
    let clearest = failures.values().max_by_key(|failure| failure.cause).cloned().unwrap_or_else(timeout_failure);
    let next_step = next_step(clearest.cause).unwrap_or("Check that the cluster is running, or set --endpoints");

    let (message, separator) = if failures.values().all(|failure| *failure == clearest) {
        (format!("cannot connect to {}: {clearest}", name_endpoints(endpoints)), ". ")
    } else {
        let lines = Vec::from_iter(failures.iter().map(|(address, failure)| format!("  {}: {failure}", endpoint_name(address))));
        (format!("cannot connect to any endpoint:\n{}", lines.join("\n")), "\n")
    };
    Error::of_connection(clearest).with_message(message).with_advice(format!("{separator}{next_step}"))
}

pub(in crate::admin) fn name_endpoints(endpoints: &[String]) -> String {
    Vec::from_iter(endpoints.iter().map(|endpoint| endpoint_name(endpoint))).join(", ")
}

/// An error's text for a wait, without the advice to repeat the command.
pub(in crate::admin) fn describe_outage(error: &Error) -> String {
    if error.connect_cause() == Some(ConnectCause::Starting) { error.message_without_advice().into() } else { error.to_string() }
}

/// Whether a wait has a new reason to report. It compares only the first lines.
/// The others describe single endpoints, and change with each node that starts.
pub(in crate::admin) fn is_new_reason(reason: &str, last_reason: &str) -> bool {
    reason.lines().next() != last_reason.lines().next()
}

/// What the user can do, unless the server may simply be down.
pub(in crate::admin) fn next_step(cause: ConnectCause) -> Option<&'static str> {
    Some(match cause {
        ConnectCause::Other | ConnectCause::Timeout | ConnectCause::Refused | ConnectCause::OtherCluster => return None,
        ConnectCause::Dns => "Check the host's name, and this machine's name servers",
        ConnectCause::Starting => STARTING_REMEDY,
        ConnectCause::LacksTls => "Write the endpoint with http://, or omit the TLS flags",
        ConnectCause::NeedsTls => {
            "Pass --cacert FILE, --endpoints HOST:PORT with a host from the certificate, and --user if the cluster has users"
        }
        ConnectCause::Alert => "Pass a valid client certificate with --cert and --key",
        ConnectCause::UntrustedCertificate => "Pass the cluster's CA with --cacert",
        ConnectCause::WrongName => "Pass one of the certificate's hosts, as --endpoints HOST:PORT",
        ConnectCause::InvalidCertificate => {
            "Check this machine's clock, or replace the node's certificate, as with `concur cert renew`, which needs no restart"
        }
    })
}
