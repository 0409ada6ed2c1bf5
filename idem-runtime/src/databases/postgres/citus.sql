-- Makes Citus commit in two phases whenever a transaction writes a claim or an event.
DO $$
DECLARE
  target record;
  helper text;
BEGIN
  FOR target IN
    SELECT oid::regclass AS name, relnamespace::regnamespace AS schema FROM pg_class
    WHERE oid IN (to_regclass('processed_messages'), to_regclass('processed_messages_by_day'), to_regclass('outbox'))
      AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = pg_class.oid AND attname IN ('message_id', 'key_hash'))
      AND NOT EXISTS (SELECT FROM pg_dist_partition WHERE logicalrelid = pg_class.oid)
  LOOP
    helper := target.schema || '.idem_two_phase';
    IF to_regclass(helper) IS NULL THEN
      EXECUTE format('CREATE TABLE %1$s (unused int); GRANT DELETE ON %1$s TO PUBLIC', helper);
      PERFORM citus_add_local_table_to_metadata(helper);
    END IF;
    EXECUTE format('CREATE OR REPLACE FUNCTION %s() RETURNS trigger LANGUAGE plpgsql AS %L',
      helper, format('BEGIN DELETE FROM %s; RETURN NULL; END', helper));
    EXECUTE format('CREATE OR REPLACE TRIGGER idem_two_phase AFTER INSERT OR UPDATE ON %s EXECUTE FUNCTION %s()',
      target.name, helper);
  END LOOP;
END $$;
