//! [`Connector`] builds the HTTP clients of `object_store`, and the errors that they add to its own.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::StatusCode;
use object_store::ClientOptions;
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService, ReqwestConnector};
use std::fmt;

#[derive(Debug)]
pub(crate) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let connect = |options: &ClientOptions| ReqwestConnector::default().connect(options);

        // `reqwest` builds no client on a machine without CAs. A plain endpoint needs none, and a failed handshake names the remedy.
        let client = connect(options).or_else(|_| connect(&options.clone().with_no_system_certificates(true)))?;
        Ok(HttpClient::new(Transport(client)))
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
struct Transport(HttpClient);

impl HttpService for Transport {
    // The trait is declared with `async_trait`, which expands to this signature.
    fn call<'service, 'future>(&'service self, request: HttpRequest) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'service: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            let response = self.0.execute(request).await?;
            let status = response.status();
            if !is_transient(status) {
                return Ok(response);
            }

            let body = response.into_body().bytes().await.unwrap_or_default();
            Err(HttpError::new(HttpErrorKind::Unknown, TransientResponse { status, body }))
        })
    }
}

fn is_transient(status: StatusCode) -> bool {
    match status {
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => true,
        StatusCode::NOT_IMPLEMENTED | StatusCode::HTTP_VERSION_NOT_SUPPORTED | StatusCode::INSUFFICIENT_STORAGE => false,
        _ => status.is_server_error(),
    }
}
