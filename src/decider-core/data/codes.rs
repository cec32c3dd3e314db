//! Declares enums whose names are the same in JSON, SQL, logs and metric labels.

/// Declares serializable enums with `ALL`, `as_str` and `Display`. Each variant's string is its serialized name:
///
/// ```text
/// codes! {
///     /// How a BMC knows that its host's kernel has stopped.
///     CrashKind {
///         Panic = "panic",
///         Reset = "reset",
///     }
/// }
/// ```
macro_rules! codes {
    ($($(#[$about:meta])* $list:ident { $($(#[$doc:meta])* $member:ident = $name:literal,)+ })+) => {$(
        ha_model::closed_list! {
            $(#[$about])*
            #[derive(serde::Serialize, serde::Deserialize)]
            pub $list { $($(#[$doc])* #[serde(rename = $name)] $member = $name;)+ }
        }
    )+};
}
pub(crate) use codes;
