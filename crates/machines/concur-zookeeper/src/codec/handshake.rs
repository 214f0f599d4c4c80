//! The first frame in each direction, which opens or resumes a session.

use super::jute::{DecodeError, Reader, Writer};
use bytes::Bytes;

const PROTOCOL_VERSION: i32 = 0;

/// A client's first frame.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConnectRequest {
    /// The highest zxid that the client has seen.
    pub last_zxid_seen: i64,
    /// The session timeout that the client wants.
    pub timeout_ms: i32,
    /// The session to resume, or 0 for a new one.
    pub session: u64,
    /// That session's password.
    pub password: Bytes,
    /// Whether the client accepts a read-only server. Old clients omit the byte.
    pub read_only: Option<bool>,
}

/// A server's first frame. Session 0 and timeout 0 mean that the session has expired.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConnectResponse {
    /// The negotiated session timeout.
    pub timeout_ms: i32,
    /// The session.
    pub session: u64,
    /// The password with which the session can be resumed.
    pub password: Bytes,
    /// Whether the server is read-only. It is present if the request had the byte.
    pub read_only: Option<bool>,
}

impl ConnectRequest {
    /// Encodes the frame.
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(29 + self.password.len());
        writer.int(PROTOCOL_VERSION).long(self.last_zxid_seen).int(self.timeout_ms);
        finish(writer, self.session, &self.password, self.read_only)
    }

    /// Decodes a frame.
    ///
    /// # Errors
    /// If the frame is malformed.
    pub fn decode(frame: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(frame);
        reader.int()?;
        Ok(Self {
            last_zxid_seen: reader.long()?,
            timeout_ms: reader.int()?,
            session: reader.unsigned_long()?,
            password: reader.buffer()?.unwrap_or_default(),
            read_only: reader.bool().ok(),
        })
    }
}

impl ConnectResponse {
    /// Encodes the frame.
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(21 + self.password.len());
        writer.int(PROTOCOL_VERSION).int(self.timeout_ms);
        finish(writer, self.session, &self.password, self.read_only)
    }

    /// Decodes a frame.
    ///
    /// # Errors
    /// If the frame is malformed.
    pub fn decode(frame: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(frame);
        reader.int()?;
        Ok(Self {
            timeout_ms: reader.int()?,
            session: reader.unsigned_long()?,
            password: reader.buffer()?.unwrap_or_default(),
            read_only: reader.bool().ok(),
        })
    }
}

fn finish(mut writer: Writer, session: u64, password: &[u8], read_only: Option<bool>) -> Bytes {
    writer.unsigned_long(session).buffer(Some(password));
    if let Some(read_only) = read_only {
        writer.bool(read_only);
    }
    writer.finish()
}
