//! The operator's commands and the dashboard.

mod affected;
mod coverage_page;
mod dashboard;
mod demo;
mod demo_faults;
mod doctor;
mod first_run;
mod incidents;
mod large_fleet;
mod long;
mod released_interfaces;
mod served;
mod times;
mod tools;
