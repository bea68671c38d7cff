//! What receivers get.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use berth_http::testing::{Server, respond};
use berth_model::Timestamp;
use berth_model::problem::{MessageContent, Problem};
use ring::hmac;

use super::*;

const HOSTILE: &str = "ü\"\r\nBcc: x@example.org\r\n.\r\n";

fn message() -> Message {
    let begun = vec![Problem { title: HOSTILE.into(), cause: HOSTILE.into(), ..Problem::default() }];
    let content = MessageContent::Changes { begun, ended: Vec::new(), follows_gap: false };
    Message { id: "one".into(), cluster: "lab".into(), at: Timestamp::default(), content }
}

fn by_mail(url: &str, to: &str) -> Receiver {
    Receiver { url: url.into(), from: "Berth <berth@example.com>".into(), to: vec![to.into()], ..Receiver::default() }
}

#[test]
fn words_of_a_problem_begin_no_line() {
    let Sender::Mail(sender) = Sender::new(&by_mail("smtp+plain://[::1]", "a@example.com"), None).unwrap() else {
        panic!()
    };
    let mail = String::from_utf8(sender.compose(&message()).unwrap().formatted()).unwrap();
    assert!(mail.contains("Message-ID: <one@example.com>") && !mail.contains("\nBcc"), "{mail}");
    assert!(!text::body(&message()).contains("\nBcc"));
}

#[test]
fn wrong_settings_are_named() {
    for (url, to, expected) in [
        ("mail.example.com:25", "a@example.com", "must begin with"),
        ("smtp://me:pass@mail.example.com", "a@example.com", "only its name and port"),
        ("smtp+plain://mail.example.com", "a@example.com\r\nBcc: b@example.com", "not one mail address"),
        ("https://example.com", "a@example.com", "only for mail"),
    ] {
        let refusal = check(&by_mail(url, to), None).unwrap_err().to_string();
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[tokio::test]
async fn webhook_is_signed_and_must_be_accepted() {
    for status in [200, 302, 500] {
        let server = Server::start(move |_, stream| respond(stream, status, &[], b""));
        let secret = format!("whsec_{}\r\n", BASE64_STANDARD.encode([7; 24]));
        let receiver = Receiver { url: server.url.clone(), ..Receiver::default() };
        assert_eq!(send(&receiver, Some(secret.as_bytes()), &message()).await.is_ok(), status == 200);
        let request = &server.requests()[0];
        let signed =
            [format!("one.{}.", request.header("webhook-timestamp").unwrap()).as_bytes(), &request.body].concat();
        let signature = BASE64_STANDARD.decode(&request.header("webhook-signature").unwrap()[3..]).unwrap();
        hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, &[7; 24]), &signed, &signature).unwrap();
        let body: serde_json::Value = serde_json::from_slice(&request.body).unwrap();
        assert_eq!(body["data"]["begun"][0]["cause"], HOSTILE);
    }
}

#[tokio::test]
async fn failure_does_not_show_the_address() {
    let server = Server::start(|_, _| {});
    let receiver = Receiver { url: format!("{}/hooks/sesame", server.url), ..Receiver::default() };
    assert!(!format!("{:#}", send(&receiver, None, &message()).await.unwrap_err()).contains("sesame"));
}
