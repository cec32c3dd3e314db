//! Tests `observe` mode without OpenStack credentials, using real agents and collectors.

use std::process::Command;

use ha_db::Database;
use ha_decider_core::{Basis, Heartbeat, ProbeResult, Verdict};

use crate::support::namespace_fleet::NamespaceFleet;
use crate::support::process::Process;
use crate::support::program;
use crate::support::store::Scratch;

async fn observe_a_dead_host(scratch: Scratch) {
    Database::dbsync(&scratch.url).await.unwrap();
    let mut cloud = NamespaceFleet::new(3, 2);
    cloud.options = format!(
        "[database]\nconnection = {}\n[compute]\ncluster = east\nhost_tags = rack:r1, storage:true\n\
         [decider]\nhttp_listen =\ngrace_period = 1\nstartup_period = 1\nrole_tags = storage",
        scratch.url.expose()
    );
    let mut cloud = cloud.start();
    let mut command = Command::new(program("compute-ha"));
    command
        .arg("decide")
        .arg("--config-file")
        .arg(cloud.config("gw"));
    let decider = Process::start(&mut command, &cloud.path("decider.log"));
    decider.wait_for_log("now the leader");

    cloud.power_off("node-2");
    decider.wait_for_log("would_fence");
    let text = "SELECT message, basis FROM ha_journal JOIN ha_assessment ON ha_assessment.id = assessment \
         WHERE kind = 'would_fence'";
    let rows = scratch.cells(text).await;
    let [Some(message), Some(basis)] = &rows[0][..] else {
        panic!("{rows:?}")
    };
    assert!(
        message.contains("Nova") && message.contains("fence device"),
        "{message}"
    );
    let Basis { case, assessment } = serde_json::from_str(basis).unwrap();
    assert_eq!(
        (rows.len(), &*case.name, assessment.verdict),
        (1, "node-2", Verdict::FailedDead)
    );
    let host = case.host;
    assert!(
        matches!(host.heartbeat, Heartbeat::Silent { .. }),
        "{host:?}"
    );
    assert_eq!(
        (&*host.cluster, host.domains, host.roles),
        ("east", vec!["rack=r1".into()], vec!["storage".into()])
    );
    let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    assert_eq!(host.boot_id.as_deref(), Some(boot_id.trim()));
    let on_storage = host.probes.iter().filter(|it| {
        matches!(
            it.result,
            ProbeResult::Down {
                on_storage: true,
                ..
            }
        )
    });
    assert_eq!(
        Vec::from_iter(on_storage.map(|it| &it.observer)),
        ["ctl-1", "ctl-2"]
    );
    assert_eq!(case.peers.cluster_size, 3);

    let (code, text) = cloud.compute_ha(&["explain", "node-2"]);
    assert!(code == Some(0) && text.contains("failed_dead"), "{text}");
    let actions = scratch
        .cells("SELECT message FROM ha_journal WHERE kind = 'action'")
        .await;
    assert_eq!(actions.len(), 0, "{actions:?}");
}

/// Not `on_each_engine!`, because the namespaces need root on SQLite too.
mod observe_mode_logs_would_fence_and_lists_missing_prerequisites {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn on_sqlite() {
        observe_a_dead_host(Scratch::sqlite()).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn on_mariadb() {
        observe_a_dead_host(Scratch::mariadb()).await;
    }
}
