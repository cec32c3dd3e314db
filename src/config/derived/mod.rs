//! Derives from the options what a program needs: its settings, its account, its brokers and the effect of a reload.

pub(crate) mod account;
pub(crate) mod broker;
pub(crate) mod notification_brokers;
pub(crate) mod reload;
