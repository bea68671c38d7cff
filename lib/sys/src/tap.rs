//! Tap devices, which are the host's side of guests' NICs, and sockets for raw Ethernet frames.
//!
//! A tap exists only while a process holds it open, until it is made persistent. So the daemon can configure a new tap
//! first: if it dies before it has finished, the kernel removes the tap.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;

use nix::libc;

/// A tap device that is removed when this value is dropped, unless [`Tap::persist`] was called.
#[derive(Debug)]
pub struct Tap {
    queue: File,
}

mod ioctls {
    use nix::libc;

    nix::ioctl_write_ptr_bad!(
        set_interface,
        nix::request_code_write!(b'T', 202, size_of::<libc::c_int>()),
        libc::ifreq
    );
    nix::ioctl_write_int!(set_persist, b'T', 203);
    nix::ioctl_write_int!(set_owner, b'T', 204);
}

impl Tap {
    /// Opens the tap `name`, and creates it if it does not exist. `is_multiqueue` must have the same value as when QEMU
    /// opens the tap.
    ///
    /// Each read and write transfers one frame, after a header of 10 bytes with checksum and segmentation data
    /// (`IFF_VNET_HDR`).
    pub fn open(name: &str, is_multiqueue: bool) -> io::Result<Self> {
        let queue = OpenOptions::new().read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun")?;
        let mut flags = libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR;
        if is_multiqueue {
            flags |= libc::IFF_MULTI_QUEUE;
        }
        let request = interface_request(name, flags)?;
        #[expect(unsafe_code, reason = "taps are made by an ioctl")]
        // SAFETY: the kernel reads and writes one `ifreq` behind the pointer, which is valid for both.
        unsafe {
            ioctls::set_interface(queue.as_raw_fd(), &raw const request)?;
        }
        Ok(Self { queue })
    }

    /// Allows the user `uid` to open the tap without privileges.
    #[expect(unsafe_code, reason = "taps are set by ioctls")]
    pub fn set_owner(&self, uid: u32) -> io::Result<()> {
        // SAFETY: the argument is a number, not a pointer.
        unsafe { ioctls::set_owner(self.queue.as_raw_fd(), libc::c_ulong::from(uid)) }?;
        Ok(())
    }

    /// Keeps the tap after this value is dropped.
    #[expect(unsafe_code, reason = "taps are set by ioctls")]
    pub fn persist(self) -> io::Result<()> {
        // SAFETY: the argument is a number, not a pointer.
        unsafe { ioctls::set_persist(self.queue.as_raw_fd(), 1) }?;
        Ok(())
    }

    /// The descriptor for reading and writing frames, as QEMU uses it.
    pub fn into_queue(self) -> File {
        self.queue
    }
}

/// The kernel's request structure with name and flags of an interface.
fn interface_request(name: &str, flags: libc::c_int) -> io::Result<libc::ifreq> {
    let refuse = || io::Error::new(io::ErrorKind::InvalidInput, "a device name must have 1 to 15 ASCII characters");
    if name.is_empty() || name.len() >= libc::IFNAMSIZ || !name.is_ascii() {
        return Err(refuse());
    }
    let mut ifr_name = [0; libc::IFNAMSIZ];
    for (place, byte) in ifr_name.iter_mut().zip(name.bytes()) {
        *place = libc::c_char::try_from(byte).map_err(|_| refuse())?;
    }
    let ifru_flags = libc::c_short::try_from(flags).map_err(|_| refuse())?;
    Ok(libc::ifreq { ifr_name, ifr_ifru: libc::__c_anonymous_ifr_ifru { ifru_flags } })
}

/// One instruction of a packet filter: the kernel's `sock_filter`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BpfInstruction {
    /// Operation code of classic BPF.
    pub code: u16,
    /// Number of instructions to skip if the condition holds.
    pub skip_if_true: u8,
    /// Number of instructions to skip if it does not hold.
    pub skip_if_false: u8,
    pub operand: u32,
}

/// A non-blocking socket that receives the Ethernet frames of one interface that `filter` accepts, and sends frames there.
/// Frames that this host sends are not received.
#[expect(unsafe_code, reason = "sockets for frames and their filters have no wrapper")]
pub fn frame_socket(interface: u32, filter: &[BpfInstruction]) -> io::Result<OwnedFd> {
    // Without a protocol, the socket receives nothing, so no frame arrives before the filter is attached.
    // SAFETY: the arguments are numbers, and the result is a new descriptor.
    let descriptor =
        unsafe { libc::socket(libc::AF_PACKET, libc::SOCK_RAW | libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC, 0) };
    if descriptor < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor was just created, and nothing else uses it.
    let socket = unsafe { OwnedFd::from_raw_fd(descriptor) };
    let mut instructions: Vec<libc::sock_filter> = filter
        .iter()
        .map(|&BpfInstruction { code, skip_if_true: yes, skip_if_false: no, operand }| libc::sock_filter {
            code,
            jt: yes,
            jf: no,
            k: operand,
        })
        .collect();
    let length = u16::try_from(instructions.len())
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "the filter is too long"))?;
    let program = libc::sock_fprog { len: length, filter: instructions.as_mut_ptr() };
    set_option(&socket, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, &program)?;
    let yes: libc::c_int = 1;
    set_option(&socket, libc::SOL_PACKET, libc::PACKET_IGNORE_OUTGOING, &yes)?;
    let everything = u16::try_from(libc::ETH_P_ALL).expect("ETH_P_ALL is 3").to_be();
    let address = libc::sockaddr_ll {
        sll_family: u16::try_from(libc::AF_PACKET).expect("AF_PACKET is 17"),
        sll_protocol: everything,
        sll_ifindex: i32::try_from(interface)
            .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "no such interface"))?,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    };
    let size = libc::socklen_t::try_from(size_of::<libc::sockaddr_ll>()).expect("sockaddr_ll has 20 bytes");
    // SAFETY: the kernel reads `size` bytes behind the pointer, which is the whole address.
    let bound = unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), size) };
    if bound < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(socket)
}

#[expect(unsafe_code, reason = "options of sockets for frames have no wrapper")]
fn set_option<T>(socket: &OwnedFd, level: libc::c_int, name: libc::c_int, value: &T) -> io::Result<()> {
    let size = libc::socklen_t::try_from(size_of::<T>()).expect("options are small");
    // SAFETY: the kernel reads `size` bytes behind the pointer, which is the whole value. The instructions to which a
    // filter points are owned by the caller and stay valid.
    let set = unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, std::ptr::from_ref(value).cast(), size) };
    if set < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_long_device_name_is_rejected() {
        assert!(interface_request("sixteen-letters!", 0).is_err());
        assert!(interface_request("", 0).is_err());
        assert!(interface_request("fifteen-letters", 0).is_ok());
    }
}
