//! Derives a page's language and link prefix from the request.
//!
//! All links are relative, so the dashboard works below any sub-path of a reverse proxy without configuration.

use std::convert::Infallible;

use axum::extract::FromRequestParts;
use axum::http::HeaderMap;
use axum::http::header::ACCEPT_LANGUAGE;
use axum::http::request::Parts;
use ha_status::i18n::Language;
use maud::Html;

/// Renders an element above every page, given the URL of the dashboard's root.
pub(crate) type Banner = fn(Language, &str) -> Html;

/// The request properties that affect how a page is rendered.
#[derive(Debug, Clone, Copy)]
pub(super) struct Context {
    pub(super) language: Language,
    /// Number of directories between the dashboard's root and the page.
    depth: usize,
    banner: Option<Banner>,
}

impl Context {
    pub(super) fn new(path: &str, language: Language) -> Self {
        // The leading slash does not count: `/events` has depth 0, and `/hosts/node-1` has depth 1.
        let depth = path.matches('/').count().saturating_sub(1);
        Context {
            language,
            depth,
            banner: None,
        }
    }

    /// Renders the banner, or nothing if the server has none.
    pub(super) fn banner(self) -> Html {
        let Some(render_banner) = self.banner else {
            return Html::default();
        };
        let root_url = self.url("");
        render_banner(self.language, &root_url)
    }

    /// Returns the translation of a message without arguments.
    pub(super) fn text(self, key: &str) -> String {
        self.language.text(key)
    }

    /// Returns the URL of `path` relative to this page. `path` is relative to the dashboard's root and has no leading
    /// slash.
    pub(super) fn url(self, path: &str) -> String {
        match self.depth {
            0 => format!("./{path}"),
            depth => "../".repeat(depth) + path,
        }
    }
}

impl<S: Sync> FromRequestParts<S> for Context {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        // The server attaches its optional banner to each request.
        let banner = parts.extensions.get::<Option<Banner>>().copied().flatten();
        Ok(Context {
            banner,
            ..Context::new(parts.uri.path(), language_of(&parts.headers))
        })
    }
}

/// The language in which to answer a request.
pub(super) fn language_of(headers: &HeaderMap) -> Language {
    let accepted = headers.get(ACCEPT_LANGUAGE);
    negotiate_language(
        accepted
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default(),
    )
}

/// The supported language with the highest weight in an `Accept-Language` header; English by default.
fn negotiate_language(header: &str) -> Language {
    let mut best = Language::English;
    // A weight of zero means that the client does not accept the language.
    let mut best_weight = 0.0;
    for (language, weight) in header.split(',').filter_map(parse_language_range) {
        if weight > best_weight {
            best = language;
            best_weight = weight;
        }
    }
    best
}

/// Parses one element of the header, such as `zh-CN;q=0.9`. Returns `None` if it is invalid or unsupported.
fn parse_language_range(range: &str) -> Option<(Language, f64)> {
    let (tag, parameter) = range.split_once(';').unwrap_or((range, "q=1"));
    let (_, weight) = parameter.split_once('=')?;
    let weight = weight.trim().parse().ok()?;
    let primary = tag.trim().split('-').next()?;
    let language = Language::ALL
        .into_iter()
        .find(|language| language.tag().eq_ignore_ascii_case(primary))?;
    Some((language, weight))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_preferred_supported_language_is_chosen() {
        for header in ["zh-CN,zh;q=0.9,en;q=0.8", "fr, zh-TW;q=0.5", "en;q=0.1, ZH"] {
            assert_eq!(negotiate_language(header), Language::Chinese, "{header}");
        }
        for header in ["en-GB, zh", "fr", "", "zh;q=0", "zh;q=x", "zha"] {
            assert_eq!(negotiate_language(header), Language::English, "{header}");
        }
    }
}
