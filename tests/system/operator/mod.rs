//! The operator's commands and the dashboard.

mod dashboard;
mod doctor;
mod released_interfaces;
mod tools;
