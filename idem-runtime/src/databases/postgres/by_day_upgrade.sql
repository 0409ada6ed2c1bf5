ALTER TABLE ONLY processed_messages_by_day ALTER COLUMN processed_at SET DEFAULT clock_timestamp();
