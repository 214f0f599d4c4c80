//! `Cgroup` is a control group with a CPU or disk quota, in a version 1 or version 2 hierarchy.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::cluster::set_own_process_group;

const CGROUP_ROOT: &str = "/sys/fs/cgroup";
/// The kernel's minimum quota. It gives the shortest period, and therefore the shortest pauses.
const CPU_QUOTA_US_MIN: u32 = 1000;
const CPU_PERIOD_US_MIN: u32 = 10_000;

#[derive(Debug, Clone, Copy)]
pub(super) enum Quota<'a> {
    Cpu {
        percent: u32,
    },
    /// Limits writes to the disk that holds `dir`.
    DiskWrites {
        dir: &'a Path,
        bytes_per_second: u64,
    },
}

/// A cgroup that is removed on drop, or when this process dies.
pub(super) struct Cgroup {
    dir: PathBuf,
    /// A shell that removes the cgroup once its standard input closes.
    remover: Child,
}

impl Cgroup {
    pub(super) fn create(node: usize, quota: Quota) -> Result<Cgroup, String> {
        let (v1_controller, v2_controller) = if matches!(quota, Quota::Cpu { .. }) { ("cpu", "cpu") } else { ("blkio", "io") };
        let memberships = fs::read_to_string("/proc/self/cgroup").map_err(|error| format!("/proc/self/cgroup: {error}"))?;
        let v1_parent = own_cgroup(&memberships, v1_controller).map(|path| v1_dir(v1_controller, path));
        let is_v1 = v1_parent.is_some();
        let parent = v1_parent.or_else(|| v2_parent(own_cgroup(&memberships, "")?, v2_controller));
        let parent = parent.ok_or_else(|| format!("no cgroup under {CGROUP_ROOT} enables the {v2_controller} controller"))?;

        let dir = parent.join(format!("concur-bench-{}-n{}", std::process::id(), node + 1));
        let mut remover = Command::new("sh");
        // After an interrupt, the member may take a moment to exit.
        let script = "read -r _; for i in $(seq 100); do [ ! -d \"$1\" ] || rmdir -- \"$1\" && break; sleep 0.1; done";
        remover.args(["-c", script, "sh"]).arg(&dir).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        set_own_process_group(&mut remover);
        let cgroup = Cgroup { dir, remover: remover.spawn().map_err(|error| format!("cannot start sh: {error}"))? };
        fs::create_dir(&cgroup.dir).map_err(|error| format!("cannot create {}: {error}", cgroup.dir.display()))?;
        settings(quota, is_v1)?.iter().try_for_each(|(file, value)| cgroup.write(file, value))?;
        Ok(cgroup)
    }

    pub(super) fn add_process(&self, pid: u32) -> Result<(), String> {
        self.write("cgroup.procs", &pid.to_string())
    }

    fn write(&self, file: &str, value: &str) -> Result<(), String> {
        let path = self.dir.join(file);
        fs::write(&path, value).map_err(|error| format!("cannot write `{value}` to {}: {error}", path.display()))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // Waiting closes the shell's standard input.
        drop(self.remover.wait());
    }
}

/// Returns this process's cgroup in the hierarchy of a version 1 controller, or in the version 2 hierarchy if the name is empty.
fn own_cgroup<'a>(memberships: &'a str, controller: &str) -> Option<&'a str> {
    let mut hierarchies = memberships.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));
    hierarchies.find(|(controllers, _)| controllers.split(',').any(|name| name == controller)).map(|(_, path)| path)
}

/// In a container, the root of the mount is the process's own cgroup.
fn v1_dir(controller: &str, own_path: &str) -> PathBuf {
    let mount = Path::new(CGROUP_ROOT).join(controller);
    Some(mount.join(own_path)).filter(|dir| dir.is_dir()).unwrap_or(mount)
}

/// Returns the nearest cgroup, from this process's own upwards, whose children have the controller.
fn v2_parent(own_path: &str, controller: &str) -> Option<PathBuf> {
    let enables_controller = |dir: &&Path| {
        fs::read_to_string(dir.join("cgroup.subtree_control")).is_ok_and(|names| names.split_whitespace().any(|name| name == controller))
    };
    Path::new(CGROUP_ROOT).join(own_path).ancestors().find(enables_controller).map(Path::to_owned)
}

/// Returns the files and values that set a quota.
fn settings(quota: Quota, is_v1: bool) -> Result<Vec<(&'static str, String)>, String> {
    Ok(match quota {
        Quota::Cpu { percent } => {
            let period_us = (CPU_QUOTA_US_MIN * 100).div_ceil(percent).max(CPU_PERIOD_US_MIN);
            let quota_us = period_us * percent / 100;
            if is_v1 {
                vec![("cpu.cfs_period_us", period_us.to_string()), ("cpu.cfs_quota_us", quota_us.to_string())]
            } else {
                vec![("cpu.max", format!("{quota_us} {period_us}"))]
            }
        }
        Quota::DiskWrites { dir, bytes_per_second } => {
            let disk = disk_number(dir)?;
            if is_v1 {
                vec![("blkio.throttle.write_bps_device", format!("{disk} {bytes_per_second}"))]
            } else {
                vec![("io.max", format!("{disk} wbps={bytes_per_second}"))]
            }
        }
    })
}

/// Returns `MAJOR:MINOR` of the whole disk that holds a directory. The kernel does not throttle partitions.
fn disk_number(dir: &Path) -> Result<String, String> {
    let device = fs::metadata(dir).map_err(|error| format!("{}: {error}", dir.display()))?.dev() as rustix::fs::Dev;
    let device = PathBuf::from(format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device)));
    let number = fs::read_to_string(device.join(if device.join("partition").exists() { "../dev" } else { "dev" }));
    number.map(|number| number.trim().to_owned()).map_err(|_| format!("{} is not on a block device (choose another --dir)", dir.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_cgroup_is_found_in_either_version() {
        let memberships = "3:cpuset:/a\n2:cpu,cpuacct:/b/c\n0::/d\n";
        assert_eq!(["cpu", "", "blkio"].map(|controller| own_cgroup(memberships, controller)), [Some("b/c"), Some("d"), None]);
    }

    #[test]
    fn cpu_quota_is_never_below_the_kernel_minimum() {
        for (percent, expected) in [(1, "1000 100000"), (3, "1000 33334"), (5, "1000 20000"), (150, "15000 10000")] {
            assert_eq!(settings(Quota::Cpu { percent }, false).unwrap(), [("cpu.max", expected.to_owned())]);
        }
    }
}
