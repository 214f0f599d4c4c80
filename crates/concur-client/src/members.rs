//! The client's connections to its endpoints, and the choice of the current member.

use crate::ClientError;
use concur_proto::concur::v1::concur_client::ConcurClient;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

/// A gRPC client of one member.
pub(crate) type MemberClient = ConcurClient<InterceptedService<Channel, TokenInterceptor>>;

/// Adds the auth token, if there is one, to each request.
#[derive(Debug, Clone)]
pub(crate) struct TokenInterceptor(Option<MetadataValue<Ascii>>);

impl Interceptor for TokenInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

/// A member's index in the endpoint list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MemberIndex(usize);

/// The channels to the members. Each connects lazily, and reconnects after a failure.
#[derive(Debug)]
pub(crate) struct MemberChannels {
    channels: Vec<(String, Channel)>,
    current: AtomicUsize,
    interceptor: TokenInterceptor,
}

/// The interval and timeout of HTTP/2 keep-alive pings.
const PING_INTERVAL: Duration = Duration::from_secs(5);
const PING_TIMEOUT: Duration = Duration::from_secs(3);

impl MemberChannels {
    pub(crate) fn new(
        endpoints: &[String],
        token: &str,
        connect_timeout: Duration,
        dialer: &concur_tls::Dialer,
    ) -> Result<Self, ClientError> {
        if endpoints.is_empty() {
            return Err(ClientError::Options("`endpoints` is empty: specify at least one member".into()));
        }
        let channel = |endpoint: &String| {
            let address = concur_tls::address(endpoint);
            let invalid_endpoint =
                |error: &dyn std::fmt::Display| ClientError::Options(format!("`{endpoint}` is not an endpoint: {error}"));
            if concur_tls::host_port(&address).contains("://") {
                return Err(invalid_endpoint(&"expected host:port, http://host:port or https://host:port"));
            }
            let builder = Endpoint::from_shared(concur_tls::url(&address)).map_err(|error| invalid_endpoint(&error))?;
            let builder =
                builder.connect_timeout(connect_timeout).http2_keep_alive_interval(PING_INTERVAL).keep_alive_timeout(PING_TIMEOUT);
            Ok((address, builder.connect_with_connector_lazy(dialer.connector())))
        };
        let channels = endpoints.iter().map(channel).collect::<Result<_, _>>()?;
        let token = Some(token).filter(|token| !token.is_empty()).map(str::parse).transpose();
        let interceptor = TokenInterceptor(token.map_err(|_| ClientError::Options("`token` contains invalid characters".into()))?);
        Ok(Self { channels, current: AtomicUsize::new(0), interceptor })
    }

    pub(crate) fn len(&self) -> usize {
        self.channels.len()
    }

    /// The current member.
    pub(crate) fn current(&self, bytes_max: usize) -> (MemberIndex, MemberClient) {
        let index = self.current.load(Ordering::Relaxed) % self.channels.len();
        (MemberIndex(index), self.client(&self.channels[index].1, bytes_max))
    }

    fn client(&self, channel: &Channel, bytes_max: usize) -> MemberClient {
        ConcurClient::with_interceptor(channel.clone(), self.interceptor.clone()).max_decoding_message_size(bytes_max)
    }

    /// A member's address.
    pub(crate) fn address(&self, member_index: MemberIndex) -> &str {
        &self.channels[member_index.0].0
    }

    /// The address and client of every member.
    pub(crate) fn all_clients(&self, bytes_max: usize) -> impl Iterator<Item = (&str, MemberClient)> {
        self.channels.iter().map(move |(address, channel)| (address.as_str(), self.client(channel, bytes_max)))
    }

    /// Switches to the next member, unless a concurrent request has already switched away from this one.
    pub(crate) fn fail_over(&self, member_index: MemberIndex) {
        let next_index = (member_index.0 + 1) % self.channels.len();
        let _ = self.current.compare_exchange(member_index.0, next_index, Ordering::Relaxed, Ordering::Relaxed);
    }
}
