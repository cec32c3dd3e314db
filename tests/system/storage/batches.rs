//! Stores batches on each engine and checks the resulting rows through a separate connection.

mod golden {
    //! Compares the stored rows with those that Ceilometer's collector wrote for the same messages.

    use std::collections::{BTreeMap, BTreeSet};

    use ha_db::RowRefusal;
    use ha_model::{Received, Secret, Value};
    use serde_json::{Value as Json, json};

    use crate::support::store::*;

    const MESSAGES: &str = include_str!("../../fixtures/udp.jsonl");

    /// The secret of the collector that wrote the golden rows. It rejected cases signed with another secret.
    const SECRET: &str = "nmWpu7Pu8DDWhQ3oPaBpVQjn";

    /// Ceilometer failed on this case with every engine, because it cannot sort mixed integer and string keys.
    const INT_KEYS: &str = "int_keys";

    /// Ceilometer's results for the messages on one engine.
    struct Golden {
        rows: &'static str,
        /// Cases that Ceilometer failed to store but this collector stores.
        only_stored_here: &'static [&'static str],
        /// Cases that neither collector stores.
        refused: &'static [(&'static str, RowRefusal)],
    }

    const SQLITE: Golden = Golden {
        rows: include_str!("../../fixtures/rows-sqlite.jsonl"),
        only_stored_here: &[],
        refused: &[
            ("md_ints", RowRefusal::MetadataOutOfRange),
            ("md_list_long", RowRefusal::MetadataOutOfRange),
        ],
    };

    const MYSQL: Golden = Golden {
        rows: include_str!("../../fixtures/rows-mysql.jsonl"),
        // These cases contain four-byte UTF-8, which Ceilometer's MySQL tables cannot hold.
        only_stored_here: &["md_list_unicode", "md_unicode_values"],
        refused: &[
            ("md_float_special", RowRefusal::MetadataNotFinite),
            ("md_ints", RowRefusal::MetadataOutOfRange),
            ("md_list_long", RowRefusal::MetadataOutOfRange),
            ("volume_inf", RowRefusal::VolumeNotFinite),
            ("volume_nan", RowRefusal::VolumeNotFinite),
        ],
    };

    /// Parses Python's JSON, turning its NaN and infinity literals into marker strings.
    fn parse(text: &str) -> Json {
        let mut plain = String::new();
        for (index, piece) in split_strings(text).into_iter().enumerate() {
            if index % 2 == 1 {
                plain.push_str(piece);
                continue;
            }
            let piece = piece
                .replace("-Infinity", "\"@minus\"")
                .replace("Infinity", "\"@plus\"")
                .replace("NaN", "\"@nan\"");
            plain.push_str(&piece);
        }
        serde_json::from_str(&plain).unwrap()
    }

    /// Splits JSON so that every second piece is a string literal with its quotes.
    fn split_strings(text: &str) -> Vec<&str> {
        let mut pieces = Vec::new();
        let (mut start, mut inside, mut escaped) = (0, false, false);
        for (at, byte) in text.bytes().enumerate() {
            if escaped {
                escaped = false;
            } else if inside && byte == b'\\' {
                escaped = true;
            } else if byte == b'"' {
                let cut = if inside { at + 1 } else { at };
                pieces.push(&text[start..cut]);
                start = cut;
                inside = !inside;
            }
        }
        pieces.push(&text[start..]);
        pieces
    }

    fn value(json: &Json) -> Value {
        match json {
            Json::Null => Value::Null,
            Json::Bool(truth) => Value::Bool(*truth),
            Json::Number(number) => match number.as_i128() {
                Some(whole) => Value::Int(whole),
                None => Value::Float(number.as_f64().unwrap()),
            },
            Json::String(text) => match text.as_str() {
                "@plus" => Value::Float(f64::INFINITY),
                "@minus" => Value::Float(f64::NEG_INFINITY),
                "@nan" => Value::Float(f64::NAN),
                text => Value::from(text),
            },
            Json::Array(items) => Value::List(items.iter().map(value).collect()),
            Json::Object(map) => Value::Map(
                map.iter()
                    .map(|(key, json)| (key.clone(), value(json)))
                    .collect(),
            ),
        }
    }

    /// Verifies and decodes a case's message; None if it is refused.
    fn received(case: &Json) -> Option<Received> {
        let hex = case["datagram_hex"].as_str().unwrap();
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let datagram: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
        let secret = Secret::new(SECRET);
        ha_wire::receive(
            &datagram,
            &ha_wire::Verifier::new(secret.clone()),
            ha_wire::Via::Anywhere,
        )
        .0
        .pop()
    }

    fn cases(rows: &str) -> BTreeMap<String, (Received, Json)> {
        let by_name = |lines: &str| -> BTreeMap<String, Json> {
            lines
                .lines()
                .map(parse)
                .map(|case| (case["name"].as_str().unwrap().to_owned(), case))
                .collect()
        };
        let messages = by_name(MESSAGES);
        by_name(rows)
            .into_iter()
            .filter(|(name, _)| name != INT_KEYS)
            .filter_map(|(name, rows)| Some((name.clone(), (received(&messages[&name])?, rows))))
            .collect()
    }

    /// Formats a number as Rust prints it; None for NaN, which databases store as null.
    fn number(json: &Json) -> Option<String> {
        let number = value(json).as_f64().filter(|number| !number.is_nan())?;
        Some(format!("{number:?}"))
    }

    /// Rounds a number for comparison. Ceilometer's driver rounded values to 15 digits for MySQL.
    fn rounded(scratch: &Scratch, number: Option<String>) -> Option<String> {
        if scratch.is_sqlite() {
            return number;
        }
        let number: f64 = number?.parse().unwrap();
        // MySQL keeps the sign of a zero; MariaDB, which produced the golden rows, does not.
        let number = if number == 0.0 { 0.0 } else { number };
        Some(format!("{number:.14e}"))
    }

    async fn one(scratch: &Scratch, query: String) -> Cells {
        let mut rows = scratch.cells(&query).await;
        assert_eq!(rows.len(), 1, "{query}");
        rows.remove(0)
    }

    async fn metadata(scratch: &Scratch, resource: &str) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        for table in ["text", "int", "bool", "float"] {
            let query =
                format!("SELECT meta_key, value FROM metadata_{table} WHERE id = {resource}");
            for row in scratch.cells(&query).await {
                let [key, value] = &row[..] else {
                    panic!("{row:?}");
                };
                let value = match table {
                    "float" => rounded(scratch, value.clone()),
                    _ => value.clone(),
                };
                found.insert(format!(
                    "metadata_{table} {} {value:?}",
                    key.as_ref().unwrap()
                ));
            }
        }
        found
    }

    fn golden_metadata(scratch: &Scratch, rows: &Json) -> BTreeSet<String> {
        let mut expected = BTreeSet::new();
        for table in ["text", "int", "bool", "float"] {
            for row in rows[format!("metadata_{table}")].as_array().unwrap() {
                let key = row["meta_key"].as_str().unwrap();
                let value = match (table, &row["value"]) {
                    ("float", json) => rounded(scratch, number(json)),
                    (_, Json::Null) => None,
                    (_, Json::String(text)) => Some(text.clone()),
                    (_, other) => Some(other.to_string()),
                };
                expected.insert(format!("metadata_{table} {key} {value:?}"));
            }
        }
        expected
    }

    /// Compares a case's rows column by column. Returns two (stored ID, golden ID) pairs: one for the meter and one for
    /// the resource.
    async fn compare(scratch: &Scratch, name: &str, rows: &Json) -> ((String, i64), (String, i64)) {
        let golden = &rows["sample"][0];
        let id = golden["message_id"].as_str().unwrap();
        let sample = one(
            scratch,
            format!(
                "SELECT meter_id, resource_id, volume, timestamp, message_signature, recorded_at \
                 FROM sample WHERE message_id = '{id}'"
            ),
        )
        .await;
        let volume = rounded(scratch, sample[2].clone());
        assert_eq!(
            json!([volume, sample[3], sample[4]]),
            json!([
                rounded(scratch, number(&golden["volume"])),
                golden["timestamp"],
                golden["message_signature"]
            ]),
            "{name}"
        );
        assert!(sample[5].is_some(), "{name}");
        let (meter_id, resource_id) = (sample[0].clone().unwrap(), sample[1].clone().unwrap());

        let meter = one(
            scratch,
            format!("SELECT name, type, unit FROM meter WHERE id = {meter_id}"),
        )
        .await;
        let golden_meter = &rows["meter"][0];
        let expected = ["name", "type", "unit"].map(|key| golden_meter[key].clone());
        assert_eq!(json!(meter), json!(expected), "{name}");

        let mut resource = one(
            scratch,
            format!(
                "SELECT user_id, project_id, source_id, resource_id, metadata_hash, \
                 resource_metadata FROM resource WHERE internal_id = {resource_id}"
            ),
        )
        .await;
        let golden_resource = &rows["resource"][0];
        let text = resource.pop().unwrap();
        let columns = [
            "user_id",
            "project_id",
            "source_id",
            "resource_id",
            "metadata_hash",
        ];
        assert_eq!(
            json!(resource),
            json!(columns.map(|key| golden_resource[key].clone())),
            "{name}"
        );
        let golden_text = golden_resource["resource_metadata"].as_str();
        assert_eq!(text.as_deref().map(parse), golden_text.map(parse), "{name}");
        assert_eq!(
            metadata(scratch, &resource_id).await,
            golden_metadata(scratch, rows),
            "{name}"
        );
        (
            (meter_id, golden_meter["id"].as_i64().unwrap()),
            (
                resource_id,
                golden_resource["internal_id"].as_i64().unwrap(),
            ),
        )
    }

    on_each_engine! {
        async fn stored_rows_match_those_of_ceilometers_collector(scratch: Scratch) {
            let db = scratch.open().await;
            let golden = if scratch.is_sqlite() { SQLITE } else { MYSQL };
            let cases = cases(golden.rows);
            let batch: Vec<Received> = cases.values().map(|(message, _)| message.clone()).collect();
            let report = db.store(&batch).await.unwrap();

            let refused: BTreeMap<&str, RowRefusal> = report
                .refused
                .iter()
                .map(|(index, refusal)| (cases.keys().nth(*index).unwrap().as_str(), *refusal))
                .collect();
            assert_eq!(refused, golden.refused.iter().copied().collect());

            let (mut meters, mut resources) = (BTreeSet::new(), BTreeSet::new());
            for (name, (_, rows)) in &cases {
                if refused.contains_key(name.as_str()) || golden.only_stored_here.contains(&name.as_str()) {
                    assert_eq!(rows["sample"], json!([]), "{name}");
                    continue;
                }
                let (meter, resource) = compare(&scratch, name, rows).await;
                meters.insert(meter);
                resources.insert(resource);
            }
            assert!(resources.len() > 20);
            // IDs may differ, but messages must share a row exactly when they do in Ceilometer.
            for pairs in [meters, resources] {
                let actual: BTreeSet<&String> = pairs.iter().map(|(actual, _)| actual).collect();
                let ceilometer: BTreeSet<i64> = pairs.iter().map(|(_, ceilometer)| *ceilometer).collect();
                assert_eq!((actual.len(), ceilometer.len()), (pairs.len(), pairs.len()));
            }
            let fleet = db.fleet().await.unwrap();
            assert_eq!(fleet.states, [], "plain samples update no state");
        }
    }
}

