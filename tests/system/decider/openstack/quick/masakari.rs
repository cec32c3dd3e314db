//! Tests for how long Masakari's answer about its segments counts.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use ha_decider::nova::Nova;
use ha_decider_core::MasakariClaim;
use serde_json::json;

use super::faults::{cloud, status};
use crate::decider::openstack::client;
use crate::support::openstack::{HttpServer, Request, Response};
use crate::support::wait_until;

/// Stands for a status if Masakari does not answer in time.
const HANGS: u16 = 0;

/// Answers as a cloud whose host `a` is in an enabled segment, and whose host `b` is in a disabled one.
fn respond(request: &Request, masakari_status: u16) -> Response {
    let target = request.head.split(' ').nth(1).unwrap();
    let item = |name, enabled| json!({"id": 1, "uuid": name, "name": name, "enabled": enabled});
    let service = |host| json!({"id": host, "host": host, "binary": "nova-compute", "status": "enabled", "state": "up", "forced_down": false});
    let body = if target.ends_with("/auth/tokens") {
        let host = request
            .head
            .lines()
            .find_map(|line| line.strip_prefix("host: "));
        let url = format!("http://{}/masakari/v1", host.unwrap());
        let endpoints =
            ["public", "internal"].map(|interface| json!({"interface": interface, "url": url}));
        let token = json!({"issued_at": "2001-01-01T00:00:00Z", "expires_at": "2001-01-02T00:00:00Z",
            "catalog": [{"type": "instance-ha", "endpoints": endpoints}]});
        return Response::json(201, "x-subject-token: t\r\n", &json!({"token": token}));
    } else if !target.starts_with("/masakari") {
        json!({"services": [service("a"), service("b")]})
    } else if masakari_status == HANGS {
        return Response::Hang;
    } else if masakari_status != 200 {
        return status(masakari_status);
    } else if target.contains("marker=") {
        json!({"segments": [], "hosts": []})
    } else {
        json!({"segments": [item("east", true), item("west", false)], "hosts": [item("a", true)]})
    };
    Response::json(200, "", &body)
}

/// Lists the services until Masakari has been asked again, and returns the claims on `a` and `b`.
fn next_claims(nova: &Nova, server: &HttpServer) -> Vec<Option<MasakariClaim>> {
    let asked = server.requests("/masakari").len();
    tokio::task::block_in_place(|| {
        wait_until("a request to Masakari", || {
            let services = tokio::runtime::Handle::current()
                .block_on(nova.services())
                .unwrap();
            let claims = services
                .into_iter()
                .map(|service| service.masakari)
                .collect();
            (server.requests("/masakari").len() > asked)
                .then_some(claims)
                .ok_or(String::new())
        })
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn an_answer_outlasts_a_stopped_api_but_not_one_that_may_still_take_changes() {
    let masakari = Arc::new(AtomicU16::new(200));
    let status = Arc::clone(&masakari);
    let server = HttpServer::start(None, move |request| {
        respond(request, status.load(Ordering::Relaxed))
    });
    let nova = client(&cloud(&server), Duration::from_secs(2));

    for (status, is_known) in [
        (200, true),
        (503, true),
        (HANGS, false),
        (503, false),
        (200, true),
    ] {
        masakari.store(status, Ordering::Relaxed);
        let claims = next_claims(&nova, &server);
        assert_eq!(claims[0], Some(MasakariClaim::Segment("east".to_owned())));
        assert_eq!(claims[1].is_none(), is_known, "{status}: {claims:?}");
    }
}
