//! The output columns of each history query.
//!
//! JSON and CSV use the field names of Ceilometer's API. Tables show the smaller set of columns that the Ceilometer
//! client shows.
//!
//! Pure: no I/O and no clock.

/// One column of a query result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Column {
    /// The field name in JSON and CSV.
    pub name: &'static str,
    /// The heading in a table, or `None` if tables omit the column.
    pub heading: Option<&'static str>,
}

/// Builds a list of columns. Each is `"name" => "Heading"`, or just `"name"` if tables omit it. For example:
/// `columns!["unit" => "Unit", "source"]`. The rules that start with `@` are internal, and turn the optional heading
/// into an `Option`.
macro_rules! columns {
    ($($name:literal $(=> $heading:literal)?),+ $(,)?) => {
        &[$(Column { name: $name, heading: columns!(@ $($heading)?) }),+]
    };
    (@) => { None };
    (@ $heading:literal) => { Some($heading) };
}

/// The columns of a sample, as in Ceilometer's `/v2/meters/NAME`.
pub const SAMPLES: &[Column] = columns![
    "resource_id" => "Resource ID",
    "counter_name" => "Name",
    "counter_type" => "Type",
    "counter_volume" => "Volume",
    "counter_unit" => "Unit",
    "timestamp" => "Timestamp",
    "recorded_at",
    "user_id",
    "project_id",
    "source",
    "message_id",
    "resource_metadata",
];

/// The columns of a resource's meter.
pub const METERS: &[Column] = columns![
    "name" => "Name",
    "type" => "Type",
    "unit" => "Unit",
    "resource_id" => "Resource ID",
    "user_id" => "User ID",
    "project_id" => "Project ID",
    "source",
];

/// The columns of a resource.
pub const RESOURCES: &[Column] = columns![
    "resource_id" => "Resource ID",
    "source" => "Source",
    "user_id" => "User ID",
    "project_id" => "Project ID",
    "first_sample_timestamp" => "First Sample",
    "last_sample_timestamp" => "Last Sample",
    "metadata",
];

/// The columns of the statistics for one period and group.
pub const STATISTICS: &[Column] = columns![
    "period" => "Period",
    "period_start" => "Period Start",
    "period_end" => "Period End",
    "groupby" => "Group By",
    "unit" => "Unit",
    "max" => "Max",
    "min" => "Min",
    "avg" => "Avg",
    "sum" => "Sum",
    "count" => "Count",
    "duration" => "Duration",
    "duration_start" => "Duration Start",
    "duration_end" => "Duration End",
];
