//! Copies and frees libvirt's domain statistics records.

use std::ffi::c_int;
use std::slice;

use ha_model::Value;
use uuid::Uuid;
use virt_sys as sys;

use super::events::domain_uuid;
use super::failure::text_of;
use crate::pollsters::libvirt::report::Counters;

/// Copies and frees the records that a libvirt call returned. A failed call has none.
pub(super) fn take_records(
    records: *mut sys::virDomainStatsRecordPtr,
    count: c_int,
) -> Vec<(Uuid, Counters)> {
    let Some(count) = usize::try_from(count).ok().filter(|_| !records.is_null()) else {
        return Vec::new();
    };
    // SAFETY: libvirt returned an array of `count` record pointers, which are valid until the array is freed, once.
    unsafe {
        let all = slice::from_raw_parts(records, count).iter();
        let copies = all.filter_map(|record| {
            let record = record.as_ref()?;
            Some((domain_uuid(record.dom)?, counters_of(record)))
        });
        let copies = copies.collect();
        sys::virDomainStatsRecordListFree(records);
        copies
    }
}

fn counters_of(record: &sys::virDomainStatsRecord) -> Counters {
    let count = usize::try_from(record.nparams).unwrap_or(0);
    if record.params.is_null() {
        return Counters::default();
    }
    // SAFETY: `params` has `nparams` entries, which live as long as the record. Each name is NUL-terminated within its
    // 80 bytes.
    let named = unsafe { slice::from_raw_parts(record.params, count) }
        .iter()
        .filter_map(|one| Some((unsafe { text_of(one.field.as_ptr()) }, value_of(one)?)));
    Counters(named.collect())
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
