//! Tests when a group's handle enqueues a request.

use crate::test_server::TIMEOUT;
use concur_base::Footprint;
use concur_kv::Kv;
use concur_node::handle::{Handle, Level};
use std::pin::pin;
use std::task::{Context, Waker};

#[tokio::test]
async fn read_with_enqueues_on_its_first_poll() {
    let (handle, requests) = Handle::<Kv>::new(16);
    let read = pin!(handle.read_with(Level::Strong, Footprint::Everything, TIMEOUT, |_| ()));
    assert!(requests.is_empty());
    assert!(read.poll(&mut Context::from_waker(Waker::noop())).is_pending());
    assert_eq!(requests.len(), 1);
}
