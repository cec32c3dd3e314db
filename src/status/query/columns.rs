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

impl Column {
    /// A column of every output format.
    pub const fn new(name: &'static str, heading: &'static str) -> Self {
        Column {
            name,
            heading: Some(heading),
        }
    }

    /// A column that only JSON and CSV have.
    pub const fn not_in_tables(name: &'static str) -> Self {
        Column {
            name,
            heading: None,
        }
    }
}

/// The columns of a sample, as in Ceilometer's `/v2/meters/NAME`.
pub const SAMPLES: &[Column] = &[
    Column::new("resource_id", "Resource ID"),
    Column::new("counter_name", "Name"),
    Column::new("counter_type", "Type"),
    Column::new("counter_volume", "Volume"),
    Column::new("counter_unit", "Unit"),
    Column::new("timestamp", "Timestamp"),
    Column::not_in_tables("recorded_at"),
    Column::not_in_tables("user_id"),
    Column::not_in_tables("project_id"),
    Column::not_in_tables("source"),
    Column::not_in_tables("message_id"),
    Column::not_in_tables("resource_metadata"),
];

/// The columns of a resource's meter.
pub const METERS: &[Column] = &[
    Column::new("name", "Name"),
    Column::new("type", "Type"),
    Column::new("unit", "Unit"),
    Column::new("resource_id", "Resource ID"),
    Column::new("user_id", "User ID"),
    Column::new("project_id", "Project ID"),
    Column::not_in_tables("source"),
];

/// The columns of a resource.
pub const RESOURCES: &[Column] = &[
    Column::new("resource_id", "Resource ID"),
    Column::new("source", "Source"),
    Column::new("user_id", "User ID"),
    Column::new("project_id", "Project ID"),
    Column::new("first_sample_timestamp", "First Sample"),
    Column::new("last_sample_timestamp", "Last Sample"),
    Column::not_in_tables("metadata"),
];

/// The columns of the statistics for one period and group.
pub const STATISTICS: &[Column] = &[
    Column::new("period", "Period"),
    Column::new("period_start", "Period Start"),
    Column::new("period_end", "Period End"),
    Column::new("groupby", "Group By"),
    Column::new("unit", "Unit"),
    Column::new("max", "Max"),
    Column::new("min", "Min"),
    Column::new("avg", "Avg"),
    Column::new("sum", "Sum"),
    Column::new("count", "Count"),
    Column::new("duration", "Duration"),
    Column::new("duration_start", "Duration Start"),
    Column::new("duration_end", "Duration End"),
];