mod dbsync {
    use std::os::unix::fs::PermissionsExt;
    use std::sync::Mutex;

    use ha_db::{Database, StoreError, StoreErrorKind};
    use ha_model::{Secret, UtcTime};

    use crate::support::store::*;

    const SQLITE_DDL: &str = include_str!("../../fixtures/sqlite-ddl.sql");
    const MYSQL_DDL: &str = include_str!("../../fixtures/mysql-ddl.sql");

    /// Lists every table, column, index and constraint, optionally including the `ha_*` tables.
    async fn tables(scratch: &Scratch, with_ha_tables: bool) -> Vec<String> {
        let excluded = if with_ha_tables { "" } else { "ha_%" };
        if scratch.is_sqlite() {
            let query = format!(
                "SELECT name, sql FROM sqlite_master WHERE name NOT LIKE 'sqlite_%' \
                 AND tbl_name NOT LIKE '{excluded}' ORDER BY type, name"
            );
            return scratch.query_lines(&query).await;
        }
        let mut found = Vec::new();
        for query in [
            "SELECT table_name, engine, table_collation FROM information_schema.tables",
            "SELECT table_name, column_name, ordinal_position, column_default, is_nullable, \
             column_type, collation_name, extra FROM information_schema.columns",
            "SELECT table_name, index_name, seq_in_index, column_name, non_unique, sub_part \
             FROM information_schema.statistics",
            "SELECT table_name, constraint_name, column_name, referenced_table_name, \
             referenced_column_name FROM information_schema.key_column_usage",
            "SELECT table_name, constraint_name, check_clause \
             FROM information_schema.check_constraints \
             NATURAL JOIN information_schema.table_constraints",
        ] {
            let schema = if query.contains("constraint") {
                "constraint_schema"
            } else {
                "table_schema"
            };
            let query =
                format!("{query} WHERE {schema} = DATABASE() AND table_name NOT LIKE '{excluded}'");
            found.extend(scratch.query_lines(&query).await);
        }
        found.sort_unstable();
        found
    }

    /// Creates the tables as Ceilometer's own dbsync does.
    async fn original(scratch: &Scratch) {
        if scratch.is_sqlite() {
            return scratch.run(SQLITE_DDL).await;
        }
        // The dump is unordered, so a table may refer to a later one.
        let text = format!("SET foreign_key_checks = 0; {MYSQL_DDL}");
        scratch.run(&text).await;
    }

    /// Creates a database as left by Ceilometer's own dbsync and collector.
    async fn existing(scratch: &Scratch) {
        original(scratch).await;
        let at = |seconds: i64| {
            let at = UtcTime::from_unix_micros(1_462_330_921_123_456 + seconds * 1_000_000);
            scratch.moment(at)
        };
        scratch
            .run(&format!(
                "INSERT INTO migrate_version VALUES ('ceilometer', '/usr/lib/migrate_repo', 45);
                 INSERT INTO meter VALUES (7, 'storage_connectivity', 'gauge', '');
                 INSERT INTO resource (internal_id, user_id, project_id, source_id, resource_id,
                     resource_metadata, metadata_hash) VALUES (9, NULL, NULL, 'openstack', 'node-1',
                     '{{\"node\": \"node-1\"}}', '5e084b0507346173344a7828efec0ebc');
                 INSERT INTO metadata_text VALUES (9, 'node', 'node-1');
                 INSERT INTO sample VALUES (41, 7, 9, 1.0, '{}', '{}', 'sig', 'm-0');",
                at(0),
                at(1)
            ))
            .await;
    }

