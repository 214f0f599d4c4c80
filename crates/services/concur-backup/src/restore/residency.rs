//! The residency rule of a restored namespace: the regions that its snapshot allows, unless the operator overrides them.

use super::{OfflineError, RootPassword};
use concur_base::{Remedy, ReplicaSet};
use concur_node::{GroupOptions, NodeConfig, RegionRule};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The jurisdictions of each region.
pub(super) type Regions = BTreeMap<String, BTreeSet<String>>;

/// Deliberate changes to the names and the rules of restored namespaces. Members form one cluster only if their rules are the same.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RuleOverrides {
    /// The new names of regions, by their old names.
    pub renamed_regions: BTreeMap<String, String>,
    /// The namespaces that lose their rule, and may be in any region.
    pub lifted_namespaces: BTreeSet<String>,
    /// The namespaces and keyspaces that may get keys back which were erased after the backup.
    pub revive_erased: BTreeSet<String>,
    /// Replaces references to the operator's password. They need it unless a protected primary namespace is restored too.
    /// A primary namespace without a snapshot starts protected by it.
    pub root_password: Option<RootPassword>,
    /// The namespaces into which these snapshot files are restored, in place of their own. A backup names its namespaces itself.
    pub namespaces: BTreeMap<PathBuf, String>,
}

impl RuleOverrides {
    /// The regions that a namespace may be in, if its snapshot allows these.
    pub(super) fn allowed_regions(&self, namespace: &str, saved_regions: Option<&Vec<String>>) -> Option<Vec<String>> {
        let regions = saved_regions.filter(|_| !self.lifted_namespaces.contains(namespace))?;
        Some(Vec::from_iter(regions.iter().map(|region| self.new_name(region)).collect::<BTreeSet<_>>()))
    }

    /// The rule of a namespace in a backup. The snapshot's regions take precedence over the manifest's rule, except that a jurisdiction
    /// which includes them all is kept: the new cluster may have further regions in it.
    pub(super) fn rule(&self, namespace: &str, saved_regions: Option<&Vec<String>>, listed: &RegionRule, regions: &Regions) -> RegionRule {
        let is_listed = |region: &String| regions.get(region).is_some_and(|jurisdictions| listed.allows(region, jurisdictions));
        match (self.allowed_regions(namespace, saved_regions), listed) {
            _ if self.lifted_namespaces.contains(namespace) => RegionRule::Anywhere,
            (Some(allowed), RegionRule::Jurisdiction(_)) if allowed.iter().all(is_listed) => listed.clone(),
            (Some(allowed), _) => RegionRule::Regions(allowed),
            (None, RegionRule::Regions(names)) => RegionRule::Regions(self.allowed_regions(namespace, Some(names)).unwrap_or_default()),
            (None, _) => listed.clone(),
        }
    }

    /// The regions under their new names. A renamed region keeps its jurisdictions, unless its new name has some.
    pub(super) fn rename(&self, regions: &Regions) -> Regions {
        let (renamed, mut result): (Regions, Regions) =
            regions.clone().into_iter().partition(|(name, _)| self.renamed_regions.contains_key(name));
        for (name, jurisdictions) in renamed {
            let known = result.entry(self.new_name(&name)).or_default();
            if known.is_empty() {
                *known = jurisdictions;
            }
        }
        result
    }

    /// One warning for each name that is not among the saved ones.
    pub(super) fn unmatched_names(&self, namespaces: &[&String], regions: &[&String]) -> Vec<String> {
        let mut warnings = Vec::new();
        for (old, new) in self.renamed_regions.iter().filter(|(old, _)| !regions.contains(old)) {
            warnings.push(format!("--rename-region {old}={new} has no effect: the saved data has no region {old}"));
        }
        for name in self.lifted_namespaces.iter().filter(|name| !namespaces.contains(name)) {
            warnings.push(format!("--lift-residency-rule {name} has no effect: no namespace of that name is restored"));
        }
        warnings
    }

    fn new_name(&self, region: &String) -> String {
        self.renamed_regions.get(region).unwrap_or(region).clone()
    }
}

/// The regions that a rule allows; `None` if it allows any.
pub(super) fn regions_of(rule: &RegionRule, regions: &Regions) -> Option<Vec<String>> {
    match rule {
        RegionRule::Anywhere => None,
        RegionRule::Regions(names) => Some(names.clone()),
        _ => Some(regions.iter().filter(|(name, jurisdictions)| rule.allows(name, *jurisdictions)).map(|(name, _)| name.clone()).collect()),
    }
}

/// The members that may hold a namespace.
pub(super) fn members_in(config: &NodeConfig, allowed_regions: Option<&Vec<String>>) -> ReplicaSet {
    let members = ReplicaSet::first(config.members.len());
    members.iter().filter(|id| allowed_regions.is_none_or(|regions| regions.contains(&config.members[usize::from(id.0)].region))).collect()
}

/// Fails if a member of the group is outside the allowed regions.
pub(super) fn check_voters(
    config: &NodeConfig,
    group: &GroupOptions,
    allowed_regions: Option<&Vec<String>>,
    path: &Path,
) -> Result<(), OfflineError> {
    let Some(outsider) = group.members().minus(members_in(config, allowed_regions)).iter().next() else { return Ok(()) };
    let (member, name) = (&config.members[usize::from(outsider.0)], &group.name);
    let location = if member.region.is_empty() { "has no region".into() } else { format!("is in {}", member.region) };
    let message = format!(
        "the namespace `{name}` must stay in {}, but its member {} {location}, so nothing was written. Configure only members in those \
         regions for it. {}",
        allowed_regions.map(|regions| regions.join(", ")).unwrap_or_default(),
        member.name,
        override_hint(name)
    );
    let error = std::io::Error::new(std::io::ErrorKind::PermissionDenied, Remedy::OverrideResidency.with(message));
    Err(concur_node::io(format!("cannot restore {}", path.display()))(error).into())
}

pub(super) fn override_hint(namespace: &str) -> String {
    format!("If a region has a new name, pass --rename-region OLD=NEW; to remove the rule, pass --lift-residency-rule {namespace}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_cannot_widen_the_snapshots_rule_beyond_its_jurisdiction() {
        let regions: Regions = [("fra", "eu"), ("par", "eu"), ("iad", "us")].map(|(name, law)| (name.into(), [law.into()].into())).into();
        let (saved, overrides) = (vec!["fra".to_owned()], RuleOverrides::default());
        let allowed = |listed: RegionRule| regions_of(&overrides.rule("orders", Some(&saved), &listed, &regions), &regions).unwrap();
        assert_eq!(allowed(RegionRule::Jurisdiction("eu".into())), ["fra", "par"]);
        for listed in [RegionRule::Anywhere, RegionRule::Jurisdiction("us".into()), RegionRule::Regions(vec!["iad".into()])] {
            assert_eq!(allowed(listed), ["fra"]);
        }
    }
}
