//! Reads the statistics of many domains in one call, and those of a domain's job.

use std::collections::BTreeMap;
use std::ffi::{CStr, c_int, c_uint};
use std::ptr;

use virt::connect::Connect;
use virt::domain::Domain;
use virt::error::Error;
use virt_sys as sys;

/// Name of a domain, and its statistics by their names in libvirt.
pub(crate) type RawStats = (String, Vec<(String, RawValue)>);

/// Value of a statistic.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum RawValue {
    Number(u64),
    Text(String),
}

/// The statistics of the requested groups for every running domain.
///
/// If another call is busy with a domain, libvirt does not wait. It then returns only what it knows without asking QEMU.
pub(crate) fn query_all_stats(connect: &Connect, groups: u32) -> Result<Vec<RawStats>, Error> {
    let flags = sys::VIR_CONNECT_GET_ALL_DOMAINS_STATS_ACTIVE | sys::VIR_CONNECT_GET_ALL_DOMAINS_STATS_NOWAIT;
    let mut records: *mut sys::virDomainStatsRecordPtr = ptr::null_mut();
    // SAFETY: `connect` holds an open connection; libvirt stores an array that it allocated into `records`.
    let count = unsafe {
        sys::virConnectGetAllDomainStats(connect.as_ptr(), groups as c_uint, &raw mut records, flags as c_uint)
    };
    // SAFETY: both are the results of that call.
    unsafe { take_records(records, count) }
}

/// As [`query_all_stats`], for these domains of one connection.
pub(crate) fn query_stats(domains: &[Domain], groups: u32) -> Result<Vec<RawStats>, Error> {
    if domains.is_empty() {
        return Ok(Vec::new());
    }
    let mut list: Vec<_> = domains.iter().map(Domain::as_ptr).chain([ptr::null_mut()]).collect();
    let flags = sys::VIR_CONNECT_GET_ALL_DOMAINS_STATS_NOWAIT;
    let mut records: *mut sys::virDomainStatsRecordPtr = ptr::null_mut();
    // SAFETY: the list has valid domains and ends with a null pointer; the results of the call are passed on unchanged.
    unsafe {
        let count = sys::virDomainListGetStats(list.as_mut_ptr(), groups as c_uint, &raw mut records, flags as c_uint);
        take_records(records, count)
    }
}

/// The numbers about the job of a domain, such as a migration, by their names in libvirt; empty if it has none.
pub(crate) fn query_job(domain: &Domain) -> Result<BTreeMap<String, u64>, Error> {
    let (mut kind, mut parameters, mut count) = (0, ptr::null_mut(), 0);
    // SAFETY: the domain is valid; libvirt stores an array that it allocated, and its length.
    if unsafe { sys::virDomainGetJobStats(domain.as_ptr(), &raw mut kind, &raw mut parameters, &raw mut count, 0) } < 0
    {
        return Err(Error::last_error());
    }
    // SAFETY: both are the results of that call, and the array is freed once, after it was copied.
    let values = unsafe {
        let values = copy_parameters(parameters, count);
        sys::virTypedParamsFree(parameters, count);
        values
    };
    let number = |(name, value)| match value {
        RawValue::Number(number) => Some((name, number)),
        RawValue::Text(_) => None,
    };
    Ok(values.into_iter().filter_map(number).collect())
}

/// Copies and frees the records.
///
/// # Safety
///
/// Array and count must be the results of one call to libvirt.
unsafe fn take_records(records: *mut sys::virDomainStatsRecordPtr, count: c_int) -> Result<Vec<RawStats>, Error> {
    let count = usize::try_from(count).map_err(|_| Error::last_error())?;
    let all = (0..count).map(|at| {
        // SAFETY: the array has `count` valid entries; it is freed only after all of them were copied.
        unsafe { copy_record(&**records.add(at)) }
    });
    let all = all.collect();
    if !records.is_null() {
        // SAFETY: the array came from libvirt and is freed once, with everything in it.
        unsafe { sys::virDomainStatsRecordListFree(records) };
    }
    Ok(all)
}

/// # Safety
///
/// The record must come from libvirt and must not be freed yet.
unsafe fn copy_record(record: &sys::virDomainStatsRecord) -> RawStats {
    // SAFETY: the record's domain is valid, and its name lives as long as it does.
    let name = unsafe { read_c_string(sys::virDomainGetName(record.dom)) };
    // SAFETY: the count is the record's own.
    (name, unsafe { copy_parameters(record.params, record.nparams) })
}

/// # Safety
///
/// The array must come from libvirt with this count, and must not be freed yet.
unsafe fn copy_parameters(parameters: sys::virTypedParameterPtr, count: c_int) -> Vec<(String, RawValue)> {
    let length = usize::try_from(count).unwrap_or(0);
    let stats = if parameters.is_null() || length == 0 {
        &[][..]
    } else {
        // SAFETY: guaranteed by the caller.
        unsafe { std::slice::from_raw_parts(parameters, length) }
    };
    let stat = |stat: &sys::virTypedParameter| {
        // SAFETY: the name of every parameter from libvirt is a C string.
        let name = unsafe { CStr::from_ptr(stat.field.as_ptr()) };
        // SAFETY: the type of every parameter from libvirt says which value is set.
        let value = unsafe { read_value(stat) }?;
        Some((name.to_string_lossy().into_owned(), value))
    };
    stats.iter().filter_map(stat).collect()
}

/// # Safety
///
/// The parameter's type must say which of its values is set.
unsafe fn read_value(stat: &sys::virTypedParameter) -> Option<RawValue> {
    // SAFETY: guaranteed by the caller; each arm reads the value that belongs to the type.
    unsafe {
        let value = &stat.value;
        let number = match u32::try_from(stat.type_).ok()? {
            sys::VIR_TYPED_PARAM_INT => u64::try_from(value.i).ok()?,
            sys::VIR_TYPED_PARAM_UINT => value.ui.into(),
            sys::VIR_TYPED_PARAM_LLONG => u64::try_from(value.l).ok()?,
            sys::VIR_TYPED_PARAM_ULLONG => value.ul,
            sys::VIR_TYPED_PARAM_BOOLEAN => u64::from(value.b != 0),
            sys::VIR_TYPED_PARAM_STRING => return Some(RawValue::Text(read_c_string(value.s))),
            // No statistic that we use has a fractional value.
            _ => return None,
        };
        Some(RawValue::Number(number))
    }
}

/// # Safety
///
/// The pointer must be null or point to a C string.
unsafe fn read_c_string(pointer: *const std::ffi::c_char) -> String {
    if pointer.is_null() {
        return String::new();
    }
    // SAFETY: guaranteed by the caller.
    unsafe { CStr::from_ptr(pointer) }.to_string_lossy().into_owned()
}

/// Makes QEMU measure for some seconds how fast the domain writes to its memory. Does not wait for the result.
pub(crate) fn start_dirty_rate_measurement(domain: &Domain, seconds: c_int) -> Result<(), Error> {
    // SAFETY: `domain` is valid and the call takes plain values.
    let outcome = unsafe { sys::virDomainStartDirtyRateCalc(domain.as_ptr(), seconds, 0) };
    if outcome < 0 { Err(Error::last_error()) } else { Ok(()) }
}
