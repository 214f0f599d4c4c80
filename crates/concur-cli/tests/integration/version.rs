//! `--version` identifies the build.

use concur_testkit::CommandExt;

#[test]
fn version_is_one_word_that_names_the_commit() {
    let version = crate::concur().arg("--version").assert_success();
    let commit = version.trim_end().strip_prefix(concat!("concur ", env!("CARGO_PKG_VERSION"), "+")).expect(&version);
    assert!(!commit.is_empty() && !commit.contains(char::is_whitespace), "{version}");
    assert!(crate::etcd().arg("--version").assert_success().contains(&format!("\nGit SHA: {commit}\n")));
}
