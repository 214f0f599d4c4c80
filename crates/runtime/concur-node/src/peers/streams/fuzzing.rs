//! An entry point for `tools/parser-fuzz`.

use super::framing::{Reader, Tag};
use bytes::Bytes;
use tokio::io::AsyncRead;

/// Returns the body of each frame up to the first error, and whether it is an envelope.
pub async fn read_frames(connection: impl AsyncRead + Unpin) -> Vec<(Bytes, bool)> {
    let mut frames = Vec::new();
    let Ok(mut reader) = Reader::open(connection).await else { return frames };
    while let Ok((tag, body)) = reader.next().await {
        frames.push((body, tag == Tag::ENVELOPE));
    }
    frames
}
