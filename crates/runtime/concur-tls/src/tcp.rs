//! TCP connections to a host with several addresses, some of which may drop packets (Happy Eyeballs, RFC 8305).

use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// How long an attempt runs before the next one starts beside it.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Connects to the first address of `host` that responds.
///
/// # Errors
///
/// Fails if the name cannot be resolved, or the attempts at all its addresses fail.
pub async fn connect_tcp(host: &str, port: u16) -> io::Result<TcpStream> {
    race_attempts(crate::resolver::resolve(host, port).await?, TcpStream::connect).await
}

async fn race_attempts<T: Send + 'static, F>(addresses: Vec<SocketAddr>, connect: impl Fn(SocketAddr) -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>> + Send + 'static,
{
    let (mut untried, mut attempts) = (interleave_families(addresses).into_iter(), JoinSet::new());
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    loop {
        attempts.extend(untried.next().map(&connect));
        tokio::select! {
            attempt = attempts.join_next() => match attempt.transpose()? {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(error)) => last_error = error,
                None => return Err(last_error),
            },
            () = tokio::time::sleep(ATTEMPT_DELAY), if untried.len() > 0 => {}
        }
    }
}

/// Alternates between IPv4 and IPv6, and otherwise keeps the resolver's order.
fn interleave_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let (mut counts, mut ranked) = ([0, 0], Vec::new());
    for address in addresses {
        let count = &mut counts[usize::from(address.is_ipv6())];
        *count += 1;
        ranked.push((*count, address));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, address)| address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Port 1 drops packets, port 2 refuses, and port 3 responds slowly.
    async fn winner(addresses: &[&str]) -> io::Result<String> {
        let connect = |address: SocketAddr| async move {
            match address.port() {
                1 => std::future::pending().await,
                2 => return Err(io::ErrorKind::ConnectionRefused.into()),
                3 => tokio::time::sleep(2 * ATTEMPT_DELAY).await,
                _ => {}
            }
            Ok(address.to_string())
        };
        race_attempts(addresses.iter().map(|address| address.parse().unwrap()).collect(), connect).await
    }

    #[tokio::test]
    async fn dead_addresses_do_not_hide_a_live_one() {
        assert_eq!(winner(&["[::1]:1", "127.0.0.1:4"]).await.unwrap(), "127.0.0.1:4");
        assert_eq!(winner(&["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:4"]).await.unwrap(), "127.0.0.1:4");
    }

    #[tokio::test]
    async fn slow_attempt_outlives_later_ones() {
        assert_eq!(winner(&["[::1]:3", "127.0.0.1:2", "127.0.0.1:1"]).await.unwrap(), "[::1]:3");
    }

    #[tokio::test]
    async fn connecting_fails_once_every_attempt_has_failed() {
        assert_eq!(winner(&["[::1]:2", "127.0.0.1:2"]).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        assert!(winner(&[]).await.is_err());
    }

    #[test]
    fn address_families_alternate() {
        let [a, b, c] = ["[::1]:1", "[::1]:2", "127.0.0.1:3"].map(|address| address.parse().unwrap());
        assert_eq!(interleave_families(vec![a, b, c]), [a, c, b]);
    }
}
