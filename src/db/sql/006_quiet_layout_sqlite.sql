-- Without the pragma, SQLite would rewrite an operator's own views to read the renamed tables, which lack the
-- repeats of unchanged readings.
PRAGMA legacy_alter_table = ON;
ALTER TABLE ha_state RENAME TO ha_state_stored;
ALTER TABLE ha_observer RENAME TO ha_observer_stored;
ALTER TABLE ha_path RENAME TO ha_path_stored;
