//! Hidden aliases that keep released names working. New code uses the names that they refer to.

use crate::Version;

#[doc(hidden)]
pub use crate::TlsPolicy as Rules;

#[doc(hidden)]
impl Version {
    pub fn named(text: &str) -> Option<Self> {
        Self::from_name(text)
    }
}