    on_each_engine! {
        async fn dbsync_creates_the_schema_and_is_idempotent(scratch: Scratch) {
            let done = Database::dbsync(&scratch.url).await.unwrap();
            let made = done.iter().filter(|line| line.starts_with("brought ha tables to version"));
            assert_eq!(made.count(), 1, "{done:?}");
            if scratch.is_sqlite() {
                let mode = std::fs::metadata(scratch.file()).unwrap().permissions();
                assert_eq!(mode.mode() & 0o137, 0, "others may not read it");
            }

            let before = tables(&scratch, true).await;
            assert!(before.len() > 20, "{before:?}");
            let done = Database::dbsync(&scratch.url).await.unwrap();
            assert!(done[0].starts_with("nothing to do"), "{done:?}");
            assert_eq!(done.len(), 1, "{done:?}");
            assert_eq!(tables(&scratch, true).await, before);
            assert_eq!(
                scratch.query_lines("SELECT version FROM migrate_version").await,
                ["45"]
            );
        }

        async fn an_adopted_database_keeps_its_data_and_matches_a_new_schema(taken_over: Scratch) {
            existing(&taken_over).await;
            let done = Database::dbsync(&taken_over.url).await.unwrap();
            assert!(done[0].starts_with("took over"), "{done:?}");

            let db = Database::open(&taken_over.url).await.unwrap();
            db.store(&[reading(1)]).await.unwrap();
            let samples = "SELECT id, meter_id, resource_id, message_id FROM sample ORDER BY id";
            let expected = ["41|7|9|m-0".to_owned(), format!("42|7|9|node-1-{EPOCH}-1")];
            assert_eq!(
                taken_over.query_lines(samples).await,
                expected,
                "existing rows are reused"
            );

            let headroom = db.sample_id_headroom().await.unwrap();
            let warnings = done.iter().filter(|line| line.contains("--widen")).count();
            assert_eq!(warnings, usize::from(!taken_over.is_sqlite()), "{done:?}");
            let most = if taken_over.is_sqlite() { i64::MAX } else { i64::from(i32::MAX) };
            assert!((headroom - (1.0 - 42.0 / most as f64)).abs() < 1e-12, "{headroom}");

            let lines = Mutex::new(Vec::new());
            for _ in 0..2 {
                let progress = |line| lines.lock().unwrap().push(line);
                Database::widen(&taken_over.url, &progress).await.unwrap();
            }
            let lines = lines.into_inner().unwrap();
            assert!(lines.last().unwrap().starts_with("nothing to do"), "{lines:?}");
            assert!(db.sample_id_headroom().await.unwrap() > 0.999_999_999_9);
            assert_eq!(taken_over.query_lines(samples).await, expected);
            db.store(&[reading(2)]).await.unwrap();

            let fresh = taken_over.another();
            Database::dbsync(&fresh.url).await.unwrap();
            assert_eq!(tables(&taken_over, true).await, tables(&fresh, true).await);
        }

        async fn history_tables_match_ceilometers_own_schema(scratch: Scratch) {
            original(&scratch).await;
            let fresh = scratch.another();
            Database::dbsync(&fresh.url).await.unwrap();
            let (actual, mut ceilometer) = (tables(&fresh, false).await, tables(&scratch, true).await);
            if !scratch.is_sqlite() {
                // The only deliberate difference is the width of `sample.id`.
                let id = ceilometer.iter_mut().find(|line| line.starts_with("sample|id|1|")).unwrap();
                *id = id.replace("int(11)", "bigint(20)").replace("|int|", "|bigint|");
            }
            assert_eq!(actual, ceilometer);
        }

        async fn an_unsupported_database_is_refused_and_left_unchanged(first: Scratch) {
            for (alteration, word) in [
                ("UPDATE migrate_version SET version = 44", "44"),
                ("UPDATE migrate_version SET version = 46", "46"),
                ("DELETE FROM migrate_version", "no row"),
                ("DROP TABLE migrate_version", "no migrate_version"),
                (
                    "ALTER TABLE sample RENAME COLUMN recorded_at TO at",
                    "recorded_at",
                ),
                ("DROP TABLE metadata_float", "metadata_float"),
            ] {
                let scratch = first.another();
                existing(&scratch).await;
                scratch.run(alteration).await;
                let before = tables(&scratch, true).await;
                let error = Database::dbsync(&scratch.url).await.unwrap_err();
                assert!(
                    matches!(&error, StoreError::Foreign(why) if why.contains(word)),
                    "{alteration}: {error}"
                );
                assert_eq!(error.kind(), StoreErrorKind::Lasting);
                assert_eq!(tables(&scratch, true).await, before, "{alteration}");
                if scratch.is_sqlite() {
                    assert_eq!(scratch.query_lines("PRAGMA journal_mode").await, ["delete"]);
                }
            }
        }
    }

    on_each_engine! {
        async fn a_newer_schema_is_refused_by_dbsync_writers_and_readers(scratch: Scratch) {
            Database::dbsync(&scratch.url).await.unwrap();
            scratch
                .run("INSERT INTO ha_schema VALUES (1000, 'from the future', 0)")
                .await;
            for error in [
                Database::dbsync(&scratch.url).await.unwrap_err(),
                Database::open(&scratch.url).await.unwrap_err(),
                Database::open_read_only(&scratch.url).await.unwrap_err(),
            ] {
                assert!(
                    matches!(error, StoreError::NewerSchema { found: 1000, .. }),
                    "{error}"
                );
            }
        }
    }

    on_each_engine! {
        async fn a_missing_database_or_schema_error_suggests_dbsync(scratch: Scratch) {
            if scratch.is_sqlite() {
                for error in [
                    Database::open(&scratch.url).await.unwrap_err(),
                    Database::open_read_only(&scratch.url).await.unwrap_err(),
                ] {
                    assert!(matches!(error, StoreError::NoDatabase(_)), "{error}");
                    assert!(error.to_string().contains("ceilometer-collector-ha dbsync"));
                }
                assert!(!scratch.file().exists(), "opening creates no file");
            }

            existing(&scratch).await;
            for error in [
                Database::open(&scratch.url).await.unwrap_err(),
                Database::open_read_only(&scratch.url).await.unwrap_err(),
            ] {
                assert!(matches!(error, StoreError::NoSchema(_)), "{error}");
                assert!(error.to_string().contains("ceilometer-collector-ha dbsync"));
            }
        }
    }

    #[tokio::test]
    async fn the_error_names_a_missing_directory() {
        let scratch = Scratch::sqlite();
        let url = Secret::new(format!(
            "sqlite:///{}/nowhere/ha.sqlite",
            scratch.file().display()
        ));
        let error = Database::dbsync(&url).await.unwrap_err();
        assert!(error.to_string().contains("nowhere"), "{error}");
    }
}

mod store {
    use std::sync::Arc;

    use ha_db::{Database, RowRefusal, StoreError, StoreErrorKind, StoreReport};
    use ha_model::{Received, ReceivedMeter, Value};

    use crate::support::store::*;

    async fn samples(scratch: &Scratch) -> Vec<String> {
        scratch
            .query_lines("SELECT message_id FROM sample ORDER BY id")
            .await
    }

    on_each_engine! {
        async fn stored_readings_are_immediately_visible_to_readers(scratch: Scratch) {
            let writer = scratch.open().await;
            let reader = Database::open_read_only(&scratch.url).await.unwrap();
            for seq in 1..=3 {
                let received = Received {
                    volume: Some(0.5),
                    metadata: Value::Map(vec![
                        ("node".into(), "wezeł".into()),
                        ("float".into(), Value::Float(0.30000000000000004)),
                        (
                            "user_metadata".into(),
                            Value::Map(vec![("cluster".into(), "blue".into())]),
                        ),
                    ]).into(),
                    ..reading(seq)
                };
                writer.store(std::slice::from_ref(&received)).await.unwrap();
                let fleet = reader.fleet().await.unwrap();
                let [state] = &fleet.states[..] else {
                    panic!("{fleet:?}");
                };
                assert_eq!((state.epoch, state.seq), (EPOCH, seq));
                assert_eq!(
                    (
                        state.reporter.as_str(),
                        state.meter.as_str(),
                        state.resource_id.as_str()
                    ),
                    ("node-1", "storage_connectivity", "node-1")
                );
                assert_eq!(
                    (state.volume, state.quality.as_str()),
                    (0.5, "shared_secret")
                );
                assert_eq!(Some(state.observed_at), received.timestamp);
                let sent = received.metadata.as_map().unwrap();
                assert_eq!(state.metadata, sent.iter().cloned().collect());
                assert_eq!(state.paths, ["storage".to_owned()].into());
                let age = state.age_seconds;
                assert!((0.0..60.0).contains(&age), "{age}");
            }
            assert!(matches!(
                reader.store(&[reading(9)]).await,
                Err(StoreError::ReadOnly)
            ));
            if scratch.is_sqlite() {
                assert_eq!(
                    scratch.query_lines("PRAGMA journal_mode").await,
                    ["wal"],
                    "or readers and the writer would wait for each other"
                );
            }
            writer.close().await;
            reader.close().await;
        }
    }

