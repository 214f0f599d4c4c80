//! Reads the text files that commands take as input.
//!
//! A file is UTF-8, unless its byte-order mark says UTF-16. Any other file is rejected with the line number and a fix.
//!
//! Parsing is left to the caller; see `csv_table` for tables.

use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use encoding_rs::{Encoding, UTF_8};
use std::fs::File;
use std::io::Read;
use std::path::Path;

const FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads and decodes a file. `-` is standard input.
pub(crate) fn read(file: &Path) -> CliResult<String> {
    read_up_to(file, FILE_BYTES_MAX)
}

/// Like [`read`], with another limit.
pub(crate) fn read_up_to(file: &Path, bytes_max: u64) -> CliResult<String> {
    read_with(file, bytes_max, decode)
}

/// Like [`read`], for a format that is defined as Latin-1, such as Java's properties. Text that is not UTF-8 or UTF-16 is read as that.
pub(crate) fn read_utf8_or_latin1(file: &Path) -> CliResult<String> {
    read_with(file, FILE_BYTES_MAX, |bytes| {
        let is_unicode = Encoding::for_bom(bytes).is_some() || std::str::from_utf8(bytes).is_ok();
        if is_unicode { decode(bytes) } else { decode(encoding_rs::mem::decode_latin1(bytes).as_bytes()) }
    })
}

fn read_with(file: &Path, bytes_max: u64, decode: fn(&[u8]) -> Result<String, String>) -> CliResult<String> {
    let read_failure = |reason: String| Failure::new(ExitStatus::InvalidInput, format!("cannot read {}: {reason}", file.display()));
    let mut bytes = Vec::new();
    let read_result = if file == Path::new("-") {
        std::io::stdin().lock().take(bytes_max + 1).read_to_end(&mut bytes)
    } else {
        File::open(file).and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes))
    };
    read_result.map_err(|error| read_failure(error.to_string()))?;
    if bytes.len() as u64 > bytes_max {
        return Err(read_failure(format!("it is larger than {} MiB, the limit for text files", bytes_max >> 20)));
    }
    decode(&bytes).map_err(read_failure)
}

/// Decodes the contents of a text file.
pub(crate) fn decode(bytes: &[u8]) -> Result<String, String> {
    let (text, encoding, has_errors) = UTF_8.decode(bytes);
    let line_of = |character: char| text.split('\n').position(|line| line.contains(character)).map(|index| index + 1);

    if let Some(line) = line_of('\0') {
        return Err(format!(
            "line {line} contains a NUL byte, as in a binary file or UTF-16 without a byte-order mark: save it as UTF-8 text"
        ));
    }
    if has_errors && let Some(line) = line_of(char::REPLACEMENT_CHARACTER) {
        return Err(format!("line {line} is not {}: save the file as UTF-8 text", encoding.name()));
    }
    Ok(text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn all_supported_encodings_decode_identically() {
        let text = "a = \"Zürich\"\nb = 2\n";
        let (little_endian, big_endian) = (utf16(text, u16::to_le_bytes), utf16(text, u16::to_be_bytes));
        let with_bom = |bom: &[u8], bytes: &[u8]| [bom, bytes].concat();
        for bytes in [
            text.as_bytes().to_vec(),
            with_bom(b"\xef\xbb\xbf", text.as_bytes()),
            with_bom(b"\xff\xfe", &little_endian),
            with_bom(b"\xfe\xff", &big_endian),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:x?}");
        }
        assert_eq!(decode("\u{fffd}".as_bytes()).as_deref(), Ok("\u{fffd}"));
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn undecodable_text_is_rejected_with_line_number() {
        for (bytes, expected_message) in [
            (&b"a = 1\nb = \"Z\xfcrich\"\n"[..], "line 2 is not UTF-8"),
            (b"a\nb\0c", "line 2 contains a NUL byte"),
            (b"PK\x03\x04\x14\0", "a binary file"),
            (b"a\0b\0", "UTF-16 without a byte-order mark"),
            (b"\xff\xfea\0b", "line 1 is not UTF-16LE"),
        ] {
            let error = decode(bytes).expect_err(expected_message);
            assert!(error.contains(expected_message), "{error}");
        }
    }
}
