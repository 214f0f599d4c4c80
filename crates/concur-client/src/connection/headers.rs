//! `RequestHeaders` is the interceptor of every channel.

use crate::access::auth_state::AuthState;
use crate::{ClientError, Options};
use std::sync::Arc;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::service::Interceptor;
use tonic::{Request, Status};

/// Adds the auth token, the client's region and the namespace of etcd's calls, if there are any, to each request.
#[derive(Debug, Clone)]
#[cfg_attr(not(feature = "admin"), allow(unreachable_pub))]
pub struct RequestHeaders {
    auth: Arc<AuthState>,
    region: Option<AsciiMetadataValue>,
    namespace: Option<AsciiMetadataValue>,
    /// Whether the sender logs in again when a node asks for a user.
    pub(crate) renews_login: bool,
    /// Whether the certificate is the local member's. It only admits the connection, so that the caller is the same at every node.
    has_member_certificate: bool,
}

impl RequestHeaders {
    pub(crate) fn new(options: &Options, auth: Arc<AuthState>, namespace: Option<AsciiMetadataValue>) -> Result<Self, ClientError> {
        let region = options.region.parse().ok().filter(|_| concur_measure::is_region_label(options.region.as_bytes()));
        if region.is_none() && !options.region.is_empty() {
            return Err(ClientError::Options("`region` must have at most 64 letters, digits, `-`, `_`, `.` and `:`".into()));
        }
        Ok(Self { auth, region, namespace, renews_login: false, has_member_certificate: options.local_endpoint().is_some() })
    }

    pub(crate) fn with_namespace(&self, namespace: Option<AsciiMetadataValue>) -> Self {
        Self { namespace, ..self.clone() }
    }

    pub(crate) fn add_to(&self, metadata: &mut MetadataMap) {
        let region = (concur_measure::REGION_HEADER, self.region.clone());
        // Like etcd, a node ignores the certificate of a request with this header.
        let hides_certificate = self.has_member_certificate || (self.renews_login && self.auth.is_open());
        let anonymity = ("grpcgateway-accept", hides_certificate.then(|| AsciiMetadataValue::from_static("*/*")));
        for (name, value) in [("token", self.auth.token()), anonymity, region, ("concur-namespace", self.namespace.clone())] {
            if let Some(value) = value {
                metadata.insert(name, value);
            }
        }
    }

    /// Whether a request may carry a token. After a login, one may arrive at any moment.
    pub(crate) fn has_credentials(&self) -> bool {
        self.auth.generation() > 0
    }
}

impl Interceptor for RequestHeaders {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        self.add_to(request.metadata_mut());
        Ok(request)
    }
}
