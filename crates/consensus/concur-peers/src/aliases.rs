//! Hidden aliases that keep released names working. New code uses the names that they refer to.

use crate::{ChangeError, Configuration, Member, Role};
use concur_core::{ReplicaId, ReplicaSet, Strategy};

#[doc(hidden)]
impl Configuration {
    #[must_use]
    pub fn unasked(self, before: &Self) -> Self {
        self.into_automatic(before)
    }

    pub fn fits(&self, strategy: &Strategy) -> Result<(), ChangeError> {
        self.check_strategy(strategy)
    }

    pub fn blocked(&self, strategy: &Strategy, close: ReplicaSet) -> Option<ChangeError> {
        self.quorum_error(strategy, close)
    }

    pub fn number_of_a_stranger(&self) -> ReplicaId {
        self.non_member_id()
    }

    #[must_use]
    pub fn reached_as(self, other: &Self) -> Self {
        self.with_addresses_of(other)
    }

    pub fn named(&self, name: &str) -> Option<&Member> {
        self.member_by_name(name)
    }

    pub fn everyone(&self) -> ReplicaSet {
        self.replica_ids()
    }
}

#[doc(hidden)]
impl Role {
    pub fn word(self) -> &'static str {
        self.name()
    }
}

#[doc(hidden)]
impl Configuration {
    pub fn genesis(strategy: &str, members: Vec<crate::Member>) -> Self {
        Self::initial(strategy, members)
    }

    pub fn is_founding(&self, initial: &Self) -> bool {
        self.is_initial(initial)
    }
}
