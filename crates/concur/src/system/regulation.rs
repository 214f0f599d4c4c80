//! Regulations, and the jurisdictions that are suggested for their data.
//!
//! A running cluster never interprets these names, because that would widen the rules of operators who already use them.

/// A law whose name users give in place of a jurisdiction. The suggestion is not legal advice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Regulation {
    /// Its abbreviation, such as `GDPR`.
    pub name: &'static str,
    /// The suggested jurisdiction.
    pub jurisdiction: &'static str,
    /// How the law differs from a placement rule, as a clause.
    pub caveat: &'static str,
}

impl Regulation {
    /// All known regulations.
    pub const ALL: &[Self] = &[
        Self { name: "GDPR", jurisdiction: "EEA", caveat: "also permits transfers with safeguards" },
        Self { name: "LGPD", jurisdiction: "BR", caveat: "also permits transfers with safeguards" },
        Self { name: "CCPA", jurisdiction: "US", caveat: "does not itself restrict where data is stored" },
        Self { name: "ITAR", jurisdiction: "US", caveat: "also restricts who may access the data" },
    ];

    /// Finds a regulation by its name, in any case.
    pub fn find(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|regulation| regulation.name.eq_ignore_ascii_case(name))
    }

    /// Returns the suggestion as a clause for an error message.
    pub fn suggestion(self) -> String {
        format!("for {}, the suggested jurisdiction is `{}` (not legal advice)", self.name, self.jurisdiction)
    }

    /// Like [`find`](Self::find), but defers to the jurisdictions that a file declares for its regions.
    pub(crate) fn resolve(name: &str, is_declared: impl Fn(&str) -> bool) -> Option<Self> {
        let regulation = Self::find(name).filter(|_| !is_declared(name))?;
        let jurisdiction = match regulation.jurisdiction {
            suggested if is_declared(suggested) => suggested,
            "EEA" if is_declared("EU") => "EU",
            "US" if is_declared("USA") => "USA",
            suggested => suggested,
        };
        Some(Self { jurisdiction, ..regulation })
    }
}
