//! Asks on the console what the answer file does not say.

use anyhow::{Context as _, Result};

use crate::answers::{Answers, Cluster, MachineRole};
use crate::console::Dialogue;
use crate::disks::Device;
use crate::network::{self, Interface};

/// Asks one question until `accept` takes the answer.
fn ask<T>(dialogue: &mut dyn Dialogue, prompt: &str, mut accept: impl FnMut(&str) -> Result<T>) -> Result<T> {
    loop {
        dialogue.print(&format!("{prompt}: "));
        let line = dialogue.read_line()?;
        match accept(&line) {
            Ok(value) => return Ok(value),
            Err(error) => dialogue.print(&format!("{error:#}\n")),
        }
    }
}

/// Changes a copy of the answers, and keeps it if it is valid.
fn accept_change(answers: &mut Answers, change: impl FnOnce(&mut Answers)) -> Result<()> {
    let mut changed = answers.clone();
    change(&mut changed);
    changed.check()?;
    *answers = changed;
    Ok(())
}

/// Asks for everything that is missing. Returns at once if nothing is.
pub(crate) fn complete(
    answers: &mut Answers,
    disks: &[Device],
    interfaces: &[Interface],
    dialogue: &mut dyn Dialogue,
) -> Result<()> {
    if answers.disk.is_none() {
        dialogue.print("\nDisks of this machine; name two for a mirror:\n");
        for disk in disks {
            dialogue.print(&format!("  {}\n", disk.description()));
        }
        let chosen = ask(dialogue, "Disk to install on", |line| {
            let paths = split_list(line);
            anyhow::ensure!((1..=2).contains(&paths.len()), "type one path, or two for a mirror");
            paths.iter().map(|path| crate::disks::choose(disks, path)).collect::<Result<Vec<_>>>()
        })?;
        // The answer also applies to a second disk that the file names.
        let second = answers.mirror.as_ref().map(|path| crate::disks::choose(disks, path)).transpose()?;
        let second = chosen.get(1).copied().or(second);
        let used = [chosen[0]]
            .into_iter()
            .chain(second)
            .filter_map(|disk| Some(format!("{} contains {}", disk.path, disk.content()?)));
        let used = used.collect::<Vec<_>>().join(" and ");
        if !used.is_empty() && answers.erase.is_none() {
            let prompt = format!("{used}, which will be lost. Type 'erase' to continue");
            answers.erase = Some(ask(dialogue, &prompt, |line| Ok(line == "erase"))?);
        }
        (answers.disk, answers.mirror) = (Some(chosen[0].path.clone()), second.map(|disk| disk.path.clone()));
    }
    if answers.role.is_none() {
        answers.role = Some(ask(dialogue, "Role of this machine (host, controller or both)", |line| {
            Ok(match line.to_lowercase().as_str() {
                "host" => MachineRole::Host,
                "controller" => MachineRole::Controller,
                "both" => MachineRole::Both,
                _ => anyhow::bail!("type host, controller or both"),
            })
        })?);
    }
    if answers.name.is_none() {
        answers.name = Some(ask(dialogue, "Name of this machine, such as h1", |line| Ok(line.parse()?))?);
    }
    if answers.network.address.is_none() {
        ask_for_link(answers, interfaces, dialogue)?;
        dialogue.print("For VMs in the same LAN, add ' on br0' to the address.\n");
        ask(dialogue, "Address (dhcp, or one such as 10.0.0.11/24)", |line| {
            let mut parts = line.splitn(2, " on ").map(|part| part.trim().to_owned());
            accept_change(answers, |answers| {
                answers.network.address = parts.next();
                answers.network.bridge = parts.next().or_else(|| answers.network.bridge.take());
            })
        })?;
        if answers.network.static_address().is_some() {
            answers.network.gateway = ask_optional(dialogue, "Gateway (empty for none)")?;
            answers.network.dns = ask_optional(dialogue, "Name server (empty for none)")?.map(|server| vec![server]);
        }
    }
    if answers.cluster.membership().is_none() {
        ask_for_cluster(answers, dialogue)?;
    }
    Ok(())
}

/// Asks for interface, bond and VLAN, as far as the machine and the answer file leave a choice.
fn ask_for_link(answers: &mut Answers, interfaces: &[Interface], dialogue: &mut dyn Dialogue) -> Result<()> {
    if interfaces.len() > 1 && answers.network.interface.is_none() && answers.network.bond.is_none() {
        dialogue.print(&format!("Network interfaces: {}\n", network::listed(interfaces)));
        answers.network = ask(dialogue, "Interface to use, or several for a bond", |line| {
            let mut chosen = answers.network.clone();
            match &split_list(line)[..] {
                [] => anyhow::bail!("type the name of an interface"),
                [one] => chosen.interface = Some(one.clone()),
                several => chosen.bond = Some(several.to_vec()),
            }
            split_list(line).iter().try_for_each(|name| network::find(interfaces, name).map(drop))?;
            Ok(chosen)
        })?;
    }
    if answers.network.bond.is_some() && answers.network.bond_mode.is_none() {
        ask(dialogue, "Bond mode (802.3ad for LACP, empty for active-backup)", |line| {
            accept_change(answers, |answers| {
                answers.network.bond_mode = (!line.is_empty()).then(|| line.to_lowercase());
            })
        })?;
    }
    if answers.network.vlan.is_none() {
        ask(dialogue, "VLAN (empty for none)", |line| {
            let vlan =
                (!line.is_empty()).then(|| line.parse()).transpose().ok().context("type a number from 1 to 4094")?;
            accept_change(answers, |answers| answers.network.vlan = vlan)
        })?;
    }
    Ok(())
}

