//! Runs domains with libvirt alone, from definitions that Berth created.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout};

/// Name of the domain, which Berth does not manage.
pub(crate) const NAME: &str = "bare";

/// The process that uses libvirt.
pub(crate) struct BareLibvirt {
    _process: Child,
    orders: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
}

impl BareLibvirt {
    pub(crate) fn start(command: Command) -> Result<Self> {
        let mut command = tokio::process::Command::from(command);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = command.spawn().context("cannot start the program `bare`; ./x bench builds it")?;
        let orders = process.stdin.take().context("its input is a pipe")?;
        let answers = process.stdout.take().context("its output is a pipe")?;
        Ok(Self { _process: process, orders, answers: BufReader::new(answers).lines() })
    }

    async fn order(&mut self, order: &str) -> Result<Duration> {
        self.orders.write_all(format!("{order}\n").as_bytes()).await?;
        let answer = self.answers.next_line().await?.context("the program `bare` exited")?;
        match answer.parse() {
            Ok(nanoseconds) => Ok(Duration::from_nanos(nanoseconds)),
            Err(_) => bail!("{order}: {answer}"),
        }
    }

    /// Starts this domain and returns how long libvirt needed.
    pub(crate) async fn create(&mut self, xml: &Path) -> Result<Duration> {
        self.order(&format!("create {}", xml.display())).await
    }

    pub(crate) async fn destroy(&mut self) -> Result<Duration> {
        self.order(&format!("destroy {NAME}")).await
    }
}

/// Changes a VM's definition to a domain that Berth does not manage: another name, a new UUID, and no metadata.
pub(crate) fn definition(ours: &str) -> Result<String> {
    let mut xml = replaced(ours, "<name>", "</name>", &format!("<name>{NAME}</name>"))?;
    for (from, to) in [("<uuid>", "</uuid>"), ("<metadata>", "</metadata>")] {
        xml = replaced(&xml, from, to, "")?;
    }
    Ok(xml)
}

/// Replaces the first part of the text from `from` to `to`.
pub(crate) fn replaced(text: &str, from: &str, to: &str, by: &str) -> Result<String> {
    let missing = || format!("the definition has no {from}");
    let start = text.find(from).with_context(missing)?;
    let length = text[start..].find(to).with_context(missing)? + to.len();
    Ok([&text[..start], by, &text[start + length..]].concat())
}

/// Removes all attributes of this name from the text.
pub(crate) fn without_attribute(text: &str, name: &str) -> String {
    let prefix = format!(" {name}='");
    let mut parts = text.split(&prefix);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |kept, part| kept + part.split_once('\'').map_or("", |(_, rest)| rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn definition_loses_name_uuid_and_metadata() {
        let ours = "<domain><name>berth-x</name><uuid>1</uuid><metadata><berth:mark/></metadata><cpu/></domain>";
        assert_eq!(definition(ours).unwrap(), "<domain><name>bare</name><cpu/></domain>");
        assert!(definition("<domain/>").is_err());
        let driver = "<driver name='qemu' queues='2' iothread='1'/><driver queues='4'/>";
        assert_eq!(without_attribute(driver, "queues"), "<driver name='qemu' iothread='1'/><driver/>");
    }
}
