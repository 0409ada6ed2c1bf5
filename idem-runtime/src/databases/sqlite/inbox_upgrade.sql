-- Version 2 of the inbox. Stop every process that uses it first, and run `idem migrate` afterwards.
-- Run this in one transaction, and skip it unless there is a table idem_inbox with the column is_fresh.
ALTER TABLE idem_inbox RENAME COLUMN is_fresh TO is_started;
ALTER TABLE idem_inbox RENAME COLUMN owner TO leased_by;
ALTER TABLE idem_inbox ADD COLUMN kind text NOT NULL DEFAULT '';
ALTER TABLE idem_inbox ADD COLUMN ordering_key text;
ALTER TABLE idem_inbox ADD COLUMN list text NOT NULL DEFAULT '';
ALTER TABLE idem_inbox ADD COLUMN not_before bigint;
ALTER TABLE idem_inbox ADD COLUMN held_up_by text;
ALTER TABLE idem_inbox ADD COLUMN held_at bigint;
ALTER TABLE idem_inbox ADD COLUMN awaited_row bigint;
ALTER TABLE idem_inbox ADD COLUMN waits_if_paused bigint;
DROP INDEX IF EXISTS idem_inbox_lane;
CREATE INDEX idem_inbox_lane ON idem_inbox (list, lane, not_before, id);
