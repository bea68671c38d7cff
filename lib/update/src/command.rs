//! Runs programs of the system.

use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail};

/// Standard output of a program that must succeed.
///
/// # Errors
/// Contains what the program wrote to standard error.
pub fn output(program: &str, words: &[&str]) -> Result<String> {
    run(Command::new(program).args(words))
}

/// As [`output`], for a command with an environment of its own.
pub fn run(command: &mut Command) -> Result<String> {
    Ok(String::from_utf8_lossy(&output_bytes(command)?).into_owned())
}

/// As [`run`], for output in any encoding.
pub fn output_bytes(command: &mut Command) -> Result<Vec<u8>> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("cannot run {program}"))?;
    if !output.status.success() {
        let words: Vec<_> = command.get_args().map(|word| word.to_string_lossy()).collect();
        let first = words.first().map_or("", |word| word);
        bail!("{program} {first} failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(output.stdout)
}
