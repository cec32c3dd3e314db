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
pub mod events;
pub mod nova_events;
mod quarantine;
mod queues;
mod session;
mod subscription;

use std::sync::Arc;

use ha_support::clock;
use ha_transport::broker::{Backoff, Broker};
use tokio::sync::watch;

pub use self::consumer::Consumer;
use self::consumer::{PAUSE_LIMIT, stopped};
use self::quarantine::Quarantine;
use self::session::Session;
use super::delay::Delays;
use super::intake::Inlet;

impl Consumer {
    /// Consumes until `stop` is set, reconnecting whenever RabbitMQ is unavailable. Returns once all received
    /// deliveries have been stored and acknowledged, or abandoned by the writer.
    pub async fn run(self, inlet: Inlet, stop: watch::Receiver<bool>) {
        let mut quarantine = Quarantine::of(&self);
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
        let queues = queues::of_topic(&self.topic);
        // A session drops the inlet when it stops, so that the writer sees the queue close.
        let mut inlet = Some(inlet);
        let mut backoff = Backoff::up_to(PAUSE_LIMIT);
        // The clock offsets outlive a connection, so that messages that waited meanwhile can be dated.
        let mut delays = Delays::default();
        loop {
            let consuming = async {
                let link = tokio::select! {
                    biased;
                    () = stopped(&mut stop) => return Ok(()),
                    connected = broker.connect_and_declare(&self.settings.declared, &queues) => connected?,
                };
                let session = Session {
                    consumer: self,
                    link: &link,
                };
                let ended = session
                    .run(&mut inlet, &mut delays, quarantine, &mut backoff, &mut stop)
                    .await;
                link.close().await;
                ended
            };
            match consuming.await {
                Ok(()) => return,
                Err(error) => self.events.away(&error, clock::now()),
            }
            tokio::select! {
                biased;
                () = stopped(&mut stop) => return,
                () = tokio::time::sleep(backoff.pause()) => {}
            }
        }
    }
}
