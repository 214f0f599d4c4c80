//! Lets another protocol share a port with HTTP, behind the same TLS and the same limit of connections.

use concur_tls::Stream;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

type Diverting = Pin<Box<dyn Future<Output = Option<Stream>> + Send>>;

/// Sees each connection before HTTP does, and serves it to its end or returns it unread. The default returns every connection.
#[derive(Clone, Default)]
pub(crate) struct Divert(Option<Arc<dyn Fn(Stream) -> Diverting + Send + Sync>>);

impl Divert {
    pub(crate) fn new(serve: impl Fn(Stream) -> Diverting + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(serve)))
    }

    /// Returns the connection if HTTP is to serve it.
    pub(super) async fn offer(&self, stream: Stream) -> Option<Stream> {
        match &self.0 {
            Some(serve) => serve(stream).await,
            None => Some(stream),
        }
    }
}

impl fmt::Debug for Divert {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Divert").finish_non_exhaustive()
    }
}
