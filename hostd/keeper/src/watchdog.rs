//! The watchdog of the keeper: a device, or in a lab the socket of a process that imitates one.

use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use berth_hostsys::watchdog::Watchdog as Device;
use berth_model::Millis;

/// The keeper feeds four times a second. A shorter timeout would leave no room for a busy host.
const MIN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Watchdog {
    path: PathBuf,
    /// The device, with the timeout that was requested.
    open: Option<(Device, Millis)>,
}

impl Watchdog {
    pub(crate) const fn new(path: PathBuf) -> Self {
        Self { path, open: None }
    }

    /// Arms it with this timeout if necessary. The error has cause and remedy.
    pub(crate) fn feed(&mut self, timeout: Millis) -> Result<(), String> {
        if self.is_socket() {
            return self.send(&(timeout.0 / 1000).to_string());
        }
        let kept = self.open.take().filter(|(_, requested)| *requested == timeout);
        let device = kept.map_or_else(|| self.arm(timeout), |(device, _)| Ok(device))?;
        self.open.insert((device, timeout)).0.feed().map_err(|error| self.describe(&error))
    }

    /// `timeout` is that with which it runs, perhaps since an earlier keeper.
    pub(crate) fn disarm(&mut self, timeout: Millis) -> Result<(), String> {
        if self.is_socket() {
            return self.send("V");
        }
        self.feed(timeout)?;
        self.open.take().map_or(Ok(()), |(device, _)| device.disarm()).map_err(|error| self.describe(&error))
    }

    fn arm(&self, timeout: Millis) -> Result<Device, String> {
        let path = self.path.display();
        if attribute(&self.path, "nowayout") == "1" {
            return Err(format!("the watchdog {path} could never be disarmed; load its driver with nowayout=0"));
        }
        let requested = period_for(&attribute(&self.path, "identity"), timeout);
        let device = Device::arm(&self.path, requested).map_err(|error| self.describe(&error))?;
        let granted = device.timeout();
        if (MIN_TIMEOUT..=requested).contains(&granted) {
            return Ok(device);
        }
        device.disarm().map_err(|error| self.describe(&error))?;
        let (granted, requested) = (granted.as_secs(), requested.as_secs());
        Err(format!(
            "the watchdog {path} takes a timeout of {granted} s instead of {requested} s; choose a longer lease"
        ))
    }

    fn is_socket(&self) -> bool {
        self.open.is_none() && fs::metadata(&self.path).is_ok_and(|found| found.file_type().is_socket())
    }

    fn send(&self, message: &str) -> Result<(), String> {
        let sent = UnixDatagram::unbound().and_then(|socket| socket.send_to(message.as_bytes(), &self.path));
        sent.map(drop).map_err(|error| self.describe(&error))
    }

    fn describe(&self, error: &io::Error) -> String {
        let advice = match error.kind() {
            io::ErrorKind::NotFound => "load the driver of a watchdog, or set keeper_watchdog in hostd.toml",
            io::ErrorKind::ResourceBusy => "remove [watchdog] from hostd.toml, or RuntimeWatchdogSec from systemd",
            io::ErrorKind::InvalidInput => "it may not support so short a timeout: choose a longer lease",
            _ => "see the kernel log",
        };
        format!("the watchdog {} cannot be used: {error}; {advice}", self.path.display())
    }
}

/// What to set, so that the machine is reset within `timeout`. Some of Intel's chipsets count down twice before they do.
fn period_for(identity: &str, timeout: Millis) -> Duration {
    let periods = if identity == "iTCO_wdt" { 2 } else { 1 };
    Duration::from_secs(timeout.0 / 1000 / periods)
}

/// Empty if the kernel does not show it.
fn attribute(device: &Path, attribute: &str) -> String {
    let device = device.canonicalize().unwrap_or_default();
    let name = device.file_name().filter(|name| *name != "watchdog").unwrap_or_else(|| "watchdog0".as_ref());
    let value = fs::read_to_string(Path::new("/sys/class/watchdog").join(name).join(attribute));
    value.unwrap_or_default().trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_periods_of_intels_watchdog_fit_into_the_timeout() {
        assert_eq!(period_for("iTCO_wdt", Millis::seconds(7)), Duration::from_secs(3));
        assert_eq!(period_for("i6300ESB timer", Millis::seconds(7)), Duration::from_secs(7));
    }
}