fn split_list(line: &str) -> Vec<String> {
    line.split([',', ' ']).filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

fn ask_optional<T: std::str::FromStr<Err: std::error::Error + Send + Sync + 'static>>(
    dialogue: &mut dyn Dialogue,
    prompt: &str,
) -> Result<Option<T>> {
    ask(dialogue, prompt, |line| if line.is_empty() { Ok(None) } else { Ok(Some(line.parse()?)) })
}

fn ask_for_cluster(answers: &mut Answers, dialogue: &mut dyn Dialogue) -> Result<()> {
    let may_be_first = answers.role.is_some_and(MachineRole::is_controller);
    let prompt = if may_be_first { "Join token (empty to create a cluster)" } else { "Join token" };
    let token = ask(dialogue, prompt, |line| {
        if line.is_empty() && may_be_first {
            return Ok(None);
        }
        line.parse::<berth_pki::Token>().map_err(|error| anyhow::anyhow!("{error}"))?;
        Ok(Some(line.to_owned()))
    })?;
    let Some(token) = token else {
        answers.cluster = Cluster { new: Some(true), ..Cluster::default() };
        return Ok(());
    };
    anyhow::ensure!(answers.role != Some(MachineRole::Both), "a token is for one role; choose host or controller");
    ask(dialogue, "Address of a controller, such as 10.0.0.1:7440", |line| {
        accept_change(answers, |answers| {
            answers.cluster =
                Cluster { token: Some(token.clone()), controllers: Some(split_list(line)), ..Cluster::default() };
        })
    })
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use crate::answers::Membership;

    #[derive(Default)]
    struct Script {
        typed: VecDeque<&'static str>,
        shown: String,
    }

    impl Dialogue for Script {
        fn print(&mut self, text: &str) {
            self.shown.push_str(text);
        }

        fn read_line(&mut self) -> Result<String> {
            self.typed.pop_front().map(str::to_owned).ok_or_else(|| anyhow::anyhow!("asked too much:\n{}", self.shown))
        }
    }

    fn disk(fstype: Option<&str>) -> Device {
        Device {
            path: "/dev/sda".into(),
            kind: "disk".into(),
            size: 1 << 40,
            fstype: fstype.map(str::to_owned),
            ..Device::default()
        }
    }

    #[test]
    fn missing_answers_are_asked_until_valid() {
        let typed = [
            "/dev/sdz",
            "/dev/sda",
            "erase",
            "Both",
            "H 1",
            "h1",
            "",
            "10.0.0.1",
            "10.0.0.1/24 on br0",
            "",
            "10.0.0.53",
            "",
        ];
        let mut script = Script { typed: typed.into(), ..Script::default() };
        let mut answers = Answers::default();
        complete(&mut answers, &[disk(Some("ext4"))], &[], &mut script).unwrap();
        assert!(script.typed.is_empty(), "{}", script.shown);
        assert_eq!((answers.disk.as_deref(), answers.erase), (Some("/dev/sda"), Some(true)));
        assert_eq!((answers.role, answers.cluster.membership()), (Some(MachineRole::Both), Some(Membership::New)));
        assert_eq!((answers.network.gateway, answers.network.dns), (None, Some(vec!["10.0.0.53".parse().unwrap()])));
        assert_eq!(answers.network.bridge.as_deref(), Some("br0"));
        assert!(script.shown.contains("/dev/sda contains ext4 data, which will be lost"), "{}", script.shown);
    }

    #[test]
    fn bond_and_vlan_are_asked_until_valid() {
        let interfaces = [1, 2].map(|number| Interface {
            name: format!("eno{number}"),
            mac: berth_model::network::MacAddress([2, 0, 0, 0, 0, number]),
            has_carrier: true,
        });
        let typed = ["", "eno1 eno3", "eno1, eno2", "lacp", "802.3AD", "x", "5000", "42"];
        let mut answers = Answers::default();
        ask_for_link(&mut answers, &interfaces, &mut Script { typed: typed.into(), ..Script::default() }).unwrap();
        assert_eq!(answers.network.bond.unwrap(), ["eno1", "eno2"]);
        assert_eq!((answers.network.bond_mode.as_deref(), answers.network.vlan), (Some("802.3ad"), Some(42)));
    }

    #[test]
    fn complete_answers_ask_nothing() {
        let file = "disk = \"auto\"\nrole = \"both\"\nname = \"h1\"\nnetwork.address = \"dhcp\"\ncluster.new = true\n";
        let mut answers = Answers::parse(file.as_bytes(), &[]).unwrap();
        complete(&mut answers, &[disk(None)], &[], &mut Script::default()).unwrap();
    }
}
