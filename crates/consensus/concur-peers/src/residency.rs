//! A group's rule for regions, and the check that a change adds no member outside it.
//!
//! Only the transition is checked. A group whose rule has narrowed has members outside it, and must be able to replace them.

use crate::{ChangeError, Configuration, Newcomer};

/// The start of the text with which [`ChangeError::BadText`] reports a member outside the allowed regions.
pub(crate) const EXCLUSION_PREFIX: &str = "the namespace's jurisdiction excludes ";

impl Configuration {
    /// The regions in which the members may be; `None` allows any. `configured` is the rule of a node's configuration file, which applies
    /// until the group has recorded or lifted one.
    pub fn effective_regions<'a>(&'a self, configured: Option<&'a [String]>) -> Option<&'a [String]> {
        self.allowed_regions.as_deref().or(configured.filter(|_| !self.is_region_rule_lifted))
    }

    /// Whether the recorded rule allows a region.
    pub fn allows_region(&self, region: &str) -> bool {
        is_region_allowed(self.allowed_regions.as_deref(), region)
    }

    /// Rejects a new member that is outside the allowed regions, or has no region.
    pub(crate) fn check_newcomer_region(&self, Newcomer { name, region, .. }: &Newcomer) -> Result<(), ChangeError> {
        let Some(allowed_regions) = self.allowed_regions.as_deref().filter(|_| !self.allows_region(region)) else { return Ok(()) };
        let remedy = match region.is_empty() {
            true => "name its region with `concur member add --region` or `concur member replace --region`",
            false => "choose another node, or allow its region with `concur region add` or `concur namespace set`",
        };
        Err(ChangeError::BadText { what: format!("{}; {remedy}", describe_exclusion(name, region, allowed_regions)) })
    }
}

/// Whether a rule allows a region. A node without a region is outside every rule.
pub fn is_region_allowed(allowed_regions: Option<&[String]>, region: &str) -> bool {
    allowed_regions.is_none_or(|allowed_regions| !region.is_empty() && allowed_regions.iter().any(|allowed| allowed == region))
}

/// Says that the member `name` is outside the allowed regions.
pub fn describe_exclusion(name: &str, region: &str, allowed_regions: &[String]) -> String {
    let location = if region.is_empty() { "has no region".to_owned() } else { format!("is in the region {region}") };
    let allowed = if allowed_regions.is_empty() { "none".to_owned() } else { allowed_regions.join(", ") };
    format!("{EXCLUSION_PREFIX}{name}, which {location} (allowed regions: {allowed})")
}
