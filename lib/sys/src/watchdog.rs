//! The machine's watchdog: hardware that resets the machine if it is not fed for some time.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::time::Duration;

mod ioctls {
    use nix::libc;

    nix::ioctl_readwrite!(set_timeout, b'W', 6, libc::c_int);
}

/// An armed watchdog. It stays armed if this value is dropped without [`Watchdog::disarm`], for example by a crash: that is
/// its purpose. A process that opens it again in time can continue to feed it.
#[derive(Debug)]
pub struct Watchdog {
    device: File,
    timeout: Duration,
}

impl Watchdog {
    /// Arms the watchdog at this device path. The timeout has whole seconds, and the hardware may choose another one.
    ///
    /// # Errors
    /// If there is no watchdog, if another program holds it (`EBUSY`), or if its timeout cannot be set. In the last case
    /// it is disarmed again.
    pub fn arm(device: &Path, timeout: Duration) -> io::Result<Self> {
        let device = OpenOptions::new().write(true).open(device)?;
        let mut seconds = libc_int(timeout.as_secs());
        #[expect(unsafe_code, reason = "a watchdog's time is set by an ioctl")]
        // SAFETY: the kernel reads and writes one int behind the pointer, which is valid for both.
        let set = unsafe { ioctls::set_timeout(device.as_raw_fd(), &raw mut seconds) };
        let armed = Self { device, timeout: Duration::from_secs(seconds.unsigned_abs().into()) };
        match set {
            Ok(_) => Ok(armed),
            Err(error) => {
                armed.disarm()?;
                Err(error.into())
            }
        }
    }

    /// Time without feeding after which the machine is reset.
    pub const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Feeds the watchdog, which restarts its timeout.
    pub fn feed(&self) -> io::Result<()> {
        (&self.device).write_all(b"\0")
    }

    /// Disarms the watchdog. With the kernel option `nowayout`, this has no effect, and only the kernel's log says so.
    pub fn disarm(self) -> io::Result<()> {
        // The watchdog is disarmed only if the device is closed right after this character.
        (&self.device).write_all(b"V")
    }
}

fn libc_int(seconds: u64) -> nix::libc::c_int {
    seconds.try_into().unwrap_or(nix::libc::c_int::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_watchdog_file_is_rejected_and_disarmed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("watchdog");
        let error = Watchdog::arm(&path, Duration::from_secs(60)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        std::fs::write(&path, "").unwrap();
        let error = Watchdog::arm(&path, Duration::from_secs(60)).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(nix::libc::ENOTTY), "{error}");
        assert_eq!(std::fs::read(&path).unwrap(), b"V");
    }
}
