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

    /// The body, with its braces, of the innermost function around `range`. `None` if there is none, or if it cannot choose between two
    /// bodies at run time, because it is `const` or returns `impl Trait`.
    pub(super) fn switchable_body(&self, range: &Range<usize>) -> Option<Range<usize>> {
        let words: Vec<&str> = self.tokens.iter().map(|token| self.token(token)).collect();
        let enclosing_body = |keyword: usize| {
            // A parameter's pattern may contain braces too.
            let mut parentheses = 0;
            let first_brace = (keyword..words.len()).find(|&index| {
                parentheses += i32::from(words[index] == "(") - i32::from(words[index] == ")");
                parentheses == 0 && ["{", "}"].contains(&words[index])
            });
            let open = first_brace.filter(|&index| words[index] == "{")?;
            let mut depth = 0;
            let close = (open..words.len()).find(|&index| {
                depth += i32::from(words[index] == "{") - i32::from(words[index] == "}");
                depth == 0
            })?;
            let body = self.tokens[open].start..self.tokens[close].end;
            (body.start < range.start && range.end <= body.end).then_some((&words[keyword.saturating_sub(1)..open], body))
        };
        let is_function = |&index: &usize| words[index] == "fn" && words.get(index + 1) != Some(&"(");
        let (signature, body) = (0..words.len()).rev().filter(is_function).find_map(enclosing_body)?;
        // A parameter's type may contain an arrow too.
        let mut parentheses = 0;
        let mut return_type = signature.iter().skip_while(|&&word| {
            parentheses += i32::from(word == "(") - i32::from(word == ")");
            parentheses > 0 || word != "-"
        });
        let returns_opaque_type = return_type.any(|word| *word == "impl");
        (signature[0] != "const" && !returns_opaque_type).then_some(body)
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
    fn only_ordinary_function_bodies_are_switchable() {
        let body = |text: &str| {
            let source = Source::new(text.into());
            source.switchable_body(&source.find(&Source::new("7".into()))[0]).map(|body| text[body].to_owned())
        };
        assert_eq!(body("fn a() {} fn b(f: fn()) { if x { '}' } 7 } fn c() {}").unwrap(), "{ if x { '}' } 7 }");
        assert_eq!(body("fn a(S { x, .. }: S) { 7 }").unwrap(), "{ 7 }");
        assert_eq!(body("fn a(f: impl Fn() -> u8, g: impl Copy) -> u8 { 7 }").unwrap(), "{ 7 }");
        for text in ["trait T { fn a(); } mod m { const N: u8 = 7; }", "const fn a() -> u8 { 7 }", "fn a() -> impl Copy { 7 }"] {
            assert_eq!(body(text), None, "{text}");
        }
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
