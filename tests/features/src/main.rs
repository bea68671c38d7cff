//! Does nothing: only the dependencies in this package's manifest matter.
//!
//! Cargo gives a crate the features that the selected packages ask for. So `cargo test -p A` and `cargo test -p B` would each
//! compile most crates again. `./x` selects this package too, which asks for all features of the workspace. Cargo wants a package to
//! have a target, but this one needs a feature that nobody enables, so selecting the package builds nothing.

fn main() {}
