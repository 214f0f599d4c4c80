//! Decides whether every node runs the present phase of a rotation.
//!
//! The nodes are those of the running cluster and those of the file. The next phase would cut off a node that only the cluster has, and
//! outdate the bundle of a node that only the file has.

use crate::certificates::NodeIdentity;
use crate::renewal::write_bundle;
use crate::{Deployment, Error};
use concur_client::admin::NodeCertificates;
use std::collections::BTreeSet;

/// Fails with each node that is not ready, and its repair. It writes those nodes' bundles again, so that the repair installs what this check
/// expects.
pub(super) fn check(deployment: &Deployment, reports: &[NodeCertificates]) -> Result<(), Error> {
    let members = deployment.nodes();
    let mut faults = Vec::new();
    for member in &members {
        faults.extend(member_fault(deployment, member, reports)?);
    }
    for report in reports {
        let name = &report.name;
        if members.iter().all(|member| member.name != *name) {
            faults.push(format!("{name} is in the cluster, but not in system.toml. Add it there, or finish its removal from the cluster"));
        }
    }

    // A silent or stale node is reason enough for failed connections.
    if faults.is_empty() {
        for report in reports.iter().filter(|report| !report.unreached_peers.is_empty()) {
            let peers = report.unreached_peers.join(", ");
            faults.push(format!("{} cannot open a new connection to {peers}. `concur status` shows why", report.name));
        }
    }

    if faults.is_empty() {
        return Ok(());
    }
    Err(Error::failed(format!("the rotation has not advanced, because not every node is ready:\n  {}", faults.join("\n  "))))
}

fn member_fault(deployment: &Deployment, member: &NodeIdentity, reports: &[NodeCertificates]) -> Result<Option<String>, Error> {
    let name = &member.name;
    let Some(report) = reports.iter().find(|report| report.name == *name) else {
        let command = deployment.install_command(name, true);
        write_bundle(deployment, member)?;
        return Ok(Some(format!("{name} is in system.toml, but not in the cluster. Remove it there, or start it:\n    {command}")));
    };

    if !report.has_reported {
        let reason = report.connection_error.as_deref().unwrap_or("it sent no report");
        let command = deployment.install_command(name, true);
        write_bundle(deployment, member)?;
        return Ok(Some(format!("{name} is silent: {reason}. Start it with its latest bundle:\n    {command}")));
    }
    if report.loaded.is_empty() {
        return Ok(Some(format!("{name} reports no certificates. Upgrade it, and run it from its bundle")));
    }

    if let Some(reason) = staleness(deployment, member, report)? {
        let command = write_bundle(deployment, member)?.install_command;
        return Ok(Some(format!("{name} is stale: {reason}. Install its latest bundle:\n    {command}")));
    }
    let connection_fault = |reason| format!("{name} fails a new connection from this machine: {reason}. `concur status` shows more");
    Ok(report.connection_error.as_ref().map(connection_fault))
}

/// How the node's certificates differ from those of its latest bundle.
fn staleness(deployment: &Deployment, member: &NodeIdentity, report: &NodeCertificates) -> Result<Option<String>, Error> {
    let store = deployment.certificates();
    let expected_certificate = store.presented_certificate(member)?.fingerprint;
    let expected_cas: BTreeSet<String> = store.trusted()?.summaries().into_iter().map(|ca| ca.fingerprint).collect();

    for loaded in &report.loaded {
        if !loaded.reload_error.is_empty() {
            return Ok(Some(format!("it cannot load its files: {}", loaded.reload_error)));
        }

        // The client listener verifies applications, which have a CA of their own.
        let cas: BTreeSet<String> = loaded.trusted.iter().map(|ca| ca.fingerprint.clone()).collect();
        if loaded.usage != "client" && cas != expected_cas {
            return Ok(Some("it does not trust exactly the CAs in ca.pem".into()));
        }

        if loaded.presented.as_ref().is_none_or(|certificate| certificate.fingerprint != expected_certificate) {
            return Ok(Some("it does not present its latest certificate".into()));
        }
    }
    Ok(None)
}
