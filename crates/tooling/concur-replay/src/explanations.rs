//! Each protocol's own terms and reasons, from `assets/explanations.txt`. A protocol without entries is narrated without reasons.

use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The texts by section and key.
static TEXTS: LazyLock<BTreeMap<&str, BTreeMap<&str, &str>>> = LazyLock::new(|| {
    let parse_entry = |line: &'static str| line.split_once(" =").map(|(key, text)| (key, text.trim()));
    let sections = include_str!("../assets/explanations.txt").split("\n[").skip(1).filter_map(|section| section.split_once(']'));
    sections.map(|(name, entries)| (name, entries.lines().filter_map(parse_entry).collect())).collect()
});

/// A strategy's text for a key, or else the text that all strategies share.
pub(crate) fn explanation(strategy: &str, key: &str) -> Option<&'static str> {
    let protocol = concur_decision::find(strategy).map_or(strategy, |strategy| strategy.protocol_name());
    [protocol, "all"].into_iter().find_map(|section| TEXTS.get(section)?.get(key).copied())
}

/// The kinds of message that are no part of a strategy's protocol, and carry no client's request.
pub(crate) fn background_kinds(strategy: &str) -> Vec<&'static str> {
    let lists = ["replica background", "background"].into_iter().filter_map(|key| explanation(strategy, key));
    lists.flat_map(str::split_whitespace).collect()
}

/// A strategy's word for a ballot, such as Raft's "term".
pub(crate) fn ballot_name(strategy: &str) -> &'static str {
    explanation(strategy, "ballot").unwrap_or("ballot")
}
