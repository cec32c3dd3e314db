//! Finds an instance's records in a survey by binary search. Each step looks up every instance several times, so a
//! linear search would cost the square of their number.

use super::host_instances::HostInstances;
use crate::{Guest, Migration, Server};

impl<'a> HostInstances<'a> {
    pub(crate) fn server(self, id: &str) -> Option<&'a Server> {
        records_of(self.servers, id, |server| &server.id).next()
    }

    /// The reports of all hosts about the instance.
    pub(crate) fn guests_of(self, id: &str) -> impl Iterator<Item = &'a Guest> {
        records_of(self.guests, id, |guest| &guest.instance)
    }

    pub(crate) fn migrations_of(self, id: &str) -> impl Iterator<Item = &'a Migration> {
        records_of(self.migrations, id, |migration| &migration.instance)
    }
}

/// Returns the records of one instance. `sorted` must be sorted by the instance ID that `instance_of` returns.
fn records_of<'a, T>(
    sorted: &'a [T],
    id: &str,
    instance_of: impl Fn(&T) -> &String,
) -> impl Iterator<Item = &'a T> {
    let start = sorted.partition_point(|record| instance_of(record).as_str() < id);
    let rest = sorted.get(start..).unwrap_or_default();
    rest.iter()
        .take_while(move |record| instance_of(record) == id)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::Survey;

    #[test]
    fn all_reports_of_an_instance_are_found_in_an_unsorted_survey() {
        let reports = [("b", "n3"), ("c", "n1"), ("a", "n1"), ("b", "n2")];
        let guests = reports.map(|(instance, host)| Guest {
            instance: instance.to_owned(),
            host: host.to_owned(),
            ..Guest::default()
        });
        let survey = Survey {
            nova: None,
            guests: guests.into(),
            polled_at: BTreeMap::new(),
        };
        let guests = survey.sorted().guests;
        for (id, expected) in [
            ("a", &["n1"][..]),
            ("b", &["n3", "n2"]),
            ("bb", &[]),
            ("c", &["n1"]),
            ("d", &[]),
        ] {
            let found = records_of(&guests, id, |guest| &guest.instance);
            let hosts: Vec<&str> = found.map(|guest| guest.host.as_str()).collect();
            assert_eq!(hosts, expected, "{id}");
        }
    }
}
