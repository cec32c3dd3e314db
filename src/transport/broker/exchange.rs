//! Declares the exchange without breaking a Ceilometer that shares the broker.
//!
//! The first client to declare an exchange determines its properties. Ceilometer fails with `PRECONDITION_FAILED` if
//! those properties differ from its own settings. Ceilometer's settings cannot be inferred from our queue options, and
//! any wrong guess would break Ceilometer. The exchange `ceilometer` is therefore only ever created with
//! oslo.messaging's defaults.
//!
//! With non-default settings, `ceilometer` is used if it already exists, and a fallback exchange is used otherwise. The
//! two exchanges forward messages to each other, so clients need not agree on which one to use:
//!
//! ```text
//! ceilometer_ha ── binding ─► ceilometer_ha.forward ── alternate exchange ─► ceilometer
//! ceilometer_ha ◄─ binding, added by each client that finds both ─────────── ceilometer
//! ```
//!
//! One direction uses an alternate exchange because, unlike the destination of a binding, an alternate exchange does
//! not have to exist yet. RabbitMQ detects the routing cycle and delivers a message to each queue only once.

use std::sync::atomic::Ordering;

use ha_config::Declared;
use lapin::ExchangeKind;
use lapin::options::{ExchangeBindOptions, ExchangeDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};

use super::connect::{Link, REPLY_LIMIT, in_time};
use super::error::{ACCESS_REFUSED, BrokerError, NOT_FOUND, PRECONDITION_FAILED};

/// Ceilometer's exchange.
const CEILOMETER: &str = "ceilometer";
/// The exchange that is used while Ceilometer's exchange does not exist.
const FALLBACK: &str = "ceilometer_ha";
/// An exchange without outgoing bindings, which therefore passes every message to its alternate exchange.
const FORWARD: &str = "ceilometer_ha.forward";

/// How the exchange on the broker compares with the configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExchangeOutcome {
    /// No difference was found.
    Accepted,
    /// The exchange already existed with other properties, and is used unchanged.
    Different,
}

impl Link {
    /// The exchange that the last [`Self::declare`] selected for publishing and binding.
    pub fn exchange<'a>(&self, declared: &'a Declared) -> &'a str {
        if self.uses_fallback.load(Ordering::Relaxed) {
            FALLBACK
        } else {
            &declared.exchange
        }
    }

    /// Selects an exchange for these routing keys and creates it if necessary. `has_defaults` means that the
    /// configuration matches oslo.messaging's defaults.
    pub(super) async fn ensure_exchange(
        &self,
        declared: &Declared,
        has_defaults: bool,
        routing_keys: &[&str],
    ) -> Result<ExchangeOutcome, BrokerError> {
        self.uses_fallback.store(false, Ordering::Relaxed);
        let could_break_ceilometer = declared.exchange == CEILOMETER && !has_defaults;
        if !could_break_ceilometer {
            return self.declare_configured(declared).await;
        }
        if self.exchange_exists(CEILOMETER).await? {
            self.forward_ceilometer_to_fallback(routing_keys).await?;
            return Ok(ExchangeOutcome::Accepted);
        }
        match self.declare_fallback().await {
            Ok(()) => {
                self.uses_fallback.store(true, Ordering::Relaxed);
                return Ok(ExchangeOutcome::Accepted);
            }
            Err(error) if error.has_reply_code(ACCESS_REFUSED) => tracing::warn!(
                "no permission to declare the RabbitMQ exchanges {FALLBACK} and {FORWARD}; creating {CEILOMETER} \
                 instead, which breaks a Ceilometer with different queue durability settings"
            ),
            Err(error) => return Err(error),
        }
        self.declare_configured(declared).await
    }

    /// Makes [`CEILOMETER`] forward messages with these routing keys to [`FALLBACK`], where that is possible.
    async fn forward_ceilometer_to_fallback(
        &self,
        routing_keys: &[&str],
    ) -> Result<(), BrokerError> {
        for key in routing_keys {
            match self.bind_exchange(CEILOMETER, FALLBACK, key).await {
                Ok(()) => {}
                // The fallback exchange exists only if some client has needed it.
                Err(error) if error.has_reply_code(NOT_FOUND) => {}
                // A restricted user may lack permission to bind it.
                Err(error) if error.has_reply_code(ACCESS_REFUSED) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Declares the configured exchange with the configured properties.
    async fn declare_configured(
        &self,
        declared: &Declared,
    ) -> Result<ExchangeOutcome, BrokerError> {
        let options = ExchangeDeclareOptions {
            durable: declared.durable,
            auto_delete: declared.auto_delete,
            ..ExchangeDeclareOptions::default()
        };
        let declaring = self.declare_exchange(&declared.exchange, options, FieldTable::default());
        match declaring.await {
            Ok(()) => Ok(ExchangeOutcome::Accepted),
            Err(error) if error.has_reply_code(PRECONDITION_FAILED) => {
                Ok(ExchangeOutcome::Different)
            }
            Err(error) => Err(error),
        }
    }

    /// Declares the exchanges [`FALLBACK`] and [`FORWARD`], and binds them so that messages flow on to [`CEILOMETER`].
    async fn declare_fallback(&self) -> Result<(), BrokerError> {
        let durable = ExchangeDeclareOptions {
            durable: true,
            ..ExchangeDeclareOptions::default()
        };
        let mut to_ceilometer = FieldTable::default();
        to_ceilometer.insert(
            "alternate-exchange".into(),
            AMQPValue::LongString(CEILOMETER.into()),
        );
        self.declare_exchange(FORWARD, durable, to_ceilometer)
            .await?;
        self.declare_exchange(FALLBACK, durable, FieldTable::default())
            .await?;
        self.bind_exchange(FALLBACK, FORWARD, "#").await
    }

    /// Uses a passive declaration, which fails for a missing exchange instead of creating it.
    async fn exchange_exists(&self, name: &str) -> Result<bool, BrokerError> {
        let passive = ExchangeDeclareOptions {
            passive: true,
            ..ExchangeDeclareOptions::default()
        };
        let declaring = self.declare_exchange(name, passive, FieldTable::default());
        match declaring.await {
            Ok(()) => Ok(true),
            Err(error) if error.has_reply_code(NOT_FOUND) => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn declare_exchange(
        &self,
        name: &str,
        options: ExchangeDeclareOptions,
        arguments: FieldTable,
    ) -> Result<(), BrokerError> {
        // A refusal closes the channel, so each request uses a new channel.
        let channel = self.channel().await?;
        let declaring =
            channel.exchange_declare(name.into(), ExchangeKind::Topic, options, arguments);
        in_time(
            format!("failed to declare exchange {name}"),
            REPLY_LIMIT,
            declaring,
        )
        .await
    }

    /// Makes the exchange `from` forward messages with this routing key to the exchange `to`.
    async fn bind_exchange(&self, from: &str, to: &str, key: &str) -> Result<(), BrokerError> {
        let channel = self.channel().await?;
        let options = ExchangeBindOptions::default();
        let arguments = FieldTable::default();
        let binding = channel.exchange_bind(to.into(), from.into(), key.into(), options, arguments);
        in_time(
            format!("failed to bind exchange {to} to {from}"),
            REPLY_LIMIT,
            binding,
        )
        .await
    }
}
