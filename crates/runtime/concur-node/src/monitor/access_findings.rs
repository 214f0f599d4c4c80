//! The findings about a namespace of a closed cluster that admits more clients than the rules allow, or none of its own.

use crate::directory::{AccessMode, DirectoryHandle};
use concur_core::GroupId;
use concur_directory::finding::{Cause, Finding, Remedy};
use concur_directory::{RegionRule, tenant_name};

/// `has_auth` is `None` if the namespace is not a store. `verifies_certificates` says whether a client's certificate can log in here.
pub(super) fn access_findings(
    directory: &DirectoryHandle,
    name: &str,
    has_auth: Option<bool>,
    verifies_certificates: bool,
) -> Vec<Finding> {
    let Some(group) = directory.0.groups.get(name) else { return Vec::new() };
    let access = directory.namespace_access(&group);
    if access.mode == AccessMode::Compatible || group.id == directory.primary_group() {
        return Vec::new();
    }

    let mut findings = Vec::new();
    if access.is_open && access.setting.is_none() && has_auth != Some(true) {
        let message = format!("the namespace `{name}` is still open to clients without a login, as before the upgrade");
        let remedy = Remedy::command(&["namespace", "set", name, "--open", "false"]);
        findings.push(Finding::new(Cause::Open, message).with_remedy(remedy.after("give its clients a login")));
    }
    if !access.is_open && has_auth == Some(false) {
        let message = format!("the namespace `{name}` has authentication off, so it admits only an `admin` and its own `root`");
        let advice = format!("add its `root` user and run `concur auth enable --namespace {name}`");
        findings.push(Finding::new(Cause::UsersRefused, message).with_advice(advice));
    }
    if access.admits_any_certificate && has_auth == Some(true) && verifies_certificates {
        findings.extend(certificate_findings(directory, group.id, tenant_name(name)));
    }
    findings
}

fn certificate_findings(directory: &DirectoryHandle, id: GroupId, tenant: &str) -> Vec<Finding> {
    let mut messages = vec![format!("the certificate of another namespace's user still opens a user of the same name in `{tenant}`")];

    // The names of a restricted namespace's users must stay in its regions.
    let copy = directory.local_copy();
    let listed = copy.as_ref().and_then(|copy| copy.namespaces.get(&id));
    let is_restricted = listed.is_some_and(|namespace| namespace.spec.regions != RegionRule::Anywhere)
        || directory.0.node.config.namespace_jurisdictions.contains_key(&id);
    if !is_restricted {
        let names = directory.exempt_certificates(id).into_iter();
        messages.extend(names.map(|name| format!("the certificate {name:?} logs in to `{tenant}` without naming it")));
    }

    let preparation = format!("give those users and certificates names that end in `@{tenant}`");
    let remedy = || Remedy::command(&["auth", "strict", "on"]).after(&preparation);
    messages.into_iter().map(|message| Finding::new(Cause::Open, message).with_remedy(remedy())).collect()
}
