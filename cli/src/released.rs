//! Compares output, exit codes and configuration with earlier releases, because scripts rely on them. The baselines are in
//! `tests/released`.
//!
//! For the output, each command runs against a controller that answers every call with filled messages.

mod control_characters;
mod filled;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use berth_pki::{Authority, Identity, Role, Validity};
use berth_released::{check, configuration, missing_keys, release_to_write, releases};
use berth_view::API_VERSION;
use clap::{ArgMatches, FromArgMatches as _};
use prost::bytes::{Buf as _, BufMut as _};
use serde_json::Value;
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder, Streaming};
use tonic::codegen::http;
use tonic::{Request, Response, Status};

use crate::args::{Args, Global};
use crate::client::testing::{new_authority, start_catch_all};
use crate::exit::ExitStatus;
use crate::failure::{Failure, exit_status_for};
use crate::printer::Printer;
use crate::settings::{ConfigFile, Settings};
use crate::{commands, manifest, manifest::yaml};
use filled::{FILL_TEXT, FillMode, MessageFiller};

/// Every command that prints JSON, and the alternative that its answer must contain.
const JSON_COMMANDS: &[(&str, &str)] = &[
    ("account create x1", ""),
    ("account invite x1", ""),
    ("account list", ""),
    ("account update x1 --give x1", ""),
    ("health --all", ""),
    ("receiver list", ""),
    ("silence list", ""),
    ("sso show", ""),
    ("vm notes x1", ""),
    ("address list", ""),
    ("address list --shared", ""),
    ("address pool list", ""),
    ("audit accesses", ""),
    ("audit export", ""),
    ("audit list", ""),
    ("audit verify", ""),
    ("auth can-i x1", ""),
    ("auth whoami", ""),
    ("authority replace", ""),
    ("authority reseal", ""),
    ("authority retire", ""),
    ("authority show", ""),
    ("backup create x1 --vm x1 --no-wait", ""),
    ("backup list", ""),
    ("backup schedule list", ""),
    ("backup show x1", ""),
    ("backup status", ""),
    ("backup files x1", ""),
    ("backup verify x1 --no-wait", ""),
    ("budget create x1 -l x1 --min-available 1", ""),
    ("budget list", ""),
    ("budget show x1", ""),
    ("budget update x1 --max-unavailable 1", ""),
    ("capacity --instancetype x1", ""),
    ("capacity --survives", ""),
    ("cluster backup {dir}/backup --verify", ""),
    ("cluster member list", ""),
    ("cluster member promote x1 --wait-timeout 1s", ""),
    ("cluster member remove x1 --yes", ""),
    ("cluster member update x1 --domain x1", ""),
    ("cluster status", ""),
    ("cluster raise-version", ""),
    ("cluster transfer-leader", ""),
    ("ha explain x1", ""),
    ("ha settings", ""),
    ("ha status", ""),
    ("history account x1 --revision 1", "account"),
    ("history authority --revision 1", "authority"),
    ("history budget x1 --revision 1", "disruption_budget"),
    ("history drain x1 --revision 1", "drain"),
    ("history host x1 --revision 1", "host"),
    ("history image x1 --revision 1", "image"),
    ("history instancetype x1 --revision 1", "instance_type"),
    ("history list", ""),
    ("history migration x1 --revision 1", "migration"),
    ("history migration-policy x1 --revision 1", "migration_policy"),
    ("history migration-settings --revision 1", "cluster_mobility"),
    ("history network x1 --revision 1", "network"),
    ("history preference x1 --revision 1", "preference"),
    ("history project x1 --revision 1", "project"),
    ("history role x1 --revision 1", "role"),
    ("history job x1 --revision 1", "job"),
    ("history pool x1 --revision 1", "pool"),
    ("history snapshot x1 --revision 1", "snapshot"),
    ("history storageclass x1 --revision 1", "storage_class"),
    ("history token x1 --revision 1", "token"),
    ("history vm x1", ""),
    ("history vm x1 --revision 1", "vm"),
    ("history volume x1 --revision 1", "volume"),
    ("host add", ""),
    ("host capacity", ""),
    ("host events x1", ""),
    ("host power x1", ""),
    ("host confirm-dead x1 --yes-i-am-sure x1", ""),
    ("host cordon x1", ""),
    ("host drain x1 --cancel", ""),
    ("host drain x1 --dry-run", ""),
    ("host list", ""),
    ("host orphans", ""),
    ("host remove-orphan x1 x1 --yes", ""),
    ("host show x1", ""),
    ("host uncordon x1", ""),
    ("host update x1 --zone x1", ""),
    ("host usage x1", ""),
    ("image create x1 --size 1GiB --sha256 9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08", ""),
    ("image list", ""),
    ("image show x1", ""),
    ("instancetype create x1 --cpus 1 --memory 1GiB", ""),
    ("instancetype list", ""),
    ("instancetype show x1", ""),
    ("job cancel x1 --no-wait", ""),
    ("job list", ""),
    ("job show x1", ""),
    ("lb list", ""),
    ("migration cancel x1 --no-wait", ""),
    ("migration list", ""),
    ("migration policy create x1", ""),
    ("migration policy list", ""),
    ("migration policy show x1", ""),
    ("migration policy update x1 --streams 1", ""),
    ("migration settings", ""),
    ("migration show x1", ""),
    ("network create x1", ""),
    ("network list", ""),
    ("network peer list", "bgp_peer"),
    ("network policy list", ""),
    ("network show x1", ""),
    ("network update x1 --label x1=x1", ""),
    ("network trace x1 x1 --port 1", ""),
    ("pool create x1 --kind directory --path /x1 --no-wait", ""),
    ("pool list", ""),
    ("pool show x1", ""),
    ("pool update x1 --overcommit 100%", ""),
    ("preference create x1 --tpm", ""),
    ("preference list", ""),
    ("preference show x1", ""),
    ("project create x1", ""),
    ("project list", ""),
    ("project show x1", ""),
    ("project update x1 --quota vms=1", ""),
    ("proposals", ""),
    ("proposals --execute --no-wait", ""),
    ("role create x1 --right x1", ""),
    ("role list", ""),
    ("role update x1 --right x1", ""),
    ("secret create x1 --from-file {dir}/config.yaml", ""),
    ("secret list", ""),
    ("secret update x1 --from-file {dir}/config.yaml", ""),
    ("snapshot clone x1 x1 --no-wait", ""),
    ("snapshot create x1 --vm x1 --no-wait", ""),
    ("snapshot list", ""),
    ("snapshot restore x1 --yes --no-wait", ""),
    ("snapshot show x1", ""),
    ("storageclass create x1 --pool x1", ""),
    ("storageclass list", ""),
    ("storageclass update x1 --default true", ""),
    ("token create x1", ""),
    ("token list", ""),
    ("top", ""),
    ("version", ""),
    ("vm adopt x1 --host x1", ""),
    ("vm agent x1 info", "info"),
    ("vm clone x1 x1 --no-wait", ""),
    ("vm create x1 --image x1 --dry-run", ""),
    ("vm create x1 --image x1 --no-wait", ""),
    ("vm delete x1 --no-wait", ""),
    ("vm disk attach x1 x1 --no-wait", ""),
    ("vm disk detach x1 x1 --no-wait", ""),
    ("vm events x1", ""),
    ("vm explain x1", ""),
    ("vm label x1 x1=x1", ""),
    ("vm list", ""),
    ("vm migrate x1 --dry-run", ""),
    ("vm migrate x1 --no-wait", ""),
    ("vm move x1 --no-wait", ""),
    ("vm rename x1 x1", ""),
    ("vm nic attach x1 --no-wait", ""),
    ("vm nic detach x1 52:54:00:00:00:01 --no-wait", ""),
    ("vm pause x1 --no-wait", ""),
    ("vm port-forward x1 0:80", "info"),
    ("vm reset x1 --no-wait", ""),
    ("vm restart x1 --no-wait", ""),
    ("vm resume x1 --no-wait", ""),
    ("vm show x1", "info"),
    ("vm start x1 --no-wait", ""),
    ("vm stop x1 --no-wait", ""),
    ("vm update x1 --cpus 1", ""),
    ("vm usage x1", ""),
    ("vm watch", ""),
    ("volume create x1 --size 1GiB --no-wait", ""),
    ("volume limit x1 --iops 1", ""),
    ("volume list", ""),
    ("volume move x1 --class x1 --no-wait", ""),
    ("volume protect x1", ""),
    ("volume unprotect x1", ""),
    ("volume exclude x1", ""),
    ("volume include x1", ""),
    ("volume resize x1 1GiB", ""),
    ("volume show x1", ""),
];

