//! Runs every command against a controller whose texts would act on a terminal.

use std::collections::BTreeSet;

use serde_json::Value;

use super::filled::FILL_TEXT;
use super::{JSON_COMMANDS, WORKER_THREADS, parse_command, run, start_controller};

const SEQUENCES: &str = "\u{1b}[31m\u{9b}2J\r\u{7}\u{7f}";
const OWN_LINE: &str = "FORGED";
/// The ends of the names of fields whose form the cluster checks. All others count as free text, also new ones.
const IDENTIFIERS: &[&str] = &["name", "uid", "project", "host", "vm", "pool", "request_id"];
/// Further fields and messages that the cluster checks or makes. They get everything but the line break.
const CHECKED: &[&str] = &[
    "BookedThread.called",
    "Explanation.chosen",
    "Host.groups",
    "Host.rack",
    "Host.zone",
    "ImageSpec.sha256",
    "LabelsEntry",
    "NicAddress",
    "ProviderLink.interface",
    "Role.rights",
    "Snapshot.consistency",
    "Taint",
    "TransferLeadershipResponse.leader",
    "VerifyHistoryResponse.link",
];
/// Each run takes other values of the enums, and so other branches of the output.
const RUNS: usize = 4;

fn text_of(message: &str, field: &str) -> String {
    if CHECKED.contains(&message) || CHECKED.contains(&format!("{message}.{field}").as_str()) {
        return format!("{FILL_TEXT}{SEQUENCES}");
    }
    let is_identifier = IDENTIFIERS.iter().any(|end| field.ends_with(end)) && !message.starts_with("Guest");
    if is_identifier { FILL_TEXT.into() } else { format!("{FILL_TEXT}{SEQUENCES}\n{OWN_LINE}:{message}.{field} ") }
}

#[tokio::main]
async fn find_faults(commands: &[(&str, &'static str)]) -> BTreeSet<String> {
    let (dir, filler) = start_controller().await;
    let mut faults = BTreeSet::new();
    for (command, requested) in commands {
        let command = command.replace("{dir}", &dir.path().display().to_string());
        let matches = parse_command(&command, dir.path(), "table");
        for run_index in 0..RUNS {
            {
                let mut filler = filler.lock().unwrap();
                (filler.text, filler.run_index, filler.required_alternative) = (text_of, run_index, *requested);
            }
            let ([data, notes], outcome) = Box::pin(run(&command, &matches)).await;
            let notes = notes + &outcome.err().map_or_default(|failure| failure.render(false));
            for line in data.split('\n').map(str::trim_start).chain(notes.split('\n')) {
                if line.contains(char::is_control) || line.starts_with(OWN_LINE) {
                    faults.insert(format!("berth {command}: {}", line.split(' ').next().unwrap()));
                }
            }
        }
    }
    faults
}

#[test]
fn no_text_acts_on_the_terminal_or_begins_a_line() {
    let faults: Vec<_> = std::thread::scope(|scope| {
        let parts = JSON_COMMANDS.chunks(JSON_COMMANDS.len().div_ceil(WORKER_THREADS));
        let threads: Vec<_> = parts.map(|part| scope.spawn(|| find_faults(part))).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    assert!(faults.is_empty(), "pass these through `single_line`: {faults:#?}");
}

#[tokio::test]
async fn json_and_yaml_keep_control_characters() {
    let (dir, filler) = start_controller().await;
    filler.lock().unwrap().text = text_of;
    let print = async |output| {
        let ([data, _], _) = Box::pin(run("vm list", &parse_command("vm list", dir.path(), output))).await;
        assert!(!data.replace('\n', "").contains(char::is_control), "{data:?}");
        data
    };
    let json: Value = serde_json::from_str(&print("json").await).unwrap();
    let [key, value] = ["key", "value"].map(|field| text_of("AnnotationsEntry", field));
    let yaml: Value = serde_saphyr::from_str(&print("yaml").await).unwrap();
    assert_eq!(json["items"][0]["metadata"]["annotations"][key], value);
    for part in ["metadata", "status"] {
        assert_eq!(yaml["items"][0][part], json["items"][0][part]);
    }
}

#[test]
fn escaping_changes_no_value_in_yaml() {
    for character in ('\0'..='\u{a0}').filter(|character| character.is_control()) {
        let values =
            [format!("a{character}b"), format!("a\n{character}\nb\n"), format!("{}{character}", "a ".repeat(99))];
        let printed = berth_text::terminal::escape(&serde_saphyr::to_string(&values).unwrap());
        assert_eq!(serde_saphyr::from_str::<[String; 3]>(&printed).unwrap(), values);
    }
}
