//! The prices from which the lab estimates a monthly cost.

/// Prices in US dollars, which are the same in every region.
///
/// The defaults are round figures near AWS's on-demand prices in Virginia: a machine with two cores and a small disk, and traffic between
/// regions. They come from secondary sources, not from a price list, and most other regions cost more.
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub struct Prices {
    /// One node with its disk, for a month.
    pub node_month: f64,
    /// 10⁹ bytes sent from one region to another.
    pub gigabyte: f64,
}

impl Prices {
    /// The date of the default prices.
    pub const DEFAULTS_DATE: &str = "June 2026";
}

impl Default for Prices {
    fn default() -> Self {
        Self { node_month: 70.0, gigabyte: 0.02 }
    }
}
