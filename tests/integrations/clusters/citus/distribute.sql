-- Distributes each table that the handlers of a suite write, by its first column, as soon as a test creates it. The
-- suites for PostgreSQL then run unchanged, and their deliveries commit in two phases. `conflicts` stays on the
-- coordinator, because its tests need an isolation level, which Citus does not pass on to workers.
SET citus.enable_ddl_propagation = off;

CREATE OR REPLACE FUNCTION public.idem_distribute() RETURNS event_trigger LANGUAGE plpgsql SET citus.shard_count = 2 AS $$
BEGIN
  PERFORM create_distributed_table(objid::regclass, attname)
  FROM pg_event_trigger_ddl_commands() JOIN pg_class ON pg_class.oid = objid JOIN pg_attribute ON attrelid = objid AND attnum = 1
  WHERE relname IN ('effects', 'log', 'receipts', 'stock', 'orders', 'parts') AND schema_name LIKE 'idem\_%';
END $$;

DROP EVENT TRIGGER IF EXISTS idem_distribute;
CREATE EVENT TRIGGER idem_distribute ON ddl_command_end WHEN TAG IN ('CREATE TABLE') EXECUTE FUNCTION public.idem_distribute();
