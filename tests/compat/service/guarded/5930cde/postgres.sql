-- Stored by the release 5930cde. Do not edit.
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
CREATE TABLE idem_changes (
    name text NOT NULL COLLATE pg_catalog."C",
    description text NOT NULL,
    seen_at bigint NOT NULL,
    accepted_at bigint,
    accepted_by text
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
CREATE TABLE idem_declarations (
    consumer text NOT NULL COLLATE pg_catalog."C",
    version bigint NOT NULL,
    revision bigint NOT NULL,
    retain bigint,
    business_retain bigint,
    letter_retain bigint,
    record text NOT NULL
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
CREATE TABLE idem_errors (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    version text NOT NULL COLLATE pg_catalog."C",
    received_id text COLLATE pg_catalog."C",
    failed_at bigint NOT NULL,
    due_at bigint NOT NULL,
    error bytea NOT NULL
);
CREATE TABLE idem_format (
    version integer NOT NULL
);
CREATE TABLE idem_history (
    id bigint NOT NULL,
    version bigint NOT NULL,
    acted_at bigint NOT NULL,
    actor text NOT NULL,
    action text NOT NULL COLLATE pg_catalog."C",
    consumer text COLLATE pg_catalog."C",
    message_id text COLLATE pg_catalog."C",
    business_key text COLLATE pg_catalog."C",
    letter bigint,
    effect_key text COLLATE pg_catalog."C",
    previous_state text COLLATE pg_catalog."C",
    replaced bytea,
    replacement bytea
);
ALTER TABLE idem_history ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME idem_history_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE idem_inbox (
    id bigint NOT NULL,
    version bigint NOT NULL,
    queue text NOT NULL COLLATE pg_catalog."C",
    handler text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    topic text NOT NULL COLLATE pg_catalog."C",
    lane bigint,
    is_fresh bigint NOT NULL,
    is_redelivered bigint NOT NULL,
    state text NOT NULL COLLATE pg_catalog."C",
    attempt bigint NOT NULL,
    owner bigint DEFAULT 0 NOT NULL,
    due_at bigint,
    sent_at bigint NOT NULL,
    waits_from bigint NOT NULL,
    size bigint NOT NULL,
    error text,
    headers bytea NOT NULL,
    payload bytea NOT NULL
);
ALTER TABLE idem_inbox ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME idem_inbox_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE idem_job_letters (
    job bigint NOT NULL,
    letter bigint NOT NULL,
    version bigint,
    state text NOT NULL COLLATE pg_catalog."C",
    last_at bigint NOT NULL,
    stamp text NOT NULL COLLATE pg_catalog."C",
    outcome text NOT NULL COLLATE pg_catalog."C"
);
CREATE TABLE idem_jobs (
    id bigint NOT NULL,
    version bigint NOT NULL,
    action text NOT NULL COLLATE pg_catalog."C",
    rate bigint,
    names_one bigint NOT NULL,
    vanished bigint NOT NULL,
    actor text NOT NULL,
    state text NOT NULL COLLATE pg_catalog."C",
    run bigint DEFAULT 0 NOT NULL,
    started_at bigint NOT NULL,
    seen_at bigint NOT NULL,
    stopped_by text,
    error text
);
ALTER TABLE idem_jobs ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME idem_jobs_id_seq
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
CREATE TABLE idem_pauses (
    service text NOT NULL COLLATE pg_catalog."C",
    consumer text NOT NULL COLLATE pg_catalog."C",
    queue text NOT NULL COLLATE pg_catalog."C",
    handler text NOT NULL COLLATE pg_catalog."C",
    version bigint NOT NULL,
    paused_at bigint NOT NULL,
    actor text NOT NULL,
    reason text NOT NULL
);
CREATE TABLE idem_processes (
    id bigint NOT NULL,
    version bigint NOT NULL,
    service text NOT NULL COLLATE pg_catalog."C",
    state text NOT NULL COLLATE pg_catalog."C",
    started_at bigint NOT NULL,
    seen_at bigint NOT NULL,
    routes_hash bigint NOT NULL,
    routes text NOT NULL,
    report text NOT NULL
);
CREATE TABLE processed_messages (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    processed_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    version bigint,
    fingerprint bytea,
    result text
);
INSERT INTO idem_changes VALUES ('orders:7b4f1b8aac5a', 'the consumer `orders` has another `Id`, so a message that is delivered again could get another key, and take effect twice. Before: released_service::postgres::guarded::ship(key = MessageId) on `order` from `orders` (in_memory, id producer). After: released_service::postgres::guarded::ship(key = MessageId) on `order` from `orders` (in_memory, id field:/id)', 1799547573749, 1799547573772, 'ops');
INSERT INTO idem_declarations VALUES ('', 1, 3, NULL, NULL, NULL, '{"owner":null,"entries":[],"shortening":null,"shortened":null,"senders":[{"namespace":"shop","inbox":"payments","current":["bank"],"former":[]}]}');
INSERT INTO idem_declarations VALUES ('books', 1, 1, 9223372036854775807, NULL, NULL, '{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547573601,"processes":[5477527152088871849],"shape":"4b43212d8de71d6d"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547573601,"processes":[5477527152088871849],"shape":"4b43212d8de71d6d"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547573601,"processes":[5477527152088871849],"shape":"4b43212d8de71d6d"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES ('charges', 1, 1, 9223372036854775807, NULL, NULL, '{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\"ann\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547573601,"processes":[5477527152088871849],"shape":"e886d999f2a6d580"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\"ann\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547573601,"processes":[5477527152088871849],"shape":"e886d999f2a6d580"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\"ann\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547573601,"processes":[5477527152088871849],"shape":"e886d999f2a6d580"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES ('credits', 1, 1, 9223372036854775807, NULL, NULL, '{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547573601,"processes":[5477527152088871849],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":{"address":{"service":"shop","name":"payments","queue":"idem_inbox payments"},"id":"event","switch":null,"envelope":null,"patterns":["bank:paid"]}},"status":"current","first_start":1,"last_start":1,"started_at":1799547573601,"processes":[5477527152088871849],"shape":"ec94b3802c348bbd","senders":["bank"]},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547573601,"processes":[5477527152088871849],"shape":"ec94b3802c348bbd"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES ('mails', 1, 1, 9223372036854775807, NULL, NULL, '{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547573601,"processes":[5477527152088871849],"shape":"dda2d4317fe590d3"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547573601,"processes":[5477527152088871849],"shape":"dda2d4317fe590d3"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547573601,"processes":[5477527152088871849],"shape":"dda2d4317fe590d3"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES ('shipments', 1, 1, 9223372036854775807, NULL, NULL, '{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547573601,"processes":[5477527152088871849],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":{"address":{"service":"shop","name":"orders","queue":"in_memory"},"id":"producer","switch":null,"envelope":null,"patterns":["order"]}},"status":"current","first_start":1,"last_start":1,"started_at":1799547573601,"processes":[5477527152088871849],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547573601,"processes":[5477527152088871849],"shape":"ec94b3802c348bbd"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_effects VALUES ('charges', 'ann|k1', 'charge', NULL, 'started', 0, '6CQXCAY8RSGXJAQNT66EE25YP3', 0, 1, 1799547593782, 0, 1799547573780, 3153596400000, 1799547573780, 0, 'client:49915e0d7d4b402e3017d010bc1c0e83cac6c797d6c16e66340fe3268693a6a1 request:2638112162a5eb1f81cbe82af47497500318fd1926119352252c25e4fae1f7db 016a1d5c543094759a22ed51411e28f497f0e8a4ff91dc8d62c0ee21560394', 'null', NULL, 'no answer');
INSERT INTO idem_format VALUES (3);
INSERT INTO idem_history OVERRIDING SYSTEM VALUE VALUES (1, 1, 1799547573773, 'ops', 'accept', 'orders:7b4f1b8aac5a', NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO idem_inbox OVERRIDING SYSTEM VALUE VALUES (2, 1, 'payments', '', 'bank:evt_2', 'bank:paid', NULL, 1, 0, 'ready', 1, 0, 1799547573776, 1799547573776, 1799547573776, 127, NULL, '\x31303a6d6573736167652d696431303a62616e6b3a6576745f3231303a6576656e742d6e616d65393a62616e6b3a7061696431323a636f6e74656e742d7479706532343a6170706c69636174696f6e2f6f637465742d73747265616d31343a636f7272656c6174696f6e2d696431303a62616e6b3a6576745f32', '\x6576745f32');
INSERT INTO idem_processes VALUES (5477527152088871849, 1, 'shop', 'stopped', 1799547573620, 1799547573667, 6169803612598386860, '[{"name":"payments","queue":"idem_inbox payments","has_inbox":true,"reading":"None AnyName","handlers":[{"consumer":"credits","function":"released_service::postgres::guarded::credit","patterns":["bank:paid"]}],"program":"released_service-8e0f3ea0313a2759"},{"name":"orders","queue":"in_memory","has_inbox":false,"reading":"None AnyName","handlers":[{"consumer":"shipments","function":"released_service::postgres::guarded::ship","patterns":["order"]}],"program":"released_service-8e0f3ea0313a2759"}]', '{"host":"vm","pid":31257,"program":"released_service-8e0f3ea0313a2759","unrouted":["books","charges","mails"],"version":"routes d940ac","is_declared":true,"parts":[{"name":"service","stall":null,"wait":null,"loss":null},{"name":"consumer payments","stall":null,"wait":null,"loss":null},{"name":"consumer orders","stall":null,"wait":null,"loss":null},{"name":"inbox of payments","stall":null,"wait":null,"loss":null},{"name":"webhooks","stall":null,"wait":null,"loss":null},{"name":"replayer","stall":null,"wait":null,"loss":null},{"name":"reporter","stall":null,"wait":null,"loss":null}],"loads":[{"consumer":"payments","is_paused":false,"backlog":null,"is_partial":false,"unsettled":0,"oldest_seconds":null,"succeeded":1,"failed":0},{"consumer":"orders","is_paused":false,"backlog":null,"is_partial":false,"unsettled":0,"oldest_seconds":null,"succeeded":1,"failed":0}],"webhooks":[{"route":"/bank","inbox":"payments","sender":"bank","requests":[{"outcome":"accepted","count":1,"seconds":0}]}],"handlers":[{"handler":"credits","settings":{"key":"id","retain":"forever"},"minutes":[{"t":29992459,"n":1,"m":6912,"p":6912}]},{"handler":"shipments","settings":{"key":"id","retain":"forever"},"minutes":[{"t":29992459,"n":1,"m":27648,"p":27648}]}],"senders":{"payments":["bank"]}}');
INSERT INTO processed_messages VALUES ('credits', 'bank:evt_1', '2027-01-10 02:19:33.646487+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('shipments', 'order_1', '2027-01-10 02:19:33.657978+00', NULL, NULL, NULL);
SELECT pg_catalog.setval('idem_dead_letters_id_seq', 1, false);
SELECT pg_catalog.setval('idem_history_id_seq', 1, true);
SELECT pg_catalog.setval('idem_inbox_id_seq', 2, true);
SELECT pg_catalog.setval('idem_jobs_id_seq', 1, false);
ALTER TABLE ONLY idem_attempts
    ADD CONSTRAINT idem_attempts_pkey PRIMARY KEY (consumer, message_id, version);
ALTER TABLE ONLY idem_changes
    ADD CONSTRAINT idem_changes_pkey PRIMARY KEY (name);
ALTER TABLE ONLY idem_dead_letters
    ADD CONSTRAINT idem_dead_letters_pkey PRIMARY KEY (id);
ALTER TABLE ONLY idem_declarations
    ADD CONSTRAINT idem_declarations_pkey PRIMARY KEY (consumer);
ALTER TABLE ONLY idem_effects
    ADD CONSTRAINT idem_effects_pkey PRIMARY KEY (consumer, message_id, effect);
ALTER TABLE ONLY idem_errors
    ADD CONSTRAINT idem_errors_pkey PRIMARY KEY (consumer, message_id, version);
ALTER TABLE ONLY idem_format
    ADD CONSTRAINT idem_format_pkey PRIMARY KEY (version);
ALTER TABLE ONLY idem_history
    ADD CONSTRAINT idem_history_pkey PRIMARY KEY (id);
ALTER TABLE ONLY idem_inbox
    ADD CONSTRAINT idem_inbox_pkey PRIMARY KEY (id);
ALTER TABLE ONLY idem_job_letters
    ADD CONSTRAINT idem_job_letters_pkey PRIMARY KEY (job, letter);
ALTER TABLE ONLY idem_jobs
    ADD CONSTRAINT idem_jobs_pkey PRIMARY KEY (id);
ALTER TABLE ONLY idem_leases
    ADD CONSTRAINT idem_leases_pkey PRIMARY KEY (name);
ALTER TABLE ONLY idem_pauses
    ADD CONSTRAINT idem_pauses_pkey PRIMARY KEY (service, consumer, queue, handler);
ALTER TABLE ONLY idem_processes
    ADD CONSTRAINT idem_processes_pkey PRIMARY KEY (id);
ALTER TABLE ONLY processed_messages
    ADD CONSTRAINT processed_messages_pkey PRIMARY KEY (consumer, message_id);
CREATE INDEX idem_dead_letters_group ON idem_dead_letters USING btree (consumer, error_group);
CREATE INDEX idem_dead_letters_message ON idem_dead_letters USING btree (consumer, message_id, version);
CREATE INDEX idem_dead_letters_state ON idem_dead_letters USING btree (consumer, state, id);
CREATE INDEX idem_effects_applied ON idem_effects USING btree (applied, consumer, seen_at);
CREATE INDEX idem_effects_key ON idem_effects USING btree (effect_key);
CREATE INDEX idem_errors_received ON idem_errors USING btree (received_id);
CREATE INDEX idem_history_at ON idem_history USING btree (acted_at);
CREATE INDEX idem_history_business ON idem_history USING btree (business_key);
CREATE INDEX idem_history_letter ON idem_history USING btree (letter);
CREATE INDEX idem_history_message ON idem_history USING btree (message_id);
CREATE INDEX idem_inbox_due ON idem_inbox USING btree (queue, handler, due_at, id);
CREATE INDEX idem_inbox_lane ON idem_inbox USING btree (lane, is_fresh, id);
CREATE INDEX idem_inbox_message ON idem_inbox USING btree (message_id);
CREATE INDEX idem_job_letters_letter ON idem_job_letters USING btree (letter);
CREATE INDEX processed_messages_processed_at ON processed_messages USING brin (processed_at);
