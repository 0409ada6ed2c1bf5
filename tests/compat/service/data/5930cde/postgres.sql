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
INSERT INTO idem_attempts VALUES ('mails', 'failed', '-', 1, 0, NULL, 1799547580151, 1799547580151);
INSERT INTO idem_dead_letters OVERRIDING SYSTEM VALUE VALUES (2, 'books', 'poison-replayed', NULL, NULL, 0, 'dead', 0, 1, 0, NULL, 1799547580183, 1799547580186, 'ee44e058b4', '\x6e6f2073756368206163636f756e74', '\x31303a6d6573736167652d696431353a706f69736f6e2d7265706c6179656431303a6576656e742d6e616d65363a626f6f6b6564393a6576656e742d6b6579343a6461766531323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431353a706f69736f6e2d7265706c61796564383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431353a706f69736f6e2d7265706c6179656432303a6964656d2d6f726967696e2d706f736974696f6e313a3531353a6964656d2d6f726967696e2d6b6579343a6461766531373a6964656d2d6f726967696e2d746f706963363a626f6f6b656431363a6964656d2d6f726967696e2d74696d6532303a313739393534373537392e393139303030303030373a6964656d2d696431353a706f69736f6e2d7265706c6179656431363a6964656d2d6f726967696e2d6c6f6f70373a62696c6c696e6731393a6964656d2d6f726967696e2d68616e646c6572343a626f6f6b', '\x22313220e282ac22', NULL);
INSERT INTO idem_declarations VALUES ('', 1, 1, NULL, NULL, NULL, '{"owner":null,"entries":[],"shortening":null,"shortened":null,"starts":[{"process":1846792263082047722,"at":1799547580069,"role":{"program":"released_service-8e0f3ea0313a2759","routed":[["books",{"service":"shop","name":"billing","queue":"idem_inbox billing"}],["mails",{"service":"shop","name":"billing","queue":"idem_inbox billing"}]],"unrouted":["charges","credits","shipments"]}}]}');
INSERT INTO idem_declarations VALUES ('books', 1, 1, 9223372036854775807, NULL, NULL, '{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547580069,"processes":[1846792263082047722],"shape":"4b43212d8de71d6d"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":{"address":{"service":"shop","name":"billing","queue":"idem_inbox billing"},"id":"event","switch":null,"envelope":null,"patterns":["booked","new-year","paid"]}},"status":"current","first_start":1,"last_start":1,"started_at":1799547580069,"processes":[1846792263082047722],"shape":"4b43212d8de71d6d","senders":[]},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547580069,"processes":[1846792263082047722],"shape":"4b43212d8de71d6d"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES ('charges', 1, 1, 9223372036854775807, NULL, NULL, '{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\"ann\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547580069,"processes":[1846792263082047722],"shape":"e886d999f2a6d580"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\"ann\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547580069,"processes":[1846792263082047722],"shape":"e886d999f2a6d580"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\"ann\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547580069,"processes":[1846792263082047722],"shape":"e886d999f2a6d580"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES ('credits', 1, 1, 9223372036854775807, NULL, NULL, '{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547580069,"processes":[1846792263082047722],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547580069,"processes":[1846792263082047722],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547580069,"processes":[1846792263082047722],"shape":"ec94b3802c348bbd"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES ('mails', 1, 1, 9223372036854775807, NULL, NULL, '{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547580069,"processes":[1846792263082047722],"shape":"dda2d4317fe590d3"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":{"address":{"service":"shop","name":"billing","queue":"idem_inbox billing"},"id":"event","switch":null,"envelope":null,"patterns":["paid"]}},"status":"current","first_start":1,"last_start":1,"started_at":1799547580069,"processes":[1846792263082047722],"shape":"dda2d4317fe590d3","senders":[]},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547580069,"processes":[1846792263082047722],"shape":"dda2d4317fe590d3"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES ('shipments', 1, 1, 9223372036854775807, NULL, NULL, '{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547580069,"processes":[1846792263082047722],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547580069,"processes":[1846792263082047722],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547580069,"processes":[1846792263082047722],"shape":"ec94b3802c348bbd"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_errors VALUES ('mails', 'failed', '-', 'failed', 1799547580159, 1799551180159, '\x746865206d61696c626f782069732066756c6c');
INSERT INTO idem_format VALUES (3);
INSERT INTO idem_history OVERRIDING SYSTEM VALUE VALUES (1, 1, 1799547580221, 'ops', 'pause', 'mails', NULL, NULL, NULL, NULL, NULL, '\x', '\x61206e65772070726f7669646572');
INSERT INTO idem_history OVERRIDING SYSTEM VALUE VALUES (2, 1, 1799547580245, 'ops', 'drop', 'books', 'poison-dropped', NULL, 1, NULL, 'dead', NULL, NULL);
INSERT INTO idem_inbox OVERRIDING SYSTEM VALUE VALUES (6, 1, 'billing', 'mails', 'failed', 'paid', 4847368649662398728, 1, 1, 'failed', 2, 0, 1799551180161, 1799547579910, 1799547579910, 298, 'the mailbox is full', '\x31303a6d6573736167652d6964363a6661696c656431303a6576656e742d6e616d65343a70616964393a6576656e742d6b6579333a626f6231323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d6964363a6661696c6564383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d6964363a6661696c656432303a6964656d2d6f726967696e2d706f736974696f6e313a3231353a6964656d2d6f726967696e2d6b6579333a626f6231373a6964656d2d6f726967696e2d746f706963343a7061696431363a6964656d2d6f726967696e2d74696d6532303a313739393534373537392e393130303030303030373a6964656d2d6964363a6661696c6564', '\x22313220e282ac22');
INSERT INTO idem_inbox OVERRIDING SYSTEM VALUE VALUES (7, 1, 'billing', 'mails', 'behind', 'paid', 4847368649662398728, 1, 0, 'behind', 1, 0, NULL, 1799547579916, 1799547579916, 298, NULL, '\x31303a6d6573736167652d6964363a626568696e6431303a6576656e742d6e616d65343a70616964393a6576656e742d6b6579333a626f6231323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d6964363a626568696e64383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d6964363a626568696e6432303a6964656d2d6f726967696e2d706f736974696f6e313a3331353a6964656d2d6f726967696e2d6b6579333a626f6231373a6964656d2d6f726967696e2d746f706963343a7061696431363a6964656d2d6f726967696e2d74696d6532303a313739393534373537392e393136303030303030373a6964656d2d6964363a626568696e64', '\x22313220e282ac22');
INSERT INTO idem_inbox OVERRIDING SYSTEM VALUE VALUES (8, 1, 'billing', '', 'ready', 'booked', 7551311758622630669, 1, 0, 'ready', 1, 0, 1799547580259, 1799547580259, 1799547580259, 140, NULL, '\x31303a6d6573736167652d6964353a726561647931303a6576656e742d6e616d65363a626f6f6b6564393a6576656e742d6b6579343a6572696e31323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d6964353a7265616479383a6964656d2d6a6f62343a74727565', '\x22313220e282ac22');
INSERT INTO idem_inbox OVERRIDING SYSTEM VALUE VALUES (9, 1, 'billing', '', 'delayed', 'booked', NULL, 1, 0, 'delayed', 1, 0, 6307200000000, 6307200000000, 6307200000000, 176, NULL, '\x31303a6d6573736167652d6964373a64656c6179656431303a6576656e742d6e616d65363a626f6f6b6564393a6576656e742d6b6579353a6672616e6b31323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d6964373a64656c61796564383a6964656d2d6a6f62343a7472756531323a6964656d2d73656e742d617431333a31373939353437353830323630', '\x22313220e282ac22');
INSERT INTO idem_job_letters VALUES (1, 1, NULL, 'dead', 1799547580157, '46e4de154d11dcbf', 'done');
INSERT INTO idem_job_letters VALUES (2, 2, NULL, 'dead', 1799547580186, 'ae193bd014f8d408', 'pending');
INSERT INTO idem_jobs OVERRIDING SYSTEM VALUE VALUES (1, 1, 'drop', NULL, 0, 0, 'ops', 'applied', 1, 1799547580231, 1799547580244, NULL, NULL);
INSERT INTO idem_jobs OVERRIDING SYSTEM VALUE VALUES (2, 1, 'replay', NULL, 0, 0, 'ops', 'running', 0, 1799547580256, 1799547580257, NULL, NULL);
INSERT INTO idem_leases VALUES ('schedule billing new-year 0 0 1 1 *', 0, 1577836800000, 1799547580121);
INSERT INTO idem_pauses VALUES ('shop', 'billing', 'idem_inbox billing', 'mails', 2, 1799547580220, 'ops', 'a new provider');
INSERT INTO idem_processes VALUES (1846792263082047722, 1, 'shop', 'stopped', 1799547580101, 1799547580207, 2126644372387164403, '[{"name":"billing","queue":"idem_inbox billing","has_inbox":true,"reading":"None AnyName","handlers":[{"consumer":"books","function":"released_service::postgres::program::book","patterns":["paid","booked","new-year"]},{"consumer":"mails","function":"released_service::postgres::program::mail","patterns":["paid"]}],"program":"released_service-8e0f3ea0313a2759"}]', '{"host":"vm","pid":31257,"program":"released_service-8e0f3ea0313a2759","unrouted":["charges","credits","shipments"],"version":"routes b870f3","is_declared":true,"parts":[{"name":"service","stall":null,"wait":null,"loss":null},{"name":"consumer billing","stall":null,"wait":null,"loss":null},{"name":"inbox of billing","stall":null,"wait":null,"loss":null},{"name":"schedule new-year 0 0 1 1 *","stall":null,"wait":null,"loss":null},{"name":"replayer","stall":null,"wait":null,"loss":null},{"name":"reporter","stall":null,"wait":null,"loss":null}],"loads":[{"consumer":"billing","is_paused":false,"backlog":null,"is_partial":false,"unsettled":0,"oldest_seconds":null,"succeeded":4,"failed":3}],"handlers":[{"handler":"books","settings":{"attempts":"5","key":"id","retain":"forever"},"minutes":[{"t":29992459,"n":5,"f":2,"m":13824,"p":34816}],"errors":[{"message_id":"poison-dropped","at":1799547580158,"error":"no such account"},{"message_id":"poison-replayed","at":1799547580191,"error":"no such account"}]},{"handler":"mails","settings":{"attempts":"5","key":"id","retain":"forever"},"minutes":[{"t":29992459,"n":2,"f":1,"m":5376,"p":13824}],"errors":[{"message_id":"failed","at":1799547580159,"error":"the mailbox is full"}]}],"schedules":[{"kind":"new-year","cron":"0 0 1 1 *","last":null,"next":1830297600000}],"senders":{}}');
INSERT INTO processed_messages VALUES ('books', 'failed', '2027-01-10 02:19:40.139715+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('books', 'done', '2027-01-10 02:19:40.169934+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('mails', 'done', '2027-01-10 02:19:40.175333+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('books', 'poison-replayed', '2027-01-10 02:19:40.18884+00', 9223372036854775807, NULL, '!:given_up:1:1799547580183');
INSERT INTO processed_messages VALUES ('books', 'behind', '2027-01-10 02:19:40.191876+00', NULL, NULL, NULL);
INSERT INTO processed_messages VALUES ('books', 'poison-dropped', '2027-01-10 02:19:40.245387+00', NULL, NULL, '!:discarded:1:1799547580151');
SELECT pg_catalog.setval('idem_dead_letters_id_seq', 2, true);
SELECT pg_catalog.setval('idem_history_id_seq', 2, true);
SELECT pg_catalog.setval('idem_inbox_id_seq', 9, true);
SELECT pg_catalog.setval('idem_jobs_id_seq', 2, true);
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
