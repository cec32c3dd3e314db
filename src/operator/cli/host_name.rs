//! Resolves the host names that an operator types to those that the agents report.

use ha_config::nearest::all_nearest;
use ha_db::{Database, KnownNames};
use ha_model::{HostNames, Resolved};
use ha_status::identity::{AmbiguousHost, ambiguous_words, stored_spelling};
use ha_support::text::printable;

use super::Failure;

/// Resolves `name` among `hosts`. If nothing matches, the error starts with `error_prefix` and suggests similar names.
pub(super) fn resolve_among<'h>(
    hosts: impl Iterator<Item = &'h str> + Clone,
    name: &str,
    error_prefix: &str,
) -> Result<String, Failure> {
    let names: HostNames<'_> = hosts.clone().collect();
    match names.resolve(name) {
        Resolved::Host(host) => Ok(host.to_owned()),
        Resolved::Ambiguous(hosts) => Err(ambiguous_words(name, &hosts).into()),
        Resolved::Unknown => {
            let mut why = format!("{error_prefix} {}", printable(name));
            let nearest: Vec<_> = all_nearest(name, hosts)
                .into_iter()
                .map(printable)
                .collect();
            if !nearest.is_empty() {
                why += &format!("; did you mean {}?", nearest.join(" or "));
            }
            Err(why.into())
        }
    }
}

/// Returns the name under which the current state has this host, or `name` itself if it has none.
///
/// A state that cannot be read resolves nothing, because the commands that call this also repair it.
pub(super) async fn stored_name(database: &Database, name: &str) -> Result<String, AmbiguousHost> {
    match database.known_names().await {
        Ok(names) => stored_among(&names, name),
        Err(_) => Ok(name.to_owned()),
    }
}

/// Like [`stored_name`], with names that have been read.
pub(super) fn stored_among(names: &KnownNames, name: &str) -> Result<String, AmbiguousHost> {
    let names: HostNames<'_> = names.hosts().into_iter().collect();
    stored_spelling(&names, name).map(str::to_owned)
}