/// Runs in which only parts of the messages are filled. They show which keys are not always printed.
const PARTIAL_FILLS: [FillMode; 7] = [
    FillMode::Numbers { bit: 1, is_set: true },
    FillMode::Numbers { bit: 1, is_set: false },
    FillMode::Numbers { bit: 2, is_set: true },
    FillMode::Numbers { bit: 2, is_set: false },
    FillMode::Messages(0),
    FillMode::Messages(1),
    FillMode::Messages(2),
];

/// More than the largest enum has values.
const MAX_RUNS: usize = 20;

/// Most of the time is spent waiting for the network.
const WORKER_THREADS: usize = 4;

#[test]
fn json_output_keeps_released_keys() {
    let mut shapes = JsonKeys::default();
    std::thread::scope(|scope| {
        let parts = JSON_COMMANDS.chunks(JSON_COMMANDS.len().div_ceil(WORKER_THREADS));
        let threads: Vec<_> = parts.map(|part| scope.spawn(|| collect_documents(part))).collect();
        for thread in threads {
            for (command, document) in thread.join().unwrap() {
                shapes.add(&command, "", &document);
            }
        }
    });
    check(
        "output",
        &shapes.to_lines(),
        "Scripts read these keys and compare these values of `berth -o json` and `-o yaml`. Keep the old key in addition to the new one.",
    );
}

