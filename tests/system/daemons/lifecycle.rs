//! Tests that polling stays on schedule despite faults in logging, the disk, the clock and the service manager. Also
//! covers readiness notifications and process hardening.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, IoSliceMut};
use std::net::UdpSocket;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::os::linux::fs::MetadataExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use ha_support::clock;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::signal::Signal;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};

use crate::support::disk::Disk;
use crate::support::loopback::{Daemon, HOST, Lock, Loopback, SECRET, reading, signed};
use crate::support::process::Process;
use crate::support::{program, run, wait_for, wait_until};

/// Maximum shutdown time: the drain timeout, the log flush timeout, and a second of margin.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(7);

fn agent(site: &Loopback) -> Command {
    let mut command = Command::new(program("ceilometer-polling-ha"));
    command.arg("--config-file").arg(site.agent_config());
    command
}

fn collector(site: &Loopback) -> Command {
    let mut command = Command::new(program("ceilometer-collector-ha"));
    command.arg("--config-file").arg(site.collector_config(""));
    command
}

/// Runs the command under libfaketime, with its wall clock offset read from a file.
fn with_clock<'c>(command: &'c mut Command, offset: &Path) -> &'c mut Command {
    let library = run(Command::new("sh").args(["-c", "ls /usr/lib/*/faketime/libfaketimeMT.so.1"]));
    command
        .env("LD_PRELOAD", library.trim())
        .env("FAKETIME_TIMESTAMP_FILE", offset)
        .env("FAKETIME_NO_CACHE", "1")
        .env("DONT_FAKE_MONOTONIC", "1")
}

/// Overrides the test site's secret, which is publicly known and would make every daemon log a warning.
fn with_strong_secret(command: &mut Command) -> &mut Command {
    command.env(
        "OS_PUBLISHER__TELEMETRY_SECRET",
        "one-that-nobody-published",
    )
}

/// Asserts that the agent keeps publishing readings and has missed no poll.
#[track_caller]
fn assert_polling_continues(site: &Loopback) {
    let sent = "readings_published_total";
    let url = site.url();
    let series = format!("{sent}{{publisher=\"{url}\",result=\"sent\"}}");
    let before = site.metric(Daemon::Agent, &series);
    // Each poll yields five readings, so 40 readings are eight polls and take four seconds.
    wait_until("eight rounds more", || {
        match site.metric(Daemon::Agent, &series) {
            now if now >= before + 40 => Ok(()),
            now => Err(format!("{before} readings, then {now}")),
        }
    });
    for pollster in ["storage_connectivity", "heartbeat"] {
        let labels = format!("{{pollster=\"{pollster}\",source=\"ha_source\"}}");
        let missed = site.metric(Daemon::Agent, &format!("rounds_missed_total{labels}"));
        assert_eq!(missed, 0, "missed rounds of {pollster}");
    }
}

/// Returns the number of log lines dropped for this destination.
fn lines_lost(site: &Loopback, destination: &str) -> u64 {
    let series = format!("log_lines_lost_total{{destination=\"{destination}\"}}");
    site.metric(Daemon::Agent, &series)
}

/// Sends SIGTERM and asserts a clean exit within `SHUTDOWN_LIMIT`.
#[track_caller]
fn assert_shuts_down(process: Process) {
    let since = clock::now();
    assert_eq!(process.terminate().code(), Some(0));
    let took = clock::now().saturating_duration_since(since);
    assert!(took < SHUTDOWN_LIMIT, "shutdown took {took:?}");
}

mod log {
    use super::*;

    /// Adds pipeline sources that log thousands of lines per second, in addition to the source under test.
    fn flood(site: &Loopback) {
        let path = site.path("pipeline_ha.yaml");
        let text = fs::read_to_string(&path).unwrap();
        let mut noise = String::new();
        for number in 0..4 {
            noise += &format!(
                "    - {{name: noise{number}, interval: 0.001, meters: [compute.heartbeat], sinks: [nowhere]}}\n"
            );
        }
        let nowhere = format!(
            "    - {{name: nowhere, publishers: ['udp://{}:9']}}\n",
            site.ip
        );
        fs::write(
            &path,
            text.replace(
                "sinks:\n    - name",
                &format!("{noise}sinks:\n{nowhere}    - name"),
            ),
        )
        .unwrap();
    }

    fn lines(path: &Path) -> usize {
        fs::read_to_string(path).unwrap_or_default().lines().count()
    }

