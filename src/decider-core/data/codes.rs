//! Declares enums whose names are the same in JSON, SQL, logs and metric labels.

/// Declares serializable enums with `ALL`, `as_str` and `Display`.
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
