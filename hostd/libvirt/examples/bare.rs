//! Baseline of `./x bench vm-start` and `./x bench disk`: creates domains on libvirt and does nothing else.
//!
//! Reads one command per line from standard input: `create FILE` starts a transient domain from the XML in the file,
//! `destroy NAME` ends one. Answers each with its duration in nanoseconds, or with `error` and the reason.

use std::io::Write as _;
use std::time::Instant;

use virt::connect::Connect;
use virt::domain::Domain;

fn main() -> std::io::Result<()> {
    virt::error::clear_error_callback();
    let mut connect = Connect::open(Some("qemu:///system")).map_err(std::io::Error::other)?;
    let mut answers = std::io::stdout();
    for line in std::io::stdin().lines() {
        let answer = match run_command(&connect, &line?) {
            Ok(nanoseconds) => nanoseconds.to_string(),
            Err(reason) => format!("error {}", reason.replace('\n', " ")),
        };
        writeln!(answers, "{answer}")?;
        answers.flush()?;
    }
    connect.close().map_err(std::io::Error::other)?;
    Ok(())
}

fn run_command(connect: &Connect, line: &str) -> Result<u128, String> {
    let failed = |error: virt::error::Error| error.to_string();
    match line.split_once(' ') {
        Some(("create", file)) => {
            let xml = std::fs::read_to_string(file).map_err(|error| format!("{file}: {error}"))?;
            let started = Instant::now();
            Domain::create_xml(connect, &xml, 0).map_err(failed)?;
            Ok(started.elapsed().as_nanos())
        }
        Some(("destroy", name)) => {
            let domain = Domain::lookup_by_name(connect, name).map_err(failed)?;
            let started = Instant::now();
            domain.destroy().map_err(failed)?;
            Ok(started.elapsed().as_nanos())
        }
        _ => Err(format!("unknown command {line:?}; expected create FILE or destroy NAME")),
    }
}
