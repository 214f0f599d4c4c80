//! Logins and the status for servers that have only etcd's API: etcd itself, or a namespace's own port.

pub(crate) mod login;
#[cfg(feature = "admin")]
pub(crate) mod status;

use crate::error::is_grpc_response;
use tonic::{Code, Status};

/// Whether a call to the `Admin` service reached a server without it, such as etcd or a namespace's own port.
pub(crate) fn lacks_admin_service(status: &Status) -> bool {
    // A proxy's 404 has this code too, and may follow an applied request.
    is_grpc_response(status) && status.code() == Code::Unimplemented
}

/// The error message for a server that [lacks the service](lacks_admin_service).
pub(crate) fn describe_missing_service(address: &str) -> String {
    let address = crate::error::endpoint_name(address);
    format!("{address} does not serve this call of the administration API; use the client port of a node that runs Concur 0.1.2 or later")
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
    fn only_a_grpc_response_shows_that_the_admin_service_is_missing() {
        let grpc = "application/grpc";
        assert!(lacks_service(Code::Unimplemented, "unknown service or method /concur.admin.v1.Admin/GetCluster", grpc));
        assert!(!lacks_service(Code::FailedPrecondition, "namespace `a` is not on this node; use one of n1", grpc));
        assert!(!lacks_service(Code::Unimplemented, "", "text/html"));
    }
}
