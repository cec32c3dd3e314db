//! Tests the sources of option values: layered files, secret files and systemd credentials.

use std::path::{Path, PathBuf};

use ha_config::{
    ConfigText, Draft, Inputs, Loaded, Origin, Problems, SECRET_BYTES_MAX, Scope, SecretText, load,
};
use ha_model::Secret;

const FILE: &str = "/etc/ha/ha.conf";
const SECRET: &str = "hunter2hunter2hunter2";

fn secret_text(path: &str, text: &[u8]) -> SecretText {
    SecretText {
        path: PathBuf::from(path),
        found: Ok(text.to_vec()),
        is_public: false,
    }
}

/// Loads one configuration file together with credentials and environment variables. `secret` is used as the contents
/// of every secret file that the configuration names.
fn load_with(
    text: &str,
    credentials: &[SecretText],
    environment: &[(&str, &str)],
    secret: &SecretText,
) -> Result<Loaded, Problems> {
    let files = [ConfigText {
        path: PathBuf::from(FILE),
        text: text.to_owned(),
    }];
    let environment: Vec<(String, String)> = environment
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect();
    let inputs = Inputs {
        files: &files,
        credentials,
        environment: &environment,
        strict: false,
    };
    let draft = Draft::read(Scope::Everything, &inputs);
    let secrets: Vec<SecretText> = draft
        .secret_files()
        .into_iter()
        .map(|path| SecretText {
            path,
            ..secret.clone()
        })
        .collect();
    draft.check("n", &secrets)
}

fn messages(result: &Result<Loaded, Problems>) -> Vec<String> {
    match result {
        Ok(loaded) => loaded.warnings.iter().map(ToString::to_string).collect(),
        Err(problems) => problems.iter().map(ToString::to_string).collect(),
    }
}

// ------------------------------------------------------------------ layering

#[test]
fn repeated_options_keep_their_order_and_origin_across_many_files() {
    let (mut files, mut expected) = (Vec::new(), Vec::new());
    for file in (0..12).rev() {
        let path = PathBuf::from(format!("/etc/ha:1/{file}.conf"));
        let mut text = "[plugins]\n".to_owned();
        for line in 2..14 {
            let value = format!("p{file}_{line} json /bin/true");
            text.push_str(&format!("pollster = {value}\n"));
            expected.push((value, Origin::File(path.clone(), line)));
        }
        files.push(ConfigText { path, text });
    }
    let values = |environment: &[(String, String)]| {
        // Load as a collector, because an agent would reject this many plug-ins.
        let loaded = load(Scope::Collector, &files, environment, "n", false).unwrap();
        Vec::from_iter(loaded.options.into_iter().map(|it| (it.shown, it.origin)))
    };
    assert_eq!(values(&[]), expected);
    let (name, value) = ("OS_PLUGINS__POLLSTER", "only json /bin/true");
    assert_eq!(
        values(&[(name.into(), value.into())]),
        [(value.to_owned(), Origin::Variable(name.into()))]
    );
}

#[test]
fn dots_and_subscripts_in_option_names_are_not_parsed_as_nested_keys() {
    let text = "[DEFAULT]\nhost = $cors.subdomain\n[cors]\nsubdomain = a\nsubdomain[3] = b\n\
                [cors.subdomain]\nallowed_origin = c\n";
    let loaded = load_with(text, &[], &[], &secret_text("", b"")).unwrap();
    assert_eq!(loaded.settings.host, "a");
}

// ------------------------------------------------------------------ secrets in files

