//! Read consistency levels.

use crate::units::parse_staleness_bound;
use crate::{Frontier, Malformed, duration_to_string};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// How fresh a read must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Level {
    /// Linearizable: the read sees every write that was acknowledged before it began.
    #[default]
    Strong,
    /// Bounded staleness: the read sees every write that was acknowledged longer ago than this.
    Bounded(Duration),
    /// The read sees every read and write recorded in its [token](crate::ReadToken).
    Causal,
    /// The read is at least as recent as the reads recorded in its token.
    Monotonic,
    /// The read sees every write recorded in its token.
    ReadYourWrites,
    /// The read sees a committed state, which may be stale.
    Eventual,
}

impl Level {
    /// One example of each level.
    pub const ALL: [Self; 6] =
        [Self::Strong, Self::Bounded(Duration::from_secs(1)), Self::Causal, Self::Monotonic, Self::ReadYourWrites, Self::Eventual];

    /// The level's name in configuration files, flags and responses, without the staleness bound.
    pub fn name(self) -> &'static str {
        match self {
            Self::Strong => "strong",
            Self::Bounded(_) => "bounded",
            Self::Causal => "causal",
            Self::Monotonic => "monotonic",
            Self::ReadYourWrites => "read-your-writes",
            Self::Eventual => "eventual",
        }
    }

    /// Whether the level depends on a read token.
    pub fn uses_token(self) -> bool {
        matches!(self, Self::Causal | Self::Monotonic | Self::ReadYourWrites)
    }

    /// The level that gives this one's guarantee to a caller that keeps no read token. Any earlier write may be that caller's own.
    #[must_use]
    pub fn without_token(self) -> Self {
        if self.uses_token() { Self::Strong } else { self }
    }
}

/// The format of configuration files, flags and responses: the name, followed by the bound for `bounded`.
impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())?;
        let Self::Bounded(age) = self else { return Ok(()) };
        let bound_text = duration_to_string(*age).replace(' ', "");
        if parse_staleness_bound(&bound_text) == Some(*age) { write!(f, "={bound_text}") } else { write!(f, "={}ns", age.as_nanos()) }
    }
}

/// Parsing is case-insensitive, and also accepts etcd's names for the levels.
impl FromStr for Level {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let error = Malformed { what: "read level" };
        let text = text.trim().to_lowercase().replace('_', "-");
        if let Some((name, age)) = text.split_once(['=', ':']) {
            let age = parse_staleness_bound(age).filter(|_| name.trim() == "bounded");
            return age.map(Self::Bounded).ok_or(error);
        }
        match &text[..] {
            "linearizable" => Ok(Self::Strong),
            "serializable" => Ok(Self::Eventual),
            "bounded" => Err(error),
            name => Self::ALL.into_iter().find(|level| level.name() == name).ok_or(error),
        }
    }
}

/// The options of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReadOptions {
    /// The read level; if `None`, the namespace's `reads` setting.
    pub level: Option<Level>,
    /// Whether a member may fall back to the level `eventual` if it cannot serve the requested level in time.
    pub degrade: bool,
}

/// The consistency requirement of a read. A replica receives every read in this form, including reads at a [`Level`].
///
/// Levels that depend on a client's [token](crate::ReadToken) differ only in which position they take from the token. The replica serves
/// such a read once it has applied that position: [`Consistency::After`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Consistency {
    /// Linearizable: the read sees every write that was acknowledged before it began.
    Strong,
    /// Bounded staleness: the read sees every write that was acknowledged longer ago than this.
    Bounded(Duration),
    /// The read sees everything up to this position, which some member has applied. The position must belong to the same history.
    After(Frontier),
    /// Serializable: the contacted member responds immediately from its applied state, which may be stale.
    Eventual,
}

/// The requirement for a caller that keeps [no read token](Level::without_token).
impl From<Level> for Consistency {
    fn from(level: Level) -> Self {
        match level {
            Level::Strong | Level::Causal | Level::Monotonic | Level::ReadYourWrites => Self::Strong,
            Level::Bounded(age) => Self::Bounded(age),
            Level::Eventual => Self::Eventual,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The directory validates and stores this text, so replicas of different releases would diverge if one read it differently.
    #[test]
    fn bounds_in_logged_commands_keep_their_meaning() {
        for (bound, millis) in [("1,5 s", 1500), (".5s", 500), ("1M", 60_000), ("0.001h", 3600), ("2 seconds", 2000)] {
            assert_eq!(format!("bounded={bound}").parse(), Ok(Level::Bounded(Duration::from_millis(millis))), "{bound}");
        }
        for bound in ["0", "1d", "1w", "1 hr", "5 5s", "1_000ms", "1,500 ms"] {
            assert!(format!("bounded={bound}").parse::<Level>().is_err(), "{bound}");
        }
        assert_eq!(Level::Bounded(Duration::from_hours(24)).to_string(), "bounded=86400s");
    }

    #[test]
    fn levels_round_trip_through_text() {
        for level in Level::ALL {
            assert_eq!(level.to_string().parse(), Ok(level));
        }
        let fractional_bound = Level::Bounded(Duration::from_nanos(1_234_567));
        assert_eq!(
            (fractional_bound.to_string().parse(), " Bounded = 1m30s".parse()),
            (Ok(fractional_bound), Ok(Level::Bounded(Duration::from_secs(90))))
        );
        assert_eq!(("READ_YOUR_WRITES".parse(), "serializable".parse()), (Ok(Level::ReadYourWrites), Ok(Level::Eventual)));
        for invalid_text in ["", "bounded", "bounded=", "bounded=2", "causal=2s", "weak"] {
            assert!(invalid_text.parse::<Level>().is_err(), "{invalid_text}");
        }
    }
}
