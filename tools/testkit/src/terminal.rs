//! Runs a command at a pseudo-terminal. The program `script` would do the same, but its flags differ between systems, and some lack it.

use rustix::fs::{Mode, OFlags};
use rustix::io::FdFlags;
use rustix::pty::{self, OpenptFlags};
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitStatus};

/// Ctrl-D, at which a terminal reports the end of its input.
const END_OF_INPUT: &[u8] = b"\x04";

/// Runs the command with a new controlling terminal, at which nothing is typed. Returns its status and everything that the screen showed.
pub fn run_at_terminal(command: Command) -> (ExitStatus, String) {
    type_at_terminal(command, END_OF_INPUT)
}

/// Like [`run_at_terminal`], with `input` typed in advance. The screen therefore shows it, even if it is a password.
pub fn type_at_terminal(mut command: Command, input: &[u8]) -> (ExitStatus, String) {
    let (mut controller, device) = open_terminal();
    command.stdin(device.try_clone().unwrap());
    command.stdout(device.try_clone().unwrap());
    command.stderr(device);
    // SAFETY: between fork and exec, the function only makes two system calls, and neither allocates nor locks.
    #[allow(unsafe_code)]
    unsafe {
        command.pre_exec(take_control_of_terminal);
    }

    controller.write_all(input).unwrap();
    let mut child = command.spawn().unwrap();
    // The screen ends only once every descriptor of the device is closed.
    drop(command);

    let mut screen = Vec::new();
    if let Err(error) = controller.read_to_end(&mut screen) {
        // Linux reports that end as an I/O error.
        assert_eq!(error.raw_os_error(), Some(rustix::io::Errno::IO.raw_os_error()), "{error}");
    }
    (child.wait().unwrap(), crate::text(&screen))
}

/// Returns the side that types and reads the screen, and the device that a program uses.
fn open_terminal() -> (File, File) {
    let controller = pty::openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    rustix::io::fcntl_setfd(&controller, FdFlags::CLOEXEC).unwrap();
    pty::grantpt(&controller).unwrap();
    pty::unlockpt(&controller).unwrap();

    let path = pty::ptsname(&controller, Vec::new()).unwrap();
    let device = rustix::fs::open(path, OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty()).unwrap();
    (controller.into(), device.into())
}

fn take_control_of_terminal() -> std::io::Result<()> {
    rustix::process::setsid()?;
    rustix::process::ioctl_tiocsctty(rustix::stdio::stdin())?;
    Ok(())
}