#[test]
fn secret_file_is_trimmed_and_otherwise_read_literally() {
    for (text, expected) in [
        ("hunter2hunter2hunter2", "hunter2hunter2hunter2"),
        ("\n  hunter2hunter2hunter2 \r\n", "hunter2hunter2hunter2"),
        ("$host-$$-\\$-${no_option}#", "$host-$$-\\$-${no_option}#"),
        ("\"quotes are a part of it\"", "\"quotes are a part of it\""),
    ] {
        let loaded = load_with(
            "[publisher]\ntelemetry_secret_file = secret\n",
            &[],
            &[],
            &secret_text("", text.as_bytes()),
        )
        .unwrap();
        assert_eq!(
            loaded.settings.publisher.telemetry_secret,
            Some(Secret::new(expected)),
            "{text:?}"
        );
        assert_eq!(loaded.warnings, [], "{text:?}");
        let [file, secret] = &loaded.options[..] else {
            panic!("{:?}", loaded.options)
        };
        let (file, secret) = if file.spec.name == "telemetry_secret" {
            (secret, file)
        } else {
            (file, secret)
        };
        assert_eq!(file.origin, Origin::File(FILE.into(), 2));
        assert_eq!(file.shown, "/etc/ha/secret");
        assert_eq!(secret.origin, Origin::SecretFile("/etc/ha/secret".into()));
        assert_eq!(secret.shown, "set, not shown");
    }
}

#[test]
fn sqlite_path_in_a_secret_file_is_relative_to_that_file() {
    let loaded = load_with(
        "[database]\nconnection_file = /run/secrets/db\n",
        &[],
        &[],
        &secret_text("", b"sqlite:///x.sqlite\n"),
    )
    .unwrap();
    assert_eq!(
        loaded.settings.database.connection,
        Secret::new("sqlite:////run/secrets/x.sqlite")
    );
}

#[test]
fn secret_file_errors_are_reported_at_the_option_that_names_the_file() {
    let broken = |found| SecretText {
        path: PathBuf::new(),
        found,
        is_public: false,
    };
    for (found, expected) in [
        (
            Err("Permission denied (os error 13)".to_owned()),
            "failed to read /etc/ha/s: Permission denied (os error 13)",
        ),
        (Ok(b" \n".to_vec()), "/etc/ha/s is empty, expected a secret"),
        (
            Ok(vec![b'x'; SECRET_BYTES_MAX + 1]),
            "/etc/ha/s is larger than 65536 bytes, expected a single value",
        ),
        (Ok(vec![0xff]), "/etc/ha/s is not valid UTF-8"),
    ] {
        let result = load_with(
            "[publisher]\ntelemetry_secret_file = s\n",
            &[],
            &[],
            &broken(found),
        );
        let place = format!("{FILE}:2: [publisher] telemetry_secret_file: ");
        assert_eq!(messages(&result), [place + expected]);
        assert!(result.is_err());
    }
    let fits = load_with(
        "[publisher]\ntelemetry_secret_file = s\n",
        &[],
        &[],
        &broken(Ok(vec![b'x'; SECRET_BYTES_MAX])),
    );
    assert!(fits.is_ok());
    // An invalid value is reported against the secret file, and is never displayed.
    let result = load_with(
        "[database]\nconnection_file = s\n",
        &[],
        &[],
        &secret_text("", b"postgresql://u:hunter2@h/d"),
    );
    assert_eq!(
        messages(&result),
        [
            "/etc/ha/s: [database] connection: invalid value (26 characters, not shown), expected \
          sqlite:////path or mysql+pymysql://USER:PASSWORD@HOST/DATABASE: postgresql is not supported, \
          only mysql and sqlite"
        ]
    );
}

#[test]
fn secret_file_conflicts_with_a_value_from_any_source() {
    let file = "[publisher]\ntelemetry_secret_file = s\n";
    let secret = || secret_text("", SECRET.as_bytes());
    let credential = [secret_text(
        "/run/credentials/publisher.telemetry_secret",
        SECRET.as_bytes(),
    )];
    let variable = [("OS_PUBLISHER__TELEMETRY_SECRET", SECRET)];
    let both = format!("{file}telemetry_secret = {SECRET}\n");
    for (result, other) in [
        (load_with(&both, &[], &[], &secret()), "/etc/ha/ha.conf:3"),
        (
            load_with(file, &credential, &[], &secret()),
            "credential publisher.telemetry_secret",
        ),
        (
            load_with(file, &[], &variable, &secret()),
            "variable OS_PUBLISHER__TELEMETRY_SECRET",
        ),
    ] {
        assert!(result.is_err());
        assert_eq!(
            messages(&result),
            [format!(
                "{FILE}:2: [publisher] telemetry_secret_file: conflicts with [publisher] telemetry_secret \
                 at {other}; set only one of them"
            )]
        );
    }
    // An empty value counts as unset, so a later file can clear either option.
    for text in [
        "[publisher]\ntelemetry_secret_file = s\ntelemetry_secret =\n",
        "[publisher]\ntelemetry_secret_file =\ntelemetry_secret = hunter2hunter2hunter2\n",
    ] {
        let loaded = load_with(text, &[], &[], &secret()).unwrap();
        assert_eq!(
            loaded.settings.publisher.telemetry_secret,
            Some(Secret::new(SECRET))
        );
    }
}

