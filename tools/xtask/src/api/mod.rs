//! Checks API compatibility: every public item of a released commit must still exist.
//!
//! `tests/released/api/COMMIT.txt` has a line for each public path, with facts such as `fn put/3` (three parameters), `field name` and
//! `impl Clone`. The check lists the work tree in the same way and compares. Types of parameters and fields are not compared; the programs
//! of `released::check_programs` cover the common ones.

mod rustdoc;

use crate::released;
use crate::shell::{files_below, read_file, repository_root, target_path, write_if_changed};
use anyhow::{Context, Result, ensure};
use std::collections::{BTreeMap, BTreeSet};

/// Every item reachable from these crates is public API.
pub(crate) const PUBLIC_CRATES: [&str; 7] =
    ["concur", "concur-client", "concur-core", "concur-lab", "concur-proto", "concur-sim", "concur-viz"];

/// The facts about each public path.
type Listing = BTreeMap<String, BTreeSet<String>>;

/// The fact about a struct that users can build with a literal.
const STRUCT_LITERAL_FACT: &str = "struct literal";

/// Marks a path that leads through a member to a type that also has a public name. A release's listing omits these paths.
const NAMED_TYPE_PREFIX: &str = "named ";

pub(crate) fn check() -> Result<()> {
    let listing = rustdoc::list(&repository_root(), &target_path("api/rustdoc"))?;
    let current = listing.into_iter().map(|(path, facts)| (path.trim_start_matches(NAMED_TYPE_PREFIX).to_owned(), facts)).collect();
    let files = files_below(&repository_root().join("tests/released/api"))?;
    ensure!(!files.is_empty(), "tests/released/api has no listing");
    for file in files {
        let released = parse_listing(&read_file(&file)?).with_context(|| file.display().to_string())?;
        let (commit, breaks) = (file.file_stem().unwrap_or_default().display(), find_breaks(&released, &current));
        ensure!(breaks.is_empty(), "programs written against {commit} would break; keep old names as aliases:\n  {}", breaks.join("\n  "));
        println!("{commit}: all {} paths and {} facts are kept", released.len(), released.values().map(BTreeSet::len).sum::<usize>());
    }
    Ok(())
}

pub(crate) fn write_listing(commit: &str) -> Result<()> {
    ensure!(commit.chars().all(|c| c.is_ascii_hexdigit()), "name the commit by its abbreviated hash, not `{commit}`");
    let listing = rustdoc::list(&released::checkout(commit)?, &released::build_dir())?;
    let mut text = format!("# The public API of commit {commit}, written by `cargo xtask api-listing {commit}`.\n");
    for (path, facts) in listing.into_iter().filter(|(path, _)| !path.starts_with(NAMED_TYPE_PREFIX)) {
        text += &format!("{path} = {}\n", Vec::from_iter(facts).join("; "));
    }
    write_if_changed(&repository_root().join(format!("tests/released/api/{commit}.txt")), text.as_bytes())
}

fn parse_listing(text: &str) -> Result<Listing> {
    let parse_line = |line: &str| {
        let (path, facts) = line.split_once(" = ").with_context(|| format!("malformed line: {line}"))?;
        Ok((path.to_owned(), facts.split("; ").map(str::to_owned).collect()))
    };
    text.lines().filter(|line| !line.starts_with('#') && !line.is_empty()).map(parse_line).collect()
}

fn find_breaks(released: &Listing, current: &Listing) -> Vec<String> {
    let mut breaks = Vec::new();
    for (path, released_facts) in released {
        let Some(current_facts) = current.get(path) else {
            breaks.push(format!("{path} is gone"));
            continue;
        };
        // A required method may get a default body.
        breaks.extend(
            released_facts
                .difference(current_facts)
                .filter(|fact| !fact.starts_with("requires "))
                .map(|fact| format!("{path}: `{fact}` is gone")),
        );
        let may_gain_fields = !released_facts.contains(STRUCT_LITERAL_FACT)
            || released_facts.contains("impl Default")
            || released_facts.iter().any(|fact| fact.starts_with("fn new/"));
        for fact in current_facts.difference(released_facts) {
            if fact.starts_with("requires ") {
                breaks.push(format!("{path}: `{fact}` is new, and users implement this trait"));
            } else if fact.starts_with("field ") && !may_gain_fields {
                breaks.push(format!("{path}: `{fact}` is new, and there is neither `Default` nor `new`"));
            }
        }
    }
    breaks
}

#[cfg(test)]
mod tests {
    use super::*;

    fn breaks(released: &str, current: &str) -> Vec<String> {
        find_breaks(&parse_listing(released).unwrap(), &parse_listing(current).unwrap())
    }

    #[test]
    fn removed_paths_and_members_are_breaks() {
        assert_eq!(breaks("a::f = fn/1\na::S = fn get/2; type", "a::S = fn get/3; type"), ["a::S: `fn get/2` is gone", "a::f is gone"]);
    }

    #[test]
    fn additions_are_compatible() {
        assert!(
            breaks("a::S = impl Default; struct literal", "a::S = field x; fn f/0; impl Default; struct literal\na::g = fn/0").is_empty()
        );
        assert!(breaks("a::T = fn f/1; requires f", "a::T = fn f/1; fn g/1").is_empty());
    }

    #[test]
    fn additions_that_users_must_fill_in_are_breaks() {
        assert_eq!(breaks("a::S = struct literal", "a::S = field x; struct literal").len(), 1);
        assert_eq!(breaks("a::T = trait", "a::T = fn f/1; requires f; trait").len(), 1);
    }
}
