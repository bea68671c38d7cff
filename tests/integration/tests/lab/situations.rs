//! A situation keeps its error code, exit code and gRPC status: `tests/released/situations.txt` has those of each release.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use berth_integration::request::{self, MIB};
use berth_integration::{Api, Cli, World, checkout, program_dir, released_program_dir};
use berth_pki::Role;
use berth_proto::status::from_status;
use berth_proto::v1;
use tokio::process::{Child, Command};
use tonic::Status;

/// Situations in which a release has another result than the one before it. Each breaks somebody's script, so this number
/// may not grow.
const CHANGED_SITUATIONS: usize = 13;

/// A cell of a release that lacks the command.
const ABSENT: &str = "-";
/// A cell that the release's programs fill in.
const UNKNOWN: &str = "?";

const HOST: &str = "sim-0001";
const IMAGE_DIGEST: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

struct Table {
    releases: Vec<String>,
    rows: Vec<Row>,
}

struct Row {
    /// Index of its line in the file.
    line: usize,
    /// One for each release.
    results: Vec<String>,
    command: String,
}

fn table_path() -> PathBuf {
    checkout().join("tests/released/situations.txt")
}

impl Table {
    fn parse(text: &str) -> Self {
        let lines = text.lines().enumerate().filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        let mut rows = lines.map(|(line, text)| {
            let (results, command) = text.split_once(" | ").unwrap();
            Row { line, results: results.split_whitespace().map(str::to_owned).collect(), command: command.to_owned() }
        });
        let releases = rows.next().unwrap().results;
        let rows: Vec<_> = rows.collect();
        for row in &rows {
            assert_eq!(row.results.len(), releases.len(), "{}", row.command);
        }
        Self { releases, rows }
    }
}

impl Row {
    fn newest_result(&self) -> &str {
        self.results.last().unwrap()
    }

    /// The results of earlier releases that differ from the newest one.
    fn earlier_results(&self) -> impl Iterator<Item = &str> {
        self.results.iter().map(String::as_str).filter(|result| ![ABSENT, self.newest_result()].contains(result))
    }
}

/// `BE-2010` of `BE-2010/1`.
fn code_of(result: &str) -> Option<&str> {
    result.split_once('/').map(|(code, _)| code).filter(|code| code.starts_with("BE-"))
}

/// One controller and one simulated host.
struct Cluster {
    // Ended before the lab is removed.
    _host: Child,
    cli: Cli,
    directory: tempfile::TempDir,
    world: World,
}

impl Cluster {
    async fn start(programs: &Path) -> Self {
        let world = World::up_single_controller(programs).await;
        let directory = tempfile::tempdir().unwrap();
        let lab = world.lab();
        let tls = lab.create_client(HOST, &lab.authority().unwrap(), Role::Host, HOST).unwrap().dir;
        let config = format!(
            "name = '{HOST}'\ndata_dir = '{data}'\nlisten = '127.0.0.1:0'\ncontrollers = ['{controller}']\n\
             tls = {{ ca = '{tls}/ca.pem', cert = '{tls}/cert.pem', key = '{tls}/key.pem' }}\n",
            data = directory.path().join("data").display(),
            controller = lab.member("c1").unwrap().api_address(),
            tls = tls.display(),
        );
        let config_path = directory.path().join("hostd.toml");
        std::fs::write(&config_path, config).unwrap();
        let mut command = Command::new(programs.join("berth-hostd"));
        command.args(["--backend", "sim", "--log", "warn", "--config"]).arg(config_path);
        command.arg("--image").arg(format!("{IMAGE_DIGEST}:64MiB"));
        let host = command.stdin(Stdio::null()).kill_on_drop(true).spawn().unwrap();
        world.api("c1").send_ok(request::create_image("tiny", IMAGE_DIGEST, 64 * MIB)).await;
        // A host reports its images after its CPUs and memory.
        world.wait_for_verified_image(HOST, IMAGE_DIGEST).await;
        let cli = Cli::from_program(programs.join("berth"), lab.admin_config_path());
        Self { _host: host, cli, directory, world }
    }

    /// Returns the result as the table writes it, and the error message.
    async fn run(&self, command: &str) -> (String, String) {
        if let Some(name) = command.strip_prefix("grpc ") {
            return match call(&self.world.api("c1"), name).await {
                Ok(()) => ("ok".to_owned(), String::new()),
                Err(status) => {
                    let code = from_status(&status).code.unwrap_or_else(|| "none".to_owned());
                    (format!("{code}/{:?}", status.code()), status.message().to_owned())
                }
            };
        }
        let output = self.cli.run_script(self.directory.path(), command).await;
        let result = match output.exit.unwrap() {
            0 => "ok".to_owned(),
            exit => format!("{}/{exit}", output.error_code().unwrap_or("none")),
        };
        (result, output.err)
    }
}

