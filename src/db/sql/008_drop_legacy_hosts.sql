DROP TABLE IF EXISTS ha_legacy_host;
