//! Commands for the QEMU guest agent, and the conversion of its answers.
//!
//! The guest writes the answers, so they are not trusted: they count only as statements about the guest itself, texts are
//! shortened and lose their control characters, and whatever has an unexpected form is omitted.

use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use berth_proto::v1;
use serde_json::{Value, json};

/// Maximum length of a text, in characters.
const MAX_TEXT_CHARS: usize = 256;
/// Maximum number of interfaces, file systems, users, or addresses of one interface.
const MAX_LIST_ENTRIES: usize = 64;
/// Maximum size of a program's standard output and of its standard error, in bytes each.
pub(super) const MAX_OUTPUT_BYTES: usize = 1 << 20;

/// Encodes a command for the agent.
pub(crate) fn encode_command(name: &str, arguments: Value) -> String {
    match arguments {
        Value::Null => json!({ "execute": name }),
        arguments => json!({ "execute": name, "arguments": arguments }),
    }
    .to_string()
}

/// The value that the agent returned; null if the answer has none.
pub fn return_value(answer: &str) -> Value {
    let mut answer: Value = serde_json::from_str(answer).unwrap_or_default();
    answer.get_mut("return").map_or_default(Value::take)
}

/// A text without control characters, which a terminal can show safely.
fn sanitised_text(value: &Value) -> String {
    let letters = value.as_str().unwrap_or_default().chars();
    letters.filter(|letter| !letter.is_control()).take(MAX_TEXT_CHARS).collect()
}

fn limited_entries(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten().take(MAX_LIST_ENTRIES)
}

/// Converts the answer to `guest-network-get-interfaces`; omits the loopback interface.
pub fn parse_interfaces(returned: &Value) -> Vec<v1::GuestInterface> {
    let address = |value: &Value| {
        let address: IpAddr = value["ip-address"].as_str()?.parse().ok()?;
        let prefix = value["prefix"].as_u64().filter(|prefix| *prefix <= 128)?;
        Some(format!("{address}/{prefix}"))
    };
    let interface = |value: &Value| v1::GuestInterface {
        name: sanitised_text(&value["name"]),
        mac: sanitised_text(&value["hardware-address"]),
        addresses: limited_entries(&value["ip-addresses"]).filter_map(address).collect(),
    };
    limited_entries(returned).map(interface).filter(|interface| interface.name != "lo").collect()
}

/// Converts the answer to `guest-get-fsinfo`.
pub fn parse_filesystems(returned: &Value) -> Vec<v1::GuestFilesystem> {
    let filesystem = |value: &Value| v1::GuestFilesystem {
        mountpoint: sanitised_text(&value["mountpoint"]),
        device: sanitised_text(&value["name"]),
        r#type: sanitised_text(&value["type"]),
        total_bytes: value["total-bytes"].as_u64().unwrap_or_default(),
        used_bytes: value["used-bytes"].as_u64().unwrap_or_default(),
    };
    let mut filesystems: Vec<_> = limited_entries(returned).map(filesystem).collect();
    filesystems.sort_by(|one, other| one.mountpoint.cmp(&other.mountpoint));
    filesystems
}

/// Converts the answer to `guest-get-users`: who is logged in.
pub fn parse_users(returned: &Value) -> Vec<v1::GuestUser> {
    let user = |value: &Value| {
        let seconds = value["login-time"].as_f64().unwrap_or_default().clamp(0.0, 1e12);
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it was just clamped")]
        v1::GuestUser { name: sanitised_text(&value["user"]), login_at_ms: (seconds * 1000.0) as u64 }
    };
    limited_entries(returned).map(user).collect()
}

/// Name and kernel of the operating system, from the answer to `guest-get-osinfo`.
pub fn parse_os_info(returned: &Value) -> (String, String) {
    let name = match sanitised_text(&returned["pretty-name"]) {
        pretty if pretty.is_empty() => {
            format!("{} {}", sanitised_text(&returned["name"]), sanitised_text(&returned["version"]))
        }
        pretty => pretty,
    };
    (name.trim().to_owned(), sanitised_text(&returned["kernel-release"]))
}

/// One text field of an answer.
pub fn text_field(returned: &Value, name: &str) -> String {
    sanitised_text(&returned[name])
}

/// The arguments of `guest-exec`.
pub(super) fn exec_arguments(exec: &v1::ExecInGuest) -> Value {
    let mut arguments = json!({ "path": exec.path, "arg": exec.arguments, "capture-output": true });
    if !exec.input.is_empty() {
        arguments["input-data"] = BASE64.encode(&exec.input).into();
    }
    arguments
}