    /// Wraps the command in a mount namespace where `/dev/log` and the journal socket point into `directory`.
    fn with_sockets_of(directory: &Path, command: &Command) -> Command {
        let script = "
            mkdir dev; mount -t tmpfs none dev
            for name in null zero random urandom; do
                touch dev/$name; mount --bind /dev/$name dev/$name
            done
            ln -s \"$PWD/syslog\" dev/log; mount --rbind dev /dev
            mount -t tmpfs none /run/systemd
            mkdir /run/systemd/journal; ln -s \"$PWD/journal\" /run/systemd/journal/socket
            exec \"$@\"";
        let mut inside = Command::new("unshare");
        inside
            .args([
                "--mount",
                "--propagation",
                "private",
                "sh",
                "-ec",
                script,
                "sh",
            ])
            .arg(command.get_program())
            .args(command.get_args())
            .current_dir(directory);
        inside
    }

    fn receive(socket: &UnixDatagram) -> Vec<u8> {
        let mut datagram = vec![0; 65536];
        let length = socket.recv(&mut datagram).expect("a datagram");
        datagram.truncate(length);
        datagram
    }

    fn listen(path: &Path) -> UnixDatagram {
        let socket = UnixDatagram::bind(path).unwrap();
        socket
            .set_read_timeout(Some(crate::support::LIMIT))
            .unwrap();
        socket
    }

    #[test]
    fn journal_receives_structured_fields_and_never_delays_polling() {
        let site = Loopback::new();
        let journal = listen(&site.path("journal"));
        let mut command = with_sockets_of(site.folder.path(), &agent(&site));
        with_strong_secret(&mut command)
            .env("OS_DEFAULT__DEBUG", "true")
            .env("OS_DEFAULT__USE_JOURNAL", "true");
        let agent = Process::start(&mut command, &site.path("err"));
        let entry = loop {
            let entry = String::from_utf8(receive(&journal)).unwrap();
            if entry.starts_with("MESSAGE=agent started ") {
                break entry;
            }
        };
        let lines: Vec<&str> = entry.lines().collect();
        let pid = format!("SYSLOG_PID={}", agent.pid());
        for field in [
            "PRIORITY=6",
            "SYSLOG_IDENTIFIER=ceilometer-polling-ha",
            &format!("HOST={HOST}"),
            &pid,
        ] {
            assert!(lines.contains(&field), "{entry}");
        }
        assert!(
            lines.iter().any(|line| line.starts_with("EPOCH=")),
            "{entry}"
        );
        site.wait_for_health(Daemon::Agent);
        // The test stops reading here, so the journal socket soon fills up.
        assert_polling_continues(&site);
        assert_shuts_down(agent);
        assert_eq!(
            fs::read_to_string(site.path("err")).unwrap(),
            "",
            "the journal replaces stderr"
        );
    }

    #[test]
    fn syslog_stall_or_restart_does_not_delay_polling_or_lose_lines() {
        let site = Loopback::new();
        let _collector = site.collector();
        let syslog = listen(&site.path("syslog"));
        let mut command = with_sockets_of(site.folder.path(), &agent(&site));
        command
            .env("OS_DEFAULT__DEBUG", "true")
            .env("OS_DEFAULT__USE_SYSLOG", "true")
            .env("OS_DEFAULT__SYSLOG_LOG_FACILITY", "LOG_LOCAL3");
        let agent = Process::start(&mut command, &site.path("err"));
        site.wait_for_health(Daemon::Agent);
        // The socket is not read yet: the kernel buffers about ten datagrams, and the agent queues the rest.
        assert_polling_continues(&site);
        let head = format!(
            "<158>ceilometer-polling-ha[{}]: agent started ",
            agent.pid()
        );
        loop {
            let line = String::from_utf8(receive(&syslog)).unwrap();
            if line.starts_with(&head) {
                break;
            }
        }

        // Simulate a syslog restart. The new daemon must receive the lines logged in between.
        drop(syslog);
        fs::remove_file(site.path("syslog")).unwrap();
        assert_polling_continues(&site);
        let messages = site.path("messages");
        let mut busybox = Command::new("nsenter");
        busybox
            .args([
                "-t",
                &agent.pid().to_string(),
                "-m",
                "busybox",
                "syslogd",
                "-n",
                "-O",
            ])
            .arg(&messages);
        let busybox = Process::start(&mut busybox, &site.path("busybox"));
        wait_until("a real syslogd's lines", || {
            let text = fs::read_to_string(&messages).unwrap_or_default();
            let line = text.lines().find(|line| line.contains("local3.debug"));
            let is_from_agent = line.is_some_and(|line| line.contains("round completed"));
            is_from_agent.then_some(()).ok_or(text)
        });
        assert_eq!(lines_lost(&site, "syslog"), 0);
        busybox.kill();
        assert_shuts_down(agent);
    }

    mod quick {
        use super::*;

