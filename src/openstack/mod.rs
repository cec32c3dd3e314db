//! The OpenStack client: Keystone authentication for any service, and the decider's calls to Nova.

mod auth;
mod catalog;
mod client;
#[cfg(feature = "decider")]
mod clouds;
mod error;
#[cfg(feature = "decider")]
mod fleet;
pub(crate) mod http;
#[cfg(feature = "decider")]
mod marks;
#[cfg(feature = "decider")]
mod nova;
#[cfg(feature = "decider")]
mod placement;
#[cfg(feature = "decider")]
mod records;
#[cfg(feature = "decider")]
mod rights;
pub(crate) mod tls;
mod trust;

pub(crate) use reqwest::{Method, StatusCode};

pub(crate) use self::auth::Project;
pub(crate) use self::catalog::Endpoint;
pub(crate) use self::client::{Call, Client, Settings};
#[cfg(feature = "decider")]
pub use self::clouds::CloudsError;
pub(crate) use self::error::Error;
#[cfg(feature = "decider")]
pub use self::nova::Nova;
pub(crate) use self::tls::TlsFiles;
#[cfg(feature = "decider")]
pub(crate) use self::trust::Trust;
