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
    /// The fragments of each, and their size in memory. They are joined at the end, so that no buffer is copied as it grows.
    partial_envelopes: [(Vec<Bytes>, usize); 2],
}

impl Reassembler {
    /// Adds a fragment, and returns its envelope if that is complete.
    pub(super) fn add(&mut self, is_snapshot: bool, is_last: bool, fragment: Bytes) -> io::Result<Option<Bytes>> {
        let (fragments, held_bytes) = &mut self.partial_envelopes[usize::from(is_snapshot)];
        *held_bytes += fragment.len().max(size_of::<Bytes>());
        if *held_bytes > MESSAGE_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, format!("the peer sent an envelope above {MESSAGE_BYTES_MAX} bytes")));
        }
        fragments.push(fragment);
        Ok(is_last.then(|| std::mem::take(&mut self.partial_envelopes[usize::from(is_snapshot)]).0.concat().into()))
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
        assert!(reassembler.add(false, false, vec![0].into()).is_ok());
        assert!(reassembler.add(false, false, vec![0; MESSAGE_BYTES_MAX].into()).is_err());
    }
}