/// Runs commands against their own controller; returns the printed documents with the names of the commands.
#[tokio::main]
async fn collect_documents(commands: &[(&str, &'static str)]) -> Vec<(String, Value)> {
    let (dir, filler) = start_controller().await;
    let mut documents: Vec<(String, Value)> = Vec::new();
    let mut known_kinds = BTreeSet::new();
    for (command, requested) in commands {
        let command = command.replace("{dir}", &dir.path().display().to_string());
        let matches = parse_command(&command, dir.path(), "json");
        let name = command_key(&command, &matches);
        filler.lock().unwrap().max_alternatives = 0;
        for (run_number, fill) in std::iter::repeat_n(FillMode::All, MAX_RUNS).chain(PARTIAL_FILLS).enumerate() {
            {
                let mut filler = filler.lock().unwrap();
                if run_number > 0 && fill == FillMode::All && run_number >= filler.max_alternatives {
                    continue;
                }
                (filler.run_index, filler.fill, filler.required_alternative) = (run_number, fill, *requested);
            }
            let ([text, _], outcome) = Box::pin(run(&command, &matches)).await;
            assert!(fill != FillMode::All || !text.is_empty(), "berth {command} printed nothing: {outcome:?}");
            for document in serde_json::Deserializer::from_str(&text).into_iter() {
                let document = document.unwrap_or_else(|error| panic!("berth {command}: {error}\n{text}"));
                documents.push((name.clone(), document));
            }
            // Each kind of document is filled in all ways once.
            if requested.is_empty() && last_kind(&documents).is_some_and(|kind| known_kinds.contains(&kind)) {
                break;
            }
        }
        known_kinds.extend(last_kind(&documents));
    }
    documents
}

/// The directory has the configuration for it.
async fn start_controller() -> (tempfile::TempDir, Arc<Mutex<MessageFiller>>) {
    let (dir, authority) = (tempfile::tempdir().unwrap(), new_authority());
    let mut filler = None;
    let address = start_catch_all(&authority, |address| {
        let shared = Arc::new(Mutex::new(MessageFiller::new(address.to_owned())));
        filler = Some(Arc::clone(&shared));
        tower::service_fn(move |request| serve_call(Arc::clone(&shared), request))
    })
    .await;
    let filler = filler.unwrap();
    write_config(dir.path(), &authority, &address);
    (dir, filler)
}

fn last_kind(documents: &[(String, Value)]) -> Option<String> {
    let (_, document) = documents.last()?;
    document.get("kind")?.as_str().map(str::to_owned)
}

/// Parses a command once for all its runs.
fn parse_command(command: &str, dir: &Path, output: &str) -> ArgMatches {
    let config = dir.join("config.yaml").display().to_string();
    let global = ["berth", "--config", &config, "--timeout", "2s", "-o", output];
    let words = global.into_iter().chain(command.split(' '));
    crate::command().try_get_matches_from(words).unwrap_or_else(|error| panic!("{error}"))
}

/// A command without its arguments, but with the flags that change its output.
fn command_key(command: &str, matches: &ArgMatches) -> String {
    let (mut name, mut inner) = ("berth".to_owned(), matches);
    while let Some((verb, next)) = inner.subcommand() {
        name = format!("{name} {verb}");
        inner = next;
    }
    let flags = ["--dry-run", "--execute", "--revision", "--survives"];
    command.split(' ').filter(|word| flags.contains(word)).fold(name, |name, flag| format!("{name} {flag}"))
}

/// Writes a configuration with the address of the test's controller, and a backup.
pub(crate) fn write_config(dir: &Path, authority: &Authority, address: &str) {
    let identity = Identity::new("lab", Role::Operator, "ada").unwrap();
    let issued = authority.issue(&identity, &[], Validity::for_days(SystemTime::now(), 1)).unwrap();
    issued.save(dir).unwrap();
    let text =
        format!("clusters: [{{ name: lab, endpoints: ['{address}'], ca: ca.pem, cert: cert.pem, key: key.pem }}]\n");
    std::fs::write(dir.join("config.yaml"), text).unwrap();
    let head = berth_frame::backup::Header { key_ids: vec![FILL_TEXT.into()], ..Default::default() };
    let file = std::fs::File::create(dir.join("backup")).unwrap();
    berth_frame::backup::Writer::new(file, &head).unwrap().finish().unwrap();
}

/// The data, the notes and the result of a command. A command that runs until it is interrupted ends after its first output.
async fn run(command: &str, matches: &ArgMatches) -> ([String; 2], Result<ExitStatus, Failure>) {
    let args = Args::from_arg_matches(matches).unwrap();
    let (mut printer, out, notes) = Printer::to_memory();
    let first_output = async {
        while !command.starts_with("vm port-forward") || out.text().is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let outcome = tokio::select! {
        outcome = commands::run(args, &mut printer) => outcome,
        () = first_output => Ok(ExitStatus::Interrupted),
    };
    ([out.text(), notes.text()], outcome)
}

async fn serve_call(
    filler: Arc<Mutex<MessageFiller>>,
    request: http::Request<Body>,
) -> Result<http::Response<Body>, Infallible> {
    let path = request.uri().path().to_owned();
    let mut answers: Vec<_> = filler.lock().unwrap().encode_command_answers(&path).into_iter().map(Ok).collect();
    if answers.len() > 1 {
        // After a normal end, a client would open the stream again.
        answers.push(Err(Status::failed_precondition("that is all")));
    }
    let service = tower::service_fn(move |_: Request<Streaming<Vec<u8>>>| {
        let answers = std::mem::take(&mut answers);
        async move { Ok::<_, Status>(Response::new(tokio_stream::iter(answers))) }
    });
    Ok(tonic::server::Grpc::new(RawCodec).streaming(service, request).await)
}

/// Sends and receives messages as bytes.
pub(crate) struct RawCodec;

impl Codec for RawCodec {
    type Encode = Vec<u8>;
    type Decode = Vec<u8>;
    type Encoder = Self;
    type Decoder = Self;
    fn encoder(&mut self) -> Self {
        Self
    }
    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;
    fn encode(&mut self, item: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&item);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;
    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining()).into()))
    }
}

