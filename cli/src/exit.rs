//! Exit codes of the program. Scripts rely on the numbers.

use std::process::ExitCode;

/// The exit codes, for `--help` and the man page.
pub(crate) const EXIT_CODES_HELP: &str = "\
Exit codes:
  0    success
  1    rejected or failed; nothing was changed, unless the message says so
  2    wrong usage or configuration of this command
  3    the cluster is not available: no controller responds, or there is no leader
  4    denied: no valid certificate or token for this cluster, or not the required rights
  5    the outcome is unknown: the request may or may not have been executed
  130  interrupted
'berth vm agent NAME exec' and 'berth vm ssh' exit with the code of the program in the guest.
'berth health' exits with the codes of a monitoring plugin.

The configuration is read from $BERTH_CONFIG or ~/.config/berth/config.yaml:
  current: lab
  clusters:
    - name: lab
      endpoints: [\"10.88.0.11:7440\", \"10.88.0.12:7440\"]
      ca: /path/ca.pem
      cert: /path/operator.pem
      key: /path/operator.key";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ExitStatus {
    Ok,
    /// The request was rejected, or it failed.
    Failed,
    /// The command line or the configuration is wrong.
    Usage,
    /// No controller responds, or there is no leader.
    Unavailable,
    /// No valid certificate, or no right to do this.
    Denied,
    /// The request may or may not have been executed.
    OutcomeUnknown,
    /// The user pressed Ctrl-C.
    Interrupted,
    /// Exit code of a program in a guest.
    Guest(u8),
    /// Result of `berth health`.
    Health(crate::health::State),
}

impl ExitStatus {
    pub(crate) const fn exit_code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Failed => 1,
            Self::Usage => 2,
            Self::Unavailable => 3,
            Self::Denied => 4,
            Self::OutcomeUnknown => 5,
            Self::Interrupted => 130,
            Self::Guest(number) => number,
            Self::Health(state) => state as u8,
        }
    }
}

impl From<ExitStatus> for ExitCode {
    fn from(status: ExitStatus) -> Self {
        Self::from(status.exit_code())
    }
}
