//! Consumes the messages that `notifier://` publishers send to RabbitMQ.
//!
//! Each topic has two queues, which receive the same messages, and a quarantine:
//!
//! ```text
//! TOPIC.sample      history        acknowledged once stored; applies backpressure
//! TOPIC.live        current state  acknowledged at once; messages expire after 30 s
//! TOPIC.quarantine  copies of messages that failed decoding or authentication
//! ```
//!
//! Messages in `TOPIC.sample` may be hours old and never update current state. A backlog there therefore cannot delay
//! state updates.

mod acks;
mod consumer;
pub(crate) mod events;
mod live;
pub mod nova_events;
mod quarantine;
mod queues;
mod session;
mod subscription;

use std::sync::Arc;

use ha_support::backoff::Backoff;
use ha_support::clock;
use ha_transport::broker::Broker;
use tokio::sync::watch;

pub(crate) use self::consumer::Consumer;
use self::consumer::{ConsumeError, PAUSE_LIMIT, stopped};
use self::quarantine::Quarantine;
use self::session::{ConsumerState, Session};
use super::delay::Delays;
use super::intake::Inlet;
use super::known_frames::KnownFrames;

impl Consumer {
    /// Consumes until `stop` is set, reconnecting whenever RabbitMQ is unavailable. Returns once all received
    /// deliveries have been stored and acknowledged, or abandoned by the writer.
    pub(crate) async fn run(self, inlet: Inlet, stop: watch::Receiver<bool>) {
        let mut quarantine = Quarantine::new(&self);
        self.consume(inlet, &mut quarantine, stop).await;
        quarantine.close().await;
    }

    /// Connects and runs one session after another, with a pause after each failure, until `stop` is set.
    async fn consume(
        &self,
        inlet: Inlet,
        quarantine: &mut Quarantine<'_>,
        mut stop: watch::Receiver<bool>,
    ) {
        let broker = Broker::new(Arc::clone(&self.settings), self.name.clone());
        let mut state = ConsumerState {
            inlet: Some(inlet),
            delays: Delays::default(),
            known: KnownFrames::default(),
            backoff: Backoff::for_reconnecting(PAUSE_LIMIT),
        };
        loop {
            let session = self.run_session(&broker, &mut state, quarantine, &mut stop);
            match session.await {
                Ok(()) => return,
                Err(error) => self.events.connection_failed(&error, clock::now()),
            }
            tokio::select! {
                biased;
                () = stopped(&mut stop) => return,
                () = tokio::time::sleep(state.backoff.pause()) => {}
            }
        }
    }

    /// Opens one connection and consumes over it. Returns `Ok` only if `stop` is set.
    async fn run_session(
        &self,
        broker: &Broker,
        state: &mut ConsumerState,
        quarantine: &mut Quarantine<'_>,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<(), ConsumeError> {
        let queues = queues::of_topic(&self.topic);
        let link = tokio::select! {
            biased;
            () = stopped(stop) => return Ok(()),
            connected = broker.connect_and_declare(&self.settings.declared, &queues) => connected?,
        };
        let session = Session {
            consumer: self,
            link: &link,
        };
        let result = session.run(state, quarantine, stop).await;
        link.close().await;
        result
    }
}
