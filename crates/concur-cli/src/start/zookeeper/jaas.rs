//! Parses a JAAS login configuration, which holds the users of SASL DIGEST-MD5:
//!
//! ```text
//! Server {
//!     org.apache.zookeeper.server.auth.DigestLoginModule required
//!     user_kafka="secret";
//! };
//! ```
//!
//! The file holds passwords, so errors give a line number and never quote it.

use std::iter::Peekable;
use std::str::Chars;

/// One login module of a section.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LoginModule {
    pub(super) section: String,
    /// The line on which its section begins.
    pub(super) section_line: usize,
    pub(super) class: String,
    pub(super) options: Vec<(String, String)>,
}

/// Returns the modules of all sections, or the line number and description of an error.
pub(super) fn parse(text: &str) -> Result<Vec<LoginModule>, (usize, String)> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut lexer = Lexer { characters: text.chars().peekable(), line: 1 };
    parse_sections(&mut lexer).map_err(|expectation| (lexer.line, format!("expected {expectation}")))
}

/// Replaces each `${NAME}` with that system property, and `${/}` with a slash. As in Java, `${{…}}` and an unclosed `${` stay as they are.
/// Returns `None` if a property is missing or the placeholders leave nothing.
pub(super) fn expand<'p>(value: &str, property: impl Fn(&str) -> Option<&'p str>) -> Option<String> {
    let (mut expanded, mut rest) = (String::new(), value);
    while let Some((before, placeholder)) = rest.split_once("${") {
        let is_literal = placeholder.starts_with('{');
        let Some((name, after)) = placeholder.split_once(if is_literal { "}}" } else { "}" }) else { break };
        match name {
            _ if is_literal => expanded.extend([before, "${", name, "}}"]),
            "/" => expanded.extend([before, "/"]),
            _ => expanded.extend([before, property(name)?]),
        }
        rest = after;
    }
    Some(expanded + rest).filter(|expanded| !expanded.is_empty() || value.is_empty())
}

