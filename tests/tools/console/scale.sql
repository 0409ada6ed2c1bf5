-- A large store: 10,000,000 claims of a week, 1,000,000 letters, 1,000,000 waiting events, as many copies of sent events,
-- and 200,000 effects. Claims and events are spread evenly; letters come in incidents, the last of which has no keys.
CREATE TEMPORARY TABLE clock AS SELECT now() AS now, (extract(epoch FROM now()) * 1000)::int8 AS ms,
  ARRAY['billing', 'mail', 'orders', 'search', 'shipping'] AS consumers;

INSERT INTO processed_messages (consumer, message_id, processed_at)
SELECT consumers[n % 5 + 1], 'evt-' || lpad((n / 5)::text, 8, '0'), now - (10000000 - n) * interval '60 ms'
FROM clock, generate_series(1, 10000000) AS n;

INSERT INTO idem_dead_letters (consumer, message_id, state, attempts, first_at, last_at, error_group, error, headers, payload)
SELECT consumers[n / 50000 % 5 + 1], CASE WHEN n < 950000 THEN 'bad-' || n END, CASE WHEN n % 100000 = 0 THEN 'replay' ELSE 'dead' END,
  5, ms - 7200000 - (1000000 - n) * 500, ms - 7200000 - (1000000 - n) * 500, 'group' || n / 50000 || '-' || n % 3,
  convert_to('no account ' || n || ' in the ledger of this region', 'UTF8'), '',
  convert_to(format('{"id":"bad-%s","cents":%s,"note":"%s"}', n, n, repeat('x', 150)), 'UTF8')
FROM clock, generate_series(1, 1000000) AS n;

INSERT INTO outbox (id, aggregatetype, aggregateid, type, payload, key_hash, headers, published_at)
SELECT md5(n::text)::uuid, 'orders', 'order-' || n, 'orders.shipped', convert_to(format('{"note":"%s"}', repeat('x', 150)), 'UTF8'),
  n, format('{"causation-id":"evt-%s","content-type":"application/json"}', lpad((n * 2)::text, 8, '0')), ms - (1000000 - n) * 600
FROM clock, generate_series(1, 1000000) AS n;

INSERT INTO idem_outbox_sent (id, aggregatetype, aggregateid, type, payload, key_hash, headers, published_at, sent_at)
SELECT md5(id::text)::uuid, aggregatetype, aggregateid, type, payload, key_hash, headers, published_at, published_at + 20
FROM outbox ORDER BY position;

INSERT INTO idem_outbox_blocks (position, key_hash, holds, attempts, due_at, error)
SELECT n, n, n, 10, CASE WHEN n % 4000 = 0 THEN ms + 60000 END, 'the broker refused the event: too large'
FROM clock, generate_series(2000, 1000000, 2000) AS n;

INSERT INTO idem_effects (consumer, message_id, effect, state, effect_key, ends_at, seen_at, first_at, applied, request)
SELECT 'billing', CASE WHEN n % 100 = 0 THEN 'bad-' || n ELSE 'evt-' || lpad((n * 10)::text, 8, '0') END, 'charge', 'started',
  lpad(n::text, 26, '0'), 0, ms, ms - (200000 - n) * 3000, (n % 100 <> 0 AND n < 198000)::int, n::text
FROM clock, generate_series(1, 200000) AS n;
