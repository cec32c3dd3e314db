CREATE TABLE IF NOT EXISTS ha_lease (
    id BIGINT NOT NULL,
    token BIGINT NOT NULL,
    revision BIGINT NOT NULL,
    holder VARCHAR(64),
    host VARCHAR(255),
    renewed_at BIGINT NOT NULL,
    expires_at BIGINT NOT NULL,
    settled_at BIGINT NOT NULL,
    longest_effect BIGINT NOT NULL,
    PRIMARY KEY (id)
) TABLE_OPTIONS;
INSERT INTO ha_lease (id, token, revision, renewed_at, expires_at, settled_at, longest_effect)
    SELECT 1, 0, 0, 0, 0, 0, 0 FROM (SELECT 1 AS id) AS one WHERE NOT EXISTS (SELECT 1 FROM ha_lease);
CREATE TABLE IF NOT EXISTS ha_decider (
    holder VARCHAR(64) NOT NULL,
    host VARCHAR(255) NOT NULL,
    version VARCHAR(64) NOT NULL,
    seen_at BIGINT NOT NULL,
    status LONGTEXT NOT NULL,
    PRIMARY KEY (holder)
) TABLE_OPTIONS;
CREATE TABLE IF NOT EXISTS ha_decider_record (
    kind VARCHAR(32) NOT NULL,
    name VARCHAR(255) NOT NULL,
    record LONGTEXT NOT NULL,
    PRIMARY KEY (kind, name)
) TABLE_OPTIONS;
CREATE TABLE IF NOT EXISTS ha_incident (
    id BIGINT NOT NULL,
    host VARCHAR(255) NOT NULL,
    cluster VARCHAR(255) NOT NULL,
    state VARCHAR(32) NOT NULL,
    verdict VARCHAR(32) NOT NULL,
    failed_at BIGINT NOT NULL,
    opened_at BIGINT NOT NULL,
    fenced_at BIGINT,
    closed_at BIGINT,
    record LONGTEXT NOT NULL,
    PRIMARY KEY (id),
    CONSTRAINT ix_ha_incident_closed_at UNIQUE (closed_at, id)
) TABLE_OPTIONS;
CREATE TABLE IF NOT EXISTS ha_journal (
    id BIGINT NOT NULL,
    recorded_at BIGINT NOT NULL,
    token BIGINT NOT NULL,
    host VARCHAR(255) NOT NULL,
    incident BIGINT,
    kind VARCHAR(32) NOT NULL,
    message LONGTEXT NOT NULL,
    assessment BIGINT,
    PRIMARY KEY (id),
    CONSTRAINT ix_ha_journal_recorded_at UNIQUE (recorded_at, id),
    CONSTRAINT ix_ha_journal_incident UNIQUE (incident, id),
    CONSTRAINT ix_ha_journal_assessment UNIQUE (assessment, id)
) TABLE_OPTIONS;
CREATE TABLE IF NOT EXISTS ha_assessment (
    id BIGINT NOT NULL,
    recorded_at BIGINT NOT NULL,
    host VARCHAR(255) NOT NULL,
    basis LONGTEXT NOT NULL,
    PRIMARY KEY (id),
    CONSTRAINT ix_ha_assessment_recorded_at UNIQUE (recorded_at, id),
    CONSTRAINT ix_ha_assessment_host UNIQUE (host, recorded_at, id)
) TABLE_OPTIONS;
CREATE TABLE IF NOT EXISTS ha_command (
    id BIGINT NOT NULL,
    expires_at BIGINT NOT NULL,
    command LONGTEXT NOT NULL,
    response LONGTEXT,
    PRIMARY KEY (id)
) TABLE_OPTIONS;
CREATE TABLE IF NOT EXISTS ha_decider_data (
    kind VARCHAR(32) NOT NULL,
    name VARCHAR(255) NOT NULL,
    updated_at BIGINT NOT NULL,
    body LONGTEXT NOT NULL,
    PRIMARY KEY (kind, name)
) TABLE_OPTIONS;
