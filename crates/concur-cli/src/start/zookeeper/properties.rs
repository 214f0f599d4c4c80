//! Parses Java's properties format, in which `zoo.cfg` is written.
//!
//! A key ends at the first unescaped `=`, `:` or blank. A line that ends in an odd number of backslashes continues on the next one, and
//! `#` and `!` begin a comment only at the start of a line. Like ZooKeeper, the parser trims keys and values.

/// One key of a properties file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Property {
    pub(super) key: String,
    pub(super) value: String,
    /// The line on which it begins, counting from 1.
    pub(super) line: usize,
}

/// Returns the properties in file order, or the line number and description of an error.
pub(super) fn parse(text: &str) -> Result<Vec<Property>, (usize, String)> {
    let text = text.replace("\r\n", "\n");
    let mut lines = text.split(['\n', '\r']).map(|line| line.trim_start_matches(is_blank)).zip(1..);
    let mut properties = Vec::new();
    while let Some((first_line, line)) = lines.next() {
        if first_line.is_empty() || first_line.starts_with(['#', '!']) {
            continue;
        }
        let (mut logical_line, mut part) = (String::new(), first_line);
        while is_continued(part) {
            logical_line.push_str(&part[..part.len() - 1]);
            part = lines.next().map_or("", |(next_part, _)| next_part);
        }
        logical_line.push_str(part);
        let (key, value) = split_entry(&logical_line);
        let decode = |text| unescape(text).map(|text| text.trim_matches(is_blank).to_owned()).map_err(|problem| (line, problem));
        if !logical_line.is_empty() {
            properties.push(Property { key: decode(key)?, value: decode(value)?, line });
        }
    }
    Ok(properties)
}

/// Besides Java's blanks, this accepts the no-break spaces of text that was copied from a web page, and the byte-order marks of files
/// that were concatenated.
fn is_blank(character: char) -> bool {
    character.is_whitespace() || character == '\u{feff}'
}

fn is_continued(line: &str) -> bool {
    line.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1
}

fn split_entry(line: &str) -> (&str, &str) {
    let mut is_escaped = false;
    let ends_key = |character: char| {
        let is_end = !is_escaped && (matches!(character, '=' | ':') || is_blank(character));
        is_escaped = !is_escaped && character == '\\';
        is_end
    };
    let (key, rest) = line.split_at(line.find(ends_key).unwrap_or(line.len()));
    let rest = rest.trim_start_matches(is_blank);
    (key, rest.strip_prefix(['=', ':']).unwrap_or(rest))
}

fn unescape(text: &str) -> Result<String, String> {
    // An escape is one UTF-16 unit, so a character may need two.
    let (mut units, mut characters) = (Vec::new(), text.chars());
    while let Some(character) = characters.next() {
        let character = match if character == '\\' { characters.next() } else { None } {
            None => character,
            Some('t') => '\t',
            Some('n') => '\n',
            Some('r') => '\r',
            Some('f') => '\x0c',
            Some('u') => {
                let digits: String = characters.by_ref().take(4).collect();
                let is_hex = digits.len() == 4 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
                let unit = u16::from_str_radix(&digits, 16).ok().filter(|_| is_hex);
                units.push(unit.ok_or_else(|| format!("`\\u{digits}` needs four hexadecimal digits; write `\\\\` for a backslash"))?);
                continue;
            }
            Some(other) => other,
        };
        units.extend_from_slice(character.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).map_err(|_| "a `\\u` escape is half of a surrogate pair".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: &str) -> Vec<(String, String)> {
        parse(text).unwrap().into_iter().map(|property| (property.key, property.value)).collect()
    }

    #[test]
    fn all_spellings_of_an_entry_are_equal() {
        let spellings = [
            "a.b=c:1",
            "a.b = c:1 \t",
            "a.b:c:1",
            "  a.b   c:1",
            "a.b\t: c\\:1\r\n",
            "a.b=c\\\r\n    :1",
            "a.\\\n b=\\u0063:1\\",
            "# a comment \\\na.b=c:1\r! another",
            "\u{a0}a.b\u{a0}=\u{a0}c:1\u{a0}",
        ];
        for text in spellings {
            assert_eq!(pairs(text), [("a.b".to_owned(), "c:1".to_owned())], "{text:?}");
        }
    }

    #[test]
    fn escapes_and_separators_follow_java() {
        for (text, key, value) in [
            ("a\\=b\\ c=d", "a=b c", "d"),
            ("a==b", "a", "=b"),
            ("a", "a", ""),
            ("a=b # c", "a", "b # c"),
            ("a=b\\\\\nc", "a", "b\\"),
            ("a=b\\\n#c", "a", "b#c"),
            ("a=\\ud83e\\udd80x\\ty", "a", "🦀x\ty"),
        ] {
            assert_eq!(pairs(text)[0], (key.to_owned(), value.to_owned()), "{text:?}");
        }
    }

    #[test]
    fn errors_have_the_line_of_their_entry() {
        assert_eq!(parse("a=\\\n1\n\nb=c:\\users").unwrap_err().0, 4);
        assert!(parse("a=\\ud83e").is_err() && parse("a=\\u+123").is_err());
    }
}
