//! The code for etcd, and for releases that lack the `Admin` service or typed reasons.

#[cfg(feature = "admin")]
pub(crate) mod change;
pub(crate) mod directory;
#[cfg(feature = "admin")]
mod erasure;
pub(crate) mod login;
#[cfg(feature = "admin")]
pub(crate) mod releases;
#[cfg(feature = "admin")]
pub(crate) mod status;
pub(crate) mod texts;

use crate::error::is_grpc_response;
use tonic::{Code, Status};

/// Whether a call to the `Admin` service reached a release without it. Such a node takes the call for one of etcd's, and so looks for
/// the namespace before it looks for the method.
pub(crate) fn lacks_admin_service(status: &Status) -> bool {
    // A proxy's 404 has this code too, and may follow an applied request.
    is_grpc_response(status) && (status.code() == Code::Unimplemented || texts::lacks_store(status))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lacks_service(code: Code, text: &str, content_type: &str) -> bool {
        let mut status = Status::new(code, text);
        status.metadata_mut().insert("content-type", content_type.parse().unwrap());
        lacks_admin_service(&status)
    }

    #[test]
    fn release_without_the_admin_service_is_recognised_on_any_node() {
        let grpc = "application/grpc";
        assert!(lacks_service(Code::Unimplemented, "unknown service or method /concur.admin.v1.Admin/GetCluster", grpc));
        assert!(lacks_service(Code::Unavailable, "this node does not host the etcd API's namespace; use one of n1", grpc));
        assert!(lacks_service(Code::Unavailable, "concur: namespace `a` is not on this node; use one of n1", grpc));
        assert!(!lacks_service(Code::FailedPrecondition, "namespace `a` is not on this node; use one of n1", grpc));
        assert!(!lacks_service(Code::Unimplemented, "", "text/html"));
    }
}
