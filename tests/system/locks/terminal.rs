//! `concur lock` under `nohup`, in a PID namespace, and as a job of an interactive shell.

use super::{cli, start};
use concur_testkit::{CommandExt, wait_for};
use std::io::Write;
use std::process::{Command, Stdio};

#[tokio::test]
async fn ignored_signals_stay_ignored() {
    let (cluster, _) = start(1).await;
    let script = "for signal in HUP INT QUIT; do kill -$signal $PPID $$; done; echo finished";
    let output = cli(&cluster, &["lock", "n", "--", "sh", "-c", script]).with_shell_setup("trap '' HUP INT QUIT").assert_success();
    assert_eq!(output, "finished\n");
}

#[tokio::test]
#[cfg(target_os = "linux")]
#[ignore = "needs util-linux's unshare: cargo xtask full locks"]
async fn process_group_may_lie_outside_the_pid_namespace() {
    let (cluster, _) = start(1).await;
    let command = cli(&cluster, &["lock", "n", "--", "echo", "works"]);
    assert_eq!(command.with_wrapper(&["unshare", "--map-root-user", "--pid", "--fork"]).assert_success(), "works\n");
}

#[tokio::test]
#[ignore = "needs util-linux's script: cargo xtask full locks"]
async fn command_prompts_and_obeys_job_control() {
    let (cluster, _) = start(1).await;
    let screen_path = cluster.dir().file("screen");
    let mut terminal = Command::new("env");
    terminal.args(["--default-signal", "script", "-qc", "PS1='ready>' bash --norc --noediting +o history -i", "/dev/null"]);
    terminal.env("CONCUR_ENDPOINTS", cluster.client_address(0)).env("CONCUR_TIMEOUT", "60").env("CONCUR_LOCK_TTL", "600");
    terminal.env("C", crate::binary()).env("SHELL", "/bin/sh");
    terminal.env("ASK", r#"for i in 1 2; do echo "question $i" >&2; read -r answer < /dev/tty; done; echo "got $answer""#);
    let mut terminal = terminal.stdin(Stdio::piped()).stdout(std::fs::File::create(&screen_path).unwrap()).spawn().unwrap();
    let (screen, mut position) = (|| std::fs::read_to_string(&screen_path).unwrap(), 0usize);
    let mut enter = |keys: &str, expected: &str| {
        terminal.stdin.as_mut().unwrap().write_all(keys.as_bytes()).unwrap();
        position +=
            wait_for(|| format!("{expected:?} after {keys:?}:\n{}", screen()), || screen()[position..].find(expected)) + expected.len();
    };
    let lock = r#""$C" lock n -- sh -c "$ASK""#;
    let jobs = [lock.to_owned(), format!("{lock} | cat"), format!("sh -c '{lock}; true'"), format!(r#""$C" lock outer -- {lock} | cat"#)];
    enter("", "ready>");
    for job in &jobs {
        enter(&format!("{job}\n"), "question 1");
        enter("one\n", "question 2");
        enter("\x1a", "Stopped");
        enter("fg\ntwo\n", "got two");
        enter("", "ready>");

        enter(&format!("{job}\n"), "question 1");
        enter("one\n", "question 2");
        enter("\x03", "ready>");
        enter("echo code ${PIPESTATUS[0]}\n", "code 130");
    }
    enter(&format!("echo $({lock})\none\ntwo\n"), "got two");
    // A script reads after the command, and a pager while it runs.
    enter(&format!("sh -c '{lock}; eval \"$ASK\"'\none\ntwo\nthree\nfour\n"), "got four");
    enter(&format!("{lock}'; exec yes' | (read -r; eval \"$ASK\")\none\ntwo\nthree\nfour\n"), "got four");

    enter(&format!("{lock} &\n"), "waits for the terminal");
    enter("fg\none\ntwo\n", "got two");
    enter(&format!("{lock} &\n"), "waits for the terminal");
    enter("kill $!; wait $!; echo code $?\n", "code 143");
    enter("exit\n", "exit");
    terminal.wait().unwrap();
}
