//! A [`Remedy`] is the next step that an error suggests, as a value.
//!
//! A message is worded for the command line, because servers log it and send it to clients in every language. Its remedy travels beside
//! it, and the errors of the Rust API display that remedy as a last line, in Rust's terms.

use crate::{Malformed, Reader, Wire};
use std::fmt::{self, Display};
use std::ops::Deref;

macro_rules! remedies {
    ($($variant:ident $words:literal;)*) => {
        /// What a Rust program or its author can do about an error, besides a retry. It is displayed as an instruction.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Remedy {
            $(#[doc = concat!("The instruction is: ", $words, ".")] $variant,)*
        }

        impl Remedy {
            /// Every remedy that this release knows.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Its name on the wire, which is that of the variant.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => stringify!($variant),)*
                }
            }
        }

        impl Display for Remedy {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self {
                    $(Self::$variant => $words,)*
                })
            }
        }
    };
}

remedies! {
    // A client's requests.
    LogIn "set a valid user name and password in `Options::login`";
    UseCertificate "give `Options::dialer` this user's certificate, and set no password";
    FindUnreachableNodes "use another member; `Admin::status` shows which nodes are unreachable";
    FreeSpace "`Admin::status` shows the full quota or disk; enlarge it, or free space";
    CheckPath "check the path, or upgrade the node";
    ResetToken "call `Client::reset_token`, and read the keys again";
    ReadAgain "read the keys again, and continue from that revision";
    FindCopy "`Admin::status` shows the other keyspace of the copy, and its next step";
    DeleteSmallerRange "delete a smaller range";
    DeletePerShard "to delete without atomicity, call `Keyspace::delete_range_per_shard`";
    MakeHome "make this namespace the home of the transaction";
    ListTransactions "`Admin::prepared_parts` returns the unfinished transactions";

    // A system's description, and its start.
    DescribeRegion "describe the region in `System::regions`";
    AddLinks "give the round trips in `System::links`";
    SecureListeners "set the certificates in `System::security`, or set `System::insecure` if the network is trusted";
    UseNodeList "set `System::node_list`, or change the running cluster with a `DirectoryRequest`";
    EditNodeList "list the nodes either in `System::members` or in `NodeList::nodes`";
    CreateCluster "only to create a cluster, call `Builder::new_cluster`";
    ChangeRunningCluster "start the original `System`, and then call `Cluster::apply`, `Cluster::switch` or `Handle::reconfigure`";

    // Restores and recoveries.
    ImportEtcd "pass a snapshot of etcd to `System::restore_snapshots`";
    RestoreNodeList "start every node with the backup in `NodeList::backups`";
    NameNamespace "name the file's namespace in `RuleOverrides::namespaces`";
    OverrideResidency "set `RuleOverrides::renamed_regions` or `RuleOverrides::lifted_namespaces`";
    ReviveErased "name the namespace in `RuleOverrides::revive_erased` or `NodeList::revive_erased`";
    AllowMixedCuts "set `NodeList::allow_mixed_cuts`, or call `System::restore_backup`, which does not compare cuts";
    SetRootPassword "set `RuleOverrides::root_password` for a restore, and `RecoveryOptions::root_password` for a recovery";
    RepeatRecovery "call `Builder::recover` again";
    AcceptOpen "to accept an open cluster, set `RecoveryOptions::accept_open`";
    AcceptDivergence "to keep this state, set `RecoveryOptions::accept_divergence`";
    IgnoreQuorum "to accept the loss, set `RecoveryOptions::ignore_quorum` for a node, or call `DirectoryRequest::ignore_quorum`";
    ResumeDirectory "call `Admin::resume_directory`";

    // Changes of a running cluster.
    ListNamespaces "`DirectoryRequest::list` returns the namespaces";
    ListKeyspaces "`DirectoryRequest::list` returns the keyspaces and their routes";
    ListNodes "`DirectoryRequest::list` returns the nodes";
    ListMembers "`Handle::status` returns the members";
    ListStrategies "`concur::strategies` returns the strategies";
    AddRegion "send `DirectoryRequest::add_region`";
    DrainNode "send `DirectoryRequest::drain_node`, and then `DirectoryRequest::remove_node`";
    ReplaceMember "if the member's disk was lost, pass `Change::Rebuild` to `Handle::reconfigure`";
    Reconfigure "change the namespace with `Handle::reconfigure` or `Admin::reconfigure`";
    SetVoters "send `DirectoryRequest::set_voters`";
    PlanPlacement "state the replicas, and the loss that they survive, in `Placement::Planned`";
    UpdateNamespace "send `DirectoryRequest::update_namespace`";
    SetTxnScope "send `DirectoryRequest::set_txn_scope`";
    ChangeKeyspace "send `DirectoryRequest::change_keyspace`";
    CancelChange "wait, or send `DirectoryRequest::cancel_namespace_change`";
    ForceRemoval "wait for the nodes, or set the `force` of the request";
    AllowRequest "pass the consents to `DirectoryRequest::allow`";
    ConsentToPlan "pass the consents to `Cluster::apply_with_consent`";
    ReviewPlan "`Cluster::diff` or `Admin::diff` returns the new plan";
    ExportSystem "`Admin::export_system` returns the cluster's present `System`";
}

impl Remedy {
    /// The remedy of an I/O error that holds an [`ErrorMessage`].
    pub fn of_io_error(error: &std::io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref::<ErrorMessage>()?.remedy
    }

    /// A message that suggests this remedy.
    pub fn with(self, text: impl Into<String>) -> ErrorMessage {
        ErrorMessage { text: text.into(), remedy: Some(self) }
    }
}

/// An error's text, and the remedy that it suggests. Only the text is displayed.
///
/// Only the text is encoded, too: sessions store replies, so members of every release must encode them alike.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErrorMessage {
    /// The text, as the command line prints it.
    pub text: String,
    /// The remedy.
    pub remedy: Option<Remedy>,
}

impl From<String> for ErrorMessage {
    fn from(text: String) -> Self {
        Self { text, remedy: None }
    }
}

impl From<&str> for ErrorMessage {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl Deref for ErrorMessage {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl Display for ErrorMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for ErrorMessage {}

impl Wire for ErrorMessage {
    fn put(&self, out: &mut Vec<u8>) {
        self.text.put(out);
    }

    fn get(reader: &mut Reader) -> Result<Self, Malformed> {
        <String as Wire>::get(reader).map(Self::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::helpers::with_remedy;

    #[test]
    fn message_is_displayed_and_encoded_without_its_remedy() {
        let message = Remedy::ListNodes.with("there is no node n9");
        assert_eq!(message.to_string(), "there is no node n9");
        assert_eq!(message.to_bytes(), message.text.to_bytes());
    }

    #[test]
    fn io_error_keeps_the_remedy() {
        assert_eq!(Remedy::of_io_error(&std::io::Error::other(Remedy::AcceptOpen.with("open"))), Some(Remedy::AcceptOpen));
        assert_eq!(Remedy::of_io_error(&std::io::Error::other("pass --accept-open")), None);
    }

    #[test]
    fn remedy_is_the_last_line() {
        assert_eq!(with_remedy("paused", Some(Remedy::ResumeDirectory)), "paused\n  in Rust: call `Admin::resume_directory`");
        assert_eq!(with_remedy("paused", None), "paused");
    }
}
