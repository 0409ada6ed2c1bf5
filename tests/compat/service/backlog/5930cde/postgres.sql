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
CREATE TABLE idem_finished (
    message_id text NOT NULL COLLATE pg_catalog."C",
    handler text NOT NULL COLLATE pg_catalog."C",
    digest text NOT NULL COLLATE pg_catalog."C",
    outcome text NOT NULL COLLATE pg_catalog."C",
    version bigint NOT NULL,
    kept_at bigint NOT NULL,
    expires_at bigint NOT NULL,
    source text COLLATE pg_catalog."C",
    message_type text COLLATE pg_catalog."C",
    sent_at bigint,
    key_hash bigint,
    is_whole bigint,
    ordering_key bytea,
    headers bytea,
    payload bytea,
    arrival bigint,
    has_ledger bigint,
    rerun_at bigint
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
INSERT INTO idem_attempts VALUES ('payments', 'missing/first', '-', 1, 0, NULL, 1799565954361, 1799565954361);
INSERT INTO idem_attempts VALUES ('payments', 'retried/first', '-', 1, 0, NULL, 1799565954371, 1799565954371);
INSERT INTO idem_declarations VALUES ('', 1, 2, NULL, NULL, NULL, '{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[],"shortening":null,"shortened":null,"starts":[{"process":3626960180549363261,"at":1799565954264,"role":{"program":"released_service-a0134072f3abcd58","routed":[["endings",{"service":"shop","name":"billing","queue":"idem_inbox billing"}],["payments",{"service":"shop","name":"billing","queue":"idem_inbox billing"}],["reminders",{"service":"shop","name":"billing","queue":"idem_inbox billing"}]],"unrouted":["books","charges","credits","mails","shipments"]}}]}');
INSERT INTO idem_declarations VALUES ('books', 1, 2, 9223372036854775807, NULL, NULL, '{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"4b43212d8de71d6d"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"4b43212d8de71d6d"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"4b43212d8de71d6d"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES ('charges', 1, 2, 9223372036854775807, NULL, NULL, '{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\"ann\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"e886d999f2a6d580"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\"ann\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"e886d999f2a6d580"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\"ann\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"e886d999f2a6d580"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES ('credits', 1, 2, 9223372036854775807, NULL, NULL, '{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"ec94b3802c348bbd"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES ('endings', 1, 2, 9223372036854775807, NULL, NULL, '{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::backlog::end","body":"340df3ca37cdb2c8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"340df3ca37cdb2c8"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::backlog::end","body":"340df3ca37cdb2c8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":{"address":{"service":"shop","name":"billing","queue":"idem_inbox billing"},"id":"event","switch":null,"envelope":null,"patterns":["end"]}},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"340df3ca37cdb2c8","senders":[]},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::backlog::end","body":"340df3ca37cdb2c8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"340df3ca37cdb2c8"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES ('mails', 1, 2, 9223372036854775807, NULL, NULL, '{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"dda2d4317fe590d3"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"dda2d4317fe590d3"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"dda2d4317fe590d3"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES ('payments', 1, 2, 9223372036854775807, NULL, NULL, '{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::backlog::pay","body":"ec687499af9027f8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"d9042cebaa73313e"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::backlog::pay","body":"ec687499af9027f8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":{"address":{"service":"shop","name":"billing","queue":"idem_inbox billing"},"id":"event","switch":null,"envelope":null,"patterns":["pay"]}},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"d9042cebaa73313e","senders":[]},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::backlog::pay","body":"ec687499af9027f8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"d9042cebaa73313e"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES ('reminders', 1, 2, 9223372036854775807, NULL, NULL, '{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::backlog::remind","body":"340df3ca37cdb2c8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"340df3ca37cdb2c8"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::backlog::remind","body":"340df3ca37cdb2c8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":{"address":{"service":"shop","name":"billing","queue":"idem_inbox billing"},"id":"event","switch":null,"envelope":null,"patterns":["remind"]}},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"340df3ca37cdb2c8","senders":[]},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::backlog::remind","body":"340df3ca37cdb2c8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"340df3ca37cdb2c8"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES ('shipments', 1, 2, 9223372036854775807, NULL, NULL, '{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954264,"processes":[3626960180549363261],"shape":"ec94b3802c348bbd"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_errors VALUES ('payments', 'missing/first', '-', 'missing/first', 1799565954373, 1799565956337, '\x6e6f20726f77732072657475726e65642062792061207175657279207468617420657870656374656420746f2072657475726e206174206c65617374206f6e6520726f77');
INSERT INTO idem_errors VALUES ('payments', 'retried/first', '-', 'retried/first', 1799565954376, 1799569554376, '\x6e6f7420796574');
INSERT INTO idem_finished VALUES ('rerun/paid', '', '7dcef8e3d14a715aa6ba1b2a505b3fd4', '', 1, 1799565953976, 4953165953976, 'billing', 'pay', 1799565953425, 2646752348603047176, 1, '\x726572756e', '\x31303a6d6573736167652d696431303a726572756e2f7061696431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579353a726572756e31323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431303a726572756e2f70616964383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431303a726572756e2f7061696432303a6964656d2d6f726967696e2d706f736974696f6e313a3131353a6964656d2d6f726967696e2d6b6579353a726572756e31373a6964656d2d6f726967696e2d746f706963333a70617931363a6964656d2d6f726967696e2d74696d6532303a313739393536353935332e343235303030303030373a6964656d2d696431303a726572756e2f70616964', '\x22726572756e2f7061696422', NULL, NULL, NULL);
INSERT INTO idem_finished VALUES ('paused/first', '', 'a8017a87e18e5c5e1a474e979e45a1e9', '', 1, 1799565954391, 4953165954391, 'billing', 'remind', 1799565954087, 7317824452002974876, 1, '\x706175736564', '\x31303a6d6573736167652d696431323a7061757365642f666972737431303a6576656e742d6e616d65363a72656d696e64393a6576656e742d6b6579363a70617573656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431323a7061757365642f6669727374383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431323a7061757365642f666972737432303a6964656d2d6f726967696e2d706f736974696f6e313a3631353a6964656d2d6f726967696e2d6b6579363a70617573656431373a6964656d2d6f726967696e2d746f706963363a72656d696e6431363a6964656d2d6f726967696e2d74696d6532303a313739393536353935342e303837303030303030373a6964656d2d696431323a7061757365642f6669727374', '\x227061757365642f666972737422', NULL, NULL, NULL);
INSERT INTO idem_finished VALUES ('missing/first', '', '5dd1b883a77c0bba78d12418647e2479', '', 1, 1799565954398, 4953165954398, 'billing', 'pay', 1799565954068, 5180382777806939884, 1, '\x6d697373696e67', '\x31303a6d6573736167652d696431333a6d697373696e672f666972737431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579373a6d697373696e6731323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a6d697373696e672f6669727374383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431333a6d697373696e672f666972737432303a6964656d2d6f726967696e2d706f736974696f6e313a3431353a6964656d2d6f726967696e2d6b6579373a6d697373696e6731373a6964656d2d6f726967696e2d746f706963333a70617931363a6964656d2d6f726967696e2d74696d6532303a313739393536353935342e303638303030303030373a6964656d2d696431333a6d697373696e672f6669727374', '\x226d697373696e672f666972737422', NULL, NULL, NULL);
INSERT INTO idem_finished VALUES ('retried/first', '', 'c9dac0c77466a41f164d8c5adfa3f8fe', '', 1, 1799565954399, 4953165954399, 'billing', 'pay', 1799565954048, 1485921116226652019, 1, '\x72657472696564', '\x31303a6d6573736167652d696431333a726574726965642f666972737431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579373a7265747269656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a726574726965642f6669727374383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431333a726574726965642f666972737432303a6964656d2d6f726967696e2d706f736974696f6e313a3231353a6964656d2d6f726967696e2d6b6579373a7265747269656431373a6964656d2d6f726967696e2d746f706963333a70617931363a6964656d2d6f726967696e2d74696d6532303a313739393536353935342e303438303030303030373a6964656d2d696431333a726574726965642f6669727374', '\x22726574726965642f666972737422', NULL, NULL, NULL);
INSERT INTO idem_finished VALUES ('paused/second', '', '72039cc47ab66ba500722996e2a99e80', '', 1, 1799565954430, 4953165954430, 'billing', 'pay', 1799565954101, 7317824452002974876, 1, '\x706175736564', '\x31303a6d6573736167652d696431333a7061757365642f7365636f6e6431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579363a70617573656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a7061757365642f7365636f6e64383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431333a7061757365642f7365636f6e6432303a6964656d2d6f726967696e2d706f736974696f6e313a3731353a6964656d2d6f726967696e2d6b6579363a70617573656431373a6964656d2d6f726967696e2d746f706963333a70617931363a6964656d2d6f726967696e2d74696d6532303a313739393536353935342e313031303030303030373a6964656d2d696431333a7061757365642f7365636f6e64', '\x227061757365642f7365636f6e6422', NULL, NULL, NULL);
INSERT INTO idem_finished VALUES ('rerun/paid', 'payments', '7dcef8e3d14a715aa6ba1b2a505b3fd4', 'processed', 1, 1799565953976, 4953165953976, 'c98fce50', NULL, NULL, NULL, NULL, '\x', '\x', '\x', 1799565953931922046, 1, 1799565955573);
INSERT INTO idem_format VALUES (3);
INSERT INTO idem_history OVERRIDING SYSTEM VALUE VALUES (1, 1, 1799565954043, 'ops', 'pause', 'reminders', NULL, NULL, NULL, NULL, NULL, '\x', '\x');
INSERT INTO idem_history OVERRIDING SYSTEM VALUE VALUES (2, 1, 1799565955572, 'ops', 'rerun', 'payments', 'rerun/paid', NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO idem_inbox OVERRIDING SYSTEM VALUE VALUES (9, 1, 'billing', '', 'retried/after', 'end', 1800700904466625137, 1, 0, 'ready', 1, 0, NULL, 1799565954124, 1799565954124, 165, NULL, '\x31303a6d6573736167652d696431333a726574726965642f616674657231303a6576656e742d6e616d65333a656e64393a6576656e742d6b6579373a7265747269656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a726574726965642f6166746572383a6964656d2d6a6f62343a74727565', '\x22726574726965642f616674657222');
INSERT INTO idem_inbox OVERRIDING SYSTEM VALUE VALUES (10, 1, 'billing', 'reminders', 'paused/first', 'remind', 7170268300429209286, 1, 0, 'ready', 1, 0, 1799565954369, 1799565954087, 1799565954087, 342, NULL, '\x31303a6d6573736167652d696431323a7061757365642f666972737431303a6576656e742d6e616d65363a72656d696e64393a6576656e742d6b6579363a70617573656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431323a7061757365642f6669727374383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431323a7061757365642f666972737432303a6964656d2d6f726967696e2d706f736974696f6e313a3631353a6964656d2d6f726967696e2d6b6579363a70617573656431373a6964656d2d6f726967696e2d746f706963363a72656d696e6431363a6964656d2d6f726967696e2d74696d6532303a313739393536353935342e303837303030303030373a6964656d2d696431323a7061757365642f6669727374', '\x227061757365642f666972737422');
INSERT INTO idem_inbox OVERRIDING SYSTEM VALUE VALUES (11, 1, 'billing', 'payments', 'missing/first', 'pay', 5213611142685726813, 1, 1, 'missing_row', 2, 0, 1799565956348, 1799565954068, 1799565954068, 343, 'no rows returned by a query that expected to return at least one row', '\x31303a6d6573736167652d696431333a6d697373696e672f666972737431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579373a6d697373696e6731323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a6d697373696e672f6669727374383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431333a6d697373696e672f666972737432303a6964656d2d6f726967696e2d706f736974696f6e313a3431353a6964656d2d6f726967696e2d6b6579373a6d697373696e6731373a6964656d2d6f726967696e2d746f706963333a70617931363a6964656d2d6f726967696e2d74696d6532303a313739393536353935342e303638303030303030373a6964656d2d696431333a6d697373696e672f6669727374', '\x226d697373696e672f666972737422');
INSERT INTO idem_inbox OVERRIDING SYSTEM VALUE VALUES (3, 1, 'billing', '', 'retried/timer', 'end', 1800700904466625137, 1, 0, 'behind', 1, 0, -1, 1799565954057, 1799565954057, 196, 'waits for `payments`, which has an earlier message of its key', '\x31303a6d6573736167652d696431333a726574726965642f74696d657231303a6576656e742d6e616d65333a656e64393a6576656e742d6b6579373a7265747269656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a726574726965642f74696d6572383a6964656d2d6a6f62343a7472756531323a6964656d2d73656e742d617431333a31373939353635393534303536', '\x22726574726965642f74696d657222');
INSERT INTO idem_inbox OVERRIDING SYSTEM VALUE VALUES (5, 1, 'billing', '', 'missing/timer', 'end', 3366119741441661667, 2, 0, 'behind', 1, 0, -1, 1799565954078, 1799565954078, 196, 'waits for `payments`, which has an earlier message of its key', '\x31303a6d6573736167652d696431333a6d697373696e672f74696d657231303a6576656e742d6e616d65333a656e64393a6576656e742d6b6579373a6d697373696e6731323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a6d697373696e672f74696d6572383a6964656d2d6a6f62343a7472756531323a6964656d2d73656e742d617431333a31373939353635393534303736', '\x226d697373696e672f74696d657222');
INSERT INTO idem_inbox OVERRIDING SYSTEM VALUE VALUES (13, 1, 'billing', 'payments', 'paused/second', 'pay', 5422977685751951766, 0, 0, 'behind', 1, 0, 1799565955433, 1799565954101, 1799565954101, 341, 'waits for `reminders`, which has an earlier message of its key', '\x31303a6d6573736167652d696431333a7061757365642f7365636f6e6431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579363a70617573656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a7061757365642f7365636f6e64383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431333a7061757365642f7365636f6e6432303a6964656d2d6f726967696e2d706f736974696f6e313a3731353a6964656d2d6f726967696e2d6b6579363a70617573656431373a6964656d2d6f726967696e2d746f706963333a70617931363a6964656d2d6f726967696e2d74696d6532303a313739393536353935342e313031303030303030373a6964656d2d696431333a7061757365642f7365636f6e64', '\x227061757365642f7365636f6e6422');
INSERT INTO idem_inbox OVERRIDING SYSTEM VALUE VALUES (8, 1, 'billing', '', 'paused/timer', 'end', 5364527523915256471, 1, 0, 'behind', 1, 0, -1, 1799565954116, 1799565954116, 192, 'waits for `payments`, which has an earlier message of its key', '\x31303a6d6573736167652d696431323a7061757365642f74696d657231303a6576656e742d6e616d65333a656e64393a6576656e742d6b6579363a70617573656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431323a7061757365642f74696d6572383a6964656d2d6a6f62343a7472756531323a6964656d2d73656e742d617431333a31373939353635393534313134', '\x227061757365642f74696d657222');
INSERT INTO idem_inbox OVERRIDING SYSTEM VALUE VALUES (15, 1, 'billing', '', 'leased/second', 'end', 1785719140839380320, 1, 0, 'ready', 1, 0, NULL, 1799565954483, 1799565954483, 164, NULL, '\x31303a6d6573736167652d696431333a6c65617365642f7365636f6e6431303a6576656e742d6e616d65333a656e64393a6576656e742d6b6579363a6c656173656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a6c65617365642f7365636f6e64383a6964656d2d6a6f62343a74727565', '\x226c65617365642f7365636f6e6422');
INSERT INTO idem_inbox OVERRIDING SYSTEM VALUE VALUES (14, 1, 'billing', '', 'leased/first', 'pay', 1785719140839380320, 0, 0, 'ready', 1, 4280911595896923484, 1799565955496, 1799565954475, 1799565954475, 161, NULL, '\x31303a6d6573736167652d696431323a6c65617365642f666972737431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579363a6c656173656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431323a6c65617365642f6669727374383a6964656d2d6a6f62343a74727565', '\x226c65617365642f666972737422');
INSERT INTO idem_inbox OVERRIDING SYSTEM VALUE VALUES (16, 1, 'billing', '', 'overdue/timer', 'end', NULL, 1, 0, 'delayed', 1, 0, 1799565955498, 1799565955498, 1799565955498, 196, NULL, '\x31303a6d6573736167652d696431333a6f7665726475652f74696d657231303a6576656e742d6e616d65333a656e64393a6576656e742d6b6579373a6f76657264756531323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a6f7665726475652f74696d6572383a6964656d2d6a6f62343a7472756531323a6964656d2d73656e742d617431333a31373939353635393534343938', '\x226f7665726475652f74696d657222');
INSERT INTO idem_inbox OVERRIDING SYSTEM VALUE VALUES (17, 1, 'billing', '', 'overdue/first', 'pay', 6178874374792215831, 1, 0, 'ready', 1, 0, 1799565954508, 1799565954508, 1799565954508, 165, NULL, '\x31303a6d6573736167652d696431333a6f7665726475652f666972737431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579373a6f76657264756531323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a6f7665726475652f6669727374383a6964656d2d6a6f62343a74727565', '\x226f7665726475652f666972737422');
INSERT INTO idem_inbox OVERRIDING SYSTEM VALUE VALUES (18, 1, 'billing', '', 'overdue/second', 'pay', 6178874374792215831, 1, 0, 'ready', 1, 0, 1799565954518, 1799565954518, 1799565954518, 168, NULL, '\x31303a6d6573736167652d696431343a6f7665726475652f7365636f6e6431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579373a6f76657264756531323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431343a6f7665726475652f7365636f6e64383a6964656d2d6a6f62343a74727565', '\x226f7665726475652f7365636f6e6422');
INSERT INTO idem_inbox OVERRIDING SYSTEM VALUE VALUES (19, 1, 'billing', '', 'overdue/after', 'pay', 6178874374792215831, 1, 0, 'ready', 1, 0, 1799565955528, 1799565955528, 1799565955528, 165, NULL, '\x31303a6d6573736167652d696431333a6f7665726475652f616674657231303a6576656e742d6e616d65333a706179393a6576656e742d6b6579373a6f76657264756531323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a6f7665726475652f6166746572383a6964656d2d6a6f62343a74727565', '\x226f7665726475652f616674657222');
INSERT INTO idem_inbox OVERRIDING SYSTEM VALUE VALUES (20, 1, 'billing', '', 'future/timer', 'end', NULL, 1, 0, 'delayed', 1, 0, 4953165955536, 4953165955536, 4953165955536, 192, NULL, '\x31303a6d6573736167652d696431323a6675747572652f74696d657231303a6576656e742d6e616d65333a656e64393a6576656e742d6b6579363a66757475726531323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431323a6675747572652f74696d6572383a6964656d2d6a6f62343a7472756531323a6964656d2d73656e742d617431333a31373939353635393535353336', '\x226675747572652f74696d657222');
INSERT INTO idem_inbox OVERRIDING SYSTEM VALUE VALUES (21, 1, 'billing', 'payments', 'rerun/paid', 'pay', 453377210967067325, 1, 0, 'ready', 1, 0, 1799565955574, 1799565955573, 1799565955574, 565, NULL, '\x31303a6d6573736167652d696431303a726572756e2f7061696431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579353a726572756e31323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431303a726572756e2f70616964383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431303a726572756e2f7061696432303a6964656d2d6f726967696e2d706f736974696f6e313a3131353a6964656d2d6f726967696e2d6b6579353a726572756e31373a6964656d2d6f726967696e2d746f706963333a70617931363a6964656d2d6f726967696e2d74696d6532303a313739393536353935332e343235303030303030373a6964656d2d696431303a726572756e2f7061696431373a6964656d2d6f726967696e2d726572756e3231373a7b2268616e646c6572223a227061796d656e7473222c22646967657374223a223764636566386533643134613731356161366261316232613530356233666434222c227175657565645f6174223a313739393536353935353537332c2266697273745f72756e5f6174223a313739393536353935333936362c226561726c6965725f726572756e5f6174223a6e756c6c2c22636c61696d73223a5b7b226b6579223a22726572756e2f70616964222c22646179223a6e756c6c2c2270726f6365737365645f6174223a313739393536353935333936367d5d7d', '\x22726572756e2f7061696422');
INSERT INTO idem_inbox OVERRIDING SYSTEM VALUE VALUES (12, 1, 'billing', 'payments', 'retried/first', 'pay', 2988547464592529560, 1, 1, 'failed', 2, 0, 1799569554384, 1799565954048, 1799565954048, 343, 'not yet', '\x31303a6d6573736167652d696431333a726574726965642f666972737431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579373a7265747269656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a726574726965642f6669727374383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431333a726574726965642f666972737432303a6964656d2d6f726967696e2d706f736974696f6e313a3231353a6964656d2d6f726967696e2d6b6579373a7265747269656431373a6964656d2d6f726967696e2d746f706963333a70617931363a6964656d2d6f726967696e2d74696d6532303a313739393536353935342e303438303030303030373a6964656d2d696431333a726574726965642f6669727374', '\x22726574726965642f666972737422');
INSERT INTO idem_leases VALUES ('outbox range 6', 4945079223206511675, 4, 1799565954471);
INSERT INTO idem_leases VALUES ('outbox range 7', 4945079223206511675, 4, 1799565954471);
INSERT INTO idem_leases VALUES ('outbox range 8', 4945079223206511675, 4, 1799565954471);
INSERT INTO idem_leases VALUES ('outbox range 9', 4945079223206511675, 4, 1799565954471);
INSERT INTO idem_leases VALUES ('outbox range 10', 4945079223206511675, 4, 1799565954471);
INSERT INTO idem_leases VALUES ('outbox range 11', 4945079223206511675, 4, 1799565954471);
INSERT INTO idem_leases VALUES ('outbox range 12', 4945079223206511675, 4, 1799565954471);
INSERT INTO idem_leases VALUES ('outbox range 13', 4945079223206511675, 4, 1799565954471);
INSERT INTO idem_leases VALUES ('outbox range 14', 4945079223206511675, 4, 1799565954471);
INSERT INTO idem_leases VALUES ('outbox range 15', 4945079223206511675, 4, 1799565954471);
INSERT INTO idem_leases VALUES ('outbox relay 4945079223206511675', 4945079223206511675, 1, 1799565954471);
INSERT INTO idem_leases VALUES ('outbox range 0', 4945079223206511675, 4, 1799565954470);
INSERT INTO idem_leases VALUES ('outbox range 1', 4945079223206511675, 4, 1799565954471);
INSERT INTO idem_leases VALUES ('outbox range 2', 4945079223206511675, 4, 1799565954471);
INSERT INTO idem_leases VALUES ('outbox range 3', 4945079223206511675, 4, 1799565954471);
INSERT INTO idem_leases VALUES ('outbox range 4', 4945079223206511675, 4, 1799565954471);
INSERT INTO idem_leases VALUES ('outbox range 5', 4945079223206511675, 4, 1799565954471);
INSERT INTO idem_pauses VALUES ('shop', 'billing', 'idem_inbox billing', 'reminders', 2, 1799565954040, 'ops', '');
INSERT INTO idem_processes VALUES (477290904785130337, 1, 'shop', 'stopped', 1799565953861, 1799565954012, 2162214544769715497, '[{"name":"billing","queue":"idem_inbox billing","has_inbox":true,"reading":"None AnyName","handlers":[{"consumer":"payments","function":"released_service::postgres::backlog::pay","patterns":["pay"]},{"consumer":"endings","function":"released_service::postgres::backlog::end","patterns":["end"]},{"consumer":"reminders","function":"released_service::postgres::backlog::remind","patterns":["remind"]}],"program":"released_service-a0134072f3abcd58"}]', '{"host":"vm","pid":26266,"program":"released_service-a0134072f3abcd58","unrouted":["books","charges","credits","mails","shipments"],"version":"routes 2e8d29","is_declared":true,"parts":[{"name":"service","stall":null,"wait":null,"loss":null},{"name":"consumer billing","stall":null,"wait":null,"loss":null},{"name":"inbox of billing","stall":null,"wait":null,"loss":null},{"name":"relay","stall":null,"wait":null,"loss":null},{"name":"replayer","stall":null,"wait":null,"loss":null},{"name":"reporter","stall":null,"wait":null,"loss":null}],"loads":[{"consumer":"billing","is_paused":false,"backlog":null,"is_partial":false,"unsettled":0,"oldest_seconds":null,"succeeded":1,"failed":0}],"handlers":[{"handler":"payments","settings":{"attempts":"1000","key":"id","retain":"forever"},"minutes":[{"t":29992765,"n":1,"m":31744,"p":31744}]},{"handler":"endings","settings":{"attempts":"5","key":"id","retain":"forever"}},{"handler":"reminders","settings":{"attempts":"5","key":"id","retain":"forever"}}],"senders":{}}');
INSERT INTO idem_processes VALUES (3626960180549363261, 1, 'shop', 'stopped', 1799565954290, 1799565954460, 2162214544769715497, '[{"name":"billing","queue":"idem_inbox billing","has_inbox":true,"reading":"None AnyName","handlers":[{"consumer":"payments","function":"released_service::postgres::backlog::pay","patterns":["pay"]},{"consumer":"endings","function":"released_service::postgres::backlog::end","patterns":["end"]},{"consumer":"reminders","function":"released_service::postgres::backlog::remind","patterns":["remind"]}],"program":"released_service-a0134072f3abcd58"}]', '{"host":"vm","pid":26266,"program":"released_service-a0134072f3abcd58","unrouted":["books","charges","credits","mails","shipments"],"version":"routes 2e8d29","is_declared":true,"parts":[{"name":"service","stall":null,"wait":null,"loss":null},{"name":"consumer billing","stall":null,"wait":null,"loss":null},{"name":"inbox of billing","stall":null,"wait":null,"loss":null},{"name":"relay","stall":null,"wait":null,"loss":null},{"name":"replayer","stall":null,"wait":null,"loss":null},{"name":"reporter","stall":null,"wait":null,"loss":null}],"loads":[{"consumer":"billing","is_paused":false,"backlog":null,"is_partial":false,"unsettled":0,"oldest_seconds":null,"succeeded":0,"failed":2}],"handlers":[{"handler":"payments","settings":{"attempts":"1000","key":"id","retain":"forever"},"minutes":[{"t":29992765,"n":2,"f":2,"m":21504,"p":25600}],"errors":[{"message_id":"missing/first","at":1799565954374,"error":"no rows returned by a query that expected to return at least one row"},{"message_id":"retried/first","at":1799565954378,"error":"not yet"}]},{"handler":"endings","settings":{"attempts":"5","key":"id","retain":"forever"}},{"handler":"reminders","settings":{"attempts":"5","key":"id","retain":"forever"}}],"routes_since":{"secs_since_epoch":1799565953,"nanos_since_epoch":861000000},"program_since":{"secs_since_epoch":1799565953,"nanos_since_epoch":861000000},"senders":{}}');
SELECT pg_catalog.setval('idem_dead_letters_id_seq', 1, false);
SELECT pg_catalog.setval('idem_history_id_seq', 2, true);
SELECT pg_catalog.setval('idem_inbox_id_seq', 21, true);
SELECT pg_catalog.setval('idem_jobs_id_seq', 1, false);
SELECT pg_catalog.setval('idem_outbox_sent_position_seq', 1, false);
SELECT pg_catalog.setval('outbox_position_seq', 1, false);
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
ALTER TABLE ONLY idem_finished
    ADD CONSTRAINT idem_finished_pkey PRIMARY KEY (message_id, handler, digest, outcome);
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
ALTER TABLE ONLY idem_outbox_blocks
    ADD CONSTRAINT idem_outbox_blocks_pkey PRIMARY KEY ("position");
ALTER TABLE ONLY idem_outbox_sent
    ADD CONSTRAINT idem_outbox_sent_pkey PRIMARY KEY ("position");
ALTER TABLE ONLY idem_pauses
    ADD CONSTRAINT idem_pauses_pkey PRIMARY KEY (service, consumer, queue, handler);
ALTER TABLE ONLY idem_processes
    ADD CONSTRAINT idem_processes_pkey PRIMARY KEY (id);
ALTER TABLE ONLY outbox
    ADD CONSTRAINT outbox_pkey PRIMARY KEY ("position");
ALTER TABLE ONLY processed_messages
    ADD CONSTRAINT processed_messages_pkey PRIMARY KEY (consumer, message_id);
CREATE INDEX idem_dead_letters_group ON idem_dead_letters USING btree (consumer, error_group);
CREATE INDEX idem_dead_letters_message ON idem_dead_letters USING btree (consumer, message_id, version);
CREATE INDEX idem_dead_letters_state ON idem_dead_letters USING btree (consumer, state, id);
CREATE INDEX idem_effects_applied ON idem_effects USING btree (applied, consumer, seen_at);
CREATE INDEX idem_effects_key ON idem_effects USING btree (effect_key);
CREATE INDEX idem_errors_received ON idem_errors USING btree (received_id);
CREATE INDEX idem_finished_digest ON idem_finished USING btree (digest);
CREATE INDEX idem_finished_expires ON idem_finished USING btree (expires_at);
CREATE INDEX idem_finished_handler ON idem_finished USING btree (handler, kept_at);
CREATE INDEX idem_finished_key ON idem_finished USING btree (key_hash, kept_at);
CREATE INDEX idem_history_at ON idem_history USING btree (acted_at);
CREATE INDEX idem_history_business ON idem_history USING btree (business_key);
CREATE INDEX idem_history_letter ON idem_history USING btree (letter);
CREATE INDEX idem_history_message ON idem_history USING btree (message_id);
CREATE INDEX idem_inbox_due ON idem_inbox USING btree (queue, handler, due_at, id);
CREATE INDEX idem_inbox_lane ON idem_inbox USING btree (lane, is_fresh, id);
CREATE INDEX idem_inbox_message ON idem_inbox USING btree (message_id);
CREATE INDEX idem_job_letters_letter ON idem_job_letters USING btree (letter);
CREATE INDEX idem_outbox_blocks_due ON idem_outbox_blocks USING btree (due_at);
CREATE INDEX idem_outbox_blocks_holds ON idem_outbox_blocks USING btree (holds);
CREATE INDEX idem_outbox_sent_at ON idem_outbox_sent USING btree (sent_at);
CREATE INDEX outbox_key ON outbox USING btree (key_hash, "position");
CREATE INDEX processed_messages_processed_at ON processed_messages USING brin (processed_at);
