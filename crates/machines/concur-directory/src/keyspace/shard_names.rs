//! Short messages about a keyspace's shards, of which there may be hundreds.

pub use crate::keyspace_of_shard;
use concur_base::helpers::pluralise;
use std::collections::BTreeMap;

/// Shortens a list of messages, each with its namespace. Those that differ only in a keyspace's shard become the first and a count.
pub fn fold_shard_messages<'a>(messages: impl IntoIterator<Item = (&'a str, String)>) -> Vec<String> {
    let (mut lines, mut positions) = (Vec::<(String, usize)>::new(), BTreeMap::new());
    for (namespace, message) in messages {
        let pattern = keyspace_of_shard(namespace).map(|keyspace| (keyspace, message.replace(namespace, "")));
        let position = pattern.map_or(lines.len(), |pattern| *positions.entry(pattern).or_insert(lines.len()));
        match lines.get_mut(position) {
            Some((_, repeat_count)) => *repeat_count += 1,
            None => lines.push((message, 0)),
        }
    }
    let with_count = |(line, count)| if count == 0 { line } else { format!("{line} (likewise {})", pluralise(count, "other shard")) };
    lines.into_iter().map(with_count).collect()
}

/// Lists namespaces, with one entry for all shards of a keyspace.
pub fn join_namespaces<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    names.into_iter().for_each(|name| groups.entry(keyspace_of_shard(name)).or_default().push(name));
    let entries = groups.into_iter().map(|(keyspace, names)| match keyspace {
        Some(keyspace) if names.len() > 2 => format!("{} shards of {keyspace}", names.len()),
        _ => names.join(", "),
    });
    Vec::from_iter(entries).join(", ")
}
