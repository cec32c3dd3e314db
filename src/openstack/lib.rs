//! The OpenStack client: Keystone authentication and HTTP requests for any service.
//!
//! It may not know what a request means for a failover; `ha_decider::nova` does.
#![forbid(unsafe_code)]

mod auth;
mod catalog;
pub mod client;
pub mod clouds;
pub mod error;
pub mod http;
pub mod tls;
mod trust;

pub use reqwest::{Method, StatusCode};

pub use self::auth::{Credentials, Project, Reference};
pub use self::catalog::{CatalogError, Endpoint};
pub use self::client::{Call, Client, Settings};
pub use self::clouds::CloudsError;
pub use self::error::Error;
pub use self::tls::TlsFiles;
pub use self::trust::Trust;
