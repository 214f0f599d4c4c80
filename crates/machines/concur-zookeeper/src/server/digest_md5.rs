//! The server's side of SASL DIGEST-MD5 (RFC 2831), for authentication only: ZooKeeper uses no integrity or privacy layer.

use crate::SaslUsers;
use base16ct::lower::encode_string as hex;
use md5::{Digest, Md5};
use std::collections::BTreeMap;
use subtle::ConstantTimeEq;

/// All ZooKeeper servers and clients use these two names.
const REALM: &str = "zk-sasl-md5";
const DIGEST_URI: &str = "zookeeper/zk-sasl-md5";
/// RFC 2831, section 2.1.2.
const RESPONSE_BYTES_MAX: usize = 4096;
const FIRST_USE: &str = "00000001";

type Directives = BTreeMap<String, String>;

pub(super) fn challenge(nonce: &[u8]) -> String {
    format!(r#"realm="{REALM}",nonce="{}",qop="auth",charset=utf-8,algorithm=md5-sess"#, hex(nonce))
}

/// Checks a client's response. Returns the user, and the token that proves that the server knows the password too.
pub(super) fn verify(token: &[u8], nonce: &[u8], users: &SaslUsers) -> Option<(String, String)> {
    if token.len() > RESPONSE_BYTES_MAX {
        return None;
    }
    let text = str::from_utf8(token).map_or_else(|_| token.iter().copied().map(char::from).collect(), str::to_owned);
    let directives = parse(&text)?;
    let get = |name: &str| directives.get(name).map(String::as_str);
    let is_for_this_challenge = get("nonce")? == hex(nonce)
        && get("nc")? == FIRST_USE
        && get("qop").is_none_or(|qop| qop == "auth")
        && get("realm").is_none_or(|realm| realm == REALM)
        && get("digest-uri")?.eq_ignore_ascii_case(DIGEST_URI);
    let (user, response) = (get("username").filter(|_| is_for_this_challenge)?, get("response")?);
    let password = users.0.get(user)?;
    // The RFC and Java hash a name or password in ISO 8859-1 where that is possible. Other clients always hash UTF-8.
    let encodings: [fn(&str) -> Vec<u8>; 2] = [latin1_or_utf8, |text| text.as_bytes().to_vec()];
    encodings.into_iter().find_map(|encode| {
        let secret = Md5::digest([user, get("realm").unwrap_or(""), password].map(encode).join(&b':'));
        let is_correct = compute(&secret, &directives, "AUTHENTICATE")?.as_bytes().ct_eq(response.as_bytes());
        let proof = compute(&secret, &directives, "").filter(|_| is_correct.into())?;
        Some((user.to_owned(), format!("rspauth={proof}")))
    })
}

/// The response value of section 2.1.2.1. As in ZooKeeper, `authzid` enters the hash but grants no identity.
fn compute(secret: &[u8], directives: &Directives, method: &str) -> Option<String> {
    let (nonce, cnonce) = (directives.get("nonce")?, directives.get("cnonce")?);
    let authzid = directives.get("authzid").map(|id| format!(":{id}")).unwrap_or_default();
    let a1 = hex(&Md5::digest([secret, format!(":{nonce}:{cnonce}{authzid}").as_bytes()].concat()));
    let a2 = hex(&Md5::digest(format!("{method}:{}", directives.get("digest-uri")?)));
    Some(hex(&Md5::digest(format!("{a1}:{nonce}:{FIRST_USE}:{cnonce}:auth:{a2}"))))
}

/// Parses `name=value,name="quoted \" value"`. A repeated name is an error.
fn parse(mut rest: &str) -> Option<Directives> {
    let mut directives = Directives::new();
    loop {
        rest = rest.trim_start_matches(|character: char| character == ',' || character.is_ascii_whitespace());
        if rest.is_empty() {
            return Some(directives);
        }
        let (name, after_name) = rest.split_once('=')?;
        let value;
        (value, rest) = match after_name.trim_start().strip_prefix('"') {
            Some(quoted) => unquote(quoted)?,
            None => {
                let (value, rest) = after_name.split_once(',').unwrap_or((after_name, ""));
                (value.trim().to_owned(), rest)
            }
        };
        if directives.insert(name.trim().to_ascii_lowercase(), value).is_some() {
            return None;
        }
    }
}

/// The text up to the closing quote, and the rest after it.
fn unquote(text: &str) -> Option<(String, &str)> {
    let (mut value, mut characters) = (String::new(), text.chars());
    loop {
        match characters.next()? {
            '"' => return Some((value, characters.as_str())),
            '\\' => value.push(characters.next()?),
            character => value.push(character),
        }
    }
}

fn latin1_or_utf8(text: &str) -> Vec<u8> {
    text.chars().map(u8::try_from).collect::<Result<_, _>>().unwrap_or_else(|_| text.as_bytes().to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_of_rfc_2831_has_its_stated_digests() {
        let directives =
            parse(r#"nonce="OA6MG9tEQGm2hh", nc=00000001,cnonce="OA6MHXh6VqTrRk",digest-uri="imap/elwood.innosoft.com""#).unwrap();
        let secret = Md5::digest("chris:elwood.innosoft.com:secret");
        assert_eq!(compute(&secret, &directives, "AUTHENTICATE").unwrap(), "d388dad90d4bbd760a152321f2143af7");
        assert_eq!(compute(&secret, &directives, "").unwrap(), "ea40f60335c427b5527b84dbabcdfffd");
    }

    #[test]
    fn quoted_values_keep_commas_and_escapes() {
        assert_eq!(parse(r#"a="x,\"y\\",B=z"#).unwrap(), [("a".into(), r#"x,"y\"#.into()), ("b".into(), "z".into())].into());
        for malformed in [r#"a="x"#, "a=1,a=2", "a", r#"a="x\"#] {
            assert_eq!(parse(malformed), None, "{malformed}");
        }
    }
}