        #[test]
        fn full_stderr_pipe_does_not_delay_polling_and_dropped_lines_are_reported() {
            let site = Loopback::new();
            let _collector = site.collector();
            let mut command = agent(&site);
            flood(&site);
            let (reader, writer) = std::io::pipe().unwrap();
            command.env("OS_DEFAULT__DEBUG", "true");
            let agent = Process::start_with_stderr(&mut command, writer.into(), &site.path("out"));
            drop(command);
            site.wait_for_health(Daemon::Agent);
            wait_for("lines to be lost", || {
                (lines_lost(&site, "stderr") > 0).then_some(())
            });
            assert_polling_continues(&site);

            // Resume reading the pipe, and expect a notice about the dropped lines.
            let lines = BufReader::new(&reader).lines().map(Result::unwrap);
            let mut whole = lines.filter(|line| line.contains("Z ")).take(100_000);
            let notice = whole.position(|line| line.contains("log lines dropped"));
            assert!(notice > Some(10_000), "the notice is at line {notice:?}");

            // The agent must shut down although the pipe is stalled again.
            assert_shuts_down(agent);
        }

        #[test]
        fn startup_warning_to_a_full_stderr_pipe_does_not_block_startup() {
            let site = Loopback::new();
            let _collector = site.collector();
            let (_reader, writer) = std::io::pipe().unwrap();
            fcntl(writer.as_fd(), FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).unwrap();
            let mut full = &writer;
            while std::io::Write::write(&mut full, &[0; 4096]).is_ok() {}
            fcntl(writer.as_fd(), FcntlArg::F_SETFL(OFlag::empty())).unwrap();
            let mut command = agent(&site);
            let text = fs::read_to_string(site.path("agent.conf")).unwrap();
            fs::write(
                site.path("agent.conf"),
                format!("{text}no_such_option = 1\n"),
            )
            .unwrap();
            let agent = Process::start_with_stderr(&mut command, writer.into(), &site.path("out"));
            site.wait_for_health(Daemon::Agent);
            assert_polling_continues(&site);
            assert_shuts_down(agent);
        }

        #[test]
        fn log_file_survives_rotation_by_rename_and_truncation() {
            let site = Loopback::new();
            let (log, moved) = (site.path("logs/agent.log"), site.path("logs/agent.log.1"));
            let mut command = agent(&site);
            with_strong_secret(&mut command)
                .env("OS_DEFAULT__DEBUG", "true")
                .env("OS_DEFAULT__USE_STDERR", "false")
                .env("OS_DEFAULT__LOG_FILE", &log);
            let agent = Process::start(&mut command, &site.path("err"));
            wait_for("lines", || (lines(&log) > 5).then_some(()));
            fs::rename(&log, &moved).unwrap();
            wait_for("a file in its place", || (lines(&log) > 5).then_some(()));
            assert_eq!(
                fs::metadata(&log).unwrap().permissions().mode() & 0o777,
                0o640
            );

            // Truncate the file, like logrotate's `copytruncate`.
            File::options()
                .write(true)
                .truncate(true)
                .open(&log)
                .unwrap();
            wait_for("lines in the same file", || (lines(&log) > 5).then_some(()));
            assert!(!fs::read(&log).unwrap().contains(&0), "a hole in the file");
            assert_shuts_down(agent);
            let text = fs::read_to_string(&log).unwrap();
            assert!(text.contains("agent stopped"), "{text}");
            assert_eq!(lines(&site.path("err")), 0);
        }

        #[test]
        fn agent_runs_and_retries_when_the_log_file_cannot_be_opened() {
            let site = Loopback::new();
            let _collector = site.collector();
            fs::write(site.path("file"), "").unwrap();
            let mut command = agent(&site);
            command
                .env("OS_DEFAULT__USE_STDERR", "false")
                .env("OS_DEFAULT__LOG_FILE", site.path("file/agent.log"));
            let agent = Process::start(&mut command, &site.path("err"));
            site.wait_for_agent(0);
            agent.wait_for_log("failed to open log file");
            fs::remove_file(site.path("file")).unwrap();
            wait_for("the queued log lines", || {
                let text = fs::read_to_string(site.path("file/agent.log")).unwrap_or_default();
                text.contains("agent started").then_some(())
            });
            assert_shuts_down(agent);
        }

        #[test]
        fn json_logging_writes_one_object_per_line() {
            let site = Loopback::new();
            let mut command = agent(&site);
            with_strong_secret(&mut command).env("OS_DEFAULT__USE_JSON", "true");
            let agent = Process::start(&mut command, &site.path("err"));
            site.wait_for_health(Daemon::Agent);
            assert_shuts_down(agent);
            let text = fs::read_to_string(site.path("err")).unwrap();
            let lines = text.lines().map(|line| serde_json::from_str(line).unwrap());
            let lines: Vec<serde_json::Value> = lines.collect();
            let started = lines.iter().find(|line| line["message"] == "agent started");
            let started = started.unwrap_or_else(|| panic!("{text}"));
            assert_eq!(
                (&started["level"], &started["host"]),
                (&"INFO".into(), &HOST.into())
            );
            assert!(started["epoch"].as_u64().unwrap() > 0);
        }

