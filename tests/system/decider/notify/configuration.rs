//! Tests `--check-config` for the notification options, and tests TLS and SMTP logins through `test-notification`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use super::server::{HTTP_PORT, Server, make_certificates, make_self_signed};
use super::{SECRET, both_channels, close, compute_ha, configure, incidents, start, text};
use crate::support::loopback::Loopback;
use crate::support::store::Scratch;
use crate::support::{run_unchecked, write_private};

const LOGIN: &str = "smtp_user = ha\nsmtp_password_file = password\n";
const PASSWORD: &str = "correct hørse s3cret\r\n";

#[track_caller]
fn assert_output(command: &mut Command, code: i32, expected: &str) {
    let output = run_unchecked(command);
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{text}");
    assert!(text.contains(expected), "no {expected:?} in {text}");
    assert!(!text.contains(SECRET), "{text}");
}

/// Runs a command with these options, and without a database.
#[track_caller]
fn assert_run(site: &Loopback, arguments: &str, lines: &str, code: i32, expected: &str) {
    configure(site, "sqlite:///absent.sqlite", lines);
    assert_output(&mut compute_ha(site, arguments), code, expected);
}

/// Returns the options that configure mail and the webhook with TLS, and mail with a login.
fn encrypted_channels(site: &Loopback, security: &str) -> String {
    let plain = both_channels(site);
    let url = format!("https://{}:{HTTP_PORT}/{SECRET}", site.ip);
    write_private(&site.path("url"), &url);
    write_private(&site.path("password"), PASSWORD);
    format!(
        "{plain}{LOGIN}smtp_tls = {security}\nsmtp_ca_file = ca.pem\nwebhook_ca_file = ca.pem\n"
    )
}

#[test]
fn check_config_reports_invalid_options_without_secrets() {
    let site = Loopback::new();
    let (check, valid) = ("decide --check-config", both_channels(&site));
    assert_run(&site, check, &valid, 0, "notifications to webhook");
    let padded = format!("\nhttp://{}/{SECRET}\n  \n", site.ip);
    write_private(&site.path("padded"), padded);
    let padded = format!("{valid}webhook_url_file = padded");
    assert_run(&site, check, &padded, 0, "notifications to webhook");
    write_private(&site.path("password"), PASSWORD);
    write_private(&site.path("ftp"), format!("ftp://{}/{SECRET}", site.ip));
    write_private(&site.path("lines"), "s3cret\ns3cret");
    fs::copy(site.path("url"), site.path("public")).unwrap();
    fs::set_permissions(site.path("public"), Permissions::from_mode(0o644)).unwrap();
    let many = Vec::from_iter((0..21).map(|n| format!("a{n}@example.org"))).join(",");
    for (lines, expected) in [
        ("mail_to = ops", "mail_to: \"ops\" is not"),
        ("mail_from = Ann <a@example.org>", "mail_from: \"Ann"),
        ("mail_to = jörg@example.org", "plain ASCII address"),
        (&format!("mail_to = {many}"), "more than 20 recipients"),
        ("mail_to =", "mail_to: required with smtp_host"),
        ("smtp_host =", "smtp_host: required with mail_to"),
        ("smtp_host = mail:25", "the port is smtp_port"),
        ("smtp_user = ha", "required with smtp_user"),
        ("smtp_password_file = password", "smtp_user: required"),
        (LOGIN, "a login requires starttls or implicit"),
        (
            "smtp_tls = implicit\nsmtp_ca_file = ftp",
            "no PEM certificate",
        ),
        ("smtp_password_file = public", "other users can read"),
        ("webhook_url_file = public", "other users can read"),
        ("webhook_url_file = absent", "No such file"),
        ("webhook_url_file = lines", "exactly one line"),
        ("webhook_url_file = ftp", "HTTP or HTTPS URL"),
    ] {
        assert_run(&site, check, &format!("{valid}{lines}"), 2, expected);
    }
    assert_run(&site, "test-notification", "", 2, "no notifications are");
}

