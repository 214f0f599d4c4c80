//! Connections for clients of etcd's gRPC API.

use concur_proto::etcdserverpb::kv_client::KvClient;
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};

/// The timeout of one call, so that a test can retry a call to a paused member.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// A channel that connects on first use and reconnects after a failure. Must be called inside a Tokio runtime.
pub fn channel(address: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    endpoint.connect_timeout(CALL_TIMEOUT).timeout(CALL_TIMEOUT).connect_lazy()
}

/// A key-value client on a new [`channel`], which accepts large responses.
pub fn kv_client(address: &str) -> KvClient<Channel> {
    KvClient::new(channel(address)).max_decoding_message_size(256 << 20)
}