fn update_cpus(name: &str, cpus: u32) -> v1::UpdateVmRequest {
    v1::UpdateVmRequest {
        write: request::write_metadata(),
        name: name.to_owned(),
        spec: Some(v1::VmSpec { cpus: Some(cpus), ..v1::VmSpec::default() }),
        fields: vec!["cpus".to_owned()],
        ..v1::UpdateVmRequest::default()
    }
}

/// Sends the request that the table has under this name.
async fn call(api: &Api, name: &str) -> Result<(), Status> {
    match name {
        "create a VM without CPUs" => api.send(request::create_sized_vm("new", 0, 128)).await.map(drop),
        "create a VM whose name is taken" => api.send(request::create_vm("pinned")).await.map(drop),
        "create a VM that no host can hold" => api.send(request::create_sized_vm("new", 200, 128)).await.map(drop),
        "create a VM without a request ID" => {
            api.send(v1::CreateVmRequest { write: None, ..request::create_vm("new") }).await.map(drop)
        }
        "create a VM in an unknown project" => {
            api.send(v1::CreateVmRequest { project: "typo".to_owned(), ..request::create_vm("new") }).await.map(drop)
        }
        "create a VM beyond the quota" => {
            api.send(v1::CreateVmRequest { project: "shop".to_owned(), ..request::create_vm("new") }).await.map(drop)
        }
        "create a volume that no host can hold" => {
            api.send(request::create_volume("vast", (60 << 40) / MIB)).await.map(drop)
        }
        "get an unknown VM" => api.vm("nobody").await.map(drop),
        "get an unknown host" => api.host("nobody").await.map(drop),
        "stop a VM at an old revision" => {
            let write = request::write_metadata().map(|write| v1::Write { expected_revision: Some(1), ..write });
            api.send(v1::StopVmRequest { write, ..request::stop_vm("pinned") }).await.map(drop)
        }
        "attach the volume of another VM" => api.send(request::attach_volume("pinned", "data")).await.map(drop),
        "add a CPU to a running pinned VM" => api.send(update_cpus("pinned", 3)).await.map(drop),
        "add CPUs beyond the maximum of a running VM" => api.send(update_cpus("shared", 8)).await.map(drop),
        "add more CPUs than the host has" => api.send(update_cpus("shared", 200)).await.map(drop),
        _ => panic!("there is no request with the name {name:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn situations_keep_their_error_codes() {
    let table = Table::parse(&std::fs::read_to_string(table_path()).unwrap());
    let cluster = Cluster::start(&program_dir()).await;
    let mut wrong = Vec::new();
    for row in &table.rows {
        let (command, expected) = (&row.command, row.newest_result());
        let (result, message) = cluster.run(command).await;
        if result != expected {
            wrong.push(format!("{command}: was {expected}, is now {result}\n{message}"));
        }
        let Some(code) = code_of(expected) else { continue };
        let page = std::fs::read_to_string(checkout().join(format!("docs/errors/{code}.md"))).unwrap();
        for earlier in row.earlier_results().filter_map(code_of) {
            if !message.contains(earlier) || !page.contains(earlier) {
                wrong.push(format!("{command}: the message and the page of {code} must name {earlier}\n{message}"));
            }
        }
    }
    assert!(wrong.is_empty(), "scripts rely on these results; see tests/released/README.md\n{}", wrong.join("\n"));
    let changed = table.rows.iter().filter(|row| row.earlier_results().next().is_some());
    assert_eq!(changed.count(), CHANGED_SITUATIONS, "situations whose result differs between releases");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the programs of the release that BERTH_RELEASED_VERSION names; `./x soak release` runs it"]
async fn release_has_the_recorded_error_codes() {
    let text = std::fs::read_to_string(table_path()).unwrap();
    let (table, version) = (Table::parse(&text), std::env::var("BERTH_RELEASED_VERSION").unwrap());
    let column = table.releases.iter().position(|release| *release == version).unwrap();
    let cluster = Cluster::start(&released_program_dir()).await;
    let mut lines: Vec<_> = text.lines().map(str::to_owned).collect();
    let mut wrong = Vec::new();
    for mut row in table.rows.into_iter().filter(|row| row.results[column] != ABSENT) {
        let (result, message) = cluster.run(&row.command).await;
        if row.results[column] == UNKNOWN {
            println!("{}: {result} {message}", row.command);
            row.results[column] = result;
            let cells: Vec<_> = row.results.iter().map(|result| format!("{result:<10}")).collect();
            lines[row.line] = format!("{} | {}", cells.join(" "), row.command);
        } else if row.results[column] != result {
            wrong.push(format!("{}: {result}, not {}\n{message}", row.command, row.results[column]));
        }
    }
    assert!(wrong.is_empty(), "release {version} has other results:\n{}", wrong.join("\n"));
    let recorded = lines.join("\n") + "\n";
    if recorded != text {
        std::fs::write(table_path(), recorded).unwrap();
    }
}
