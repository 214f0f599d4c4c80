//! An application's consistency needs, and the cheapest reads and writes that meet them.

use crate::Level;
use std::time::Duration;

/// A consistency requirement in an application's terms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Need {
    /// An item is never sold twice.
    NeverSellTwice,
    /// A name is never given to two users.
    UniqueNames,
    /// No edit overwrites another that its author has not seen.
    NoLostUpdates,
    /// Related keys change together.
    AllOrNothing,
    /// Everyone sees a change as soon as it is acknowledged.
    SeeLatest,
    /// Everyone sees a change within five seconds.
    SeeRecent,
    /// Users see their own edits.
    SeeOwnEdits,
    /// Users never see older data than they saw before.
    NeverGoBack,
    /// A reply never appears without its post.
    RepliesAfterPosts,
    /// Any committed value will do.
    StaleIsFine,
}

/// A way to write. Each takes one commit, and includes the guarantees of the previous one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum WriteMethod {
    /// One put for each key.
    Put,
    /// One transaction for all related keys.
    Transaction,
    /// A transaction that applies only if the keys still have the revisions that the client read.
    ConditionalTransaction,
}

impl Need {
    /// All needs.
    pub const ALL: &[Self] = &[
        Self::NeverSellTwice,
        Self::UniqueNames,
        Self::NoLostUpdates,
        Self::AllOrNothing,
        Self::SeeLatest,
        Self::SeeRecent,
        Self::SeeOwnEdits,
        Self::NeverGoBack,
        Self::RepliesAfterPosts,
        Self::StaleIsFine,
    ];

    /// Returns the name used in TOML.
    pub fn name(self) -> &'static str {
        self.spellings()[0]
    }

    /// Returns the need in words, which TOML accepts too.
    pub fn phrase(self) -> &'static str {
        self.spellings()[1]
    }

    /// Returns the cheapest sufficient read level. A conditional transaction detects a stale read, so it needs no fresh one.
    pub fn read_level(self) -> Level {
        match self {
            Self::NeverSellTwice | Self::UniqueNames | Self::NoLostUpdates | Self::AllOrNothing | Self::StaleIsFine => Level::Eventual,
            Self::SeeLatest => Level::Strong,
            Self::SeeRecent => Level::Bounded(Duration::from_secs(5)),
            Self::SeeOwnEdits => Level::ReadYourWrites,
            Self::NeverGoBack => Level::Monotonic,
            Self::RepliesAfterPosts => Level::Causal,
        }
    }

    /// Returns the simplest sufficient way to write.
    pub fn write_method(self) -> WriteMethod {
        match self {
            Self::NeverSellTwice | Self::UniqueNames | Self::NoLostUpdates => WriteMethod::ConditionalTransaction,
            Self::AllOrNothing => WriteMethod::Transaction,
            _ => WriteMethod::Put,
        }
    }

    /// Returns whether reads at this level are sufficient.
    pub fn allows(self, level: Level) -> bool {
        match (self.read_level(), level) {
            (Level::Eventual, _) | (_, Level::Strong) => true,
            (Level::Bounded(age_max), Level::Bounded(age)) => age <= age_max,
            (required, Level::Causal) => required.uses_token(),
            (required, _) => required == level,
        }
    }

    /// Returns the cheapest read level that is sufficient for all of `needs`.
    pub fn cheapest_level(needs: &[Self]) -> Level {
        let mut levels = [Level::Eventual].into_iter().chain(needs.iter().map(|need| need.read_level())).chain([Level::Causal]);
        levels.find(|&level| needs.iter().all(|need| need.allows(level))).unwrap_or(Level::Strong)
    }

    fn spellings(self) -> [&'static str; 2] {
        match self {
            Self::NeverSellTwice => ["never-sell-twice", "never sell an item twice"],
            Self::UniqueNames => ["unique-names", "names are unique"],
            Self::NoLostUpdates => ["no-lost-updates", "never lose an update"],
            Self::AllOrNothing => ["all-or-nothing", "related keys change together"],
            Self::SeeLatest => ["see-latest", "everyone sees changes at once"],
            Self::SeeRecent => ["see-recent", "everyone sees changes within seconds"],
            Self::SeeOwnEdits => ["see-own-edits", "users see their own edits"],
            Self::NeverGoBack => ["never-go-back", "data never goes back in time"],
            Self::RepliesAfterPosts => ["replies-after-posts", "replies appear after their posts"],
            Self::StaleIsFine => ["stale-is-fine", "stale data is fine"],
        }
    }
}
