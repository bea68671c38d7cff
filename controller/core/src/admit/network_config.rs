//! Checks the network configuration for cloud-init, which a guest would otherwise ignore in silence.

use berth_model::vm::SeedFormat;

use crate::error::Error;

/// The configuration in the form that cloud-init reads from this kind of seed.
pub(super) fn normalize(text: &str, format: SeedFormat) -> Result<String, Error> {
    let rejected = |reason: &str, hint: &str| {
        Err(Error::invalid("BE-1008", format!("network configuration: {reason}")).hint(hint))
    };
    match format {
        SeedFormat::ConfigDrive if text.trim_start().starts_with('{') => Ok(text.to_owned()),
        SeedFormat::ConfigDrive => rejected(
            "a config drive needs OpenStack's network_data.json, and this is not JSON",
            "use the seed format 'no-cloud' for YAML",
        ),
        SeedFormat::NoCloud => {
            let text = unwrap_network_key(text);
            let has_key =
                |key: &str| text.trim_start().starts_with('{') || top_level_keys(&text).any(|found| found == key);
            if has_key("version") || has_key("config") {
                Ok(text)
            } else {
                rejected(
                    "it has no key \"version\" at its top level",
                    "begin it with 'version: 2', followed by 'ethernets:'",
                )
            }
        }
        SeedFormat::Ignition | SeedFormat::Unattended => rejected(
            "only cloud-init reads it",
            "configure the network in the user data, or use the seed format 'no-cloud'",
        ),
    }
}

/// Netplan's files have everything below a key `network`, which cloud-init does not expect here.
fn unwrap_network_key(text: &str) -> String {
    if !top_level_keys(text).eq(["network"]) {
        return text.to_owned();
    }
    let is_content = |line: &&str| !line.trim().is_empty() && !line.trim_start().starts_with('#');
    let indent_of = |line: &str| line.len() - line.trim_start().len();
    let mut lines = text.lines().skip_while(|line| !is_content(line) || line.starts_with(['-', '%']));
    // In the form `network: {version: 2}`, the value is on the same line.
    let same_line = lines.next().and_then(|line| line.split_once(':')).map_or("", |(_, value)| value.trim());
    let same_line = Some(same_line).filter(is_content);
    let indent = lines.clone().find(is_content).map_or(0, indent_of);
    let below = lines.map(|line| &line[indent.min(indent_of(line))..]);
    same_line.into_iter().chain(below).flat_map(|line| [line, "\n"]).collect()
}

/// The keys of the outermost YAML mapping in block style.
fn top_level_keys(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .filter(|line| !line.starts_with([' ', '\t', '#', '-', '.', '%']))
        .filter_map(|line| line.split_once(':').map(|(key, _)| key.trim().trim_matches(['"', '\''])))
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATIC: &str = "version: 2\nethernets:\n  eth0:\n    addresses: [10.0.0.9/24]\n";

    #[test]
    fn netplan_file_loses_its_outer_key() {
        let netplan = "# written by hand\nnetwork:\n    version: 2\n    ethernets:\n      eth0:\n\n        addresses: [10.0.0.9/24]\n";
        let plain = normalize(netplan, SeedFormat::NoCloud).unwrap();
        assert_eq!(plain, "version: 2\nethernets:\n  eth0:\n\n    addresses: [10.0.0.9/24]\n");
        assert_eq!(normalize(STATIC, SeedFormat::NoCloud).unwrap(), STATIC);
        let commented = "network:\n    version: 2\n# static address\n    ethernets: {}\n";
        assert_eq!(normalize(commented, SeedFormat::NoCloud).unwrap(), "version: 2\n# static address\nethernets: {}\n");
        let inline = "---\nnetwork: { version: 2, ethernets: {} }\n";
        assert_eq!(normalize(inline, SeedFormat::NoCloud).unwrap(), "{ version: 2, ethernets: {} }\n");
        let json = "{\"version\": 2}";
        assert_eq!(normalize(json, SeedFormat::NoCloud).unwrap(), json);
    }

    #[test]
    fn configuration_that_guest_would_ignore_is_rejected() {
        let refused = |text, format| normalize(text, format).unwrap_err().message;
        assert!(refused("ethernets: {}\n", SeedFormat::NoCloud).contains("no key \"version\""));
        assert!(refused(STATIC, SeedFormat::ConfigDrive).contains("not JSON"));
        assert!(refused(STATIC, SeedFormat::Ignition).contains("only cloud-init"));
        assert!(normalize("{\"links\": []}", SeedFormat::ConfigDrive).is_ok());
    }
}
