//! Turns what a machine has printed into text for an error message.

/// How many of the last lines of each stream a message quotes.
const QUOTED_LINES_MAX: usize = 12;
const LINE_CHARS_MAX: usize = 1000;
/// A word in each header of a tar file, and so at the start of every bundle.
const TAR_MAGIC: &str = "ustar";

/// The end of both streams, with unprintable characters escaped. A forced command or a login script may use either.
pub(super) fn quote_streams(stdout: &str, stderr: &str) -> String {
    let mut quoted = Vec::new();
    for stream in [stdout, stderr] {
        // A bundle has a private key, and may have root's password.
        let has_tar_header = stream.contains(TAR_MAGIC) && (stream.contains('\0') || stream.contains("^@"));
        if has_tar_header || stream.contains("PRIVATE KEY-----") {
            quoted.push("(output that repeats the bundle is not shown)".into());
            continue;
        }
        let lines = stream.lines().map(|line| line.trim_start_matches("error: ").trim_end());
        let lines = Vec::from_iter(lines.filter(|line| !line.is_empty()));
        quoted.extend(lines[lines.len().saturating_sub(QUOTED_LINES_MAX)..].iter().copied().map(escape_line));
    }
    quoted.join("\n  ")
}

/// Whether output has passed through a terminal, which puts a carriage return before every line feed.
pub(super) fn is_from_terminal(stdout: &str) -> bool {
    stdout.contains('\n') && stdout.matches('\n').count() == stdout.matches("\r\n").count()
}

fn escape_line(line: &str) -> String {
    let mut escaped = String::new();
    for character in line.chars().take(LINE_CHARS_MAX) {
        match character {
            '"' | '\'' | '\\' => escaped.push(character),
            _ => escaped.extend(character.escape_debug()),
        }
    }
    escaped
}
