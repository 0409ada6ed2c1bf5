-- Version 2 of the inbox. Stop every process that uses it first, and run `idem migrate` afterwards.
DO $$ BEGIN
  IF EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass('idem_inbox') AND attname = 'is_fresh') THEN
    ALTER TABLE idem_inbox RENAME COLUMN is_fresh TO is_started;
    ALTER TABLE idem_inbox RENAME COLUMN owner TO leased_by;
    ALTER TABLE idem_inbox
      ADD COLUMN kind text COLLATE "C" NOT NULL DEFAULT '',
      ADD COLUMN ordering_key text COLLATE "C",
      ADD COLUMN list text COLLATE "C" NOT NULL DEFAULT '',
      ADD COLUMN not_before bigint,
      ADD COLUMN held_up_by text COLLATE "C",
      ADD COLUMN held_at bigint,
      ADD COLUMN awaited_row bigint,
      ADD COLUMN waits_if_paused bigint;
    DROP INDEX IF EXISTS idem_inbox_lane;
    CREATE INDEX idem_inbox_lane ON idem_inbox (list, lane, not_before, id);
  END IF;
END $$;
