//! Checks API compatibility: every public item of a released commit must still exist.
//!
//! `tests/released/api/COMMIT.txt` has a line for each public path, with facts such as `fn put/3` (three parameters), `field name`,
//! `name: String` and `impl Clone`. The check lists the work tree in the same way and compares.

mod rustdoc;
mod signature;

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

/// The fact about an enum that users can match without a wildcard.
const EXHAUSTIVE_FACT: &str = "exhaustive";

/// In a signature, a type of the workspace without a public path.
const UNNAMED_TYPE: &str = "_";

const EXTENSIBLE_ENUMS_FILE: &str = "tests/released/extensible_enums.txt";

/// The public API of a source tree.
struct Api {
    listing: Listing,
    /// For each public path of a type or trait, the path that signatures use for it.
    canonical_paths: BTreeMap<String, String>,
}

impl Api {
    fn canonical_path<'a>(&'a self, path: &'a str) -> &'a str {
        self.canonical_paths.get(path).map_or(path, String::as_str)
    }

    /// Whether two facts are equal, although the types in them may have gained other names.
    fn is_same_fact(&self, released: &str, current: &str) -> bool {
        let is_separator = |character: char| !character.is_alphanumeric() && !"_:".contains(character);
        let is_same_word = |(old, new): (&str, &str)| self.canonical_path(old) == new || (old == UNNAMED_TYPE && new.contains("::"));
        released.matches(is_separator).eq(current.matches(is_separator))
            && released.split(is_separator).zip(current.split(is_separator)).all(is_same_word)
    }
}

pub(crate) fn check() -> Result<()> {
    let mut current = rustdoc::list(&repository_root(), &target_path("api/rustdoc"))?;
    current.listing =
        current.listing.into_iter().map(|(path, facts)| (path.trim_start_matches(NAMED_TYPE_PREFIX).to_owned(), facts)).collect();
    let files = files_below(&repository_root().join("tests/released/api"))?;
    ensure!(!files.is_empty(), "tests/released/api has no listing");
    let (mut all_releases, mut breaks) = (Listing::new(), Vec::new());
    for file in files {
        let released = parse_listing(&read_file(&file)?).with_context(|| file.display().to_string())?;
        let commit = file.file_stem().unwrap_or_default().display();
        breaks.extend(find_breaks(&released, &current).iter().map(|description| format!("{commit}: {description}")));
        println!("{commit}: compared {} paths and {} facts", released.len(), released.values().map(BTreeSet::len).sum::<usize>());
        all_releases.extend(released);
    }
    breaks.extend(find_new_variants(&all_releases, &current, &read_file(&repository_root().join(EXTENSIBLE_ENUMS_FILE))?));
    ensure!(breaks.is_empty(), "programs written against a release would break; keep old names as aliases:\n  {}", breaks.join("\n  "));
    Ok(())
}

pub(crate) fn write_listing(commit: &str) -> Result<()> {
    ensure!(commit.chars().all(|c| c.is_ascii_hexdigit()), "name the commit by its abbreviated hash, not `{commit}`");
    let listing = rustdoc::list(&released::fresh_checkout(commit)?, &released::build_dir())?.listing;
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

fn find_breaks(released: &Listing, current: &Api) -> Vec<String> {
    let mut breaks = Vec::new();
    for (path, released_facts) in released {
        let Some(current_facts) = current.listing.get(path) else {
            breaks.push(format!("{path} is gone"));
            continue;
        };
        // A required method may get a default body.
        breaks.extend(
            released_facts
                .difference(current_facts)
                .filter(|fact| !fact.starts_with("requires "))
                .filter(|fact| !current_facts.iter().any(|current_fact| current.is_same_fact(fact, current_fact)))
                .map(|fact| {
                    let has_same_name = |other: &&String| fact.split_inclusive(": ").next() == other.split_inclusive(": ").next();
                    let change = current_facts.iter().find(has_same_name).map_or("gone".into(), |other| format!("now `{other}`"));
                    format!("{path}: `{fact}` is {change}")
                }),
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

/// The variants that no release has, in enums that users may match exhaustively.
fn find_new_variants(released: &Listing, current: &Api, extensible_enums: &str) -> Vec<String> {
    let is_extensible = |path: &str| extensible_enums.lines().any(|listed| current.canonical_path(listed) == current.canonical_path(path));
    let is_closed = |path: &str| released.get(path).is_some_and(|facts| facts.contains(EXHAUSTIVE_FACT)) && !is_extensible(path);
    let new_variants = current.listing.iter().filter(|(path, facts)| facts.contains("variant") && !released.contains_key(*path));
    new_variants
        .filter(|(path, _)| path.rsplit_once("::").is_some_and(|(parent, _)| is_closed(parent)))
        .map(|(path, _)| format!("{path} is a new variant of an exhaustive enum that is not in {EXTENSIBLE_ENUMS_FILE}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn breaks(released: &str, current: &str) -> Vec<String> {
        find_breaks(&parse_listing(released).unwrap(), &api(current))
    }

    fn api(listing: &str) -> Api {
        Api { listing: parse_listing(listing).unwrap(), canonical_paths: [("a::Old".into(), "a::New".into())].into() }
    }

    #[test]
    fn changed_types_are_breaks() {
        assert_eq!(
            breaks("a::S = get: (&Self, u32)", "a::S = get: (&Self, u64)"),
            ["a::S: `get: (&Self, u32)` is now `get: (&Self, u64)`"]
        );
        for changed in ["&a::New", "a::Other", "Option<a::New>"] {
            assert_eq!(breaks("a::S = x: a::Old", &format!("a::S = x: {changed}")).len(), 1, "{changed}");
        }
    }

    #[test]
    fn renamed_and_newly_exported_types_are_compatible() {
        assert!(breaks("a::f = type: (&a::Old) -> Vec<_>", "a::f = type: (&a::New) -> Vec<a::Exported>").is_empty());
    }

    #[test]
    fn only_non_exhaustive_and_listed_enums_may_gain_variants() {
        let released = parse_listing("a::Old = exhaustive\na::Old::A = variant\na::Open = type").unwrap();
        let current = api("a::Old::A = variant\na::Old::B = variant\na::Open::B = variant");
        let new_variants = find_new_variants(&released, &current, "");
        assert!(matches!(&new_variants[..], [only] if only.starts_with("a::Old::B ")), "{new_variants:?}");
        assert!(find_new_variants(&released, &current, "# Comment\na::New").is_empty());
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
