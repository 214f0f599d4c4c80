//! `MessageReader` splits the body of an in-process gRPC response into messages.

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use tonic::body::Body;
use tonic::{Code, Status};

/// A flag for compression, and the message's length.
const PREFIX_BYTES: usize = 5;

pub(crate) struct MessageReader {
    body: Body,
    buffer: Bytes,
}

impl MessageReader {
    pub(crate) fn new(body: Body) -> Self {
        Self { body, buffer: Bytes::new() }
    }

    /// Returns the next message, `None` at the end, or the error status that ended the call.
    pub(crate) async fn next_message(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(length) = self.next_length().await? else { return Ok(None) };
        self.read_bytes(length).await
    }

    /// Returns the message of a unary call. `admit` may refuse its length before it is read.
    pub(crate) async fn read_only_message(&mut self, admit: impl FnOnce(usize) -> Result<(), Status>) -> Result<Bytes, Status> {
        let missing_status = || Status::internal("the call ended without a response");
        let length = self.next_length().await?.ok_or_else(missing_status)?;
        admit(length)?;
        let message = self.read_bytes(length).await?.ok_or_else(missing_status)?;

        // The status follows the message, in the trailers.
        self.next_message().await?;
        Ok(message)
    }

    async fn next_length(&mut self) -> Result<Option<usize>, Status> {
        match self.read_bytes(PREFIX_BYTES).await?.as_deref() {
            None => Ok(None),
            Some(&[0, a, b, c, d]) => Ok(Some(u32::from_be_bytes([a, b, c, d]) as usize)),
            Some(_) => Err(Status::internal("the call's response is unexpectedly compressed")),
        }
    }

    async fn read_bytes(&mut self, length: usize) -> Result<Option<Bytes>, Status> {
        let mut joined = BytesMut::new();
        while joined.len() + self.buffer.len() < length {
            joined.extend_from_slice(&std::mem::take(&mut self.buffer));
            let Some(data) = self.next_data().await? else { return Ok(None) };
            self.buffer = data;
        }

        // A service's frames usually end with a message, so they are not copied.
        let last_part = self.buffer.split_to(length - joined.len());
        if joined.is_empty() {
            return Ok(Some(last_part));
        }
        joined.extend_from_slice(&last_part);
        Ok(Some(joined.freeze()))
    }

    async fn next_data(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(frame) = self.body.frame().await.transpose()? else { return Ok(None) };
        match frame.into_data() {
            Ok(data) => Ok(Some(data)),
            Err(frame) => {
                let trailers = frame.into_trailers().unwrap_or_default();
                Status::from_header_map(&trailers).filter(|status| status.code() != Code::Ok).map_or(Ok(None), Err)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway::frame_message;
    use http_body_util::StreamBody;
    use hyper::body::Frame;

    fn reader(bytes: &[u8], frame_bytes: usize) -> MessageReader {
        let frames = Vec::from_iter(bytes.chunks(frame_bytes).map(|chunk| Ok::<_, Status>(Frame::data(Bytes::copy_from_slice(chunk)))));
        MessageReader::new(Body::new(StreamBody::new(futures_util::stream::iter(frames))))
    }

    #[tokio::test]
    async fn fragmented_frames_are_reassembled() {
        let bytes = [frame_message(b"one"), frame_message(b""), frame_message(b"three")].concat();
        for frame_bytes in 1..=bytes.len() {
            let mut reader = reader(&bytes, frame_bytes);
            let mut messages = Vec::new();
            while let Some(message) = reader.next_message().await.unwrap() {
                messages.push(message);
            }
            assert_eq!(messages, [&b"one"[..], b"", b"three"]);
        }
        assert!(reader(&[1, 0, 0, 0, 0], 5).next_message().await.is_err());
    }
}
