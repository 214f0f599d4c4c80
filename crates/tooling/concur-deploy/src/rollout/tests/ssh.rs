use crate::rollout::remote_site::read_report;
use crate::rollout::ssh::{Output, Ssh};
use crate::test_support::node;
use crate::{Error, ErrorKind};
use std::time::{Duration, Instant};

const AMPLE_TIME: Duration = Duration::from_secs(60);

/// Runs a shell script in the place of ssh.
async fn run_script(script: &str, user: &str, host: &str, wait_time: Duration) -> Result<Output, Error> {
    let ssh = Ssh::new(&format!("sh -c '{script}' fake-ssh"), user)?;
    ssh.run(host, &["concur", "status"], b"input".into(), Instant::now() + wait_time).await
}

#[tokio::test]
async fn target_follows_the_end_of_options_and_other_users_get_sudo() {
    for (user, expected) in [("root", "--|root@db1|concur|status|input"), ("ops", "--|ops@db1|sudo|-n|concur|status|input")] {
        let output = run_script(r#"printf "%s|" "$@"; cat"#, user, "db1", AMPLE_TIME).await.unwrap();
        assert_eq!(output.stdout, expected);
    }
}

#[tokio::test]
async fn names_that_could_be_options_or_shell_text_are_refused() {
    for name in ["", "-v", "a b", "a;b", "$(a)", "a@b", "a\nb"] {
        for (user, host) in [(name, "db1"), ("root", name)] {
            assert_eq!(run_script("true", user, host, AMPLE_TIME).await.unwrap_err().kind(), ErrorKind::InvalidInput, "{name:?}");
        }
    }
    for command in ["", "ssh 'unclosed"] {
        assert_eq!(Ssh::new(command, "root").unwrap_err().kind(), ErrorKind::InvalidInput);
    }
}

#[tokio::test]
async fn time_and_output_are_bounded() {
    let error = run_script("exec sleep 600", "root", "db1", Duration::ZERO).await.unwrap_err();
    assert_eq!(error.to_string(), "`concur status` has not ended in time on db1");

    let error = run_script("head -c 2000000 /dev/zero; exec sleep 600", "root", "db1", AMPLE_TIME).await.unwrap_err();
    assert!(error.to_string().ends_with("more than 1 MiB"), "{error}");
}

#[tokio::test]
async fn each_fault_of_a_machine_has_its_message() {
    for (script, expected) in [
        ("echo no route >&2; exit 255", "cannot reach root@db1: no route"),
        ("exit 127", "Install Concur's package there"),
        ("echo error: unknown flag >&2; exit 64", "unknown flag. If its concur is older"),
        (r#"printf "error: reads standard input\r\n"; exit 64"#, "Add -T"),
        (
            "echo Log in as ubuntu.; echo Known host added >&2; exit 142",
            "code 142: Log in as ubuntu.\n  Known host added. To log in as another",
        ),
        ("echo This account is not available.; exit 1", "This account is not available."),
        ("echo Only sftp is allowed", "no report about db1: Only sftp is allowed"),
        (r#"printf "a\033[2Jb\rc\342\200\256d\n" >&2; exit 255"#, r"a\u{1b}[2Jb\rc\u{202e}d"),
        ("echo error: another cluster >&2; exit 3", "refuses the bundle of db1: another cluster"),
        ("echo {}", "has sent no report about db1"),
    ] {
        let result = run_script(script, "root", "db1", AMPLE_TIME).await.and_then(|output| read_report(&node("db1"), output));
        let error = result.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test]
async fn report_may_stand_among_the_output_of_login_scripts() {
    for (before, after) in [(r"Welcome\n", ""), ("Welcome", ""), ("{ {} ", ""), ("", r"\n{} Goodbye")] {
        let script = format!(r#"printf "{before}{{\"node\": \"db1\", \"changed\": true, \"changes\": [\"{{}}\"]}}{after}""#);
        let output = run_script(&script, "root", "db1", AMPLE_TIME).await.unwrap();
        assert!(read_report(&node("db1"), output).unwrap().changed, "{script}");
    }
}

#[tokio::test]
async fn error_does_not_quote_an_echo_of_the_bundle() {
    let mut archive = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(7);
    archive.append_data(&mut header, "root-password", &b"s3cret\n"[..]).unwrap();
    let bundle = archive.into_inner().unwrap();

    // A terminal shows control characters as `cat -v` does.
    for script in ["cat", "cat -v", "cat >&2"] {
        let ssh = Ssh::new(&format!("sh -c '{script}'"), "root").unwrap();
        let output = ssh.run("db1", &[], bundle.clone(), Instant::now() + AMPLE_TIME).await.unwrap();
        assert_eq!(output.reason, "(output that repeats the bundle is not shown)");
    }
}
