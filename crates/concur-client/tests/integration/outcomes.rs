//! The client never reports an applied write as not applied, and never applies it twice.

use crate::started::wait_until_started;
use concur::System;
use concur_client::{ClientError, Options, Store};
use concur_testkit::TIMEOUT;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Relays one HTTP/2 connection. If `next_code` is not 0, the next response loses its message and gets that gRPC status.
async fn relay(client: TcpStream, member: SocketAddr, next_code: Arc<AtomicU8>) -> std::io::Result<()> {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const END_STREAM: u8 = 1;
    let member = TcpStream::connect(member).await?;
    client.set_nodelay(true).and(member.set_nodelay(true))?;
    let ((mut from_client, mut to_client), (mut from_member, mut to_member)) = (client.into_split(), member.into_split());
    tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_member).await });
    loop {
        let mut head = [0; 9];
        from_member.read_exact(&mut head).await?;
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        from_member.read_exact(&mut payload).await?;
        match (next_code.load(Ordering::SeqCst), head[3], head[4] & END_STREAM) {
            (1.., DATA, _) => continue,
            (1.., HEADERS, END_STREAM) => {
                let code = next_code.swap(0, Ordering::SeqCst).to_string();
                // The client reads the first status. The member's fields stay, because they update the compression table.
                payload = [&b"\0\x0bgrpc-status"[..], &[code.len() as u8], code.as_bytes(), &payload].concat();
            }
            _ => {}
        }
        to_client.write_all(&[&(payload.len() as u32).to_be_bytes()[1..], &head[3..], &payload].concat()).await?;
    }
}

#[tokio::test]
async fn lost_response_has_an_unknown_outcome_with_any_code() {
    let cluster = System { quorum_size: 1, ..System::default() }.concur().await.unwrap();
    wait_until_started(&cluster).await;
    let (listener, next_code) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::new(AtomicU8::new(0)));
    let defaults = Options::new([listener.local_addr().unwrap().to_string()]);
    let options =
        Options { timeout: TIMEOUT, attempt_time_max: TIMEOUT, retries_max: 0, answer_bytes_max: 1000, prefer_nearest: false, ..defaults };
    let store = Store::open(options).unwrap();
    let (member, relayed_code) = (cluster.members()[0].client_addresses()[0], next_code.clone());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, member, relayed_code.clone()));
        }
    });
    for code in 1..=16 {
        store.put("large", vec![0; 2000]).await.unwrap();
        next_code.store(code, Ordering::SeqCst);
        let result = store.put("k", "").await;
        assert!(matches!(result, Err(ClientError::Unknown(_))), "code {code}: {result:?}");
        assert_eq!(store.get("k").await.unwrap().unwrap().version, i64::from(code));
    }
    let oversized_reply = store.put("large", "").with_previous().await;
    assert!(matches!(oversized_reply, Err(ClientError::Unknown(_))), "{oversized_reply:?}");
    let oversized_request = store.put("k", vec![0; 1_700_000]).await;
    assert!(matches!(oversized_request, Err(ClientError::Refused(_))), "{oversized_request:?}");
    cluster.stop().await.unwrap();
}
