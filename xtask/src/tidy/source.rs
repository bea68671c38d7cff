//! Checks Rust source files: where `unsafe` is allowed, and how long a file may be.

use super::Finding;

/// Directories of the crates that call C libraries and the kernel.
const UNSAFE_ALLOWED: &[&str] = &["hostd/libvirt/", "hostd/rbd/", "lib/sys/"];

/// Maximum lines of code of a file, without tests.
const LONGEST: usize = 600;

#[derive(Debug, Clone)]
pub(super) struct SourceFile {
    /// Path relative to the checkout.
    pub(super) path: String,
    pub(super) text: String,
}

/// `unsafe` is allowed only in the crates that need it.
pub(super) fn no_unsafe(files: &[SourceFile]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| !UNSAFE_ALLOWED.iter().any(|dir| file.path.starts_with(dir))) {
        let code = bare_code(&file.text);
        for (number, line) in code.lines().enumerate() {
            // Allowing the lint counts as using unsafe code.
            if words(line).any(|word| word == "unsafe" || word == "unsafe_code") {
                findings.push(Finding {
                    rule: "unsafe",
                    what: format!("{}:{} uses unsafe", file.path, number + 1),
                    why: "memory errors can then occur in only three crates",
                    fix: format!("move it behind a safe function of one of: {}", UNSAFE_ALLOWED.join(", ")),
                });
            }
        }
    }
    findings
}

/// Files must not be longer than the limit.
pub(super) fn length(files: &[SourceFile]) -> Vec<Finding> {
    files
        .iter()
        .filter(|file| !is_test_file(&file.path))
        .map(|file| (file, code_lines(&file.text)))
        .filter(|(_, lines)| *lines > LONGEST)
        .map(|(file, lines)| Finding {
            rule: "length",
            what: format!("{} has {lines} lines of code without its tests", file.path),
            why: "files with more than 600 lines usually have more than one purpose and are hard to read",
            fix: "move code with a separate purpose to a new file".to_owned(),
        })
        .collect()
}

fn is_test_file(path: &str) -> bool {
    path.ends_with("tests.rs") || path.split('/').any(|part| matches!(part, "tests" | "benches" | "generated"))
}

/// Counts the lines of code: not blank, no comment, and not in a test module at the end.
fn code_lines(text: &str) -> usize {
    let code = bare_code(text);
    let mut count = 0;
    let mut lines = code.lines().peekable();
    while let Some(line) = lines.next() {
        let opens_tests = line.trim() == "#[cfg(test)]"
            && lines.peek().is_some_and(|next| next.trim_start().starts_with("mod ") && next.contains('{'));
        if opens_tests {
            break;
        }
        count += usize::from(!line.trim().is_empty());
    }
    count
}

/// The words of a line of code.
fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|character: char| !(character.is_alphanumeric() || character == '_')).filter(|word| !word.is_empty())
}

/// Replaces the contents of comments, strings and character literals by blanks, and keeps the line breaks.
fn bare_code(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = vec![b' '; bytes.len()];
    let mut at = 0;
    while at < bytes.len() {
        let rest = &bytes[at..];
        let end = if rest.starts_with(b"//") {
            at + rest.iter().position(|byte| *byte == b'\n').unwrap_or(rest.len())
        } else if rest.starts_with(b"/*") {
            at + block_comment(rest)
        } else if let Some(length) = raw_string(bytes, at) {
            at + length
        } else if rest[0] == b'"' {
            at + quoted(rest, b'"')
        } else if rest[0] == b'\'' {
            at + character(rest)
        } else {
            out[at] = bytes[at];
            at + 1
        };
        at = end.max(at + 1);
    }
    for (to, from) in out.iter_mut().zip(bytes) {
        if *from == b'\n' {
            *to = b'\n';
        }
    }
    // Bytes of code outside ASCII were copied one by one and in order, so the text is still UTF-8.
    String::from_utf8_lossy(&out).into_owned()
}

/// Length of a block comment, including nested ones.
fn block_comment(rest: &[u8]) -> usize {
    let (mut depth, mut at) = (0_usize, 0);
    while at < rest.len() {
        if rest[at..].starts_with(b"/*") {
            depth += 1;
            at += 2;
        } else if rest[at..].starts_with(b"*/") {
            depth -= 1;
            at += 2;
            if depth == 0 {
                break;
            }
        } else {
            at += 1;
        }
    }
    at
}

