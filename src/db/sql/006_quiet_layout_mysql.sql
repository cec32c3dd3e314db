-- Exchanges three tables for views, so that readers never find a name missing. It can be repeated until the RENAME
-- has succeeded, and must not run after that.
DROP TABLE IF EXISTS ha_state_spare;
DROP TABLE IF EXISTS ha_observer_spare;
DROP TABLE IF EXISTS ha_path_spare;
-- A view's table must exist when the view is created, so create empty placeholders.
CREATE TABLE IF NOT EXISTS ha_state_stored LIKE ha_state;
CREATE TABLE IF NOT EXISTS ha_observer_stored LIKE ha_observer;
CREATE TABLE IF NOT EXISTS ha_path_stored LIKE ha_path;
-- A view refers to its table by name, and will read whichever table has that name. The real definitions follow
-- after the last migration.
CREATE OR REPLACE ALGORITHM = MERGE SQL SECURITY INVOKER VIEW ha_state_next AS SELECT * FROM ha_state_stored;
CREATE OR REPLACE ALGORITHM = MERGE SQL SECURITY INVOKER VIEW ha_observer_next AS SELECT * FROM ha_observer_stored;
CREATE OR REPLACE ALGORITHM = MERGE SQL SECURITY INVOKER VIEW ha_path_next AS SELECT * FROM ha_path_stored;
-- In one atomic step, move each placeholder aside, the table into its place, and the view into the table's.
RENAME TABLE
    ha_state_stored TO ha_state_spare, ha_state TO ha_state_stored, ha_state_next TO ha_state,
    ha_observer_stored TO ha_observer_spare, ha_observer TO ha_observer_stored, ha_observer_next TO ha_observer,
    ha_path_stored TO ha_path_spare, ha_path TO ha_path_stored, ha_path_next TO ha_path;
