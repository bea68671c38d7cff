//! What a guest reports about itself, as `--output json|yaml` prints it.

use berth_model::{Bytes, Timestamp};
use berth_proto::v1;
use serde::Serialize;

/// What a guest reports about itself; not verified by Berth.
#[derive(Serialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(rename_all = "camelCase")]
pub struct GuestView {
    pub agent_version: String,
    pub hostname: String,
    pub os: String,
    /// Release of the kernel.
    pub kernel: String,
    /// Whether its file systems are frozen.
    pub frozen: bool,
    pub interfaces: Vec<InterfaceView>,
    pub filesystems: Vec<FilesystemView>,
    pub users: Vec<UserView>,
}

#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
#[serde(rename_all = "camelCase")]
pub struct InterfaceView {
    pub name: String,
    pub mac: String,
    pub addresses: Vec<String>,
}

#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
#[serde(rename_all = "camelCase")]
pub struct FilesystemView {
    pub mountpoint: String,
    pub device: String,
    #[serde(rename = "type")]
    pub kind: String,
    /// 0 if the agent does not report it.
    pub total: Bytes,
    pub used: Bytes,
}

#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
#[serde(rename_all = "camelCase")]
pub struct UserView {
    pub name: String,
    pub login_at: Timestamp,
}

impl From<v1::GuestInfo> for GuestView {
    fn from(info: v1::GuestInfo) -> Self {
        let v1::GuestInfo { agent_version, hostname, os, kernel, interfaces, filesystems, users, frozen } = info;
        let interface = |wire: v1::GuestInterface| {
            let v1::GuestInterface { name, mac, addresses } = wire;
            InterfaceView { name, mac, addresses }
        };
        let filesystem = |wire: v1::GuestFilesystem| {
            let v1::GuestFilesystem { mountpoint, device, r#type, total_bytes, used_bytes } = wire;
            FilesystemView { mountpoint, device, kind: r#type, total: Bytes(total_bytes), used: Bytes(used_bytes) }
        };
        let user = |wire: v1::GuestUser| {
            let v1::GuestUser { name, login_at_ms } = wire;
            UserView { name, login_at: Timestamp::from_millis(login_at_ms) }
        };
        Self {
            agent_version,
            hostname,
            os,
            kernel,
            frozen,
            interfaces: interfaces.into_iter().map(interface).collect(),
            filesystems: filesystems.into_iter().map(filesystem).collect(),
            users: users.into_iter().map(user).collect(),
        }
    }
}
