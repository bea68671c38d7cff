//! Parts of URLs and secrets as texts and headers.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::HeaderValue;
use percent_encoding::percent_decode_str;
use url::{Position, Url};

/// Shortens text from a server or a child process to one line that is safe in logs and terminals.
pub fn printable(text: &str) -> String {
    text.trim().chars().map(|character| if character.is_control() { ' ' } else { character }).take(300).collect()
}

/// A URL for messages: without user, password and query, which may be secret.
pub fn redacted(url: &Url) -> String {
    printable(&format!("{}://{}", url.scheme(), &url[Position::BeforeHost..Position::AfterPath]))
}

/// The value of an `Authorization` header for `user:password`.
pub fn basic_authorization(credentials: &[u8]) -> HeaderValue {
    let text = format!("Basic {}", BASE64_STANDARD.encode(credentials));
    let mut value = HeaderValue::try_from(text).expect("Base64 is valid in a header");
    value.set_sensitive(true);
    value
}

/// Decodes a secret that was saved by an editor or a shell: UTF-8 with or without a byte order mark, or the UTF-16
/// that PowerShell writes. All line ends become LF.
pub fn secret_text(secret: &[u8]) -> Option<String> {
    let text = if secret.starts_with(&[0xff, 0xfe]) {
        let units: Vec<u16> = secret.as_chunks().0.iter().copied().map(u16::from_le_bytes).collect();
        String::from_utf16(&units).ok()?
    } else {
        str::from_utf8(secret).ok()?.to_owned()
    };
    Some(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n"))
}

/// Splits a URL into one without user and password, and the authorization with those if it had any.
pub(crate) fn split_credentials(url: &Url) -> (Url, Option<HeaderValue>) {
    let credentials = format!("{}:{}", url.username(), url.password().unwrap_or_default());
    let mut url = url.clone();
    if credentials == ":" {
        return (url, None);
    }
    url.set_password(None).and_then(|()| url.set_username("")).expect("a URL with credentials has a host");
    (url, Some(basic_authorization(&percent_decode_str(&credentials).collect::<Vec<u8>>())))
}

/// The host without the brackets of an IPv6 address.
pub(crate) fn host_name(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}

/// `host:port`, also for the default port.
pub(crate) fn host_and_port(url: &Url) -> String {
    format!("{}:{}", url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or_default())
}
