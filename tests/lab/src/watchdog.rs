//! The watchdog of a host: a process outside the host that switches it off when its keeper no longer feeds it.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use crate::error::{IoContext as _, Result};
use crate::{Lab, machine};

impl Lab {
    /// Is the watchdog of a host until it expires, and then switches the host off. The lab starts this by itself.
    pub fn run_watchdog(&self, host: &str) -> Result<()> {
        let path = self.plan.watchdog_socket(self.plan.member(host)?);
        machine::remove_file(&path)?;
        let socket = UnixDatagram::bind(&path).with_io_context("create", &path)?;
        wait_until_expired(&socket).with_io_context("read from", &path)?;
        self.power_off(host)
    }
}

/// A number arms or feeds the watchdog with this timeout in seconds, and `V` disarms it.
fn wait_until_expired(socket: &UnixDatagram) -> io::Result<()> {
    let mut buffer = [0; 16];
    loop {
        let message = match socket.recv(&mut buffer) {
            Ok(length) => String::from_utf8_lossy(&buffer[..length]),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(error),
        };
        let timeout = match &*message {
            "V" => None,
            seconds => Some(Duration::from_secs(seconds.parse().map_err(io::Error::other)?)),
        };
        socket.set_read_timeout(timeout)?;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn last_message_sets_the_timeout() {
        let (keeper, watchdog) = UnixDatagram::pair().unwrap();
        for message in ["600", "V", "1"] {
            keeper.send(message.as_bytes()).unwrap();
        }
        let fed_at = Instant::now();
        wait_until_expired(&watchdog).unwrap();
        assert!(fed_at.elapsed() > Duration::from_millis(900));
    }
}
