//! [`ErrorCause`] says why a call failed, so that no program has to read an error's text.

use crate::Remedy;

macro_rules! causes {
    ($($variant:ident $name:literal $meaning:literal;)*) => {
        /// Why a server rejected a request, or gave no result. It does not tell whether a write had an effect.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum ErrorCause {
            $(#[doc = $meaning] $variant,)*
        }

        impl ErrorCause {
            /// Every cause that this release knows.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Its name on the wire.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

causes! {
    InvalidToken "invalid_token" "The auth token has expired, or predates a change of permissions.";
    MissingUser "missing_user" "The request needs a user, and has none.";
    WrongPassword "wrong_password" "The user name or the password is wrong.";
    PasswordlessUser "passwordless_user" "The user can log in only with a certificate.";
    UnknownUser "unknown_user" "The request or the certificate names no existing user.";
    AuthDisabled "auth_disabled" "The namespace is open, and issues no tokens.";
    TreeNeedsLogin "tree_needs_login" "The tree admits no anonymous client.";
    PermissionDenied "permission_denied" "The user lacks a permission.";
    UnverifiableCaller "unverifiable_caller" "Only a member of another namespace can verify the caller.";
    NoLeader "no_leader" "The member knows no leader.";
    NoQuorum "no_quorum" "The member reaches no quorum, or is not caught up. Other members may serve.";
    Overloaded "overloaded" "A queue, or another resource of the node, is exhausted for the moment.";
    NoSpace "no_space" "The quota is exceeded, or a disk is full.";
    Unavailable "unavailable" "The member has stopped serving, or a restore or a recovery is in the way. A later attempt may succeed.";
    TimedOut "timed_out" "The member's deadline for the request has passed.";
    OutcomeUnknown "outcome_unknown" "The command was proposed, and may still be applied.";
    WriteApplied "write_applied" "The write was applied, and only its reply is missing.";
    UnknownNamespace "unknown_namespace" "The node knows no namespace of this name.";
    UnknownPath "unknown_path" "The node does not serve this path of the JSON API.";
    PrimaryNotHosted "primary_not_hosted" "etcd's API does not serve the primary namespace on this node.";
    HistoryMismatch "history_mismatch" "The read token is from another cluster, or from before a restore.";
    Compacted "compacted" "The revision is no longer in the history.";
    NoTimeline "no_timeline" "The store records no times yet.";
    AmbiguousTime "ambiguous_time" "A clock has stepped back, so the time names several revisions.";
    LeaseNotFound "lease_not_found" "The lease has ended, or never existed.";
    LeaseExists "lease_exists" "A lease has this id already.";
    StaleSequencer "stale_sequencer" "The sequencer is not that of the election's current leader.";
    ReadOnlyShard "read_only_shard" "A copy of the keyspace has moved the shard's keys away, or is still filling it.";
    ShardSplit "shard_split" "The keyspace has grown, and other shards have this shard's keys. The request was not applied.";
    TooManyDeletes "too_many_deletes" "A part of a transaction deletes too many keys.";
    LeasedKey "leased_key" "A part of a transaction, other than the home's, touches a leased key.";
    Other "other" "The error has no cause that this release knows.";
}

impl ErrorCause {
    /// What a program or its author can do about it, besides a retry. One node's view never justifies a destructive remedy.
    pub fn remedy(self) -> Option<Remedy> {
        Some(match self {
            Self::MissingUser | Self::WrongPassword | Self::TreeNeedsLogin => Remedy::LogIn,
            Self::PasswordlessUser => Remedy::UseCertificate,
            Self::NoLeader | Self::NoQuorum => Remedy::FindUnreachableNodes,
            Self::NoSpace => Remedy::FreeSpace,
            Self::UnknownNamespace => Remedy::ListNamespaces,
            Self::UnknownPath => Remedy::CheckPath,
            Self::HistoryMismatch => Remedy::ResetToken,
            Self::Compacted => Remedy::ReadAgain,
            Self::ReadOnlyShard => Remedy::FindCopy,
            Self::TooManyDeletes => Remedy::DeleteSmallerRange,
            Self::LeasedKey => Remedy::MakeHome,
            _ => return None,
        })
    }
}