#[test]
fn test_notification_uses_tls_and_login_and_reports_failures() {
    let site = Loopback::new();
    make_certificates(&site);
    let http = Server::http(&site, "implicit");
    let test = |lines: &str, code, expected| {
        assert_run(&site, "test-notification", lines, code, expected);
    };
    for security in ["starttls", "implicit"] {
        let smtp = Server::smtp(&site, security);
        let lines = encrypted_channels(&site, security);
        test(&lines, 0, "mail:ops@example.org: delivered");
        let mail = &smtp.accepted(1)[0];
        assert!(mail["is_encrypted"] == true && mail["is_authenticated"] == true);
        assert_eq!(mail["headers"]["Subject"], "[compute-ha] Test notification");

        let other = format!("{lines}smtp_ca_file = other.pem\nwebhook_ca_file = other.pem");
        test(&other, 1, "webhook: invalid peer certificate");
        test(&other, 1, "UnknownIssuer; check smtp_host and smtp_ca_file");
        write_private(&site.path("password"), "wrong s3cret");
        test(&lines, 1, "SMTP login failed: the server answered 535");
        assert_eq!(smtp.received().len(), 1);
    }
    let posts = http.received();
    assert_eq!(posts.len(), 4);
    assert!(text(&posts[0]).contains("This is a test"));

    let smtp = Server::smtp(&site, "none");
    let lines = encrypted_channels(&site, "starttls");
    test(&lines, 1, "STARTTLS is not supported");
    assert_eq!(smtp.received().len(), 0);
}

#[test]
fn webhook_request_times_out_and_honours_proxy_environment_variables() {
    let site = Loopback::new();
    let http = Server::http(&site, "none");
    let lines = both_channels(&site) + "mail_to =\nsmtp_host =\nnotification_timeout = 2";
    http.reply("hang");
    assert_run(&site, "test-notification", &lines, 1, "webhook: timed out");

    http.reply("200");
    let url = format!("http://{}:1/{SECRET}", site.ip);
    write_private(&site.path("url"), &url);
    assert_run(&site, "test-notification", &lines, 1, "Connection refused");
    let mut command = compute_ha(&site, "test-notification");
    command.env("http_proxy", format!("http://{}:{HTTP_PORT}", site.ip));
    assert_output(&mut command, 0, "webhook: delivered");
    assert_eq!(http.accepted(1)[0]["path"], url);
}

#[tokio::test(flavor = "multi_thread")]
async fn mail_is_retried_after_a_corrected_password_is_reloaded() {
    let (site, scratch) = (Loopback::new(), Scratch::sqlite());
    make_certificates(&site);
    let smtp = Server::smtp(&site, "starttls");
    let lines = encrypted_channels(&site, "starttls");
    write_private(&site.path("password"), "expired s3cret");
    let decider = start(&site, &scratch, &lines).await;
    close(&scratch, 1).await;
    decider.wait_for_log("SMTP login failed");
    decider.wait_for_log("no response from the webhook");

    write_private(&site.path("password"), PASSWORD);
    decider.signal(nix::sys::signal::Signal::SIGHUP);
    let mail = &smtp.accepted(1)[0];
    assert_eq!(incidents(mail), [1]);
    assert!(mail["is_encrypted"] == true && mail["is_authenticated"] == true);
    decider.wait_for_log("SMTP password");
    assert!(!decider.log().contains(SECRET));
}

#[test]
fn self_signed_certificate_is_trusted_only_if_its_name_and_dates_are_valid() {
    let site = Loopback::new();
    make_certificates(&site);
    let lines = encrypted_channels(&site, "starttls");
    let alternative = format!("-subj /CN=x -addext subjectAltName=IP:{}", site.ip);
    let common = format!("-subj /O=ops/CN={}", site.ip);
    let overridden = format!("{common} -addext subjectAltName=DNS:other.example.org");
    let others = "smtp_ca_file = other.pem\nwebhook_ca_file = other.pem";
    for (launcher, names, options, is_trusted) in [
        ("", &*alternative, "", true),
        ("", &common, "", true),
        ("", "-subj /CN=other.example.org", "", false),
        ("", &overridden, "", false),
        ("faketime '3 days ago'", &alternative, "", false),
        ("", &alternative, others, false),
    ] {
        make_self_signed(&site, launcher, names);
        let (smtp, http) = (
            Server::smtp(&site, "starttls"),
            Server::http(&site, "implicit"),
        );
        let expected = if is_trusted {
            "delivered"
        } else {
            "invalid peer certificate"
        };
        assert_run(
            &site,
            "test-notification",
            &format!("{lines}{options}"),
            i32::from(!is_trusted),
            expected,
        );
        let received = [&smtp, &http].map(|it| it.received().len());
        assert_eq!(received, [usize::from(is_trusted); 2], "{launcher} {names}");
    }
}

