//! The calls of a browser to the first machine.

use std::fs;
use std::process::Command;

use berth_proto::v1;
use berth_proto::v1::open_session_request::Proof;
use prost::Message;

use crate::output;
use crate::site::Site;

const ORIGIN: &str = "https://10.0.0.1:7440";

fn call<A: Message + Default>(site: &Site, token: &str, method: &str, request: &impl Message) -> A {
    let (message, sent, received) = (request.encode_to_vec(), site.path("request"), site.path("response"));
    fs::write(&sent, [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), &message].concat()).unwrap();
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--insecure", "--noproxy", "*", "--dump-header", "-", "--output"]).arg(&received);
    for header in [
        "content-type: application/grpc-web+proto",
        &format!("origin: {ORIGIN}"),
        &format!("authorization: Bearer {token}"),
    ] {
        curl.args(["--header", header]);
    }
    let headers =
        output(curl.args(["--data-binary", &format!("@{}", sent.display()), &format!("{ORIGIN}/berth.v1.{method}")]));
    assert!(!headers.contains("berth-code:"), "{headers}");
    let body = fs::read(received).unwrap();
    A::decode(&body[5..][..u32::from_be_bytes(body[1..5].try_into().unwrap()) as usize]).unwrap()
}

/// Also shows that the controller's unit lets it run the command line.
pub(crate) fn link_admits_an_administrator(site: &Site, link: &str) {
    let code = link.strip_prefix(&format!("{ORIGIN}/login#code=")).expect(link);
    let login = v1::OpenSessionRequest {
        secret: "1".repeat(40),
        proof: Some(Proof::LinkCode(code.into())),
        confirmation: "2".repeat(40),
    };
    let opened: v1::OpenSessionResponse = call(site, "", "LoginService/OpenSession", &login);
    assert!(opened.confirmed_until_ms > 0, "the session must be able to set a password");
    let exported: v1::ManifestsAnswer =
        call(site, &opened.token, "ManifestService/RenderManifests", &v1::RenderManifestsRequest::default());
    assert!(exported.output.contains("cluster-admin"), "{exported:?}");
}