    on_each_engine! {
        async fn a_reading_on_two_paths_is_stored_once_with_both_paths(scratch: Scratch) {
            let db = scratch.open().await;
            db.store(&[reading(1)]).await.unwrap();
            let before = present(&db).await.0;
            let report = db
                .store(&[by_path("management", reading(1))])
                .await
                .unwrap();
            let expected = StoreReport {
                duplicates: 1,
                ..StoreReport::default()
            };
            assert_eq!(report, expected);

            let after = db.fleet().await.unwrap();
            let mut state = before[0].clone();
            state.paths.insert("management".into());
            assert_eq!(present(&db).await.0, [state], "nothing but its paths has changed");
            let paths: Vec<&str> = after.paths.iter().map(|path| path.path.as_str()).collect();
            assert_eq!(paths, ["management", "storage"]);
            assert_eq!(samples(&scratch).await.len(), 1);

            // A path that delivers an older reading is not added to the current reading's paths.
            db.store(&[reading(2)]).await.unwrap();
            db.store(&[by_path("third", reading(1))]).await.unwrap();
            let fleet = db.fleet().await.unwrap();
            assert_eq!(fleet.states[0].paths, ["storage".to_owned()].into());
        }
    }

    on_each_engine! {
        async fn a_late_reading_is_stored_only_as_history(scratch: Scratch) {
            let db = scratch.open().await;
            db.store(&[reading(5)]).await.unwrap();
            let state = present(&db).await.0;
            let late = Received {
                volume: Some(0.0),
                ..reading(4)
            };
            let older_epoch = Received {
                volume: Some(0.0),
                ..reading_of("node-1", EPOCH - 1, 900)
            };
            let report = db.store(&[late, older_epoch]).await.unwrap();
            assert_eq!((report.stored, report.late, report.moved), (2, 2, 0));
            assert_eq!(present(&db).await.0, state);
            assert_eq!(samples(&scratch).await.len(), 3);

            let report = db
                .store(&[reading_of("node-1", EPOCH + 1, 1)])
                .await
                .unwrap();
            assert_eq!((report.late, report.moved), (0, 1), "a higher epoch is newer");
        }
    }

    on_each_engine! {
        async fn readings_count_as_late_if_a_newer_one_was_already_received(scratch: Scratch) {
            let db = scratch.open().await;
            db.store(&[reading(5)]).await.unwrap();
            let batch = [3, 6, 8, 7].map(reading);
            let report = db.store(&batch).await.unwrap();
            assert_eq!((report.stored, report.late, report.moved), (4, 2, 1));
            assert_eq!(db.fleet().await.unwrap().states[0].seq, 8);
        }
    }

    on_each_engine! {
        async fn store_states_updates_current_state_without_history(scratch: Scratch) {
            let db = scratch.open().await;
            db.store(&[reading(1)]).await.unwrap();
            let waiting: Vec<_> = [4, 3].map(reading).map(Arc::new).into();
            assert_eq!(db.store_states(&waiting).await.unwrap(), 1);
            let state = "SELECT epoch, seq, paths FROM ha_present";
            let shown = [format!("{EPOCH}|4|[\"storage\"]")];
            assert_eq!(scratch.query_lines(state).await, shown);
            assert_eq!(samples(&scratch).await, ["node-1-1700000000000-1"]);
            assert_eq!(scratch.query_lines("SELECT seq FROM ha_path").await, ["4"]);

            // When reading 4 is later stored as history, it counts as neither late nor a duplicate, and it updates no
            // state.
            let report = db.store(&[2, 4].map(reading)).await.unwrap();
            assert_eq!((report.stored, report.duplicates), (2, 0));
            assert_eq!((report.late, report.moved), (1, 0));
            assert_eq!(scratch.query_lines(state).await, shown);
            assert_eq!(samples(&scratch).await.len(), 3);

            let older = [Arc::new(reading(3))];
            assert_eq!(db.store_states(&older).await.unwrap(), 0);
            let other_path = [Arc::new(by_path("management", reading(4)))];
            assert_eq!(db.store_states(&other_path).await.unwrap(), 0);
            let both = [format!("{EPOCH}|4|[\"management\", \"storage\"]")];
            assert_eq!(scratch.query_lines(state).await, both);
            let old_sender = [Arc::new(as_plain_sample(reading(9)))];
            assert_eq!(db.store_states(&old_sender).await.unwrap(), 0);
            assert_eq!(samples(&scratch).await.len(), 3);
        }
    }

    /// The writer's cache must match the database after external writes and failed transactions.
    #[tokio::test]
    async fn the_cache_stays_correct_after_external_writes_and_failures() {
        let scratch = Scratch::sqlite();
        let db = scratch.open().await;
        db.store(&[1, 2].map(reading)).await.unwrap();
        // Another program deletes the host, so its readings are new again.
        scratch
            .run("DELETE FROM ha_state_stored; DELETE FROM ha_seen")
            .await;
        let report = db.store(&[reading(2)]).await.unwrap();
        assert_eq!((report.stored, report.moved), (1, 1));
        // A failed first attempt at a batch must not leave its readings marked as seen in the cache.
        scratch
            .run("CREATE TRIGGER no BEFORE INSERT ON ha_state_stored WHEN NEW.meter = 'never' BEGIN SELECT raise(ABORT, 'no'); END")
            .await;
        db.store(&[reading(3)]).await.unwrap();
        let mut never = reading(5);
        never.meter = ReceivedMeter {
            name: "never".into(),
            ..never.meter
        };
        let report = db.store(&[reading(4), never]).await.unwrap();
        assert_eq!((report.stored, report.refused.len()), (1, 1));
        let report = db.store(&[reading(4), reading(5)]).await.unwrap();
        assert_eq!((report.stored, report.duplicates, report.moved), (1, 1, 1));
    }

    on_each_engine! {
        async fn storing_a_batch_twice_changes_nothing(scratch: Scratch) {
            let db = scratch.open().await;
            let mut batch: Vec<Received> = (1..=700).map(reading).collect();
            batch.extend((1..=700).map(|seq| as_plain_sample(reading_of("old", EPOCH, seq))));
            assert_eq!(db.store(&batch).await.unwrap().stored, 1400);
            let before = present(&db).await;
            let report = db.store(&batch).await.unwrap();
            assert_eq!((report.stored, report.duplicates), (0, 1400));
            assert_eq!(present(&db).await, before);
            assert_eq!(samples(&scratch).await.len(), 1400);
        }
    }

    on_each_engine! {
        async fn plain_samples_are_deduplicated_for_a_day(scratch: Scratch) {
            let db = scratch.open().await;
            let old = as_plain_sample(reading(1));
            let nameless = Received {
                message_id: String::new(),
                ..old.clone()
            };
            let report = db
                .store(&[old.clone(), old.clone(), nameless.clone(), nameless])
                .await
                .unwrap();
            assert_eq!((report.stored, report.duplicates), (3, 1));
            let report = db.store(std::slice::from_ref(&old)).await.unwrap();
            assert_eq!((report.stored, report.duplicates), (0, 1));
            assert_eq!(db.fleet().await.unwrap().states, []);

            // Simulate that a day has passed.
            scratch
                .run("UPDATE ha_seen_message SET seen_at = seen_at - 86400000000 - 1000")
                .await;
            assert_eq!(db.store(&[old]).await.unwrap().stored, 1);
            assert_eq!(
                scratch.query_lines("SELECT count(*) FROM ha_seen_message").await,
                ["1"],
                "the expired message ID is replaced"
            );
        }
    }

    on_each_engine! {
        async fn invalid_rows_do_not_affect_the_rest_of_the_batch(scratch: Scratch) {
            let db = scratch.open().await;
            let batch = [
                reading(1),
                Received {
                    volume: Some(f64::INFINITY),
                    ..reading(2)
                },
                Received {
                    volume: Some(f64::NAN),
                    ..reading(3)
                },
                reading_of("node-1", u64::MAX, 4),
                reading_of("node-1", EPOCH, 1 << 63),
                reading(6),
            ];
            let report = db.store(&batch).await.unwrap();
            assert_eq!(report.stored, 2);
            assert_eq!(
                report.refused,
                [
                    (1, RowRefusal::VolumeNotFinite),
                    (2, RowRefusal::VolumeNotFinite),
                    (3, RowRefusal::OrderOutOfRange),
                    (4, RowRefusal::OrderOutOfRange),
                ]
            );
            assert_eq!(db.fleet().await.unwrap().states[0].seq, 6);
            let report = db.store(&batch[1..2]).await.unwrap();
            assert_eq!(report.refused.len(), 1, "a batch of only invalid rows succeeds");
        }
    }

