//! Text files as people save them: UTF-8 with or without a byte-order mark, and UTF-16, which Windows tools write.

use std::io;

use thiserror::Error;

/// Why bytes are not text.
#[derive(Debug, Error, Clone, PartialEq, Eq)]
pub enum TextDecodeError {
    #[error("line {line} is not UTF-8 text; save the file with the encoding UTF-8")]
    Utf8 { line: usize },
    #[error("the file starts like UTF-16 text, but is not; save it with the encoding UTF-8")]
    Utf16,
}

impl From<TextDecodeError> for io::Error {
    fn from(error: TextDecodeError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Decodes the content of a text file, without its byte-order mark.
///
/// # Errors
/// The bytes are neither UTF-8 nor, with a byte-order mark, UTF-16.
pub fn decode(bytes: &[u8]) -> Result<String, TextDecodeError> {
    match bytes {
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes),
        _ => {
            let text = std::str::from_utf8(bytes).map_err(|error| TextDecodeError::Utf8 {
                line: bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count(),
            })?;
            Ok(text.strip_prefix('\u{feff}').unwrap_or(text).to_owned())
        }
    }
}

fn decode_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, TextDecodeError> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    if !rest.is_empty() {
        return Err(TextDecodeError::Utf16);
    }
    char::decode_utf16(pairs.iter().map(|pair| unit(*pair)))
        .collect::<Result<_, _>>()
        .map_err(|_| TextDecodeError::Utf16)
}

/// A hint if the text has a non-breaking space, which is copied with text from web pages and looks like a space. Parsers
/// reject it as if something else were wrong. `lines_before` is the number of lines before the text in its file.
pub fn non_breaking_space_hint(text: &str, lines_before: usize) -> Option<String> {
    let line = text.lines().position(|line| line.contains('\u{a0}'))? + 1 + lines_before;
    Some(format!("line {line} has a non-breaking space, which looks like a space; replace it with one"))
}

/// Rewords the error of a parser for this configuration file, whose author knows no Rust types.
pub fn explain_parse_error(message: &str, text: &str) -> String {
    let message = message.trim_end();
    let plain = message.rsplit_once(", expected ").and_then(|(found, expected)| {
        let expected = match expected {
            "u16" => "a whole number from 0 to 65535, without quotes",
            "u32" | "u64" => "a whole number from 0, without quotes",
            "a boolean" => "true or false, without quotes",
            "a sequence" => "a list in square brackets",
            "a string" | "path string" => "text in quotes",
            other if other.starts_with("struct ") => "a section with its name in square brackets",
            _ => return None,
        };
        Some(format!("{found}, expected {expected}"))
    });
    let hint = non_breaking_space_hint(text, 0).map(|hint| format!("\n{hint}")).unwrap_or_default();
    format!("{}{hint}", plain.as_deref().unwrap_or(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_of_every_editor_is_decoded() {
        let text = "name: größe\r\n";
        let utf16 = |unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
            "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(unit).collect()
        };
        let with_bom = format!("\u{feff}{text}").into_bytes();
        for bytes in [text.as_bytes().to_vec(), with_bom, utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text));
        }
    }

    #[test]
    fn non_breaking_space_is_found() {
        assert_eq!(non_breaking_space_hint("a: b\n", 0), None);
        assert!(non_breaking_space_hint("a: b\nc:\u{a0}d\n", 3).unwrap().starts_with("line 5 "));
    }

    #[test]
    fn error_names_line() {
        assert_eq!(decode(b"name: web\nzone: gr\xfcn\n"), Err(TextDecodeError::Utf8 { line: 2 }));
        assert_eq!(decode(&[0xff, 0xfe, 0x41]), Err(TextDecodeError::Utf16));
    }
}
