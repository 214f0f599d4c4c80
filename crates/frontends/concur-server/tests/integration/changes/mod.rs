//! Tests each client-visible change in etcd 3.6, 3.7 and the late 3.5 releases.
//!
//! Each entry of `table` names a test in this folder, which uses real gRPC and HTTP, or a test elsewhere, or the reason why it does not
//! apply to Concur. `cargo xtask bless` generates `crates/frontends/concur-server/etcd-changes.md` from the table.
//!
//! With `CONCUR_TEST_ETCD=PATH` the tests run against a real etcd, which must pass all of them. That validates the table against etcd
//! itself.

mod auth;
mod http_endpoints;
mod kv;
mod leases;
mod members;
mod table;
mod watch;

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::{Path, PathBuf};

use crate::test_server;
use concur_testkit::golden;
use table::{CHANGES, Change, Coverage};

fn repository_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")
}

#[tokio::test]
async fn local_tests_of_all_changes_pass() {
    let (mut tested_names, mut failures) = (BTreeSet::new(), Vec::new());
    for change in CHANGES {
        let Coverage::Local(name, test) = &change.coverage else { continue };
        if tested_names.insert(name) {
            let test = tokio::spawn(test());
            let abort_handle = test.abort_handle();
            match tokio::time::timeout(2 * test_server::TIMEOUT, test).await {
                Ok(Ok(())) => {}
                Ok(Err(panic)) => failures.push(format!("{name}: {panic}")),
                Err(_) => {
                    abort_handle.abort();
                    failures.push(format!("{name}: timed out"));
                }
            }
        }
    }
    let count_changes = |predicate: fn(&Coverage) -> bool| CHANGES.iter().filter(|change| predicate(&change.coverage)).count();
    println!(
        "{} changes: {} covered here by {} tests, {} by tests elsewhere, {} not applicable",
        CHANGES.len(),
        count_changes(|coverage| matches!(coverage, Coverage::Local(..))),
        tested_names.len(),
        count_changes(|coverage| matches!(coverage, Coverage::External(..))),
        count_changes(|coverage| matches!(coverage, Coverage::NotApplicable(_))),
    );
    assert!(failures.is_empty(), "{} failed:\n{}", failures.len(), failures.join("\n"));
}

#[test]
fn referenced_tests_exist_and_exemptions_have_reasons() {
    for change in CHANGES {
        match change.coverage {
            Coverage::Local(..) => {}
            Coverage::External(file, name) => {
                let text = std::fs::read_to_string(repository_root().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"));
                let definitions = [format!("fn {name}("), format!("test_each_strategy!({name},")];
                assert!(definitions.iter().any(|definition| text.contains(definition)), "{file} has no test {name}");
            }
            Coverage::NotApplicable(reason) => assert!(reason.len() > 20, "no reason: {}", change.description),
        }
    }
}

#[test]
fn golden_page_matches_the_table() {
    golden::assert_all([golden::check(&repository_root().join("crates/frontends/concur-server/etcd-changes.md"), &render_page())]);
}

const PAGE_INTRO: &str = "# What changed in etcd 3.6 and 3.7

Every change that a client of the v3 API can see, in etcd 3.6, 3.7, and 3.5 from 3.5.2 on. The last column names the test that checks it against
Concur, or explains why Concur differs or is not affected. etcd 3.7.3 passes the tests in `crates/frontends/concur-server/tests/integration/changes` too.

The list comes from etcd's announcements, advisories and change logs (3.7 up to 3.7.1; 3.6 up to 3.6.17, and for 3.6.7 to 3.6.15 only the fixes that the announcements name),
and from the source of 3.7.3. The tests in `crates/frontends/concur-server/tests/integration/changes` cover the list and generate this page.

";

fn render_page() -> String {
    let mut page = PAGE_INTRO.to_owned();
    for api in ["KV", "Watch", "Lease", "Cluster", "Maintenance", "Auth", "HTTP", "Metrics", "Binary", "Tools"] {
        write!(page, "## {api}\n\n| since | change | in Concur |\n| --- | --- | --- |\n").unwrap();
        for change in CHANGES.iter().filter(|change| change.api == api) {
            writeln!(page, "| {} | {} | {} |", version_cell(change), change.description, coverage_cell(&change.coverage)).unwrap();
        }
        page.push('\n');
    }
    page.truncate(page.trim_end().len());
    page + "\n"
}

fn version_cell(change: &Change) -> String {
    match change.reference {
        "" => change.since.to_owned(),
        reference if reference.starts_with("GHSA") => {
            format!("[{}](https://github.com/etcd-io/etcd/security/advisories/{reference})", change.since)
        }
        reference => format!("[{}](https://github.com/etcd-io/etcd/pull/{reference})", change.since),
    }
}

fn coverage_cell(coverage: &Coverage) -> String {
    match coverage {
        Coverage::Local(name, _) => {
            let (file, test) = name.split_once("::").expect("the test path is `module::name`");
            format!("[`{test}`](tests/integration/changes/{file}.rs)")
        }
        Coverage::External(file, name) => format!("[`{name}`](../../../{file})"),
        Coverage::NotApplicable(reason) => (*reason).into(),
    }
}