    on_each_engine! {
        async fn the_maximum_epoch_and_sequence_number_are_stored(scratch: Scratch) {
            let db = scratch.open().await;
            let most = i64::MAX.unsigned_abs();
            let report = db
                .store(&[reading(1), reading_of("node-1", most, most)])
                .await
                .unwrap();
            assert_eq!(report.stored, 2);
            let state = &db.fleet().await.unwrap().states[0];
            assert_eq!((state.epoch, state.seq), (most, most));
        }
    }

    on_each_engine! {
        async fn excess_sequence_gaps_are_closed_and_reported(scratch: Scratch) {
            let db = scratch.open().await;
            let odd: Vec<Received> = (0..=1027).map(|n| reading(2 * n + 1)).collect();
            let report = db.store(&odd).await.unwrap();
            assert_eq!((report.stored, report.closed_gaps), (1028, 3));
            let report = db.store(&[2, 4, 6, 8].map(reading)).await.unwrap();
            assert_eq!((report.stored, report.duplicates), (1, 3));
        }
    }

    on_each_engine! {
        async fn readings_of_evicted_epochs_are_refused(scratch: Scratch) {
            let db = scratch.open().await;
            let readings: Vec<Received> = (1..=65).map(|epoch| reading_of("node-1", epoch, 1)).collect();
            for first_reading in &readings {
                assert_eq!(
                    db.store(std::slice::from_ref(first_reading)).await.unwrap().stored,
                    1
                );
            }
            let report = db.store(&readings).await.unwrap();
            assert_eq!(report.refused, [(0, RowRefusal::EpochForgotten)]);
            assert_eq!((report.stored, report.duplicates), (0, 64));
            let other = db.store(&[reading_of("node-2", 1, 1)]).await.unwrap();
            assert_eq!(other.stored, 1, "the limit is per observer");
        }
    }

    on_each_engine! {
        async fn a_reporter_has_a_bounded_number_of_paths(scratch: Scratch) {
            let db = scratch.open().await;
            for number in 1..=40 {
                let path = format!("path-{number:02}");
                db.store(&[by_path(&path, reading(number)), by_path(&path, reading(1))])
                    .await
                    .unwrap();
            }
            let fleet = db.fleet().await.unwrap();
            let paths: Vec<&str> = fleet.paths.iter().map(|path| path.path.as_str()).collect();
            assert_eq!(paths.len(), 16);
            assert_eq!(
                (paths[0], paths[15]),
                ("path-25", "path-40"),
                "the newest are kept"
            );
            for number in 50..90 {
                db.store(&[by_path(&format!("path-{number}"), reading(40))])
                    .await
                    .unwrap();
            }
            assert_eq!(db.fleet().await.unwrap().states[0].paths.len(), 16);
        }
    }

    on_each_engine! {
        async fn cached_ids_stay_correct_after_an_external_expirer_deletes_rows(scratch: Scratch) {
            let db = scratch.open().await;
            db.store(&[reading(1)]).await.unwrap();
            // Ceilometer's expirer deletes samples, and then the rows that no sample refers to.
            scratch
                .run(
                    "DELETE FROM sample; DELETE FROM metadata_text; DELETE FROM resource;
                     DELETE FROM meter;",
                )
                .await;
            if scratch.is_sqlite() {
                // SQLite reuses the IDs.
                scratch
                    .run(
                        "INSERT INTO meter VALUES (1, 'another', 'gauge', '');
                         INSERT INTO resource (internal_id, resource_id) VALUES (1, 'another');",
                    )
                    .await;
                db.store(&[reading(2)]).await.unwrap();
            } else {
                // MySQL does not reuse IDs, and the collector cannot detect the expirer's writes. The stale cache
                // therefore shows up as a foreign key violation.
                while let Err(error) = db.store(&[reading(2)]).await {
                    let cause = std::error::Error::source(&error).unwrap().to_string();
                    assert!(cause.contains("foreign key constraint fails"), "{cause}");
                }
            }
            assert_eq!(
                scratch
                    .query_lines(
                        "SELECT meter.name, resource.resource_id FROM sample
                         JOIN meter ON meter.id = meter_id
                         JOIN resource ON internal_id = sample.resource_id"
                    )
                    .await,
                ["storage_connectivity|node-1"]
            );
        }
    }

    on_each_engine! {
        async fn collectors_share_one_row_per_distinct_resource(scratch: Scratch) {
            let variants = |seq: u64| -> Vec<Received> {
                let base = as_plain_sample(reading(seq));
                let entry = |key: &str| (key.to_owned(), Value::Null);
                let list = |items| Value::Map(vec![("k".to_owned(), Value::List(items))]);
                let changes: [&dyn Fn(&mut Received); 11] = [
                    &|_| (),
                    &|r| r.user_id = Some("user".into()),
                    &|r| r.user_id = Some("other user".into()),
                    &|r| r.project_id = Some("project".into()),
                    &|r| r.source = "another".into(),
                    &|r| r.metadata = Value::Map(vec![]).into(),
                    &|r| r.resource_id = "node-2".into(),
                    &|r| r.metadata = Value::Map(vec![entry("a"), entry("b")]).into(),
                    &|r| r.metadata = list(vec![Value::List(vec![Value::Null]), Value::Null]).into(),
                    &|r| r.metadata = list(vec![Value::List(vec![Value::Null, Value::Null])]).into(),
                    // The order of a map's keys is irrelevant.
                    &|r| r.metadata = Value::Map(vec![entry("b"), entry("a")]).into(),
                ];
                let change = |(number, change): (usize, &dyn Fn(&mut Received))| {
                    let mut received = base.clone();
                    change(&mut received);
                    received.message_id = format!("{number:02}");
                    received.signature = seq.to_string();
                    received
                };
                changes.into_iter().enumerate().map(change).collect()
            };
            let resources_of = |seq: u64| {
                format!(
                    "SELECT message_id, user_id, project_id, source_id, resource.resource_id,
                     resource_metadata FROM sample
                     JOIN resource ON internal_id = sample.resource_id
                     WHERE message_signature = '{seq}' ORDER BY message_id"
                )
            };
            let first = scratch.open().await;
            assert_eq!(first.store(&variants(1)).await.unwrap().stored, 11);
            scratch.run("DELETE FROM ha_seen_message").await;
            let second = Database::open(&scratch.url).await.unwrap();
            assert_eq!(second.store(&variants(2)).await.unwrap().stored, 11);
            assert_eq!(
                scratch.query_lines("SELECT count(*) FROM resource").await,
                ["10"],
                "a writer with an empty cache finds the same rows"
            );
            let seen = scratch.query_lines(&resources_of(1)).await;
            assert_eq!(scratch.query_lines(&resources_of(2)).await, seen);
            assert_eq!(seen[4], "04|NULL|NULL|another|node-1|{\"node\": \"node-1\"}");
        }
    }

    on_each_engine! {
        async fn a_sample_with_a_dangling_resource_id_is_refused(scratch: Scratch) {
            let db = scratch.open().await;
            scratch
                .run(if scratch.is_sqlite() {
                    "CREATE TRIGGER gone AFTER INSERT ON resource BEGIN DELETE FROM resource; END"
                } else {
                    // A MySQL trigger cannot modify its own table.
                    "CREATE TRIGGER gone BEFORE INSERT ON sample FOR EACH ROW \
                     SET NEW.resource_id = NEW.resource_id + 1"
                })
                .await;
            let bare = Received {
                metadata: Value::Map(vec![]).into(),
                ..reading(1)
            };
            let report = db.store(&[bare]).await.unwrap();
            assert_eq!(report.refused, [(0, RowRefusal::DatabaseRefused)]);
            assert_eq!(samples(&scratch).await.len(), 0);
        }
    }

    on_each_engine! {
        async fn a_failed_batch_leaves_no_rows_or_cache_entries(scratch: Scratch) {
            let db = scratch.open().await;
            scratch
                .run("ALTER TABLE ha_path_stored RENAME TO ha_path_away")
                .await;
            let error = db.store(&[reading(1)]).await.unwrap_err();
            assert_eq!(error.kind(), StoreErrorKind::Lasting);
            assert_eq!(samples(&scratch).await.len(), 0);
            scratch
                .run("ALTER TABLE ha_path_away RENAME TO ha_path_stored")
                .await;
            let report = db.store(&[reading(1)]).await.unwrap();
            assert_eq!((report.stored, report.moved), (1, 1));
            assert_eq!(
                scratch.query_lines("SELECT count(*) FROM resource").await,
                ["1"],
                "the resource was made again"
            );
        }
    }

