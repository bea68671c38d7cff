//! Sets of CPU features, by libvirt's names.
//!
//! A VM has about 200, in its spec and in its report, so the known ones are bits. `cpu_features.txt` is thereby part of the
//! stored format and of the API, and never changes: newer features are kept by their names.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

/// In ascending order.
static NAMES: LazyLock<Vec<&str>> = LazyLock::new(|| include_str!("cpu_features.txt").split_whitespace().collect());
/// CPUs of different generations differ in dozens of features; the first few tell the reader enough.
const MAX_NAMED: usize = 8;
/// They mean something only together with `svm`.
const PARTS_OF_SVM: [&str; 15] = [
    "avic",
    "decodeassists",
    "flushbyasid",
    "lbrv",
    "npt",
    "nrip-save",
    "pause-filter",
    "pfthreshold",
    "svm-lock",
    "svme-addr-chk",
    "tsc-scale",
    "v-vmsave-vmload",
    "vgif",
    "vmcb-clean",
    "vnmi",
];

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct CpuFeatures {
    /// A bit for each known name, from the lowest of the first byte. The last byte is not zero.
    pub known: Vec<u8>,
    pub others: BTreeSet<String>,
}

impl CpuFeatures {
    /// Drops bytes that stand for no feature.
    pub fn new(mut known: Vec<u8>, others: BTreeSet<String>) -> Self {
        known.truncate(NAMES.len().div_ceil(8));
        known.truncate(known.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
        Self { known, others }
    }

    pub fn is_empty(&self) -> bool {
        self.known.is_empty() && self.others.is_empty()
    }

    pub fn len(&self) -> usize {
        self.known.iter().map(|byte| byte.count_ones() as usize).sum::<usize>() + self.others.len()
    }

    pub fn contains(&self, name: &str) -> bool {
        NAMES.binary_search(&name).map_or_else(|_| self.others.contains(name), |at| self.has_bit(at))
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        let known = NAMES.iter().enumerate().filter(|(at, _)| self.has_bit(*at)).map(|(_, name)| *name);
        known.chain(self.others.iter().map(String::as_str))
    }

    #[must_use]
    pub fn shared_with(mut self, other: &Self) -> Self {
        for (at, byte) in self.known.iter_mut().enumerate() {
            *byte &= other.byte(at);
        }
        self.others.retain(|name| other.others.contains(name));
        Self::new(self.known, self.others)
    }

    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        let known = self.known.iter().enumerate().map(|(at, byte)| byte & !other.byte(at)).collect();
        Self::new(known, &self.others - &other.others)
    }

    /// Those with which a guest runs VMs of its own.
    #[must_use]
    pub fn for_nesting(&self) -> Self {
        self.names().filter(|name| name.starts_with("vmx") || *name == "svm" || PARTS_OF_SVM.contains(name)).collect()
    }

    pub fn allows_nesting(&self) -> bool {
        self.contains("vmx") || self.contains("svm")
    }

    fn byte(&self, at: usize) -> u8 {
        self.known.get(at).copied().unwrap_or(0)
    }

    fn has_bit(&self, at: usize) -> bool {
        self.byte(at / 8) & (1 << (at % 8)) != 0
    }
}

impl<'a> FromIterator<&'a str> for CpuFeatures {
    fn from_iter<I: IntoIterator<Item = &'a str>>(names: I) -> Self {
        let (mut known, mut others) = (vec![0; NAMES.len().div_ceil(8)], BTreeSet::new());
        for name in names {
            match NAMES.binary_search(&name) {
                Ok(at) => known[at / 8] |= 1 << (at % 8),
                Err(_) => _ = others.insert(name.to_owned()),
            }
        }
        Self::new(known, others)
    }
}

/// The first few.
impl fmt::Display for CpuFeatures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.names().take(MAX_NAMED).collect::<Vec<_>>().join(", "))?;
        match self.len().saturating_sub(MAX_NAMED) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_of_names_is_frozen() {
        assert!(NAMES.is_sorted() && PARTS_OF_SVM.iter().all(|name| NAMES.contains(name)));
        assert_eq!(crate::vm::uuid_of(&NAMES.join(" ")), "18171100-76fd-8b16-b92d-d908be747cb6");
    }

    #[test]
    fn sets_treat_known_and_newer_names_alike() {
        let set = |names: &str| names.split(' ').collect::<CpuFeatures>();
        let (new, old) = (set("aes xsaves vmx vmx-ept new-a new-b"), set("aes mpx new-a"));
        assert_eq!(new.clone().shared_with(&old), set("aes new-a"));
        assert_eq!(new.without(&old).without(&new.for_nesting()).to_string(), "xsaves, new-b");
    }
}
