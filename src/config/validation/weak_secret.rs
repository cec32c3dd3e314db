//! Detects signing secrets that are empty, published or placeholders.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;

use sha2::{Digest, Sha256};

/// Hex SHA-256 digests of lower-cased secrets that appear in public configurations, deployment tools and guides.
const PUBLISHED: &[&str] = &[
    "6cc0a1e09d2877ffe07e4c39cf437395f62fe5e2a0d8ebea190262cc99237533",
    "7d7ae9d74a6c65d364098e009aa996a2fc54b7ee7790d45c059b21853e9c0be8",
    "7765dffe1d9654c81e374961058c40985ede283c3df630fb1e73d7f4910a1aaa",
    "76b07c6fd6b3f747ac03e9f1f048de3ba5d30d70707ae7c1b3086a590ddc84cd",
    "54ea8028687726d2625bd517bf83fb6cba4ffe996ed6884b001bd7bb7ed45bb2",
    "087bf04c46ed95face21f1cfadc80fc708d4f710e0998325a5630b947f9a4119",
    "824da01e49272da521c652883c7e9fa84f9174ba7dd722cc9fa494da5c638e52",
    "17686df7ee023a9c1457c3bf1dbb2047fe6a0427ef5063cef199a78343c0159f",
    "d03fadeed2544f0cecf6db6add3ab65184f91f6d1807517761e14fd1fb4d7933",
    "a889de89c5349bf6d7d9a14f4c68c0cc8ab732f298a15d0692eb71773a103127",
    "e3dd42356c2c7054ddf62d566b318093c05a7d49a301333f14baebdbd03d1a69",
];

/// Example secrets printed in the manual of release 0.2. That release accepted them as real secrets.
const EXAMPLES: &[&str] = &[
    "0d5cbb1d3f0e4a5d9b6a2f4c8e71d602",
    "8a1f6c0e27d94b53a1f0cc27de5b9640",
];

/// Words that occur in default and placeholder secrets. A secret counts as a placeholder if it consists only of these
/// words, digits and punctuation.
const WORDS: &str = "
    admin agent authentication be ceilometer change changeit changeme cloud compute config controller dark
    default demo digits enter every example fixme for generate generated guide hacked here hex host in insert
    install key keystone me metering my mysecret on openstack or our pass passw0rd passwd password passwords
    peers place placeholder pub publisher put pwd random redhat replace same sample secret secrete s3cr3t
    server service shared signing some stack string telemetry test the this to todo token ubuntu user valid
    value values var with xxx your";

/// Maximum length of a text that can count as a placeholder. A whole sentence of these words has about 50 characters.
const PLACEHOLDER_CHARS_MAX: usize = 128;

/// Why a secret offers no protection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Weakness {
    #[error("the secret is empty, so this host would generate one that no other host knows")]
    Empty,
    #[error("the secret is publicly known from a published configuration")]
    Published,
    #[error("the secret is a publicly known default or placeholder")]
    Placeholder,
    #[error("the secret is a publicly known example from the manual, so anyone can forge readings")]
    Example,
}

/// Returns the weakness of a secret, if any. Case and surrounding quotes or spaces are ignored, because an attacker
/// would try those variations.
pub fn weakness(secret: &str) -> Option<Weakness> {
    let is_padding = |c: char| c.is_whitespace() || c == '"' || c == '\'';
    let normalised = secret.trim_matches(is_padding).to_lowercase();
    let digest = base16ct::lower::encode_string(&Sha256::digest(&normalised));
    if secret.is_empty() {
        Some(Weakness::Empty)
    } else if PUBLISHED.contains(&digest.as_str()) {
        Some(Weakness::Published)
    } else if EXAMPLES.contains(&normalised.as_str()) {
        Some(Weakness::Example)
    } else if is_placeholder(&normalised) {
        Some(Weakness::Placeholder)
    } else {
        None
    }
}

/// Whether `text` consists only of `WORDS`, digits and punctuation, and contains at least one word.
fn is_placeholder(text: &str) -> bool {
    if text.len() > PLACEHOLDER_CHARS_MAX || !text.contains(char::is_alphabetic) {
        return false;
    }
    // There may be several ways to split the text into tokens: `password` starts with both `pass` and `password`. So
    // keep every offset at which a token can start, and explore them from left to right.
    let mut token_starts = BTreeSet::from([0_usize]);
    while let Some(start) = token_starts.pop_first() {
        let rest = text.get(start..).unwrap_or_default();
        if rest.is_empty() {
            return true;
        }
        token_starts.extend(token_lengths(rest).map(|length| start + length));
    }
    false
}

/// Returns the length of each token with which `text` starts. A token is one of `WORDS`, or a single character other
/// than a letter.
fn token_lengths(text: &str) -> impl Iterator<Item = usize> {
    let words = WORDS
        .split_whitespace()
        .filter(move |word| text.starts_with(word));
    let symbol = text.chars().next().filter(|first| !first.is_alphabetic());
    words.map(str::len).chain(symbol.map(char::len_utf8))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn secrets_from_public_guides_are_weak() {
        for text in [
            "change this or be hacked",
            "change this for valid signing",
            "Change This Or Be Hacked",
            " \"change this for valid signing\" ",
            "TELEMETRY_SECRET",
            "METERING_SECRET",
            "CEILOMETER_TOKEN",
            "the-same-48-hex-digits-on-every-host",
            "{{ metering_secret }}",
            "<%= @metering_secret %>",
            "%TELEMETRY_SECRET%",
            "metering-s3cr3t",
            "ceilometersecret",
            "changeme",
            "Password123",
            "'NMWPU7PU8DDWHQ3OPABPVQJN'",
        ] {
            assert!(weakness(text).is_some(), "{text}");
        }
    }

    #[test]
    fn unpublished_custom_secrets_are_not_weak() {
        for text in [
            "b6f2a87f5e9c41d6ac0b3d27",
            "correct horse battery staple",
            "ceilometer-x7f93kq",
            "20150731",
            "żółw",
        ] {
            assert_eq!(weakness(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_text_never_panics(text in any::<String>(), words in "(secret|the|[ _0-9a-c]){0,40}") {
            weakness(&text);
            weakness(&words);
        }

        #[test]
        fn random_hex_strings_are_not_weak(text in "[0-9a-f]{24,48}") {
            prop_assert_eq!(weakness(&text), None);
        }
    }
}
