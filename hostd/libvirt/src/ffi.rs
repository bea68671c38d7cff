//! Functions of libvirt that the `virt` crate lacks: event callbacks, pinning and some device operations.
//!
//! Only this module and its submodules use `unsafe`. All functions that they offer are safe. Callbacks are boxed closures
//! that libvirt owns and frees through this module, and a panic in a callback does not unwind into C.

#![expect(unsafe_code, reason = "libvirt's events and pin queries exist only in C")]

pub(crate) mod block;
mod stats;

use std::ffi::{c_char, c_int, c_uint, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;

use virt::connect::Connect;
use virt::domain::Domain;
use virt::error::Error;
use virt_sys as sys;

pub(crate) use stats::{RawStats, RawValue, query_all_stats, query_job, query_stats, start_dirty_rate_measurement};

/// A lifecycle event with libvirt's numbers.
#[derive(Clone, Debug)]
pub(crate) struct RawEvent {
    pub(crate) domain_name: String,
    pub(crate) event: u32,
    pub(crate) detail: i32,
}

type RemovalHandler = Box<dyn Fn(String) + Send + Sync>;
type EventHandler = Box<dyn Fn(RawEvent) + Send + Sync>;
type CloseHandler = Box<dyn Fn(c_int) + Send + Sync>;

/// Subscribes to lifecycle events of all domains. Returns the ID of the subscription.
///
/// The handler runs on the event loop's thread and must neither block nor call libvirt.
pub(crate) fn register_lifecycle(connect: &Connect, handler: EventHandler) -> Result<c_int, Error> {
    type Typed = unsafe extern "C" fn(sys::virConnectPtr, sys::virDomainPtr, c_int, c_int, *mut c_void) -> c_int;
    type Generic = unsafe extern "C" fn(sys::virConnectPtr, sys::virDomainPtr, *mut c_void);

    let opaque = Box::into_raw(Box::new(handler)).cast::<c_void>();
    // SAFETY: libvirt documents that the generic callback type is to be cast from the type that belongs to the event
    // id, and calls it with that type's arguments; both are C function pointers of one size.
    let callback: Generic = unsafe { std::mem::transmute::<Typed, Generic>(lifecycle_callback) };
    // SAFETY: `connect` holds an open connection; a null domain means all domains; `opaque` is a `Box<EventHandler>` that
    // libvirt now owns and frees through `free_box` exactly once.
    let id = unsafe {
        sys::virConnectDomainEventRegisterAny(
            connect.as_ptr(),
            ptr::null_mut(),
            sys::VIR_DOMAIN_EVENT_ID_LIFECYCLE.cast_signed(),
            Some(callback),
            opaque,
            Some(free_box::<EventHandler>),
        )
    };
    if id < 0 {
        let error = Error::last_error();
        // SAFETY: on failure libvirt did not take `opaque`, so it is still ours and is freed only here.
        unsafe { free_box::<EventHandler>(opaque) };
        return Err(error);
    }
    Ok(id)
}

/// Subscribes to events about devices that guests have released. Returns the ID of the subscription. The handler gets the
/// name of the domain, and is called as in [`register_lifecycle`].
pub(crate) fn register_device_removal(connect: &Connect, handler: RemovalHandler) -> Result<c_int, Error> {
    type Typed = unsafe extern "C" fn(sys::virConnectPtr, sys::virDomainPtr, *const c_char, *mut c_void);
    type Generic = unsafe extern "C" fn(sys::virConnectPtr, sys::virDomainPtr, *mut c_void);

    let opaque = Box::into_raw(Box::new(handler)).cast::<c_void>();
    // SAFETY: as in `register_lifecycle`, for the type that belongs to this event id.
    let callback: Generic = unsafe { std::mem::transmute::<Typed, Generic>(removal_callback) };
    // SAFETY: as in `register_lifecycle`.
    let id = unsafe {
        sys::virConnectDomainEventRegisterAny(
            connect.as_ptr(),
            ptr::null_mut(),
            sys::VIR_DOMAIN_EVENT_ID_DEVICE_REMOVED.cast_signed(),
            Some(callback),
            opaque,
            Some(free_box::<RemovalHandler>),
        )
    };
    if id < 0 {
        let error = Error::last_error();
        // SAFETY: on failure libvirt did not take `opaque`.
        unsafe { free_box::<RemovalHandler>(opaque) };
        return Err(error);
    }
    Ok(id)
}

/// Ends a subscription. An error means that it already ended with its connection.
pub(crate) fn deregister(connect: &Connect, id: c_int) -> Result<(), Error> {
    // SAFETY: `connect` holds an open connection and the call takes plain values.
    let outcome = unsafe { sys::virConnectDomainEventDeregisterAny(connect.as_ptr(), id) };
    if outcome < 0 { Err(Error::last_error()) } else { Ok(()) }
}

/// Registers a handler for the end of the connection. libvirt drivers that run inside the process do not support this.
pub(crate) fn register_close(connect: &Connect, handler: CloseHandler) -> Result<(), Error> {
    let opaque = Box::into_raw(Box::new(handler)).cast::<c_void>();
    // SAFETY: as in `register_lifecycle`: libvirt takes `opaque` on success and frees it through `free_box` once.
    let outcome = unsafe {
        sys::virConnectRegisterCloseCallback(
            connect.as_ptr(),
            Some(close_callback),
            opaque,
            Some(free_box::<CloseHandler>),
        )
    };
    if outcome < 0 {
        let error = Error::last_error();
        // SAFETY: on failure libvirt did not take `opaque`.
        unsafe { free_box::<CloseHandler>(opaque) };
        return Err(error);
    }
    Ok(())
}

/// Removes the handler of [`register_close`]. The connection cannot be freed before.
pub(crate) fn deregister_close(connect: &Connect) {
    // SAFETY: `connect` holds an open connection; if no callback is registered, libvirt only returns an error.
    unsafe { sys::virConnectUnregisterCloseCallback(connect.as_ptr(), Some(close_callback)) };
}

unsafe extern "C" fn lifecycle_callback(
    _connect: sys::virConnectPtr,
    domain: sys::virDomainPtr,
    event: c_int,
    detail: c_int,
    opaque: *mut c_void,
) -> c_int {
    // SAFETY: `opaque` is the `Box<EventHandler>` of `register_lifecycle`; libvirt frees it only after the last call.
    let handler = unsafe { &*opaque.cast::<EventHandler>() };
    // SAFETY: `domain` is valid during the callback.
    let domain_name = unsafe { name_of(domain) };
    let event = RawEvent { domain_name, event: u32::try_from(event).unwrap_or(u32::MAX), detail };
    catch_panic(|| handler(event));
    0
}

/// The name of a domain, which must be valid.
unsafe fn name_of(domain: sys::virDomainPtr) -> String {
    // SAFETY: the name is a C string that lives as long as the domain; no call to the daemon is made for it.
    unsafe {
        let name = sys::virDomainGetName(domain);
        if name.is_null() { String::new() } else { std::ffi::CStr::from_ptr(name).to_string_lossy().into_owned() }
    }
}

unsafe extern "C" fn removal_callback(
    _connect: sys::virConnectPtr,
    domain: sys::virDomainPtr,
    _alias: *const c_char,
    opaque: *mut c_void,
) {
    // SAFETY: `opaque` is the `Box<RemovalHandler>` of `register_device_removal`, freed only after the last call.
    let handler = unsafe { &*opaque.cast::<RemovalHandler>() };
    // SAFETY: `domain` is valid during the callback.
    let domain_name = unsafe { name_of(domain) };
    catch_panic(|| handler(domain_name));
}

unsafe extern "C" fn close_callback(_connect: sys::virConnectPtr, reason: c_int, opaque: *mut c_void) {
    // SAFETY: `opaque` is the `Box<CloseHandler>` of `register_close`, freed only after the last call.
    let handler = unsafe { &*opaque.cast::<CloseHandler>() };
    catch_panic(|| handler(reason));
}

unsafe extern "C" fn free_box<T>(opaque: *mut c_void) {
    // SAFETY: `opaque` came from `Box::into_raw` of a `Box<T>`, and nothing else refers to it any more.
    let owned = unsafe { Box::from_raw(opaque.cast::<T>()) };
    catch_panic(|| drop(owned));
}

/// Stops a panic, which must not unwind into C. The panic hook has already printed its message.
fn catch_panic(work: impl FnOnce()) {
    if catch_unwind(AssertUnwindSafe(work)).is_err() {
        tracing::error!("a libvirt callback panicked; the event is lost");
    }
}

/// Numbers of the CPU threads on which a thread of a domain may run.
pub(crate) type CpuIds = Vec<u32>;

/// Size of a CPU map: 8192 CPUs, as many as a `ThreadSet` supports.
const CPU_MAP_BYTES: usize = 1024;

/// `CPU_MAP_BYTES` in libvirt's type.
const CPU_MAP_LENGTH: c_int = 1024;

/// CPU threads of each vCPU, in order.
pub(crate) fn vcpu_pins(domain: &Domain, vcpus: u32) -> Result<Vec<CpuIds>, Error> {
    let mut maps = vec![0_u8; CPU_MAP_BYTES * vcpus as usize];
    // SAFETY: `maps` contains `vcpus` maps of MAP_BYTES bytes each, as the arguments say.
    let got = unsafe {
        sys::virDomainGetVcpuPinInfo(
            domain.as_ptr(),
            c_int::try_from(vcpus).unwrap_or(c_int::MAX),
            maps.as_mut_ptr(),
            CPU_MAP_LENGTH,
            sys::VIR_DOMAIN_AFFECT_CURRENT as c_uint,
        )
    };
    let got = usize::try_from(got).map_err(|_| Error::last_error())?;
    Ok(maps.chunks(CPU_MAP_BYTES).take(got).map(decode_cpu_map).collect())
}

/// CPU threads of QEMU's own threads (the emulator).
pub(crate) fn emulator_pins(domain: &Domain) -> Result<CpuIds, Error> {
    let mut map = vec![0_u8; CPU_MAP_BYTES];
    // SAFETY: `map` has MAP_BYTES bytes.
    let outcome = unsafe {
        sys::virDomainGetEmulatorPinInfo(
            domain.as_ptr(),
            map.as_mut_ptr(),
            CPU_MAP_LENGTH,
            sys::VIR_DOMAIN_AFFECT_CURRENT as c_uint,
        )
    };
    if outcome < 0 { Err(Error::last_error()) } else { Ok(decode_cpu_map(&map)) }
}

/// ID and CPU threads of each IOThread.
pub(crate) fn iothread_pins(domain: &Domain) -> Result<Vec<(u32, CpuIds)>, Error> {
    let mut infos: *mut sys::virDomainIOThreadInfoPtr = ptr::null_mut();
    // SAFETY: libvirt stores an array that it allocated into `infos` and returns its length.
    let count = unsafe {
        sys::virDomainGetIOThreadInfo(domain.as_ptr(), &raw mut infos, sys::VIR_DOMAIN_AFFECT_CURRENT as c_uint)
    };
    let count = usize::try_from(count).map_err(|_| Error::last_error())?;
    let mut pins = Vec::with_capacity(count);
    for at in 0..count {
        // SAFETY: the array has `count` valid entries; the map of each has `cpumaplen` bytes; each entry is freed
        // once, after its contents were copied.
        unsafe {
            let info = *infos.add(at);
            let length = usize::try_from((*info).cpumaplen).unwrap_or(0);
            let map = if (*info).cpumap.is_null() || length == 0 {
                &[][..]
            } else {
                std::slice::from_raw_parts((*info).cpumap, length)
            };
            pins.push(((*info).iothread_id, decode_cpu_map(map)));
            sys::virDomainIOThreadInfoFree(info);
        }
    }
    if !infos.is_null() {
        // SAFETY: the array itself came from libvirt's malloc and is freed once.
        unsafe { free(infos.cast::<c_void>()) };
    }
    Ok(pins)
}

/// How long libvirt has been waiting for an answer of the domain's QEMU; none if it waits for none.
pub(crate) fn time_in_monitor(domain: &Domain) -> Result<Option<std::time::Duration>, Error> {
    let mut info = sys::virDomainControlInfo { state: 0, details: 0, stateTime: 0 };
    // SAFETY: the domain is valid, and libvirt writes one such structure.
    if unsafe { sys::virDomainGetControlInfo(domain.as_ptr(), &raw mut info, 0) } < 0 {
        return Err(Error::last_error());
    }
    Ok((info.state == sys::VIR_DOMAIN_CONTROL_OCCUPIED).then(|| std::time::Duration::from_millis(info.stateTime)))
}

/// Sets the CPU threads of an IOThread.
pub(crate) fn pin_iothread(domain: &Domain, iothread: u32, cpus: &mut [u8], flags: u32) -> Result<(), Error> {
    // SAFETY: `cpus` has as many bytes as the length says, and libvirt only reads them.
    let outcome = unsafe {
        sys::virDomainPinIOThread(
            domain.as_ptr(),
            iothread,
            cpus.as_mut_ptr(),
            c_int::try_from(cpus.len()).unwrap_or(c_int::MAX),
            flags as c_uint,
        )
    };
    if outcome < 0 { Err(Error::last_error()) } else { Ok(()) }
}

/// Detaches the device with this alias. In a running domain, it is removed only when the guest releases it.
pub(crate) fn detach_device(domain: &Domain, alias: &str, flags: u32) -> Result<(), Error> {
    let alias = std::ffi::CString::new(alias).expect("an alias contains no zero byte");
    // SAFETY: both pointers are valid during the call, and libvirt copies what it needs.
    let outcome = unsafe { sys::virDomainDetachDeviceAlias(domain.as_ptr(), alias.as_ptr(), flags as c_uint) };
    if outcome < 0 { Err(Error::last_error()) } else { Ok(()) }
}

/// Limits reads and writes of a disk together, in bytes and operations per second; 0 means no limit.
pub(crate) fn set_disk_limits(domain: &Domain, target: &str, bytes: u64, iops: u64, flags: u32) -> Result<(), Error> {
    let parameter = |name: &std::ffi::CStr, value: u64| {
        let mut field = [0; 80];
        for (to, from) in field.iter_mut().zip(name.to_bytes()) {
            *to = from.cast_signed();
        }
        let (type_, value) = (sys::VIR_TYPED_PARAM_ULLONG.cast_signed(), sys::_virTypedParameterValue { ul: value });
        sys::virTypedParameter { field, type_, value }
    };
    let mut parameters = [
        parameter(sys::VIR_DOMAIN_BLOCK_IOTUNE_TOTAL_BYTES_SEC, bytes),
        parameter(sys::VIR_DOMAIN_BLOCK_IOTUNE_TOTAL_IOPS_SEC, iops),
    ];
    let target = std::ffi::CString::new(target).expect("the name of a target contains no zero byte");
    // SAFETY: the array has two parameters, each with a zero-terminated name and a value of the stated type; libvirt only
    // reads them.
    let outcome = unsafe {
        sys::virDomainSetBlockIoTune(domain.as_ptr(), target.as_ptr(), parameters.as_mut_ptr(), 2, flags as c_uint)
    };
    if outcome < 0 { Err(Error::last_error()) } else { Ok(()) }
}

/// The version of the daemon that has this domain, such as 9,000,000 for 9.0.0.
pub(crate) fn daemon_version(domain: &Domain) -> Result<u64, Error> {
    let mut version = 0;
    // SAFETY: the domain is valid and keeps its connection alive, of which no reference is taken.
    let outcome = unsafe { sys::virConnectGetLibVersion(sys::virDomainGetConnect(domain.as_ptr()), &raw mut version) };
    if outcome < 0 { Err(Error::last_error()) } else { Ok(version) }
}

unsafe extern "C" {
    fn free(memory: *mut c_void);
}

fn decode_cpu_map(map: &[u8]) -> CpuIds {
    let mut cpus = Vec::new();
    for (at, byte) in map.iter().enumerate() {
        for bit in 0..8 {
            if byte & (1 << bit) != 0 {
                cpus.push(u32::try_from(at * 8 + bit).expect("a map has 8192 bits at most"));
            }
        }
    }
    cpus
}
