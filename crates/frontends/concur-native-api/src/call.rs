//! The context and the result of a command or a read, which are the same for a unary call and a pipelined one.

use concur_kv_service::auth::Credentials;
use concur_proto::concur::v1 as pb;
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions};

/// The metadata of a call. The credentials are unverified: each call checks them.
pub(crate) struct CallContext {
    pub(crate) metadata: MetadataMap,
    pub(crate) credentials: Credentials,
    pub(crate) is_pipelined: bool,
}

impl CallContext {
    pub(crate) fn new(metadata: MetadataMap, extensions: &Extensions) -> Self {
        Self { credentials: concur_kv_grpc::credentials_from(&metadata, extensions), metadata, is_pipelined: false }
    }
}

/// The result of a read.
pub(crate) struct ReadResult {
    pub(crate) result: pb::CallResult,
    /// Replaces the payload if that is too large for memory.
    pub(crate) large_range: Option<Box<concur_kv::LazyRange>>,
}

impl ReadResult {
    pub(crate) fn size_bytes(&self) -> usize {
        self.large_range.as_deref().map_or(self.result.payload.len(), concur_kv_grpc::range_bytes)
    }
}

/// Whether a call that this frontend ends with this code had no effect.
pub(crate) fn is_rejection(code: Code) -> bool {
    !matches!(code, Code::Ok | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown | Code::Internal)
}
