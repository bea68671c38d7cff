//! Explains the errors of parsers to those who wrote the file.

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
    let hint = non_breaking_space_hint(text, 0).map_or_default(|hint| format!("\n{hint}"));
    format!("{}{hint}", plain.as_deref().unwrap_or(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_breaking_space_is_found() {
        assert_eq!(non_breaking_space_hint("a: b\n", 0), None);
        assert!(non_breaking_space_hint("a: b\nc:\u{a0}d\n", 3).unwrap().starts_with("line 5 "));
    }
}