/// The keys of all printed documents. Documents with a `kind` are described once, even if several commands print them.
#[derive(Default)]
struct JsonKeys {
    /// By kind or command, and path.
    stats: BTreeMap<(String, String), KeyStats>,
}

#[derive(Default)]
struct KeyStats {
    types: BTreeSet<String>,
    /// Values that the program chose, such as phases.
    program_values: BTreeSet<String>,
    /// How often the key was present.
    count: usize,
    /// How often the value was an object.
    objects: usize,
    was_null: bool,
}

impl JsonKeys {
    fn add(&mut self, shape: &str, path: &str, value: &Value) {
        let kind = value.get("kind").and_then(Value::as_str).filter(|_| value.get("apiVersion").is_some());
        let what = match value {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Number(number) if number.is_f64() => "number",
            Value::Number(_) => "integer",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => kind.unwrap_or("object"),
        };
        let stats = self.stats.entry((shape.to_owned(), path.to_owned())).or_default();
        stats.count += 1;
        match value {
            Value::Null => stats.was_null = true,
            Value::String(text) if is_program_value(text) => drop(stats.program_values.insert(text.clone())),
            Value::Object(_) if kind.is_none() => stats.objects += 1,
            _ => {}
        }
        if !value.is_null() {
            stats.types.insert(what.to_owned());
        }
        let (shape, path) = kind.map_or((shape, path), |kind| (kind, ""));
        match value {
            Value::Array(items) => items.iter().for_each(|item| self.add(shape, &format!("{path}[]"), item)),
            Value::Object(fields) => {
                if kind.is_some() {
                    self.stats.entry((shape.to_owned(), String::new())).or_default().objects += 1;
                }
                for (key, value) in fields {
                    // Keys that users choose, such as labels.
                    let key = if [FILL_TEXT, ""].contains(&key.as_str()) { "*" } else { key };
                    self.add(shape, format!("{path}.{key}").trim_start_matches('.'), value);
                }
            }
            _ => {}
        }
    }

