//! The external tools that checks need. They are installed on demand, and checks that run side by side take turns to do so.

use crate::shell::{CommandExt, cache_path, command, command_line, lock_file, script, target_path};
use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};

const CARGO_FUZZ_VERSION: &str = "0.13.2";
const RUFF_VERSION: &str = "0.17.9";
const MYPY_VERSION: &str = "2.5.0";
const BIOME_VERSION: &str = "2.4.10";
const HELM_VERSION: &str = "4.2";
const KUBERNETES_VERSION: &str = "1.34";
const MDBOOK_VERSION: &str = "0.5.2";
const SEAWEEDFS_VERSION: &str = "4.18";

/// The Debian package of each program.
const PACKAGES: &[(&str, &str)] = &[
    ("age", "age"),
    ("c++", "g++"),
    ("chromium", "chromium"),
    ("crun", "crun"),
    ("curl", "curl"),
    ("debootstrap", "debootstrap"),
    ("dpkg-deb", "dpkg"),
    ("etcdctl", "etcd-client"),
    ("fallocate", "util-linux"),
    ("go", "golang-go"),
    ("ip", "iproute2"),
    ("mkfs.btrfs", "btrfs-progs"),
    ("mkfs.ext4", "e2fsprogs"),
    ("mkfs.xfs", "xfsprogs"),
    ("mvn", "maven default-jdk-headless"),
    ("npm", "nodejs npm"),
    ("nft", "nftables"),
    ("nsenter", "util-linux"),
    ("openssl", "openssl"),
    ("pgrep", "procps"),
    ("podman", "podman"),
    ("protoc", "protobuf-compiler"),
    ("python3", "python3"),
    ("setpriv", "util-linux"),
    ("shellcheck", "shellcheck"),
    ("ssh", "openssh-client"),
    ("strace", "strace"),
    ("systemd-nspawn", "systemd-container"),
    ("timeout", "coreutils"),
    ("unshare", "util-linux"),
    ("valgrind", "valgrind"),
];

/// Installs any of the programs that are not on `PATH`.
pub(crate) fn require(programs: &[&str]) -> Result<()> {
    let package = |program: &&str| PACKAGES.iter().find(|(name, _)| name == program).expect("the program is in PACKAGES").1;
    install(&programs.iter().filter(|program| !is_on_path(program)).map(package).collect::<Vec<_>>().join(" "))
}

/// Installs Python with its `venv` module, which Debian packages separately.
pub(crate) fn require_venv() -> Result<()> {
    require(&["python3"])?;
    let (code, _) = command("python3").args(["-c", "import ensurepip"]).capture()?;
    if code == Some(0) { Ok(()) } else { install("python3-venv") }
}

fn install(packages: &str) -> Result<()> {
    if packages.is_empty() {
        return Ok(());
    }
    ensure!(is_root()? && is_on_path("apt-get"), "install these Debian packages, or their equivalents, and try again: {packages}");
    let _lock = lock_file(&cache_path("apt.lock"))?;
    println!("installing {packages}");
    command_line("apt-get update -qq").run()?;
    command_line(&format!("apt-get install -y -qq {packages}")).env("DEBIAN_FRONTEND", "noninteractive").read_stdout().map(drop)
}

fn is_on_path(program: &str) -> bool {
    std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).any(|dir| dir.join(program).is_file())
}

pub(crate) fn is_root() -> Result<bool> {
    Ok(command_line("id -u").read_stdout()?.trim() == "0")
}

/// The Python linter.
pub(crate) fn ruff() -> Result<PathBuf> {
    python_package("ruff", RUFF_VERSION, "ruff")
}

/// The Python type checker.
pub(crate) fn mypy() -> Result<PathBuf> {
    python_package("mypy", MYPY_VERSION, "mypy")
}

/// A program from PyPI, in a virtual environment of its own.
pub(crate) fn python_package(name: &str, version: &str, program: &str) -> Result<PathBuf> {
    install_once(&format!("{name}-{version}"), &format!("bin/{program}"), |venv| {
        require_venv()?;
        command_line("python3 -m venv").arg(venv).run()?;
        command(venv.join("bin/pip"))
            .args(["install", "-q", "--no-compile", "--disable-pip-version-check", &format!("{name}=={version}")])
            .run()
    })
}

/// `cargo fuzz`, built without optimisation because it only starts other programs.
pub(crate) fn cargo_fuzz() -> Result<PathBuf> {
    install_once(&format!("cargo-fuzz-{CARGO_FUZZ_VERSION}"), "bin/cargo-fuzz", |dir| {
        let mut install = command_line(&format!("cargo install -q --locked --debug cargo-fuzz@{CARGO_FUZZ_VERSION} --root"));
        install.arg(dir).env_remove("CARGO_TARGET_DIR").run()
    })
}

/// Debian's prebuilt etcd, 3.4 or later.
pub(crate) fn debian_etcd() -> Result<PathBuf> {
    debian_program("bin", "etcd", &["etcd-server"])
}

/// Prometheus's checker of rules. Newer releases of Debian have a package for it alone.
pub(crate) fn promtool() -> Result<PathBuf> {
    if is_on_path("promtool") { Ok("promtool".into()) } else { debian_program("bin", "promtool", &["promtool", "prometheus"]) }
}

