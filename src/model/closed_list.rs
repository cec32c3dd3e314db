//! Declares enums whose variants have stable string names, such as metric label values.
//!
//! Pure: no I/O and no clock.

/// Declares an enum with a list of all variants, a stable name for each, and optional human-readable descriptions.
///
/// ```text
/// closed_list! { pub Link { Up = "up", "link is up"; Down = "down", "link is down"; } }
/// ```
///
/// This defines `Link::ALL`, `as_str` and `Display`. The internal `@words` rules add the method `words` if the variants
/// have descriptions; either all or none must have one.
#[macro_export]
macro_rules! closed_list {
    ($(#[$about:meta])* $vis:vis $list:ident {
        $($(#[$doc:meta])* $member:ident = $name:literal $(, $words:literal)?;)+
    }) => {
        $(#[$about])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        $vis enum $list { $($(#[$doc])* $member,)+ }

        impl $list {
            /// All variants, in declaration order.
            #[allow(dead_code)] // Not every enum uses `ALL`.
            $vis const ALL: [$list; [$($name),+].len()] = [$($list::$member),+];

            /// Returns the stable, machine-readable name.
            $vis fn as_str(self) -> &'static str {
                match self { $($list::$member => $name),+ }
            }
        }

        impl std::fmt::Display for $list {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.as_str())
            }
        }

        $crate::closed_list! { @words $list { $($member $($words)?;)+ } }
    };
    (@words $list:ident { $($member:ident;)+ }) => {};
    (@words $list:ident { $($member:ident $words:literal;)+ }) => {
        impl $list {
            /// Returns the human-readable description.
            pub fn words(self) -> &'static str {
                match self { $($list::$member => $words),+ }
            }
        }
    };
}
