//! A large response as a stream of chunks, produced on a blocking thread at the pace of the client.
//!
//! The producer writes bytes. When a chunk is full, it waits until the connection has capacity. It gives up on a client that reads no chunk
//! for a long time, so that a client cannot hold the response's source open indefinitely.

use bytes::Bytes;
use std::io::{Error, ErrorKind, Write};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// The size of a chunk, which is a multiple of the page size.
pub const CHUNK_BYTES: usize = 256 << 10;
/// The maximum number of chunks queued for the connection.
const QUEUED_CHUNKS_MAX: usize = 2;
/// How long the producer waits for the client to read a chunk.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a response ended early.
#[derive(Debug)]
pub enum ProducerError {
    /// The client stopped reading.
    Disconnected,
    /// The producer failed, with a message for the client.
    Internal(String),
}

impl From<Error> for ProducerError {
    fn from(error: Error) -> Self {
        if error.kind() == ErrorKind::BrokenPipe { Self::Disconnected } else { Self::Internal(error.to_string()) }
    }
}

/// The writer that the producer fills.
pub struct ChunkWriter<T> {
    chunks: mpsc::Sender<Result<T, Status>>,
    make_chunk: Box<dyn FnMut(Bytes) -> T + Send>,
    buffer: Vec<u8>,
    runtime: Handle,
}

/// Streams a response: `produce` writes the bytes, and `make_chunk` turns them into messages. Releases the permit at the end.
pub fn stream<T: Send + 'static>(
    permit: OwnedSemaphorePermit,
    make_chunk: impl FnMut(Bytes) -> T + Send + 'static,
    produce: impl FnOnce(&mut ChunkWriter<T>) -> Result<(), ProducerError> + Send + 'static,
) -> ReceiverStream<Result<T, Status>> {
    let (chunks, receiver) = mpsc::channel(QUEUED_CHUNKS_MAX);
    let mut writer = ChunkWriter { chunks, make_chunk: Box::new(make_chunk), buffer: Vec::new(), runtime: Handle::current() };
    tokio::task::spawn_blocking(move || {
        let result = produce(&mut writer).and_then(|()| writer.flush().map_err(ProducerError::from));
        if let Err(ProducerError::Internal(message)) = result {
            tracing::warn!("a snapshot could not be sent: {message}");
            let _ = writer.send(Err(Status::internal(message)));
        }
        drop(permit);
    });
    ReceiverStream::new(receiver)
}

impl<T> ChunkWriter<T> {
    fn send(&self, chunk: Result<T, Status>) -> Result<(), Error> {
        let send_result = self.runtime.block_on(self.chunks.send_timeout(chunk, SEND_TIMEOUT));
        send_result.map_err(|_| Error::from(ErrorKind::BrokenPipe))
    }
}

impl<T> Write for ChunkWriter<T> {
    fn write(&mut self, bytes: &[u8]) -> Result<usize, Error> {
        let byte_count = bytes.len().min(CHUNK_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..byte_count]);
        if self.buffer.len() == CHUNK_BYTES {
            self.flush()?;
        }
        Ok(byte_count)
    }

    /// Sends the buffered bytes.
    fn flush(&mut self) -> Result<(), Error> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let bytes = std::mem::replace(&mut self.buffer, Vec::with_capacity(CHUNK_BYTES));
        let chunk = (self.make_chunk)(bytes.into());
        self.send(Ok(chunk))
    }
}