/// Returns the simulated contents of a secret file.
fn text_in(path: &Path) -> &'static [u8] {
    match path.to_str() {
        Some("/etc/ha/t") => b"rabbit://u:hunter2@h/v",
        _ => b"sqlite:////x/hunter2hunter2",
    }
}

#[test]
fn programs_read_only_the_secret_files_they_use() {
    let files = [ConfigText {
        path: PathBuf::from(FILE),
        text: "[DEFAULT]\ntransport_url_file = t\n[publisher]\ntelemetry_secret_file = s\n\
               [database]\nconnection_file = d\n"
            .to_owned(),
    }];
    let inputs = Inputs {
        files: &files,
        credentials: &[],
        environment: &[],
        strict: false,
    };
    for (purpose, expected) in [
        (Scope::Agent, vec!["/etc/ha/t", "/etc/ha/s"]),
        (
            Scope::Collector,
            vec!["/etc/ha/t", "/etc/ha/d", "/etc/ha/s"],
        ),
        (Scope::Operator, vec!["/etc/ha/d"]),
        (Scope::Wire, vec!["/etc/ha/t", "/etc/ha/s"]),
        (
            Scope::Everything,
            vec!["/etc/ha/t", "/etc/ha/d", "/etc/ha/s"],
        ),
    ] {
        let draft = Draft::read(purpose, &inputs);
        let expected: Vec<PathBuf> = expected.into_iter().map(PathBuf::from).collect();
        assert_eq!(draft.secret_files(), expected, "{purpose:?}");
        let secrets: Vec<SecretText> = expected
            .iter()
            .map(|path| SecretText {
                path: path.clone(),
                ..secret_text("", text_in(path))
            })
            .collect();
        let loaded = draft.check("n", &secrets).unwrap();
        assert_eq!(loaded.warnings, [], "{purpose:?}");
    }
}

// ------------------------------------------------------------------ credentials

#[test]
fn credentials_override_files_and_variables_override_credentials() {
    let text = "[compute]\nping_count = 1\ncluster = file\nping_timeout = 1\n";
    let credentials = [
        secret_text("/run/credentials/compute.cluster", b"  $host \n"),
        secret_text("/run/credentials/compute.ping_count", b"2"),
        secret_text(
            "/run/credentials/DEFAULT.metering_secret",
            SECRET.as_bytes(),
        ),
    ];
    let variables = [("OS_COMPUTE__PING_COUNT", "3")];
    let loaded = load_with(text, &credentials, &variables, &secret_text("", b"")).unwrap();
    let compute = loaded.settings.compute;
    assert_eq!(compute.cluster.as_deref(), Some("$host"));
    assert_eq!(compute.ping_count, 3);
    assert_eq!(
        loaded.settings.publisher.telemetry_secret,
        Some(Secret::new(SECRET))
    );
    let origins: Vec<(&str, String)> = loaded
        .options
        .iter()
        .map(|option| (option.spec.name, option.origin.to_string()))
        .collect();
    assert_eq!(
        origins,
        [
            ("ping_count", "variable OS_COMPUTE__PING_COUNT".to_owned()),
            ("ping_timeout", format!("{FILE}:4")),
            ("cluster", "credential compute.cluster".to_owned()),
            (
                "telemetry_secret",
                "credential DEFAULT.metering_secret".to_owned()
            ),
        ]
    );
}

