-- Written by `tests/compat/stored/write.py 3 2dd6340`. Do not edit.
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
CREATE TABLE idem_format (
    version integer NOT NULL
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
INSERT INTO idem_attempts VALUES ('letters', 'failing', '-', 2, 0, NULL, 1798299999810, 1798299999817);
INSERT INTO idem_dead_letters OVERRIDING SYSTEM VALUE VALUES (1, 'letters', 'dead', NULL, NULL, 0, 'dead', 0, 1, 0, NULL, 1798299999709, 1798299999714, '74655c4620', '\x6e6f206163636f756e7420343034', '\x31343a636f7272656c6174696f6e2d6964393a726571756573742d31363a74656e616e74343a61636d65363a62696e617279333a00ff0a', '\x64656164', NULL);
INSERT INTO idem_dead_letters OVERRIDING SYSTEM VALUE VALUES (5, 'letters.actions', 'action', '|action|1', NULL, 0, 'dead', 0, 1, 0, NULL, 1798299999758, 1798299999765, '74655c4620', '\x6e6f206163636f756e7420343034', '\x31343a636f7272656c6174696f6e2d6964393a726571756573742d31363a74656e616e74343a61636d65363a62696e617279333a00ff0a', '\x616374696f6e', NULL);
INSERT INTO idem_dead_letters OVERRIDING SYSTEM VALUE VALUES (6, 'letters.versions', 'order-1', NULL, 2, 1, 'dead', 0, 1, 0, NULL, 1798299999776, 1798299999781, '74655c4620', '\x6e6f206163636f756e7420343034', '\x31343a636f7272656c6174696f6e2d6964393a726571756573742d31363a74656e616e74343a61636d65363a62696e617279333a00ff0a', '\x32', NULL);
INSERT INTO idem_dead_letters OVERRIDING SYSTEM VALUE VALUES (7, 'letters.versions', 'order-1', NULL, 3, 1, 'waiting', 0, 0, 0, NULL, 1798299999792, 1798299999792, 'a921ccbb35', '\x776169747320666f72207468652064656164206c6574746572206f6620616e206561726c6965722076657273696f6e', '\x31343a636f7272656c6174696f6e2d6964393a726571756573742d31363a74656e616e74343a61636d65363a62696e617279333a00ff0a', '\x33', NULL);
INSERT INTO idem_dead_letters OVERRIDING SYSTEM VALUE VALUES (9, 'letters', NULL, NULL, NULL, 0, 'dead', 0, 1, 0, NULL, 1798299999819, 1798299999819, '47b24daf88', '\x6e6f74204a534f4e', '\x', '\x6e6f206b6579', NULL);
INSERT INTO idem_dead_letters OVERRIDING SYSTEM VALUE VALUES (2, 'letters', 'marked', NULL, NULL, 0, 'replay', 1, 1, 0, 1000, 1798299999723, 1798299999729, '74655c4620', '\x6e6f206163636f756e7420343034', '\x31343a636f7272656c6174696f6e2d6964393a726571756573742d31363a74656e616e74343a61636d65363a62696e617279333a00ff0a', '\x6d61726b6564', NULL);
INSERT INTO idem_dead_letters OVERRIDING SYSTEM VALUE VALUES (3, 'letters', 'corrected', NULL, NULL, 0, 'replay', 1, 1, 0, NULL, 1798299999736, 1798299999739, '74655c4620', '\x6e6f206163636f756e7420343034', '\x31343a636f7272656c6174696f6e2d6964393a726571756573742d31363a74656e616e74343a61636d65363a62696e617279333a00ff0a', '\x636f72726563746564', '\x636f72726563746564');
INSERT INTO idem_dead_letters OVERRIDING SYSTEM VALUE VALUES (4, 'letters', 'archived', NULL, NULL, 0, 'archived', 1, 1, 0, NULL, 1798299999748, 1798299999751, '74655c4620', '\x6e6f206163636f756e7420343034', '\x31343a636f7272656c6174696f6e2d6964393a726571756573742d31363a74656e616e74343a61636d65363a62696e617279333a00ff0a', '\x6172636869766564', NULL);
INSERT INTO idem_effects VALUES ('effects', 'applied', 'charge', NULL, 'done', 0, '1MWWJCY274GNSVR2S1FXSYBBYK', 0, 1, 1798299999586, 0, 1798299999586, 3153596400000, 1798299999586, 1, '01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', '100', '"1MWWJCY274GNSVR2S1FXSYBBYK 34e724cf-08e4-8573-bc0b-217f73e5afd3 \"1MWWJCY274GNSVR2S1FXSYBBYK\""', NULL);
INSERT INTO idem_effects VALUES ('effects', 'stranded', 'charge', NULL, 'done', 0, '33HDH9XVJKGWYV1TXWSVPAC82V', 0, 1, 1798299999643, 0, 1798299999643, 3153596400000, 1798299999643, 0, '01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', '100', '"33HDH9XVJKGWYV1TXWSVPAC82V 638b629e-ee53-873d-b0eb-bcceeca6205b \"33HDH9XVJKGWYV1TXWSVPAC82V\""', NULL);
INSERT INTO idem_effects VALUES ('effects', 'unanswered', 'charge', NULL, 'started', 0, '7RH2C4JSC1HRXBT039E0T4WMPG', 0, 1, 1798299999656, 0, 1798299999656, 3153596400000, 1798299999656, 0, '01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', '100', NULL, 'timeout');
INSERT INTO idem_effects VALUES ('effects', 'spoiled', 'charge', NULL, 'spoiled', 0, '33TQZPMFD0GDHR6ABSMJXMZ1MY', 0, 1, 1798299999660, 0, 1798299999660, 3153596400000, 1798299999660, 0, '01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', '100', NULL, '500');
INSERT INTO idem_effects VALUES ('effects', 'rejected', 'charge', NULL, 'rejected', 0, '7W5QD37VZGHP6VYKN00DVG0VS4', 0, 1, 1798299999664, 0, 1798299999664, 3153596400000, 1798299999664, 0, '01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', '100', NULL, '401');
INSERT INTO idem_effects VALUES ('effects', 'declined', 'charge', NULL, 'declined', 0, '5CM1J2603ZGK6SE34Q7D7T94PA', 0, 1, 1798299999671, 0, 1798299999671, 3153596400000, 1798299999671, 0, '01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', '100', NULL, 'no funds');
INSERT INTO idem_effects VALUES ('effects', 'second key', 'charge 6V4WZGHKTZH7H97YT0HRZVSR55', NULL, 'declined', 0, '6v4wzghktzh7h97yt0hrzvsr55', 0, 0, 1798299999685, 0, 1798299999685, NULL, 1798299999676, 0, NULL, '100', NULL, 'no funds');
INSERT INTO idem_effects VALUES ('effects', 'second key', 'charge', NULL, 'done', 1, '5XG1WZXD35HDRTHEGGV1S1WSX4', 0, 3, 1798299999685, 0, 1798299999685, 3153596400000, 1798299999675, 0, '01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', '100', '"5XG1WZXD35HDRTHEGGV1S1WSX4 bd8079fe-b465-8b71-a8ba-10d8721e67a4 \"5XG1WZXD35HDRTHEGGV1S1WSX4\""', NULL);
INSERT INTO idem_effects VALUES ('archived', '|once|1', 'charge', NULL, 'started', 0, '2ZF4DCXQTMHH9VFW52RFHFTHKS', 0, 1, 1798299999693, 0, 1798299999693, NULL, 1798299999693, 0, NULL, 'null', NULL, 'timeout');
INSERT INTO idem_effects_archive OVERRIDING SYSTEM VALUE VALUES (1, 'archived', '|once, table|1', 'charge', '25TZ236YJQH4V87M9FHN1Q8E16', 'rejected', 'null', NULL, 1577934245678, 1798299999381);
INSERT INTO idem_format VALUES (3);
INSERT INTO idem_leases VALUES ('outbox relay 1625403153613080052', 4930794057236206530, 1, 1798300000117);
INSERT INTO idem_leases VALUES ('outbox range 15', 6484534921017938732, 3, 1798300000118);
INSERT INTO idem_leases VALUES ('outbox range 14', 5842255730373186330, 3, 1798300000120);
INSERT INTO idem_leases VALUES ('outbox range 13', 5601134816953033977, 3, 1798300000121);
INSERT INTO idem_leases VALUES ('outbox range 12', 2829343763654342653, 3, 1798300000122);
INSERT INTO idem_leases VALUES ('outbox range 11', 4728733862552867922, 3, 1798300000122);
INSERT INTO idem_leases VALUES ('outbox range 10', 5747135683067952396, 3, 1798300000124);
INSERT INTO idem_leases VALUES ('outbox range 9', 6098009692291354597, 3, 1798300000125);
INSERT INTO idem_leases VALUES ('outbox range 8', 8211283331700106692, 3, 1798300000125);
INSERT INTO idem_leases VALUES ('outbox range 7', 3397422062029945829, 3, 1798300000128);
INSERT INTO idem_leases VALUES ('outbox range 6', 7164880779195623073, 3, 1798300000129);
INSERT INTO idem_leases VALUES ('outbox range 5', 714700699803137854, 3, 1798300000129);
INSERT INTO idem_leases VALUES ('outbox range 4', 2705642592486751327, 3, 1798300000130);
INSERT INTO idem_leases VALUES ('outbox range 3', 2006884736323961468, 3, 1798300000131);
INSERT INTO idem_leases VALUES ('outbox range 2', 3836855832106122358, 3, 1798300000131);
INSERT INTO idem_leases VALUES ('outbox range 1', 1745046407184147576, 3, 1798300000132);
INSERT INTO idem_leases VALUES ('outbox range 0', 3701924927377136262, 3, 1798300000133);
INSERT INTO idem_outbox_blocks VALUES (2, 6597342471056281672, 6597342471056281672, 1, 1, NULL, 0, 'the broker refused the event: no route');
INSERT INTO idem_outbox_blocks VALUES (3, 8067218407312529440, 8067218407312529440, 2, 1, 4951900000105, 0, 'the broker refused the event: no route');
INSERT INTO idem_outbox_sent OVERRIDING SYSTEM VALUE VALUES (1, '94c23a70-e6af-839b-a19d-05c1f5a8d607', 'sent', 'sent', 'sent', '\x30', 3330954227519473368, '{"causation-id":"sent","content-type":"application/json","correlation-id":"sent"}', 1798299999887, 1798299999941);
INSERT INTO outbox OVERRIDING SYSTEM VALUE VALUES ('021e2c0e-59bf-8149-9403-6bd7735bb414', 'dead', 'dead', 'dead', '\x30', 2, 6597342471056281672, '{"causation-id":"dead","content-type":"application/json","correlation-id":"dead"}', 1798299999977, NULL);
INSERT INTO outbox OVERRIDING SYSTEM VALUE VALUES ('0de8e209-c78e-8404-8289-d8ebd722b5b6', 'refused', 'refused', 'refused', '\x30', 3, 8067218407312529440, '{"causation-id":"refused","content-type":"application/json","correlation-id":"refused"}', 1798300000062, NULL);
INSERT INTO outbox OVERRIDING SYSTEM VALUE VALUES ('e6ff2d23-f14c-8f7b-9865-ecf2f91c7aaa', 'shipped', 'order|1', 'shipped', '\x31', 4, 2122080686398711133, '{"causation-id":"evt-1","content-type":"application/json","correlation-id":"evt-1"}', 1798300000138, NULL);
INSERT INTO outbox OVERRIDING SYSTEM VALUE VALUES ('0dd860f5-ddbd-8772-b27b-c7cded9d1550', 'shipped', 'order|1', 'shipped', '\x32', 5, 2122080686398711133, '{"causation-id":"evt-1","content-type":"application/json","correlation-id":"evt-1"}', 1798300000138, NULL);
INSERT INTO outbox OVERRIDING SYSTEM VALUE VALUES ('7ec32845-b25a-8dbf-85c6-11668e9baa3c', 'labels', NULL, 'label', '\x00ff', 6, 1085201730486292269, '{"causation-id":"evt-1","content-type":"image/png","correlation-id":"request-1","tenant":"acmé"}', 1798300000138, NULL);
INSERT INTO outbox OVERRIDING SYSTEM VALUE VALUES ('078e37e1-441f-8a6a-99db-0cc4d935fc13', 'later', NULL, 'later', '\x30', 7, 3934132218862916762, '{"causation-id":"evt-1","content-type":"application/json","correlation-id":"evt-1"}', 1798300000138, 6307200000000);
INSERT INTO outbox OVERRIDING SYSTEM VALUE VALUES ('dffdb022-f358-8acd-bd0b-fc23156ef898', 'shipped', 'order|1', 'shipped', '\x33', 8, 2122080686398711133, '{"causation-id":"order-1","content-type":"application/json","correlation-id":"order-1"}', 1798300000141, NULL);
INSERT INTO outbox OVERRIDING SYSTEM VALUE VALUES ('36bb9150-d7b6-8c4f-a197-137a46ce3908', 'shipped', 'order|1', 'shipped', '\x34', 9, 2122080686398711133, '{"causation-id":"evt-2","content-type":"application/json","correlation-id":"evt-2"}', 1798300000145, NULL);
INSERT INTO outbox OVERRIDING SYSTEM VALUE VALUES ('d141987c-9586-8293-8eb4-0ccb5a28f5d6', 'shipped', 'order|1', 'shipped', '\x35', 10, 2122080686398711133, '{"content-type":"application/json","correlation-id":"d141987c-9586-8293-8eb4-0ccb5a28f5d6"}', 1798300000146, NULL);
INSERT INTO processed_messages VALUES ('keys', 'a', '2026-12-26 15:46:38.584985+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'A', '2026-12-26 15:46:38.606696+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'a ', '2026-12-26 15:46:38.612575+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'á', '2026-12-26 15:46:38.614953+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '日本語 🎉', '2026-12-26 15:46:38.632272+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '\|a', '2026-12-26 15:46:38.634729+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'a\|b', '2026-12-26 15:46:38.636162+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'a\\', '2026-12-26 15:46:38.642258+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'it''s "quoted"', '2026-12-26 15:46:38.643938+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('another.consumer', 'a', '2026-12-26 15:46:38.645705+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx', '2026-12-26 15:46:38.647294+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '0', '2026-12-26 15:46:38.65306+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '-7', '2026-12-26 15:46:38.655257+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '-170141183460469231731687303715884105728', '2026-12-26 15:46:38.656932+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '340282366920938463463374607431768211455', '2026-12-26 15:46:38.658584+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '00abff', '2026-12-26 15:46:38.669009+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '6279746573', '2026-12-26 15:46:38.671406+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '01937f2a-5c3e-7abc-8def-0123456789ab', '2026-12-26 15:46:38.672995+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'a|b', '2026-12-26 15:46:38.674339+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'a\||1|\\|01', '2026-12-26 15:46:38.681605+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'orders|3|1099511627776', '2026-12-26 15:46:38.683941+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'shop|4711|paid', '2026-12-26 15:46:38.685616+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('actions', 'evt-1', '2026-12-26 15:46:38.688459+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('actions', '|4711|charge', '2026-12-26 15:46:38.688535+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('actions', '|refund\|1', '2026-12-26 15:46:38.690233+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('versions', 'order-1', '2026-12-26 15:46:38.69727+00', 7, NULL, NULL);
INSERT INTO processed_messages VALUES ('versions', 'order|2', '2026-12-26 15:46:38.700591+00', -5, NULL, NULL);
INSERT INTO processed_messages VALUES ('versions', 'order-3', '2026-12-26 15:46:38.70331+00', 9223372036854775806, NULL, NULL);
INSERT INTO processed_messages VALUES ('values', 'evt-1', '2026-12-26 15:46:38.706992+00', NULL, NULL, '{"total":18446744073709551615,"rate":0.30000000000000004,"note":null,"lines":{"a \"ä\"\n":{"Paid":{"cents":-1}},"b":"Free"}}');
INSERT INTO processed_messages VALUES ('values', '|evt-1|1', '2026-12-26 15:46:38.707142+00', NULL, NULL, '{"total":18446744073709551615,"rate":0.30000000000000004,"note":null,"lines":{"a \"ä\"\n":{"Paid":{"cents":-1}},"b":"Free"}}');
INSERT INTO processed_messages VALUES ('texts', 'evt-1', '2026-12-26 15:46:38.712901+00', NULL, NULL, '"!:given_up:1:2"');
INSERT INTO processed_messages VALUES ('texts', 'evt-2', '2026-12-26 15:46:38.715952+00', NULL, NULL, 'null');
INSERT INTO processed_messages VALUES ('batches', 'evt-1', '2026-12-26 15:46:38.72134+00', NULL, '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages VALUES ('batches', 'evt-2', '2026-12-26 15:46:38.721433+00', NULL, '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages VALUES ('payments', 'evt-1', '2026-12-26 15:46:38.724908+00', NULL, '\x013982ccb142a0a40b12b4000f7bbf49bad6b83597e38b2427087d09016b40', NULL);
INSERT INTO processed_messages VALUES ('orders', 'evt-1', '2026-12-26 15:46:38.730926+00', NULL, '\x01845c95eac6a3a4a67d241b7f7a6f6cc7b5850d2dd6727ef709a1a5cd5530', NULL);
INSERT INTO processed_messages VALUES ('parts', 'evt-1', '2026-12-26 15:46:38.73648+00', NULL, '\x01d563c0f927800871510ddc2fb840d126ea44ee9aa38776b9df8fe54df846', NULL);
INSERT INTO processed_messages VALUES ('orders', 'evt-2', '2026-12-26 15:46:38.741225+00', NULL, '\x01845c95eac6a3a4a67d241b7f7a6f6cc7b5850d2dd6727ef709a1a5cd5530', NULL);
INSERT INTO processed_messages VALUES ('charges', 'evt-1', '2026-12-26 15:46:38.743422+00', NULL, '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages VALUES ('charges', '|order-1', '2026-12-26 15:46:38.743487+00', NULL, '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages VALUES ('debits', 'evt-1', '2026-12-26 15:46:38.749671+00', NULL, '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', '100');
INSERT INTO processed_messages VALUES ('days', 'moved', '2026-12-26 15:46:39.2253+00', NULL, '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages VALUES ('effects', 'applied', '2026-12-26 15:46:39.593161+00', NULL, '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages VALUES ('effects', 'second key', '2026-12-26 15:46:39.688803+00', NULL, '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages VALUES ('letters', 'dead', '2026-12-26 15:46:39.716697+00', 9223372036854775807, '\x01c4e19332ead4702a77149f3bb763edbdc6a6fefa3603c21bc4ea7590013c', '!:given_up:1:1798299999709');
INSERT INTO processed_messages VALUES ('letters', 'marked', '2026-12-26 15:46:39.730736+00', 9223372036854775807, '\x0124cdd2de354b7beada7156683cc20829ec003d66bba2c253921eb41d6b08', '!:given_up:1:1798299999723');
INSERT INTO processed_messages VALUES ('letters', 'corrected', '2026-12-26 15:46:39.740566+00', 9223372036854775807, '\x0151a4ebc067c1dcdf64534d35745927848ad1b10dfef8bf18f5d555911809', '!:given_up:1:1798299999736');
INSERT INTO processed_messages VALUES ('letters.actions', 'action', '2026-12-26 15:46:39.76659+00', 9223372036854775807, NULL, '!:given_up:1:1798299999758');
INSERT INTO processed_messages VALUES ('letters.actions', '|action|1', '2026-12-26 15:46:39.76684+00', 9223372036854775807, NULL, '!:given_up:1:1798299999758');
INSERT INTO processed_messages VALUES ('letters.versions', 'order-1', '2026-12-26 15:46:39.79334+00', 1, NULL, '!2:given_up:1:1798299999776!3:given_up:0:1798299999792');
INSERT INTO processed_messages VALUES ('letters', 'archived', '2026-12-26 15:46:39.849391+00', NULL, '\x019995160564410acc5240942f19bfa8be4f20038903cf21e5fd0d91ca47ed', '!:discarded:1:1798299999748');
INSERT INTO processed_messages VALUES ('letters', 'discarded', '2026-12-26 15:46:39.858138+00', NULL, '\x0185590b1713841f81a4c3ab0cd3d1f730969d1526a23d2965e947c1b479a0', '!:discarded:1:1798299999800');
INSERT INTO processed_messages VALUES ('events', 'sent', '2026-12-26 15:46:39.88511+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('events', 'dead', '2026-12-26 15:46:39.976897+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('events', 'refused', '2026-12-26 15:46:40.061446+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('events', 'evt-1', '2026-12-26 15:46:40.136698+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('events', 'order-1', '2026-12-26 15:46:40.140167+00', 7, NULL, NULL);
INSERT INTO processed_messages VALUES ('events', 'evt-2', '2026-12-26 15:46:40.14442+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('events', '|order|1', '2026-12-26 15:46:40.144485+00', NULL, NULL, NULL);
INSERT INTO processed_messages_2026_12_25 VALUES ('days', 'yesterday', '2026-12-25', '2026-12-26 15:46:39.210085+00', '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages_2026_12_25 VALUES ('days', 'by its id', '2026-12-25', '2026-12-26 15:46:39.222023+00', '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages_2026_12_26 VALUES ('days', 'today', '2026-12-26', '2026-12-26 15:46:39.194396+00', '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages_2026_12_26 VALUES ('days', 'moved', '2026-12-26', '2026-12-26 15:46:39.228608+00', '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', NULL);
INSERT INTO processed_messages_2026_12_26 VALUES ('days', 'value', '2026-12-26', '2026-12-26 15:46:39.233783+00', '\x01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4', '100');
INSERT INTO processed_messages_archive OVERRIDING SYSTEM VALUE VALUES (1, 'archived', 'table|1', NULL, '2020-01-02 03:04:05.678+00', '\x01d0e75b092659d05696d20eb3e390d7e0eff201ce5ee870bf731c3c62063d', '"\"1\""', '2026-12-26 15:46:38.805719+00');
INSERT INTO processed_messages_archive OVERRIDING SYSTEM VALUE VALUES (2, 'archived', 'table|2', NULL, '2020-01-02 03:04:05.678+00', '\x01e29b322f065f77b7711a721c30851af8f39a867bc5cc8314c2113dcaa8f1', '"\"2\""', '2026-12-26 15:46:38.873791+00');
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
ALTER TABLE ONLY idem_format
    ADD CONSTRAINT idem_format_pkey PRIMARY KEY (version);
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
