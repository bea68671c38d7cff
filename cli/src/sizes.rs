//! Questions sizes without a unit that are too small to be meant as bytes.
//!
//! This is a warning, because a plain number is valid in scripts and manifests. The cluster rejects sizes below its limits.

use berth_model::project::QuotaResource;

use crate::invocation::Invocation;

/// No memory and no disk is smaller.
const MIN_PLAUSIBLE_SIZE: u64 = 1 << 20;
/// Lowest limit of bytes per second that the cluster accepts.
const MIN_PLAUSIBLE_BANDWIDTH: u64 = 64 << 10;

/// The warning about the value of a size, if any. `subject` is its option or field.
pub(crate) fn unit_warning(subject: &str, value: &str) -> Option<String> {
    let is_bandwidth = subject.contains("bandwidth");
    let min = if is_bandwidth { MIN_PLAUSIBLE_BANDWIDTH } else { MIN_PLAUSIBLE_SIZE };
    let count = value.trim().parse::<u64>().ok().filter(|count| (1..min).contains(count))?;
    let likely_unit = match count {
        _ if is_bandwidth => "MiB",
        // People count memory in MiB from here on.
        128.. if subject.to_lowercase().contains("memory") && !subject.contains("quota") => "MiB",
        4096.. => "MiB",
        _ => "GiB",
    };
    Some(format!("{subject}: {count} has no unit, so it means {count} bytes; did you mean {count}{likely_unit}?"))
}

/// Warnings about all options of a command.
pub(crate) fn option_warnings(invocation: &Invocation) -> Vec<String> {
    let mut warnings = Vec::new();
    for argument in &invocation.arguments {
        for value in &argument.values {
            if argument.is_size {
                warnings.extend(unit_warning(&argument.spelling, value));
            } else if argument.name == "quota"
                && let Some((resource, amount)) = value.split_once('=')
                && resource.parse::<QuotaResource>().is_ok_and(QuotaResource::is_bytes)
            {
                warnings.extend(unit_warning(&format!("{} {resource}", argument.spelling), amount));
            }
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings(line: &str) -> String {
        option_warnings(&Invocation::parse(line)).join("\n")
    }

    #[test]
    fn small_number_without_unit_is_questioned() {
        insta::assert_snapshot!(warnings("berth vm update a --cpus 4 --memory 2048 --disk-size 200 --max-memory 16"), @r"
        --memory: 2048 has no unit, so it means 2048 bytes; did you mean 2048MiB?
        --disk-size: 200 has no unit, so it means 200 bytes; did you mean 200GiB?
        --max-memory: 16 has no unit, so it means 16 bytes; did you mean 16GiB?
        ");
        assert!(warnings("berth project create a --quota vms=10,memory=256").starts_with("--quota memory: 256 has"));
        assert!(warnings("berth volume resize a 20").starts_with("SIZE: 20 has"));
        assert!(warnings("berth volume limit a --bandwidth 100").ends_with("100MiB?"));
    }

    #[test]
    fn plausible_numbers_and_units_are_not_questioned() {
        assert_eq!(warnings("berth vm update a --memory 1073741824 --disk-size 512B"), "");
        assert_eq!(warnings("berth volume create a --size 1GiB --iops 100 --bandwidth 0"), "");
        assert_eq!(warnings("berth volume limit a --bandwidth 100000"), "");
    }
}
