//! Hidden aliases that keep released names working. New code uses the names that they refer to.

use crate::{Account, Auth, AuthRevision, Command, Config, Kv, KvError, LazyRange, PortableEntry, Query, RangeQuery};
use bytes::Bytes;
use concur_core::Corrupt;

#[doc(hidden)]
pub use crate::{
    Account as Asker, AssignedToken as Assigned, PortableEntry as Portable, command_with_account as command_as,
    query_with_account as query_as, state_summary as image_summary, ttl_min_s as ttl_least_s,
};

#[doc(hidden)]
impl Command {
    pub fn apart(&self) -> (&Account, &Self) {
        self.split_account()
    }
}

#[doc(hidden)]
impl Query {
    pub fn apart(&self) -> (&Account, &Self) {
        self.split_account()
    }
}

#[doc(hidden)]
impl Auth {
    pub fn holds(&self, user: &str, assigned_at: AuthRevision) -> bool {
        self.is_token_valid(user, assigned_at)
    }
}

#[doc(hidden)]
impl Kv {
    pub fn image(&self) -> impl Iterator<Item = (Bytes, Bytes)> + '_ {
        self.state_entries()
    }

    pub fn from_image(config: Config, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<Self, Corrupt> {
        Self::from_state_entries(config, entries)
    }

    pub fn agrees_on_time(&self) -> bool {
        self.uses_group_time()
    }

    pub fn range_lazily_as(&self, account: &Account, query: &RangeQuery, keys_max: Option<usize>) -> Result<LazyRange, KvError> {
        self.lazy_range_as(account, query, keys_max)
    }
}

#[doc(hidden)]
impl PortableEntry {
    pub fn to_image(&self) -> Result<(Bytes, Bytes), Corrupt> {
        self.to_entry()
    }
}
