//! `InProcessQueries` takes the place of the peer listeners on an in-process network.

use super::peer_info::lock;
use concur_http::ResponseFuture;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use tonic::body::Body;

/// Finds the responder for a path, if it is a query's.
pub(crate) type QueryHandler = dyn Fn(&str) -> Option<Responder> + Send + Sync;

/// Responds to one query, given its body.
pub(crate) type Responder = Box<dyn FnOnce(Body) -> ResponseFuture>;

/// The query handlers of the running members, by address.
#[derive(Debug, Clone, Default)]
pub(crate) struct InProcessQueries(Arc<Mutex<BTreeMap<String, Weak<QueryHandler>>>>);

impl InProcessQueries {
    /// The member answers until it drops `handler`.
    pub(crate) fn register(&self, address: String, handler: &Arc<QueryHandler>) {
        lock(&self.0).insert(address, Arc::downgrade(handler));
    }

    pub(crate) fn call(&self, address: &str, path: &str, body: Body) -> Option<ResponseFuture> {
        let handler = lock(&self.0).get(address)?.upgrade()?;
        Some(handler(path)?(body))
    }
}
