CREATE TABLE ha_state (
    observer VARCHAR(255) NOT NULL,
    meter VARCHAR(255) NOT NULL,
    resource_id VARCHAR(255) NOT NULL,
    epoch BIGINT NOT NULL,
    seq BIGINT NOT NULL,
    volume DOUBLE NOT NULL,
    since BIGINT NOT NULL,
    since_epoch BIGINT NOT NULL,
    since_seq BIGINT NOT NULL,
    rounds BIGINT NOT NULL,
    observed_at BIGINT NOT NULL,
    received_at BIGINT NOT NULL,
    believed_for BIGINT NOT NULL,
    confirmed_at BIGINT,
    history_at BIGINT,
    history_volume DOUBLE,
    round BIGINT,
    round_place BIGINT,
    round_before BIGINT,
    tags BIGINT,
    quality VARCHAR(32) NOT NULL,
    cluster VARCHAR(255),
    metadata MEDIUMTEXT NOT NULL,
    paths MEDIUMTEXT NOT NULL,
    PRIMARY KEY (observer, meter, resource_id),
    KEY ix_ha_state_meter (meter, observer)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=OUR_COLLATION;
CREATE TABLE ha_round (
    observer VARCHAR(255) NOT NULL,
    round BIGINT NOT NULL,
    epoch BIGINT NOT NULL,
    first_seq BIGINT NOT NULL,
    observed_at BIGINT NOT NULL,
    received_at BIGINT NOT NULL,
    believed_for BIGINT NOT NULL,
    count BIGINT NOT NULL,
    paths MEDIUMTEXT NOT NULL,
    volumes MEDIUMTEXT NOT NULL,
    PRIMARY KEY (observer, round)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=OUR_COLLATION;
CREATE TABLE ha_change (
    id BIGINT NOT NULL AUTO_INCREMENT,
    since BIGINT NOT NULL,
    observer VARCHAR(255) NOT NULL,
    meter VARCHAR(255) NOT NULL,
    resource_id VARCHAR(255) NOT NULL,
    epoch BIGINT NOT NULL,
    seq BIGINT NOT NULL,
    volume DOUBLE NOT NULL,
    before_volume DOUBLE,
    before_until BIGINT,
    PRIMARY KEY (id),
    KEY ix_ha_change_since (since),
    KEY ix_ha_change_observer (observer, since)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=OUR_COLLATION;
CREATE TABLE ha_notification (
    message_id VARCHAR(255) NOT NULL,
    sent_at BIGINT NOT NULL,
    event VARCHAR(64) NOT NULL,
    host VARCHAR(255),
    destination VARCHAR(255),
    instance_id VARCHAR(255),
    display_name VARCHAR(255),
    reason VARCHAR(255),
    PRIMARY KEY (message_id),
    KEY ix_ha_notification_sent_at (sent_at)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=OUR_COLLATION;
CREATE TABLE ha_observer (
    observer VARCHAR(255) NOT NULL,
    epoch BIGINT NOT NULL,
    seq BIGINT NOT NULL,
    began_at BIGINT NOT NULL,
    observed_at BIGINT NOT NULL,
    received_at BIGINT NOT NULL,
    believed_for BIGINT NOT NULL,
    collector VARCHAR(255) NOT NULL,
    rival_epoch BIGINT,
    rival_at BIGINT,
    clock_off_at BIGINT,
    PRIMARY KEY (observer)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=OUR_COLLATION;
CREATE TABLE ha_path (
    observer VARCHAR(255) NOT NULL,
    path VARCHAR(255) NOT NULL,
    epoch BIGINT NOT NULL,
    seq BIGINT NOT NULL,
    received_at BIGINT NOT NULL,
    PRIMARY KEY (observer, path)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=OUR_COLLATION;
CREATE TABLE ha_collector (
    collector VARCHAR(255) NOT NULL,
    sent_at BIGINT NOT NULL,
    stored_at BIGINT NOT NULL,
    listened_since BIGINT NOT NULL,
    listened_until BIGINT NOT NULL,
    hosts BIGINT NOT NULL,
    refused TEXT NOT NULL,
    PRIMARY KEY (collector)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=OUR_COLLATION;
CREATE TABLE ha_instance_round (
    observer VARCHAR(255) NOT NULL,
    epoch BIGINT NOT NULL,
    seq BIGINT NOT NULL,
    instances BIGINT NOT NULL,
    missing BIGINT NOT NULL,
    received_at BIGINT NOT NULL,
    PRIMARY KEY (observer, epoch, seq)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=OUR_COLLATION;
CREATE TABLE ha_seen (
    observer VARCHAR(255) NOT NULL,
    epoch BIGINT NOT NULL,
    runs LONGBLOB NOT NULL,
    seen_at BIGINT NOT NULL,
    retired_seq BIGINT NOT NULL DEFAULT 0,
    PRIMARY KEY (observer, epoch)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=OUR_COLLATION;
CREATE TABLE ha_seen_message (
    message_id VARCHAR(128) NOT NULL,
    seen_at BIGINT NOT NULL,
    PRIMARY KEY (message_id),
    KEY ix_ha_seen_message_seen_at (seen_at)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=OUR_COLLATION;
CREATE TABLE ha_host_key (
    number BIGINT NOT NULL,
    first_used_at BIGINT NOT NULL,
    last_used_at BIGINT NOT NULL,
    PRIMARY KEY (observer, number)
) ENGINE=InnoDB SELECT IFNULL(resource_id, '') AS observer,
    0 AS number, 0 AS first_used_at, 0 AS last_used_at FROM resource WHERE FALSE;
CREATE TABLE ha_quarantine (
    id BIGINT NOT NULL AUTO_INCREMENT,
    quarantined_at BIGINT NOT NULL,
    digest CHAR(32) NOT NULL,
    reason VARCHAR(64) NOT NULL,
    detail TEXT NOT NULL,
    observer VARCHAR(255),
    meter VARCHAR(255) NOT NULL,
    resource_id VARCHAR(255) NOT NULL,
    message_id VARCHAR(128) NOT NULL,
    message MEDIUMTEXT NOT NULL,
    PRIMARY KEY (id),
    UNIQUE KEY ix_ha_quarantine_digest (digest)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=OUR_COLLATION;
CREATE TABLE ha_writer (
    id INT NOT NULL,
    writer VARCHAR(64) NOT NULL,
    PRIMARY KEY (id)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=OUR_COLLATION;
INSERT IGNORE INTO ha_writer (id, writer) VALUES (1, '');
CREATE TABLE ha_gnocchi (
    id INT NOT NULL,
    sent_id BIGINT NOT NULL,
    collector VARCHAR(255) NOT NULL,
    claimed_at BIGINT NOT NULL,
    PRIMARY KEY (id)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=OUR_COLLATION;
