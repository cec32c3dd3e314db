CREATE TABLE IF NOT EXISTS ha_outage (
    id BIGINT NOT NULL,
    instance VARCHAR(255) NOT NULL,
    name VARCHAR(255) NOT NULL,
    project VARCHAR(255) NOT NULL,
    host VARCHAR(255) NOT NULL,
    cause VARCHAR(32) NOT NULL,
    started_at BIGINT NOT NULL,
    state VARCHAR(32) NOT NULL,
    ended_at BIGINT,
    resumed_on VARCHAR(255),
    incident BIGINT,
    remaining VARCHAR(255) NOT NULL,
    PRIMARY KEY (id),
    CONSTRAINT ix_ha_outage_ended_at UNIQUE (ended_at, id),
    CONSTRAINT ix_ha_outage_instance UNIQUE (instance, id),
    CONSTRAINT ix_ha_outage_incident UNIQUE (incident, id)
) TABLE_OPTIONS;
