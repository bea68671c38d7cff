//! Build information of a program: version, commit and compiler.

use std::fmt;

/// Build information of a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BuildInfo {
    /// Version of the workspace.
    pub version: &'static str,
    /// The commit, if `BERTH_BUILD_COMMIT` was set for the build.
    pub commit: Option<&'static str>,
    /// The compiler, as `rustc --version` prints it.
    pub rustc: &'static str,
}

/// Build information of this program.
pub const BUILD_INFO: BuildInfo = BuildInfo {
    version: env!("CARGO_PKG_VERSION"),
    commit: option_env!("BERTH_BUILD_COMMIT"),
    rustc: env!("BERTH_BUILD_RUSTC"),
};

impl fmt::Display for BuildInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}{})", self.version, self.commit.map_or_default(|commit| format!("{commit}, ")), self.rustc)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn display_shows_version_compiler_and_known_commit() {
        assert!(BUILD_INFO.rustc.starts_with("rustc 1."), "{BUILD_INFO:?}");
        let plain = BuildInfo { version: "1.2.3", commit: None, rustc: "rustc 1.95.0" };
        assert_eq!(plain.to_string(), "1.2.3 (rustc 1.95.0)");
        assert_eq!(BuildInfo { commit: Some("abc"), ..plain }.to_string(), "1.2.3 (abc, rustc 1.95.0)");
    }
}
