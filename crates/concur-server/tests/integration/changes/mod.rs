//! Tests the client-visible changes of etcd 3.6, 3.7 and the late releases of 3.5, one by one.
//!
//! Each entry of `table` has a test of this folder, which asks over real gRPC and real HTTP, or names one elsewhere, or says why it
//! cannot concern Concur. The page `docs/etcd-changes.md` is the list; `cargo xtask bless` rewrites it.
//!
//! With `CONCUR_TEST_ETCD=PATH` the tests ask a real etcd instead, which must pass all of them: this checks the list against etcd itself.

mod guard;
mod kv;
mod leases;
mod members;
mod pages;
mod table;
mod watch;

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::{Path, PathBuf};

use crate::side;
use concur_testkit::golden;
use table::{CHANGES, Change, How};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

#[tokio::test]
async fn every_change_is_provoked_or_cannot_concern_concur() {
    let (mut here, mut wrong) = (BTreeSet::new(), Vec::new());
    for change in CHANGES {
        let How::Here(name, test) = &change.how else { continue };
        if here.insert(name) {
            let test = tokio::spawn(test());
            let stop = test.abort_handle();
            match tokio::time::timeout(4 * side::PATIENCE, test).await {
                Ok(Ok(())) => {}
                Ok(Err(panic)) => wrong.push(format!("{name}: {panic}")),
                Err(_) => {
                    stop.abort();
                    wrong.push(format!("{name}: it does not end"));
                }
            }
        }
    }
    let count = |is: fn(&How) -> bool| CHANGES.iter().filter(|change| is(&change.how)).count();
    println!(
        "{} changes: {} provoked here by {} tests, {} by tests elsewhere, {} with a reason why not",
        CHANGES.len(),
        count(|how| matches!(how, How::Here(..))),
        here.len(),
        count(|how| matches!(how, How::There(..))),
        count(|how| matches!(how, How::Not(_))),
    );
    assert!(wrong.is_empty(), "{} went wrong:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn tests_elsewhere_are_there_and_reasons_are_given() {
    for change in CHANGES {
        match change.how {
            How::Here(..) => {}
            How::There(file, name) => {
                let text = std::fs::read_to_string(root().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"));
                let definitions = [format!("fn {name}("), format!("test_each_strategy!({name},")];
                assert!(definitions.iter().any(|definition| text.contains(definition)), "{file} has no test {name}");
            }
            How::Not(why) => assert!(why.len() > 20, "no reason: {}", change.what),
        }
    }
}

#[test]
fn golden_page_shows_the_list() {
    golden::assert_all([golden::check(&root().join("docs/etcd-changes.md"), &page())]);
}

const HEAD: &str = "# What changed in etcd 3.6 and 3.7

Every change that a client of the v3 API can see, in etcd 3.6, 3.7, and 3.5 from 3.5.2 on. The last column names the test that shows it against
Concur, or says why Concur differs or is not concerned. etcd 3.7.3 passes the tests in `tests/integration/changes` too.

The list comes from etcd's announcements, advisories and change logs (3.7 up to 3.7.1; 3.6 up to 3.6.17, and of 3.6.7 to 3.6.15 the fixes that they name),
and from the source of 3.7.3. The tests in `crates/concur-server/tests/integration/changes` go through it, and write this page.

";

fn page() -> String {
    let mut page = HEAD.to_owned();
    for api in ["KV", "Watch", "Lease", "Cluster", "Maintenance", "Auth", "HTTP", "Metrics", "Program", "Tools"] {
        write!(page, "## {api}\n\n| since | change | here |\n| --- | --- | --- |\n").unwrap();
        for change in CHANGES.iter().filter(|change| change.api == api) {
            writeln!(page, "| {} | {} | {} |", since(change), change.what, here(&change.how)).unwrap();
        }
        page.push('\n');
    }
    page.truncate(page.trim_end().len());
    page + "\n"
}

fn since(change: &Change) -> String {
    match change.at {
        "" => change.since.to_owned(),
        at if at.starts_with("GHSA") => format!("[{}](https://github.com/etcd-io/etcd/security/advisories/{at})", change.since),
        at => format!("[{}](https://github.com/etcd-io/etcd/pull/{at})", change.since),
    }
}

fn here(how: &How) -> String {
    match how {
        How::Here(name, _) => {
            let (file, test) = name.split_once("::").expect("a module and a name");
            format!("[`{test}`](../crates/concur-server/tests/integration/changes/{file}.rs)")
        }
        How::There(file, name) => format!("[`{name}`](../{file})"),
        How::Not(why) => (*why).into(),
    }
}