fn parse_sections(lexer: &mut Lexer<'_>) -> Result<Vec<LoginModule>, &'static str> {
    let mut modules = Vec::new();
    loop {
        let section = match lexer.next_token()? {
            Token::End => return Ok(modules),
            Token::Symbol(';') => continue,
            token => token.into_text("the name of a section, such as `Server`")?,
        };
        let section_line = lexer.line;
        lexer.next_token()?.expect_symbol('{', "`{`")?;
        loop {
            let class = match lexer.next_token()? {
                Token::Symbol('}') => break,
                token => token.into_text("a login module or `}`")?,
            };
            let flags = ["required", "requisite", "sufficient", "optional"];
            if !matches!(lexer.next_token()?, Token::Text(flag) if flags.contains(&flag.to_lowercase().as_str())) {
                return Err("`required` after the login module; only a module's last option ends in `;`");
            }
            modules.push(LoginModule { section: section.clone(), section_line, class, options: parse_options(lexer)? });
        }
    }
}

fn parse_options(lexer: &mut Lexer<'_>) -> Result<Vec<(String, String)>, &'static str> {
    let mut options = Vec::new();
    loop {
        let name = match lexer.next_token()? {
            Token::Symbol(';') => return Ok(options),
            token => token.into_text("an option or `;`")?,
        };
        lexer.next_token()?.expect_symbol('=', "`=`")?;
        options.push((name, lexer.next_token()?.into_text("a value in double quotes")?));
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Token {
    /// A word, or a string without its quotes.
    Text(String),
    Symbol(char),
    End,
}

impl Token {
    fn into_text(self, expectation: &'static str) -> Result<String, &'static str> {
        if let Self::Text(text) = self { Ok(text) } else { Err(expectation) }
    }

    fn expect_symbol(self, symbol: char, expectation: &'static str) -> Result<(), &'static str> {
        if self == Self::Symbol(symbol) { Ok(()) } else { Err(expectation) }
    }
}

struct Lexer<'t> {
    characters: Peekable<Chars<'t>>,
    line: usize,
}

impl Lexer<'_> {
    fn next_token(&mut self) -> Result<Token, &'static str> {
        let is_word_part = |character: &char| {
            character.is_alphanumeric() || "._-$*".contains(*character) || !character.is_ascii() && !character.is_whitespace()
        };
        loop {
            match self.next_character() {
                None => return Ok(Token::End),
                Some(character) if character.is_whitespace() => {}
                Some('/') if self.characters.next_if_eq(&'*').is_some() => {
                    while self.next_character().ok_or("`*/`")? != '*' || self.characters.next_if_eq(&'/').is_none() {}
                }
                // Java's tokenizer takes a single slash for the start of a comment too.
                Some('/') => while self.characters.next_if(|character| *character != '\n').is_some() {},
                Some(quote @ ('"' | '\'')) => return self.read_string(quote).map(Token::Text),
                Some(first) if is_word_part(&first) => {
                    let rest = std::iter::from_fn(|| self.characters.next_if(is_word_part));
                    return Ok(Token::Text(std::iter::once(first).chain(rest).collect()));
                }
                Some(symbol) => return Ok(Token::Symbol(symbol)),
            }
        }
    }

    fn next_character(&mut self) -> Option<char> {
        self.characters.next().inspect(|character| self.line += usize::from(*character == '\n'))
    }

    fn read_string(&mut self, quote: char) -> Result<String, &'static str> {
        let mut text = String::new();
        loop {
            match self.characters.next_if(|character| *character != '\n').ok_or("a closing quote")? {
                character if character == quote => return Ok(text),
                '\\' => text.push(self.read_escape().ok_or("a closing quote")?),
                character => text.push(character),
            }
        }
    }

    fn read_escape(&mut self) -> Option<char> {
        let first = self.next_character()?;
        let Some(mut code) = first.to_digit(8) else {
            let controls = [('a', '\x07'), ('b', '\x08'), ('f', '\x0c'), ('n', '\n'), ('r', '\r'), ('t', '\t'), ('v', '\x0b')];
            return Some(controls.iter().find(|(letter, _)| *letter == first).map_or(first, |(_, control)| *control));
        };
        for _ in 0..if code <= 3 { 2 } else { 1 } {
            let Some(digit) = self.characters.next_if(|character| character.is_digit(8)) else { break };
            code = code * 8 + digit.to_digit(8)?;
        }
        char::from_u32(code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_are_read_with_comments_and_escapes() {
        let text =
            "/* users **/ Server {\r\n a.B required // the users\n user_a=\"p;//\\\"\\101\"\n user_b = plain;\n};\nClient { c optional; };";
        let modules = parse(text).unwrap();
        assert_eq!(modules[0].options, [("user_a".to_owned(), "p;//\"A".to_owned()), ("user_b".to_owned(), "plain".to_owned())]);
        assert_eq!((modules[0].class.as_str(), modules[1].section.as_str(), modules.len()), ("a.B", "Client", 2));
    }

    #[test]
    fn carriage_return_ends_a_comment() {
        assert_eq!(parse("// users\rS { a required u=p€; };").unwrap()[0].options, [("u".to_owned(), "p€".to_owned())]);
    }

    #[test]
    fn placeholders_expand_as_in_java() {
        let property = |name: &str| [("a", "${b}"), ("empty", "")].into_iter().find(|(known, _)| *known == name).map(|(_, value)| value);
        for (value, expected) in [
            ("x${a}${/}${empty}$a", Some("x${b}/$a")),
            ("${{a}}${a}${a", Some("${{a}}${b}${a")),
            ("${{a}${a}", Some("${{a}${a}")),
            ("", Some("")),
            ("${empty}", None),
            ("x${b}", None),
        ] {
            assert_eq!(expand(value, property).as_deref(), expected, "{value}");
        }
    }

    #[test]
    fn errors_have_a_line_and_no_password() {
        for (text, line) in
            [("S {\n a required\n user_a=\"secret\";\n user_b=\"secret\";\n};", 4), ("S { a required\nu=\"secret;\n};", 2), ("S {", 1)]
        {
            let (error_line, problem) = parse(text).unwrap_err();
            assert!(error_line == line && !problem.contains("secret"), "{error_line}: {problem}");
        }
    }
}
