//! `./x verify`: static checks. Never changes files of the checkout.

use anyhow::Result;
use clap::ValueEnum;

use crate::checkout;
use crate::steps::Steps;
use crate::tidy;
use crate::tools::{self, CARGO_DENY, TYPOS};
use crate::units;
use crate::web;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Run only these checks [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Check>,
}

/// The checks, in the order in which they run: fast ones first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Check {
    Fmt,
    Tidy,
    Units,
    Typos,
    Deny,
    Web,
    Clippy,
    Rustdoc,
}

impl Check {
    fn remedy(self) -> &'static str {
        match self {
            Check::Fmt => "run ./x fix",
            Check::Tidy => "fix the findings above; ./x tidy runs only this check",
            Check::Units => {
                "restrict the listed settings, or raise the limit in xtask/src/units.rs and explain why in the unit"
            }
            Check::Typos => "run ./x fix, or add the word to typos.toml if it is correct",
            Check::Deny => "use another dependency, or add an exception with its reason to deny.toml",
            Check::Web => "correct the types and lints named above; ./x fix formats the files",
            Check::Clippy => {
                "run ./x fix, correct the rest by hand, or add #[expect(…, reason = \"…\")] where the lint is wrong"
            }
            Check::Rustdoc => "fix the links and code blocks named above",
        }
    }

    fn run(self) -> Result<()> {
        match self {
            Check::Fmt => checkout::run(checkout::cargo().args(["fmt", "--all", "--check"])),
            Check::Tidy => tidy::run(),
            Check::Units => units::run(),
            Check::Typos => checkout::run(&mut checkout::command(&tools::ensure(TYPOS)?.to_string_lossy())),
            // No security advisories: they need a download from GitHub, and the result would change without a change of the code.
            Check::Deny => checkout::run(checkout::command(&tools::ensure(CARGO_DENY)?.to_string_lossy()).args([
                "--workspace",
                "--offline",
                "check",
                "--hide-inclusion-graph",
                "bans",
                "licenses",
                "sources",
            ])),
            Check::Web => web::run_script("check"),
            Check::Clippy => checkout::run(checkout::cargo().args([
                "clippy",
                "--workspace",
                "--features",
                checkout::FEATURES,
                "--all-targets",
                "--quiet",
                "--",
                "-D",
                "warnings",
            ])),
            Check::Rustdoc => checkout::run(
                checkout::cargo()
                    .args(["doc", "--workspace", "--no-deps", "--quiet"])
                    .env("RUSTDOCFLAGS", "-D warnings"),
            ),
        }
    }
}

/// Runs the checks one after the other, also after a failure.
pub(crate) fn run(args: &Args) -> Result<()> {
    let mut steps = Steps::default();
    for check in Check::value_variants() {
        if args.only.is_empty() || args.only.contains(check) {
            let name = check.to_possible_value().map_or_default(|value| value.get_name().to_owned());
            steps.run(&name, check.remedy(), || check.run());
        }
    }
    steps.finish("verify")
}
