//! The protobuf messages and gRPC services of Concur's wire protocols.
//!
//! There are three families. `etcdserverpb`, `mvccpb`, `authpb`, `leasepb`, `v3lockpb` and `v3electionpb` are etcd's v3 API; the files
//! under `proto/etcd` are written from its public package names, field names and numbers. [`concur::v1`] is the native API,
//! [`concur::admin::v1`] administers a cluster, and [`concur::peer::v1`] is the peer protocol.
//! [`grpc::health::v1`] is the standard health check that load balancers use.
//!
//! The Rust code under `src/generated` is checked in, so a build needs neither protoc nor a generator. `tools/protogen` compares it with
//! `proto/`, and `cargo xtask bless` regenerates it. Every `bytes` field is a [`bytes::Bytes`], a slice of the frame it arrived in.
//!
//! The frontends convert and validate requests.

mod call_metadata;
pub mod cause;
mod cold_method;

/// The client-facing `.proto` files, compiled to a `FileDescriptorSet`. It is checked in and verified like the generated Rust code.
pub const DESCRIPTORS: &[u8] = include_bytes!("descriptors.bin");

/// The names of the gRPC metadata that all of Concur's APIs share.
pub mod metadata {
    /// The name of the namespace that a request addresses.
    pub const NAMESPACE: &str = "concur-namespace";
    /// A namespace's id, in decimal. A response names the namespace that served it, and a request fails in any other.
    pub const NAMESPACE_ID: &str = "concur-namespace-id";
    /// `true` in an error whose request certainly had no effect.
    pub const NOT_APPLIED: &str = "concur-not-applied";
    /// In an error: the name of a [`Reason`](crate::concur::admin::v1::rejection::Reason).
    pub const REASON: &str = "concur-reason";
    /// In an error: the name of an [`ErrorCause`](concur_base::ErrorCause).
    pub const ERROR_CAUSE: &str = "concur-error-cause";
    /// In an error: a [`Remedy`](crate::concur::admin::v1::Remedy), as JSON.
    pub const REMEDY: &str = "concur-remedy";
    /// In a rejection by the directory: the name of the remedy that its message suggests, which the Rust client puts into words.
    pub const REMEDY_NAME: &str = "concur-remedy-name";
    /// In an error of a node that is not a member of the namespace: the members' client URLs, separated by commas.
    pub const MEMBERS: &str = "concur-members";
    /// In a request for a snapshot: the cut whose pinned state it saves.
    pub const CUT: &str = "concur-cut";
    /// In a request for a snapshot: the id of its backup, in 16 hexadecimal digits.
    pub const BACKUP_ID: &str = "concur-backup-id";
    /// In a native request that grants the lease of a lock: the lock's TTL in seconds, without its lock-delay.
    pub const LOCK_TTL: &str = "concur-optional-lock-ttl";
}

/// etcd's v3 API: key-value, watch, lease, cluster, maintenance and auth services.
#[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub)]
pub mod etcdserverpb {
    include!("generated/etcdserverpb.rs");
}

/// Key-value pairs and events of etcd's v3 API.
#[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub)]
pub mod mvccpb {
    include!("generated/mvccpb.rs");
}

/// Users, roles and permissions of etcd's v3 API.
#[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub)]
pub mod authpb {
    include!("generated/authpb.rs");
}

/// Lease records in etcd's database.
#[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub)]
pub mod leasepb {
    include!("generated/leasepb.rs");
}

/// etcd's lock service.
#[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub)]
pub mod v3lockpb {
    include!("generated/v3lockpb.rs");
}

/// etcd's election service.
#[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub)]
pub mod v3electionpb {
    include!("generated/v3electionpb.rs");
}

/// Concur's own services.
pub mod concur {
    /// The native API.
    #[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub)]
    pub mod v1 {
        include!("generated/concur.v1.rs");
    }
    /// The administration service.
    pub mod admin {
        /// Version 1 of the administration service.
        #[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub)]
        pub mod v1 {
            include!("generated/concur.admin.v1.rs");
        }
    }
    /// The service that carries calls to many namespaces of one node.
    pub mod batch {
        /// Version 1 of the batch service.
        #[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub)]
        pub mod v1 {
            include!("generated/concur.batch.v1.rs");
        }
    }
    /// The service for the past versions of keys.
    pub mod history {
        /// Version 1 of the history service.
        #[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub)]
        pub mod v1 {
            include!("generated/concur.history.v1.rs");
        }
    }
    /// The lock service.
    pub mod lock {
        /// Version 1 of the lock service.
        #[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub)]
        pub mod v1 {
            include!("generated/concur.lock.v1.rs");
        }
    }
    /// The service for transactions across namespaces.
    pub mod txn {
        /// Version 1 of the transaction service.
        #[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub)]
        pub mod v1 {
            include!("generated/concur.txn.v1.rs");
        }
    }
    /// The peer protocol between nodes.
    pub mod peer {
        /// Version 1 of the peer protocol.
        #[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub)]
        pub mod v1 {
            include!("generated/concur.peer.v1.rs");
        }
    }
}

/// Services that gRPC itself defines.
pub mod grpc {
    /// The health check.
    pub mod health {
        /// Version 1 of the health check.
        #[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub)]
        pub mod v1 {
            include!("generated/grpc.health.v1.rs");
        }
    }
}
