//! The findings about a namespace of a closed cluster that is open, has an exemption, or admits none of its own clients.

use crate::directory::{AccessMode, DirectoryHandle};
use concur_base::GroupId;
use concur_directory::finding::{Cause, Finding, Remedy};
use concur_directory::{RegionRule, keyspace_of_shard, tenant_name};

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
    if access.is_open && has_auth != Some(true) {
        findings.push(if access.setting.is_some() {
            Finding::new(Cause::Open, format!("the namespace `{name}` is open to clients without a login, by its own setting"))
        } else {
            let message = format!("the namespace `{name}` is still open to clients without a login, as before the upgrade");
            with_closure(directory, Finding::new(Cause::Open, message), name, "give its clients a login")
        });
    }
    if !access.is_open && has_auth == Some(false) {
        let message = format!("the namespace `{name}` has authentication off, so it admits only an `admin` and its own `root`");
        let advice = format!(
            "add its user `root` with the role `root`, and run `concur auth enable`, each with --{} {}",
            noun_of(name),
            tenant_name(name)
        );
        findings.push(Finding::new(Cause::UsersRefused, message).with_advice(advice));
    }
    if access.admits_any_certificate && has_auth == Some(true) && verifies_certificates {
        let preparation = format!("give those users and their certificates names that end in `@{}`", tenant_name(name));
        let messages = describe_exempt_certificates(directory, group.id, tenant_name(name)).into_iter();
        findings.extend(messages.map(|message| with_closure(directory, Finding::new(Cause::Open, message), name, &preparation)));
    }
    findings
}

/// Adds the step that ends a namespace's exemptions.
fn with_closure(directory: &DirectoryHandle, finding: Finding, name: &str, preparation: &str) -> Finding {
    if !directory.0.node.config.dynamic_membership {
        return finding.with_advice(format!("{preparation}, and restart the nodes with `open = false` for that namespace"));
    }
    finding.with_remedy(Remedy::command(&[noun_of(name), "set", tenant_name(name), "--open", "false"]).after(preparation))
}

/// The word for a namespace's tenant in commands.
fn noun_of(name: &str) -> &'static str {
    if keyspace_of_shard(name).is_some() { "keyspace" } else { "namespace" }
}

fn describe_exempt_certificates(directory: &DirectoryHandle, id: GroupId, tenant: &str) -> Vec<String> {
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
    messages
}