#[test]
fn credential_errors_name_the_credential() {
    let credentials = [
        secret_text("/c/publisher.telemetry_secrt", SECRET.as_bytes()),
        secret_text("/c/tls-key", &[0xff]),
        secret_text("/c/compute.ping_count", b"hunter"),
        secret_text("/c/compute.cluster", &[0xff]),
    ];
    let result = load_with("", &credentials, &[], &secret_text("", b""));
    assert_eq!(
        messages(&result),
        [
            "credential publisher.telemetry_secrt: unknown credential, expected the name \
             <group>.<option>; did you mean publisher.telemetry_secret",
            "credential tls-key: unknown credential, expected the name <group>.<option>",
            "[compute] cluster from credential compute.cluster: /c/compute.cluster is not valid \
             UTF-8",
            "[compute] ping_count from credential compute.ping_count: found \"hunter\", expected an \
             integer from 1 to 100",
        ]
    );
}

// ------------------------------------------------------------------ displayed values

#[test]
fn option_that_references_a_secret_is_redacted() {
    let loaded = load_with(
        "[DEFAULT]\nhost = x$publisher.telemetry_secret\n[compute]\ncluster = $DEFAULT.host\n\
         [publisher]\ntelemetry_secret = hunter2hunter2hunter2\n[ipmi]\ncommand = ipmitool -P hunter2\n\
         [plugins]\npollster = raid nagios /opt/check -p hunter2\n",
        &[],
        &[],
        &secret_text("", b""),
    )
    .unwrap();
    let shown: Vec<(&str, &str)> = loaded
        .options
        .iter()
        .map(|option| (option.spec.name, option.shown.as_str()))
        .collect();
    assert_eq!(
        shown,
        [
            ("host", "set, not shown"),
            ("cluster", "set, not shown"),
            ("pollster", "raid nagios /opt/check, 2 arguments not shown"),
            ("command", "ipmitool, 2 arguments not shown"),
            ("telemetry_secret", "set, not shown"),
        ]
    );
    assert!(!format!("{:?}", loaded.options).contains("hunter2"));
}

#[test]
fn options_set_to_their_default_are_flagged() {
    let loaded = load_with(
        "[DEFAULT]\nstate_path = /s\ndebug = no\npipeline_cfg_file = pipeline_ha.yaml\n\
         [compute]\nping_timeout = 0.50\nping_count = 5\ncluster = a\\tb\u{1b}[2J\n\
         [database]\nconnection = sqlite:////s/ceilometer_ha.sqlite\n",
        &[],
        &[],
        &secret_text("", b""),
    )
    .unwrap();
    let found: Vec<(&str, bool, &str)> = loaded
        .options
        .iter()
        .map(|option| (option.spec.name, option.is_default, option.shown.as_str()))
        .collect();
    assert_eq!(
        found,
        [
            ("pipeline_cfg_file", true, "/etc/ha/pipeline_ha.yaml"),
            ("state_path", false, "/s"),
            ("debug", true, "false"),
            ("ping_count", false, "5"),
            ("ping_timeout", true, "0.5"),
            ("cluster", false, "a\\tb\\u{1b}[2J"),
            ("connection", true, "set, not shown"),
        ]
    );
}

#[test]
fn database_url_is_displayed_without_its_password() {
    let settings = |url: &str| {
        let text = "[database]\nconnection = sqlite:////x\n";
        let mut loaded = load_with(text, &[], &[], &secret_text("", b"")).unwrap();
        loaded.settings.database.connection = Secret::new(url);
        loaded.settings.database.shown()
    };
    for (url, shown) in [
        ("sqlite:////x/y.sqlite", "sqlite:////x/y.sqlite"),
        ("sqlite:////x?key=hunter2", "sqlite:////x"),
        ("mysql://u:hunter2@h/d?charset=utf8", "mysql://u@h:3306/d"),
        ("mysql://u:p@hunter2@h/d", "mysql://u@h:3306/d"),
        ("mysql://u:p?hunter2@h/d", "mysql://u@h:3306/d"),
        ("mysql://u:p@x?hunter2@h/d", "(unsupported URL)"),
        (
            "mysql+pymysql://u@h:1,[::1]/d",
            "mysql://u@h:1,[::1]:3306/d",
        ),
        ("hunter2", "(unsupported URL)"),
    ] {
        assert_eq!(settings(url), shown, "{url}");
    }
}
