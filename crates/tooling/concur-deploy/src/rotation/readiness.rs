//! Decides whether every node runs the present phase of a rotation.
//!
//! The nodes are those of the running cluster and those of the file. The next phase would cut off a node that only the cluster has, and
//! outdate the bundle of a node that only the file has.

use crate::certificates::{NodeIdentity, Phase, RotationState};
use crate::{Deployment, Error};
use concur_client::admin::NodeCertificates;
use concur_proto::concur::admin::v1::Certificate;
use concur_tls::CertificateSummary;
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
        let command = prepare_repair(deployment, member, true)?;
        return Ok(Some(format!("{name} is in system.toml, but not in the cluster. Remove it there, or start it:\n    {command}")));
    };

    if !report.has_reported {
        let reason = report.connection_error.as_deref().unwrap_or("it sent no report");
        let command = prepare_repair(deployment, member, true)?;
        return Ok(Some(format!("{name} is silent: {reason}. Start it with its latest bundle:\n    {command}")));
    }
    if report.loaded.is_empty() {
        return Ok(Some(format!("{name} reports no certificates. Upgrade it, and run it from its bundle")));
    }

    if let Some(reason) = staleness(deployment, member, report)? {
        let command = prepare_repair(deployment, member, false)?;
        return Ok(Some(format!("{name} is stale: {reason}. Install its latest bundle:\n    {command}")));
    }
    let connection_fault = |reason| format!("{name} fails a new connection from this machine: {reason}. `concur status` shows more");
    Ok(report.connection_error.as_ref().map(connection_fault))
}

/// Writes a node's bundle, and returns the command that installs it. With `start`, that command also starts the node.
fn prepare_repair(deployment: &Deployment, member: &NodeIdentity, start: bool) -> Result<String, Error> {
    deployment.write_bundle(&member.name)?;
    Ok(deployment.rollout_command(false).unwrap_or_else(|| deployment.install_command(&member.name, start)))
}

/// How the node's certificates differ from those of its latest bundle.
fn staleness(deployment: &Deployment, member: &NodeIdentity, report: &NodeCertificates) -> Result<Option<String>, Error> {
    let store = deployment.certificates();
    let expected_certificate = store.presented_certificate(member)?.fingerprint;
    let rotation = store.rotation()?;
    let is_accepted =
        |certificate: &Certificate| certificate.fingerprint == expected_certificate || suits_phase(rotation.as_ref(), certificate);
    find_stale_files(deployment, report, is_accepted)
}

/// Why a node has not loaded the deployment's CAs, and a certificate that is accepted.
pub(crate) fn find_stale_files(
    deployment: &Deployment,
    report: &NodeCertificates,
    is_accepted: impl Fn(&Certificate) -> bool,
) -> Result<Option<String>, Error> {
    let expected_cas: BTreeSet<String> = deployment.certificates().trusted()?.summaries().into_iter().map(|ca| ca.fingerprint).collect();
    for loaded in &report.loaded {
        if !loaded.reload_error.is_empty() {
            return Ok(Some(format!("it cannot load its files: {}", loaded.reload_error)));
        }

        // The client listener verifies applications, which have a CA of their own.
        let cas: BTreeSet<String> = loaded.trusted.iter().map(|ca| ca.fingerprint.clone()).collect();
        if loaded.usage != "client" && cas != expected_cas {
            return Ok(Some("it does not trust exactly the CAs in ca.pem".into()));
        }

        if !loaded.presented.as_ref().is_some_and(&is_accepted) {
            return Ok(Some("it does not present its latest certificate".into()));
        }
    }
    Ok(None)
}

/// Whether a certificate that `secrets` lacks will work in the next phase. Another checkout may have renewed it, and the node then keeps it.
fn suits_phase(rotation: Option<&RotationState>, certificate: &Certificate) -> bool {
    // Until the second phase, the next one trusts every CA that the nodes trust now.
    let Some(rotation) = rotation.filter(|rotation| rotation.phase != Phase::TrustBoth) else { return true };

    // The user's own CAs may have the same name, which then proves nothing.
    let has_issuer = |cas: Vec<CertificateSummary>| cas.iter().any(|ca| ca.subject == certificate.issuer);
    has_issuer(rotation.new.summaries()) && !has_issuer(rotation.old.summaries())
}