/// Length of `r"…"`, `r#"…"#`, `br#"…"#` and the like, if one begins here.
fn raw_string(bytes: &[u8], at: usize) -> Option<usize> {
    let begins_a_word = at == 0 || !(bytes[at - 1].is_ascii_alphanumeric() || bytes[at - 1] == b'_');
    let rest = &bytes[at..];
    let prefix = [&b"br"[..], b"cr", b"r"].into_iter().find(|prefix| rest.starts_with(prefix))?;
    let hashes = rest[prefix.len()..].iter().take_while(|byte| **byte == b'#').count();
    let open = prefix.len() + hashes;
    if !begins_a_word || rest.get(open) != Some(&b'"') {
        return None;
    }
    let mut close = vec![b'#'; hashes + 1];
    close[0] = b'"';
    let inside = &rest[open + 1..];
    let length = inside
        .windows(close.len())
        .position(|window| window == close)
        .map_or(inside.len(), |found| found + close.len());
    Some(open + 1 + length)
}

/// Length of a quoted string with backslash escapes.
fn quoted(rest: &[u8], quote: u8) -> usize {
    let mut at = 1;
    while at < rest.len() {
        match rest[at] {
            b'\\' => at += 2,
            byte if byte == quote => return at + 1,
            _ => at += 1,
        }
    }
    rest.len()
}

/// Length of a character literal, or 1 if the apostrophe begins a lifetime.
fn character(rest: &[u8]) -> usize {
    match rest {
        [_, b'\\', ..] => quoted(rest, b'\''),
        // One character, up to four bytes long, and the closing apostrophe.
        _ => rest
            .iter()
            .skip(2)
            .take(4)
            .position(|byte| *byte == b'\'')
            .filter(|offset| *offset == 0 || rest[1] >= 0x80)
            .map_or(1, |offset| offset + 3),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(path: &str, text: &str) -> SourceFile {
        SourceFile { path: path.to_owned(), text: text.to_owned() }
    }

    #[test]
    fn unsafe_is_found_with_its_line() {
        let findings = no_unsafe(&[file("model/src/lib.rs", "fn f() {\n    unsafe { g() }\n}\n")]);
        assert_eq!(findings.len(), 1);
        assert!(findings[0].what.starts_with("model/src/lib.rs:2"), "{}", findings[0]);
    }

    #[test]
    fn allowing_the_unsafe_lint_is_found() {
        assert_eq!(no_unsafe(&[file("raft/src/lib.rs", "#![expect(unsafe_code, reason = \"fast\")]\n")]).len(), 1);
    }

    #[test]
    fn unsafe_is_allowed_in_ffi_crates() {
        assert_eq!(no_unsafe(&[file("lib/sys/src/kvm.rs", "unsafe { ioctl() }")]), []);
        assert_eq!(no_unsafe(&[file("hostd/libvirt/src/ffi.rs", "unsafe { call() }")]), []);
    }

    #[test]
    fn unsafe_in_comments_strings_and_names_is_ignored() {
        let text = "// unsafe\n/* unsafe /* unsafe */ unsafe */\nlet a = \"unsafe \\\" unsafe\";\nlet b = r#\"unsafe \" unsafe\"#;\n\
                    let c = '\"'; let unsafely = b'\\''; fn f<'unsafe_life>() {}\n";
        assert_eq!(no_unsafe(&[file("model/src/lib.rs", text)]), []);
    }

    #[test]
    fn unsafe_after_lifetime_or_non_ascii_char_is_found() {
        assert_eq!(no_unsafe(&[file("a.rs", "fn f<'a>(x: &'a str) { unsafe {} }")]).len(), 1);
        assert_eq!(no_unsafe(&[file("a.rs", "let x = 'é'; unsafe {}")]).len(), 1);
    }

    #[test]
    fn too_long_file_is_found() {
        let findings = length(&[file("a/src/lib.rs", &"let x = 1;\n".repeat(601))]);
        assert_eq!(findings.len(), 1);
        assert!(findings[0].what.contains("601 lines"), "{}", findings[0]);
        assert_eq!(length(&[file("a/src/lib.rs", &"let x = 1;\n".repeat(600))]), []);
    }

    #[test]
    fn comments_blank_lines_and_tests_are_not_counted() {
        let text = format!(
            "{}{}#[cfg(test)]\nmod tests {{\n{}}}\n",
            "// why\n\n".repeat(500),
            "code();\n".repeat(10),
            "test();\n".repeat(900)
        );
        assert_eq!(code_lines(&text), 10);
        assert_eq!(length(&[file("a/src/foo/tests.rs", &"test();\n".repeat(900))]), []);
        assert_eq!(length(&[file("tests/integration/src/lib.rs", &"test();\n".repeat(900))]), []);
    }
}
