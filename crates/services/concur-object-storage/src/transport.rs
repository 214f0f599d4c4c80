//! [`Connector`] builds the HTTP clients of `object_store`, and the errors that they add to its own.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Method, StatusCode};
use object_store::ClientOptions;
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService, ReqwestConnector};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// S3 sets this header if a deletion has only hidden its object. `object_store` does not pass it on.
const DELETE_MARKER_HEADER: &str = "x-amz-delete-marker";

#[derive(Debug, Clone, Default)]
pub(crate) struct Connector {
    /// Whether a deletion by any client of this connector has left the object's versions in the bucket.
    has_added_delete_marker: Arc<AtomicBool>,
}

impl Connector {
    pub(crate) fn has_added_delete_marker(&self) -> bool {
        self.has_added_delete_marker.load(Ordering::Relaxed)
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let connect = |options: &ClientOptions| ReqwestConnector::default().connect(options);

        // `reqwest` builds no client on a machine without CAs. A plain endpoint needs none, and a failed handshake names the remedy.
        let client = connect(options).or_else(|_| connect(&options.clone().with_no_system_certificates(true)))?;
        Ok(HttpClient::new(Transport { client, connector: self.clone() }))
    }
}

/// A response whose status asks for a retry. `object_store` would report that status only as text.
#[derive(Debug)]
pub(crate) struct TransientResponse {
    pub(crate) status: StatusCode,
    body: Bytes,
}

impl fmt::Display for TransientResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.status, String::from_utf8_lossy(&self.body))
    }
}

impl std::error::Error for TransientResponse {}

#[derive(Debug)]
struct Transport {
    client: HttpClient,
    connector: Connector,
}

impl HttpService for Transport {
    // The trait is declared with `async_trait`, which expands to this signature.
    fn call<'service, 'future>(&'service self, request: HttpRequest) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'service: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            let is_deletion = request.method() == Method::DELETE;
            let response = self.client.execute(request).await?;
            if is_deletion && response.headers().get(DELETE_MARKER_HEADER).is_some_and(|value| value == "true") {
                self.connector.has_added_delete_marker.store(true, Ordering::Relaxed);
            }

            let status = response.status();
            if !is_transient(status) {
                return Ok(response);
            }

            let body = response.into_body().bytes().await.unwrap_or_default();
            Err(HttpError::new(HttpErrorKind::Unknown, TransientResponse { status, body }))
        })
    }
}

pub(crate) fn is_transient(status: StatusCode) -> bool {
    match status {
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => true,
        StatusCode::NOT_IMPLEMENTED | StatusCode::HTTP_VERSION_NOT_SUPPORTED | StatusCode::INSUFFICIENT_STORAGE => false,
        _ => status.is_server_error(),
    }
}