        #[test]
        fn stderr_lines_have_a_priority_prefix_only_under_the_journal() {
            let site = Loopback::new();
            let path = site.path("err");
            let file = File::create(&path).unwrap().metadata().unwrap();
            for (inode, head) in [(file.st_ino(), "<6>agent "), (0, "20")] {
                fs::write(&path, "").unwrap();
                let mut command = agent(&site);
                command.env("JOURNAL_STREAM", format!("{}:{inode}", file.st_dev()));
                let agent = Process::start(&mut command, &path);
                site.wait_for_health(Daemon::Agent);
                assert_shuts_down(agent);
                let text = fs::read_to_string(&path).unwrap();
                let line = text
                    .lines()
                    .find(|line| line.contains("agent started host="));
                assert!(line.is_some_and(|line| line.starts_with(head)), "{text}");
            }
        }
    }
}

mod disk {
    use super::*;

    /// Returns a process's state letter from `/proc/PID/stat`.
    fn state(pid: u32) -> Option<char> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        stat.rsplit_once(") ")?.1.chars().next()
    }

    #[test]
    fn frozen_disk_does_not_block_polling_shutdown_or_startup() {
        let site = Loopback::new();
        let mut disk = Disk::at(&site.path("agent"));
        let _collector = site.collector();
        let logs = |name: &str| site.path("agent").join(name);
        let command = |name: &str| {
            let mut command = agent(&site);
            command
                .env("OS_DEFAULT__DEBUG", "true")
                .env("OS_DEFAULT__LOG_FILE", logs(name));
            command
        };
        let first = Process::start(&mut command("first.log"), &site.path("first"));
        let epoch = site.wait_for_agent(0);
        disk.freeze();
        assert_polling_continues(&site);

        // Threads that are blocked in the kernel cannot be killed. The process therefore remains as a zombie after its
        // other threads have exited.
        let since = clock::now();
        first.signal(Signal::SIGTERM);
        wait_for("the process to exit", || {
            (state(first.pid()) == Some('Z')).then_some(())
        });
        let took = clock::now().saturating_duration_since(since);
        assert!(took < SHUTDOWN_LIMIT, "shutdown took {took:?}");

        // Start a second agent on a different HTTP port, because the zombie still holds the original port.
        let mut second = command("second.log");
        second.env("OS_AGENT__HTTP_LISTEN", format!("{}:19182", site.ip));
        let second = Process::start(&mut second, &site.path("second"));
        let next = site.wait_for_agent(epoch);
        for message in [
            "failed to open log file",
            "cannot determine whether another agent is using",
            "state file unavailable",
        ] {
            second.wait_for_log(message);
        }

        disk.thaw();
        let mut first = first;
        assert_eq!(first.wait().code(), Some(0));
        wait_for("the queued log lines", || {
            let text = fs::read_to_string(logs("second.log")).ok()?;
            text.contains(&format!("epoch={next}")).then_some(())
        });
        assert_shuts_down(second);
    }

    #[test]
    fn collector_loses_no_received_readings_while_its_disk_is_frozen() {
        let site = Loopback::new();
        let mut disk = Disk::at(&site.path("collector"));
        let log = site.path("collector/collector.log");
        let mut command = collector(&site);
        command.env("OS_DEFAULT__LOG_FILE", log);
        let collector = Process::start(&mut command, &site.path("err"));
        site.wait_for_health(Daemon::Collector);
        let agent = site.agent();
        site.wait_for_agent(0);
        disk.freeze();
        let (before, _) = site.datagrams();
        wait_until("the failure to be reported", || {
            match site.get(Daemon::Collector, "/readyz") {
                Some((503, text)) if text.contains("database writes failing") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
        let (after, dropped) = site.datagrams();
        assert!(after >= before + 8, "{before} datagrams, then {after}");
        assert_shuts_down(agent);
        disk.thaw();
        let sql = "SELECT (SELECT max(seq) FROM ha_observer) - (SELECT count(*) FROM sample)";
        wait_for("everything to be stored", || {
            (site.number(sql) == 0 && dropped == 0).then_some(())
        });
        site.assert_no_duplicate_samples();
        assert_shuts_down(collector);
    }
}

mod systemd {
    use super::*;

    /// A fake service manager that receives sd_notify messages.
    struct Manager {
        socket: UnixDatagram,
    }

    impl Manager {
        fn new(site: &Loopback) -> Self {
            let socket = UnixDatagram::bind(site.path("notify")).unwrap();
            socket
                .set_read_timeout(Some(crate::support::LIMIT))
                .unwrap();
            Manager { socket }
        }

        fn start(&self, site: &Loopback, mut command: Command) -> Process {
            command
                .env("NOTIFY_SOCKET", site.path("notify"))
                .env("WATCHDOG_USEC", "1000000");
            Process::start(&mut command, &site.path("err"))
        }

        fn receive(&self) -> String {
            let mut text = [0; 4096];
            let length = self.socket.recv(&mut text).expect("a message");
            String::from_utf8(text[..length].to_vec()).unwrap()
        }

        /// Waits until the daemon sends a socket to the file descriptor store, and keeps that socket open. Child
        /// processes of the test inherit it under the same descriptor number.
        fn keep_socket(&self) -> RawFd {
            for _ in 0..20 {
                let mut text = [0; 4096];
                let mut parts = [IoSliceMut::new(&mut text)];
                let mut space = nix::cmsg_space!(RawFd);
                let (fd, none) = (self.socket.as_raw_fd(), MsgFlags::empty());
                let message = recvmsg::<()>(fd, &mut parts, Some(&mut space), none).unwrap();
                for part in message.cmsgs().unwrap() {
                    if let ControlMessageOwned::ScmRights(fds) = part {
                        return fds[0];
                    }
                }
            }
            panic!("no socket was handed over")
        }

        /// Whether no message arrives within `time`.
        fn is_silent_for(&self, time: Duration) -> bool {
            self.socket.set_read_timeout(Some(time)).unwrap();
            let received = self.socket.recv(&mut [0; 4096]);
            self.socket
                .set_read_timeout(Some(crate::support::LIMIT))
                .unwrap();
            received.is_err()
        }

        #[track_caller]
        fn wait_for(&self, what: &str) -> String {
            let mut received = Vec::new();
            for _ in 0..200 {
                let message = self.receive();
                if message.contains(what) {
                    return message;
                }
                received.push(message);
            }
            panic!("{what} was not received: {received:?}")
        }
    }

    mod quick {
        use super::*;

        #[test]
        fn collector_reports_ready_and_keeps_pinging_watchdog_while_database_is_locked() {
            let site = Loopback::new();
            let manager = Manager::new(&site);
            let collector = manager.start(&site, collector(&site));
            manager.wait_for("READY=1\nSTATUS=running");
            site.store_one(&reading("n", 1));
            manager.wait_for("WATCHDOG=1");

            // Watchdog pings must continue while another program locks the database, because a restart would lose the
            // queued readings.
            let lock = Lock::hold(&site.database());
            site.send(&signed(&reading("n", 2)));
            site.wait_for_unready(Daemon::Collector, "database writes failing");
            while !manager.is_silent_for(Duration::from_millis(1)) {}
            manager.wait_for("WATCHDOG=1");
            lock.release();
            collector.signal(Signal::SIGTERM);
            manager.wait_for("STOPPING=1");
            assert_shuts_down(collector);
        }

        /// The manager keeps the socket, as systemd does across a restart, so the port stays bound and incoming
        /// datagrams are buffered.
        #[test]
        fn socket_in_systemd_fd_store_keeps_port_and_datagrams_across_a_restart() {
            let site = Loopback::new();
            let manager = Manager::new(&site);
            let first = manager.start(&site, collector(&site));
            let kept = manager.keep_socket();
            manager.wait_for("READY=1");
            first.kill();
            let port = site
                .url()
                .rsplit_once(':')
                .unwrap()
                .1
                .parse::<u16>()
                .unwrap();
            assert!(
                UdpSocket::bind((site.ip, port)).is_err(),
                "the port is free"
            );
            site.send(&signed(&reading("n", 1)));
            let mut next = Command::new("sh");
            let hand_over =
                format!("exec 3<&{kept}; export LISTEN_FDS=1 LISTEN_PID=$$; exec \"$@\"");
            next.args(["-c", &hand_over, "sh"]);
            next.arg(program("ceilometer-collector-ha"));
            next.arg("--config-file").arg(site.collector_config(""));
            let _next = manager.start(&site, next);
            manager.wait_for("READY=1");
            site.wait_for_samples("n", 1);
        }

        #[test]
        fn collector_that_cannot_bind_does_not_notify_readiness() {
            let site = Loopback::new();
            let first = site.collector();
            let manager = Manager::new(&site);
            let mut command = collector(&site);
            command.env("OS_DEFAULT__STATE_PATH", site.path("other"));
            let mut second = manager.start(&site, command);
            assert_eq!(second.wait().code(), Some(1));
            second.wait_for_log("binding UDP");
            assert!(manager.is_silent_for(Duration::from_millis(100)));
            assert_shuts_down(first);
        }

        /// Steps the agent's wall clock back by a day. Watchdog pings, polling and log rotation must be unaffected.
        #[test]
        fn clock_step_does_not_stop_watchdog_pings_or_polling() {
            let site = Loopback::new();
            let _collector = site.collector();
            let (manager, log) = (Manager::new(&site), site.path("agent.file"));
            let offset = site.path("offset");
            fs::write(&offset, "+0\n").unwrap();
            let mut command = agent(&site);
            with_clock(&mut command, &offset)
                .env("OS_DEFAULT__DEBUG", "true")
                .env("OS_DEFAULT__LOG_FILE", &log);
            let agent = manager.start(&site, command);
            assert_eq!(manager.receive(), "READY=1\nSTATUS=running");
            site.wait_for_health(Daemon::Agent);
            fs::write(&offset, "-86400\n").unwrap();
            wait_for("a line of yesterday", || {
                let text = fs::read_to_string(&log).ok()?;
                let last = text.lines().last()?;
                (last.get(..16)? < text.get(..16)?).then_some(())
            });
            fs::rename(&log, site.path("agent.file.1")).unwrap();
            for _ in 0..4 {
                assert_eq!(manager.receive(), "WATCHDOG=1");
            }
            assert_polling_continues(&site);
            assert!(
                fs::metadata(&log).unwrap().len() > 0,
                "the rotation is noticed"
            );
            agent.signal(Signal::SIGTERM);
            manager.wait_for("STOPPING=1");
            assert_shuts_down(agent);
        }
    }
}

mod process {
    use super::*;

    #[test]
    fn memory_locking_does_not_inflate_resident_size() {
        let site = Loopback::new();
        let mut resident = Vec::new();
        for is_locked in [true, false] {
            let mut command = agent(&site);
            command.env("OS_DEFAULT__LOCK_MEMORY", is_locked.to_string());
            let agent = Process::start(&mut command, &site.path("err"));
            site.wait_for_health(Daemon::Agent);
            assert_eq!(agent.status("VmLck") > 0, is_locked);
            resident.push(agent.status("VmRSS"));
            assert_shuts_down(agent);
        }
        assert!(
            resident[0] < resident[1] * 5 / 4,
            "{resident:?} KiB resident, locked and not"
        );
    }

    /// Wraps the command so that it runs as the user `nobody`. It keeps only the capabilities needed to ping and to
    /// read the test's files.
    fn as_nobody(site: &Loopback, limit: &str, command: &Command) -> Command {
        let state = site.path("agent");
        fs::create_dir_all(&state).unwrap();
        run(Command::new("chown").args(["-R", "nobody"]).arg(&state));
        run(Command::new("chmod").arg("a+rx").arg(site.folder.path()));
        let mut inside = Command::new("prlimit");
        inside
            .args([
                limit,
                "setpriv",
                "--reuid=nobody",
                "--regid=nogroup",
                "--clear-groups",
            ])
            .args([
                "--inh-caps=+net_raw,+dac_read_search",
                "--ambient-caps=+net_raw,+dac_read_search",
            ])
            .arg(command.get_program())
            .args(command.get_args());
        inside
    }

    #[test]
    fn agent_runs_without_permission_to_lock_memory() {
        let site = Loopback::new();
        let _collector = site.collector();
        let mut command = as_nobody(&site, "--memlock=8388608", &agent(&site));
        let agent = Process::start(&mut command, &site.path("err"));
        site.wait_for_agent(0);
        assert_eq!(agent.status("VmLck"), 0);
        agent.wait_for_log("memory is not locked");
        assert_shuts_down(agent);
    }

    /// Other processes of the same user cannot inspect a non-dumpable process. The test detects this state by checking
    /// that root owns the process's `/proc` files. It also looks for a core dump in the working directory.
    #[test]
    fn core_dumps_and_process_inspection_are_disabled_by_default() {
        let pattern = fs::read_to_string("/proc/sys/kernel/core_pattern").unwrap();
        let leaves_a_file = !pattern.starts_with(['|', '/']);
        for is_allowed in [false, true] {
            let site = Loopback::new();
            let _collector = site.collector();
            let here = site.path("here");
            fs::create_dir(&here).unwrap();
            run(Command::new("chmod").arg("a+rwx").arg(&here));
            let mut command = as_nobody(&site, "--core=unlimited", &agent(&site));
            command
                .current_dir(&here)
                .env("OS_DEFAULT__CORE_DUMPS", is_allowed.to_string());
            let mut agent = Process::start(&mut command, &site.path("err"));
            // The agent must work although it cannot read its own `/proc` files.
            site.wait_for_agent(0);
            let owner = fs::metadata(format!("/proc/{}/environ", agent.pid())).unwrap();
            assert_eq!(owner.st_uid() == 0, !is_allowed, "{}", owner.st_uid());
            agent.signal(Signal::SIGABRT);
            agent.wait();
            let left = fs::read_dir(&here).unwrap().count();
            assert_eq!(left > 0, is_allowed && leaves_a_file, "{left} files");
        }
    }

    /// Shutdown must not wait for a stalled reader of the status table.
    #[test]
    fn blocked_stdout_does_not_delay_standalone_shutdown() {
        let site = Loopback::new();
        let _ = site.agent_config();
        let config = site.path("both.conf");
        let text = format!(
            "[DEFAULT]\nhost = {HOST}\nstate_path = {}\npipeline_cfg_file = {}\n[publisher]\ntelemetry_secret = {SECRET}\nallow_weak_secret = true\n[compute]\nstorage_server_address = 127.0.0.1\n",
            site.path("both").display(),
            site.path("pipeline_ha.yaml").display(),
        );
        fs::write(&config, text).unwrap();
        let (_reader, writer) = std::io::pipe().unwrap();
        fcntl(writer.as_fd(), FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).unwrap();
        let mut full = &writer;
        while std::io::Write::write(&mut full, &[b'\n'; 4096]).is_ok() {}
        fcntl(writer.as_fd(), FcntlArg::F_SETFL(OFlag::empty())).unwrap();
        let mut command = Command::new(program("ceilometer-ha-standalone"));
        command
            .arg("--config-file")
            .arg(&config)
            .envs(site.environment());
        let both = Process::start_with_stdout(&mut command, Stdio::from(writer), &site.path("err"));
        site.wait_for_health(Daemon::Agent);
        // The first table is written after ten seconds.
        wait_for("a write to block on stdout", || {
            let threads = format!("/proc/{}/task", both.pid());
            let waiting = fs::read_dir(threads)
                .ok()?
                .filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("wchan")).ok());
            waiting
                .into_iter()
                .any(|at| at.contains("pipe_write"))
                .then_some(())
        });
        assert_shuts_down(both);
    }

    mod quick {
        use super::*;

        #[test]
        fn second_daemon_is_rejected_until_the_first_has_died() {
            let site = Loopback::new();
            for (daemon, make) in [
                (Daemon::Collector, collector as fn(&Loopback) -> Command),
                (Daemon::Agent, agent),
            ] {
                let first = Process::start(&mut make(&site), &site.path("first"));
                site.wait_for_health(daemon);
                let mut second = Process::start(&mut make(&site), &site.path("second"));
                assert_eq!(second.wait().code(), Some(1));
                let message = format!("already running as process {}", first.pid());
                second.wait_for_log(&message);
                first.kill();
                let third = Process::start(&mut make(&site), &site.path("third"));
                site.wait_for_health(daemon);
                assert_shuts_down(third);
            }
        }

        /// Returns the name and mode of each entry in a directory.
        fn modes(directory: &Path) -> Vec<(String, u32)> {
            let mut found = Vec::new();
            for entry in fs::read_dir(directory).unwrap() {
                let entry = entry.unwrap();
                let mode = entry.metadata().unwrap().permissions().mode() & 0o7777;
                found.push((entry.file_name().into_string().unwrap(), mode));
            }
            found.sort();
            found
        }

        #[test]
        fn created_files_are_inaccessible_to_other_users_regardless_of_umask() {
            let site = Loopback::new();
            let _ = (site.agent_config(), site.collector_config(""));
            let state = site.path("state/both");
            let config = site.path("both.conf");
            let pipeline = site.path("pipeline_ha.yaml");
            let text = format!(
                "[DEFAULT]\nhost = {HOST}\nstate_path = {}\nlog_file = {}\npipeline_cfg_file = {}\n[compute]\nstorage_server_address = 127.0.0.1\n",
                state.display(),
                site.path("logs/log").display(),
                pipeline.display()
            );
            fs::write(&config, text).unwrap();
            let mut command = Command::new("sh");
            command
                .args(["-c", "umask 0; exec \"$0\" --config-file \"$1\""])
                .arg(program("ceilometer-ha-standalone"))
                .arg(&config)
                .envs(site.environment());
            let both = Process::start(&mut command, &site.path("out"));
            site.wait_for_health(Daemon::Agent);
            wait_for("every file", || {
                let names = modes(&state).into_iter().map(|(name, _)| name);
                let names: Vec<String> = names.collect();
                (names
                    == [
                        "agent.json",
                        "agent.lock",
                        "ceilometer_ha.sqlite",
                        "ceilometer_ha.sqlite-shm",
                        "ceilometer_ha.sqlite-wal",
                        "collector.lock",
                        "probe_targets.json",
                        "telemetry_secret",
                    ])
                .then_some(())
            });
            for (name, mode) in modes(&state) {
                let wanted = if name == "telemetry_secret" {
                    0o600
                } else {
                    0o640
                };
                assert_eq!(mode, wanted, "{name} has {mode:o}");
            }
            assert_eq!(modes(&site.path("logs")), [("log".to_owned(), 0o640)]);
            assert_eq!(modes(&site.path("state")), [("both".to_owned(), 0o750)]);
            assert_shuts_down(both);
        }

        /// A plug-in's environment must contain no secret, systemd variable or `OS_*` override.
        #[test]
        fn plugin_inherits_no_secrets_or_systemd_variables() {
            let site = Loopback::new();
            let _collector = site.collector();
            let mut command = agent(&site);
            let seen = site.path("seen");
            let plugin = site.path("plugin");
            fs::write(
                &plugin,
                "#!/bin/sh\nenv >\"$1\"; tr '\\0' ' ' </proc/$PPID/cmdline >>\"$1\"; echo OK\n",
            )
            .unwrap();
            run(Command::new("chmod")
                .arg("a+rx")
                .arg(&plugin)
                .arg(site.folder.path()));
            run(Command::new("install")
                .args(["-m", "666", "/dev/null"])
                .arg(&seen));
            let pipeline = fs::read_to_string(site.path("pipeline_ha.yaml")).unwrap();
            fs::write(
                site.path("pipeline_ha.yaml"),
                pipeline.replace("compute.heartbeat]", "compute.heartbeat, seen]"),
            )
            .unwrap();
            command
                .env("NOTIFY_SOCKET", site.path("notify"))
                .env("WATCHDOG_USEC", "60000000")
                .env("OS_PUBLISHER__TELEMETRY_SECRET", SECRET)
                .env(
                    "OS_PLUGINS__POLLSTER",
                    format!("seen nagios {} {}", plugin.display(), seen.display()),
                );
            let agent = Process::start(&mut command, &site.path("err"));
            let text = wait_for("the plug-in to have run", || {
                let text = fs::read_to_string(&seen).unwrap();
                text.contains("PATH=").then_some(text)
            });
            for forbidden in [SECRET, "NOTIFY_SOCKET", "WATCHDOG_USEC", "OS_"] {
                assert!(!text.contains(forbidden), "{text}");
            }
            assert_shuts_down(agent);
        }
    }
}

