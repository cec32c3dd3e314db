//! Tests that neither large instances nor a slow Nova keep a host's instances from being read.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value as Json, json};

use super::faults::{cloud, server, status};
use crate::decider::openstack::client;
use crate::support::LIMIT;
use crate::support::openstack::{Request, Response};

fn id(number: usize) -> String {
    format!("00000000-0000-4000-8000-{number:012}")
}

fn instance(number: usize, metadata: &Json) -> Json {
    json!({"id": id(number), "name": "web", "OS-EXT-SRV-ATTR:host": "a", "OS-EXT-STS:vm_state": "active", "metadata": metadata})
}

/// The request's parameters. None of them needs decoding.
fn parameters(request: &Request) -> BTreeMap<&str, &str> {
    let target = request.head.split(' ').nth(1).unwrap();
    target
        .split(['?', '&'])
        .filter_map(|pair| pair.split_once('='))
        .collect()
}

/// Answers as a Nova whose host has `count` instances.
fn list(request: &Request, count: usize, metadata: &Json) -> Response {
    if !request.head.contains("/servers/detail") {
        return Response::json(200, "", &json!({"migrations": []}));
    }
    let parameters = parameters(request);
    let first = parameters
        .get("marker")
        .map_or(0, |marker| marker[24..].parse::<usize>().unwrap() + 1);
    let end = count.min(first + parameters["limit"].parse::<usize>().unwrap());
    let mut page =
        json!({"servers": Vec::from_iter((first..end).map(|number| instance(number, metadata)))});
    if end < count {
        page["servers_links"] =
            json!([{"rel": "next", "href": format!("http://nova/?marker={}", id(end - 1))}]);
    }
    Response::json(200, "", &page)
}

#[tokio::test]
async fn a_page_of_the_largest_instances_shrinks_to_fit() {
    // Nova allows 128 keys and values of 255 characters. Each of these takes six bytes in JSON.
    let text = "\u{1}".repeat(252);
    let metadata =
        Json::from_iter((0..128).map(|number| (format!("{text}{number}"), text.clone())));
    let server = server(None, 59, move |request| list(request, 50, &metadata));
    let inventory = client(&cloud(&server), LIMIT)
        .inventory("a", &[], &[])
        .await;
    assert_eq!(inventory.unwrap().servers.len(), 50);
}

#[tokio::test]
async fn a_page_that_a_proxy_gives_up_on_shrinks_and_progress_is_kept() {
    let server = server(None, 59, |request| {
        let is_large = request.head.contains("/servers/")
            && parameters(request)["limit"].parse::<usize>().unwrap() > 15;
        if is_large {
            status(504)
        } else {
            list(request, 50, &json!({}))
        }
    });
    let inventory = client(&cloud(&server), LIMIT)
        .inventory("a", &[], &[])
        .await;
    assert_eq!(inventory.unwrap().servers.len(), 50);
    let requests = server.requests("/servers/detail");
    let from_the_start = requests
        .iter()
        .filter(|request| !request.head.contains("marker="));
    assert_eq!(from_the_start.count(), 2);
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the stand-in has to be slow")]
async fn the_timeout_applies_to_each_request_of_a_survey() {
    let moved = Vec::from_iter((0..120).map(id));
    let server = server(None, 59, |request| {
        let Some((_, number)) = request.head.split_once("/servers/00000000-0000-4000-8000-") else {
            return list(request, 0, &json!({}));
        };
        std::thread::sleep(Duration::from_millis(200));
        Response::json(
            200,
            "",
            &json!({"server": instance(number[..12].parse().unwrap(), &json!({}))}),
        )
    });
    let inventory = client(&cloud(&server), Duration::from_secs(3))
        .inventory("a", &moved, &[])
        .await;
    assert_eq!(inventory.unwrap().servers.len(), moved.len());
}
