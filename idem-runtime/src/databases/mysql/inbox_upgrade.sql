-- Version 2 of the inbox. Stop every process that uses it first, and run `idem migrate` afterwards.
-- Skip this unless there is a table idem_inbox with the column is_fresh.
ALTER TABLE idem_inbox
  RENAME COLUMN is_fresh TO is_started,
  RENAME COLUMN owner TO leased_by,
  ADD COLUMN kind varbinary(255) NOT NULL DEFAULT '',
  ADD COLUMN ordering_key varbinary(1024),
  ADD COLUMN list varbinary(255) NOT NULL DEFAULT '',
  ADD COLUMN not_before bigint,
  ADD COLUMN held_up_by varbinary(255),
  ADD COLUMN held_at bigint,
  ADD COLUMN awaited_row bigint,
  ADD COLUMN waits_if_paused bigint,
  DROP KEY idem_inbox_lane,
  ADD KEY idem_inbox_lane (list, lane, not_before, id);
