//! The two halves of keeping urgent messages ahead of data: the kernel holds little unsent data, and large envelopes travel in fragments.

use bytes::Bytes;
use concur_tls::Stream;
use std::io;

/// The maximum size of a stream message: the largest batch plus its overhead.
pub(super) const MESSAGE_BYTES_MAX: usize = 128 << 20;
/// Far more than the largest envelope needs. It bounds the memory for empty fragments.
const FRAGMENTS_MAX: usize = 1 << 16;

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
    /// The fragments of each, and their total size.
    partial_envelopes: [(Vec<Bytes>, usize); 2],
}

impl Reassembler {
    /// Adds a fragment, and returns its envelope if that is complete.
    pub(super) fn add(&mut self, is_snapshot: bool, is_last: bool, fragment: Bytes) -> io::Result<Option<Bytes>> {
        let (fragments, total_bytes) = &mut self.partial_envelopes[usize::from(is_snapshot)];
        if *total_bytes + fragment.len() > MESSAGE_BYTES_MAX || fragments.len() == FRAGMENTS_MAX {
            let reason = format!("the peer sent an envelope above {MESSAGE_BYTES_MAX} bytes or {FRAGMENTS_MAX} fragments");
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }

        *total_bytes = if is_last { 0 } else { *total_bytes + fragment.len() };
        fragments.push(fragment);
        // A replica retains slices of envelopes, which would pin any spare capacity.
        Ok(is_last.then(|| std::mem::take(fragments).concat().into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_and_snapshots_are_reassembled_separately() {
        let mut reassembler = Reassembler::default();
        let fragments = [(false, false, "da"), (true, false, "snap"), (false, true, "ta"), (true, true, "shot"), (false, true, "next")];
        let envelopes = fragments.map(|(is_snapshot, is_last, text)| reassembler.add(is_snapshot, is_last, text.into()).unwrap());
        assert_eq!(envelopes, [None, None, Some("data".into()), Some("snapshot".into()), Some("next".into())]);
    }

    #[test]
    fn endless_envelope_is_rejected() {
        let mut reassembler = Reassembler::default();
        assert!(reassembler.add(false, false, "x".into()).is_ok());
        assert!(reassembler.add(false, false, vec![0; MESSAGE_BYTES_MAX].into()).is_err());
        assert!((0..=FRAGMENTS_MAX).any(|_| reassembler.add(true, false, Bytes::new()).is_err()));
    }
}
