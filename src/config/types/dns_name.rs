//! Validates DNS names (RFC 1123).
//!
//! Host names in readings are validated by the less strict `ha_model::is_host_name` instead.
//!
//! Pure: no I/O and no clock.

/// Maximum length of a host name (RFC 1123).
pub(super) const HOST_BYTES_MAX: usize = 253;

/// Maximum length of one dot-separated label (RFC 1123).
pub(super) const LABEL_BYTES_MAX: usize = 63;

/// Whether `name` is a valid DNS name. A numeric last label is rejected as a mistyped IP address.
pub fn is_dns_name(name: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    let last = name.rsplit('.').next().unwrap_or_default();
    name.len() <= HOST_BYTES_MAX
        && name.split('.').all(is_label)
        && !last.chars().all(|c| c.is_ascii_digit())
}

pub(super) fn is_label(label: &str) -> bool {
    let has_valid_length = (1..=LABEL_BYTES_MAX).contains(&label.len());
    let has_outer_hyphen = label.starts_with('-') || label.ends_with('-');
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    has_valid_length && !has_outer_hyphen && label.chars().all(is_allowed)
}