    on_each_engine! {
        async fn colliding_metadata_keys_keep_the_first_value(scratch: Scratch) {
            let db = scratch.open().await;
            let twins = Received {
                metadata: Value::Map(vec![
                    ("a".into(), Value::Map(vec![("b".into(), Value::Int(2))])),
                    ("a.b".into(), Value::Int(1)),
                ]).into(),
                ..reading(1)
            };
            assert_eq!(db.store(&[twins]).await.unwrap().stored, 1);
            assert_eq!(
                scratch
                    .query_lines("SELECT meta_key, value FROM metadata_int")
                    .await,
                ["a.b|2"]
            );
        }
    }

    on_each_engine! {
        async fn corrupt_rows_are_overwritten_or_reported(scratch: Scratch) {
            let db = scratch.open().await;
            db.store(&[reading(1)]).await.unwrap();
            db.store(&[reading(2)]).await.unwrap();
            scratch.change(
                "UPDATE ha_seen SET runs = x'ff'; UPDATE ha_state_stored SET paths = 'x'",
            ).await;
            assert_eq!(db.store(&[reading(3)]).await.unwrap().stored, 1);
            let fleet = db.fleet().await.unwrap();
            assert_eq!(fleet.states[0].seq, 3);
            scratch.run("UPDATE ha_state_stored SET metadata = 'x'").await;
            let error = db.fleet().await.unwrap_err();
            assert!(error.to_string().contains("ha_state for node-1"), "{error}");
        }
    }

    on_each_engine! {
        async fn concurrent_collectors_store_each_reading_once(scratch: Scratch) {
            let (one, two) = (
                scratch.open().await,
                Database::open(&scratch.url).await.unwrap(),
            );
            let feed = |db: Database, path: &'static str| async move {
                let mut stored = 0;
                for start in (1..=400).step_by(10) {
                    let batch: Vec<Received> = (start..start + 10)
                        .map(|seq| by_path(path, reading(seq)))
                        .collect();
                    stored += db.store(&batch).await.unwrap().stored;
                }
                stored
            };
            let one = tokio::spawn(feed(one, "storage"));
            let two = tokio::spawn(feed(two, "management"));
            assert_eq!(one.await.unwrap() + two.await.unwrap(), 400);
            let db = Database::open_read_only(&scratch.url).await.unwrap();
            let fleet = db.fleet().await.unwrap();
            assert_eq!(fleet.states[0].seq, 400);
            assert_eq!(fleet.states[0].paths.len(), 2);
            assert_eq!(samples(&scratch).await.len(), 400);
        }
    }
}

mod order {
    //! Checks that the outcome does not depend on the order of delivery.

    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::Arc;

    use ha_db::{Database, StoreReport};
    use ha_model::Received;
    use proptest::prelude::*;
    use proptest::test_runner::TestRunner;
    use tokio::runtime::Handle;

    use crate::support::store::*;

    /// A message's reporter, epoch and sequence number, whether it uses the first path, and whether it comes from an
    /// agent.
    type Sent = (u8, u64, u64, bool, bool);

    fn message((reporter, epoch, seq, first_path, numbered): Sent) -> Received {
        let received = reading_of(&format!("node-{reporter}"), epoch, seq);
        if !numbered {
            return as_plain_sample(received);
        }
        let mut received = by_path(if first_path { "storage" } else { "management" }, received);
        received.volume = Some(f64::from(u8::try_from(seq / 4 % 2).unwrap()));
        if seq % 2 == 0 {
            received.resource_id.push_str("/gateway");
        }
        received
    }

    /// A state's epoch, sequence number, volume and paths.
    type Shown = (u64, u64, f64, BTreeSet<String>);

    /// The stored result of a series of messages, for comparison with a simple model.
    #[derive(Debug, Default, PartialEq)]
    struct Outcome {
        history: BTreeSet<String>,
        states: BTreeMap<(String, String), Shown>,
        paths: BTreeMap<(String, String), (u64, u64)>,
    }

    fn expected(sent: &[Received]) -> Outcome {
        let mut outcome = Outcome::default();
        for message in sent {
            outcome.history.insert(message.message_id.clone());
            let (Some(identity), Some(path), Some(volume)) =
                (&message.identity, &message.path, message.volume)
            else {
                continue;
            };
            let order = (identity.epoch, identity.seq);
            let fresh = (identity.epoch, identity.seq, volume, BTreeSet::new());
            let key = (identity.reporter.clone(), message.resource_id.clone());
            let state = outcome.states.entry(key).or_insert_with(|| fresh.clone());
            if (state.0, state.1) < order {
                *state = fresh;
            }
            if (state.0, state.1) == order {
                state.3.insert(path.clone());
            }
            let newest = outcome
                .paths
                .entry((identity.reporter.clone(), path.clone()))
                .or_default();
            *newest = order.max(*newest);
        }
        outcome
    }

    fn order(message: &Received) -> Option<(u64, u64)> {
        let identity = message.identity.as_ref();
        identity.map(|identity| (identity.epoch, identity.seq))
    }

    /// A state's newest reading, its value, and the number of consecutive readings with that value.
    type Run = (Option<(u64, u64)>, Option<f64>, u64);

    /// Counts for each state the consecutive readings with its current value.
    fn rounds(sent: &[Received]) -> BTreeMap<(String, String), u64> {
        let mut all: Vec<&Received> = sent.iter().filter(|one| one.identity.is_some()).collect();
        all.sort_by_key(|message| order(message));
        let mut runs: BTreeMap<(String, String), Run> = BTreeMap::new();
        for message in all {
            let identity = message.identity.as_ref().unwrap();
            let key = (identity.reporter.clone(), message.resource_id.clone());
            let run = runs.entry(key).or_default();
            *run = match *run {
                (last, ..) if last == order(message) => *run,
                (_, volume, rounds) if volume == message.volume => {
                    (order(message), volume, rounds + 1)
                }
                _ => (order(message), message.volume, 1),
            };
        }
        let runs = runs.into_iter();
        runs.map(|(key, (.., rounds))| (key, rounds)).collect()
    }

    /// Counts the agent readings that are new but arrive after a newer one.
    fn late(sent: &[Received]) -> usize {
        let (mut seen, mut newest) = (BTreeSet::new(), BTreeMap::new());
        let mut late = 0;
        for message in sent {
            let Some(identity) = &message.identity else {
                continue;
            };
            let order = (identity.epoch, identity.seq);
            if seen.insert(identity.clone()) {
                let key = (&identity.reporter, &message.resource_id);
                let state = newest.entry(key).or_insert(order);
                late += usize::from(*state > order);
                *state = order.max(*state);
            }
        }
        late
    }

    async fn outcome(scratch: &Scratch, db: &Database) -> Outcome {
        let history = scratch.query_lines("SELECT message_id FROM sample").await;
        let count = history.len();
        let history: BTreeSet<String> = history.into_iter().collect();
        assert_eq!(history.len(), count, "something was stored twice");
        let states = db.fleet().await.unwrap().states.into_iter().map(|state| {
            let key = (state.reporter, state.resource_id);
            (key, (state.epoch, state.seq, state.volume, state.paths))
        });
        let paths = scratch
            .cells("SELECT observer, path, epoch, seq FROM ha_path")
            .await;
        let paths = paths.into_iter().map(|row| {
            let cell = |column: usize| row[column].clone().unwrap();
            let order = (cell(2).parse().unwrap(), cell(3).parse().unwrap());
            ((cell(0), cell(1)), order)
        });
        Outcome {
            history,
            states: states.collect(),
            paths: paths.collect(),
        }
    }

    /// Describes one batch: its size, whether the second collector stores it, and whether `store_states` is first
    /// called for all remaining messages.
    type Cut = (usize, bool, bool);

