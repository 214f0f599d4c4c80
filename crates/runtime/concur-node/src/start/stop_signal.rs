//! `StopSignal` carries one request to stop through the phases of a start, each of which has its own runtime.

use crate::error::{NodeError, io};
use std::pin::Pin;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;

type StopFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A future that several runtimes await in turn. It moves to its own thread only if a start has to wait.
pub struct StopSignal {
    /// The future, until it moves.
    unpolled: Option<(StopFuture, watch::Sender<bool>)>,
    is_set: watch::Receiver<bool>,
}

impl StopSignal {
    /// Wraps a future that completes when the node must stop.
    pub fn new(stop: StopFuture) -> Self {
        let (sender, is_set) = watch::channel(false);
        Self { unpolled: Some((stop, sender)), is_set }
    }

    /// Whether the stop has been requested.
    pub fn is_set(&self) -> bool {
        *self.is_set.borrow()
    }

    /// Completes once the stop is requested. Without an earlier [`block_on`](Self::block_on), dropping the result counts as that request.
    pub fn wait(&mut self) -> StopFuture {
        let (unpolled, mut receiver) = (self.unpolled.take(), self.is_set.clone());
        Box::pin(async move {
            match unpolled {
                Some((stop, sender)) => forward(stop, &sender).await,
                None => drop(receiver.wait_for(|is_set| *is_set).await),
            }
        })
    }

    /// Runs a future on this thread. Returns `None` if the stop is requested first.
    ///
    /// # Errors
    ///
    /// Fails if a thread or a runtime cannot start.
    pub fn block_on<T>(&mut self, future: impl Future<Output = T>) -> Result<Option<T>, NodeError> {
        if let Some((stop, sender)) = self.unpolled.take() {
            let runtime = new_runtime()?;
            let run = move || {
                runtime.block_on(forward(stop, &sender));
                // The future may have spawned tasks, such as the handler of a second signal.
                runtime.block_on(sender.closed());
            };
            std::thread::Builder::new().name("stop-signal".into()).spawn(run).map_err(io("cannot start a thread"))?;
        }

        let runtime = new_runtime()?;
        let output = runtime.block_on(async {
            tokio::select! {
                output = future => Some(output),
                () = self.wait() => None,
            }
        });
        // A read of the TLS files may still be blocked.
        runtime.shutdown_background();
        Ok(output)
    }
}

async fn forward(stop: StopFuture, sender: &watch::Sender<bool>) {
    tokio::select! {
        () = stop => sender.send_modify(|is_set| *is_set = true),
        () = sender.closed() => {}
    }
}

pub(super) fn new_runtime() -> Result<Runtime, NodeError> {
    Builder::new_current_thread().enable_all().build().map_err(io("cannot start a runtime"))
}
