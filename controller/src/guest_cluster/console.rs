//! Reads from the console of a node how far it is.

use berth_control::guest_cluster::NodeConsole;
use berth_model::guest_cluster::GuestNode;

/// Starts the lines of `node.sh`.
const MARK: &str = "berth-node: ";
const TAIL_LINES: usize = 15;
const MAX_LINE_CHARACTERS: usize = 300;

pub(super) fn parse(output: &[u8]) -> NodeConsole {
    let text = String::from_utf8_lossy(output);
    let lines: Vec<_> = text.split(['\n', '\r']).map(clean).filter(|line| !line.is_empty()).collect();
    let mut console = NodeConsole::default();
    // A login prompt may precede the mark.
    for (_, said) in lines.iter().filter_map(|line| line.split_once(MARK)) {
        match said.strip_prefix("failed: ") {
            Some(failure) => console.failure = Some(failure.to_owned()),
            None => said.clone_into(&mut console.step),
        }
    }
    let mut bytes = 0;
    let fits = |line: &&String| {
        bytes += line.len() + 1;
        bytes <= GuestNode::MAX_CONSOLE_BYTES
    };
    let count = lines.iter().rev().take(TAIL_LINES).take_while(fits).count();
    console.tail = lines[lines.len() - count..].join("\n");
    console
}

/// Without escape sequences, control characters, tokens and keys, and not too long.
pub(super) fn clean(line: &str) -> String {
    let (mut plain, mut characters) = (String::new(), line.chars());
    while let Some(character) = characters.next() {
        match character {
            '\x1b' if characters.next() == Some('[') => drop(characters.find(|end| ('@'..='~').contains(end))),
            '\t' | '\n' => plain.push(' '),
            _ if character.is_control() => {}
            _ => plain.push(character),
        }
    }
    let words = plain.split_inclusive(|character| !is_in_secret(character)).map(|piece| {
        let word = piece.trim_end_matches(|character| !is_in_secret(character));
        if is_secret(word) { piece.replacen(word, "[hidden]", 1) } else { piece.to_owned() }
    });
    words.collect::<String>().trim().chars().take(MAX_LINE_CHARACTERS).collect()
}

fn is_in_secret(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '.' | '+' | '/')
}

/// A bootstrap token, or as much Base64 as a line of a key has.
fn is_secret(word: &str) -> bool {
    let parts: Vec<_> = word.split(['.', '/']).collect();
    let is_base64 = word.len() >= 40 && word.contains(|c: char| c.is_ascii_uppercase()) && !word.starts_with("/api");
    is_base64 || parts.windows(2).any(|pair| pair[0].len() == 6 && pair[1].len() == 16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_step_and_failure_are_found() {
        let output = b"berth-node: kubeadm init\r\n\x1b[0;1mnode login: berth-node: kubeadm join\r\nerror\x07 \xff\r\n";
        let console = parse(output);
        assert_eq!((console.step.as_str(), console.failure), ("kubeadm join", None));
        assert_eq!(console.tail, "berth-node: kubeadm init\nnode login: berth-node: kubeadm join\nerror \u{fffd}");
        let failed = parse(b"berth-node: failed: the image has no kubeadm\n");
        assert_eq!(failed.failure.as_deref(), Some("the image has no kubeadm"));
    }

    #[test]
    fn tokens_and_keys_are_hidden() {
        assert_eq!(clean("join --token abcdef.0123456789abcdef \\"), "join --token [hidden] \\");
        assert_eq!(clean("token: \"abcdef.0123456789abcdef\"."), "token: \"[hidden]\".");
        assert_eq!(clean("MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQg+/abcdefghijklmn"), "[hidden]");
        let path = "open /etc/kubernetes/manifests/kube-apiserver.yaml: 10.0.0.1:6443";
        assert_eq!(clean(path), path);
    }

    #[test]
    fn tail_of_a_flood_is_short() {
        let tail = parse(format!("{}\n", "é ".repeat(5000)).repeat(100).as_bytes()).tail;
        assert!((1000..=GuestNode::MAX_CONSOLE_BYTES).contains(&tail.len()), "{}", tail.len());
    }
}
