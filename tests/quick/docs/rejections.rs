//! Generates the lists of reasons for which a message or a row is rejected.

use ha_db::RowRefusal;
use ha_wire::Refusal;

use super::{assert_generated, code, code_list, table};

#[test]
fn documented_rejection_reasons_match_the_code() {
    // Only reasons that contain these words need an explanation. The other reasons describe a malformed message, and
    // their names are self-explanatory.
    let is_explained = |refusal: &Refusal| {
        let words = [
            "signature",
            "proof",
            "host",
            "path",
            "epoch",
            "unknown_key",
            "expired_key",
        ];
        words.iter().any(|word| refusal.as_str().contains(word))
    };
    let (explained, malformed): (Vec<_>, Vec<_>) = Refusal::ALL.into_iter().partition(is_explained);
    let rows = explained
        .iter()
        .map(|refusal| [code(refusal.as_str()), refusal.to_string()]);
    let refusals = format!(
        "{}\nThe other reasons mean a malformed message: {}.\n",
        table(["Reason", "Meaning"], rows),
        code_list(malformed.iter().map(|refusal| refusal.as_str()))
    );
    let row_refusals = format!("{}.\n", code_list(RowRefusal::ALL));
    assert_generated(
        "docs/reference/wire.md",
        &[("refusals", refusals), ("row refusals", row_refusals)],
    );
}
