//! Encryption by the program `age`. Its library would add 71 crates to the build.

use super::invalid;
use std::io::{self, Error, ErrorKind, Read, Result};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// A transformation of a stream, with its files of keys. Without any, it copies the stream.
#[derive(Clone, Copy)]
pub(super) enum Cipher<'a> {
    Encrypt(&'a [PathBuf]),
    Decrypt(&'a [PathBuf]),
}

impl Cipher<'_> {
    /// Passes the transformed input to `consume`. After an error its work is void, because `age` prints most of a truncated file.
    pub(super) fn apply<T>(self, mut input: impl Read + Send, consume: impl FnOnce(&mut dyn Read) -> Result<T>) -> Result<T> {
        let (verb, key_flag, key_files) = match self {
            Self::Encrypt([]) | Self::Decrypt([]) => return consume(&mut input),
            Self::Encrypt(files) => ("encrypt", "--recipients-file", files),
            Self::Decrypt(files) => ("decrypt", "--identity", files),
        };
        key_files.iter().try_for_each(|file| check_key_file(file))?;

        let ((child_input, mut input_pipe), (mut output_pipe, child_output)) = (io::pipe()?, io::pipe()?);
        let child = Command::new("age")
            .arg(format!("--{verb}"))
            .args(key_files.iter().flat_map(|file| [key_flag.as_ref(), file.as_os_str()]))
            .stdin(child_input)
            .stdout(child_output)
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| Error::other(format!("cannot run `age` to {verb} the backup: {error}; install the package `age`")))?;

        std::thread::scope(|scope| {
            let feeder = scope.spawn(move || io::copy(&mut input, &mut input_pipe));
            let waiter = scope.spawn(|| child.wait_with_output());
            let result = consume(&mut output_pipe);
            drop(output_pipe);

            let fed = feeder.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            let exit = waiter.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            let messages = String::from_utf8_lossy(&exit.stderr);
            let reason = messages.lines().find_map(|line| line.strip_prefix("age: error: "));

            // One stage's failure also fails the others, so report the original cause.
            match (fed, result) {
                (Err(error), _) if error.kind() != ErrorKind::BrokenPipe => Err(error),
                (_, Err(error)) if error.kind() != ErrorKind::UnexpectedEof => Err(error),
                (fed, result) if exit.status.success() => fed.and(result),
                _ => Err(invalid(format!("`age` cannot {verb} it: {}", reason.unwrap_or(&exit.status.to_string())))),
            }
        })
    }
}

fn check_key_file(file: &Path) -> Result<()> {
    let failure = |reason: &str| Error::other(format!("cannot use the key file {}: {reason}", file.display()));
    if !file.is_file() {
        if is_private_key(&file.to_string_lossy()) {
            return Err(Error::other("a private key was given in place of a file's name; save it in a file, and name that file"));
        }
        return Err(failure("it is missing or not a regular file; each object reads it again, which a pipe does not allow"));
    }

    let mut start = [0; 2];
    std::fs::File::open(file).and_then(|mut file| file.read_exact(&mut start)).map_err(|error| failure(&error.to_string()))?;
    match start {
        [0xef, 0xbb] | [0xff, 0xfe] | [0xfe, 0xff] => Err(failure("`age` rejects its byte order mark; save it as ASCII")),
        _ => Ok(()),
    }
}

/// Whether a text has a private key of `age`, of one of its plugins or of SSH, which no message may repeat.
fn is_private_key(text: &str) -> bool {
    let text = text.to_uppercase();
    ["AGE-SECRET-KEY-1", "AGE-SECRET-KEY-PQ-1", "AGE-PLUGIN-", "PRIVATE KEY-----"].iter().any(|marker| text.contains(marker))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_key_in_place_of_a_file_is_not_repeated() {
        let ssh_key = "-----BEGIN OPENSSH PRIVATE KEY-----\nQQQQ\n-----END OPENSSH PRIVATE KEY-----";
        for key in ["AGE-SECRET-KEY-1QQQQ", "# created: today\nAGE-SECRET-KEY-1QQQQ", ssh_key] {
            let error = check_key_file(Path::new(key)).unwrap_err().to_string();
            assert!(error.contains("a private key was given") && !error.contains("QQQQ"), "{error}");
        }
        assert!(check_key_file(Path::new("age-secret-key.txt")).unwrap_err().to_string().contains("age-secret-key.txt"));
    }
}