/// `PATH`, with Debian's HAProxy and nginx.
pub(crate) fn path_with_proxies() -> Result<std::ffi::OsString> {
    let mut directories: Vec<_> = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
    for name in ["haproxy", "nginx"].into_iter().filter(|name| !is_on_path(name)) {
        let program = debian_program("sbin", name, &[name])?;
        if command(&program).arg("-v").capture()?.0 != Some(0) {
            let relations = command_line("apt-cache depends").arg(name).env("LC_ALL", "C").read_stdout()?;
            let packages = relations.lines().filter_map(|line| line.trim().strip_prefix("Depends: "));
            install(&packages.filter(|package| package.starts_with("lib")).collect::<Vec<_>>().join(" "))?;
        }
        directories.extend(program.parent().map(PathBuf::from));
    }
    Ok(std::env::join_paths(directories)?)
}

/// A program from the first of the packages that exists. It is unpacked rather than installed, because installing would start a service.
fn debian_program(directory: &str, name: &str, packages: &[&str]) -> Result<PathBuf> {
    let program = format!("usr/{directory}/{name}");
    install_once(&format!("debian-{name}"), &program, |dir| {
        let _lock = lock_file(&cache_path("apt.lock"))?;
        std::fs::create_dir_all(dir)?;
        let download = |package: &&str| {
            let result = command_line("apt-get download -qq -o APT::Sandbox::User=root").arg(package).current_dir(dir).capture();
            matches!(result, Ok((Some(0), _)))
        };
        let is_downloaded =
            packages.iter().any(download) || (command_line("apt-get update -qq").run().is_ok() && packages.iter().any(download));
        ensure!(is_downloaded, "`apt-get download` failed for {}; put {name} at {}", packages.join(" and "), dir.join(&program).display());
        command("sh").args(["-c", "dpkg-deb -x ./*.deb . && rm ./*.deb"]).current_dir(dir).run()
    })
}

/// Builds the current etcd with its tools from source, and returns their directory.
pub(crate) fn current_etcd() -> Result<PathBuf> {
    require(&["go"])?;
    let _lock = lock_file(&target_path("etcd.lock"))?;
    script("tests/compat/etcd/build.sh").arg(target_path("etcd")).run()?;
    Ok(target_path("etcd"))
}

/// Installs Kubernetes' servers, `kubectl`, Helm and Compose from conda-forge, unless they are there already, and returns their directory.
pub(crate) fn kubernetes() -> Result<PathBuf> {
    let packages = format!(
        "kubernetes-server={KUBERNETES_VERSION} kubernetes-client={KUBERNETES_VERSION} kubernetes-helm={HELM_VERSION} docker-compose"
    );
    Ok(conda_program(&format!("kubernetes-{KUBERNETES_VERSION}-helm-{HELM_VERSION}"), &packages, "helm")?.with_file_name(""))
}

pub(crate) fn helm() -> Result<PathBuf> {
    conda_program(&format!("helm-{HELM_VERSION}"), &format!("kubernetes-helm={HELM_VERSION}"), "helm")
}

/// The S3 server of the tests, which also need `age`.
pub(crate) fn seaweedfs() -> Result<PathBuf> {
    require(&["age", "ip", "unshare"])?;
    conda_program(&format!("seaweedfs-{SEAWEEDFS_VERSION}"), &format!("seaweedfs={SEAWEEDFS_VERSION}"), "weed")
}

/// The builder of the manual's site.
pub(crate) fn mdbook() -> Result<PathBuf> {
    conda_program(&format!("mdbook-{MDBOOK_VERSION}"), &format!("mdbook={MDBOOK_VERSION}"), "mdbook")
}

/// The JavaScript linter.
pub(crate) fn biome() -> Result<PathBuf> {
    conda_program(&format!("biome-{BIOME_VERSION}"), &format!("biome={BIOME_VERSION}"), "biome")
}

/// A program from conda-forge's packages, in an environment of its own.
pub(crate) fn conda_program(environment: &str, packages: &str, name: &str) -> Result<PathBuf> {
    install_once(environment, &format!("bin/{name}"), |dir| {
        let _lock = lock_file(&cache_path("conda.lock"))?;
        let install_result = command_line(&format!("micromamba create -y -q -c conda-forge {packages} -p")).arg(dir).run();
        install_result.with_context(|| format!("cannot install {packages}; install micromamba, or put them in {}/bin", dir.display()))
    })
}

/// Installs a tool into its directory in the cache, unless that has the `program` already, and returns the program's path.
pub(crate) fn install_once(name: &str, program: &str, install: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
    let dir = cache_path(name);
    let _lock = lock_file(&cache_path(&format!("{name}.lock")))?;

    // An interrupted installation may have written the program, but not all that it needs.
    let marker = cache_path(&format!("{name}.incomplete"));
    if marker.exists() || !dir.join(program).exists() {
        println!("installing {name}");
        std::fs::write(&marker, "")?;
        let _ = std::fs::remove_dir_all(&dir);
        let result = install(&dir);
        if result.is_err() {
            let _ = std::fs::remove_dir_all(&dir);
        }
        std::fs::remove_file(marker)?;
        result?;
    }
    Ok(dir.join(program))
}
