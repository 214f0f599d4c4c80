//! An entry point for `tools/parser-fuzz`.

use tokio::io::{AsyncRead, AsyncReadExt};

/// The bytes of a connection as the HTTP layer receives them.
pub async fn repair_authorities(connection: impl AsyncRead + Unpin) -> std::io::Result<Vec<u8>> {
    let (mut connection, mut repaired) = (super::authority::Readable::new(connection), Vec::new());
    connection.is_http2().await?;
    connection.read_to_end(&mut repaired).await?;
    Ok(repaired)
}
