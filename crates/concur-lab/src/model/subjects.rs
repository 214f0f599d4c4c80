//! Says a sentence once for all the namespaces of which it is true.
//!
//! Such a sentence is written with [`SUBJECT`] in place of the namespace. Every subject is singular, so its verbs need no other form.

use crate::model::text::{capitalise, join_list};

/// Stands for the namespaces in a sentence. No name of a region or a namespace may contain a control character.
pub(crate) const SUBJECT: &str = "\u{1}";

/// Merges equal sentences, each given with its namespace, and keeps their order. The cluster has `namespace_count` namespaces.
pub(crate) fn merge_sentences<'a>(sentences: impl IntoIterator<Item = (&'a str, String)>, namespace_count: usize) -> Vec<String> {
    let mut groups: Vec<(String, Vec<&str>)> = Vec::new();
    for (namespace, sentence) in sentences {
        match groups.iter_mut().find(|(known, _)| *known == sentence) {
            Some((_, namespaces)) => namespaces.push(namespace),
            None => groups.push((sentence, vec![namespace])),
        }
    }

    let complete = |(sentence, namespaces): (String, Vec<&str>)| {
        let subject = match namespaces[..] {
            [namespace] => format!("`{namespace}`"),
            _ if namespaces.len() == namespace_count => "every namespace".into(),
            _ => format!("each of {}", join_list(namespaces.iter().map(|namespace| format!("`{namespace}`")), "and")),
        };
        capitalise(&sentence.replace(SUBJECT, &subject))
    };
    groups.into_iter().map(complete).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_sentences_share_a_subject() {
        let merge = |namespaces: &[&str], count| merge_sentences(namespaces.iter().map(|name| (*name, format!("{SUBJECT} stops."))), count);
        assert_eq!(merge(&["default"], 1), ["`default` stops."]);
        assert_eq!(merge(&["a", "b"], 3), ["Each of `a` and `b` stops."]);
        assert_eq!(merge(&["default", "a"], 2), ["Every namespace stops."]);
    }
}