    /// Splits the messages into the batches that `cuts` describes, and stores each batch through one of two collectors.
    async fn run(scratch: &Scratch, dbs: &[Database; 2], sent: Vec<Received>, cuts: Vec<Cut>) {
        scratch.empty().await;
        let mut total = StoreReport::default();
        let mut rest = &sent[..];
        let is_shown_first = cuts.iter().any(|(.., first)| *first);
        for (size, second, first) in cuts.into_iter().chain([(usize::MAX, false, false)]) {
            let db = &dbs[usize::from(second)];
            if first {
                let all: Vec<_> = rest.iter().cloned().map(Arc::new).collect();
                db.store_states(&all).await.unwrap();
            }
            let (batch, later) = rest.split_at(size.min(rest.len()));
            rest = later;
            let report = db.store(batch).await.unwrap();
            assert_eq!(report.stored + report.duplicates, batch.len());
            total.stored += report.stored;
            total.late += report.late;
        }
        let expected = expected(&sent);
        assert_eq!(outcome(scratch, &dbs[0]).await, expected);
        let (received, is_in_order) = (rounds(&sent), sent.is_sorted_by_key(order));
        for state in dbs[0].fleet().await.unwrap().states {
            let received = received[&(state.reporter.clone(), state.resource_id.clone())];
            let is_right = if is_in_order {
                state.rounds == received
            } else {
                (1..=received).contains(&state.rounds)
            };
            assert!(is_right, "{received} rounds, and not {state:?}");
        }
        assert_eq!(total.stored, expected.history.len());
        if is_shown_first {
            assert!(total.late >= late(&sent), "the states were ahead");
        } else {
            assert_eq!(total.late, late(&sent));
        }
    }

    /// Generates series of messages with their batch boundaries.
    fn runs() -> impl Strategy<Value = (Vec<Received>, Vec<Cut>)> {
        let sent = prop::collection::vec(
            (
                0..2u8,
                1..4u64,
                1..9u64,
                any::<bool>(),
                prop::bool::weighted(0.9),
            ),
            1..60,
        );
        // Plain senders get their own message IDs, because no message is sent in both formats.
        let sent = (sent, any::<bool>()).prop_map(|(sent, is_in_order)| {
            let message = |sent| match sent {
                (_, epoch, seq, path, false) => message((9, epoch, seq, path, false)),
                numbered => message(numbered),
            };
            let mut sent: Vec<Received> = sent.into_iter().map(message).collect();
            if is_in_order {
                sent.sort_by_key(order);
            }
            sent
        });
        (
            sent,
            prop::collection::vec(
                (0..12usize, any::<bool>(), prop::bool::weighted(0.2)),
                0..12,
            ),
        )
    }

    on_each_engine! {
        async fn the_result_is_independent_of_order_duplicates_and_batching(scratch: Scratch) {
            let dbs = [
                scratch.open().await,
                Database::open(&scratch.url).await.unwrap(),
            ];
            let config = ProptestConfig { cases: 60, ..ProptestConfig::default() };
            // The test cases block on work that runs on this same runtime.
            tokio::task::block_in_place(|| {
                TestRunner::new(config)
                    .run(&runs(), |(sent, cuts)| {
                        Handle::current().block_on(run(&scratch, &dbs, sent, cuts));
                        Ok(())
                    })
                    .unwrap();
            });
        }
    }
}

mod contract {
    //! Extracts the queries from docs/reference/sql.md and runs them.

    use ha_db::Database;
    use ha_model::{Received, UtcTime, Value};

    use crate::support::store::*;

    /// Stores one host's readings. Each is given as its volume, the age of its timestamp and the age of its
    /// `recorded_at`. Ages are in seconds.
    async fn history(scratch: &Scratch, db: &Database, host: &str, readings: &[(f64, i64, i64)]) {
        let now = db.fleet().await.unwrap().now.unix_micros();
        for (seq, (volume, observed_ago, recorded_ago)) in (1..).zip(readings) {
            let at = UtcTime::from_unix_micros(now - observed_ago * 1_000_000);
            let received = Received {
                volume: Some(*volume),
                timestamp: Some(at),
                ..reading_of(host, EPOCH, seq)
            };
            db.store(&[received]).await.unwrap();
            let recorded = UtcTime::from_unix_micros(now - recorded_ago * 1_000_000);
            let recorded = scratch.moment(recorded);
            scratch
                .run(&format!(
                    "UPDATE sample SET recorded_at = '{recorded}' \
                     WHERE message_id = '{host}-{EPOCH}-{seq}'"
                ))
                .await;
        }
    }

    /// The latest readings of a 30 s source, newest first.
    fn rounds(volumes: &[f64], delay: i64) -> Vec<(f64, i64, i64)> {
        (0..)
            .zip(volumes)
            .map(|(round, volume)| (*volume, round * 30 + delay, round * 30))
            .collect()
    }

    on_each_engine! {
        async fn last_six_query_needs_six_recent_samples(scratch: Scratch) {
            let db = scratch.open().await;
            let down = [0.0; 6];
            for (host, readings) in [
                ("all-down", rounds(&down, 0)),
                ("all-up", rounds(&[1.0; 6], 0)),
                // The seventh sample is also recent, but only the newest six count.
                (
                    "recovered-before",
                    rounds(&[0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 1.0], 0),
                ),
                ("mixed", rounds(&[0.0, 0.0, 0.0, 1.0, 1.0, 1.0], 0)),
                ("five-down", rounds(&down[..5], 0)),
                ("silent-for-an-hour", vec![(0.0, 3600, 3600); 6]),
                ("spool-drained", vec![(0.0, 3600, 0); 6]),
                ("clock-ahead", vec![(0.0, -3600, 0); 6]),
                ("clock-ahead-and-silent", vec![(0.0, 0, 3600); 6]),
                ("clock-a-little-off", rounds(&down, 5)),
            ] {
                history(&scratch, &db, host, &readings).await;
            }
            assert_eq!(
                scratch.query_lines(query(&scratch, "last_six")).await,
                [
                    "all-down|6|0.0|down",
                    "all-up|6|1.0|up",
                    "clock-a-little-off|6|0.0|down",
                    "clock-ahead|0|NULL|unknown",
                    "clock-ahead-and-silent|0|NULL|unknown",
                    "five-down|5|0.0|unknown",
                    "mixed|6|0.5|mixed",
                    "recovered-before|6|0.0|down",
                    "silent-for-an-hour|0|NULL|unknown",
                    "spool-drained|0|NULL|unknown",
                ]
            );
        }
    }

    on_each_engine! {
        async fn last_six_query_groups_by_host_regardless_of_metadata(scratch: Scratch) {
            let db = scratch.open().await;
            history(&scratch, &db, "moved", &rounds(&[0.0; 4], 60)).await;
            let now = db.fleet().await.unwrap().now;
            for seq in [11, 12] {
                let received = Received {
                    volume: Some(0.0),
                    timestamp: Some(now),
                    metadata: Value::Map(vec![("cluster".into(), "green".into())]).into(),
                    ..reading_of("moved", EPOCH, seq)
                };
                db.store(&[received]).await.unwrap();
            }
            assert_eq!(scratch.query_lines(query(&scratch, "last_six")).await, ["moved|6|0.0|down"]);
        }
    }

    on_each_engine! {
        async fn a_host_is_in_the_cluster_of_its_last_sample(scratch: Scratch) {
            let db = scratch.open().await;
            let tagged = |host: &str, seq, cluster: &str| Received {
                metadata: Value::Map(vec![(
                    "user_metadata".into(),
                    Value::Map(vec![("cluster".into(), cluster.into())]),
                )]).into(),
                ..reading_of(host, EPOCH, seq)
            };
            db.store(&[
                tagged("a", 1, "blue"),
                tagged("b", 1, "blue"),
                tagged("b", 2, "green"),
                tagged("c", 1, "green"),
                tagged("c", 2, "blue"),
                tagged("c", 3, "green"),
                reading_of("untagged", EPOCH, 1),
            ])
            .await
            .unwrap();
            assert_eq!(
                scratch.query_lines(query(&scratch, "hosts_by_cluster")).await,
                ["a|blue", "b|green", "c|green"]
            );
        }
    }