mod quick {
    use super::*;

    /// A node boots with its clock a day ahead, and the clock is corrected shortly afterwards.
    #[test]
    fn agent_starts_a_new_epoch_when_its_clock_is_corrected() {
        let site = Loopback::new();
        let _collector = site.collector();
        let offset = site.path("offset");
        fs::write(&offset, "+86400\n").unwrap();
        let mut command = agent(&site);
        let _agent = Process::start(with_clock(&mut command, &offset), &site.path("err"));
        wait_for("its epoch to be rejected", || {
            (site.messages("epoch_ahead") > 0).then_some(())
        });
        assert_eq!(site.number("SELECT count(*) FROM ha_state"), 0);
        fs::write(&offset, "+0\n").unwrap();
        site.wait_for_agent(0);
    }

    /// A running node whose NTP has failed must not look like a dead node.
    #[test]
    fn host_with_a_skewed_clock_is_not_reported_as_silent() {
        let site = Loopback::new();
        let _collector = site.collector();
        let offset = site.path("offset");
        fs::write(&offset, "+0\n").unwrap();
        let mut command = agent(&site);
        let agent = Process::start(with_clock(&mut command, &offset), &site.path("err"));
        site.wait_for_agent(0);
        // Add two hosts with correct clocks. If most hosts are skewed, the collector's own clock is considered wrong.
        let others = ["node-2", "node-3"];
        let mut seq = 0;
        let mut wait_for_storage = |key: &str, expected: &str| {
            wait_until(expected, || {
                seq += 1;
                for other in others {
                    site.send(&signed(&reading(other, seq)));
                }
                match site.host(HOST).unwrap()["storage"].take() {
                    storage if storage[key] == expected => Ok(()),
                    storage if storage["reason"] == "silent" => panic!("{storage}"),
                    storage => Err(storage.to_string()),
                }
            });
        };
        for off in ["-86400\n", "+86400\n"] {
            fs::write(&offset, off).unwrap();
            wait_for_storage("reason", "clock_off");
            fs::write(&offset, "+0\n").unwrap();
            wait_for_storage("verdict", "reachable");
        }
        fs::write(&offset, "-86400\n").unwrap();
        wait_for_storage("reason", "clock_off");
        drop(agent);
        wait_for_storage("reason", "silent");
    }
}
