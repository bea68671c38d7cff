//! Checks passwords, one-time codes and passkeys, and slows down those who guess. No I/O, and no clock.

pub mod passkey;
pub mod password;
pub mod throttle;