    on_each_engine! {
        async fn present_query_computes_ages_by_the_database_clock(scratch: Scratch) {
            let db = scratch.open().await;
            for (host, volume) in [
                ("ahead", 1.0),
                ("down", 0.0),
                ("silent", 0.0),
                ("strange", 0.5),
                ("up", 1.0),
            ] {
                for seq in [1, 2] {
                    let received = Received {
                        volume: Some(volume),
                        metadata: Value::Map(vec![("cluster".into(), "blue".into())]).into(),
                        ..reading_of(host, EPOCH, seq)
                    };
                    db.store(&[received]).await.unwrap();
                }
            }
            // After the database's clock is set back by an hour, every reading is an hour in the future.
            for (host, seconds) in [("silent", -91), ("ahead", 3600)] {
                let change = format!(
                    "UPDATE ha_state_stored SET received_at = received_at + {seconds} * 1000000 \
                     WHERE observer = '{host}'"
                );
                scratch.run(&change).await;
            }
            let page = query(&scratch, "present");
            let verdicts =
                format!("SELECT host, value, cluster, rounds, verdict, reason FROM ({page}) AS page");
            assert_eq!(
                scratch.query_lines(&verdicts).await,
                [
                    "ahead|1.0|blue|2|unknown|clock_went_back",
                    "down|0.0|blue|2|down|NULL",
                    "silent|0.0|blue|2|unknown|stale",
                    "strange|0.5|blue|2|unknown|strange_value",
                    "up|1.0|blue|2|up|NULL",
                ]
            );
            let ages = format!(
                "SELECT age BETWEEN 0 AND 60, (SELECT now FROM ha_clock) - since BETWEEN 0 AND 60000000 \
                 FROM ({page}) AS page WHERE host = 'up'"
            );
            assert_eq!(scratch.query_lines(&ages).await, ["1|1"]);
            let paths = format!("SELECT observer, path FROM ({}) AS page", query(&scratch, "paths"));
            assert_eq!(
                scratch.query_lines(&paths).await,
                [
                    "ahead|storage",
                    "down|storage",
                    "silent|storage",
                    "strange|storage",
                    "up|storage"
                ]
            );
        }
    }

    on_each_engine! {
        async fn plain_samples_appear_in_last_six_but_not_in_current_state(scratch: Scratch) {
            let db = scratch.open().await;
            let now = db.fleet().await.unwrap().now;
            let old: Vec<Received> = (1..=6)
                .map(|seq| Received {
                    timestamp: Some(now),
                    ..as_plain_sample(reading(seq))
                })
                .collect();
            db.store(&old).await.unwrap();
            assert_eq!(scratch.query_lines(query(&scratch, "last_six")).await, ["node-1|6|1.0|up"]);
            assert_eq!(scratch.query_lines(query(&scratch, "present")).await, [""; 0]);
        }
    }

    /// A reading of a meter about a resource, with a volume.
    fn of(host: &str, epoch: u64, seq: u64, meter: &str, about: &str, volume: f64) -> Received {
        let mut received = reading_of(host, epoch, seq);
        received.meter.name = meter.to_owned();
        Received {
            volume: Some(volume),
            resource_id: about.to_owned(),
            metadata: Value::Map(vec![("reason".into(), "booted".into())]).into(),
            ..received
        }
    }

    fn instance(host: &str, seq: u64, uuid: &str) -> Received {
        of(host, EPOCH, seq, "instance.state", uuid, 1.0)
    }

    fn round(host: &str, seq: u64, instances: f64) -> Received {
        of(host, EPOCH, seq, "instance.round", host, instances)
    }

    on_each_engine! {
        async fn an_instance_is_gone_only_if_missing_from_a_complete_round(scratch: Scratch) {
            let db = scratch.open().await;
            let first = |host: &str| {
                vec![
                    instance(host, 1, "a"),
                    instance(host, 2, "b"),
                    round(host, 3, 2.0),
                ]
            };
            for (host, later) in [
                (
                    "complete",
                    vec![instance("complete", 4, "a"), round("complete", 5, 1.0)],
                ),
                ("empty", vec![round("empty", 4, 0.0)]),
                // Reading 5 was lost, and instance c started after the round.
                (
                    "lossy",
                    vec![
                        instance("lossy", 4, "a"),
                        round("lossy", 6, 2.0),
                        instance("lossy", 7, "c"),
                    ],
                ),
                // Instance a reports again after the round, which is still complete because all its readings arrived.
                (
                    "moved",
                    vec![
                        instance("moved", 4, "a"),
                        round("moved", 5, 1.0),
                        instance("moved", 6, "a"),
                    ],
                ),
                (
                    "restarted",
                    vec![of("restarted", EPOCH + 1, 1, "instance.state", "c", 1.0)],
                ),
                (
                    "failing",
                    vec![of(
                        "failing",
                        EPOCH,
                        4,
                        "pollster.failed",
                        "failing/instance.round",
                        16.0,
                    )],
                ),
                (
                    "recovered",
                    vec![
                        of(
                            "recovered",
                            EPOCH,
                            4,
                            "pollster.failed",
                            "recovered/instance.round",
                            16.0,
                        ),
                        instance("recovered", 5, "a"),
                        round("recovered", 6, 1.0),
                    ],
                ),
                ("silent", vec![]),
            ] {
                db.store(&first(host)).await.unwrap();
                db.store(&later).await.unwrap();
            }
            db.store(&[instance("unfinished", 1, "a")]).await.unwrap();
            scratch
                .run("UPDATE ha_state_stored SET received_at = received_at - 91000000 WHERE observer = 'silent'")
                .await;
            let page = query(&scratch, "instances");
            let all =
                format!("SELECT host, instance, coalesce(reason, place), place FROM ({page}) AS page");
            assert_eq!(
                scratch.query_lines(&all).await,
                [
                    "complete|a|there|there",
                    "complete|b|gone|gone",
                    "empty|a|gone|gone",
                    "empty|b|gone|gone",
                    "failing|a|probe_failed|there",
                    "failing|b|probe_failed|there",
                    "lossy|a|there|there",
                    "lossy|b|unconfirmed|unconfirmed",
                    "lossy|c|there|there",
                    "moved|a|there|there",
                    "moved|b|gone|gone",
                    "recovered|a|there|there",
                    "recovered|b|gone|gone",
                    "restarted|a|earlier_life|there",
                    "restarted|b|earlier_life|there",
                    "restarted|c|earlier_life|there",
                    "silent|a|stale|there",
                    "silent|b|stale|there",
                    "unfinished|a|there|there",
                ]
            );
            // Check how many readings of each host's newest round are missing.
            let fleet = db.fleet().await.unwrap();
            let rounds: std::collections::BTreeMap<_, _> = fleet
                .rounds
                .iter()
                .map(|round| (round.reporter.as_str(), (round.seq, round.missing)))
                .collect();
            assert_eq!(rounds["lossy"], (6, 1));
            assert_eq!(rounds["moved"], (5, 0));
        }
    }

    on_each_engine! {
        async fn a_round_with_an_invalid_instance_count_is_ignored(scratch: Scratch) {
            let db = scratch.open().await;
            for (host, volume) in [
                ("fraction", 0.5),
                ("huge", 1e300),
                ("more", 9.0),
                ("negative", -1.0),
            ] {
                db.store(&[instance(host, 1, "a"), round(host, 2, volume)])
                    .await
                    .unwrap();
            }
            assert_eq!(db.fleet().await.unwrap().rounds, []);
            let places = "SELECT DISTINCT place FROM ha_present WHERE meter = 'instance.state'";
            assert_eq!(scratch.query_lines(places).await, ["there"]);
        }
    }

    mod quick {
        use super::*;

        #[test]
        fn every_documented_query_is_named_and_tested() {
            let names: Vec<&str> = PAGE
                .split("```sql\n")
                .skip(1)
                .map(|block| block.lines().next().unwrap_or_default())
                .collect();
            assert_eq!(
                names,
                [
                    "-- name: present",
                    "-- name: paths",
                    "-- name: instances",
                    "-- name: dead_hosts",
                    "-- name: last_six",
                    "-- name: last_six (mysql)",
                    "-- name: hosts_by_cluster"
                ]
            );
        }
    }
}
