//! The checks of names that several validation rules share.

use crate::{Finding, System};
use concur_regions::{canonical_name, closest_match};

/// The maximum length of a namespace's name, and of the names in a node list.
pub(super) const NAMESPACE_CHARS_MAX: usize = 64;

/// Whether `name` has only letters, digits, `-`, `_` and `.`, which are safe in directory names, URLs and metric labels.
pub(super) fn is_valid_name(name: &str, chars_max: usize) -> bool {
    let is_valid = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    is_valid && !name.is_empty() && name.len() <= chars_max && !name.starts_with('.')
}

pub(super) fn invalid_name_finding(field: String, name: &str, chars_max: usize) -> Finding {
    let why = "names are used in directory names, metric labels and URLs";
    let fix = format!("use 1 to {chars_max} letters, digits, `-`, `_` or `.`, and do not start with `.`");
    Finding::error("C017", field, format!("`{name}` is not a valid name"), why, fix)
}

pub(super) fn region_table_header(region: &str) -> String {
    let is_bare_key = region.chars().all(|character| character.is_ascii_alphanumeric() || "-_".contains(character));
    if is_bare_key { format!("[regions.{region}]") } else { format!("[regions.{region:?}]") }
}

pub(super) fn check_leader_names(system: &System, table: &str, lead: &[String], findings: &mut Vec<Finding>) {
    if lead.is_empty() {
        return;
    }
    let members = system.numbered_members();
    for (i, name) in lead.iter().enumerate() {
        let field = format!("{table}.lead[{i}]");
        let is_member = system.has_unknown_nodes() || members.iter().any(|member| member.name == *name);
        if lead[..i].contains(name) {
            let what = format!("`{name}` is listed twice");
            let why = "the list is in order of preference, so each name can appear only once";
            findings.push(Finding::error("C018", field, what, why, "remove the duplicate"));
        } else if !is_member && !system.is_known_region(name) {
            let names = members.iter().map(|member| member.name.as_str()).chain(system.regions.keys().map(String::as_str));
            let suggestion = closest_match(name, names).map(|n| format!("; did you mean `{n}`?")).unwrap_or_default();
            let what = format!("`{name}` is neither a region nor a member{suggestion}");
            let why = "the preference would be ignored, and any elected member could lead";
            findings.push(Finding::error("C018", field, what, why, "correct the name, or add the member or the region"));
        } else if !is_member && !members.iter().any(|member| canonical_name(&member.region) == canonical_name(name)) {
            findings.extend(check_leading_region(system, name, field));
        }
    }
}

/// Checks an entry of `lead` that is no member's label. Only the directory knows that a region stands for its zones, and it has the
/// `lead` only in a node list.
fn check_leading_region(system: &System, name: &str, field: String) -> Option<Finding> {
    let domains = system.failure_domains();
    let Some(member) = system.members.iter().find(|member| domains.names(name, &member.region)) else {
        let what = format!("region `{name}` has no members");
        return Some(Finding::warning(
            "C053",
            field,
            what,
            "a region without voters cannot host the leader",
            "name a region that has members",
        ));
    };
    if system.node_list {
        return None;
    }
    let what = format!("no member has the label `{name}`");
    let why = "without a node list, `lead` is compared with each member's `region`, so a region does not stand for its zones";
    Some(Finding::warning("C053", field, what, why, format!("list its zones, such as `{}`", member.region)))
}
