//! Keeps the directories over a restart of the daemon, which would otherwise remove tunnels and policies until it hears
//! a leader. The file need not survive a reboot: no VM starts without a leader.

use std::path::Path;
use std::{fs, io};

use berth_proto::convert::encode_directory_change;
use berth_proto::v1;
use prost::Message as _;

use super::{Digests, Received};

pub(super) fn load(path: &Path) -> Received {
    let mut received = Received::default();
    let message = fs::read(path).and_then(|bytes| Ok(v1::DirectoryUpdates::decode(&bytes[..])?));
    match message.and_then(|message| received.apply(message, true).map_err(io::Error::other)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => tracing::error!(
            file = %path.display(), %error,
            "cannot read the directories of networks; tunnels and policies are missing until a leader sends them"
        ),
        _ => {}
    }
    // A daemon of release 0.2 has left out the fields that it did not know, so the leader must send them again.
    for (uid, directory) in &received.directories {
        if directory.rules.balancers().any(|(_, balancer)| balancer.name.is_none()) {
            received.digests.entry(*uid).and_modify(|digests| digests.whole = 0);
        }
    }
    received
}

pub(super) fn save(path: &Path, received: &Received) -> io::Result<()> {
    let updates = received.directories.iter().map(|(uid, directory)| {
        let Digests { parts, whole: digest, rules: rules_digest } =
            received.digests.get(uid).cloned().unwrap_or_default();
        let change = encode_directory_change(&directory.to_change());
        v1::DirectoryUpdate {
            network: uid.to_string(),
            digest,
            rules_digest,
            is_whole: true,
            change,
            part_digests: parts.0,
        }
    });
    let peers = received.peers.as_deref().map(Into::into);
    let unfinished = path.with_extension("new");
    fs::write(
        &unfinished,
        v1::DirectoryUpdates { updates: updates.collect(), removed: Vec::new(), peers }.encode_to_vec(),
    )?;
    fs::rename(unfinished, path)
}
