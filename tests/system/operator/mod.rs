//! The operator's commands and the dashboard.

mod dashboard;
mod doctor;
mod first_run;
mod long;
mod released_interfaces;
mod times;
mod tools;
