//! `compute-ha listen`: prints incoming messages and whether a collector would accept them.

mod amqp;
mod message;
mod udp;

use std::net::SocketAddr;
use std::time::Duration;

use clap::ValueEnum;
use ha_app::{ConfigArgs, DaemonError, Stop, files, keys, output, secret, signals};
use ha_config::{Scope, Settings};
use ha_model::Value;
use ha_support::clock;
use ha_wire::{KeyOwners, Refusal, Verifier, VerifierRules, Via};

use self::message::{InspectedMessage, Tally};

/// Interval at which an idle listener checks whether it should stop.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The arguments of `compute-ha listen`.
#[derive(Debug, Clone, clap::Args)]
pub struct ListenArgs {
    #[command(flatten)]
    source: Source,
    /// Exit after this many messages
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Exit after this many seconds
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    seconds: Option<u64>,
    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Text)]
    format: Format,
}

/// The transport to listen on.
#[derive(Debug, Clone, clap::Args)]
#[group(required = true, multiple = false)]
struct Source {
    /// Receive UDP on this local address, which must not be in use by a collector
    #[arg(long, value_name = "ADDRESS:PORT")]
    udp: Option<SocketAddr>,
    /// Subscribe to this broker topic through a temporary queue; collectors still receive every message
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
}

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    /// One line of text per message.
    Text,
    /// One JSON object per line.
    Json,
}

/// Verifies, prints and counts received messages until a stop condition is met.
struct Listener<'a> {
    args: &'a ListenArgs,
    verifier: Verifier,
    tally: Tally,
    stop: Stop,
}

/// Listens until `--count` or `--seconds` is reached or a signal arrives. Succeeds only if at least one message arrived
/// and a collector would accept them all.
pub fn run(args: &ConfigArgs, listen: &ListenArgs) -> Result<(), DaemonError> {
    let settings = files::load_settings(args, Scope::Wire)?.settings;
    if args.check_config {
        return output::print_line!("the configuration is valid");
    }
    let runtime = signals::runtime()?;
    let stop = signals::stop_on_signal(&runtime)?;
    if let Some(seconds) = listen.seconds {
        let timer_stop = stop.clone();
        runtime.spawn(async move {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            timer_stop.stop();
        });
    }
    let mut listener = Listener {
        args: listen,
        verifier: build_verifier(&settings)?,
        tally: Tally::default(),
        stop,
    };
    match (listen.source.udp, &listen.source.topic) {
        (Some(address), _) => udp::listen(address, &mut listener)?,
        (None, Some(topic)) => runtime.block_on(amqp::listen(&settings, topic, &mut listener))?,
        // clap requires one of the two options.
        (None, None) => {}
    }
    runtime.shutdown_background();
    listener.print_summary()
}

/// Builds a verifier that accepts the same messages as a collector with these settings. The collector's host keys are
/// loaded, because they are needed to verify a MAC made with a host key.
fn build_verifier(settings: &Settings) -> Result<Verifier, DaemonError> {
    let mut rules = VerifierRules::default();
    if let Some(path) = &settings.collector.trust.host_keys_file {
        rules.keys = keys::ring(path)?;
    }
    let owners = KeyOwners::default();
    // This command does not read the database, so it knows no host that must use a host key. Load an empty list,
    // because until one is loaded, a verifier with keys requires a host key from every host.
    owners.load([]);
    let verifier = Verifier::with(secret::known_secret(settings)?, rules, &owners);
    // Like a collector, also accept the secondary secret. The callback on its use does nothing here.
    Ok(verifier.with_secondary(settings.collector.trust.secondary_secret.clone(), |_| {}))
}

impl Listener<'_> {
    /// Reports on stderr that the listener is ready to receive.
    fn report_ready(&self, place: &str) {
        output::print_to_stderr(format_args!("listening on {place}"));
    }

    /// Verifies a message and prints it. `message` is its fields, or the reason why it could not be decoded. `via` is
    /// the transport that delivered it, and `from` is the sender's address or the broker member.
    fn handle_message<K: AsRef<str> + Clone>(
        &mut self,
        message: Result<Vec<(K, Value)>, Refusal>,
        via: Via<'_>,
        from: &str,
    ) -> Result<(), DaemonError> {
        let inspected = InspectedMessage::verify(message, &self.verifier, via, from, clock::utc());
        self.print(&inspected)
    }

    /// Verifies a compact frame, a datagram with several readings, and prints each reading.
    fn handle_frame(
        &mut self,
        datagram: &[u8],
        via: Via<'_>,
        from: &str,
    ) -> Result<(), DaemonError> {
        let readings =
            InspectedMessage::verify_frame(datagram, &self.verifier, via, from, clock::utc());
        for inspected in &readings {
            self.print(inspected)?;
        }
        Ok(())
    }

    fn print(&mut self, inspected: &InspectedMessage) -> Result<(), DaemonError> {
        self.tally.add(inspected);
        match self.args.format {
            Format::Text => output::stream(&format!("{inspected}\n")),
            Format::Json => {
                let line = serde_json::to_string(inspected)
                    .map_err(|error| DaemonError::failed("writing JSON", error))?;
                output::stream(&(line + "\n"))
            }
        }
    }

    /// Whether `--count` or `--seconds` is reached, or a signal has arrived.
    fn is_done(&self) -> bool {
        let is_count_reached = self
            .args
            .count
            .is_some_and(|count| self.tally.total() >= count);
        self.stop.is_set() || is_count_reached
    }

    /// Prints the message counts. Fails if no message arrived, or if a collector would reject any of them.
    fn print_summary(self) -> Result<(), DaemonError> {
        output::print_to_stderr(format_args!("{}", self.tally));
        let total = self.tally.total();
        if total == 0 {
            return Err(DaemonError::failed("listening", "no messages received"));
        }
        let rejected = self.tally.rejected();
        if rejected > 0 {
            let why = format!("{rejected} of {total} messages would be rejected");
            return Err(DaemonError::failed("listening", why));
        }
        Ok(())
    }
}
