//! `StopSignal` carries one request to stop through the phases of a start, each of which has its own runtime.

use crate::error::{NodeError, io};
use std::pin::Pin;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;

/// Awaits a future on its own thread.
#[derive(Debug)]
pub struct StopSignal(watch::Receiver<bool>);

impl StopSignal {
    /// Starts the thread. It ends with this value and the futures from [`wait`](Self::wait).
    ///
    /// # Errors
    ///
    /// Fails if the thread or its runtime cannot start.
    pub fn spawn(stop: Pin<Box<dyn Future<Output = ()> + Send>>) -> Result<Self, NodeError> {
        let (runtime, (sender, receiver)) = (new_runtime()?, watch::channel(false));
        let forward = async move {
            tokio::select! {
                () = stop => sender.send_modify(|is_set| *is_set = true),
                () = sender.closed() => {}
            }
            // The future may have spawned tasks, such as the handler of a second signal.
            sender.closed().await;
        };
        std::thread::Builder::new()
            .name("stop-signal".into())
            .spawn(move || runtime.block_on(forward))
            .map_err(io("cannot start a thread"))?;
        Ok(Self(receiver))
    }

    /// Whether the stop has been requested.
    pub fn is_set(&self) -> bool {
        *self.0.borrow()
    }

    /// Completes once the stop is requested.
    pub fn wait(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let mut receiver = self.0.clone();
        Box::pin(async move { drop(receiver.wait_for(|is_set| *is_set).await) })
    }

    /// Runs a future on this thread. Returns `None` if the stop is requested first.
    ///
    /// # Errors
    ///
    /// Fails if the runtime cannot start.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> Result<Option<T>, NodeError> {
        let runtime = new_runtime()?;
        let output = runtime.block_on(async {
            tokio::select! {
                output = future => Some(output),
                () = self.wait() => None,
            }
        });
        // A DNS lookup may still be blocked.
        runtime.shutdown_background();
        Ok(output)
    }
}

pub(super) fn new_runtime() -> Result<Runtime, NodeError> {
    Builder::new_current_thread().enable_all().build().map_err(io("cannot start a runtime"))
}
