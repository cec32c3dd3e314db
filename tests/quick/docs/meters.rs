//! Checks the table of meters against the pollsters.

use ha_agent::pollsters;
use ha_model::meters;

use super::{code_spans, read, table_rows};

#[test]
fn every_meter_is_described_with_its_type_and_unit() {
    let failure = meters::POLLSTER_FAILED;
    let emitted = pollsters::TABLE
        .iter()
        .flat_map(|entry| entry.meters)
        .chain([&failure]);
    let mut emitted: Vec<[&str; 3]> = emitted
        .map(|meter| {
            let unit = if meter.unit.is_empty() {
                "none"
            } else {
                &meter.unit
            };
            [&meter.name, meter.kind.as_str(), unit]
        })
        .collect();
    let text = read("docs/reference/meters.md");
    let mut described = Vec::new();
    for row in table_rows(&text) {
        if let [names, kind @ ("gauge" | "delta" | "cumulative"), unit, ..] = row[..] {
            described.extend(code_spans(names).map(|name| [name, kind, unit]));
        }
    }
    emitted.sort_unstable();
    described.sort_unstable();
    assert_eq!(described, emitted);
}
