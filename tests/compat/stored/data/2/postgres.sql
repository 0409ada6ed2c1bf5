-- Written by `tests/compat/stored/write.py 2 d53229e`. Do not edit.
CREATE TABLE idem_attempts (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    version text NOT NULL COLLATE pg_catalog."C",
    failures bigint DEFAULT 0 NOT NULL,
    crashes bigint DEFAULT 0 NOT NULL,
    run bigint,
    first_at bigint NOT NULL,
    last_at bigint NOT NULL
);
CREATE TABLE idem_dead_letters (
    id bigint NOT NULL,
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text COLLATE pg_catalog."C",
    business_key text COLLATE pg_catalog."C",
    version bigint,
    is_gapless bigint DEFAULT 0 NOT NULL,
    state text NOT NULL COLLATE pg_catalog."C",
    revision bigint DEFAULT 0 NOT NULL,
    attempts bigint DEFAULT 0 NOT NULL,
    crashes bigint DEFAULT 0 NOT NULL,
    rate bigint,
    first_at bigint NOT NULL,
    last_at bigint NOT NULL,
    error_group text NOT NULL COLLATE pg_catalog."C",
    error bytea,
    headers bytea,
    payload bytea,
    corrected bytea
);
ALTER TABLE idem_dead_letters ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME idem_dead_letters_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE idem_effects (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    effect text NOT NULL COLLATE pg_catalog."C",
    day bigint,
    state text NOT NULL COLLATE pg_catalog."C",
    generation bigint DEFAULT 0 NOT NULL,
    effect_key text NOT NULL COLLATE pg_catalog."C",
    owner bigint DEFAULT 0 NOT NULL,
    token bigint DEFAULT 0 NOT NULL,
    ends_at bigint NOT NULL,
    age bigint DEFAULT 0 NOT NULL,
    seen_at bigint NOT NULL,
    max_age bigint,
    first_at bigint NOT NULL,
    applied bigint DEFAULT 0 NOT NULL,
    fingerprint text COLLATE pg_catalog."C",
    request text,
    result text,
    error text
);
CREATE TABLE idem_effects_archive (
    id bigint NOT NULL,
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    effect text NOT NULL COLLATE pg_catalog."C",
    effect_key text NOT NULL COLLATE pg_catalog."C",
    state text NOT NULL COLLATE pg_catalog."C",
    request text,
    result text,
    first_at bigint NOT NULL,
    archived_at bigint NOT NULL
);
ALTER TABLE idem_effects_archive ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME idem_effects_archive_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE idem_leases (
    name text NOT NULL COLLATE pg_catalog."C",
    owner bigint NOT NULL,
    token bigint NOT NULL,
    ends_at bigint NOT NULL
);
CREATE TABLE idem_outbox_blocks (
    "position" bigint NOT NULL,
    key_hash bigint NOT NULL,
    holds bigint,
    follows bigint DEFAULT 0 NOT NULL,
    attempts bigint DEFAULT 0 NOT NULL,
    due_at bigint,
    retried_at bigint DEFAULT 0 NOT NULL,
    error text
);
CREATE TABLE idem_outbox_sent (
    "position" bigint NOT NULL,
    id uuid NOT NULL,
    aggregatetype text NOT NULL,
    aggregateid text,
    type text NOT NULL,
    payload bytea NOT NULL,
    key_hash bigint NOT NULL,
    headers text NOT NULL,
    published_at bigint NOT NULL,
    sent_at bigint NOT NULL
);
ALTER TABLE idem_outbox_sent ALTER COLUMN "position" ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME idem_outbox_sent_position_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE outbox (
    id uuid NOT NULL,
    aggregatetype text NOT NULL,
    aggregateid text,
    type text NOT NULL,
    payload bytea NOT NULL,
    "position" bigint NOT NULL,
    key_hash bigint NOT NULL,
    headers text NOT NULL,
    published_at bigint NOT NULL,
    not_before bigint
);
ALTER TABLE outbox ALTER COLUMN "position" ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME outbox_position_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE processed_messages (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    processed_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    version bigint,
    fingerprint bytea,
    result text
);
CREATE TABLE processed_messages_by_day (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    day date NOT NULL,
    processed_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    fingerprint bytea,
    result text
)
PARTITION BY RANGE (day);
COMMENT ON COLUMN processed_messages_by_day.day IS 'idem has made the days up to 2027-01-02, and makes none of them again';
CREATE TABLE processed_messages_2026_12_23 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    day date NOT NULL,
    processed_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    fingerprint bytea,
    result text
);
CREATE TABLE processed_messages_2026_12_24 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    day date NOT NULL,
    processed_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    fingerprint bytea,
    result text
);
CREATE TABLE processed_messages_2026_12_25 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    day date NOT NULL,
    processed_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    fingerprint bytea,
    result text
);
CREATE TABLE processed_messages_2026_12_26 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    day date NOT NULL,
    processed_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    fingerprint bytea,
    result text
);
CREATE TABLE processed_messages_2026_12_27 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    day date NOT NULL,
    processed_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    fingerprint bytea,
    result text
);
CREATE TABLE processed_messages_2026_12_28 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    day date NOT NULL,
    processed_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    fingerprint bytea,
    result text
);
COMMENT ON COLUMN processed_messages_2026_12_28.day IS 'idem has made the days up to 2026-12-27, and makes none of them again';
CREATE TABLE processed_messages_2026_12_29 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    day date NOT NULL,
    processed_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    fingerprint bytea,
    result text
);
COMMENT ON COLUMN processed_messages_2026_12_29.day IS 'idem has made the days up to 2026-12-27, and makes none of them again';
CREATE TABLE processed_messages_2026_12_30 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    day date NOT NULL,
    processed_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    fingerprint bytea,
    result text
);
COMMENT ON COLUMN processed_messages_2026_12_30.day IS 'idem has made the days up to 2026-12-27, and makes none of them again';
CREATE TABLE processed_messages_2026_12_31 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    day date NOT NULL,
    processed_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    fingerprint bytea,
    result text
);
COMMENT ON COLUMN processed_messages_2026_12_31.day IS 'idem has made the days up to 2026-12-27, and makes none of them again';
CREATE TABLE processed_messages_2027_01_01 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    day date NOT NULL,
    processed_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    fingerprint bytea,
    result text
);
COMMENT ON COLUMN processed_messages_2027_01_01.day IS 'idem has made the days up to 2026-12-27, and makes none of them again';
CREATE TABLE processed_messages_2027_01_02 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    day date NOT NULL,
    processed_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    fingerprint bytea,
    result text
);
COMMENT ON COLUMN processed_messages_2027_01_02.day IS 'idem has made the days up to 2026-12-27, and makes none of them again';
CREATE TABLE processed_messages_archive (
    id bigint NOT NULL,
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    day date,
    processed_at timestamp with time zone NOT NULL,
    fingerprint bytea,
    result text,
    archived_at timestamp with time zone DEFAULT now() NOT NULL
);
ALTER TABLE processed_messages_archive ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME processed_messages_archive_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
ALTER TABLE ONLY processed_messages_by_day ATTACH PARTITION processed_messages_2026_12_23 FOR VALUES FROM ('2026-12-23') TO ('2026-12-24');
ALTER TABLE ONLY processed_messages_by_day ATTACH PARTITION processed_messages_2026_12_24 FOR VALUES FROM ('2026-12-24') TO ('2026-12-25');
ALTER TABLE ONLY processed_messages_by_day ATTACH PARTITION processed_messages_2026_12_25 FOR VALUES FROM ('2026-12-25') TO ('2026-12-26');
ALTER TABLE ONLY processed_messages_by_day ATTACH PARTITION processed_messages_2026_12_26 FOR VALUES FROM ('2026-12-26') TO ('2026-12-27');
ALTER TABLE ONLY processed_messages_by_day ATTACH PARTITION processed_messages_2026_12_27 FOR VALUES FROM ('2026-12-27') TO ('2026-12-28');
ALTER TABLE ONLY processed_messages_by_day ATTACH PARTITION processed_messages_2026_12_28 FOR VALUES FROM ('2026-12-28') TO ('2026-12-29');
ALTER TABLE ONLY processed_messages_by_day ATTACH PARTITION processed_messages_2026_12_29 FOR VALUES FROM ('2026-12-29') TO ('2026-12-30');
ALTER TABLE ONLY processed_messages_by_day ATTACH PARTITION processed_messages_2026_12_30 FOR VALUES FROM ('2026-12-30') TO ('2026-12-31');
ALTER TABLE ONLY processed_messages_by_day ATTACH PARTITION processed_messages_2026_12_31 FOR VALUES FROM ('2026-12-31') TO ('2027-01-01');
ALTER TABLE ONLY processed_messages_by_day ATTACH PARTITION processed_messages_2027_01_01 FOR VALUES FROM ('2027-01-01') TO ('2027-01-02');
ALTER TABLE ONLY processed_messages_by_day ATTACH PARTITION processed_messages_2027_01_02 FOR VALUES FROM ('2027-01-02') TO ('2027-01-03');
INSERT INTO idem_attempts VALUES ('letters', 'failing', '-', 2, 0, NULL, 1798285639085, 1798285639092);
INSERT INTO idem_dead_letters OVERRIDING SYSTEM VALUE VALUES (1, 'letters', 'dead', NULL, NULL, 0, 'dead', 0, 1, 0, NULL, 1798285638912, 1798285638922, '74655c4620', '\x6e6f206163636f756e7420343034', '\x31343a636f7272656c6174696f6e2d6964393a726571756573742d31363a74656e616e74343a61636d65363a62696e617279333a00ff0a', '\x64656164', NULL);
INSERT INTO idem_dead_letters OVERRIDING SYSTEM VALUE VALUES (5, 'letters.actions', 'action', '|action|1', NULL, 0, 'dead', 0, 1, 0, NULL, 1798285638997, 1798285639007, '74655c4620', '\x6e6f206163636f756e7420343034', '\x31343a636f7272656c6174696f6e2d6964393a726571756573742d31363a74656e616e74343a61636d65363a62696e617279333a00ff0a', '\x616374696f6e', NULL);
INSERT INTO idem_dead_letters OVERRIDING SYSTEM VALUE VALUES (6, 'letters.versions', 'order-1', NULL, 2, 1, 'dead', 0, 1, 0, NULL, 1798285639020, 1798285639028, '74655c4620', '\x6e6f206163636f756e7420343034', '\x31343a636f7272656c6174696f6e2d6964393a726571756573742d31363a74656e616e74343a61636d65363a62696e617279333a00ff0a', '\x32', NULL);
INSERT INTO idem_dead_letters OVERRIDING SYSTEM VALUE VALUES (7, 'letters.versions', 'order-1', NULL, 3, 1, 'waiting', 0, 0, 0, NULL, 1798285639045, 1798285639045, 'a921ccbb35', '\x776169747320666f72207468652064656164206c6574746572206f6620616e206561726c6965722076657273696f6e', '\x31343a636f7272656c6174696f6e2d6964393a726571756573742d31363a74656e616e74343a61636d65363a62696e617279333a00ff0a', '\x33', NULL);
INSERT INTO idem_dead_letters OVERRIDING SYSTEM VALUE VALUES (9, 'letters', NULL, NULL, NULL, 0, 'dead', 0, 1, 0, NULL, 1798285639109, 1798285639109, '47b24daf88', '\x6e6f74204a534f4e', '\x', '\x6e6f206b6579', NULL);
INSERT INTO idem_dead_letters OVERRIDING SYSTEM VALUE VALUES (2, 'letters', 'marked', NULL, NULL, 0, 'replay', 1, 1, 0, 1000, 1798285638938, 1798285638949, '74655c4620', '\x6e6f206163636f756e7420343034', '\x31343a636f7272656c6174696f6e2d6964393a726571756573742d31363a74656e616e74343a61636d65363a62696e617279333a00ff0a', '\x6d61726b6564', NULL);
INSERT INTO idem_dead_letters OVERRIDING SYSTEM VALUE VALUES (3, 'letters', 'corrected', NULL, NULL, 0, 'replay', 1, 1, 0, NULL, 1798285638957, 1798285638969, '74655c4620', '\x6e6f206163636f756e7420343034', '\x31343a636f7272656c6174696f6e2d6964393a726571756573742d31363a74656e616e74343a61636d65363a62696e617279333a00ff0a', '\x636f72726563746564', '\x636f72726563746564');
INSERT INTO idem_dead_letters OVERRIDING SYSTEM VALUE VALUES (4, 'letters', 'archived', NULL, NULL, 0, 'archived', 1, 1, 0, NULL, 1798285638978, 1798285638984, '74655c4620', '\x6e6f206163636f756e7420343034', '\x31343a636f7272656c6174696f6e2d6964393a726571756573742d31363a74656e616e74343a61636d65363a62696e617279333a00ff0a', '\x6172636869766564', NULL);
INSERT INTO idem_effects VALUES ('effects', 'applied', 'charge', NULL, 'done', 0, '1MWWJCY274GNSVR2S1FXSYBBYK', 0, 1, 1798285638678, 0, 1798285638678, 3153596400000, 1798285638678, 1, '01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', '100', '"1MWWJCY274GNSVR2S1FXSYBBYK 34e724cf-08e4-8573-bc0b-217f73e5afd3 \"1MWWJCY274GNSVR2S1FXSYBBYK\""', NULL);
INSERT INTO idem_effects VALUES ('effects', 'stranded', 'charge', NULL, 'done', 0, '33HDH9XVJKGWYV1TXWSVPAC82V', 0, 1, 1798285638770, 0, 1798285638770, 3153596400000, 1798285638770, 0, '01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', '100', '"33HDH9XVJKGWYV1TXWSVPAC82V 638b629e-ee53-873d-b0eb-bcceeca6205b \"33HDH9XVJKGWYV1TXWSVPAC82V\""', NULL);
INSERT INTO idem_effects VALUES ('effects', 'unanswered', 'charge', NULL, 'started', 0, '7RH2C4JSC1HRXBT039E0T4WMPG', 0, 1, 1798285638796, 0, 1798285638796, 3153596400000, 1798285638796, 0, '01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', '100', NULL, 'timeout');
INSERT INTO idem_effects VALUES ('effects', 'spoiled', 'charge', NULL, 'spoiled', 0, '33TQZPMFD0GDHR6ABSMJXMZ1MY', 0, 1, 1798285638806, 0, 1798285638806, 3153596400000, 1798285638806, 0, '01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', '100', NULL, '500');
INSERT INTO idem_effects VALUES ('effects', 'rejected', 'charge', NULL, 'rejected', 0, '7W5QD37VZGHP6VYKN00DVG0VS4', 0, 1, 1798285638814, 0, 1798285638814, 3153596400000, 1798285638814, 0, '01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', '100', NULL, '401');
INSERT INTO idem_effects VALUES ('effects', 'declined', 'charge', NULL, 'declined', 0, '5CM1J2603ZGK6SE34Q7D7T94PA', 0, 1, 1798285638826, 0, 1798285638826, 3153596400000, 1798285638826, 0, '01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', '100', NULL, 'no funds');
INSERT INTO idem_effects VALUES ('effects', 'second key', 'charge', NULL, 'done', 1, '5XG1WZXD35HDRTHEGGV1S1WSX4', 0, 3, 1798285638866, 0, 1798285638866, 3153596400000, 1798285638841, 0, '01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', '100', '"5XG1WZXD35HDRTHEGGV1S1WSX4 bd8079fe-b465-8b71-a8ba-10d8721e67a4 \"5XG1WZXD35HDRTHEGGV1S1WSX4\""', NULL);
INSERT INTO idem_effects VALUES ('archived', '|once|1', 'charge', NULL, 'started', 0, '2ZF4DCXQTMHH9VFW52RFHFTHKS', 0, 1, 1798285638885, 0, 1798285638885, NULL, 1798285638885, 0, NULL, 'null', NULL, 'timeout');
INSERT INTO idem_effects_archive OVERRIDING SYSTEM VALUE VALUES (1, 'archived', '|once, table|1', 'charge', '25TZ236YJQH4V87M9FHN1Q8E16', 'rejected', 'null', NULL, 1577934245678, 1798285638376);
INSERT INTO idem_leases VALUES ('outbox relay 7814093111479153130', 1657581680745368769, 1, 1798285639691);
INSERT INTO idem_leases VALUES ('outbox range 15', 6996138218177240661, 3, 1798285639698);
INSERT INTO idem_leases VALUES ('outbox range 14', 7796641421945890358, 3, 1798285639699);
INSERT INTO idem_leases VALUES ('outbox range 13', 7009200822567092092, 3, 1798285639701);
INSERT INTO idem_leases VALUES ('outbox range 12', 476795796826682756, 3, 1798285639707);
INSERT INTO idem_leases VALUES ('outbox range 11', 6417406125800232240, 3, 1798285639714);
INSERT INTO idem_leases VALUES ('outbox range 10', 6340514251964766405, 3, 1798285639715);
INSERT INTO idem_leases VALUES ('outbox range 9', 6930277449601225298, 3, 1798285639722);
INSERT INTO idem_leases VALUES ('outbox range 8', 4576100549704707163, 3, 1798285639727);
INSERT INTO idem_leases VALUES ('outbox range 7', 3186217414013938542, 3, 1798285639730);
INSERT INTO idem_leases VALUES ('outbox range 6', 805059272711086373, 3, 1798285639738);
INSERT INTO idem_leases VALUES ('outbox range 5', 8367394001069133714, 3, 1798285639742);
INSERT INTO idem_leases VALUES ('outbox range 4', 2538879276065086363, 3, 1798285639744);
INSERT INTO idem_leases VALUES ('outbox range 3', 4851000359616953482, 3, 1798285639749);
INSERT INTO idem_leases VALUES ('outbox range 2', 6361606484858210077, 3, 1798285639755);
INSERT INTO idem_leases VALUES ('outbox range 1', 2630759007708970037, 3, 1798285639759);
INSERT INTO idem_leases VALUES ('outbox range 0', 2881794524062412351, 3, 1798285639765);
INSERT INTO idem_outbox_blocks VALUES (2, 6597342471056281672, 6597342471056281672, 1, 1, NULL, 0, 'the broker refused the event: no route');
INSERT INTO idem_outbox_blocks VALUES (3, 8067218407312529440, 8067218407312529440, 2, 1, 4951885639676, 0, 'the broker refused the event: no route');
INSERT INTO idem_outbox_sent OVERRIDING SYSTEM VALUE VALUES (1, '94c23a70-e6af-839b-a19d-05c1f5a8d607', 'sent', 'sent', 'sent', '\x30', 3330954227519473368, '{"causation-id":"sent","content-type":"application/json","correlation-id":"sent"}', 1798285639244, 1798285639342);
INSERT INTO outbox OVERRIDING SYSTEM VALUE VALUES ('021e2c0e-59bf-8149-9403-6bd7735bb414', 'dead', 'dead', 'dead', '\x30', 2, 6597342471056281672, '{"causation-id":"dead","content-type":"application/json","correlation-id":"dead"}', 1798285639419, NULL);
INSERT INTO outbox OVERRIDING SYSTEM VALUE VALUES ('0de8e209-c78e-8404-8289-d8ebd722b5b6', 'refused', 'refused', 'refused', '\x30', 3, 8067218407312529440, '{"causation-id":"refused","content-type":"application/json","correlation-id":"refused"}', 1798285639597, NULL);
INSERT INTO outbox OVERRIDING SYSTEM VALUE VALUES ('e6ff2d23-f14c-8f7b-9865-ecf2f91c7aaa', 'shipped', 'order|1', 'shipped', '\x31', 4, 2122080686398711133, '{"causation-id":"evt-1","content-type":"application/json","correlation-id":"evt-1"}', 1798285639770, NULL);
INSERT INTO outbox OVERRIDING SYSTEM VALUE VALUES ('0dd860f5-ddbd-8772-b27b-c7cded9d1550', 'shipped', 'order|1', 'shipped', '\x32', 5, 2122080686398711133, '{"causation-id":"evt-1","content-type":"application/json","correlation-id":"evt-1"}', 1798285639770, NULL);
INSERT INTO outbox OVERRIDING SYSTEM VALUE VALUES ('7ec32845-b25a-8dbf-85c6-11668e9baa3c', 'labels', NULL, 'label', '\x00ff', 6, 1085201730486292269, '{"causation-id":"evt-1","content-type":"image/png","correlation-id":"request-1","tenant":"acmé"}', 1798285639770, NULL);
INSERT INTO outbox OVERRIDING SYSTEM VALUE VALUES ('078e37e1-441f-8a6a-99db-0cc4d935fc13', 'later', NULL, 'later', '\x30', 7, 3934132218862916762, '{"causation-id":"evt-1","content-type":"application/json","correlation-id":"evt-1"}', 1798285639770, 6307200000000);
INSERT INTO outbox OVERRIDING SYSTEM VALUE VALUES ('dffdb022-f358-8acd-bd0b-fc23156ef898', 'shipped', 'order|1', 'shipped', '\x33', 8, 2122080686398711133, '{"causation-id":"order-1","content-type":"application/json","correlation-id":"order-1"}', 1798285639773, NULL);
INSERT INTO outbox OVERRIDING SYSTEM VALUE VALUES ('36bb9150-d7b6-8c4f-a197-137a46ce3908', 'shipped', 'order|1', 'shipped', '\x34', 9, 2122080686398711133, '{"causation-id":"evt-2","content-type":"application/json","correlation-id":"evt-2"}', 1798285639789, NULL);
INSERT INTO outbox OVERRIDING SYSTEM VALUE VALUES ('d141987c-9586-8293-8eb4-0ccb5a28f5d6', 'shipped', 'order|1', 'shipped', '\x35', 10, 2122080686398711133, '{"content-type":"application/json","correlation-id":"d141987c-9586-8293-8eb4-0ccb5a28f5d6"}', 1798285639792, NULL);
INSERT INTO processed_messages VALUES ('keys', 'a', '2026-12-26 11:47:17.078974+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'A', '2026-12-26 11:47:17.085907+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'a ', '2026-12-26 11:47:17.091203+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'á', '2026-12-26 11:47:17.098377+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '日本語 🎉', '2026-12-26 11:47:17.102146+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '\|a', '2026-12-26 11:47:17.106831+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'a\|b', '2026-12-26 11:47:17.109978+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'a\\', '2026-12-26 11:47:17.114413+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'it''s "quoted"', '2026-12-26 11:47:17.118739+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('another.consumer', 'a', '2026-12-26 11:47:17.122377+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx', '2026-12-26 11:47:17.126604+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '0', '2026-12-26 11:47:17.130536+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '-7', '2026-12-26 11:47:17.137418+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '-170141183460469231731687303715884105728', '2026-12-26 11:47:17.142522+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '340282366920938463463374607431768211455', '2026-12-26 11:47:17.146409+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '00abff', '2026-12-26 11:47:17.150483+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '6279746573', '2026-12-26 11:47:17.153344+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '01937f2a-5c3e-7abc-8def-0123456789ab', '2026-12-26 11:47:17.158592+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'a|b', '2026-12-26 11:47:17.162344+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'a\||1|\\|01', '2026-12-26 11:47:17.166584+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'orders|3|1099511627776', '2026-12-26 11:47:17.170449+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'shop|4711|paid', '2026-12-26 11:47:17.174477+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('actions', 'evt-1', '2026-12-26 11:47:17.182204+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('actions', '|4711|charge', '2026-12-26 11:47:17.182285+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('actions', '|refund\|1', '2026-12-26 11:47:17.186468+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('versions', 'order-1', '2026-12-26 11:47:17.191499+00', 7, NULL, NULL);
INSERT INTO processed_messages VALUES ('versions', 'order|2', '2026-12-26 11:47:17.196935+00', -5, NULL, NULL);
INSERT INTO processed_messages VALUES ('versions', 'order-3', '2026-12-26 11:47:17.200419+00', 9223372036854775806, NULL, NULL);
INSERT INTO processed_messages VALUES ('values', 'evt-1', '2026-12-26 11:47:17.205896+00', NULL, NULL, '{"total":18446744073709551615,"rate":0.30000000000000004,"note":null,"lines":{"a \"ä\"\n":{"Paid":{"cents":-1}},"b":"Free"}}');
INSERT INTO processed_messages VALUES ('values', '|evt-1|1', '2026-12-26 11:47:17.205948+00', NULL, NULL, '{"total":18446744073709551615,"rate":0.30000000000000004,"note":null,"lines":{"a \"ä\"\n":{"Paid":{"cents":-1}},"b":"Free"}}');
INSERT INTO processed_messages VALUES ('texts', 'evt-1', '2026-12-26 11:47:17.214709+00', NULL, NULL, '"!:given_up:1:2"');
INSERT INTO processed_messages VALUES ('texts', 'evt-2', '2026-12-26 11:47:17.217693+00', NULL, NULL, 'null');
INSERT INTO processed_messages VALUES ('batches', 'evt-1', '2026-12-26 11:47:17.222383+00', NULL, '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages VALUES ('batches', 'evt-2', '2026-12-26 11:47:17.222459+00', NULL, '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages VALUES ('payments', 'evt-1', '2026-12-26 11:47:17.22693+00', NULL, '\x013982ccb142a0a40b12b4000f7bbf49bad6b83597e38b2427087d09016b40', NULL);
INSERT INTO processed_messages VALUES ('orders', 'evt-1', '2026-12-26 11:47:17.230998+00', NULL, '\x01845c95eac6a3a4a67d241b7f7a6f6cc7b5850d2dd6727ef709a1a5cd5530', NULL);
INSERT INTO processed_messages VALUES ('parts', 'evt-1', '2026-12-26 11:47:17.233718+00', NULL, '\x01d563c0f927800871510ddc2fb840d126ea44ee9aa38776b9df8fe54df846', NULL);
INSERT INTO processed_messages VALUES ('orders', 'evt-2', '2026-12-26 11:47:17.241883+00', NULL, '\x01845c95eac6a3a4a67d241b7f7a6f6cc7b5850d2dd6727ef709a1a5cd5530', NULL);
INSERT INTO processed_messages VALUES ('charges', 'evt-1', '2026-12-26 11:47:17.244618+00', NULL, '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages VALUES ('charges', '|order-1', '2026-12-26 11:47:17.244669+00', NULL, '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages VALUES ('debits', 'evt-1', '2026-12-26 11:47:17.275384+00', NULL, '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', '100');
INSERT INTO processed_messages VALUES ('days', 'moved', '2026-12-26 11:47:18.083446+00', NULL, '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages VALUES ('effects', 'applied', '2026-12-26 11:47:18.690602+00', NULL, '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages VALUES ('effects', 'second key', '2026-12-26 11:47:18.883028+00', NULL, '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages VALUES ('letters', 'dead', '2026-12-26 11:47:18.928024+00', 9223372036854775807, '\x01c4e19332ead4702a77149f3bb763edbdc6a6fefa3603c21bc4ea7590013c', '!:given_up:1:1798285638912');
INSERT INTO processed_messages VALUES ('letters', 'marked', '2026-12-26 11:47:18.951207+00', 9223372036854775807, '\x0124cdd2de354b7beada7156683cc20829ec003d66bba2c253921eb41d6b08', '!:given_up:1:1798285638938');
INSERT INTO processed_messages VALUES ('letters', 'corrected', '2026-12-26 11:47:18.970467+00', 9223372036854775807, '\x0151a4ebc067c1dcdf64534d35745927848ad1b10dfef8bf18f5d555911809', '!:given_up:1:1798285638957');
INSERT INTO processed_messages VALUES ('letters.actions', 'action', '2026-12-26 11:47:19.008934+00', 9223372036854775807, NULL, '!:given_up:1:1798285638997');
INSERT INTO processed_messages VALUES ('letters.actions', '|action|1', '2026-12-26 11:47:19.009674+00', 9223372036854775807, NULL, '!:given_up:1:1798285638997');
INSERT INTO processed_messages VALUES ('letters.versions', 'order-1', '2026-12-26 11:47:19.049962+00', 1, NULL, '!2:given_up:1:1798285639020!3:given_up:0:1798285639045');
INSERT INTO processed_messages VALUES ('letters', 'archived', '2026-12-26 11:47:19.169286+00', NULL, '\x019995160564410acc5240942f19bfa8be4f20038903cf21e5fd0d91ca47ed', '!:discarded:1:1798285638978');
INSERT INTO processed_messages VALUES ('letters', 'discarded', '2026-12-26 11:47:19.174966+00', NULL, '\x0185590b1713841f81a4c3ab0cd3d1f730969d1526a23d2965e947c1b479a0', '!:discarded:1:1798285639063');
INSERT INTO processed_messages VALUES ('events', 'sent', '2026-12-26 11:47:19.243272+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('events', 'dead', '2026-12-26 11:47:19.418434+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('events', 'refused', '2026-12-26 11:47:19.59695+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('events', 'evt-1', '2026-12-26 11:47:19.767549+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('events', 'order-1', '2026-12-26 11:47:19.772774+00', 7, NULL, NULL);
INSERT INTO processed_messages VALUES ('events', 'evt-2', '2026-12-26 11:47:19.786529+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('events', '|order|1', '2026-12-26 11:47:19.786602+00', NULL, NULL, NULL);
INSERT INTO processed_messages_2026_12_25 VALUES ('days', 'yesterday', '2026-12-25', '2026-12-26 11:47:18.034929+00', '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages_2026_12_25 VALUES ('days', 'by its id', '2026-12-25', '2026-12-26 11:47:18.060594+00', '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages_2026_12_26 VALUES ('days', 'today', '2026-12-26', '2026-12-26 11:47:18.022073+00', '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages_2026_12_26 VALUES ('days', 'moved', '2026-12-26', '2026-12-26 11:47:18.097701+00', '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages_2026_12_26 VALUES ('days', 'value', '2026-12-26', '2026-12-26 11:47:18.10872+00', '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', '100');
INSERT INTO processed_messages_archive OVERRIDING SYSTEM VALUE VALUES (1, 'archived', 'table|1', NULL, '2020-01-02 03:04:05.678+00', '\x01d0e75b092659d05696d20eb3e390d7e0eff201ce5ee870bf731c3c62063d', '"\"1\""', '2026-12-26 11:47:17.386612+00');
INSERT INTO processed_messages_archive OVERRIDING SYSTEM VALUE VALUES (2, 'archived', 'table|2', NULL, '2020-01-02 03:04:05.678+00', '\x01e29b322f065f77b7711a721c30851af8f39a867bc5cc8314c2113dcaa8f1', '"\"2\""', '2026-12-26 11:47:17.488215+00');
SELECT pg_catalog.setval('idem_dead_letters_id_seq', 9, true);
SELECT pg_catalog.setval('idem_effects_archive_id_seq', 1, true);
SELECT pg_catalog.setval('idem_outbox_sent_position_seq', 1, true);
SELECT pg_catalog.setval('outbox_position_seq', 10, true);
SELECT pg_catalog.setval('processed_messages_archive_id_seq', 2, true);
ALTER TABLE ONLY idem_attempts
    ADD CONSTRAINT idem_attempts_pkey PRIMARY KEY (consumer, message_id, version);
ALTER TABLE ONLY idem_dead_letters
    ADD CONSTRAINT idem_dead_letters_pkey PRIMARY KEY (id);
ALTER TABLE ONLY idem_effects_archive
    ADD CONSTRAINT idem_effects_archive_pkey PRIMARY KEY (id);
ALTER TABLE ONLY idem_effects
    ADD CONSTRAINT idem_effects_pkey PRIMARY KEY (consumer, message_id, effect);
ALTER TABLE ONLY idem_leases
    ADD CONSTRAINT idem_leases_pkey PRIMARY KEY (name);
ALTER TABLE ONLY idem_outbox_blocks
    ADD CONSTRAINT idem_outbox_blocks_pkey PRIMARY KEY ("position");
ALTER TABLE ONLY idem_outbox_sent
    ADD CONSTRAINT idem_outbox_sent_pkey PRIMARY KEY ("position");
ALTER TABLE ONLY outbox
    ADD CONSTRAINT outbox_pkey PRIMARY KEY ("position");
ALTER TABLE ONLY processed_messages_by_day
    ADD CONSTRAINT processed_messages_by_day_pkey PRIMARY KEY (consumer, message_id, day);
ALTER TABLE ONLY processed_messages_2026_12_23
    ADD CONSTRAINT processed_messages_2026_12_23_pkey PRIMARY KEY (consumer, message_id, day);
ALTER TABLE ONLY processed_messages_2026_12_24
    ADD CONSTRAINT processed_messages_2026_12_24_pkey PRIMARY KEY (consumer, message_id, day);
ALTER TABLE ONLY processed_messages_2026_12_25
    ADD CONSTRAINT processed_messages_2026_12_25_pkey PRIMARY KEY (consumer, message_id, day);
ALTER TABLE ONLY processed_messages_2026_12_26
    ADD CONSTRAINT processed_messages_2026_12_26_pkey PRIMARY KEY (consumer, message_id, day);
ALTER TABLE ONLY processed_messages_2026_12_27
    ADD CONSTRAINT processed_messages_2026_12_27_pkey PRIMARY KEY (consumer, message_id, day);
ALTER TABLE ONLY processed_messages_2026_12_28
    ADD CONSTRAINT processed_messages_2026_12_28_pkey PRIMARY KEY (consumer, message_id, day);
ALTER TABLE ONLY processed_messages_2026_12_29
    ADD CONSTRAINT processed_messages_2026_12_29_pkey PRIMARY KEY (consumer, message_id, day);
ALTER TABLE ONLY processed_messages_2026_12_30
    ADD CONSTRAINT processed_messages_2026_12_30_pkey PRIMARY KEY (consumer, message_id, day);
ALTER TABLE ONLY processed_messages_2026_12_31
    ADD CONSTRAINT processed_messages_2026_12_31_pkey PRIMARY KEY (consumer, message_id, day);
ALTER TABLE ONLY processed_messages_2027_01_01
    ADD CONSTRAINT processed_messages_2027_01_01_pkey PRIMARY KEY (consumer, message_id, day);
ALTER TABLE ONLY processed_messages_2027_01_02
    ADD CONSTRAINT processed_messages_2027_01_02_pkey PRIMARY KEY (consumer, message_id, day);
ALTER TABLE ONLY processed_messages_archive
    ADD CONSTRAINT processed_messages_archive_pkey PRIMARY KEY (id);
ALTER TABLE ONLY processed_messages
    ADD CONSTRAINT processed_messages_pkey PRIMARY KEY (consumer, message_id);
CREATE INDEX idem_dead_letters_group ON idem_dead_letters USING btree (consumer, error_group);
CREATE INDEX idem_dead_letters_message ON idem_dead_letters USING btree (consumer, message_id, version);
CREATE INDEX idem_dead_letters_state ON idem_dead_letters USING btree (consumer, state, id);
CREATE INDEX idem_effects_applied ON idem_effects USING btree (applied, consumer, seen_at);
CREATE INDEX idem_effects_archive_message ON idem_effects_archive USING btree (consumer, message_id);
CREATE INDEX idem_effects_key ON idem_effects USING btree (effect_key);
CREATE INDEX idem_outbox_blocks_due ON idem_outbox_blocks USING btree (due_at);
CREATE INDEX idem_outbox_blocks_holds ON idem_outbox_blocks USING btree (holds);
CREATE INDEX idem_outbox_sent_at ON idem_outbox_sent USING btree (sent_at);
CREATE INDEX outbox_key ON outbox USING btree (key_hash, "position");
CREATE INDEX processed_messages_archive_message_id ON processed_messages_archive USING btree (consumer, message_id);
CREATE INDEX processed_messages_processed_at ON processed_messages USING brin (processed_at);
ALTER INDEX processed_messages_by_day_pkey ATTACH PARTITION processed_messages_2026_12_23_pkey;
ALTER INDEX processed_messages_by_day_pkey ATTACH PARTITION processed_messages_2026_12_24_pkey;
ALTER INDEX processed_messages_by_day_pkey ATTACH PARTITION processed_messages_2026_12_25_pkey;
ALTER INDEX processed_messages_by_day_pkey ATTACH PARTITION processed_messages_2026_12_26_pkey;
ALTER INDEX processed_messages_by_day_pkey ATTACH PARTITION processed_messages_2026_12_27_pkey;
ALTER INDEX processed_messages_by_day_pkey ATTACH PARTITION processed_messages_2026_12_28_pkey;
ALTER INDEX processed_messages_by_day_pkey ATTACH PARTITION processed_messages_2026_12_29_pkey;
ALTER INDEX processed_messages_by_day_pkey ATTACH PARTITION processed_messages_2026_12_30_pkey;
ALTER INDEX processed_messages_by_day_pkey ATTACH PARTITION processed_messages_2026_12_31_pkey;
ALTER INDEX processed_messages_by_day_pkey ATTACH PARTITION processed_messages_2027_01_01_pkey;
ALTER INDEX processed_messages_by_day_pkey ATTACH PARTITION processed_messages_2027_01_02_pkey;
