//! The operator's commands and the dashboard.

mod affected;
mod dashboard;
mod demo;
mod doctor;
mod incidents;
mod large_fleet;
mod long;
mod served;
mod tools;

mod quick {
    mod coverage_page;
    mod first_run;
    mod host_names;
    mod times;
}

mod slow {
    mod demo_faults;
}
