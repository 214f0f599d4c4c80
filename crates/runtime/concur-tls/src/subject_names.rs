//! The spellings of a certificate's subject that ZooKeeper's ACLs may hold.
//!
//! ZooKeeper compares the text of Java's `X500Principal.getName()`. Unlike the form of RFC 4514 that `x509-cert` prints, that text has
//! keywords for only nine attributes, and escapes every `=` and `#`.

use crate::certificate_info::decode_string;
use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::der::asn1::Any;
use x509_cert::der::{Encode, Tag, Tagged};
use x509_cert::name::{Name, RelativeDistinguishedName};

/// RFC 2253, section 2.3.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// Returns a value's text, or `None` if the value is printed in hexadecimal.
type Decoder = fn(&Any) -> Option<String>;

/// The distinct spellings, beginning with that of current Java.
pub(crate) fn spellings(name: &Name) -> Vec<String> {
    let mut names = Vec::new();
    for spelling in [format_name(name, decode_by_type), format_name(name, decode_as_utf8), name.to_string()] {
        if !names.contains(&spelling) {
            names.push(spelling);
        }
    }
    names
}

fn format_name(name: &Name, decode: Decoder) -> String {
    let format_part =
        |part: &RelativeDistinguishedName| Vec::from_iter(part.iter().map(|attribute| format_attribute(attribute, decode))).join("+");
    let mut parts: Vec<_> = name.iter_rdn().map(format_part).collect();
    parts.reverse();
    parts.join(",")
}

fn format_attribute(attribute: &AttributeTypeAndValue, decode: Decoder) -> String {
    let oid = attribute.oid.to_string();
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == oid).map(|(_, keyword)| *keyword);
    if let Some((keyword, text)) = keyword.zip(decode(&attribute.value)) {
        return format!("{keyword}={}", escape(&text));
    }
    let digits = base16ct::lower::encode_string(&attribute.value.to_der().unwrap_or_default());
    format!("{}=#{digits}", keyword.unwrap_or(&oid))
}

/// Java 25 decodes each string type in its own character set.
fn decode_by_type(value: &Any) -> Option<String> {
    match value.tag() {
        Tag::Utf8String | Tag::BmpString => decode_string(value),
        Tag::PrintableString | Tag::TeletexString | Tag::Ia5String | Tag::GeneralString => {
            Some(value.value().iter().copied().map(char::from).collect())
        }
        _ => None,
    }
}

/// Java 17 decodes every string type as UTF-8. UTF-16 without a zero byte could then read as another client's name, so it is excepted.
fn decode_as_utf8(value: &Any) -> Option<String> {
    let is_ambiguous = value.tag() == Tag::BmpString && !value.value().contains(&0);
    decode_by_type(value).map(|text| if is_ambiguous { text } else { String::from_utf8_lossy(value.value()).into_owned() })
}

fn escape(text: &str) -> String {
    const BLANKS: [char; 2] = [' ', '\r'];
    let interior = text.len() - text.trim_start_matches(BLANKS).len()..text.trim_end_matches(BLANKS).len();
    let mut escaped = String::new();
    for (index, character) in text.char_indices() {
        match character {
            '\0' => escaped.push_str("\\00"),
            _ if "\"#+,;<=>\\".contains(character) || !interior.contains(&index) => escaped.extend(['\\', character]),
            _ => escaped.push(character),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_the_spellings_of_java_25_java_17_and_rfc_4514() {
        let cases: [(&str, &[&str]); 10] = [
            ("CN=a+UID=b,STREET=s,L=l,ST=t,OU=u,O=Zoë\\, Inc,DC=d,C=CH", &["CN=a+UID=b,STREET=s,L=l,ST=t,OU=u,O=Zoë\\, Inc,DC=d,C=CH"]),
            ("1.2.840.113549.1.9.1=#1603614062,CN=a", &["1.2.840.113549.1.9.1=#1603614062,CN=a", "EMAIL=a@b,CN=a"]),
            ("2.5.4.5=#130137", &["2.5.4.5=#130137", "SERIALNUMBER=7"]),
            ("CN=#0c04613d6223", &["CN=a\\=b\\#", "CN=a=b#"]),
            ("CN=#0c0720206120622020", &["CN=\\ \\ a b\\ \\ ", "CN=\\  a b \\ "]),
            ("CN=#0c03610900", &["CN=a\t\\00", "CN=a\\09\\00"]),
            ("CN=#120137", &["CN=#120137", "2.5.4.3=#120137"]),
            ("CN=#140261fc", &["CN=aü", "CN=a\u{fffd}", "2.5.4.3=#140261fc"]),
            ("CN=#1e020061", &["CN=a", "CN=\\00a", "2.5.4.3=#1e020061"]),
            // Java 17 prints `CN=root`.
            ("CN=#1e04726f6f74", &["CN=\u{726f}\u{6f74}", "2.5.4.3=#1e04726f6f74"]),
        ];
        for (name, expected) in cases {
            assert_eq!(spellings(&name.parse().unwrap()), expected, "{name}");
        }
    }
}