    fn to_lines(&self) -> BTreeSet<String> {
        let mut lines = BTreeSet::new();
        for ((shape, path), stats) in &self.stats {
            let name = if path.is_empty() { shape.clone() } else { format!("{shape} {path}") };
            if !stats.types.is_empty() {
                let types: Vec<_> = stats.types.iter().map(String::as_str).collect();
                lines.insert(format!("{name}: {}", types.join(" or ")));
            }
            lines.extend(stats.program_values.iter().map(|value| format!("{name} can be {value}")));
            let parent = path.rsplit_once('.').map_or("", |(parent, _)| parent);
            let parent = self.stats.get(&(shape.clone(), parent.to_owned()));
            let is_key = !path.is_empty() && !path.ends_with("[]") && !path.ends_with('*');
            if is_key && !stats.was_null && parent.is_some_and(|parent| parent.objects == stats.count) {
                lines.insert(format!("{name} is always there"));
            }
        }
        // Depends on how the program was built.
        lines.retain(|line| !line.starts_with("berth version commit"));
        lines
    }
}

/// Whether a text is a value that the program chose, and not a sentence for people. Page sizes are such values, too.
fn is_program_value(text: &str) -> bool {
    let is_word = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphabetic() || c == '-');
    (is_word && !text.eq_ignore_ascii_case("unspecified")) || text == API_VERSION || text.ends_with("iB")
}

#[test]
fn exit_codes_keep_their_meaning() {
    let all = [
        (ExitStatus::Ok, "success"),
        (ExitStatus::Failed, "a refusal or failure"),
        (ExitStatus::Usage, "wrong usage or configuration"),
        (ExitStatus::Unavailable, "a cluster that is not available"),
        (ExitStatus::Denied, "denied access"),
        (ExitStatus::OutcomeUnknown, "an unknown outcome"),
        (ExitStatus::Interrupted, "an interruption"),
    ];
    let mut lines: BTreeSet<_> =
        all.iter().map(|(status, meaning)| format!("berth exits with {} for {meaning}", status.exit_code())).collect();
    lines.insert(format!(
        "berth exits with {} for a program in a guest that exits with 7",
        ExitStatus::Guest(7).exit_code()
    ));
    let pages = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/errors")).unwrap();
    for page in pages {
        let name = page.unwrap().file_name().into_string().unwrap();
        if let Some(code) = name.strip_suffix(".md").filter(|code| code.starts_with("BE-")) {
            lines.insert(format!("berth exits with {} for {code}", exit_status_for(code).exit_code()));
        }
    }
    check(
        "exit-codes",
        &lines,
        "\
Scripts decide by the exit code whether to repeat a command. A code never changes its meaning.",
    );
}

#[test]
fn released_client_configuration_is_accepted() {
    for release in releases() {
        for name in ["config.yaml", "config.minimal.yaml"] {
            let path = configuration(&release).join(name);
            let global = Global { config: Some(path), endpoint: vec!["c1:7440".into()], ..Global::default() };
            // Without a certificate, the configuration can still be used with a token.
            match Settings::load(&global) {
                Err(failure) if failure.status() != ExitStatus::Denied => panic!(
                    "{name} of release {} is rejected today:\n{}\nAccept the old keys in addition to the new, and give new ones a default.",
                    release.version,
                    failure.render(false)
                ),
                _ => {}
            }
        }
    }
}

/// The manifests of VMs are checked in `berth-released`.
#[test]
fn released_manifests_of_other_kinds_are_accepted() {
    // Release 0.1 has manifests only for VMs.
    for release in releases().iter().filter(|release| release.version != "0.1") {
        let text = std::fs::read_to_string(configuration(release).join("objects.yaml")).unwrap();
        if let Err(failure) = manifest::parse("objects.yaml", &text) {
            panic!("objects.yaml of release {} is rejected today:\n{}", release.version, failure.render(false));
        }
    }
}

#[test]
fn written_client_configuration_has_every_key() {
    let Some(release) = release_to_write() else { return };
    let text = std::fs::read_to_string(configuration(&release).join("config.yaml")).unwrap();
    let sample: Value = yaml::parse_one(yaml::Source::file("config.yaml"), &text).unwrap();
    let parse = |value: Value| serde_json::from_value::<ConfigFile>(value).map(drop).map_err(|error| error.to_string());
    assert_eq!(
        missing_keys("config.yaml", &sample, &parse),
        Vec::<String>::new(),
        "add them to release {}",
        release.version
    );
}
