use crate::rollout::lock::{ACQUIRED_LINE, format_heartbeat, hold_until_silent, is_confirmed};
use crate::rollout::ssh::Ssh;
use std::time::{Duration, Instant, SystemTime};

#[test]
fn lock_ends_once_its_heartbeats_fall_silent() {
    let directory = tempfile::tempdir().unwrap();
    let (heartbeats, _silent_sender) = std::io::pipe().unwrap();
    let mut output = Vec::new();

    hold_until_silent(&directory.path().join("lock"), heartbeats, &mut output, Duration::from_millis(1)).unwrap();
    assert!(output.ends_with(format!("\n{ACQUIRED_LINE}\n").as_bytes()));
}

#[tokio::test]
async fn session_that_has_ended_no_longer_holds_its_lock() {
    let deadline = Instant::now() + Duration::from_secs(60);
    let open = async |script: &str| Ssh::new(&format!("sh -c '{script}'"), "root").unwrap().hold_lock("db1", &[], deadline).await;

    let mut session = open(&format!("echo Welcome; echo {ACQUIRED_LINE}; cat")).await.unwrap();
    session.check(SystemTime::now()).unwrap();

    let error = open("echo error: another rollout is running >&2; exit 1").await.unwrap_err();
    assert_eq!(error.to_string(), "cannot lock root@db1: another rollout is running");

    let mut result = open(&format!("echo {ACQUIRED_LINE}")).await;
    while let Ok(session) = &mut result {
        assert!(Instant::now() < deadline);
        if let Err(error) = session.check(SystemTime::now()) {
            result = Err(error);
        }
    }

    // The program may end before its line is read.
    let message = result.unwrap_err().to_string();
    assert!(message.ends_with("has ended") || message.starts_with("cannot lock root@db1"), "{message}");
}

#[test]
fn echoed_heartbeat_confirms_the_lock_for_half_a_minute() {
    let at = |seconds: u64| SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000 + seconds);
    let directory = tempfile::tempdir().unwrap();
    let heartbeats = format_heartbeat(at(95)) + &format_heartbeat(at(100)) + "100";

    // A login script's output is no heartbeat.
    let mut output = format_heartbeat(at(200)).into_bytes();
    hold_until_silent(&directory.path().join("lock"), std::io::Cursor::new(heartbeats), &mut output, Duration::from_secs(60)).unwrap();
    let output = String::from_utf8(output).unwrap();

    for (now, expected) in [(30, true), (31, false), (130, true), (131, false), (200, false)] {
        assert_eq!(is_confirmed(&output, at(0), at(now)), expected, "after {now} s");
    }
}

#[tokio::test]
async fn session_that_runs_without_echoes_no_longer_holds_its_lock() {
    let ssh = Ssh::new(&format!("sh -c 'echo {ACQUIRED_LINE}; exec sleep 600'"), "root").unwrap();
    let mut session = ssh.hold_lock("db1", &[], Instant::now() + Duration::from_secs(60)).await.unwrap();

    let error = session.check(SystemTime::now() + Duration::from_secs(31)).unwrap_err();
    assert_eq!(error.to_string(), "the ssh session that kept other rollouts off db1 no longer answers");
}
