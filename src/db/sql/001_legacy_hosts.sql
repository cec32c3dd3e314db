CREATE TABLE ha_legacy_host (
    observer VARCHAR(255) NOT NULL,
    keys_used_until BIGINT NOT NULL,
    PRIMARY KEY (observer)
) TABLE_OPTIONS;
