//! All consoles of the machine at once: people may sit at a screen, a serial line or a BMC.

use std::fs::{File, OpenOptions};
use std::io::{BufRead as _, BufReader, Write as _};
use std::sync::mpsc::{Receiver, channel};

use anyhow::{Context as _, Result};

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
    outputs: Vec<File>,
    lines: Receiver<String>,
}

impl Consoles {
    pub(crate) fn open() -> Result<Self> {
        let names = std::fs::read_to_string(ACTIVE_CONSOLES).context("cannot find the consoles")?;
        let (sender, lines) = channel();
        let mut outputs = Vec::new();
        for name in names.split_whitespace() {
            // tty0 is the terminal that is shown at the moment, which cannot be read from.
            let name = if name == "tty0" { "tty1" } else { name };
            let Ok(console) = OpenOptions::new().read(true).write(true).open(format!("/dev/{name}")) else { continue };
            if let Ok(input) = console.try_clone() {
                let sender = sender.clone();
                // A console without hardware fails at the first read, which ends the thread.
                std::thread::spawn(move || {
                    for line in BufReader::new(input).lines().map_while(Result::ok) {
                        if sender.send(line).is_err() {
                            break;
                        }
                    }
                });
            }
            outputs.push(console);
        }
        Ok(Self { outputs, lines })
    }
}

impl Dialogue for Consoles {
    fn print(&mut self, text: &str) {
        for output in &mut self.outputs {
            // A console that disappeared must not stop the others.
            let _ = output.write_all(text.replace('\n', "\r\n").as_bytes());
        }
    }

    fn read_line(&mut self) -> Result<String> {
        let line = self.lines.recv().context("no console can be read")?;
        Ok(line.trim().to_owned())
    }
}
