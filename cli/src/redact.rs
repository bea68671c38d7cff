//! Removes what may be a secret from text that leaves the site. In doubt, it removes too much.

use serde_json::Value;

const REMOVED: &str = "[removed]";
/// Parts of the names of fields whose values are removed; in lower case, without separators.
const SECRET_NAMES: [&str; 12] = [
    "passw",
    "passphrase",
    "secret",
    "token",
    "key",
    "authorization",
    "credential",
    "cookie",
    "userdata",
    "vendordata",
    "networkconfig",
    "annotations",
];
/// The secret of a token has 40 digits, and a key of Ceph 38 characters before its padding.
const MIN_KEY_LENGTH: usize = 32;

fn is_secret_name(name: &str) -> bool {
    let letters = name.to_ascii_lowercase().replace(['_', '-'], "");
    SECRET_NAMES.iter().any(|part| letters.contains(part))
}

pub(crate) fn document(value: &mut Value) {
    match value {
        Value::String(content) => *content = text(content),
        Value::Array(items) => items.iter_mut().for_each(document),
        Value::Object(fields) => {
            for (name, value) in fields {
                if is_secret_name(name) {
                    *value = REMOVED.into();
                } else {
                    document(value);
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

pub(crate) fn text(text: &str) -> String {
    let mut is_in_pem = false;
    let lines = text.split('\n').map(|line| {
        is_in_pem |= line.contains("-----BEGIN");
        if is_in_pem {
            is_in_pem = line.rfind("-----END") <= line.rfind("-----BEGIN");
            return REMOVED.to_owned();
        }
        keys(&named_values(&urls(line)))
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Keeps only scheme and server, because the path of a webhook is its password.
pub(crate) fn urls(line: &str) -> String {
    let (mut kept, mut rest) = (String::new(), line);
    while let Some((before, after)) = rest.split_once("://") {
        let (url, tail) = after.split_at(after.find([' ', '\t', '"']).unwrap_or(after.len()));
        let (authority, path) = url.split_at(url.find(['/', '?', '#']).unwrap_or(url.len()));
        // The password may contain a slash that nobody has escaped.
        let server = if path.contains('@') { REMOVED } else { authority.rsplit('@').next().unwrap_or_default() };
        kept.extend([before, "://", server, if path.len() > 1 { "/..." } else { path }]);
        rest = tail;
    }
    kept + rest
}

/// Cuts the line after `password=`, `"token":` and the like, because the end of a value is not certain.
fn named_values(line: &str) -> String {
    let is_named = |at: &usize| {
        let name = line[..*at].trim_end_matches([' ', '"', '\'', '\\']);
        let name = name.rsplit(|letter: char| !letter.is_ascii_alphanumeric() && !"_-".contains(letter)).next();
        name.is_some_and(is_secret_name)
    };
    let named = line.match_indices(['=', ':']).map(|(at, _)| at).find(is_named).map(|at| at + 1);
    // The last one begins every JSON Web Token.
    let marked =
        ["Bearer ", "Basic ", "--token ", "--password ", "#cloud-config", "whsec_", "eyJ"].map(|mark| line.find(mark));
    marked
        .into_iter()
        .flatten()
        .chain(named)
        .min()
        .map_or_else(|| line.to_owned(), |at| format!("{}{REMOVED}", &line[..at]))
}

/// Removes long runs of hexadecimal digits or Base64.
fn keys(line: &str) -> String {
    let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && !"+/".contains(letter);
    let parts = line.split_inclusive(is_separator).flat_map(|part| {
        let (run, separator) = part.split_at(part.trim_end_matches(is_separator).len());
        let is_hexadecimal =
            run.split(|letter: char| !letter.is_ascii_hexdigit()).any(|digits| digits.len() >= MIN_KEY_LENGTH);
        // Paths and names in camel case have fewer capitals.
        let is_base64 = run.len() >= MIN_KEY_LENGTH
            && run.matches(|letter: char| !letter.is_lowercase()).count() * 4 > run.len()
            && run.contains(char::is_uppercase);
        [if is_hexadecimal || is_base64 { REMOVED } else { run }, separator]
    });
    parts.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_removed_and_the_rest_stays() {
        let token = format!("join with berth.h1.{}.{}", "5ec2e".repeat(8), "0".repeat(64));
        for line in [
            &token,
            "proxy http://ada:5ec2e@proxy:3128 failed",
            "http://ada:5ec2e/x@proxy",
            "\"https://a/b\" and (https://chat.example/hooks/5ec2e)",
            "https://files.example?signature=5ec2e",
            r#"{\"client_secret\" : \"ä 5ec2e\"}"#,
            "sent Bearer 5ec2e",
            "ceph said AQB5ec2eZk1XJhAAq3+Lw/9RtYvPuE0mNcD7Gg==",
            "-----BEGIN PRIVATE KEY-----\nab\n5ec2e\n-----END PRIVATE KEY-----",
        ] {
            let kept = text(&format!("{line}\nnext"));
            assert!(!kept.contains("5ec2e") && kept.ends_with("\nnext"), "{kept}");
        }
        let plain = "10:01:02 h1: vm=web-1 0193a5b2-7c1e-7000-8000-0123456789ab docs/runbooks/BerthBackupOverdue.md https://c1:7440";
        assert_eq!(text(plain), plain);
        let mut value = serde_json::json!([{ "annotations": { "a": "5ec2e" }, "login": { "clientSecret": "5ec2e" }, "why": token }]);
        document(&mut value);
        assert!(!value.to_string().contains("5ec2e"), "{value}");
    }
}
