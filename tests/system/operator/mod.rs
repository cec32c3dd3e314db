//! The operator's commands and the dashboard.

mod affected;
mod coverage_page;
mod dashboard;
mod demo;
mod doctor;
mod foreign_text;
mod host_names;
mod incidents;
mod large_fleet;
mod live_page;
mod long;
mod old_cloud;
mod outages;
mod reading;
mod routine;
mod served;
mod times;
mod tools;
mod true_pages;

mod quick {
    mod first_run;
    mod large_inputs;
}

mod slow {
    mod demo_faults;
}
