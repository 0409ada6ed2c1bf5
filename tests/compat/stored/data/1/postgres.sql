-- Written by `tests/compat/stored/write.py 1 5681659`. Do not edit.
CREATE TABLE processed_messages (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    processed_at timestamp with time zone DEFAULT now() NOT NULL,
    version bigint,
    fingerprint bytea,
    result text
);
CREATE TABLE processed_messages_by_day (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    day date NOT NULL,
    processed_at timestamp with time zone DEFAULT now() NOT NULL,
    fingerprint bytea,
    result text
)
PARTITION BY RANGE (day);
CREATE TABLE processed_messages_2026_12_23 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    day date NOT NULL,
    processed_at timestamp with time zone DEFAULT now() NOT NULL,
    fingerprint bytea,
    result text
);
CREATE TABLE processed_messages_2026_12_24 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    day date NOT NULL,
    processed_at timestamp with time zone DEFAULT now() NOT NULL,
    fingerprint bytea,
    result text
);
CREATE TABLE processed_messages_2026_12_25 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    day date NOT NULL,
    processed_at timestamp with time zone DEFAULT now() NOT NULL,
    fingerprint bytea,
    result text
);
CREATE TABLE processed_messages_2026_12_26 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    day date NOT NULL,
    processed_at timestamp with time zone DEFAULT now() NOT NULL,
    fingerprint bytea,
    result text
);
CREATE TABLE processed_messages_2026_12_27 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    day date NOT NULL,
    processed_at timestamp with time zone DEFAULT now() NOT NULL,
    fingerprint bytea,
    result text
);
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
INSERT INTO processed_messages VALUES ('keys', 'a', '2026-12-26 11:47:05.873825+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'A', '2026-12-26 11:47:05.87925+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'a ', '2026-12-26 11:47:05.88593+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'á', '2026-12-26 11:47:05.889786+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '日本語 🎉', '2026-12-26 11:47:05.891242+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '\|a', '2026-12-26 11:47:05.89291+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'a\|b', '2026-12-26 11:47:05.897732+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'a\\', '2026-12-26 11:47:05.899522+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'it''s "quoted"', '2026-12-26 11:47:05.901036+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('another.consumer', 'a', '2026-12-26 11:47:05.90594+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx', '2026-12-26 11:47:05.909169+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '0', '2026-12-26 11:47:05.910594+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '-7', '2026-12-26 11:47:05.913714+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '-170141183460469231731687303715884105728', '2026-12-26 11:47:05.915642+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '340282366920938463463374607431768211455', '2026-12-26 11:47:05.916781+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '00abff', '2026-12-26 11:47:05.921979+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '6279746573', '2026-12-26 11:47:05.925752+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', '01937f2a-5c3e-7abc-8def-0123456789ab', '2026-12-26 11:47:05.927072+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'a|b', '2026-12-26 11:47:05.92951+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'a\||1|\\|01', '2026-12-26 11:47:05.936335+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'orders|3|1099511627776', '2026-12-26 11:47:05.941688+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('keys', 'shop|4711|paid', '2026-12-26 11:47:05.945383+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('actions', 'evt-1', '2026-12-26 11:47:05.947801+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('actions', '|4711|charge', '2026-12-26 11:47:05.947801+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('actions', '|refund\|1', '2026-12-26 11:47:05.95146+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('versions', 'order-1', '2026-12-26 11:47:05.952891+00', 7, NULL, NULL);
INSERT INTO processed_messages VALUES ('versions', 'order|2', '2026-12-26 11:47:05.954726+00', -5, NULL, NULL);
INSERT INTO processed_messages VALUES ('versions', 'order-3', '2026-12-26 11:47:05.958305+00', 9223372036854775806, NULL, NULL);
INSERT INTO processed_messages VALUES ('values', 'evt-1', '2026-12-26 11:47:05.960805+00', NULL, NULL, '{"total":18446744073709551615,"rate":0.30000000000000004,"note":null,"lines":{"a \"ä\"\n":{"Paid":{"cents":-1}},"b":"Free"}}');
INSERT INTO processed_messages VALUES ('values', '|evt-1|1', '2026-12-26 11:47:05.960805+00', NULL, NULL, '{"total":18446744073709551615,"rate":0.30000000000000004,"note":null,"lines":{"a \"ä\"\n":{"Paid":{"cents":-1}},"b":"Free"}}');
INSERT INTO processed_messages VALUES ('texts', 'evt-1', '2026-12-26 11:47:05.966225+00', NULL, NULL, '"!:given_up:1:2"');
INSERT INTO processed_messages VALUES ('texts', 'evt-2', '2026-12-26 11:47:05.970091+00', NULL, NULL, 'null');
INSERT INTO processed_messages VALUES ('batches', 'evt-1', '2026-12-26 11:47:05.973883+00', NULL, '\xad57366865126e55649ecb23ae1d48887544976efea46a48eb5d85a6eeb4d306', NULL);
INSERT INTO processed_messages VALUES ('batches', 'evt-2', '2026-12-26 11:47:05.973883+00', NULL, '\xad57366865126e55649ecb23ae1d48887544976efea46a48eb5d85a6eeb4d306', NULL);
INSERT INTO processed_messages VALUES ('payments', 'evt-1', '2026-12-26 11:47:05.976334+00', NULL, '\x3280585521f39d01aa16dbde811daaab72757bf9a636bd1f1abf6acd20e6c2bb', NULL);
INSERT INTO processed_messages VALUES ('orders', 'evt-1', '2026-12-26 11:47:05.978456+00', NULL, '\xfbd2ecf9230fa848e54cb91bc3e1a26f678009a1f87c2c6b00ef2833f56c2ded', NULL);
INSERT INTO processed_messages VALUES ('parts', 'evt-1', '2026-12-26 11:47:05.980887+00', NULL, '\xed4de58cbeb4497fab94b4e160019a079c9a59cc28bfa84db318072914df5f5f', NULL);
INSERT INTO processed_messages VALUES ('orders', 'evt-2', '2026-12-26 11:47:05.983315+00', NULL, '\xfbd2ecf9230fa848e54cb91bc3e1a26f678009a1f87c2c6b00ef2833f56c2ded', NULL);
INSERT INTO processed_messages VALUES ('charges', 'evt-1', '2026-12-26 11:47:05.985822+00', NULL, '\xad57366865126e55649ecb23ae1d48887544976efea46a48eb5d85a6eeb4d306', NULL);
INSERT INTO processed_messages VALUES ('charges', '|order-1', '2026-12-26 11:47:05.985822+00', NULL, '\xad57366865126e55649ecb23ae1d48887544976efea46a48eb5d85a6eeb4d306', NULL);
INSERT INTO processed_messages VALUES ('debits', 'evt-1', '2026-12-26 11:47:05.987439+00', NULL, '\xad57366865126e55649ecb23ae1d48887544976efea46a48eb5d85a6eeb4d306', '100');
INSERT INTO processed_messages VALUES ('days', 'moved', '2026-12-26 11:47:06.422385+00', NULL, '\xad57366865126e55649ecb23ae1d48887544976efea46a48eb5d85a6eeb4d306', NULL);
INSERT INTO processed_messages_2026_12_25 VALUES ('days', 'yesterday', '2026-12-25', '2026-12-26 11:47:06.395245+00', '\xad57366865126e55649ecb23ae1d48887544976efea46a48eb5d85a6eeb4d306', NULL);
INSERT INTO processed_messages_2026_12_25 VALUES ('days', 'by its id', '2026-12-25', '2026-12-26 11:47:06.412201+00', '\xad57366865126e55649ecb23ae1d48887544976efea46a48eb5d85a6eeb4d306', NULL);
INSERT INTO processed_messages_2026_12_26 VALUES ('days', 'today', '2026-12-26', '2026-12-26 11:47:06.379548+00', '\xad57366865126e55649ecb23ae1d48887544976efea46a48eb5d85a6eeb4d306', NULL);
INSERT INTO processed_messages_2026_12_26 VALUES ('days', 'moved', '2026-12-26', '2026-12-26 11:47:06.422385+00', '\xad57366865126e55649ecb23ae1d48887544976efea46a48eb5d85a6eeb4d306', NULL);
INSERT INTO processed_messages_2026_12_26 VALUES ('days', 'value', '2026-12-26', '2026-12-26 11:47:06.433308+00', '\xad57366865126e55649ecb23ae1d48887544976efea46a48eb5d85a6eeb4d306', '100');
INSERT INTO processed_messages_archive OVERRIDING SYSTEM VALUE VALUES (1, 'archived', 'table|1', NULL, '2020-01-02 03:04:05.678+00', '\x6b86b273ff34fce19d6b804eff5a3f5747ada4eaa22f1d49c01e52ddb7875b4b', '"\"1\""', '2026-12-26 11:47:06.013684+00');
INSERT INTO processed_messages_archive OVERRIDING SYSTEM VALUE VALUES (2, 'archived', 'table|2', NULL, '2020-01-02 03:04:05.678+00', '\xd4735e3a265e16eee03f59718b9b5d03019c07d8b6c51f90da3a666eec13ab35', '"\"2\""', '2026-12-26 11:47:06.048864+00');
SELECT pg_catalog.setval('processed_messages_archive_id_seq', 2, true);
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
ALTER TABLE ONLY processed_messages_archive
    ADD CONSTRAINT processed_messages_archive_pkey PRIMARY KEY (id);
ALTER TABLE ONLY processed_messages
    ADD CONSTRAINT processed_messages_pkey PRIMARY KEY (consumer, message_id);
CREATE INDEX processed_messages_archive_message_id ON processed_messages_archive USING btree (consumer, message_id);
CREATE INDEX processed_messages_processed_at ON processed_messages USING brin (processed_at);
ALTER INDEX processed_messages_by_day_pkey ATTACH PARTITION processed_messages_2026_12_23_pkey;
ALTER INDEX processed_messages_by_day_pkey ATTACH PARTITION processed_messages_2026_12_24_pkey;
ALTER INDEX processed_messages_by_day_pkey ATTACH PARTITION processed_messages_2026_12_25_pkey;
ALTER INDEX processed_messages_by_day_pkey ATTACH PARTITION processed_messages_2026_12_26_pkey;
ALTER INDEX processed_messages_by_day_pkey ATTACH PARTITION processed_messages_2026_12_27_pkey;
