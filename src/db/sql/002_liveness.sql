CREATE TABLE IF NOT EXISTS ha_listener (
    collector VARCHAR(255) NOT NULL,
    path VARCHAR(255) NOT NULL,
    listened_since BIGINT NOT NULL,
    listened_until BIGINT NOT NULL,
    received_at BIGINT NOT NULL,
    timeout BIGINT NOT NULL,
    hosts BIGINT NOT NULL,
    is_remote BIGINT NOT NULL,
    PRIMARY KEY (collector, path)
) TABLE_OPTIONS;
CREATE TABLE IF NOT EXISTS ha_liveness (
    observer VARCHAR(255) NOT NULL,
    silent_since BIGINT,
    silent_until BIGINT,
    unusable_at BIGINT,
    unusable_reason VARCHAR(64),
    ping_failed_at BIGINT,
    PRIMARY KEY (observer)
) TABLE_OPTIONS;
CREATE TABLE IF NOT EXISTS ha_host_alias (
    alias VARCHAR(255) NOT NULL,
    observer VARCHAR(255) NOT NULL,
    PRIMARY KEY (alias)
) TABLE_OPTIONS;
CREATE TABLE IF NOT EXISTS ha_maintenance (
    observer VARCHAR(255) NOT NULL,
    set_at BIGINT NOT NULL,
    expires_at BIGINT NOT NULL,
    reason VARCHAR(255) NOT NULL,
    set_by VARCHAR(255) NOT NULL,
    PRIMARY KEY (observer)
) TABLE_OPTIONS;
