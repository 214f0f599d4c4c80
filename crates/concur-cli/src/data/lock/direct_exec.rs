//! Makes a file that is no program fail to start, as `posix_spawn` does on Linux.
//!
//! A command with a `pre_exec` hook uses `execvp` instead, which passes such a file to the shell.

use std::collections::BTreeMap;
use std::ffi::{CString, OsStr};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

/// C strings, and the array of their addresses, which ends with a null pointer.
struct StringArray {
    strings: Vec<CString>,
    addresses: Vec<usize>,
}

impl StringArray {
    fn new(items: impl Iterator<Item: AsRef<OsStr>>) -> io::Result<Self> {
        let strings = items.map(|item| CString::new(item.as_ref().as_bytes())).collect::<Result<Vec<_>, _>>()?;
        let addresses = strings.iter().map(|string| string.as_ptr().expose_provenance()).chain([0]).collect();
        Ok(Self { strings, addresses })
    }

    fn as_ptr(&self) -> *const *const libc::c_char {
        self.addresses.as_ptr().cast()
    }
}

/// Adds the last hook to a complete command, which may add to the environment but not remove from it.
#[allow(unsafe_code)]
pub(super) fn disable_shell_fallback(command: &mut Command) -> io::Result<()> {
    let (program, search_path) = (command.get_program(), std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into()));
    let directories = if program.as_bytes().contains(&b'/') { vec![PathBuf::new()] } else { std::env::split_paths(&search_path).collect() };
    let paths = StringArray::new(directories.iter().map(|directory| directory.join(program)))?.strings;
    let arguments = StringArray::new([program].into_iter().chain(command.get_args()))?;

    let mut variables = BTreeMap::from_iter(std::env::vars_os());
    variables.extend(command.get_envs().filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned()))));
    let environment = StringArray::new(variables.into_iter().map(|(name, value)| [name, value].join(OsStr::new("="))))?;

    let exec = move || {
        for path in &paths {
            // SAFETY: the closure owns the strings, and both arrays end with a null pointer.
            unsafe { libc::execve(path.as_ptr(), arguments.as_ptr(), environment.as_ptr()) };
            let error = io::Error::last_os_error();
            if !matches!(
                error.raw_os_error(),
                Some(libc::ENOENT | libc::ENOTDIR | libc::EACCES | libc::ESTALE | libc::ENODEV | libc::ETIMEDOUT)
            ) {
                return Err(error);
            }
        }
        // `execvp` fails too, and chooses the error.
        Ok(())
    };
    // SAFETY: the closure neither allocates nor locks, and `execve` is async-signal-safe.
    unsafe { command.pre_exec(exec) };
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_program_starts() {
        let run = |command: &mut Command| disable_shell_fallback(command).and_then(|()| command.status());
        let dir = concur_testkit::TempDir::new("direct-exec");
        let script = r#"echo true >"$FILE" && chmod +x "$FILE""#;
        assert!(run(Command::new("sh").args(["-c", script]).env("FILE", dir.join("text"))).unwrap().success());

        for (name, code) in [("text", libc::ENOEXEC), ("missing", libc::ENOENT), (".", libc::EACCES)] {
            assert_eq!(run(&mut Command::new(dir.join(name))).unwrap_err().raw_os_error(), Some(code), "{name}");
        }
    }
}
