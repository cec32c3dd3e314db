//! The OpenStack client: Keystone authentication and HTTP requests for any service.

mod auth;
mod catalog;
pub(crate) mod client;
#[cfg(feature = "decider")]
pub(crate) mod clouds;
pub(crate) mod error;
pub(crate) mod http;
pub(crate) mod tls;
mod trust;

pub(crate) use reqwest::{Method, StatusCode};

pub(crate) use self::auth::Project;
#[cfg(feature = "decider")]
pub(crate) use self::auth::{Credentials, Reference};
pub(crate) use self::catalog::Endpoint;
pub(crate) use self::client::{Call, Client, Settings};
#[cfg(feature = "decider")]
pub use self::clouds::CloudsError;
pub(crate) use self::error::Error;
pub(crate) use self::tls::TlsFiles;
#[cfg(feature = "decider")]
pub(crate) use self::trust::Trust;
