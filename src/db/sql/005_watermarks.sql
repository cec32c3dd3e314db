CREATE TABLE IF NOT EXISTS ha_watermark (
    id BIGINT NOT NULL,
    collector VARCHAR(255) NOT NULL,
    path VARCHAR(255) NOT NULL,
    believed_for BIGINT NOT NULL,
    oldest BIGINT NOT NULL,
    newest BIGINT NOT NULL,
    polls BIGINT NOT NULL,
    PRIMARY KEY (id)
) TABLE_OPTIONS;
CREATE TABLE IF NOT EXISTS ha_steady (
    observer VARCHAR(255) NOT NULL,
    epoch BIGINT NOT NULL,
    block BIGINT NOT NULL,
    first_seq BIGINT NOT NULL,
    watermark BIGINT NOT NULL,
    last_seq BIGINT NOT NULL,
    received_at BIGINT,
    polls BIGINT NOT NULL,
    is_open BIGINT NOT NULL,
    PRIMARY KEY (observer, epoch, block, first_seq, watermark),
    CONSTRAINT ix_ha_steady_watermark UNIQUE (watermark, is_open, observer, epoch, block, first_seq)
) TABLE_OPTIONS;
