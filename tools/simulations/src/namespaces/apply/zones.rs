//! The zones of these runs, and their true regions. The checkers use this table instead of the product's failure domains.

/// Two zones that the catalog knows, each with its region.
pub(super) const CATALOG_ZONES: [(&str, &str); 2] = [("eu-west-1a", "eu-west-1"), ("eu-west-1b", "eu-west-1")];
/// Two zones whose region only a system states.
pub(super) const STATED_ZONES: [(&str, &str); 2] = [("rack-1", "hall"), ("rack-2", "hall")];

/// The region of a node's label, which is a region or a zone.
pub(super) fn true_region(label: &str) -> &str {
    CATALOG_ZONES.iter().chain(&STATED_ZONES).find(|(zone, _)| *zone == label).map_or(label, |(_, region)| region)
}

/// Whether an entry of `lead` names a label or its region.
pub(super) fn is_named_by(label: &str, entry: &str) -> bool {
    entry == label || entry == true_region(label)
}
