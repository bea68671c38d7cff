//! Where the files of VMs are stored, for both the backend and the storage below it.

use std::path::PathBuf;

#[derive(Clone, Debug)]
pub struct Paths {
    /// Directory of the image files.
    pub images: PathBuf,
    /// File with the results of earlier image scans.
    pub image_scan_cache: PathBuf,
    /// Directory of the disks.
    pub volumes: PathBuf,
    /// Directory of the seeds.
    pub seeds: PathBuf,
    /// Directory with a subdirectory for each VM's VNC socket.
    pub vnc: PathBuf,
    /// Directory that records which guests are frozen.
    pub frozen_guests_dir: PathBuf,
    /// Directory that records what storage jobs are doing to guests.
    pub jobs_dir: PathBuf,
    /// Directory of the keys and settings for Ceph.
    pub ceph_dir: PathBuf,
    /// Directory of the locks and turns of volume groups.
    pub groups_dir: PathBuf,
}
