//! All consoles of the machine at once: people may sit at a screen, a serial line or a BMC.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{BufRead as _, BufReader, Write as _};
use std::sync::mpsc::{Receiver, Sender, channel};

use anyhow::{Context as _, Result};
use berth_update::command;

use crate::settings::Settings;

/// Names of the kernel's consoles.
const ACTIVE_CONSOLES: &str = "/sys/class/tty/console/active";

/// Asks questions and shows progress.
pub(crate) trait Dialogue {
    fn print(&mut self, text: &str);
    /// The next line that somebody types, without its end.
    fn read_line(&mut self) -> Result<String>;
}

#[derive(Debug)]
pub(crate) struct Consoles {
    outputs: BTreeMap<String, File>,
    sender: Sender<String>,
    lines: Receiver<String>,
}

impl Consoles {
    pub(crate) fn open() -> Result<Self> {
        let names = std::fs::read_to_string(ACTIVE_CONSOLES).context("cannot find the consoles")?;
        let (sender, lines) = channel();
        let mut consoles = Self { outputs: BTreeMap::new(), sender, lines };
        for name in names.split_whitespace() {
            // tty0 is the terminal that is shown at the moment, which cannot be read from.
            consoles.add(if name == "tty0" { "tty1" } else { name });
        }
        Ok(consoles)
    }

    /// Does nothing if the machine lacks that port.
    pub(crate) fn add_serial_port(&mut self, settings: &Settings) {
        if let Ok((port, speed)) = settings.serial_port_and_speed()
            && command::output("stty", &["--file", &format!("/dev/{port}"), speed, "clocal"]).is_ok()
            && !self.outputs.contains_key(port)
        {
            self.add(port);
        }
    }

    fn add(&mut self, name: &str) {
        let Ok(console) = OpenOptions::new().read(true).write(true).open(format!("/dev/{name}")) else { return };
        if let Ok(input) = console.try_clone() {
            let sender = self.sender.clone();
            // A console without hardware fails at the first read, which ends the thread.
            std::thread::spawn(move || {
                BufReader::new(input).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
            });
        }
        self.outputs.insert(name.to_owned(), console);
    }
}

impl Dialogue for Consoles {
    fn print(&mut self, text: &str) {
        for output in self.outputs.values_mut() {
            // A console that disappeared must not stop the others.
            let _ = output.write_all(text.replace('\n', "\r\n").as_bytes());
        }
    }

    fn read_line(&mut self) -> Result<String> {
        let line = self.lines.recv().context("no console can be read")?;
        Ok(line.trim().to_owned())
    }
}
