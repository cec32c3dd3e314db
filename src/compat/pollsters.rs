//! The released paths of `ha_agent::pollsters`.
//!
//! This file only re-exports items under the paths that releases have published, so that code written against them
//! still compiles. An item that was renamed or moved keeps its old path too: `New as Old` is such an old name.

pub use ha_agent::pollsters::{
    Bell, BuiltInPollster, Context, Pollster, PollsterEntry as Listed, PollsterEntry, TABLE,
    failed, known_meters, listed, pollsters_of,
};

pub mod exec {
    pub use ha_agent::pollsters::exec::{
        CommandEnd, CommandLimits, CommandOrder, CommandReport, run,
    };
}

pub mod heartbeat {
    pub use ha_agent::pollsters::heartbeat::Heartbeat;
}

pub mod hosts {
    pub use ha_agent::pollsters::hosts::{HostsPollster, NAME};

    pub mod judge {
        pub use ha_agent::pollsters::hosts::judge::{address, host, missing, network};
    }

    pub mod list {
        pub use ha_agent::pollsters::hosts::list::{ADDRESSES_MAX, HostAddress, List};
    }

    pub mod sight {
        pub use ha_agent::pollsters::hosts::settle::{SETTLE, SettleTimer as Sight};
    }
}

pub mod ipmi {
    pub use ha_agent::pollsters::ipmi::{Ipmi, NAME};
}

pub mod libvirt {
    pub use ha_agent::pollsters::libvirt::POLLSTERS;

    pub mod conversion {
        pub use ha_agent::pollsters::libvirt::conversion::{METERS, samples};
    }

    pub mod domain {
        pub use ha_agent::pollsters::libvirt::domain::{
            Domain, DomainError, Interface, Nova, parse,
        };
    }

    pub mod figures {
        pub use ha_agent::pollsters::libvirt::conversion::{METERS, samples};
    }

    pub mod hypervisor {
        pub use ha_agent::pollsters::libvirt::hypervisor::{Hypervisor, NAME};
    }

    pub mod instances {
        pub use ha_agent::pollsters::libvirt::instances::{EVENTS_MAX, Instances, NAME};
    }

    pub mod inventory {
        pub use ha_agent::pollsters::libvirt::inventory::Inventory;
    }

    pub mod link {
        pub use ha_agent::pollsters::libvirt::link::{LibvirtLink, Pending, THREADS_MAX};
    }

    pub mod report {
        pub use ha_agent::pollsters::libvirt::report::{Counters, DomainEvent, DomainState, Event};
    }

    pub mod state {
        pub use ha_agent::pollsters::libvirt::state::{
            Lifecycle, io_error_reason, lifecycle, reason_name, watchdog_action,
        };
    }

    pub mod statistics {
        pub use ha_agent::pollsters::libvirt::statistics::{NAME, Statistics};
    }

    pub mod sys {
        pub use ha_agent::pollsters::libvirt::sys::{
            DOMAINS_MAX, EventListener, LibvirtConnection, LibvirtFailure,
        };
    }
}

pub mod ping {
    pub use ha_agent::pollsters::ping::reason_of;

    pub mod attempt {
        pub use ha_agent::pollsters::ping::attempt::{
            Attempt, Probes, count_probes, look_again, probe, record,
        };
    }

    pub mod icmp {
        pub use ha_agent::pollsters::ping::icmp::{
            COOKIE_LEN, Family, HEADER_LEN, PROBE_LEN, ProbeReply, SocketKind, echo_request,
            error_of, read, sequence_of_request,
        };
    }

    pub mod netlink {
        pub use ha_agent::pollsters::ping::netlink::{
            ANSWER_MAX, Hop, KernelLink, KernelRoute, RouteLookup, ask_link, ask_neighbour,
            ask_route, is_silent, read_link, read_route,
        };
    }

    pub mod path {
        pub use ha_agent::pollsters::ping::path::{
            Directness, LocalPath, PathState, Route, SourceNetwork as Subnet,
        };
    }

    pub mod prober {
        pub use ha_agent::pollsters::ping::prober::{
            ProbeResults as Findings, ProbeResults, probe, probe_with_packets_of,
        };
    }

    pub mod remote_clock {
        pub use ha_agent::pollsters::ping::remote_clock::behind_ms;
    }

    pub mod round {
        pub use ha_agent::pollsters::ping::round::{
            BURST, LATENESS_MAX, PROBES_MAX, Plan, ProbeRound, ProbeTally, ProbeTarget as Aim,
            ProbeTarget, SendFault,
        };
    }

    pub mod routes {
        pub use ha_agent::pollsters::ping::routes::{LOOPBACK, Routes, interface_name, subnet_of};
    }

    pub mod socket {
        pub use ha_agent::pollsters::ping::socket::{
            IcmpSocket, RECEIVE_BUFFER, needs_no_privilege, reason_of,
        };
    }

    pub mod stamp {
        pub use ha_agent::pollsters::ping::stamp::{behind_ms, read, request};
    }

    pub mod verdict {
        pub use ha_agent::pollsters::ping::verdict::{PingResult, PingVerdict, enough, weigh};
    }

    pub mod weigh {
        pub use ha_agent::pollsters::ping::verdict::{PingResult, PingVerdict, enough, weigh};
    }
}

pub mod plugins {
    pub use ha_agent::pollsters::plugins::Plugin;
}

pub mod schedule {
    pub use ha_agent::pollsters::schedule::Schedule;
}

pub mod storage {
    pub use ha_agent::pollsters::storage::{StoragePollster, VERDICT, check_route};
    pub use ha_agent::pollsters::storage_memory::{AgentMemory, SharedMemory};

    pub mod judge {
        pub use ha_agent::pollsters::storage::judge::{
            GatewayVerdict, GatewayVerdict as Judged, route, speaker, storage, why_no_verdict,
            without_interface,
        };
    }

    pub mod memory {
        pub use ha_agent::pollsters::storage_memory::{
            ADDRESSES_MAX, AgentMemory, BestRoute, Compared, SharedMemory, gateway_key,
        };
    }

    pub mod names {
        pub use ha_agent::pollsters::storage::names::{REFRESH, RETRY, names_in, refresh};
    }

    pub mod protocol {
        pub use ha_agent::pollsters::storage::protocol::{Protocol, REPLY_BYTES_MAX, Reply};
    }

    pub mod round {
        pub use ha_agent::pollsters::storage::round::{Network, Rounds};
    }
}
