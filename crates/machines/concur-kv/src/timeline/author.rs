//! `RevisionInfo` tells when and by whom a revision was written.

use crate::cross_txn::TxnId;
use crate::{Account, Revision};
use concur_base::{wire_enum, wire_struct};
use std::fmt;

/// A longer name is recorded only up to this length.
const NAME_BYTES_MAX: usize = 256;

/// The time, the author and the transaction of a revision.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RevisionInfo {
    /// The revision.
    pub revision: Revision,
    /// When it was proposed, in milliseconds since 1970.
    pub time_ms: u64,
    /// Who wrote it.
    pub author: Author,
    /// Its transaction, if that has parts in other stores.
    pub transaction: Option<TxnId>,
    /// For how long its part of that transaction was prepared before. No other part is earlier than the preparation.
    pub prepared_for_ms: u64,
    /// The number of its changes in the whole store. A reader who has seen fewer knows that it also changed other keys.
    pub change_count: u64,
    /// Whether an erasure has removed further changes of it.
    pub has_erased_changes: bool,
}

/// The author of a revision.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Author {
    /// The name is hidden from the reader, or was erased together with all changes of the revision.
    #[default]
    Unknown,
    /// A client that did not log in.
    Anonymous,
    /// A node.
    Node,
    /// A user of the store.
    User(String),
    /// An operator of the cluster.
    Operator(String),
    /// The expiry of a lease.
    Expiry,
    /// An erasure.
    Erasure,
}

impl Author {
    /// The name of a user or an operator.
    pub fn name(&self) -> Option<&str> {
        if let Self::User(name) | Self::Operator(name) = self { Some(name) } else { None }
    }

    /// The author as it appears to a reader who [may not see names](crate::Auth::may_see_authors).
    pub fn without_name(self) -> Self {
        if self.name().is_some() { Self::Unknown } else { self }
    }

    pub(crate) fn user(name: &str) -> Self {
        Self::User(shorten(name))
    }
}

fn shorten(name: &str) -> String {
    name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned()
}

impl From<&Account> for Author {
    fn from(account: &Account) -> Self {
        match account {
            Account::Nobody => Self::Anonymous,
            Account::Node => Self::Node,
            Account::User { name, .. } => Self::user(name),
            Account::Operator { name, .. } => Self::Operator(shorten(name)),
        }
    }
}

/// No two authors have the same text: a user whose name could be mistaken for another author gets the prefix `user:`.
impl fmt::Display for Author {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown => f.write_str("unknown"),
            Self::Anonymous => f.write_str("anonymous"),
            Self::Node => f.write_str("node"),
            Self::Expiry => f.write_str("lease expiry"),
            Self::Erasure => f.write_str("erasure"),
            Self::Operator(name) => write!(f, "operator:{name}"),
            Self::User(name) if is_ambiguous(name) => write!(f, "user:{name}"),
            Self::User(name) => f.write_str(name),
        }
    }
}

fn is_ambiguous(user_name: &str) -> bool {
    let has_prefix = user_name.starts_with("operator:") || user_name.starts_with("user:");
    has_prefix || matches!(user_name, "unknown" | "anonymous" | "node" | "lease expiry" | "erasure")
}

wire_struct!(RevisionInfo { revision, time_ms, author, transaction, prepared_for_ms, change_count, has_erased_changes });
wire_enum!(Author { 0 => Unknown, 1 => Anonymous, 2 => Node, 3 => User(name), 4 => Operator(name), 5 => Expiry, 6 => Erasure });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_user_has_the_text_of_another_author() {
        let operator = Author::Operator("ada".into());
        assert_eq!(operator.to_string(), "operator:ada");
        assert_eq!(Author::user("ada").to_string(), "ada");

        let escaped_user = Author::user("operator:ada");
        for author in [Author::Unknown, Author::Anonymous, Author::Node, Author::Expiry, Author::Erasure, operator, escaped_user] {
            assert_eq!(Author::user(&author.to_string()).to_string(), format!("user:{author}"));
        }
    }

    #[test]
    fn long_name_is_cut_between_characters() {
        assert_eq!(Author::user(&"€".repeat(1000)), Author::User("€".repeat(85)));
    }
}
