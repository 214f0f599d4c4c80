//! The two halves of keeping urgent messages ahead of data: the kernel holds little unsent data, and large envelopes travel in fragments.

use bytes::Bytes;
use concur_tls::Stream;
use std::io;

/// The maximum size of a stream message: the largest batch plus its overhead.
pub(super) const MESSAGE_BYTES_MAX: usize = 128 << 20;

/// Limits the unsent data in a socket to one fragment. The rest then waits in the outbox, where urgent messages can overtake it. Data that
/// is sent and not yet acknowledged does not count, so a fast link is not slowed down. Only Linux has the option.
pub(super) fn limit_unsent_bytes(stream: &Stream) {
    let _socket = match stream {
        Stream::Plain(socket) => socket,
        Stream::Tls(stream) => stream.get_ref().0,
    };
    // This fails on a Unix socket, which is never slow.
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(_socket).set_tcp_notsent_lowat(concur_network::FRAGMENT_BYTES as u32);
}

/// The incomplete envelopes of one stream: one of data, and one of a snapshot.
#[derive(Debug, Default)]
pub(super) struct Reassembler {
    partial_envelopes: [Vec<u8>; 2],
}

impl Reassembler {
    /// Adds a fragment, and returns its envelope if that is complete.
    pub(super) fn add(&mut self, is_snapshot: bool, is_last: bool, fragment: &[u8]) -> io::Result<Option<Bytes>> {
        let envelope = &mut self.partial_envelopes[usize::from(is_snapshot)];
        if envelope.len() + fragment.len() > MESSAGE_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, format!("the peer sent an envelope above {MESSAGE_BYTES_MAX} bytes")));
        }
        envelope.extend_from_slice(fragment);
        // A replica retains slices of envelopes, which would pin any spare capacity.
        Ok(is_last.then(|| std::mem::take(envelope).into_boxed_slice().into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_and_snapshots_are_reassembled_separately() {
        let mut reassembler = Reassembler::default();
        let fragments = [(false, false, "da"), (true, false, "snap"), (false, true, "ta"), (true, true, "shot"), (false, true, "next")];
        let envelopes = fragments.map(|(is_snapshot, is_last, text)| reassembler.add(is_snapshot, is_last, text.as_bytes()).unwrap());
        assert_eq!(envelopes, [None, None, Some("data".into()), Some("snapshot".into()), Some("next".into())]);
    }

    #[test]
    fn endless_envelope_is_rejected() {
        let mut reassembler = Reassembler::default();
        assert!(reassembler.add(false, false, &[0]).is_ok());
        assert!(reassembler.add(false, false, &vec![0; MESSAGE_BYTES_MAX]).is_err());
    }
}
