//! Reads the text files that commands take as input, tolerating the output of editors, Windows and spreadsheets.
//!
//! It handles byte-order marks, UTF-16, any line ending and a Markdown fence around the whole text. Line numbers are preserved for
//! diagnostics. Input that cannot be decoded unambiguously, such as a legacy code page, is rejected with the line number and a fix.
//!
//! Parsing is left to the caller; see `csv_table` for tables.

use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};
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
        let is_binary = BINARY_SIGNATURES.iter().any(|(signature, _)| bytes.starts_with(signature));
        let is_unicode = Encoding::for_bom(bytes).is_some() || bytes.contains(&0) || std::str::from_utf8(bytes).is_ok();
        if is_binary || is_unicode { decode(bytes) } else { decode(encoding_rs::mem::decode_latin1(bytes).as_bytes()) }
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
    if let Some((_, format_name)) = BINARY_SIGNATURES.iter().find(|(signature, _)| bytes.starts_with(signature)) {
        return Err(format!("it is {format_name}, not a text file: export it as plain text, or as CSV for a table"));
    }
    let (encoding, bom_len) = Encoding::for_bom(bytes).unwrap_or((guess_encoding(bytes), 0));
    let bytes = &bytes[bom_len..];
    let Some(text) = encoding.decode_without_bom_handling_and_without_replacement(bytes) else {
        return Err(encoding_error(bytes, encoding));
    };
    if let Some(offset) = text.find('\0') {
        return Err(format!("line {} contains a NUL byte: save the file as UTF-8", line_at(&text, offset)));
    }
    // Spreadsheets still offer the CR line endings of classic Mac OS.
    let text = if text.contains('\n') { text.into_owned() } else { text.replace('\r', "\n") };
    Ok(strip_markdown_fence(text))
}

/// The magic numbers of formats that are passed by mistake instead of text.
const BINARY_SIGNATURES: &[(&[u8], &str)] = &[
    (b"PK\x03\x04", "a workbook, a document or an archive"),
    (b"\xd0\xcf\x11\xe0", "a workbook or a document"),
    (b"%PDF", "a PDF"),
    (b"{\\rtf", "an RTF document"),
    (b"\x1f\x8b", "compressed"),
];

/// Guesses the encoding of a text without a byte-order mark. In UTF-16, one byte of each ASCII character is zero.
fn guess_encoding(bytes: &[u8]) -> &'static Encoding {
    let count_zeros = |from: usize| bytes.iter().skip(from).step_by(2).filter(|byte| **byte == 0).count();
    let (even_zeros, odd_zeros) = (count_zeros(0), count_zeros(1));
    match bytes.len() / 4 {
        threshold if odd_zeros > threshold && even_zeros == 0 => UTF_16LE,
        threshold if even_zeros > threshold && odd_zeros == 0 => UTF_16BE,
        _ => UTF_8,
    }
}

fn encoding_error(bytes: &[u8], encoding: &'static Encoding) -> String {
    if encoding != UTF_8 {
        return format!("it is truncated or damaged {}: save it as UTF-8", encoding.name());
    }
    let valid_prefix = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let context: String = valid_prefix.rsplit(['\n', '\r']).next().unwrap_or_default().chars().rev().take(20).collect();
    let context: String = context.chars().rev().collect();
    format!(
        "line {} is not UTF-8 after `{context}`. Legacy encodings such as Windows-1252 and Latin-1 cannot be detected: save the file as \
         UTF-8",
        line_at(valid_prefix, valid_prefix.len())
    )
}

/// Returns the line number of a byte offset, counting from 1.
fn line_at(text: &str, offset: usize) -> usize {
    text.as_bytes()[..offset].iter().filter(|byte| **byte == b'\n').count() + 1
}

/// Removes a Markdown fence around the whole text, preserving line numbers.
fn strip_markdown_fence(text: String) -> String {
    const FENCE: &str = "```";
    let trimmed_text = text.trim();
    let is_fenced = trimmed_text.len() > 2 * FENCE.len() && trimmed_text.starts_with(FENCE) && trimmed_text.ends_with(FENCE);
    let Some((opening_fence, rest)) = trimmed_text.split_once('\n').filter(|_| is_fenced) else { return text };
    let leading_whitespace_len = text.len() - text.trim_start().len();
    let lines_above = line_at(&text, leading_whitespace_len + opening_fence.len());
    format!("{}{}", "\n".repeat(lines_above), rest.trim_end_matches('`'))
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
            little_endian,
            big_endian,
            text.replace('\n', "\r").into_bytes(),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:x?}");
        }
        assert_eq!(decode(b"\n```toml\na = 1\n```\n").as_deref(), Ok("\n\na = 1\n"));
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn undecodable_text_is_rejected_with_line_number() {
        for (bytes, expected_message) in [
            (&b"a = 1\nb = \"Z\xfcrich\"\n"[..], "line 2 is not UTF-8 after `b = \"Z`"),
            (b"a\nb\0c", "line 2 contains a NUL byte"),
            (b"PK\x03\x04xyz", "a workbook"),
            (b"\xff\xfea\0b", "damaged UTF-16LE"),
        ] {
            let error = decode(bytes).expect_err(expected_message);
            assert!(error.contains(expected_message), "{error}");
        }
    }
}
