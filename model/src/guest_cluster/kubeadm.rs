//! What the owner of a guest cluster adds to the configuration of kubeadm.

use std::collections::BTreeMap;

use super::AddonFile;
use crate::Bytes;

/// A change replaces the nodes that it concerns.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KubeadmSettings {
    /// Further DNS names and addresses in the certificate of the API servers.
    pub api_names: Vec<String>,
    /// By `COMPONENT/NAME`, such as `kube-apiserver/oidc-issuer-url`.
    pub flags: BTreeMap<String, String>,
    /// They are in [`Self::FILES_DIRECTORY`] on the control plane.
    pub files: Vec<AddonFile>,
}

impl KubeadmSettings {
    pub const KUBELET: &str = "kubelet";
    pub const COMPONENTS: [&str; 5] =
        ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", Self::KUBELET];
    pub const FILES_DIRECTORY: &str = "/etc/kubernetes/berth";
    /// Of all files together. The user data of a whole control plane must fit into one entry of the log.
    pub const MAX_FILES_SIZE: Bytes = Bytes(64 << 10);

    /// Names and values.
    pub fn flags_of<'a>(&'a self, component: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let flags = self.flags.iter();
        flags.filter_map(move |(key, value)| Some((key.strip_prefix(component)?.strip_prefix('/')?, value.as_str())))
    }

    /// Of all that concerns a node; 0 if nothing does. Nodes store it, so it is the same in every release.
    pub fn digest(&self, is_control_plane: bool) -> u64 {
        let mut texts: Vec<&str> = Vec::new();
        if is_control_plane {
            texts.extend(self.api_names.iter().map(String::as_str));
            texts.extend(self.flags.iter().flat_map(|(key, value)| [key.as_str(), value]));
            texts.extend(self.files.iter().flat_map(|file| [file.name.as_str(), file.secret.as_str()]));
        } else {
            texts.extend(self.flags_of(Self::KUBELET).flat_map(|(name, value)| [name, value]));
        }
        if texts.is_empty() { 0 } else { digest_of(&texts.join("\n")) }
    }
}

/// FNV-1a, which only has to notice a change.
pub fn digest_of(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |digest, byte| (digest ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_is_frozen_and_spares_workers() {
        assert_eq!(digest_of("a"), 0xaf63_dc4c_8601_ec8c);
        let with =
            |key: &str| KubeadmSettings { flags: [(key.into(), "2".into())].into(), ..KubeadmSettings::default() };
        assert_eq!([true, false].map(|role| with("etcd/v").digest(role)), [digest_of("etcd/v\n2"), 0]);
        assert_eq!(with("kubelet/v").digest(false), digest_of("v\n2"));
    }
}