#[test]
fn smtp_tls_mode_mismatch_is_reported_with_the_fix() {
    let site = Loopback::new();
    make_certificates(&site);
    for (offered, configured, expected) in [
        ("implicit", "starttls", "set smtp_tls = implicit"),
        ("starttls", "implicit", "set smtp_tls = starttls"),
    ] {
        let _smtp = Server::smtp(&site, offered);
        let lines = encrypted_channels(&site, configured) + "notification_timeout = 5";
        assert_run(&site, "test-notification", &lines, 1, expected);
    }
}

#[test]
fn webhook_format_matches_the_chat_service_and_server_errors_are_reported() {
    let site = Loopback::new();
    let http = Server::http(&site, "none");
    let lines = both_channels(&site) + "mail_to =\nsmtp_host =";
    let post = |path: &str, code, expected| {
        write_private(
            &site.path("url"),
            format!("http://{}:{HTTP_PORT}{path}", site.ip),
        );
        assert_run(&site, "test-notification", &lines, code, expected);
        http.received().pop().unwrap()
    };
    let teams = post(
        "/workflows/1/triggers/manual/paths/invoke?sig=s3cret",
        0,
        "delivered",
    );
    let card = &teams["attachments"][0]["content"];
    assert_eq!(card["type"], "AdaptiveCard");
    assert_eq!(
        card["body"][0]["inlines"][0]["text"],
        "[compute-ha] Test notification"
    );
    let google = post("/v1/spaces/A/messages?key=s3cret", 0, "delivered");
    assert!(
        text(&google).contains("This is a test")
            && google["events"].is_null()
            && google["id"].is_null()
    );
    // The server's error response contains the request's path.
    http.reply("404");
    post("/gone/s3cret", 1, "404 Not Found: /gone/***");
}

#[test]
fn refusal_inside_a_successful_response_is_a_failure() {
    let site = Loopback::new();
    let http = Server::http(&site, "none");
    let lines = both_channels(&site) + "mail_to =\nsmtp_host =";
    for (body, reason) in [
        (
            r#"{"errcode":300001,"errmsg":"msgtype is null"}"#,
            "msgtype is null",
        ),
        (r#"{"code":19002,"msg":"params error"}"#, "params error"),
        (r#"{"ok":false,"error":"invalid_auth"}"#, "invalid_auth"),
        (
            r#"{"success":false,"error":"no room s3cret"}"#,
            "no room ***",
        ),
        (r#"{"status":"error","message":"no route"}"#, "no route"),
        (
            "Webhook message delivery failed with error",
            "Webhook message",
        ),
    ] {
        http.reply(&format!("200 {body}"));
        let expected = format!("200 OK, but refused the notification: {reason}");
        assert_run(&site, "test-notification", &lines, 1, &expected);
    }
    for body in [
        "ok",
        "1",
        r#"{"errcode":0,"errmsg":"ok"}"#,
        r#"{"code":0,"msg":"success"}"#,
        r#"{"code":1,"msg":"Success"}"#,
        r#"{"code":200,"msg":"queued"}"#,
        r#"{"success":true,"error":null}"#,
    ] {
        http.reply(&format!("200 {body}"));
        assert_run(&site, "test-notification", &lines, 0, "webhook: delivered");
    }
}

#[test]
fn host_without_a_domain_greets_the_mail_server_with_its_address() {
    let site = Loopback::new();
    let smtp = Server::smtp(&site, "none");
    let lines = both_channels(&site) + "webhook_url_file =\n";
    assert_run(&site, "test-notification", &lines, 0, "delivered");
    let mail = smtp.received().pop().unwrap();
    let client = mail["client"].as_str().unwrap();
    assert_eq!(mail["greeting"], format!("[{client}]"));

    let mut command = compute_ha(&site, "test-notification");
    command.env("OS_DEFAULT__HOST", "ctl-1.example.org");
    assert_output(&mut command, 0, "delivered");
    let mail = smtp.received().pop().unwrap();
    assert_eq!(mail["greeting"], "ctl-1.example.org");
}
