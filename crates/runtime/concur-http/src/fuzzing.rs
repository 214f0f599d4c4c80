//! An entry point for `tools/parser-fuzz`.

use tokio::io::{AsyncRead, AsyncReadExt};

/// Returns a connection's bytes as the HTTP library receives them after the repair.
pub async fn repair_authorities(connection: impl AsyncRead + Unpin) -> std::io::Result<Vec<u8>> {
    let (mut connection, mut repaired) = (super::authority_repair::AuthorityRepairStream::new(connection), Vec::new());
    connection.is_http2().await?;
    connection.read_to_end(&mut repaired).await?;
    Ok(repaired)
}
