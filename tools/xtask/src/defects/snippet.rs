//! Finds a snippet in Rust source by its tokens. Whitespace, comments, commas and semicolons do not count.

use rustc_lexer::TokenKind;
use std::ops::Range;

/// Source text with its significant tokens.
pub(super) struct Source {
    pub(super) text: String,
    tokens: Vec<Range<usize>>,
}

impl Source {
    pub(super) fn new(text: String) -> Self {
        let (mut tokens, mut offset) = (Vec::new(), 0);
        for token in rustc_lexer::tokenize(&text) {
            if !matches!(
                token.kind,
                TokenKind::Whitespace | TokenKind::LineComment | TokenKind::BlockComment { .. } | TokenKind::Comma | TokenKind::Semi
            ) {
                tokens.push(offset..offset + token.len);
            }
            offset += token.len;
        }
        Self { text, tokens }
    }

    /// The byte range of every occurrence of `snippet`.
    pub(super) fn find(&self, snippet: &Self) -> Vec<Range<usize>> {
        let Some(last) = snippet.tokens.last() else { return Vec::new() };
        let is_match = |window: &&[Range<usize>]| window.iter().zip(&snippet.tokens).all(|(a, b)| self.token(a) == snippet.token(b));
        let range = |window: &[Range<usize>]| {
            let end = window[window.len() - 1].end;
            // A snippet's trailing separator is replaced with it.
            let has_separator = [',', ';'].into_iter().any(|c| snippet.text[last.end..].starts_with(c) && self.text[end..].starts_with(c));
            window[0].start..end + usize::from(has_separator)
        };
        self.tokens.windows(snippet.tokens.len()).filter(is_match).map(range).collect()
    }

    fn token(&self, range: &Range<usize>) -> &str {
        &self.text[range.clone()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matching_texts(source: &str, snippet: &str) -> Vec<String> {
        let source = Source::new(source.into());
        source.find(&Source::new(snippet.into())).into_iter().map(|range| source.text[range].to_owned()).collect()
    }

    #[test]
    fn comments_and_formatting_are_ignored() {
        let call = "vote(\n    term, // why\n    /* who */ peer,\n);";
        assert_eq!(matching_texts(&format!("fn f() {{ {call} }}"), "// other words\nvote(term, peer);"), [call]);
        assert_eq!(matching_texts("else {\n    return;\n};", "else { return };").len(), 1);
    }

    #[test]
    fn only_whole_tokens_of_code_match() {
        assert!(matching_texts("revote(1); // vote(1);\nlog(\"vote(1);\");", "vote(1);").is_empty());
        assert!(matching_texts("a", "// only a comment").is_empty());
    }

    #[test]
    fn every_occurrence_is_reported_with_its_trailing_comma() {
        assert_eq!(matching_texts("A { x: 1, y: 2 }; B { x: 1 }", "x: 1,"), ["x: 1,", "x: 1"]);
    }
}
