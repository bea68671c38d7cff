//! Runs the programs that configure the kernel: `nft`, `ip` and `wg`.

use std::io::{self, Write as _};
use std::process::{Command, Output, Stdio};

pub(crate) fn run_with_input(program: &str, arguments: &[&str], input: &str) -> io::Result<Output> {
    let piped = Stdio::piped;
    let mut child = Command::new(program).args(arguments).stdin(piped()).stdout(piped()).stderr(piped()).spawn()?;
    // Both read all input before they write anything, so neither side blocks. If one exits early, its error message says
    // why.
    if let Some(mut stdin) = child.stdin.take() {
        _ = stdin.write_all(input.as_bytes());
    }
    child.wait_with_output()
}
