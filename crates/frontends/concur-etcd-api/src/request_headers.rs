//! Refuses a request with an unknown `concur-` header. Ignoring a misspelt `concur-namespace` would send a write to another namespace.
//!
//! A later release's client may send a new header to this server only if the header is safe to ignore, and its name says so with the
//! prefix `concur-optional-`. For any other new header, the refusal tells that client that the request had no effect.

use crate::gateway;
use concur_http::is_grpc;
use concur_kv_grpc::rejection;
use concur_proto::concur::admin::v1::rejection::Reason;
use http::{HeaderName, Request, Response};
use tonic::body::Body;

/// The headers that clients of any release send, without the prefix `concur-`. The most frequent come first.
const KNOWN_HEADERS: &[&str] = &[
    "namespace",
    "namespace-id",
    "level",
    "token",
    "region",
    "revalidate",
    "response-bytes-max",
    "built-in-kind",
    "node",
    "probe",
    "probe-bin",
    "progress-ms",
    "cluster-identity-bin",
    "cut",
    "backup-confirms",
    "backup-id",
    "backup-origin-bin",
    "backup-region-bin",
    "backup-unrestricted-only",
    "root-password-bin",
];

/// The refusal of a gRPC or HTTP request that has an unknown `concur-` header.
pub fn refuse_unknown_header<B>(request: &Request<B>) -> Option<Response<Body>> {
    let name = request.headers().keys().find(|name| is_unknown(name))?;
    let message = format!(
        "concur: this node does not know the header `{:.100}`; check its spelling (concur-namespace, concur-namespace-id, concur-level, \
         concur-token), or upgrade the node",
        name.as_str()
    );

    let status = rejection(Reason::Invalid, message);
    Some(if is_grpc(request) { status.into_http() } else { gateway::path_error_response(request.uri().path(), &status) })
}

fn is_unknown(name: &HeaderName) -> bool {
    let name = name.as_str().strip_prefix("grpc-metadata-").unwrap_or(name.as_str());
    match name.strip_prefix("concur-") {
        Some(suffix) => !KNOWN_HEADERS.contains(&suffix) && !suffix.starts_with("optional-"),
        None => name.starts_with("concur_"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unknown_headers_of_concur_are_refused() {
        for name in ["concur-namespce", "grpc-metadata-concur-namespce", "concur_namespace", "concur-"] {
            assert!(is_unknown(&HeaderName::from_static(name)), "{name}");
        }
        for name in ["concur-namespace", "grpc-metadata-concur-region", "concur-optional-priority", "concurrency-limit", "token"] {
            assert!(!is_unknown(&HeaderName::from_static(name)), "{name}");
        }
    }
}
