//! `ConnectionInterceptor` lets another protocol share a port with HTTP, with the same TLS settings and connection limit.

use concur_tls::Stream;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

type InterceptFuture = Pin<Box<dyn Future<Output = Option<Stream>> + Send>>;

/// A hook that runs before HTTP. It either serves a connection to completion or returns it unread. The default returns every connection.
#[derive(Clone, Default)]
pub struct ConnectionInterceptor(Option<Arc<dyn Fn(Stream) -> InterceptFuture + Send + Sync>>);

impl ConnectionInterceptor {
    /// Creates an interceptor. `serve` returns `None` after it has served a connection.
    pub fn new(serve: impl Fn(Stream) -> InterceptFuture + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(serve)))
    }

    /// Returns the connection if HTTP should serve it.
    pub(super) async fn intercept(&self, stream: Stream) -> Option<Stream> {
        match &self.0 {
            Some(serve) => serve(stream).await,
            None => Some(stream),
        }
    }
}

impl fmt::Debug for ConnectionInterceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectionInterceptor").finish_non_exhaustive()
    }
}
