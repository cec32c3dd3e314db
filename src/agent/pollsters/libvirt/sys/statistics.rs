//! Copies and frees libvirt's domain statistics records.

use std::ffi::{CStr, c_int};
use std::slice;

use ha_model::Value;
use virt_sys as sys;

use super::events::domain_uuid;
use super::failure::text_of;
use crate::pollsters::libvirt::report::{Counters, DomainState};

/// Converts and frees the records that a libvirt call returned. A failed call has none.
pub(super) fn take_records<T>(
    records: *mut sys::virDomainStatsRecordPtr,
    count: c_int,
    convert: impl Fn(&sys::virDomainStatsRecord) -> Option<T>,
) -> Vec<T> {
    if records.is_null() {
        return Vec::new();
    }
    let Ok(count) = usize::try_from(count) else {
        return Vec::new();
    };
    // SAFETY: libvirt returned an array of `count` record pointers, which are valid until the array is freed, once.
    unsafe {
        let copies = slice::from_raw_parts(records, count)
            .iter()
            .filter_map(|record| convert(record.as_ref()?))
            .collect();
        sys::virDomainStatsRecordListFree(records);
        copies
    }
}

/// Returns a domain's state. A domain that vanished during the call has none.
pub(super) fn state_of(record: &sys::virDomainStatsRecord) -> Option<DomainState> {
    Some(DomainState {
        uuid: domain_uuid(record.dom)?,
        state: integer_parameter(record, c"state.state")?,
        reason: integer_parameter(record, c"state.reason")?,
    })
}

fn integer_parameter(record: &sys::virDomainStatsRecord, wanted: &CStr) -> Option<i64> {
    let (_, value) = parameters(record).find(|(name, _)| *name == wanted)?;
    match value {
        Value::Int(number) => i64::try_from(number).ok(),
        _ => None,
    }
}

/// Copies all integer and string statistics of a record.
pub(super) fn counters_of(record: &sys::virDomainStatsRecord) -> Counters {
    let named =
        parameters(record).map(|(name, value)| (name.to_string_lossy().into_owned(), value));
    Counters(named.collect())
}

/// Returns the name and value of each integer and string in a record.
fn parameters(record: &sys::virDomainStatsRecord) -> impl Iterator<Item = (&CStr, Value)> {
    let all = match usize::try_from(record.nparams) {
        // SAFETY: `params` has `nparams` entries, which live as long as the record.
        Ok(count) if !record.params.is_null() => unsafe {
            slice::from_raw_parts(record.params, count)
        },
        _ => &[],
    };
    all.iter().filter_map(|parameter| {
        // SAFETY: each name is NUL-terminated within its 80 bytes.
        let name = unsafe { CStr::from_ptr(parameter.field.as_ptr()) };
        Some((name, value_of(parameter)?))
    })
}

fn value_of(parameter: &sys::virTypedParameter) -> Option<Value> {
    let value = &parameter.value;
    // SAFETY: `type_` identifies the active member of the union.
    unsafe {
        match u32::try_from(parameter.type_).ok()? {
            sys::VIR_TYPED_PARAM_INT => Some(Value::Int(value.i.into())),
            sys::VIR_TYPED_PARAM_UINT => Some(Value::Int(value.ui.into())),
            sys::VIR_TYPED_PARAM_LLONG => Some(Value::Int(value.l.into())),
            sys::VIR_TYPED_PARAM_ULLONG => Some(Value::Int(value.ul.into())),
            sys::VIR_TYPED_PARAM_STRING => Some(Value::Text(text_of(value.s))),
            // No meter uses floating-point or boolean values.
            _ => None,
        }
    }
}