/// The result of a program, from the answer to `guest-exec-status`; `None` while it runs.
pub fn parse_exec_status(returned: &Value) -> Option<v1::GuestExecuted> {
    if returned["exited"] != Value::Bool(true) {
        return None;
    }
    let number = |name: &str| returned[name].as_i64().and_then(|number| i32::try_from(number).ok());
    let mut truncated = returned["out-truncated"] == true || returned["err-truncated"] == true;
    let mut written = |name: &str| {
        let mut bytes = BASE64.decode(returned[name].as_str().unwrap_or_default()).unwrap_or_default();
        truncated |= bytes.len() > MAX_OUTPUT_BYTES;
        bytes.truncate(MAX_OUTPUT_BYTES);
        bytes
    };
    let (output, errors) = (written("out-data"), written("err-data"));
    Some(v1::GuestExecuted { exit_code: number("exitcode"), signal: number("signal"), output, errors, truncated })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn agent_answers_of_debian_are_parsed() {
        let answer = r#"{"return":[
            {"name":"lo","ip-addresses":[{"ip-address-type":"ipv4","ip-address":"127.0.0.1","prefix":8}],"hardware-address":"00:00:00:00:00:00"},
            {"name":"enp1s0","ip-addresses":[{"ip-address-type":"ipv4","ip-address":"10.1.0.5","prefix":24},
             {"ip-address-type":"ipv6","ip-address":"fd00::5","prefix":64}],"hardware-address":"52:54:00:00:00:05"}]}"#;
        let observed = parse_interfaces(&return_value(answer));
        assert_eq!(observed.len(), 1);
        assert_eq!(
            (observed[0].name.as_str(), &observed[0].addresses[..]),
            ("enp1s0", &["10.1.0.5/24".into(), "fd00::5/64".into()][..])
        );
        let answer = r#"{"return":{"name":"Debian GNU/Linux","kernel-release":"6.1.0","version":"12 (bookworm)","pretty-name":"Debian GNU/Linux 12 (bookworm)","version-id":"12"}}"#;
        assert_eq!(parse_os_info(&return_value(answer)), ("Debian GNU/Linux 12 (bookworm)".into(), "6.1.0".into()));
        let answer = r#"{"return":[{"login-time":1700000000.5,"user":"debian"}]}"#;
        assert_eq!(
            parse_users(&return_value(answer)),
            [v1::GuestUser { name: "debian".into(), login_at_ms: 1_700_000_000_500 }]
        );
        let answer = r#"{"return":{"exitcode":3,"out-data":"aGk=","exited":true}}"#;
        let ended = parse_exec_status(&return_value(answer)).unwrap();
        assert_eq!((ended.exit_code, &ended.output[..], ended.truncated), (Some(3), &b"hi"[..], false));
        assert_eq!(parse_exec_status(&return_value(r#"{"return":{"exited":false}}"#)), None);
    }

    #[test]
    fn hostile_agent_answers_are_sanitised() {
        let hostile = json!({ "host-name": format!("a\u{1b}[2Jb{}", "x".repeat(10_000)) });
        let name = text_field(&hostile, "host-name");
        assert!(name.starts_with("a[2Jb") && name.len() == MAX_TEXT_CHARS);
        let many = json!(vec![
            json!({ "name": "eth0", "ip-addresses": vec![json!({ "ip-address": "::1\n", "prefix": 999 }); 999] });
            999
        ]);
        let observed = parse_interfaces(&many);
        assert!(observed.len() == MAX_LIST_ENTRIES && observed[0].addresses.is_empty());
        let long = json!({ "exited": true, "out-data": BASE64.encode(vec![0; MAX_OUTPUT_BYTES + 1]) });
        let ended = parse_exec_status(&long).unwrap();
        assert!(ended.truncated && ended.output.len() == MAX_OUTPUT_BYTES);
    }

    /// An arbitrary JSON value that uses the field names of real answers.
    fn any_answer() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            any::<f64>().prop_map(Value::from),
            ".{0,20}".prop_map(Value::from),
        ];
        let names = prop::sample::select(vec![
            "return",
            "name",
            "ip-addresses",
            "ip-address",
            "prefix",
            "user",
            "login-time",
            "exited",
            "exitcode",
            "out-data",
        ]);
        leaf.prop_recursive(4, 40, 5, move |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..5).prop_map(Value::from),
                prop::collection::btree_map(names.clone().prop_map(str::to_owned), inner, 0..6)
                    .prop_map(|map| Value::Object(map.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn arbitrary_agent_answers_do_not_panic(answer in any_answer(), noise in ".{0,80}") {
            for value in [return_value(&answer.to_string()), answer, return_value(&noise)] {
                let _ = (parse_interfaces(&value), parse_filesystems(&value), parse_users(&value), parse_os_info(&value), parse_exec_status(&value));
            }
        }
    }
}
