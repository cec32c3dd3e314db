//! Breaks a binary log down by statement.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::support::mariadb::Server;

/// What all statements of one kind have written.
#[derive(Default)]
struct Share {
    statements: u64,
    /// The size of their own text, which MariaDB logs as `Annotate_rows`.
    text_bytes: u64,
    /// The size of their rows and table descriptions.
    row_bytes: u64,
}

/// Prints the share of each kind of statement in the file that `SHOW MASTER STATUS` has named, and that took `length` to
/// write.
pub(super) fn print_profile(server: &Server, status: &str, length: Duration) {
    let file = status.split('\t').next().unwrap();
    let mut shares = BTreeMap::<String, Share>::new();
    let mut statement = String::new();
    for event in server.sql(&format!("SHOW BINLOG EVENTS IN '{file}'")) {
        let columns: Vec<&str> = event.splitn(6, '\t').collect();
        let [_, start, kind, _, end, info] = columns[..] else {
            continue;
        };
        let bytes = end.parse::<u64>().unwrap() - start.parse::<u64>().unwrap();
        match kind {
            "Gtid" => "transactions".clone_into(&mut statement),
            "Annotate_rows" => statement = kind_of(info),
            _ => {}
        }
        let name = if kind == "Xid" {
            "transactions"
        } else {
            &statement
        };
        let share = shares.entry(name.to_owned()).or_default();
        share.statements += u64::from(matches!(kind, "Gtid" | "Annotate_rows"));
        if kind == "Annotate_rows" {
            share.text_bytes += bytes;
        } else {
            share.row_bytes += bytes;
        }
    }

    let mut shares: Vec<_> = shares.into_iter().collect();
    shares.sort_by_key(|(_, share)| share.text_bytes + share.row_bytes);
    let rate = |count: u64| count as f64 / length.as_secs_f64();
    println!("  per second: statements  text (B)  rows (B)");
    for (name, share) in shares
        .iter()
        .rev()
        .filter(|(_, share)| share.statements > 0)
    {
        println!(
            "  {:22.2} {:9.0} {:9.0}  {name}",
            rate(share.statements),
            rate(share.text_bytes),
            rate(share.row_bytes)
        );
    }
}

/// Returns a statement's verb and the first table that it names.
fn kind_of(text: &str) -> String {
    let mut words = text.split([' ', '(', '.']);
    let verb = words.next().unwrap();
    let is_table = |word: &&str| {
        word.starts_with("ha_")
            || word.starts_with("metadata_")
            || ["sample", "resource", "meter"].contains(word)
    };
    format!("{verb} {}", words.find(is_table).unwrap_or_default())
}
