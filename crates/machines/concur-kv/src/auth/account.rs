//! The account prefix, which identifies the sender of a command or query.
//!
//! The account is encoded in front of the unchanged command or query, so a frontend can add it without decoding the request. A command that
//! already has an account is rejected.

use super::{Account, ROOT};
use crate::command::{Command, FORMAT_AUTH, Query};
use bytes::Bytes;
use concur_base::Wire;
use concur_base::wire::encode_to_bytes;

/// The tag of a command with an account.
pub(crate) const COMMAND_ACCOUNT_TAG: u8 = 15;
/// The tag of a query with an account.
pub(crate) const QUERY_ACCOUNT_TAG: u8 = 12;

impl Account {
    /// The user whose permissions the account has. That is `root` for an operator.
    pub fn user_name(&self) -> Option<&str> {
        match self {
            Self::User { name, .. } => Some(name),
            Self::Operator { .. } => Some(ROOT),
            Self::Nobody | Self::Node => None,
        }
    }
}

impl Command {
    /// Marks the command as proposed by the node itself.
    pub fn by_node(self) -> Self {
        Self::As { asker: Account::Node, command: Box::new(self) }
    }

    /// Encodes the command with an account prefix. [`Account::Nobody`] adds no prefix.
    pub fn to_bytes_as(&self, account: &Account) -> Bytes {
        encode_to_bytes(|out| {
            put_account(COMMAND_ACCOUNT_TAG, account, out);
            self.put(out);
        })
    }

    /// Splits the command into its account and the inner command.
    pub fn split_account(&self) -> (&Account, &Self) {
        match self {
            Self::As { asker: account, command } => (account, command),
            command => (&Account::Nobody, command),
        }
    }
}

impl Query {
    /// Splits the query into its account and the inner query.
    pub fn split_account(&self) -> (&Account, &Self) {
        match self {
            Self::As { asker: account, query } => (account, query),
            query => (&Account::Nobody, query),
        }
    }
}

/// Adds an account to an encoded command from a client. Returns `None` if the command already has one.
pub fn command_with_account(account: &Account, command: &Bytes) -> Option<Bytes> {
    prepend_account(COMMAND_ACCOUNT_TAG, account, command)
}

/// Adds an account to an encoded query from a client. Returns `None` if the query already has one.
pub fn query_with_account(account: &Account, query: &Bytes) -> Option<Bytes> {
    prepend_account(QUERY_ACCOUNT_TAG, account, query)
}

pub(crate) fn put_account(tag: u8, account: &Account, out: &mut Vec<u8>) {
    if *account != Account::Nobody {
        out.push(FORMAT_AUTH);
        out.push(tag);
        account.put(out);
    }
}

fn prepend_account(tag: u8, account: &Account, body: &Bytes) -> Option<Bytes> {
    if body.starts_with(&[FORMAT_AUTH, tag]) {
        return None;
    }
    if *account == Account::Nobody {
        return Some(body.clone());
    }
    Some(encode_to_bytes(|out| {
        put_account(tag, account, out);
        out.extend_from_slice(body);
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AuthCommand, AuthRevision};

    fn alice() -> Account {
        Account::User { name: "alice".into(), revision: AuthRevision(7) }
    }

    #[test]
    fn account_prefix_decodes_like_a_command_with_an_account() {
        let command = Command::Auth(AuthCommand::Enable);
        let command_as_alice = Command::As { asker: alice(), command: Box::new(command.clone()) };
        assert_eq!(command.to_bytes_as(&alice()), command_as_alice.to_bytes());
        assert_eq!(command_with_account(&alice(), &command.to_bytes()), Some(command_as_alice.to_bytes()));
        assert_eq!(command.to_bytes_as(&Account::Nobody), command.to_bytes());
        let query = Query::As { asker: alice(), query: Box::new(Query::Users) };
        assert_eq!(query_with_account(&alice(), &Query::Users.to_bytes()), Some(query.to_bytes()));
        assert_eq!(Query::from_bytes(&query.to_bytes()), Ok(query));
    }

    #[test]
    fn accounts_do_not_nest() {
        let node_command = Command::Forget.by_node().to_bytes();
        assert_eq!(command_with_account(&alice(), &node_command), None);
        let mut nested_bytes = node_command.to_vec();
        for _ in 0..100_000 {
            nested_bytes.splice(0..0, [FORMAT_AUTH, COMMAND_ACCOUNT_TAG, 1]);
        }
        assert!(Command::from_bytes(&Bytes::from(nested_bytes)).is_err());
        let node_query = Query::As { asker: Account::Node, query: Box::new(Query::Users) };
        assert_eq!(query_with_account(&alice(), &node_query.to_bytes()), None);
        let nested_read = Command::As { asker: alice(), command: Box::new(Command::Read(node_query)) };
        assert!(Command::from_bytes(&nested_read.to_bytes()).is_err(), "a replicated read uses the account of its command");
    }
}
